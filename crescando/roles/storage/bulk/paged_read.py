"""One client's read of a pin, which returns a page for each fetch and can compute the later pages ahead."""

from collections import deque
from typing import NamedTuple, cast

from crescando.engine.base import PinnedRead, ReadFault, RestartedError, StreamingRead, Strips
from crescando.errors import StatementError
from crescando.roles.protocol.narrowing import narrowed
from crescando.roles.protocol.pins import FetchPinned, PinFault, PinnedRows
from crescando.roles.storage.bulk.migration_worker import TimeBudget

PAGE_BYTES = 4 << 20
"""Approximate size of one reply."""

RESTARTED = PinFault("restarted", "the read has lost its place")


class _Place(NamedTuple):
    strip: int
    offset: int


class _Page(NamedTuple):
    place: _Place
    reply: PinnedRows | PinFault
    n_bytes: int


class PagedRead:
    """Once it `is_complete`, it holds all its remaining pages, and no longer needs the pin.

    Attributes
    ----------
    is_kept : bool
        Whether it lasts as long as its pin, instead of being cached among the recent reads.
    ahead_bytes : int
        The memory of the pages that have been computed ahead.
    has_lost_place : bool
        Whether its client must begin again, which needs the pin.
    """

    def __init__(self, read: PinnedRead, n_strips: int, *, is_kept: bool) -> None:
        self._read: PinnedRead | None = read
        self._n_strips, self.is_kept = n_strips, is_kept
        self._next = _Place(0, 0)
        """The start of the page that is computed next."""
        self._ahead: deque[_Page] = deque()
        self._computed_bytes = self.ahead_bytes = 0
        self._share_done = 0.0
        self.has_lost_place = False

    @property
    def is_complete(self) -> bool:
        """Whether its last page, or the error that ends it, has been computed ahead."""
        return self._read is None

    @property
    def n_bytes(self) -> int:
        """The memory of the engine's read and of the pages that wait."""
        return self.ahead_bytes + (0 if self._read is None else self._read.n_bytes)

    @property
    def missing_bytes(self) -> int:
        """An estimate of the pages that are yet to be computed; 0 while there is nothing to go by."""
        if self._read is None or not self._share_done:
            return 0
        return int(self._computed_bytes * (1 / self._share_done - 1))

    def reply(self, fetch: FetchPinned, budget: TimeBudget) -> PinnedRows | PinFault | None:
        """Return the page that a fetch requests, or None if the budget ran out first."""
        place, ahead = _Place(fetch.strip, fetch.offset), self._ahead
        # A page stays until a later one is requested, since a client repeats a fetch whose reply is lost.
        while ahead and ahead[0].place != place:
            self.ahead_bytes -= ahead.popleft().n_bytes
        if ahead:
            return ahead[0].reply
        self._next = place
        page = self._compute(budget)
        return None if page is None else page.reply

    def read_ahead(self, budget: TimeBudget) -> None:
        """Work on the first page that has not been computed."""
        self.is_kept = True
        page = self._compute(budget)
        if page is None or self.has_lost_place:
            return
        self._ahead.append(page)
        self.ahead_bytes += page.n_bytes
        if isinstance(page.reply, PinFault) or page.reply.strip >= self._n_strips:
            self._read = None

    def _compute(self, budget: TimeBudget) -> _Page | None:
        place = self._next
        try:
            reply = self._scan(place, budget)
        except StatementError as fault:
            reply = PinFault("invalid", str(fault))
        except RestartedError:
            reply, self.has_lost_place = RESTARTED, True
        if not isinstance(reply, PinnedRows):
            return None if reply is None else _Page(place, reply, 0)
        n_bytes = _bytes_of(reply)
        self._next, self._share_done = _Place(reply.strip, reply.offset), reply.share_done
        self._computed_bytes += n_bytes
        return _Page(place, reply, n_bytes)

    def _scan(self, place: _Place, budget: TimeBudget) -> PinnedRows | PinFault | None:
        if (read := self._read) is None or self.has_lost_place:
            raise RestartedError
        streaming = cast("StreamingRead", read) if hasattr(type(read), "seek") else None
        if streaming is not None:
            streaming.seek(place.offset, PAGE_BYTES)
        is_first = True
        while budget.allows(is_first=is_first):
            is_first = False
            if budget.spend(read.look):
                page = budget.spend(lambda: _narrowed(read.give(*place, PAGE_BYTES)))
                if not isinstance(page, Strips):
                    return PinFault("read", page.text, page.key)
                return PinnedRows(*page, 0.0 if streaming is None else streaming.share_done)
        return None


def _narrowed(page: Strips | ReadFault) -> Strips | ReadFault:
    return page._replace(columns=tuple(map(narrowed, page.columns))) if isinstance(page, Strips) else page


def _bytes_of(page: PinnedRows) -> int:
    return sum(
        each.values.nbytes + each.strings.n_bytes + (0 if each.valid is None else each.valid.nbytes)
        for each in page.columns
    )
