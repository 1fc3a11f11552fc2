"""The exceptions and SQLSTATE codes of row errors. A storage process sends a `Cause` as its message."""

from __future__ import annotations

from crescando.engine.statement.functions import Cause
from crescando.errors import ReadFailedError, RowsRejectedError

_SQLSTATES = {
    Cause.DIVISION_BY_ZERO: "22012",
    Cause.OVERFLOW: "22003",
    Cause.INVALID_CONVERSION: "22P02",
    Cause.OUT_OF_RANGE: "22003",
    Cause.INVALID_ARGUMENT: "22023",
    Cause.NULL_VALUE: "23502",
    Cause.NAN_KEY: "22000",
    Cause.DUPLICATE_KEY: "23505",
    Cause.RESERVED_KEY: "55P03",
}
_BY_MESSAGE = {cause.message: sqlstate for cause, sqlstate in _SQLSTATES.items()}


def sqlstate_of(cause: str) -> str:
    """Return the code for the message of a `Cause`; that of a data exception for an engine's own message."""
    return _BY_MESSAGE.get(cause, "22000")


def read_failed(cause: str, location: str) -> ReadFailedError:
    """Return the error of a read; `location` follows the cause in the message."""
    return ReadFailedError(cause + location, sqlstate=sqlstate_of(cause), cause=cause)


def rows_rejected(affected: int, rejected: int, key: tuple[object, ...], cause: str) -> RowsRejectedError:
    """Return the error of a write."""
    return RowsRejectedError(affected, rejected, key, cause, sqlstate=sqlstate_of(cause))
