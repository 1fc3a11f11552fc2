"""`PgError`, and the wording and fields with which the errors of the store are reported."""

import re
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager

from crescando import errors
from crescando.catalog.names import PUBLIC, SCHEMA, Namespace, namespace_of
from crescando.catalog.user_types import DOMAIN_CHECK
from crescando.client.memory.pool import MEMORY_DENIED
from crescando.common.logs import get_logger
from crescando.compute.functions import Cause
from crescando.locking.queues import Activity
from crescando.schema import DataType, TableSchema
from crescando.sql.search_path import SearchPath

_log = get_logger(__name__)

_BEFORE_NAME = "relation|table|view|type|domain|enum|sequence|index|named"
_RETRY = "The transaction might succeed if retried."


PgError = errors.PostgresError


class PgDeadlockError(PgError):
    """The error of a deadlock. Its detail is added once it is known which statements the role may see."""

    def __init__(self, cycle: Sequence[Activity]) -> None:
        super().__init__("40P01", "deadlock detected", hint=_RETRY)
        self.cycle = cycle

    def describe(self, may_see: Callable[[Activity], bool]) -> None:
        """Set the detail to one line for each waiter."""
        lines = []
        for each in self.cycle:
            is_visible = each is self.cycle[0] or may_see(each)
            statement = (each.statement or "a call without SQL") if is_visible else "<insufficient privilege>"
            lines.append(f"Process {each.pid}: {statement}" if each.pid else f"A Python client: {statement}")
        self.detail = "\n".join(["Each of these waits for the next, and the last for the first.", *lines])


def concurrent_ddl() -> PgError:
    """Return the error of a statement that has lost a race with DDL."""
    return PgError("40001", "could not serialize access due to a concurrent schema change", hint=_RETRY)


@contextmanager
def within(outer: str, inner: str) -> Iterator[None]:
    """Make the position of an error in `inner` count from the start of `outer`, or drop it if not found."""
    try:
        yield
    except PgError as error:
        offset = outer.rfind(inner) if inner and error.position else -1
        error.position = error.position + offset if offset >= 0 else 0
        raise


_OUTCOMES = {
    "yes": "The statement has taken effect.",
    "partial": "The statement has taken effect in part.",
    "unknown": "The statement may or may not have taken effect.",
}


def from_exception(error: BaseException, written: TableSchema | None = None) -> PgError:
    """Return the error to report. An exception without a code is logged and becomes XX000.

    `written` is the target of the statement, which the store's errors for keys and NULLs do not name.
    """
    if isinstance(error, PgError):
        return error
    if isinstance(error, MemoryError):
        return PgError("53200", MEMORY_DENIED)
    if isinstance(error, RecursionError):
        return PgError("54001", str(error) or repr(error))
    if not isinstance(error, errors.CrescandoError) or error.sqlstate == "XX000":
        _log.error("internal error", exc_info=error)
        return PgError("XX000", f"internal error: {type(error).__name__}", hint="See the server's log.")
    if isinstance(error, errors.RefusedError) and error.reason.startswith(errors.LOCKED):
        cause = "another session has locked the table"
        return PgError("40001", f"could not serialize access, because {cause}", hint=_RETRY)
    if isinstance(error, errors.TableChangedError) or errors.is_contention(error):
        return concurrent_ddl()
    if isinstance(error, errors.OperationError) and error.applied != "no":
        # The client must not take this for an ordinary failure and repeat the statement.
        return PgError("40003", str(error), detail=_OUTCOMES[error.applied])
    return _report(error, written)


def localize(report: PgError, path: SearchPath, catalog: Container[str]) -> str:
    """Replace the stored names in an error by those that its session uses; return the table's schema."""
    namespace, default = namespace_of(report.table, catalog), Namespace(path.database).prefix
    report.table = report.table.removeprefix(namespace.prefix)
    meant = re.fullmatch(_nearest("(.*)"), report.hint)
    if meant and report.sqlstate == "42P01" and (default or namespace_of(meant[1], catalog) != PUBLIC):
        report.hint = ""
    temporary = path.temporary and path.namespace(path.temporary).prefix
    for prefix in filter(None, (namespace.prefix, temporary, default, default.removesuffix(f"{SCHEMA}."))):
        # Only the word before it distinguishes a name from a value.
        pattern = rf"""(^'|(?:{_BEFORE_NAME}) ["']?){re.escape(prefix)}"""
        report.message, report.detail = (re.sub(pattern, r"\1", x) for x in (report.message, report.detail))
    return namespace.schema


def _report(error: errors.CrescandoError, written: TableSchema | None) -> PgError:
    sqlstate = error.sqlstate
    match error:
        case errors.UnknownTableError():
            return PgError(sqlstate, f'relation "{error.table}" does not exist', hint=_nearest(error.nearest))
        case errors.UnknownColumnError():
            message = f'column "{error.column}" does not exist'
            return PgError(sqlstate, message, hint=_nearest(error.nearest), table=error.table)
        case errors.PredicateError():
            return PgError.of(error)
        case errors.ValueTooLongError():
            column = error.columns[0] if len(error.columns) == 1 else ""
            return PgError(sqlstate, error.cause, table=error.table, column=column)
        case errors.TypeMismatchError() if sqlstate == "23502" and written is not None:
            return _violation(errors.ConstraintError("not null", written.name, "", (error.column,), (), ""))
        case errors.ConstraintError():
            return _violation(error)
        case errors.RowsRejectedError():
            return _rejection(error, written)
        case errors.ConversionError():
            return _conversion(error)
        case errors.DeadlockError():
            return PgDeadlockError(error._cycle)
        case errors.QueryMemoryError():
            return PgError(sqlstate, str(error))
        case errors.ReadFailedError():  # Its key may be a hidden one, and of any table.
            return _row_error(sqlstate, error.cause)
    return PgError(sqlstate, str(error) or type(error).__name__, hint=_RETRY if sqlstate == "40001" else "")


def _row_error(sqlstate: str, cause: str) -> PgError:
    if cause == Cause.INVALID_CONVERSION.message:  # A storage process reports neither the value nor the type.
        return PgError(sqlstate, "a value is not valid for the type that it is converted to")
    return PgError(
        sqlstate, "duplicate key value violates unique constraint" if sqlstate == "23505" else cause
    )


def _rejection(error: errors.RowsRejectedError, table: TableSchema | None) -> PgError:
    report = _row_error(error.sqlstate, error.cause)
    if table is None:
        return report
    if error.sqlstate == "23505":
        key = table.key_name, table.declared_key, error.key
        return _violation(errors.ConstraintError("unique", table.name, *key, "already exists"))
    if table.declared_key:
        report.detail = f"The failing row has the key {_values(error.key)}."
    if error.sqlstate == "23502":
        report.table = table.name
    return report


def _conversion(error: errors.ConversionError) -> PgError:
    kind = DataType(error.type)
    # PostgreSQL's input function for timestamp uses the short name.
    name, value = (
        kind.descriptor.postgres[0].title.removesuffix(" without time zone"),
        f"{error.value!s:.200}",
    )
    if error.sqlstate != "22003":
        message = f'invalid input syntax for type {name}: "{value}"'
    elif kind.is_decimal:
        message = "numeric field overflow"
    elif isinstance(error.value, str):
        message = f'value "{value}" is out of range for type {name}'
    else:
        message = f"{name} out of range"
    detail = f'Column "{error.column}" of relation "{error.table}" cannot be converted from {value}.'
    return PgError(error.sqlstate, message, detail=detail, table=error.table, column=error.column)


def _nearest(name: str | None) -> str:
    return f'Perhaps you meant "{name}".' if name else ""


def _values(key: tuple[object, ...]) -> str:
    return "(" + ", ".join("null" if each is None else f"{each!s:.100}" for each in key) + ")"


def _violation(error: errors.ConstraintError) -> PgError:
    name, table, column = error.constraint, error.table, ""
    key = f"Key ({', '.join(error.columns)})" + (f"={_values(error.key)}" if error.key else "")
    detail = f"{key} {error.cause}."
    match error.sqlstate, error.is_existing:
        case "23505", True:
            message, detail = f'could not create unique index "{name}"', f"{key} is duplicated."
        case "23505", False:
            message = f'duplicate key value violates unique constraint "{name}"'
            if isinstance(error, errors.GlobalKeyError):
                detail = f"{key} already exists."
        case "23502", True:
            column, detail = error.columns[0], ""
            message = f'column "{column}" of relation "{table}" contains null values'
        case "23502", False:
            column, detail = error.columns[0], ""
            message = f'null value in column "{column}" of relation "{table}" violates not-null constraint'
        case "23514", _ if name.startswith(DOMAIN_CHECK):
            domain, _, name = name.split("$", 2)[-1].partition("$")
            message = f'value for domain {domain} violates check constraint "{name}"'
        case "23514", True:
            message = f'check constraint "{name}" of relation "{table}" is violated by some row'
        case "23514", False:
            message = f'new row for relation "{table}" violates check constraint "{name}"'
        case "23503", _ if error.referenced:
            message = (
                f'update or delete on table "{error.referenced}" violates foreign key constraint "{name}" '
                f'on table "{table}"'
            )
        case "23503", _:
            message = f'insert or update on table "{table}" violates foreign key constraint "{name}"'
        case _:
            message = f'constraint "{name}" of relation "{table}" cannot be evaluated for a row'
    return PgError(error.sqlstate, message, detail=detail, table=table, column=column, constraint=name)
