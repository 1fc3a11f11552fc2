"""The definition of a table that is restored beside the live ones, under another name.

The copy depends on no other object, and none depends on it. A foreign key, for example, would let it block or
follow the deletion of live rows.
"""

from collections.abc import Mapping

from crescando.catalog.names import ROW_SECURITY
from crescando.catalog.user_types import EnumType
from crescando.schema import ColumnDef, TableSchema


def copy_of(saved: TableSchema, name: str, catalog: Mapping[str, TableSchema]) -> TableSchema:
    """Return a table with the columns, primary key and placement of a saved one, and without privileges."""
    enums = {x.oid: x for each in catalog.values() if isinstance(x := each.defined_type, EnumType)}
    columns = tuple(_plain(each, enums) for each in saved.columns)
    options = tuple(each for each in saved.options if each[0] == ROW_SECURITY)
    table = TableSchema(name, columns, saved.partition_key, partition=saved.partition, options=options)
    return table.keyed_by(saved.declared_key)


def _plain(column: ColumnDef, enums: Mapping[int, EnumType]) -> ColumnDef:
    """Return a column with only its type. An enum becomes a string if the store has lost its labels."""
    enum = column.enum and enums.get(column.enum.oid)
    if enum and column.enum and not set(column.enum.labels) <= set(enum.labels):
        enum = None
    is_declared = not column.is_serial and (enum is None) == (column.enum is None)
    return ColumnDef(
        column.name,
        column.type,
        column.nullable,
        declared=column.declared if is_declared else "",
        max_length=column.max_length,
        enum=enum,
        is_normalised=column.is_normalised and is_declared,
    )
