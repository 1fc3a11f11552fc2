"""Store the results of many reads in shared columns, in which each read has a slice of rows.

The client builds these blocks from the storage processes' replies. Conversion to Python values runs on slices
of many rows, so that reads share its fixed cost. In return, holding one result keeps the whole block in
memory.
"""

from itertools import pairwise
from operator import itemgetter
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.compute.expressions.python_values import python_values
from crescando.compute.statement.shape import Column, Shape, column_of
from crescando.engine.base import Partials
from crescando.schema import DataType
from crescando.types import Scope

SLICE_ROWS = 1 << 12
"""Rows per converted slice: enough for about a thousand small reads. Converting them holds the GIL for about
1 ms.
"""

SLICES_MAX = 8
"""Converted slices that a block caches. The oldest is evicted, to bound what one retained result holds."""

FEW_ROWS = 64
"""Fewer rows than this are converted value by value."""

FEW_BYTES = 4096
"""Up to this size in bytes, a dictionary is decoded without a kernel call."""

Row = tuple[Any, ...]


class ResultBlock:
    """Named columns of equal length that hold the rows of several reads."""

    __slots__ = ("_converted", "_dictionaries", "columns", "names")

    def __init__(self, names: tuple[str, ...], columns: tuple[Column, ...]) -> None:
        self.names = names
        self.columns = columns
        self._converted: dict[int, list[Row]] = {}
        """The converted rows, by ``start // SLICE_ROWS``."""
        self._dictionaries: list[NDArray[np.object_]] = []
        """The decoded dictionary of each column; empty unless it holds strings or bytes."""

    def __len__(self) -> int:
        return len(self.columns[0].values) if self.columns else 0

    def slice(self, start: int, stop: int) -> tuple[Column, ...]:
        """Return the columns of a range of rows."""
        if start == 0 and stop == len(self):
            return self.columns
        return tuple([column.slice(start, stop) for column in self.columns])

    def rows(self, start: int, stop: int) -> list[Row]:
        """Return a range of rows as tuples of Python values."""
        index = start // SLICE_ROWS
        base = index * SLICE_ROWS
        rows = self._converted.get(index)
        if rows is None:
            n = stop - start
            if n <= 0:
                return []
            if n == len(self) or n > SLICE_ROWS:
                return self._convert(start, stop)
            rows = self._convert_slice(index)
        found = rows[start - base : stop - base]
        if stop - base > SLICE_ROWS:
            found += self.rows(base + SLICE_ROWS, stop)
        return found

    def stored_rows(self, start: int, stop: int) -> list[Row]:
        """Return a range of rows as tuples of stored values."""
        read = _few_stored if stop - start < FEW_ROWS else Column.to_list
        return list(zip(*map(read, self.slice(start, stop)), strict=True))

    def types(self) -> tuple[DataType, ...]:
        """Return the column types."""
        return tuple([column.type for column in self.slice(0, len(self))])

    def _convert_slice(self, index: int) -> list[Row]:
        start = index * SLICE_ROWS
        # No lock is needed: concurrent threads compute equal rows.
        rows = self._converted[index] = self._convert(start, min(start + SLICE_ROWS, len(self)))
        for old in list(self._converted)[:-SLICES_MAX]:
            self._converted.pop(old, None)
        return rows

    def _convert(self, start: int, stop: int) -> list[Row]:
        columns = self.slice(start, stop)
        if stop - start < FEW_ROWS:
            return list(zip(*map(_few_values, columns), strict=True))
        dictionaries = self._dictionaries
        if not dictionaries:
            dictionaries = self._dictionaries = [_decode_dictionary(column) for column in self.columns]
        values = [
            _decode_strings(column, dictionary) if len(dictionary) else python_values(column)
            for column, dictionary in zip(columns, dictionaries, strict=True)
        ]
        return list(zip(*values, strict=True))


class TupleBlock(ResultBlock):
    """A few rows of physical values, which are converted to arrays only if their columns are requested."""

    __slots__ = ("_columns", "_projections", "tuples")

    def __init__(self, shape: Shape, rows: list[Row]) -> None:
        self.names = tuple([each.name for each in shape.projections])
        self._projections, self.tuples = shape.projections, rows
        self._columns: tuple[Column, ...] = ()

    @property
    def columns(self) -> tuple[Column, ...]:  # type: ignore[override]
        """The rows as columns."""
        self._columns = self._columns or tuple(
            [
                column_of(x.term.type, [row[at] for row in self.tuples])
                for at, x in enumerate(self._projections)
            ]
        )
        return self._columns

    def __len__(self) -> int:
        return len(self.tuples)

    def with_rows(self, rows: list[Row], width: int | None) -> TupleBlock:
        """Return a block of other rows with these columns, keeping only the first `width` of them."""
        block = TupleBlock.__new__(TupleBlock)
        block.names, block._projections, block._columns = self.names[:width], self._projections[:width], ()
        block.tuples = rows if block.names == self.names else list(map(itemgetter(slice(width)), rows))
        return block

    def rows(self, start: int, stop: int) -> list[Row]:
        """See `ResultBlock.rows`."""
        converters = [each.term.type.descriptor.to_python for each in self._projections]
        if not any(converters):
            return self.tuples[start:stop]
        return [
            tuple([x if x is None or f is None else f(x) for f, x in zip(converters, row, strict=True)])
            for row in self.tuples[start:stop]
        ]

    def stored_rows(self, start: int, stop: int) -> list[Row]:
        """See `ResultBlock.stored_rows`."""
        return self.tuples[start:stop]

    def types(self) -> tuple[DataType, ...]:
        """See `ResultBlock.types`."""
        return tuple([each.term.type for each in self._projections])


class EmptyRowBlock(ResultBlock):
    """Rows without columns, as ``SELECT FROM t`` returns them."""

    __slots__ = ("_n_rows",)

    def __init__(self, n_rows: int) -> None:
        super().__init__((), ())
        self._n_rows = n_rows

    def __len__(self) -> int:
        return self._n_rows

    def rows(self, start: int, stop: int) -> list[Row]:
        """See `ResultBlock.rows`."""
        return [()] * (stop - start)

    stored_rows = rows


class GroupBlock:
    """The partial aggregates of several reads."""

    __slots__ = ("_counts", "partials")

    def __init__(self, partials: Partials) -> None:
        self.partials = partials
        self._counts: list[int] = []

    def count(self, index: int) -> int:
        """Return the result of read `index`, if the only aggregate is a count without GROUP BY."""
        if not self._counts:
            (states,), offsets = self.partials.states, self.partials.offsets.tolist()
            counts = [0] * offsets[-1]
            for group, count in zip(states.group.tolist(), states.digit.tolist(), strict=True):
                counts[group] += count
            self._counts = [sum(counts[start:stop]) for start, stop in pairwise(offsets)]
        return self._counts[index]


def _few_values(column: Column) -> list[Any]:
    """Like `python_values`, without its fixed cost per column."""
    convert, values = column.type.descriptor.to_python, _few_stored(column)
    return values if convert is None else [None if each is None else convert(each) for each in values]


def _few_stored(column: Column) -> list[Any]:
    values: list[Any] = column.values.tolist()
    if column.valid is not None:
        values = [each if valid else None for each, valid in zip(values, column.valid.tolist(), strict=True)]
    if column.type.is_textual:
        dictionary = column.strings
        if dictionary.heap.size > FEW_BYTES or dictionary.offsets.size > 4 * FEW_ROWS:
            strings: Any = dictionary if len(values) < 4 else dictionary.to_list()
            return [None if code is None else strings[code] for code in values]
        data, ends = dictionary.heap.tobytes(), dictionary.offsets.tolist()
        decode: Any = bytes if dictionary.binary else bytes.decode
        return [None if code is None else decode(data[ends[code] : ends[code + 1]]) for code in values]
    return values


def _decode_dictionary(column: Column) -> NDArray[np.object_]:
    strings = column.strings.to_list() if column.type.is_textual and column.type.descriptor.is_plain else []
    dictionary = np.empty(len(strings), np.object_)
    dictionary[:] = strings
    return dictionary


def _decode_strings(column: Column, dictionary: NDArray[np.object_]) -> list[Any]:
    """Like `python_values` for a string or bytes column with a decoded dictionary, in a third of the time."""
    if column.valid is None:
        found = dictionary[column.values]
    else:
        # The codes of NULLs are undefined.
        found = np.full(len(column), None, np.object_)
        found[column.valid] = dictionary[column.values[column.valid]]
    values: list[Any] = found.tolist()
    return values


class ResultPage(msgspec.Struct, frozen=True, gc=False):
    """The rows that one storage process returned for one scope of a read: ``start:stop`` of `block`."""

    scope: Scope
    block: ResultBlock
    start: int
    stop: int

    @staticmethod
    def of(scope: Scope, names: tuple[str, ...], columns: tuple[Column, ...]) -> ResultPage:
        """Return a page with its own block, made from columns of equal length."""
        block = ResultBlock(names, columns)
        return ResultPage(scope, block, 0, len(block))

    def __len__(self) -> int:
        return self.stop - self.start

    @property
    def names(self) -> tuple[str, ...]:
        """The column names."""
        return self.block.names

    @property
    def columns(self) -> tuple[Column, ...]:
        """The rows as columns, which share the block's arrays."""
        return self.block.slice(self.start, self.stop)

    def rows(self) -> list[Row]:
        """Return the rows as tuples of Python values."""
        return self.block.rows(self.start, self.stop)
