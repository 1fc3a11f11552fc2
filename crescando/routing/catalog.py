"""The catalog of tables, an immutable value inside the Config. `Catalog.after` applies a DDL message.

Invariants:

- Table ids, and column ids within a table, are never reused, because a statement may have been bound against
  an older catalog.
- Every change of a table's definition increments its version.
- Equal catalogs encode to equal bytes.
- An invalid change raises `Refusal`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from crescando.errors import CrescandoError, UnknownTableError
from crescando.routing.base import Refusal
from crescando.routing.control import (
    AddColumn,
    CatalogMessage,
    CreateTable,
    DropColumn,
    DropTable,
    Redefine,
    RenameColumn,
)
from crescando.routing.references import linked, retargeted, with_names
from crescando.schema import ColumnDef, RangePartition, TableSchema

OUTDATED = "a table was altered or dropped by another statement; retry"
"""The refusal of a `Redefine` that was prepared for other versions."""


class Catalog(msgspec.Struct, frozen=True, array_like=True):
    """The tables by ascending id, the next column id of each table, and the next table id."""

    tables: tuple[TableSchema, ...] = ()
    next_columns: tuple[int, ...] = ()
    next_table: int = 0

    def by_id(self, table_id: int) -> TableSchema | None:
        index = bisect_left(self.tables, table_id, key=_id_of)
        if index < len(self.tables) and self.tables[index].id == table_id:
            return self.tables[index]
        return None

    def table(self, name: str) -> TableSchema:
        """Return a table by name, or raise `UnknownTableError`, which suggests the closest name."""
        for table in self.tables:
            if table.name == name:
                return table
        raise UnknownTableError(name, tuple(table.name for table in self.tables))

    def missing(self, table_id: int) -> Refusal:
        """Return the refusal for a table id that `by_id` does not find."""
        if 0 <= table_id < self.next_table:
            return Refusal(f"table was dropped (id {table_id})")
        return Refusal(f"no table has the id {table_id}")

    def after(self, message: CatalogMessage) -> Catalog:
        """Return the catalog after a DDL message.

        Raises `Refusal` if a name is taken or unknown, or the resulting schema is invalid.
        """
        match message:
            case CreateTable(schema):
                return self._changed([*self.tables, _canonical(schema.with_ids(self.next_table))])
            case DropTable(name):
                dropped = self._require(name)
                return self._changed([each for each in self.tables if each is not dropped])
            case AddColumn(name):
                return self._with_column(self._require(name), message)
            case DropColumn(name):
                return self._without_column(self._require(name), message)
            case RenameColumn(name):
                return self._renamed(self._require(name), message)
            case Redefine():
                return self._redefined(message)

    def _require(self, name: str) -> TableSchema:
        try:
            return self.table(name)
        except UnknownTableError as error:
            raise Refusal(str(error)) from error

    def _with_column(self, table: TableSchema, message: AddColumn) -> Catalog:
        """Append a column under the table's next column id; it must be nullable."""
        _check_unused(table, message.column.name)
        if not message.column.nullable:
            raise Refusal(
                f"column {message.column.name!r} must be nullable, since existing rows have no value for it"
            )
        column = replace(message.column, id=self.next_columns[self.tables.index(table)])
        return self._changed(self._replacing(replace(table, columns=(*table.columns, column))))

    def _without_column(self, table: TableSchema, message: DropColumn) -> Catalog:
        if message.column in table.key_columns:
            raise Refusal(
                f"column {message.column!r} is part of a key of table {table.name!r} and cannot be dropped"
            )
        dropped = _column(table, message.column)
        if len(table.columns) == 1:
            raise Refusal(
                f"{dropped.name!r} is the only column of table {table.name!r}; drop the table instead"
            )
        changed = replace(
            table,
            columns=tuple(column for column in table.columns if column.id != dropped.id),
            constraints=tuple(each for each in table.constraints if dropped.name not in each.columns),
            indexes=tuple(each for each in table.indexes if dropped.name not in each.columns),
        )
        return self._changed(self._replacing(changed))

    def _renamed(self, table: TableSchema, message: RenameColumn) -> Catalog:
        old = _column(table, message.column)
        _check_unused(table, message.name)
        tables = self._replacing(table.renamed(old.name, message.name))
        return self._changed(
            [retargeted(x, table.name, table.name, {old.name: message.name}) for x in tables]
        )

    def _redefined(self, message: Redefine) -> Catalog:
        current = {(each.id, each.version): each for each in self.tables}
        if not {*message.dropped, *((each.id, each.version) for each in message.tables)} <= current.keys():
            raise Refusal(OUTDATED)
        tables = [x for x in self._replacing(*message.tables) if (x.id, x.version) not in message.dropped]
        for new in message.tables:
            old = current[new.id, new.version]
            if _layout(new) != _layout(old):
                raise Refusal(f"the column types, keys and partitioning of table {old.name!r} cannot change")
            if new.name != old.name:
                tables = [retargeted(each, old.name, new.name, {}) for each in tables]
        return self._changed(tables)

    def _replacing(self, *changed: TableSchema) -> list[TableSchema]:
        by_id = {each.id: each for each in changed}
        return [by_id.get(each.id, each) for each in self.tables]

    def _changed(self, tables: Sequence[TableSchema]) -> Catalog:
        """Return the catalog with these tables, validated and linked, and new versions where they differ."""
        old, names = {each.id: each for each in self.tables}, set[str]()
        for table in tables:
            if table.name in names:
                raise Refusal(f"a table named {table.name!r} already exists")
            names.add(table.name)
        tables = linked([x if old.get(x.id) == x else with_names(_checked(x)) for x in tables], self.tables)
        next_columns = dict(zip(old, self.next_columns, strict=True))
        return Catalog(
            tuple(x if old.get(x.id, x) == x else replace(x, version=x.version + 1) for x in tables),
            tuple(max(next_columns.get(each.id, 0), each.columns[-1].id + 1) for each in tables),
            max([self.next_table, *(each.id + 1 for each in tables)]),
        )


EMPTY_CATALOG = Catalog()


def _id_of(table: TableSchema) -> int:
    return table.id


def _layout(table: TableSchema) -> object:
    """Return what the stored rows depend on."""
    columns = [(column.id, column.name, column.type) for column in table.columns]
    return columns, table.primary_key, table.partition_key, table.partition, bool(table.view)


def _column(table: TableSchema, name: str) -> ColumnDef:
    try:
        return table.column(name)
    except CrescandoError as error:
        raise Refusal(str(error)) from error


def _check_unused(table: TableSchema, name: str) -> None:
    if name in table.column_names:
        raise Refusal(f"column {name!r} of table {table.name!r} already exists; choose another name")


def _checked(schema: TableSchema) -> TableSchema:
    try:
        schema.validate()
    except CrescandoError as error:
        raise Refusal(f"invalid schema: {error}") from error
    return schema


def _canonical(schema: TableSchema) -> TableSchema:
    # 0, 0.0 and -0.0 are equal but encode differently, so normalise the partition bounds.
    partition = schema.partition
    if not isinstance(partition, RangePartition):
        return schema
    low, high = _canonical_bound(partition.low), _canonical_bound(partition.high)
    return replace(schema, partition=RangePartition(low, high, partition.version))


def _canonical_bound(bound: int | float | str) -> int | float | str:
    if isinstance(bound, float) and bound.is_integer() and -(1 << 63) <= bound < 1 << 64:
        return int(bound)
    return bound
