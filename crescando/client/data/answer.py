"""`Answer`, the result that every read returns, and its conversion to Python, NumPy and data frames."""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.client.data.frame_types import FrameTypes, converted_pages
from crescando.client.data.paged import Page, PagedBlock
from crescando.client.data.room import array_bytes, frame_bytes, require_room, row_bytes
from crescando.common.lazy import lazy_import
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.expressions.python_values import python_values
from crescando.compute.statement.shape import Column
from crescando.errors import UnknownColumnError, counted
from crescando.expressions.values.columns import take
from crescando.roles.protocol.narrowing import widened
from crescando.roles.protocol.result_block import ResultPage
from crescando.schema import DataType
from crescando.types import Position

if TYPE_CHECKING:
    from html import escape

    from crescando.client.data.pandas import converted_values, frame
else:
    lazy_import(globals(), "html", "escape")
    lazy_import(globals(), "crescando.client.data.pandas", "converted_values", "frame")

CHECKED_ROWS = 1 << 16
"""A conversion of more rows first checks that it has the memory."""

ROWS_SHOWN = 10
"""Number of rows in `repr`."""

WIDTH_SHOWN = 24
"""Maximum characters per value in `repr`."""

HTML_COLUMNS, HTML_WIDTH = 40, 80
"""Maximum columns, and characters per cell, in a notebook."""


class Answer(msgspec.Struct, frozen=True, eq=False, gc=False):
    """The complete, immutable result of a read.

    Row order is unspecified without ``order_by``. Conversions never contact the store. NULL becomes None
    in Python, a masked entry in NumPy, a missing value in pandas and null in Arrow; NaN stays NaN. A
    ``timestamp`` is returned in UTC, and a ``timestamp_ntz`` without a time zone. A large conversion that
    does not fit into memory raises `QueryMemoryError`.

    In PostgreSQL's dialect, means, variances and quotients are ``numeric``. `rows` returns them as
    ``Decimal``, whereas NumPy, pandas, Arrow and Polars get ``float64``, and ``int64`` for a sum of integers
    if all values fit. Stored numerics stay exact.

    An SQL query can repeat a column name. `dicts`, `to_numpy` and `to_polars` then number the repetitions:
    ``id``, ``id_1``.

    Attributes
    ----------
    position : Position
        The result reflects all writes before this log position.
    latest : Position
        The result reflects no write after this log position. It differs from `position` only with
        ``isolation="basic"``, where each storage process answers at its own position.
    warnings : tuple of str
        What the caller should know about the execution, such as a large table that a join had to copy.
    """

    position: Position
    latest: Position
    _page: ResultPage
    warnings: tuple[str, ...] = ()
    _frame_types: FrameTypes = ()
    _oids: tuple[int, ...] = ()
    """The SQL types of the columns, if some strings are JSON or UUIDs."""

    @staticmethod
    def of(
        position: Position, names: tuple[str, ...], columns: Sequence[Column], latest: Position | None = None
    ) -> Answer:
        """Build an answer from columns of equal length, one per name."""
        page = ResultPage.of((), names, tuple(columns))
        return Answer(position, position if latest is None else latest, page)

    @property
    def names(self) -> tuple[str, ...]:
        """The column names."""
        return self._page.block.names

    def __len__(self) -> int:
        return len(self._page)

    @property
    def _columns(self) -> tuple[Column, ...]:
        return self._page.columns

    def _pages(self) -> Sequence[Page]:
        """Return the rows as one or more pages, without joining or widening those that it has."""
        page = self._page
        is_paged = type(block := page.block) is PagedBlock and len(page) == len(block)
        return cast(PagedBlock, block).pages if is_paged else [page.columns]

    def _no_rows(self) -> list[Column]:
        return [Column(kind, np.zeros(0, PHYSICAL[kind])) for kind in self.types]

    def _apart(self, start: int, stop: int) -> Answer:
        """Like `slice`, but without the strings of other rows, which a conversion would decode too."""
        columns = [column.slice(start, stop) for column in self._columns]
        rows = np.arange(len(columns[0]))
        columns = [take(each, rows) if each.type.is_textual else each for each in columns]
        page = ResultPage.of((), self.names, tuple(columns))
        return Answer(self.position, self.latest, page, (), self._frame_types)

    @property
    def types(self) -> tuple[DataType, ...]:
        """The column types."""
        return self._page.block.types()

    def column(self, name: str) -> list[Any]:
        """Return one column as Python values. Without an exact match, the name can differ in case.

        Raises
        ------
        UnknownColumnError
            If the result has no such column.
        """
        if name not in self.names:
            similar = [each for each in self.names if each.lower() == str(name).lower()]
            if len(similar) != 1:
                raise UnknownColumnError(name, "answer", self.names)
            name = similar[0]
        return python_values(self._columns[self.names.index(name)])

    def rows(self) -> list[tuple[Any, ...]]:
        """Return the rows as tuples of Python values."""
        page = self._page
        if page.stop - page.start > CHECKED_ROWS:
            return list(chain.from_iterable(each.rows() for each in self._pieces_with_room()))
        return page.block.rows(page.start, page.stop)

    def _pieces(self) -> Iterator[Answer]:
        """Yield the rows in parts that can be converted on their own."""
        if not self.names:
            yield from (
                self.slice(start, start + CHECKED_ROWS) for start in range(0, len(self), CHECKED_ROWS)
            )
            return
        for page in self._pages():
            whole = Answer(self.position, self.latest, PagedBlock.whole(self.names, [page]))
            if len(whole) <= CHECKED_ROWS:
                yield whole
            else:
                for start in range(0, len(whole), CHECKED_ROWS):
                    yield whole._apart(start, start + CHECKED_ROWS)

    def _pieces_with_room(self) -> Iterator[Answer]:
        """Like `_pieces`, for a caller that keeps their rows. Their true size shows only as they are made."""
        for each in self._pieces():
            require_room(row_bytes(each._columns))
            yield each

    def _pages_with_room(self, measure: Callable[[Sequence[Page]], int]) -> Sequence[Page]:
        pages = self._pages()
        if len(self) > CHECKED_ROWS:
            require_room(measure(pages))
        return pages

    def _frame_pages(self, measure: Callable[[Sequence[Page]], int]) -> Sequence[Page]:
        """Like `_pages_with_room`, with the column types of data frames."""
        return converted_pages(self._pages_with_room(measure), self._frame_types)

    def stored_rows(self) -> list[tuple[Any, ...]]:
        """Return the rows in the internal form of their types, for a plug-in that encodes them exactly."""
        page = self._page
        return page.block.stored_rows(page.start, page.stop)

    def by_column(self) -> list[Answer]:
        """Return one answer per column, without copying or converting them."""
        pairs = zip(self.names, self._columns, strict=True)
        pages = (ResultPage.of((), (name,), (column,)) for name, column in pairs)
        kinds = self._frame_types
        return [Answer(self.position, self.latest, x, (), kinds[n : n + 1]) for n, x in enumerate(pages)]

    def slice(self, start: int, stop: int | None = None) -> Answer:
        """Return the rows ``[start:stop]`` as an answer, without copying or converting them."""
        page = self._page
        rows = range(page.start, page.stop)[start:stop]
        part = ResultPage(page.scope, page.block, rows.start, rows.start + len(rows))
        return Answer(self.position, self.latest, part, (), self._frame_types)

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        if len(self) > CHECKED_ROWS:
            return chain.from_iterable(map(Answer.rows, self._pieces()))
        return iter(self.rows())

    def dicts(self) -> list[dict[str, Any]]:
        """Return the rows as dicts keyed by column name."""
        names = _unique_names(self.names)
        rows = chain.from_iterable(self._pieces_with_room()) if len(self) > CHECKED_ROWS else self.rows()
        return [dict(zip(names, row, strict=True)) for row in rows]

    def to_numpy(self) -> dict[str, NDArray[Any]]:
        """Return the columns as one-dimensional arrays that the caller owns.

        Returns
        -------
        dict of str to ndarray
            Boolean, integer and float columns keep their dtype. Dates are ``datetime64[D]``, timestamps
            ``datetime64[us]`` (UTC), intervals without months ``timedelta64[us]``, and other values objects.
            A column that contains NULL is a masked array.
        """
        self._pages_with_room(frame_bytes)
        (columns,) = converted_pages([self._columns], self._frame_types)
        return dict(zip(_unique_names(self.names), map(numpy_array, columns), strict=True))

    def to_pandas(self) -> Any:
        """Return a pandas DataFrame.

        Columns that contain NULL use nullable dtypes such as ``Int64`` and ``Float64``, which keep NULL
        distinct from NaN; others use plain dtypes. Strings are ``str`` (``object`` before pandas 3).
        Timestamps are ``datetime64[us, UTC]``, or ``datetime64[us]`` for ``timestamp_ntz``. Intervals without
        months are ``timedelta64[us]``. Other values are Python objects.

        Raises
        ------
        ModuleNotFoundError
            If pandas is not installed.
        """
        return frame(self.names, self._frame_pages(frame_bytes))

    def to_arrow(self) -> Any:
        """Return a pyarrow Table.

        An exact ``vardecimal`` column becomes ``decimal128`` at the largest scale of its values, or strings
        if they do not fit.

        Raises
        ------
        TypeMismatchError
            For an interval with months, the time 24:00:00, or an array that does not start at subscript 1.
        """
        import pyarrow as pa

        from crescando.client.data.arrow_results import paged_array

        columns = zip(*self._frame_pages(array_bytes), strict=True)
        return pa.Table.from_arrays(list(map(paged_array, self.names, columns)), list(self.names))

    def to_polars(self) -> Any:
        """Return a Polars DataFrame with the types of `to_arrow`.

        Raises
        ------
        ModuleNotFoundError
            If Polars is not installed.
        """
        import polars as pl

        return pl.from_arrow(self.to_arrow().rename_columns(list(_unique_names(self.names))))

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self.to_arrow().__arrow_c_stream__(requested_schema)

    def __repr__(self) -> str:
        head = Answer.of(self.position, self.names, self._head())
        lines = [self.names, *(tuple(map(_format_cell, row)) for row in head.rows())]
        widths = [max(map(len, cells)) for cells in zip(*lines, strict=True)]
        table = "\n".join(
            "  ".join(text.ljust(width) for text, width in zip(line, widths, strict=True)).rstrip()
            for line in lines
        )
        more = f"\n… {len(self) - ROWS_SHOWN} more" if len(self) > ROWS_SHOWN else ""
        return f"{table}{more}\n[{self._summary()}]"

    def _repr_html_(self) -> str:
        columns = list(map(python_values, self._head()[:HTML_COLUMNS]))
        head = _html_row("th", self.names[:HTML_COLUMNS])
        body = "".join(_html_row("td", row) for row in zip(*columns, strict=True))
        summary = self._summary()
        if len(self) > ROWS_SHOWN:
            summary += f"; {counted(len(self) - ROWS_SHOWN, 'row')} not shown"
        if len(self.names) > HTML_COLUMNS:
            summary += f"; {counted(len(self.names) - HTML_COLUMNS, 'column')} not shown"
        # The classes keep notebooks from typesetting values with dollar signs as formulas.
        return (
            f'<table class="tex2jax_ignore mathjax_ignore"><thead>{head}</thead><tbody>{body}</tbody></table>'
            f"<p>{summary}</p>"
        )

    def _head(self) -> list[Column]:
        first = self._pages()[0]
        columns = first if not first or len(first[0]) >= min(len(self), ROWS_SHOWN) else self._columns
        return [take(widened(x.slice(0, ROWS_SHOWN)), np.arange(min(len(x), ROWS_SHOWN))) for x in columns]

    def _summary(self) -> str:
        upto = f" to {self.latest}" if self.latest != self.position else ""
        return f"{counted(len(self), 'row')} at position {self.position}{upto}"


def _unique_names(names: Sequence[str]) -> Sequence[str]:
    taken = set(names)
    if len(taken) == len(names):
        return names
    unique, numbers = [], dict[str, int]()
    for name in names:
        free = name
        while name in numbers and free in taken:
            numbers[name] += 1
            free = f"{name}_{numbers[name]}"
        numbers.setdefault(name, 0)
        taken.add(free)
        unique.append(free)
    return unique


def _html_row(tag: str, values: Sequence[object]) -> str:
    cells = ("<i>NULL</i>" if value is None else escape(_format_cell(value, HTML_WIDTH)) for value in values)
    return "<tr>" + "".join(f"<{tag}>{cell}</{tag}>" for cell in cells) + "</tr>"


def _format_cell(value: object, width: int = WIDTH_SHOWN) -> str:
    text = "NULL" if value is None else str(value)
    return text if len(text) <= width else text[: width - 1] + "…"


def numpy_array(column: Column) -> NDArray[Any]:
    """Convert one column as `Answer.to_numpy` does."""
    values: NDArray[Any]
    if column.type is DataType.DATE or column.type.is_timestamp:
        values = column.values.astype("datetime64[us]" if column.type.is_timestamp else "datetime64[D]")
    elif column.type.is_textual or column.type.descriptor.to_python:
        values = converted_values(column)
    else:
        values = column.values.copy()
    if column.valid is None or column.valid.all():
        return values
    masked: NDArray[Any] = np.ma.MaskedArray(values, mask=~column.valid)
    return masked


def with_warnings(result: Any, warnings: tuple[str, ...]) -> Any:
    """Add warnings to a result, if it is an `Answer`."""
    if not isinstance(result, Answer):
        return result
    return msgspec.structs.replace(result, warnings=(*result.warnings, *warnings))
