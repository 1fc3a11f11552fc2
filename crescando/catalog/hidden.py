"""The names of the hidden tables and columns in which a transaction keeps data for its uncommitted DDL."""

from msgspec.structs import replace

from crescando.schema import ColumnDef, TableSchema
from crescando.types import HIDDEN


def intended_name(table: TableSchema) -> str:
    """Return NAME for a draft's table, ``crescando$copy$UNIQUE$NAME``, and an empty string for any other."""
    return table.name[len(HIDDEN) :].partition("$")[2] if table.is_hidden else ""


def hidden_columns(table: TableSchema) -> tuple[ColumnDef, ...]:
    """Return the columns that a draft has appended to a table."""
    return tuple(each for each in table.columns if each.name == f"{HIDDEN}{each.id}")


def without_hidden_columns(table: TableSchema) -> TableSchema:
    """Return a table as everything outside the transaction that has locked it sees it."""
    hidden = hidden_columns(table) if table.locked_by else ()
    return replace(table, columns=tuple(x for x in table.columns if x not in hidden)) if hidden else table
