"""The rows of a result of several pages, which are fetched when a client or a cursor reaches them."""

import asyncio
from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

from crescando import Answer, AnswerStream
from crescando.client.data.room import require_room
from crescando.client.execution.sql_types import Fetches
from crescando.client.memory.pool import bytes_of
from crescando.errors import CrescandoError
from crescando_postgres.errors import PgError
from crescando_postgres.session.interrupts import Interrupts

SCROLL_BYTES_MAX = 256 << 20
"""A cursor with neither SCROLL nor NO SCROLL can move backward until it has passed this much."""

_UNKNOWN_LENGTH = 1 << 62


def forward_only() -> PgError:
    """Return the error of a backward move in a cursor that does not keep its rows."""
    hint = "Declare it with SCROLL option to enable backward scan."
    return PgError("55000", "cursor can only scan forward", hint=hint)


class LockingQuery:
    """A query that locks its rows as they are fetched. Each page is a statement of its transaction.

    Attributes
    ----------
    fetch : callable
        Starts the next statement. It is set with the first one.
    first : Answer or None
        The result of that, until it is read as a page.
    """

    fetch: Callable[[], Awaitable[Any]]
    first: Answer | None = None

    def __init__(self, n_wanted: int) -> None:
        self.fetches = Fetches(n_wanted)

    @property
    def is_open(self) -> bool:
        """Whether a further statement may find rows."""
        return self.fetches.state is not None and not self.fetches.has_ended

    def next_page(self, n_wanted: int) -> Awaitable[Answer | None]:
        """Start locking up to so many further rows. The result is None at the end."""
        if self.first is None and self.is_open:
            self.fetches.n_wanted = n_wanted
            return self.fetch()
        page: asyncio.Future[Answer | None] = asyncio.get_running_loop().create_future()
        page.set_result(self.first)
        self.first = None
        return page

    def close(self) -> None:
        """Release the rows that have not been fetched."""
        self.fetches.state = self.first = None


class Pages:
    """Returns the rows of a stream by index. `explain` turns the error of a page into the one to report.

    Attributes
    ----------
    indexes : range
        Those of all rows. Until the stream has ended, the range is longer than any result.
    kept_bytes_max : float
        All pages are kept until they exceed this size, and from then on only the latest.
    has_dropped : bool
        Whether that has happened.
    is_closed : bool
        Whether no more rows can be read, as after an error.
    """

    def __init__(
        self,
        stream: AnswerStream | LockingQuery,
        interrupts: Interrupts,
        explain: Callable[[CrescandoError], PgError],
    ) -> None:
        self._stream, self._interrupts, self._explain = stream, interrupts, explain
        self.indexes = range(_UNKNOWN_LENGTH)
        self.kept_bytes_max = 0.0
        self.has_dropped = self.is_closed = False
        self._pages: list[Answer] = []
        self._starts: list[int] = []
        """The index of the first row of each kept page."""
        self._n_fetched = self._n_bytes = 0

    def close(self) -> None:
        """Release the snapshot and the pages."""
        self.is_closed = True
        self._stream.close()
        self._pages.clear()

    @contextmanager
    def closed_on_error(self) -> Iterator[None]:
        """Close the stream if the block fails, since it is then unknown which rows the client has."""
        try:
            yield
        except BaseException:
            self.close()
            raise

    async def secure(self) -> None:
        """Make the rows of a cursor or a suspended portal independent of a remote replica."""
        with self.closed_on_error():
            try:
                if isinstance(stream := self._stream, AnswerStream) and (handle := stream._secure_nowait()):
                    await self._interrupts.wait(handle)
            except CrescandoError as error:
                raise self._explain(error) from None

    def _next_page(self, n_wanted: int) -> Awaitable[Answer | None]:
        stream = self._stream
        return stream.next_page(n_wanted) if isinstance(stream, LockingQuery) else stream.next_nowait()

    async def reach(self, index: int, last: int = 0) -> None:
        """Fetch pages up to the one with a row, or up to the end. Lock no row beyond both it and `last`."""
        with self.closed_on_error():
            while self._n_fetched <= index and self._n_fetched < len(self.indexes):
                self._interrupts.check()
                try:
                    page = await self._interrupts.wait(
                        self._next_page(max(index, last) + 1 - self._n_fetched)
                    )
                    if page is not None and self.kept_bytes_max and self._pages:
                        await asyncio.to_thread(require_room, bytes_of(page._columns))
                except CrescandoError as error:
                    raise self._explain(error) from None
                if page is None:
                    self.indexes = range(self._n_fetched)
                    self._stream.close()
                elif len(page):
                    self._add(page)

    def _add(self, page: Answer) -> None:
        if self.kept_bytes_max:
            self._n_bytes += bytes_of(page._columns)
        if self._n_bytes >= self.kept_bytes_max:
            self.has_dropped, self.kept_bytes_max = True, 0.0
            self._pages.clear()
            self._starts.clear()
        self._pages.append(page)
        self._starts.append(self._n_fetched)
        self._n_fetched += len(page)

    async def first_part(self, indexes: range) -> tuple[Answer, range] | None:
        """Return the page of the first of some rows, and the indexes in it of those that it has.

        Return None if none of the rows exists.
        """
        if not indexes:
            return None
        await self.reach(indexes[0], indexes[-1])
        if indexes[0] >= self._n_fetched:
            return None
        if indexes[0] < self._starts[0]:
            raise forward_only()
        at = bisect_right(self._starts, indexes[0]) - 1
        page, first = self._pages[at], indexes[0] - self._starts[at]
        onward = range(first, len(page)) if indexes.step > 0 else range(first, -1, -1)
        return page, onward[: len(indexes)]

    async def parts(self, indexes: range) -> AsyncIterator[tuple[Answer, range]]:
        """Yield the `first_part` of some rows, then that of the others, and so on."""
        while part := await self.first_part(indexes):
            yield part
            indexes = indexes[len(part[1]) :]

    async def gathered(self, indexes: range) -> tuple[Answer | tuple[()], range]:
        """Return some rows as one answer, and their indexes in it."""
        slices = [page.slice(x.start, x.stop) async for page, x in self.parts(indexes[:: indexes.step])]
        if not slices:
            return (), range(0)
        unread = AnswerStream(slices[0], iter(slices[1:]), lambda: None)
        whole = await asyncio.to_thread(unread.read_all)  # It may wait for memory.
        return whole, range(len(whole))[:: indexes.step]
