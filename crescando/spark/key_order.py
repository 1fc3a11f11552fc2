"""The order in which a table is read, and its division into intervals.

It depends only on the rows: not on the replica, the filters, or the columns that an action needs.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from datetime import date, datetime
from decimal import Decimal
from itertools import pairwise
from typing import Any
from uuid import UUID

from crescando.client.data.answer import Answer
from crescando.expressions.expression import Expr, Literal, call, col, connect
from crescando.schema import ColumnDef, CustomPartition, DataType, TableSchema

Bound = tuple[object, ...]
"""Values of the first sort keys."""

LEADING_COLUMNS = 4
"""A table without a key is sorted by this many columns, and then by a hash of all."""

SAMPLES_PER_INTERVAL = 512

_HASHES = 1 << 64

_PARSERS: dict[str, Callable[[Any], object]] = {
    "Decimal": Decimal,
    "UUID": UUID,
    "date": date.fromisoformat,
    "datetime": datetime.fromisoformat,
}


class KeyOrder:
    """Ascending sort keys, with NULL first, under which only equal rows tie."""

    def __init__(self, table: TableSchema) -> None:
        self._hash = call("hash_row", 0, *map(col, table.unique_key or table.column_names))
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


def encode_bounds(bounds: Sequence[Bound]) -> list[list[tuple[str, object]]]:
    """Return bounds as plain data, with the name of each value's type."""
    return [[(type(each).__name__, _plain(each)) for each in bound] for bound in bounds]


def decode_bounds(encoded: Sequence[Sequence[tuple[str, object]]]) -> list[Bound]:
    """Reverse `encode_bounds`."""
    return [tuple(_PARSERS[kind](value) if kind in _PARSERS else value for kind, value in x) for x in encoded]


def _plain(value: object) -> object:
    return str(value) if type(value).__name__ in _PARSERS else value


def interval_sizes(keys: Answer, bounds: Sequence[Bound]) -> list[int]:
    """Return how many of some sorted keys are in each interval."""

    def comparable(values: Bound) -> list[tuple[bool, object]]:
        return [(each is not None, each) for each in values]

    def key_at(row: int) -> list[tuple[bool, object]]:
        return comparable(keys.slice(row, row + 1).rows()[0])

    starts = [bisect_left(range(len(keys)), comparable(each), key=key_at) for each in bounds]
    return [stop - start for start, stop in pairwise([0, *starts, len(keys)])]


def has_exact_constants(column: ColumnDef) -> bool:
    """Return whether a column's values are known to be exact as constants, so that they can be bounds."""
    kind = column.type
    is_string = kind is DataType.STRING and column.string_type.name in ("text", "varchar", "uuid")
    return kind.is_exact or kind.is_timestamp or kind is DataType.DATE or (is_string and not column.enum)


def _sort_key(column: ColumnDef) -> Expr:
    return col(column.name) if has_exact_constants(column) else call("hash_row", 0, col(column.name))


def _at_least(keys: Sequence[Expr], bound: Bound) -> Expr:
    """Return a predicate that is never NULL. The last value of a bound is not NULL either."""
    key, value = keys[0], Literal(bound[0])
    if len(bound) == 1:
        return key.is_not_null() & (key >= value)
    rest = _at_least(keys[1:], bound[1:])
    if bound[0] is None:
        return key.is_not_null() | rest
    return connect("and", key.is_not_null(), key >= value, (key > value) | rest)
