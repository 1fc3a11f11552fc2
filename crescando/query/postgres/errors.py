"""Raises a statement's error as both `PostgresError` and the documented class of its condition.

The binder and the server use plain `PostgresError`. The class is added where an error leaves a session, so
that no handler for a planner's errors catches one of the binder's, and the server's messages do not change.
"""

from collections.abc import Iterable

from crescando.catalog.datatypes.registry import DataError
from crescando.errors import (
    NotSupportedError,
    PostgresError,
    PredicateError,
    SqlError,
    TypeMismatchError,
    UnknownColumnError,
    UnknownTableError,
    ValueTooLongError,
    nearest_name,
    with_caret,
)


class _ClassifiedError(PostgresError):
    """An error that knows its statement. The message shows the line, as that of `SqlError` does."""

    text = ""

    def __str__(self) -> str:
        shown = with_caret(self.message, self.text, self.position - 1 if self.position else None)
        return f"{shown}\nHINT: {self.hint}" if self.hint else shown


class PostgresUnknownTableError(_ClassifiedError, UnknownTableError):
    """A table or view does not exist."""


class PostgresUnknownColumnError(_ClassifiedError, UnknownColumnError):
    """A column does not exist."""


class PostgresSqlError(_ClassifiedError, SqlError):
    """A statement is malformed."""

    position: int


class PostgresNotSupportedError(PostgresSqlError, NotSupportedError):
    """A statement uses a feature that is not supported."""


class PostgresTypeError(_ClassifiedError, TypeMismatchError):
    """An expression has the wrong type."""

    row = None

    @property
    def problem(self) -> str:  # type: ignore[override]
        """The message without its location."""
        return self.message


class PostgresValueError(PostgresTypeError, DataError):
    """A literal or parameter is not valid for its type."""


class PostgresTooLongError(_ClassifiedError, ValueTooLongError):
    """A literal exceeds the length of its column."""

    kind, key, affected, rejected = "check", (), 0, 1

    @property
    def columns(self) -> tuple[str, ...]:  # type: ignore[override]
        """The column that the literal is assigned to, if it is known."""
        return (self.column,) if self.column else ()

    @property
    def cause(self) -> str:  # type: ignore[override]
        """The message without its location."""
        return self.message


class PostgresSignatureError(PostgresTypeError, PostgresSqlError):
    """No function or operator matches a call. Its name may be wrong, or the types of its arguments."""


_CLASSES: dict[str, type[_ClassifiedError]] = {
    "0A": PostgresNotSupportedError,
    "21": PostgresSqlError,
    "22": PostgresValueError,
    "22001": PostgresTooLongError,
    "3F": PostgresNotSupportedError,
    "42": PostgresSqlError,
    "42804": PostgresTypeError,
    "42846": PostgresTypeError,
    "42883": PostgresSignatureError,
    "54": PostgresSqlError,
}
"""By the SQLSTATE, or else by its class."""


def classified(error: PostgresError | PredicateError, text: str, tables: Iterable[str] = ()) -> PostgresError:
    """Return an error of the statement `text` in its class. One of `tables` may be suggested for a name."""
    if isinstance(error, _ClassifiedError):
        return error
    report = error if isinstance(error, PostgresError) else PostgresError.of(error)
    if (kind := _class_of(error)) is None:
        return report
    # The original may be cached with a translation, so it must not change.
    made = kind(report.sqlstate, report.message)
    vars(made).update(vars(report), text=text)
    if isinstance(made, PostgresUnknownTableError | PostgresUnknownColumnError):
        _add_names(made, tables)
    return made.with_traceback(error.__traceback__)


def _class_of(error: PostgresError | PredicateError) -> type[_ClassifiedError] | None:
    if not isinstance(error, PostgresError):
        return PostgresNotSupportedError if isinstance(error, NotSupportedError) else PostgresSqlError
    if error.unknown is not None:
        return PostgresUnknownTableError if error.unknown.column is None else PostgresUnknownColumnError
    return _CLASSES.get(error.sqlstate) or _CLASSES.get(error.sqlstate[:2])


def _add_names(error: PostgresUnknownTableError | PostgresUnknownColumnError, tables: Iterable[str]) -> None:
    assert error.unknown is not None
    error.table, column, columns = error.unknown
    if column is None:
        error.nearest = nearest_name(error.table, tuple(tables))
    else:
        error.column, error.nearest = column, nearest_name(column, columns)
    if error.nearest and not error.hint:
        error.hint = f"Did you mean {error.nearest!r}?"
