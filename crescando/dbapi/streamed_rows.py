"""Converts the pages of a large result to rows, a few thousand at a time."""

from collections.abc import Callable
from functools import partial
from typing import Any, Self

from crescando.client.data.answer import Answer
from crescando.client.data.room import require_room, row_bytes
from crescando.client.execution.answer_stream import AnswerStream
from crescando.dbapi.errors import OperationalError, translated
from crescando.roles.protocol.result_block import SLICE_ROWS, Row


class StreamedRows:
    """An iterator of lists of rows. It passes each call that waits for the store to `blocking`.

    Attributes
    ----------
    error : Exception or None
        Why it has stopped. An iterator over its rows ends after an error, so the cursor raises this instead.
    are_kept : bool
        Whether the caller keeps the rows of several pages, so that each further page needs memory of its own.
    """

    def __init__(self, stream: AnswerStream, blocking: Callable[[Callable[[], Any]], Any]) -> None:
        self._pages, self._blocking = stream, blocking
        self._page: Answer | None = None
        self._start = self._n_rows = 0
        self._is_counted = False
        self.error: Exception | None = None
        self.are_kept = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> list[Row]:
        try:
            while self._page is None or self._start >= len(self._page):
                with translated():
                    page = self._blocking(partial(next, self._pages, None))
                    if page is not None and self.are_kept and self._n_rows:
                        require_room(row_bytes(page._columns))
                if page is None:
                    self._is_counted = True
                    break
                self._page, self._start = page, 0
                self._n_rows += 0 if self._is_counted else len(page)
            else:
                rows = self._page.slice(self._start, self._start + SLICE_ROWS).rows()
                self._start += SLICE_ROWS
                return rows
        except BaseException as error:
            interrupted = OperationalError("fetching was interrupted; execute the query again")
            self.error = error if isinstance(error, Exception) else interrupted
            self._pages.close()
            raise
        self._page = None
        raise StopIteration

    def count(self) -> int:
        """Return the number of all rows, after reading those that remain; -1 after an error."""
        if not (self._is_counted or self.error):
            rest = self._blocking(self._pages.read_all)
            self._pages, self._n_rows, self._is_counted = (
                AnswerStream.of(rest),
                self._n_rows + len(rest),
                True,
            )
        return self._n_rows if self._is_counted else -1

    def close(self) -> int:
        """Discard the remaining rows. Return the number of all rows if it is known, or else -1."""
        self._pages.close()
        return self._n_rows if self._is_counted else -1
