"""The catalog of tables, an immutable value inside the Config. `Catalog.after` applies a DDL message.

Invariants:

- Table ids, and column ids within a table, are never reused, because a statement may have been bound against
  an older catalog.
- Every change of a table's columns increments its version.
- Equal catalogs encode to equal bytes.
- An invalid change raises `Refusal`.
"""

from __future__ import annotations

from bisect import bisect_left

import msgspec

from crescando.errors import CrescandoError, UnknownTableError
from crescando.routing.base import Refusal
from crescando.routing.control import (
    AddColumn,
    CatalogMessage,
    CreateTable,
    DropColumn,
    DropTable,
    RenameColumn,
)
from crescando.schema import ColumnDef, RangePartition, TableSchema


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
                return self._with_table(schema)
            case DropTable(name):
                return self._without_table(self._require(name))
            case AddColumn(name):
                return self._with_column(self._require(name), message)
            case DropColumn(name):
                return self._without_column(self._require(name), message)
            case RenameColumn(name):
                return self._renamed(self._require(name), message)

    def _require(self, name: str) -> TableSchema:
        try:
            return self.table(name)
        except UnknownTableError as error:
            raise Refusal(str(error)) from error

    def _with_table(self, schema: TableSchema) -> Catalog:
        if any(table.name == schema.name for table in self.tables):
            raise Refusal(f"a table named {schema.name!r} already exists")
        table = _checked(_canonical(schema.with_ids(self.next_table)))
        return Catalog((*self.tables, table), (*self.next_columns, len(table.columns)), self.next_table + 1)

    def _without_table(self, table: TableSchema) -> Catalog:
        index = self.tables.index(table)
        return Catalog(
            self.tables[:index] + self.tables[index + 1 :],
            self.next_columns[:index] + self.next_columns[index + 1 :],
            self.next_table,
        )

    def _with_column(self, table: TableSchema, message: AddColumn) -> Catalog:
        """Append a column under the table's next column id; it must be nullable."""
        _check_unused(table, message.column.name)
        if not message.column.nullable:
            raise Refusal(
                f"column {message.column.name!r} must be nullable, since existing rows have no value for it"
            )
        index = self.tables.index(table)
        column_id = self.next_columns[index]
        column = msgspec.structs.replace(message.column, id=column_id)
        changed = msgspec.structs.replace(table, columns=(*table.columns, column), version=table.version + 1)
        return self._changed(index, _checked(changed), column_id + 1)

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
        index = self.tables.index(table)
        columns = tuple(column for column in table.columns if column.id != dropped.id)
        changed = msgspec.structs.replace(table, columns=columns, version=table.version + 1)
        return self._changed(index, _checked(changed), self.next_columns[index])

    def _renamed(self, table: TableSchema, message: RenameColumn) -> Catalog:
        old = _column(table, message.column)
        _check_unused(table, message.name)
        index = self.tables.index(table)
        changed = msgspec.structs.replace(table.renamed(old.name, message.name), version=table.version + 1)
        return self._changed(index, _checked(changed), self.next_columns[index])

    def _changed(self, index: int, table: TableSchema, next_column: int) -> Catalog:
        return Catalog(
            (*self.tables[:index], table, *self.tables[index + 1 :]),
            (*self.next_columns[:index], next_column, *self.next_columns[index + 1 :]),
            self.next_table,
        )


EMPTY_CATALOG = Catalog()


def _id_of(table: TableSchema) -> int:
    return table.id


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
    return msgspec.structs.replace(schema, partition=RangePartition(low, high, partition.version))


def _canonical_bound(bound: int | float | str) -> int | float | str:
    if isinstance(bound, float) and bound.is_integer() and -(1 << 63) <= bound < 1 << 64:
        return int(bound)
    return bound
