"""The *row key*, by which a merge names the rows of a table without a declared key.

It is the hidden key, which is unique in its table. Under random placement it also has the ring position,
because a staged row must be placed with the row that it changes. Only `with_row_key` gives these columns
names, so no user can refer to them, and only the scan engine accepts reads of them.
"""

from msgspec.structs import replace

from crescando.compute.columns.system_columns import KEY_ORDINAL, KEY_POSITION, RING_POSITION, ROW_KEY_IDS
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import HIDDEN

HIDDEN_KEY_COLUMNS = (
    ColumnDef(f"{HIDDEN}position", DataType.INT64, False, KEY_POSITION),
    ColumnDef(f"{HIDDEN}ordinal", DataType.INT64, False, KEY_ORDINAL),
)

RING_COLUMN = ColumnDef(f"{HIDDEN}ring", DataType.INT64, False, RING_POSITION)


def is_placed_at_random(table: TableSchema) -> bool:
    """Return whether nothing in a row determines its ring position."""
    return not (table.partition_key or table.is_reference)


def row_key_columns(table: TableSchema) -> tuple[ColumnDef, ...]:
    """Return the columns that `with_row_key` adds. A table of staged rows may have them already."""
    if table.declared_key or table.columns[-1].id >= ROW_KEY_IDS.start:
        return ()
    return (RING_COLUMN, *HIDDEN_KEY_COLUMNS) if is_placed_at_random(table) else HIDDEN_KEY_COLUMNS


def with_row_key(table: TableSchema) -> TableSchema:
    """Return a definition in which every row has an `identifying_key`."""
    added = row_key_columns(table)
    return replace(table, columns=(*table.columns, *added)) if added else table


def has_row_key(table: TableSchema) -> bool:
    """Return whether `with_row_key` has added columns to a definition."""
    return table.columns[-1].id in ROW_KEY_IDS


def without_row_key(table: TableSchema) -> TableSchema:
    """Undo `with_row_key`."""
    if not has_row_key(table):
        return table
    return replace(table, columns=tuple(each for each in table.columns if each.id not in ROW_KEY_IDS))


def identifying_key(table: TableSchema) -> tuple[str, ...]:
    """Return the declared key, or else the row key if the definition has its columns."""
    return table.declared_key or tuple([each.name for each in table.columns if each.id in ROW_KEY_IDS])
