"""The result of the query of an INSERT, whose first pages decide how it is written."""

import re
from collections import deque
from collections.abc import Callable, Iterator

from crescando.client.data.answer import Answer
from crescando.errors import TypeMismatchError
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.expressions.values.columns import concatenate

SizeTest = Callable[[int, int], bool]
"""Receives a number of rows and of bytes. If it rejects a size, it must reject every larger one."""

_ROW_NUMBER = re.compile(r"(?<=[,;] row )\d+")


class QueryRows:
    """A stream with lookahead. Call `fits` any number of times, and then either `answer` or `pages`.

    `n_rows` counts the rows that it has read ahead.
    """

    def __init__(self, stream: Iterator[Answer]) -> None:
        self._unread = stream
        self._ahead: deque[Answer] = deque()
        self.n_rows = self._n_bytes = 0

    def fits(self, accepts: SizeTest) -> bool:
        """Return whether the whole result has an accepted size, reading no further than needed to decide."""
        while accepts(self.n_rows, self._n_bytes):
            if (page := next(self._unread, None)) is None:
                return True
            self._ahead.append(page)
            self.n_rows += len(page)
            self._n_bytes += bytes_of_all(page._columns)
        return False

    def answer(self) -> Answer:
        """Return the whole result, after `fits` has accepted it."""
        first = self._ahead[0]
        if len(self._ahead) == 1:
            return first
        parts = zip(*(page._columns for page in self._ahead), strict=True)
        return Answer.of(first.position, first.names, list(map(concatenate, parts)))

    def copy(self) -> QueryRows:
        """Return another reader of the whole result, after `fits` has accepted it."""
        return QueryRows(iter(self._ahead.copy()))

    def pages(self) -> Iterator[Answer]:
        """Yield all pages, and retain none."""
        while self._ahead:
            yield self._ahead.popleft()
        yield from self._unread


def shift_row(error: TypeMismatchError, n_before: int) -> None:
    """Make the error of a page count its row from the start of the result."""
    if error.row is not None:
        error.row += n_before
    message, *details = error.args
    shifted = _ROW_NUMBER.sub(lambda number: str(int(number[0]) + n_before), message, count=1)
    error.args = (shifted, *details)
