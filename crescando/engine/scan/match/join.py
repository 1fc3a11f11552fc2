"""Join a block's columns with the constants of a group's operations, through a predicate index.

Constants are converted once, and exactly, to intervals of integer *keys*, and rows are mapped to the same
keys. Numbers use order-preserving keys (`compute.columns.sort_keys`). Strings use dictionary codes or, for a
range that contains many strings, their ranks in sort order. Several columns share one `composite` index.

Benchmarks for the thresholds: ``bench-engine`` and ``bench-shared``.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.common.lazy import lazy_import
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.sort_keys import (
    I64,
    KEY_MAX,
    KEY_MIN,
    Mask,
    expand_ranges,
    float_keys,
    key_intervals,
)
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.frame import RowSource
from crescando.compute.expressions.values import Value, both_valid
from crescando.compute.statement.shape import Parameter
from crescando.engine.plan import ColumnPath, CompositePath
from crescando.engine.scan.match.index import Index, IntervalIndex, Pairs, PointIndex
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions.in_list import list_keys
    from crescando.compute.expressions.strings import like_bounds
    from crescando.engine.scan.match.composite import CompositeIndex
else:
    lazy_import(globals(), "crescando.compute.expressions.in_list", "list_keys")
    lazy_import(globals(), "crescando.compute.expressions.strings", "like_bounds")
    lazy_import(globals(), "crescando.engine.scan.match.composite", "CompositeIndex")

_ROWS_PER_KEY = 256
"""With this many rows per constant, sequential codes are searched instead of scanned (measured)."""

_ROWS_PER_STRING = 4
"""With this many rows per string in the ranges, the strings' codes are indexed instead of ranks (a guess)."""


class Bounds:
    """Converts a group's constants to intervals of keys, and caches them per access path."""

    def __init__(self, table: ScanTable, constants: Constants) -> None:
        self.table = table
        self.constants = constants
        self._cache: dict[int, tuple[ColumnPath, int, tuple[I64, I64, I64]]] = {}

    def of(self, access: ColumnPath) -> tuple[I64, I64, I64]:
        """Return (low, high, operation) for closed intervals, some of which may be empty."""
        dictionary = self.table.dictionaries.get(access.column)
        # A string added by an update shifts the ranks, and may equal a constant.
        n_strings = 0 if dictionary is None else len(dictionary)
        known = self._cache.get(id(access))
        if known is None or known[1] != n_strings:
            found = bounds_of(access.comparisons, self.table.types[access.column], dictionary, self.constants)
            # Holding the path prevents its id from being reused.
            known = self._cache[id(access)] = (access, n_strings, found)
        return known[2]


class ColumnJoin:
    """The predicate index of one access path, for the members of a group that `operations` selects."""

    def __init__(self, access: ColumnPath | CompositePath, bounds: Bounds, operations: I64) -> None:
        self._parts = access.parts
        self._table = bounds.table
        self._bounds = bounds
        self._wanted = np.zeros(bounds.constants.n, np.bool_)
        self._wanted[operations] = True
        self._single: ColumnIndex | None = None
        self._composite: CompositeIndex | None = None
        self._build()

    def _build(self) -> None:
        self.n_strings = self._count_strings()
        if len(self._parts) > 1:
            self._build_composite()
            return
        low, high, owners = self._bounds.of(self._parts[0])
        kept = self._wanted[owners].nonzero()[0]
        self._single = index_column(self._parts[0], self._table, low[kept], high[kept], owners[kept])

    def _count_strings(self) -> list[int]:
        dictionaries = (self._table.dictionaries.get(part.column) for part in self._parts)
        return [len(dictionary) for dictionary in dictionaries if dictionary is not None]

    def _build_composite(self) -> None:
        """Build one index over all columns of the path."""
        possible = self._wanted.copy()
        sides = []
        for part in self._parts:
            low, high, _ = self._bounds.of(part)
            possible &= low <= high
            sides.append((low, high))
        has_range = not self._parts[-1].is_point
        self._composite = CompositeIndex(sides, possible.nonzero()[0], has_range)

    def probe(self, source: RowSource, rows: I64 | None) -> Iterator[Pairs]:
        """Yield chunks of the pairs that satisfy the path's comparisons, for `rows`, or all rows if None."""
        if self.n_strings != self._count_strings():
            # A string added by an update shifts the ranks, and may equal a constant.
            self._build()
        if self._single is not None and rows is None:
            yield from self._single.pairs(source, self._parts[0].column)
            return
        columns = [source.column(part.column) for part in self._parts]
        if rows is not None:
            columns = [column.take(rows) for column in columns]
        valid: Mask | None = None
        for column in columns:
            valid = both_valid(valid, column.valid)
        for found, operations in _drop_nulls(self._join(columns), valid):
            yield (found if rows is None else rows[found]), operations

    def _join(self, columns: list[Value]) -> Iterator[Pairs]:
        if self._single is not None:
            return self._single.probe(columns[0])
        assert self._composite is not None
        keys = [access_keys(part, column) for part, column in zip(self._parts, columns, strict=True)]
        return self._composite.probe(keys)


class ColumnIndex(msgspec.Struct, frozen=True):
    """An index of one column's constants; its keys are string ranks if `is_ranked`, else `value_keys`."""

    index: Index
    is_ranked: bool

    def pairs(self, source: RowSource, column_id: int) -> Iterator[Pairs]:
        """Yield chunks of the pairs that satisfy the comparisons, excluding NULL rows."""
        index = self.index
        if (
            isinstance(index, PointIndex)
            and isinstance(source, Block)
            and source.has_sequential_codes(column_id)
            and _ROWS_PER_KEY * index.n_keys <= source.n_rows
        ):
            # Sequential codes are searched without reading each row.
            keys, slots = index.keys()
            rows, found = source.find(column_id, keys)
            yield from index.pairs(rows, slots[found])
            return
        column = source.column(column_id)
        yield from _drop_nulls(self.probe(column), column.valid)

    def probe(self, column: Value) -> Iterator[Pairs]:
        """Yield chunks of the pairs whose key matches. NULL rows may match arbitrarily."""
        return self.index.probe(rank_keys(column) if self.is_ranked else value_keys(column))


def _drop_nulls(pairs: Iterator[Pairs], valid: Mask | None) -> Iterator[Pairs]:
    """Remove the pairs of NULL rows."""
    for rows, operations in pairs:
        if valid is not None:
            known = valid[rows].nonzero()[0]
            rows, operations = rows[known], operations[known]
        yield rows, operations


def index_column(access: ColumnPath, table: ScanTable, low: I64, high: I64, operations: I64) -> ColumnIndex:
    """Index a column's intervals from `Bounds`, omitting the empty ones."""
    dictionary = None if access.is_point else table.dictionaries.get(access.column)
    if dictionary is not None:
        low, high = np.maximum(low, 0), np.minimum(high, len(dictionary) - 1)
    kept = (low <= high).nonzero()[0]
    low, high, operations = low[kept], high[kept], operations[kept]
    if access.is_point:
        return ColumnIndex(PointIndex(low, operations), False)
    if dictionary is None:
        return ColumnIndex(IntervalIndex(low, high, operations), False)
    counts = high - low + 1
    if _ROWS_PER_STRING * int(counts.sum()) > table.n_rows:
        dictionary.ranks()  # Compute them once, before the threads need them.
        return ColumnIndex(IntervalIndex(low, high, operations), True)
    # The ranges contain few strings, so index their codes and avoid a rank lookup per row.
    codes = dictionary.order()[expand_ranges(low, counts)].astype(np.int64)
    return ColumnIndex(PointIndex(codes, np.repeat(operations, counts)), False)


def access_keys(access: ColumnPath, column: Value) -> NDArray[Any]:
    """Return a column's keys, comparable with the intervals of `Bounds`. Those of NULL rows are arbitrary."""
    if column.type.is_textual and not access.is_point:
        return rank_keys(column)
    return value_keys(column)


def rank_keys(value: Value) -> NDArray[Any]:
    """Return the rank of each row's string in its sorted dictionary."""
    return np.ascontiguousarray(value.get_dictionary().ranks()[value.data])


def value_keys(value: Value) -> NDArray[Any]:
    """Return the order keys of numbers, or the codes of strings, as contiguous integers of any width.

    Broadcast arrays are copied, since compiled kernels reject read-only arrays.
    """
    data = value.data
    if data.dtype.kind == "f":
        data = float_keys(data)
    elif data.dtype.kind == "b":
        data = np.ascontiguousarray(data).view(np.uint8)
    return np.require(data, requirements=("C", "W"))


def bounds_of(
    comparisons: tuple[tuple[str, Parameter], ...],
    kind: DataType,
    dictionary: Dictionary | None,
    constants: Constants,
) -> tuple[I64, I64, I64]:
    """Return (low, high, operation): the closed intervals of keys that satisfy a column's comparisons.

    Each operation has one interval, or one per distinct value of an IN list.
    """
    op, parameter = comparisons[0]
    if op == "in":
        lists = constants.in_lists(parameter)
        keys, owners = list_keys(Value(kind, np.zeros(0, np.int64), None, None, dictionary), lists)
        order = np.lexsort((keys, owners))
        keys, owners = keys[order], owners[order]
        is_first = np.ones(len(keys), np.bool_)
        is_first[1:] = (keys[1:] != keys[:-1]) | (owners[1:] != owners[:-1])
        return keys[is_first], keys[is_first], owners[is_first]
    is_point = op == "="
    low, high = _comparison_bounds(op, parameter, is_point, kind, dictionary, constants)
    for op, parameter in comparisons[1:]:
        one_low, one_high = _comparison_bounds(op, parameter, is_point, kind, dictionary, constants)
        low, high = np.maximum(low, one_low), np.minimum(high, one_high)
    return low, high, np.arange(constants.n)


def _comparison_bounds(
    op: str,
    parameter: Parameter,
    is_point: bool,
    kind: DataType,
    dictionary: Dictionary | None,
    constants: Constants,
) -> tuple[I64, I64]:
    value = constants.scalar(parameter)
    if dictionary is None:
        data = value.data if value.valid is None else np.where(value.valid, value.data, 0)
        low, high = key_intervals(kind.is_float, op, data, kind.scale, value.type.scale)
    elif is_point:
        low, high = _code_bounds(op, value, dictionary)
    else:
        low, high = _rank_bounds(op, value, dictionary)
    if value.valid is not None:
        low = np.where(value.valid, low, 1)
        high = np.where(value.valid, high, 0)
    return low, high


def _rank_bounds(op: str, value: Value, dictionary: Dictionary) -> tuple[I64, I64]:
    """Return intervals of ranks. Among the positions, 2r + 1 is the string of rank r and 2r the gap below."""
    if op == "like":
        low, high = like_bounds(dictionary, value.get_dictionary())
        return low[value.data], high[value.data]
    position = value.get_dictionary().order_keys_in(dictionary)[value.data]
    low = np.full(len(position), KEY_MIN, np.int64)
    high = np.full(len(position), KEY_MAX, np.int64)
    if op in ("<", "<="):
        high = position // 2 - 1 + ((position % 2) if op == "<=" else 0)
    elif op in (">", ">="):
        low = position // 2 + ((position % 2) if op == ">" else 0)
    return low, high


def _code_bounds(op: str, value: Value, dictionary: Dictionary) -> tuple[I64, I64]:
    """Return each string's code as a point interval, or an empty one if it is not in the dictionary."""
    codes = value.get_dictionary().codes_in(dictionary)[value.data]
    return np.where(codes >= 0, codes, 1), np.where(codes >= 0, codes, 0)
