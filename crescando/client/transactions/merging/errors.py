"""How a staged change declines. Small writes import this module alone."""

from collections.abc import Iterator
from contextlib import contextmanager


class UnmergeableError(Exception):
    """A statement cannot be staged. It has had no effect, and may still fit another route."""


class BusyTableError(UnmergeableError):
    """Another transaction has forked a table that the statement would have to fence."""


@contextmanager
def declining(*kinds: type[Exception]) -> Iterator[None]:
    """Raise `UnmergeableError` for the errors of a ``with`` block that another route may avoid."""
    try:
        yield
    except kinds as error:
        raise UnmergeableError from error
