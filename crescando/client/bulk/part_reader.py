"""Read one part of a pinned snapshot, page by page. Pins' parts and large results share this path.

A part is read out of band, one sub-range (*strip*) at a time, with one page requested ahead. All replicas
have the same rows in a sub-range, but perhaps in another order. So another replica takes over at the start of
the sub-range. The rows that the caller has already received are skipped, if their digest shows that the new
replica begins with the same ones. Otherwise the read fails. No row is ever missed or repeated.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.data.paged import PagedBlock
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import OUTAGE_S, Deadline, completion_steps, outage_limit_s, wait
from crescando.common.clock import time
from crescando.common.threads import Future
from crescando.compute import guard
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.statement.row_errors import read_failed
from crescando.compute.statement.shape import Column, JoinShape, Shape, encode_parameters
from crescando.engine.read_failures import failed_at
from crescando.engine.row_hashes import hash_columns
from crescando.errors import (
    CrescandoError,
    DeadlineError,
    InvariantError,
    ReadLostError,
    SnapshotExpiredError,
    StatementError,
)
from crescando.roles.protocol.narrowing import widened, widened_bytes
from crescando.roles.protocol.pins import (
    FetchPinned,
    PinFault,
    PinnedPart,
    PinnedRows,
    PinResponse,
    PinTicket,
    RenewPin,
)
from crescando.roles.protocol.requests import Request
from crescando.types import ProcessId

RETRY_S = 0.05
"""Pause before retrying replicas that were unreachable or busy."""

BUFFER_BYTES = 64 << 20
"""A sub-range of up to this size is held back until it is complete, so that any replica can take it over."""

GIVE_UP_S = OUTAGE_S
"""How long a stream tries replicas that are all unreachable, whatever its timeout."""


def keep_alive(dispatcher: Dispatcher, ticket: PinTicket) -> None:
    """Renew the lease, if due, on all holders, so that parts that are still unread do not expire."""
    if dispatcher.renewals.is_due(ticket.pin, ticket.lease_s):
        for holder in ticket.holders:
            # Replies are ignored: a read reports a lost pin anyway.
            dispatcher.backend.snapshots.ask(holder, RenewPin(ticket.pin, ticket.lease_s))


@dataclass(slots=True)
class _Tally:
    """The number of some rows, and a digest that does not depend on their order. Without a seed it is 0."""

    seed: int | None
    n_rows: int = 0
    digest: int = 0

    def add(self, rows: Answer) -> None:
        self.n_rows += len(rows)
        if self.seed is not None and len(rows):
            for page in rows._pages():
                hashes = hash_columns(tuple(map(widened, page)), self.seed)
                self.digest = (self.digest + int(hashes.sum())) % (1 << 64)


class PartReader:
    """One read of one part, with failover. The first of `_owners` is the replica in use.

    If it `is_stream`, it holds no page back, and waits for a slow scan instead of trying another replica.
    A stream of one `block` (see `PinHolding.blocks`) fails where others would change to another replica.

    Attributes
    ----------
    share_done : float
        An estimate of the share of a stream's rows that has arrived, or 0 if the engine has none.
    n_bytes : int
        The size of the pages that have arrived, as widened columns.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        ticket: PinTicket,
        part: PinnedPart,
        request: Request,
        timeout_s: float,
        *,
        is_stream: bool = False,
        block: int | None = None,
    ) -> None:
        self._dispatcher, self._ticket, self._part, self._shape = dispatcher, ticket, part, request.shape
        self._encoded = request.shape.encode(), encode_parameters(request.shape, request.parameters)
        self._timeout_s, self._is_stream, self._block = timeout_s, is_stream, block
        self._is_join = isinstance(request.shape, JoinShape)
        self._number = int.from_bytes(dispatcher.nonce()[:7], "little") + 1
        self._owners = list(part.owners)
        self._faults: dict[ProcessId, str] = {}
        self._gone: set[ProcessId] = set()
        """Replicas that no longer hold the pin."""
        self._members: Future[tuple[ProcessId, ...]] | None = None
        self._strip = self._offset = 0
        self._fetched: Future[PinResponse] | None = None
        """The reply to the request for the page at that place."""
        self._first: tuple[PinnedRows, bool] | None = None
        """The page that `begin` has received."""
        self._yielded = self._new_tally()
        """The rows of the current sub-range that the caller has received."""
        self._skipped: _Tally | None = None
        """After a new start, those that have arrived again so far."""
        self.share_done, self.n_bytes = 0.0, 0

    def _new_tally(self) -> _Tally:
        # One replica returns the rows of a table in the same order each time.
        may_fail_over = len(self._part.owners) > 1 and self._block is None
        return _Tally(self._number if self._is_join or may_fail_over else None)

    def _check_query(self) -> None:
        """Raise if the query of a stream is cancelled. Other readers complete the page that they await."""
        if self._is_stream:
            guard.check()

    def prefetch(self) -> None:
        """Request the next page, unless that has been done."""
        part, (shape, parameters) = self._part, self._encoded
        if self._fetched is not None or self._strip >= part.n_strips:
            return
        keep_alive(self._dispatcher, self._ticket)
        if self._is_join and self._offset:  # They include the copies of tables.
            parameters = encode_parameters(self._shape, ())
        place = self._strip, self._offset
        fetch = FetchPinned(
            self._ticket.pin,
            shape,
            parameters,
            part.key_range,
            part.n_strips,
            *place,
            self._number,
            self._block,
        )
        self._fetched = self._dispatcher.backend.snapshots.ask(self._owners[0], fetch)

    def begin(self) -> None:
        """Receive the first page. From then on, the replica preserves the rest of the read."""
        self._first = self._next_reply()

    def pages(self) -> Iterator[Answer]:
        """Yield the rows in pages of bounded size. None is empty."""
        held: list[Answer] = []
        n_held_bytes = 0
        while self._first or self._strip < self._part.n_strips:
            if held or self._is_stream:  # Many pages may be fetched before the caller gets control.
                guard.check()
            (reply, is_first), self._first = self._first or self._next_reply(), None
            self.prefetch()
            if is_first:
                held, n_held_bytes = [], 0
            position = self._ticket.position
            held.append(
                self._unseen(Answer(position, position, PagedBlock.whole(reply.names, [reply.columns])))
            )
            n_held_bytes += sum(map(widened_bytes, reply.columns))
            if not reply.offset:
                self._yielded = self._new_tally()
            elif self._is_stream or self._yielded.n_rows or n_held_bytes > BUFFER_BYTES:
                for page in held:
                    self._yielded.add(page)
            else:
                continue
            yield from filter(len, held)
            held, n_held_bytes = [], 0

    def _unseen(self, page: Answer) -> Answer:
        """Return the rows of a page that the caller has not received before a new start."""
        skipped, yielded = self._skipped, self._yielded
        if skipped is None:
            return page
        n_rows = min(len(page), yielded.n_rows - skipped.n_rows)
        skipped.add(page.slice(0, n_rows))
        if skipped == yielded:
            self._skipped = None
        elif skipped.n_rows == yielded.n_rows or not self._offset:
            faults = "; ".join(self._faults.values())
            raise ReadLostError(
                f"the read was interrupted after {yielded.n_rows:,} rows ({faults}), "
                f"and {self._owners[0]} has them in another order; discard the rows and read them again"
            )
        return page.slice(n_rows)

    def _next_reply(self) -> tuple[PinnedRows, bool]:
        """Return the next page from any replica, and whether it begins at the start of a sub-range."""
        # Time spent in the caller does not count towards the timeout.
        deadline = Deadline(self._timeout_s)
        trying: Deadline | None = None
        while not isinstance(reply := self._reply(deadline), PinnedRows):
            owner = self._owners[0]
            self._faults[owner] = reply.text
            has_begun = self._yielded.n_rows or self._block is not None
            if reply.kind == "busy" and has_begun and deadline.left_s():
                time.sleep(RETRY_S)  # Another replica would have to repeat those rows.
            elif reply.kind != "restarted":
                if trying is None and reply.kind != "busy":
                    limit_s = outage_limit_s(deadline.left_s())
                    trying = Deadline(min(GIVE_UP_S, limit_s) if self._is_stream else limit_s)
                self._fail_over(reply, trying or deadline)
            if reply.kind == "restarted" or self._owners[0] != owner:
                self._offset, self._number = 0, self._number + 1
                self._skipped = _Tally(self._yielded.seed) if self._yielded.n_rows else None
            self._check_query()
        if (reply.strip, reply.offset) <= (self._strip, self._offset):
            raise InvariantError(
                f"{self._owners[0]} returned rows from before the point at which the read resumed"
            )
        is_first = not self._offset
        self._strip, self._offset = reply.strip, reply.offset
        self.share_done = 1.0 if reply.strip >= self._part.n_strips else reply.share_done
        self.n_bytes += sum(map(widened_bytes, reply.columns))
        return reply, is_first

    def _reply(self, deadline: Deadline) -> PinnedRows | PinFault:
        """Return the fetched rows, or a fault that another attempt may overcome."""
        self.prefetch()
        fetched, self._fetched, owner = self._fetched, None, self._owners[0]
        assert fetched is not None
        if not self._await_page(fetched, deadline):
            return PinFault("unreachable", f"{owner} is not responding")
        reply = response_of(fetched)
        if isinstance(reply, PinnedRows):
            return reply
        if isinstance(reply, Exception):
            self._dispatcher.check_usable()
            return PinFault("unreachable", str(reply))
        if not isinstance(reply, PinFault):
            raise InvariantError(f"{owner} returned {reply!r} instead of rows")
        if reply.kind == "read":
            raise failed_at(self._shape, reply.text, reply.key) if reply.key else read_failed(reply.text, "")
        if reply.kind == "invalid":
            raise StatementError(f"{owner}: {reply.text}")
        return reply

    def _await_page(self, fetched: Future[PinResponse], deadline: Deadline) -> bool:
        """Wait for a page; return False at the deadline, or once another replica is the better choice."""
        backend = self._dispatcher.backend
        others = [each for each in self._owners[1:] if each not in self._gone]
        while not is_done_within(fetched, min(deadline.left_s(), RETRY_S)):
            self._check_query()
            is_stranded = backend.is_silent(self._owners[0]) and not all(map(backend.is_silent, others))
            if is_stranded or not deadline.left_s():
                return False
            keep_alive(self._dispatcher, self._ticket)
        return True

    def _has_departed(self, owner: ProcessId) -> bool:
        """Return whether a process is known to have left. This never waits, since pins need no leader."""
        asked = self._members
        if asked is not None and not asked.done():
            return False
        if asked is not None and not asked.exception() and owner not in asked.result():
            return True
        self._members = self._dispatcher.backend.config.holders()
        return False

    def _fail_over(self, fault: PinFault, deadline: Deadline) -> None:
        """Switch to the next replica, or raise `SnapshotExpiredError` if none is left or time has run out."""
        owner = self._owners[0]
        if fault.kind != "busy" and (fault.kind != "unreachable" or self._has_departed(owner)):
            self._gone.add(owner)
        left = [each for each in self._owners if each not in self._gone]
        tried = all(each in self._faults for each in left)
        if not left or (tried and not deadline.left_s()) or (self._block is not None and left != [owner]):
            raise SnapshotExpiredError("; ".join(self._faults.values()))
        self._owners.append(self._owners.pop(0))
        while self._owners[0] in self._gone:
            self._owners.append(self._owners.pop(0))
        if tried:
            time.sleep(RETRY_S)


def empty_answer(ticket: PinTicket, shape: Shape) -> Answer:
    """Return an empty answer with the read's columns."""
    outputs = shape.projections
    columns = [Column(each.term.type, np.zeros(0, PHYSICAL[each.term.type]), None) for each in outputs]
    return Answer.of(ticket.position, tuple(each.name for each in outputs), columns)


def is_done_within(future: Future[Any], timeout_s: float) -> bool:
    """Wait up to `timeout_s` for a future; return whether it is done."""
    try:
        wait(completion_steps(future), max(0.0, timeout_s), what="a pinned snapshot")
    except DeadlineError:
        return False
    return True


def response_of(future: Future[PinResponse]) -> PinResponse | CrescandoError:
    """Return the reply to a request that is done, or its error."""
    try:
        return future.result()
    except CrescandoError as error:
        return error
