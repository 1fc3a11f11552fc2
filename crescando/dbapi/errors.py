"""The exceptions of PEP 249, and the translation of the store's errors into them."""

from collections.abc import Iterator
from contextlib import contextmanager

from crescando import errors


class Warning(UserWarning):
    """The base class of the driver's warnings."""


class UnenforcedConstraintWarning(Warning):
    """The SQLAlchemy dialect left a constraint unenforced, because the URL has ``constraints=record``."""


class Error(errors.CrescandoError):
    """The base class of the driver's errors.

    ``__cause__`` is the store's error, if there is one, and ``sqlstate`` its code.
    """

    applied: errors.Applied = "no"
    """Whether the failed statement or commit took effect; see `crescando.errors.OperationError`."""


class InterfaceError(Error):
    """The connection, cursor or store is closed."""

    sqlstate = "08003"


class DatabaseError(Error):
    """The base class of errors in statements and transactions."""


class DataError(DatabaseError):
    """A value has the wrong type or is out of range, or an expression failed on a row."""

    sqlstate = "22000"


class OperationalError(DatabaseError):
    """The store is unavailable, refused the operation or did not complete it in time."""

    sqlstate = "58000"


class ConflictError(OperationalError, errors.ConflictError):
    """A concurrent change invalidated the transaction. Nothing was written; roll back and run it again."""

    sqlstate = "40001"


class IntegrityError(DatabaseError):
    """A write violates a constraint, or existing rows violate a new one."""

    sqlstate = "23000"


class InternalError(DatabaseError):
    """An internal invariant was violated."""


class ProgrammingError(DatabaseError):
    """A statement, its parameters or another argument is invalid."""

    sqlstate = "42000"


class _WrongTypeError(ProgrammingError, DataError):
    """An expression has the wrong type. PostgreSQL's drivers count that as an error of the program."""


class NotSupportedError(DatabaseError):
    """The statement uses a feature that the store lacks."""

    sqlstate = "0A000"


_POSTGRES_CLASSES: dict[str, type[Error]] = {"0A": NotSupportedError, "22": DataError, "23": IntegrityError}
"""By the class of the SQLSTATE."""


def _class_of(error: errors.CrescandoError) -> type[Error]:
    """Return the PEP 249 class of a store error; `OperationalError` unless a more specific one applies."""
    is_postgres = isinstance(error, errors.PostgresError)
    match error:
        case errors.ConflictError() | errors.SnapshotExpiredError():
            return ConflictError
        case errors.TransactionTooLargeError() | errors.LockNotAvailableError():
            return OperationalError
        case errors.ClosedError():
            return InterfaceError
        case errors.ValueTooLongError():
            return DataError
        case errors.LoadConflictError() | errors.ConstraintError():
            return IntegrityError
        case errors.TypeMismatchError() if is_postgres and error.sqlstate.startswith("42"):
            return _WrongTypeError
        case errors.RowsRejectedError() | errors.TypeMismatchError():
            return IntegrityError if error.sqlstate.startswith("23") else DataError
        case errors.QueryMemoryError():
            return OperationalError
        case errors.ReadFailedError():
            return DataError
        case errors.PostgresError():
            return _POSTGRES_CLASSES.get(error.sqlstate[:2], ProgrammingError)
        case errors.NotSupportedError() | errors.KeyUpdateError():
            return NotSupportedError
        case errors.StatementError() | errors.SpecError():
            return ProgrammingError
        case errors.RefusedError() if errors.Refused.of(error.reason) is errors.Refused.TABLE_EXISTS:
            return ProgrammingError
        case errors.InvariantError():
            return InternalError
    return OperationalError


@contextmanager
def translated() -> Iterator[None]:
    """Raise the store's errors as those of PEP 249."""
    try:
        yield
    except Error:
        raise
    except errors.CrescandoError as cause:
        is_large = isinstance(cause, errors.TransactionTooLargeError)
        hint = (
            " (with autocommit, or isolation_level='AUTOCOMMIT' in SQLAlchemy, each call commits by itself)"
        )
        error = _class_of(cause)(f"{cause}{hint if is_large else ''}", sqlstate=cause.sqlstate)
        error.applied = getattr(cause, "applied", "no")
        raise error from cause
