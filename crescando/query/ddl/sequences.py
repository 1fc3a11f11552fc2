"""The columns that SERIAL or ``DEFAULT nextval('name')`` declares. Each has an identity counter of its own.

`ColumnDef.declared` records the spelling, so that a second use of a sequence can be refused.
"""

from __future__ import annotations

from crescando.client.execution.dispatcher import Catalog
from crescando.errors import NotSupportedError
from crescando.schema import ColumnDef, DataType, TableSchema

NEXTVAL = "nextval "
"""Precedes the name of the sequence in `ColumnDef.declared`."""

_SERIALS = {DataType.INT16: "smallserial", DataType.INT32: "serial", DataType.INT64: "bigserial"}


def redeclared(column: ColumnDef, kind: DataType, declared: str) -> str:
    """Return `ColumnDef.declared` after a change of type, which keeps the sequence."""
    if not column.is_serial:
        return declared
    return column.declared if column.declared.startswith(NEXTVAL) else _SERIALS.get(kind, declared)


def require_own_sequences(table: TableSchema, catalog: Catalog) -> None:
    """Raise `NotSupportedError` if a column newly uses another's sequence, whose values it would repeat."""
    old = next((each for each in catalog.values() if each.id == table.id), None)
    for column in table.columns:
        before = old and old.column_by_id(column.id)
        if not (column.identity and column.declared.startswith(NEXTVAL)):
            continue
        if before and before.identity and before.declared == column.declared:
            continue
        for owner in (table, *(each for each in catalog.values() if each is not old)):
            for other in owner.columns:
                if (
                    other is not column
                    and other.identity
                    and _sequence(owner, other) == _sequence(table, column)
                ):
                    raise NotSupportedError(
                        f"sequence {_sequence(table, column)!r} already serves column {other.name!r} of "
                        f"table {owner.name!r}, and two columns cannot share one; give each its own"
                    )


def _sequence(table: TableSchema, column: ColumnDef) -> str:
    if column.declared.startswith(NEXTVAL):
        return column.declared.removeprefix(NEXTVAL)
    return f"{table.name}_{column.name}_seq"
