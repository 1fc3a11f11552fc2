"""`AnswerStream`, a result that is read page by page."""

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Any, NoReturn, Self

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.data.arrow_reader import batch_reader
from crescando.client.data.frame_types import converted_pages
from crescando.client.data.paged import Page, PagedBlock
from crescando.client.data.room import array_bytes, require_room
from crescando.client.futures.waiting import TIMEOUT_S_MAX, Awaited, Steps, wait, wait_async
from crescando.client.futures.workers import WorkerPool
from crescando.common.signals import ends_work
from crescando.common.threads import Future, Mutex
from crescando.engine import paging
from crescando.errors import ReadCancelledError, ReadLostError, StatementError
from crescando.schema import DataType

_WHAT = "the next page of the result"


class AnswerStream:
    """The result of a query as an iterator of `Answer` pages, returned by `Session.stream`.

    All pages show one state of the store, whatever is written or committed meanwhile. There is at least one,
    which may be empty. Once a page has raised an error, every later one raises it too, so a stream never
    ends early. Leaving a ``with`` block closes it. Use it in one thread at a time.

    DuckDB, Polars and pyarrow read it as an Arrow C stream. Once one such consumer has taken rows, any other
    raises `StatementError`, since it would miss them.

    Attributes
    ----------
    names : tuple of str
        The column names.
    types : tuple of DataType
        The column types.
    position : Position
        The result reflects all writes before this log position, and no later ones.
    warnings : tuple of str
        See `Answer`.
    """

    def __init__(
        self,
        first: Answer,
        rest: Iterator[Answer],
        release: Callable[[], None],
        secure: Callable[[], None] | None = None,
    ) -> None:
        self.names, self.types = first.names, first.types
        self.position, self.warnings = first.position, first.warnings
        self._first: Answer | None = first
        self._rest, self._release = rest, release
        self._secure = secure
        """Reads the rest ahead for a cursor, which must outlive a remote replica; None if there is none."""
        self._whole: Answer | None = None
        """The complete result, if the stream only slices it and no page has been read."""
        self._no_rows = Answer.of(first.position, first.names, first._no_rows())
        self._frame_types, self._oids = first._frame_types, first._oids
        self._error: Exception | None = None
        self._is_exhausted = False
        self._owner: object = None
        """Identifies the Arrow consumer that has taken rows, and so has the rest to itself."""
        self._owner_lock = Mutex()  # DuckDB scans two exports in two threads.
        self._batches: list[Any] = []
        """The unread Arrow batches of the current page, last first."""

    @staticmethod
    def of(answer: Answer) -> AnswerStream:
        """Return the pages of a complete answer."""
        step = paging.PAGE_ROWS
        if len(answer) <= step:
            stream = AnswerStream(answer, iter(()), _do_nothing)
        else:
            pages = (answer._apart(start, start + step) for start in range(0, len(answer), step))
            stream = AnswerStream(replace(next(pages), warnings=answer.warnings), pages, _do_nothing)
        stream._whole = answer
        return stream

    def mapped(self, convert: Callable[[Answer], Answer]) -> AnswerStream:
        """Return an unread stream with each page converted. It replaces this one."""
        return AnswerStream(convert(next(self)), map(convert, self), self.close, self._secure)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Answer:
        self._check_owner(None)
        return self._next_page()

    def _check_owner(self, consumer: object) -> None:
        if self._owner is not None and self._owner is not consumer:
            raise _taken_by("an Arrow consumer")

    def _take_over(self, consumer: object) -> None:
        """Reserve the remaining rows for an Arrow consumer, or raise if it would miss some."""
        with self._owner_lock:
            self._check_unread(consumer)
            self._owner = consumer

    def _check_unread(self, consumer: object) -> None:
        self._check_owner(consumer)
        if self._is_exhausted and self._owner is None:
            raise _taken_by("an iteration")

    def _next_page(self) -> Answer:
        if self._error is not None:
            raise self._error.with_traceback(None)
        first, self._first, self._whole = self._first, None, None
        try:
            return next(self._rest) if first is None else first
        except StopIteration:
            if self._error is not None:  # Another thread has just closed it.
                raise self._error from None
            self._is_exhausted = True
            raise
        except BaseException as error:
            self._fail(error)
            raise

    def _fail(self, error: BaseException) -> None:
        interrupted = ReadLostError("reading the result was interrupted; run the query again")
        self._error = self._error or (error if isinstance(error, Exception) else interrupted)
        self._first, self._whole, self._rest, self._batches = None, None, iter(()), []
        self._secure = None
        release, self._release = self._release, _do_nothing
        release()

    def next_nowait(self) -> PageHandle:
        """Start reading the next page, and return a handle that can be awaited. It yields None at the end."""
        future = Future[Answer | None]()
        if self._first is not None and self._error is None:
            future.set_result(next(self))
        else:
            WorkerPool(1, "crescando-page", is_daemon=True).submit(future, partial(next, self, None))
        return PageHandle(self, future)

    def _secure_nowait(self) -> PageHandle | None:
        """Call `_secure` in a thread, if there is one, and return a handle that yields None."""
        if self._secure is None:
            return None
        future = Future[Answer | None]()
        WorkerPool(1, "crescando-page", is_daemon=True).submit(future, self._secure)
        return PageHandle(self, future)

    def read_all(self) -> Answer:
        """Return all remaining rows.

        Raises
        ------
        QueryMemoryError
            If they do not fit into the memory of this process.
        """
        if (whole := self._whole) is not None:
            self._first, self._whole, self._rest, self._is_exhausted = None, None, iter(()), True
            return whole
        self._check_owner(None)
        try:
            return self._collect()
        except BaseException as error:
            self._fail(error)
            raise

    def _collect(self) -> Answer:
        pages: list[Page] = []
        n_bytes = 0
        for answer in self:
            pages += answer._pages()
            # The pages are narrow. A result is of no use unless there is room to convert it.
            n_bytes += array_bytes(answer._pages())
            if n_bytes > paging.PAGE_BYTES:
                require_room(n_bytes)
        rows = PagedBlock.whole(self.names, pages or self._no_rows._pages())
        return Answer(self.position, self.position, rows, self.warnings, self._frame_types)

    def to_arrow_reader(self) -> Any:
        """Return the remaining rows as a ``pyarrow.RecordBatchReader``, which then owns the stream.

        Its types are those of `Answer.to_arrow`, except that exact ``vardecimal`` values are strings, and
        that sums of ``bigint`` stay decimals: the type that would hold them all is unknown until the last
        page. Closing the reader closes the stream.
        """
        self._check_unread(None)
        batches = _Batches(self)
        return batch_reader(self._arrow_schema(), batches, self.close, batches.export)

    def _record_batches(self, page: Answer) -> list[Any]:
        from crescando.client.data.arrow_results import record_batches

        floats = tuple(each if each is DataType.FLOAT64 else None for each in self._frame_types)
        (columns,) = converted_pages([page._columns], floats)
        return record_batches(self.names, columns)

    def _arrow_schema(self) -> Any:
        (empty,) = self._record_batches(self._no_rows)
        return empty.schema

    def __arrow_c_schema__(self) -> object:
        return self._arrow_schema().__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        import pyarrow as pa

        self._check_unread(None)
        reader = pa.RecordBatchReader.from_batches(self._arrow_schema(), _Batches(self))
        return reader.__arrow_c_stream__(requested_schema)

    def __array__(self, *_: object, **__: object) -> NoReturn:
        """Refuse, since NumPy and pandas would otherwise take each page for one row."""
        raise TypeError(
            "a stream yields pages, not rows; use stream.read_all().to_pandas() or .to_numpy(), or convert "
            "each page"
        )

    @ends_work
    def close(self) -> None:
        """Discard the remaining rows and release their snapshot. Any thread may call this."""
        if not self._is_exhausted:
            self._fail(ReadCancelledError("the stream is closed; run the query again"))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<stream of {', '.join(self.names)} at position {self.position}>"


def _do_nothing() -> None:
    pass


def _taken_by(consumer: str) -> StatementError:
    return StatementError(
        f"the stream can be read only once, and {consumer} has already taken rows of it; run the query "
        "again, or use stream.read_all().to_arrow() for a table that can be read repeatedly",
        sqlstate="24000",
    )


class _Batches:
    """The Arrow batches of a stream for one consumer. Unlike a generator, it does not end after an error."""

    def __init__(self, stream: AnswerStream) -> None:
        self._stream, self._identity = stream, object()

    def __del__(self) -> None:
        if self._stream._owner is self._identity:  # No other consumer can read the rest.
            self._stream.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        stream = self._stream
        stream._take_over(self._identity)
        while not stream._batches:
            page = stream._next_page()
            try:
                stream._batches = stream._record_batches(page)[::-1] if len(page) else []
            except BaseException as error:
                stream._fail(error)
                raise
        return stream._batches.pop()

    def export(self, requested_schema: object) -> object:
        """Pass the remaining batches on to another consumer."""
        if self._stream._owner is self._identity:
            self._stream._owner = None
        return self._stream.__arrow_c_stream__(requested_schema)


class PageHandle:
    """The next page of a stream. Call `result` or await the handle; the stream limits the wait."""

    def __init__(self, stream: AnswerStream, future: Future[Answer | None]) -> None:
        self._stream, self._future = stream, future

    def _steps(self) -> Steps[Answer | None]:
        yield self._future
        return self._future.result()

    def result(self, timeout_s: float | None = None) -> Answer | None:
        """Block until the page has arrived and return it, or None after the last."""
        return wait(self._steps(), TIMEOUT_S_MAX if timeout_s is None else timeout_s, what=_WHAT)

    async def wait(self, timeout_s: float | None = None) -> Answer | None:
        """Like `result`, but awaitable."""
        seconds = TIMEOUT_S_MAX if timeout_s is None else timeout_s
        return await Awaited(wait_async(self._steps(), seconds, what=lambda: _WHAT))

    def __await__(self) -> Generator[Any, None, Answer | None]:
        return self.wait().__await__()

    def done(self) -> bool:
        """Return whether `result` will not block."""
        return self._future.done()

    def cancel(self) -> None:
        """Close the stream, unless the page has arrived."""
        if not self._future.done():
            self._stream.close()
