"""The counters of sequences, which the catalog holds separately from the schemas.

Advancing a counter therefore changes no table's version and invalidates no plan. A column has no counter
until its first value is reserved.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from crescando.routing.base import Refusal
from crescando.routing.control import SetCounter
from crescando.schema import TableSchema

SEVERAL = -1
"""The `Counter.holder` after two stores have reserved spare values."""


class Counter(NamedTuple):
    """The last value reserved for a column, by catalog ids, or its next value unless `is_called`.

    `stamp` counts its changes. `holder` identifies the store that may have spare values; 0 means none.
    """

    table: int
    column: int
    last: int
    stamp: int = 1
    is_called: bool = True
    holder: int = 0


def after_set(
    counters: tuple[Counter, ...], message: SetCounter, table: TableSchema | None
) -> tuple[Counter, ...]:
    """Return the counters, sorted, after a message for `table`; raise `Refusal` if it is outdated."""
    key = message.table, message.column
    column = None if table is None else table.column_by_id(message.column)
    if (
        table is None
        or column is None
        or not column.has_sequence
        or message.version not in (0, table.version)
    ):
        raise Refusal("the table of the identity column was altered or dropped; retry")
    if not -(1 << 63) <= message.last < 1 << 63:
        raise Refusal(f"the counter of column {column.name!r} must fit int64")
    old = find(counters, *key)
    last, stamp = (0, 0) if old is None else (old.last, old.stamp)
    if message.expected not in (None, (last, stamp)):
        raise Refusal(f"the counter of column {column.name!r} was changed by another client; retry")
    holder = (old.holder if old else 0) if message.holder is None else message.holder
    new = Counter(*key, message.last, stamp + 1, message.is_called, holder)
    at = bisect_left(counters, key)
    return (*counters[:at], new, *counters[at + (old is not None) :])


def find(counters: Sequence[Counter], table: int, column: int) -> Counter | None:
    """Return the counter of a column, if it has one."""
    at = bisect_left(counters, (table, column))
    return counters[at] if at < len(counters) and counters[at][:2] == (table, column) else None


def surviving(counters: tuple[Counter, ...], tables: Iterable[TableSchema]) -> tuple[Counter, ...]:
    """Return the counters whose columns still are identity columns of `tables`."""
    counted = {each.table for each in counters}
    columns = {
        (table.id, column.id)
        for table in tables
        if table.id in counted
        for column in table.columns
        if column.identity and column.has_sequence
    }
    return tuple(each for each in counters if (each.table, each.column) in columns)
