"""Recognise the refusals by which the routers report that a load has ended."""

from types import TracebackType

from crescando.client.bulk.pin import TABLE_DROPPED
from crescando.errors import (
    LOAD_GONE,
    LoadGoneError,
    RefusedError,
)


class TableGoneError(LoadGoneError, RefusedError):
    """The table of a load no longer exists. Programs may catch either base class."""

    def __str__(self) -> str:
        return f"{self.reason}; begin the load again"


class translate_gone:  # noqa: N801  # Reads as a verb where it is used.
    """Raises `LoadGoneError` in place of a refusal that says that the load has ended."""

    def __enter__(self) -> None:
        pass

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, RefusedError) and is_gone(error):
            raise LoadGoneError(error.reason) from None
        if isinstance(error, RefusedError) and error.reason.startswith(TABLE_DROPPED):
            raise TableGoneError(f"{error.reason}, truncated or rewritten") from None


def is_gone(error: BaseException) -> bool:
    """Return whether an error reports that the load is no longer open."""
    return isinstance(error, RefusedError) and error.reason.startswith(LOAD_GONE)
