"""The exceptions and SQLSTATE codes of row errors. A storage process sends a `Cause` as its message."""

from collections.abc import Sequence

from crescando.compute.statement.functions import BY_MESSAGE, Cause
from crescando.compute.statement.plugin_failures import PLUGIN_FAILURE
from crescando.compute.statement.shape import Apply, Shape
from crescando.errors import (
    GlobalKeyError,
    PluginError,
    QueryMemoryError,
    ReadFailedError,
    RowsRejectedError,
    ValueTooLongError,
)
from crescando.schema import LENGTH_CHECK, ColumnDef, TableSchema

JOIN_TOO_LARGE = "the join needs more than"
JOINS_OVERLOADED = (
    "the snapshots of waiting joins exceed their memory limit; run fewer queries at once, or retry later"
)
"""How the message of a join that exceeds its memory limit begins."""

NO_MEMORY = "out of memory"
"""How the message of a `QueryMemoryError` begins."""

MEMORY_DENIED = (
    f"{NO_MEMORY}: the operating system has denied the query memory; select fewer rows, columns or groups, "
    "or set CRESCANDO_MEMORY below the system's limit, so that large queries wait for each other"
)

SCAN_FAULT = "internal error in a scan; report it with the log of the storage process"

LARGE_RESULT = "the result is larger than a page"
"""The failure of a read that `Shape.is_capped`."""


class LargeResultError(ReadFailedError):
    """A capped read has more than a page of rows. The client streams them, so users never receive this."""


def sqlstate_of(cause: str) -> str:
    """Return the code for the message of a `Cause`; that of a data exception for an engine's own message."""
    if cause == SCAN_FAULT:
        return "XX000"
    if cause.startswith(PLUGIN_FAILURE):
        return PluginError.sqlstate
    return (
        "53200"
        if cause.startswith((JOIN_TOO_LARGE, JOINS_OVERLOADED))
        else BY_MESSAGE.get(cause, Cause.INVALID_DATA).sqlstate
    )


def read_failed(cause: str, location: str) -> ReadFailedError:
    """Return the error of a read; `location` follows the cause in the message, unless no row is at fault."""
    if cause.startswith(NO_MEMORY):
        return QueryMemoryError(cause)
    if cause == LARGE_RESULT:
        return LargeResultError(cause)
    return ReadFailedError(cause + location, sqlstate=sqlstate_of(cause), cause=cause)


def rows_rejected(
    schema: TableSchema,
    shape: Shape | None,
    affected: int,
    rejected: int,
    key: tuple[object, ...],
    cause: str,
) -> RowsRejectedError:
    """Return the error of a write. Its `shape`, if known, identifies the columns that were assigned."""
    if cause == Cause.TOO_LONG.message:
        limited = [each for each in schema.columns if each.max_length]
        computed = {x.column for x in shape.assignments if isinstance(x.term, Apply)} if shape else ()
        if limited := [each for each in limited if each.id in computed] or limited:
            return too_long(schema.name, limited, (), ValueTooLongError)
    if schema.global_key and cause == Cause.DUPLICATE_KEY.message:
        error = GlobalKeyError(affected, rejected, key, cause)
        error.table, error.constraint, error.columns = schema.name, schema.key_name, schema.global_key
        error.add_note(f"The violated constraint is {schema.key_name!r}.")
        return error
    return RowsRejectedError(affected, rejected, key, cause, sqlstate=sqlstate_of(cause))


def too_long(
    table: str, columns: Sequence[ColumnDef], key: tuple[object, ...], kind: type[ValueTooLongError]
) -> ValueTooLongError:
    """Return the error for a string that does not fit one of `columns`, in PostgreSQL's words."""
    declared, names = dict.fromkeys(x.string_type for x in columns), tuple(x.name for x in columns)
    types = " or ".join(f"character{' varying' * (name == 'varchar')}({length})" for name, length in declared)
    return kind("check", table, LENGTH_CHECK + names[0], names, key, f"value too long for type {types}")
