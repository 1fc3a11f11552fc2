"""How a merge declines or fails. Small writes import this module alone."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from crescando.errors import CrescandoError, TableChangedError


class UnmergeableError(Exception):
    """A statement cannot run as a merge. It has had no effect, and may still fit into a transaction."""


class BusyTableError(UnmergeableError):
    """Open transactions have locked rows of a table, which the statement may not even need."""


@contextmanager
def confirmed_errors() -> Iterator[None]:
    """Enclose a merge and its alternative. Its own fences change the catalog, but do not cause its errors."""
    try:
        yield
    except CrescandoError as error:
        error._is_confirmed = not isinstance(error, TableChangedError)
        raise
