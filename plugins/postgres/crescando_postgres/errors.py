"""`PgError`, and the SQLSTATE code of each error of the store."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager

from crescando import errors
from crescando.schema import TableSchema

_log = logging.getLogger(__name__)

_RETRY = "The transaction might succeed if retried."


PgError = errors.PostgresError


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


_Patterns = tuple[tuple[str, str], ...]

# The store's classes are coarser than SQLSTATE codes, so the first matching message pattern refines them.
_DATA: _Patterns = (
    (r"division by zero", "22012"),
    (r"more than one row", "21000"),
    (r"second time|same row twice|row twice", "21000"),
    (r"NULL in a column|not nullable|is NOT NULL|cannot be NULL", "23502"),
    (r"duplicate key", "23505"),
    (r"key reserved by a load", "55P03"),
    (r"too long|longer than", "22001"),
    (r"is not a (date|timestamp)", "22007"),
    (r"years 1 to 9999|(date|timestamp) field value out of range", "22008"),
    (r"invalid conversion|[Cc]ould not convert string|invalid input syntax", "22P02"),
    (r"overflow|out of range", "22003"),
    (r"invalid argument", "22023"),
    (r"needs more memory", "53200"),
)
_DEFINITION: _Patterns = (
    (r"^column .* already exists|is (named|declared) twice|has two columns named", "42701"),
    (r"already has an index or constraint", "42710"),
    (r"already has a primary key", "42P16"),
    (r"already exists", "42P07"),
    (r"has no (enforced unique )?constraint|^index .* does not exist", "42704"),
    (r"cannot be (dropped|truncated), because|depends on it", "2BP01"),
    (r"needs a primary key or an enforced unique", "42830"),
    (r"cannot link column", "42804"),
    (r"is a view, not a table|is a table, not a view", "42809"),
    (r"GENERATED ALWAYS", "428C9"),
    (r"SET TRANSACTION must precede|by a transaction that has used it|outside a transaction", "25001"),
    (r"does not exist|no table named", "42P01"),
)
_SYNTAX: _Patterns = (
    (r"is ambiguous", "42702"),
    (r"there is no table or alias", "42P01"),
    (r"there is no column", "42703"),
    (r"unknown function|wrong number of arguments", "42883"),
    (r"GROUP BY|aggregates? (are|cannot|or window function is) ", "42803"),
    (r"is used twice; give one of them an alias", "42712"),
    (r"ON CONFLICT needs", "42P10"),
    (r"nested too deeply|too complex", "54001"),
)
_BY_CLASS: tuple[tuple[type[Exception], _Patterns, str], ...] = (
    (errors.UnknownTableError, (), "42P01"),
    (errors.UnknownColumnError, (), "42703"),
    (errors.ReadOnlyError, (), "25006"),
    (errors.UnknownSavepointError, (), "3B001"),
    (errors.NotSupportedError, (), "0A000"),
    (errors.TypeMismatchError, (*_DATA, (r"cannot cast", "42846")), "42804"),
    (errors.PredicateError, _SYNTAX + _DATA + _DEFINITION, "42601"),
    (errors.StatementError, _DEFINITION + _DATA + _SYNTAX, "42000"),
    (errors.SpecError, _DEFINITION, "42P16"),
    (errors.ConflictError, (), "40001"),
    (errors.SnapshotExpiredError, (), "40001"),
    (errors.ReadLostError, (), "40001"),
    (errors.LoadGoneError, (), "40001"),
    (errors.LoadLostError, (), "40001"),
    (errors.LoadConflictError, (), "23505"),
    (errors.MemoryFullError, (), "53200"),
    (errors.TransactionTooLargeError, (), "54000"),
    (errors.RefusedError, _DEFINITION, "55000"),
    (errors.RowsRejectedError, _DATA, "22000"),
    (errors.ReadFailedError, _DATA, "22000"),
    (errors.FileError, _DATA, "22P04"),
    (errors.ReadCancelledError, (), "57014"),
    (errors.DeadlineError, (), "57014"),
    (errors.NoQuorumError, (), "57P03"),
    (errors.DiskError, (), "58030"),
    (errors.ClosedError, (), "57P01"),
    (errors.OperationError, (), "58000"),
    (errors.TransportError, (), "58000"),
    (MemoryError, (), "53200"),
    (RecursionError, (), "54001"),
)
_CONSTRAINTS = {"unique": "23505", "foreign key": "23503", "check": "23514", "not null": "23502"}
_QUOTED = re.compile(r"'(?:[^'\\]|\\.)*'")


def from_exception(error: BaseException, written: TableSchema | None = None) -> PgError:
    """Return the error to report. An exception that is not the store's is logged and becomes XX000.

    `written` is the target of the statement, which the store's errors for keys and NULLs do not name.
    """
    if isinstance(error, PgError):
        return error
    if isinstance(error, errors.ConstraintError):
        return _violation(error)
    if isinstance(error, errors.TableChangedError) or errors.is_contention(error):
        return concurrent_ddl()
    for kind, patterns, default in _BY_CLASS:
        if isinstance(error, kind):
            report = _store_error(error, patterns, default)
            return report if written is None else _located(report, error, written)
    _log.error("internal error", exc_info=error)
    return PgError("XX000", f"internal error: {type(error).__name__}", hint="See the server's log.")


def _store_error(error: Exception, patterns: _Patterns, default: str) -> PgError:
    message = str(error) or type(error).__name__
    if isinstance(error, errors.UnknownTableError):
        return PgError(default, f'relation "{error.table}" does not exist', hint=_nearest(error.nearest))
    if isinstance(error, errors.UnknownColumnError):
        message = f'column "{error.column}" does not exist'
        return PgError(default, message, hint=_nearest(error.nearest), table=error.table)
    if isinstance(error, errors.PredicateError):
        message = error.message[:4000]  # Its excerpt and position refer to the translated statement.
    elif isinstance(error, errors.RowsRejectedError) and error.applied == "no":
        message = error.cause
        if message == "duplicate key":
            message = "duplicate key value violates unique constraint"
    elif isinstance(error, errors.ReadFailedError):
        message = message.partition(" (smallest key ")[0]  # The key may be a hidden one, and of any table.
    elif isinstance(error, errors.OperationError) and error.applied != "no":
        # The client must not take this for an ordinary failure and repeat the statement.
        return PgError("40003", message, detail=_OUTCOMES[error.applied])
    shape = _QUOTED.sub("''", message)  # Names and values must not select the code.
    sqlstate = next((code for pattern, code in patterns if re.search(pattern, shape)), default)
    hint = _RETRY if sqlstate == "40001" else ""
    if message == "invalid conversion":
        message = "a value is not valid for the type that it is converted to"
        hint = "Check the casts and assignments. A date in a stored or computed string must be YYYY-MM-DD."
    return PgError(sqlstate, message, hint=hint)


_OUTCOMES = {
    "yes": "The statement has taken effect.",
    "partial": "The statement has taken effect in part.",
    "unknown": "The statement may or may not have taken effect.",
}


def _located(report: PgError, error: Exception, table: TableSchema) -> PgError:
    if report.sqlstate == "23505" and isinstance(error, errors.RowsRejectedError):
        key = table.key_name, table.primary_key, error.key
        return _violation(errors.ConstraintError("unique", table.name, *key, "already exists"))
    if table.primary_key and isinstance(error, errors.RowsRejectedError) and error.applied == "no":
        report.detail = f"The failing row has the key {_values(error.key)}."
    if report.sqlstate == "23502":
        report.table = table.name
        for column in table.columns:
            if report.message.startswith(f"column {column.name!r}"):
                return _violation(errors.ConstraintError("not null", table.name, "", (column.name,), (), ""))
    return report


def _nearest(name: str | None) -> str:
    return f'Perhaps you meant "{name}".' if name else ""


def _values(key: tuple[object, ...]) -> str:
    return "(" + ", ".join("null" if each is None else f"{each!s:.100}" for each in key) + ")"


def _violation(error: errors.ConstraintError) -> PgError:
    name, table, column = error.constraint, error.table, ""
    values = f"={_values(error.key)}" if error.key else ""
    detail = f"Key ({', '.join(error.columns)}){values} {error.cause}."
    sqlstate = _CONSTRAINTS[error.kind]
    if error.kind == "unique":
        message = f'duplicate key value violates unique constraint "{name}"'
    elif error.kind == "not null":
        column, detail = error.columns[0], ""
        message = f'null value in column "{column}" of relation "{table}" violates not-null constraint'
    elif error.kind == "check" and name.startswith("pg_length$"):  # The limit of a varchar(n) or char(n).
        message = "value too long for type character varying"
        return PgError("22001", message, table=table, column=error.columns[0])
    elif error.kind == "check":
        message = f'new row for relation "{table}" violates check constraint "{name}"'
    elif error.cause.startswith("still references"):
        message = f'update or delete violates foreign key constraint "{name}" on table "{table}"'
    else:
        message = f'insert or update on table "{table}" violates foreign key constraint "{name}"'
    return PgError(sqlstate, message, detail=detail, table=table, column=column, constraint=name)
