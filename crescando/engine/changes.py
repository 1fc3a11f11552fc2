"""Change capture for change feeds: the rows that writes changed, with their old and new values.

An engine that implements `ChangeCapture` records `Events` while it executes. The storage role collects them
and keeps them in the table's *change log*, from which it serves subscribers.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.values import from_column, to_column
from crescando.compute.statement.shape import Column, column_bytes
from crescando.schema import DataType, TableSchema

if TYPE_CHECKING:
    from crescando.compute.expressions.distinct import equality_keys, factorise
else:
    lazy_import(globals(), "crescando.compute.expressions.distinct", "equality_keys", "factorise")

CAPTURED_MAX = 1 << 18
"""Maximum rows of one table captured per batch. If it is exceeded, subscribers must read the table again."""

HAS_AFTER, HAS_BEFORE = 1, 2

_N_HEADER = 4


@dataclass(frozen=True, slots=True)
class Events:
    """Row changes as columns: four integers, then the table's columns before and after the change.

    The integers are `position`, `purged`, the flags that `has` tests, and `anchor`. The events of one key and
    anchor are in log order. No value is defined before an insert, and only the key after a delete.
    """

    columns: tuple[Column, ...]

    @staticmethod
    def of(position: I64, sides: I64, anchor: Any, images: Sequence[Column]) -> Events:
        """Return new events; `sides` holds the flags for `has`, and `images` the old and then new columns."""
        head = position, np.full(len(position), -1), sides, anchor.view(np.int64)
        return Events((*(Column(DataType.INT64, each) for each in head), *images))

    @staticmethod
    def join(parts: Sequence[Events]) -> Events:
        """Concatenate the events of one table."""
        return Events(tuple(map(Column.join, zip(*[each.columns for each in parts], strict=True))))

    def __len__(self) -> int:
        return len(self.columns[0])

    @property
    def position(self) -> I64:
        """The log position of each write."""
        return self.columns[0].values

    @property
    def purged(self) -> I64:
        """The log position of the row's latest earlier event that was purged from the change log, or -1."""
        return self.columns[1].values

    @property
    def anchor(self) -> Any:
        """The start of the key range that held the row. An event migrates with this ring position."""
        return self.columns[3].values.view(np.uint64)

    def has(self, side: int) -> Mask:
        """Return where the row exists before (`HAS_BEFORE`) or after (`HAS_AFTER`) the change."""
        mask: Mask = (self.columns[2].values & side) != 0
        return mask

    def image(self, side: int) -> tuple[Column, ...]:
        """Return the table's columns before or after the change."""
        middle = (_N_HEADER + len(self.columns)) // 2
        return self.columns[_N_HEADER:middle] if side == HAS_BEFORE else self.columns[middle:]

    @property
    def n_bytes(self) -> int:
        """Approximate memory use in bytes."""
        return sum(map(column_bytes, self.columns))

    def take(self, rows: I64) -> Events:
        """Return a copy of some events."""
        return Events(tuple(take_rows(column, rows) for column in self.columns))

    def with_purged(self, purged: I64) -> Events:
        """Return the events with another `purged` column."""
        return Events((self.columns[0], Column(DataType.INT64, purged), *self.columns[2:]))

    def with_deleted_values(self) -> Events:
        """Return the events with the old values of each deleted row in place of its undefined new ones."""
        rows = np.arange(len(self)) + len(self) * self.has(HAS_AFTER)
        before, after = self.image(HAS_BEFORE), self.image(HAS_AFTER)
        filled = (take_rows(Column.join(pair), rows) for pair in zip(before, after, strict=True))
        return Events((*self.columns[:_N_HEADER], *before, *filled))

    def row_numbers(self, schema: TableSchema) -> I64:
        """Return an integer per event that is equal for events with the same primary key."""
        after = self.image(HAS_AFTER)
        return key_numbers([after[schema.column_names.index(name)] for name in schema.unique_key])


def take_rows(column: Column, rows: I64) -> Column:
    """Return a copy of some rows, with only the strings that they use."""
    if column.type.is_textual:
        return to_column(from_column(column).take(rows))
    return Column(column.type, column.values[rows], None if column.valid is None else column.valid[rows])


def key_numbers(keys: Sequence[Column]) -> I64:
    """Return an integer per row that is equal for rows with the same values in `keys`."""
    return factorise([word for column in keys for word in equality_keys(from_column(column))])[1]


@dataclass(frozen=True, slots=True)
class Captured:
    """The changes of one table up to a log position; `events` is None if there were too many."""

    table: int
    version: int
    position: int
    events: Events | None


class ChangeCapture(Protocol):
    """The capability to report changed rows, for change feeds. Bulk loads are not reported."""

    def capture(self, tables: Collection[int]) -> None:
        """From now on, record the changes of exactly these tables."""
        ...

    def take_changes(self) -> list[Captured]:
        """Return the changes recorded since the last call, in order."""
        ...
