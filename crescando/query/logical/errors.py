"""The errors that several stages raise: for a plan that is too deep or too wide, and inside a view."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from crescando.errors import SqlError, StatementError
from crescando.query.logical.plan import Location, Output
from crescando.schema import COLUMNS_MAX, TableSchema

NESTING_MAX = 16
"""Levels of views on views."""


class ViewError(StatementError):
    """A view cannot be expanded. The message names it."""


@contextmanager
def naming_errors(view: TableSchema) -> Iterator[None]:
    """Turn a `StatementError` in the block into one that names a view."""
    try:
        yield
    except ViewError:
        raise
    except StatementError as error:
        raise ViewError(f"in view {view.name!r}: {error}", sqlstate=error.sqlstate) from error


def too_deep(location: Location) -> SqlError:
    """Return the error for a query that exhausts the stack."""
    return location.error("the query is nested too deeply; simplify it", "54001")


def check_width(outputs: Sequence[Output]) -> None:
    """Refuse more than `COLUMNS_MAX` outputs."""
    if len(outputs) > COLUMNS_MAX:
        raise outputs[COLUMNS_MAX].location.error(
            f"a query can return at most {COLUMNS_MAX} columns", "54011"
        )
