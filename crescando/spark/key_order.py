"""The order in which a table is read if a result depends on it, and its division into intervals.

It depends only on the rows: not on the replica, the filters, or the columns that an action needs.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from crescando.expressions.expression import Expr, Literal, call, col, connect
from crescando.schema import ColumnDef, DataType, TableSchema

Bound = tuple[object, ...]
"""Values of the first sort keys."""

LEADING_COLUMNS = 4
"""A table without a key is sorted by this many columns, and then by a hash of all."""

SAMPLES_PER_INTERVAL = 64


class KeyOrder:
    """Ascending sort keys, with NULL first, under which only equal rows tie."""

    def __init__(self, table: TableSchema) -> None:
        self._hash = call("row_hash", 0, *map(col, table.unique_key or table.column_names))
        names = table.unique_key or table.column_names[:LEADING_COLUMNS]
        self.keys = [_sort_key(table.column(name)) for name in names]
        if not table.unique_key:
            self.keys.append(self._hash)

    def is_sampled(self, interval_rows: int) -> Expr:
        """Return the predicate of the rows from which `intervals` of about this size are derived."""
        return self._hash % max(interval_rows // SAMPLES_PER_INTERVAL, 1) == 0

    def intervals(self, sample: Sequence[Bound], interval_rows: int) -> list[tuple[Bound, Bound]]:
        """Return consecutive intervals, given the sorted keys of the sample. An empty bound is infinite."""
        step, bounds = min(interval_rows, SAMPLES_PER_INTERVAL), []
        for previous, first in zip(sample[step - 1 :: step], sample[step::step], strict=False):
            # The shortest prefix that separates two rows is the cheapest to test.
            if differing := [at for at, value in enumerate(first) if value != previous[at]]:
                bounds.append(tuple(first[: differing[0] + 1]))
        return list(pairwise([(), *bounds, ()]))

    def within(self, low: Bound, high: Bound) -> list[Expr]:
        """Return the conditions of an interval, which includes only its lower bound."""
        conditions = [_at_least(self.keys, low)] if low else []
        return [*conditions, ~_at_least(self.keys, high)] if high else conditions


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
