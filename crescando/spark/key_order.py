"""The order in which a table is read, and its division into intervals.

It depends only on the rows: not on the replica, the filters, or the columns that an action needs.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.data.arrow_stored import stored_arrow
from crescando.engine.columns.sort_keys import I64
from crescando.engine.statement.shape import Column
from crescando.expressions.expression import Expr, Literal, call, col, connect
from crescando.expressions.values.columns import concatenate
from crescando.schema import ColumnDef, CustomPartition, DataType, TableSchema

Bound = tuple[object, ...]
"""Values of the first sort keys."""

LEADING_COLUMNS = 4
"""A table without a key is sorted by this many columns, and then by a hash of all."""

SAMPLES_PER_INTERVAL = 512

_HASHES = 1 << 64


class KeyOrder:
    """Ascending sort keys, with NULL first, under which only equal rows tie."""

    def __init__(self, table: TableSchema) -> None:
        self._hash = call("row_hash", 0, *map(col, table.unique_key or table.column_names))
        self._has_partitioner = isinstance(table.partition, CustomPartition)
        names = table.unique_key or table.column_names[:LEADING_COLUMNS]
        self.keys = [_sort_key(table.column(name)) for name in names]
        if not table.unique_key:
            self.keys.append(self._hash)

    def is_sampled(self, interval_rows: int) -> Expr:
        """Return the predicate of the rows from which the bounds of intervals of this size are derived."""
        n_accepted = _HASHES * SAMPLES_PER_INTERVAL // max(interval_rows, SAMPLES_PER_INTERVAL)
        return self._hash <= n_accepted - 1 - _HASHES // 2

    def within(self, low: Bound, high: Bound) -> list[Expr]:
        """Return the conditions of an interval, without its upper bound. An empty bound is infinite."""
        conditions = [_at_least(self.keys, low)] if low else []
        if high:
            conditions.append(~_at_least(self.keys, high))
        # IS TRUE hides them from partition pruning, which would need the plug-in in this process.
        return [each.is_true() for each in conditions] if self._has_partitioner else conditions


def bounds_of(sample: Sequence[Bound], n_intervals: int) -> list[Bound]:
    """Return the bounds between at most `n_intervals` similar intervals, given a sorted sample of keys."""
    bounds = []
    for row in sorted({len(sample) * index // n_intervals for index in range(n_intervals)} - {0}):
        first = sample[row]
        previous = next((sample[at] for at in reversed(range(row)) if sample[at] != first), first)
        # The shortest prefix that separates two rows is the cheapest to test.
        if differing := [at for at, value in enumerate(first) if value != previous[at]]:
            bounds.append(first[: differing[0] + 1])
    return list(dict.fromkeys(bounds))


def sorted_rows(pages: Sequence[Answer], n_keys: int) -> tuple[Answer, Answer]:
    """Sort rows whose first columns are the sort keys. Return those keys, and the other columns."""
    position, names = pages[0].position, pages[0].names
    paged = list(zip(*(page._columns for page in pages), strict=True))
    order = _ascending([concatenate(each) for each in paged[:n_keys]])
    columns = [_permuted(concatenate(each), order) for each in paged]
    return (
        Answer.of(position, names[:n_keys], columns[:n_keys]),
        Answer.of(position, names[n_keys:], columns[n_keys:]),
    )


def interval_sizes(keys: Answer, bounds: Sequence[Bound]) -> list[int]:
    """Return how many of some sorted keys are in each interval."""

    def comparable(values: Bound) -> list[tuple[bool, object]]:
        return [(each is not None, each) for each in values]

    def key_at(row: int) -> list[tuple[bool, object]]:
        return comparable(keys.slice(row, row + 1).rows()[0])

    starts = [bisect_left(range(len(keys)), comparable(each), key=key_at) for each in bounds]
    return [stop - start for start, stop in pairwise([0, *starts, len(keys)])]


def _ascending(keys: Sequence[Column]) -> I64:
    import pyarrow as pa
    import pyarrow.compute as pc

    if len(keys) == 1 and keys[0].valid is None and not keys[0].type.is_textual:
        return keys[0].values.argsort()  # NumPy is several times as fast.
    table = pa.table({str(at): stored_arrow(pa, each) for at, each in enumerate(keys)})
    descending: I64 = pc.sort_indices(table, [(name, "descending") for name in table.column_names]).to_numpy()
    return descending[::-1].astype("int64")  # NULL comes first.


def _permuted(column: Column, order: I64) -> Column:
    valid = None if column.valid is None else column.valid.take(order)
    return replace(column, values=column.values.take(order), valid=valid)


def _sort_key(column: ColumnDef) -> Expr:
    """Return the column if its values are known to be exact as constants, and otherwise its hash."""
    kind = column.type
    is_string = kind is DataType.STRING and column.string_type.name in ("text", "varchar", "uuid")
    if kind.is_exact or kind.is_timestamp or kind is DataType.DATE or (is_string and not column.enum):
        return col(column.name)
    return call("row_hash", 0, col(column.name))


def _at_least(keys: Sequence[Expr], bound: Bound) -> Expr:
    """Return a predicate that is never NULL. The last value of a bound is not NULL either."""
    key, value = keys[0], Literal(bound[0])
    if len(bound) == 1:
        return key.is_not_null() & (key >= value)
    rest = _at_least(keys[1:], bound[1:])
    if bound[0] is None:
        return key.is_not_null() | rest
    return connect("and", key.is_not_null(), key >= value, (key > value) | rest)
