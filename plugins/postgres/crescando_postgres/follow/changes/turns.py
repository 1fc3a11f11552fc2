"""A column is renamed or dropped in place only after the commits that precede that change on the source.

The catalog is ahead of the stream. A table therefore keeps its stored columns until the stream has passed the
position at which the catalog was read, or has reached the first row that lacks the dropped columns.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from msgspec.structs import replace

from crescando import TableSchema
from crescando_postgres.follow.definitions.publication import Column, Table
from crescando_postgres.follow.schema.records import Record


@dataclass
class Turns:
    """What a stream has found out for its successors. Without it, they only find it out again."""

    due: dict[int, tuple[Column, ...]] = field(default_factory=dict)
    """By OID, the columns that a table may get at the stored position."""
    stop: int = 0
    """The commit position of a transaction that needs the `stopping` tables without their dropped columns."""
    stopping: list[Table] = field(default_factory=list)

    def allow(self, tables: Iterable[Table]) -> None:
        """Record that all commits before these definitions are stored."""
        self.due |= {each.oid: each.columns for each in tables}
        self.stop, self.stopping = 0, []


def stored_names(record: Record, stored: TableSchema, table: Table) -> dict[int, str]:
    """Return the names of the stored columns by their numbers on the source."""
    return dict(zip(record.numbers_in(table), stored.column_names, strict=False))


def has_passed_name(names: dict[int, str], table: Table) -> bool:
    """Return whether the name of a stored column now belongs to another one."""
    return any(each.name in names.values() and names.get(each.number) != each.name for each in table.columns)


def with_names(table: Table, names: dict[int, str]) -> Table:
    """Return a table with other names for some column numbers."""
    new = {each.name: names.get(each.number, each.name) for each in table.columns}

    def translated(columns: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(new.get(each, each) for each in columns)

    return replace(
        table,
        columns=tuple(replace(each, name=new[each.name]) for each in table.columns),
        index=translated(table.index),
        leaf_keys=tuple(map(translated, table.leaf_keys)),
    )
