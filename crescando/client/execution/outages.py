"""Keep an outage from being reported as a missing object.

The cached catalog may lack what another session has created, so only the cluster can confirm an absence.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from crescando.errors import CrescandoError, DeadlineError, OperationError

MISSING_OBJECT = frozenset({"3D000", "3F000", "42703", "42704", "42P01"})
"""The SQLSTATEs of a missing database; schema; column; type, role or index; and table, view or sequence."""


@contextmanager
def confirming(error: CrescandoError) -> Iterator[None]:
    """Enclose the catalog refresh after a statement's `error`.

    If the refresh fails, that replaces the report of a missing object. Any other error is more useful.
    """
    try:
        yield
    except OperationError as outage:
        if error.sqlstate not in MISSING_OBJECT:
            return
        if not isinstance(outage, DeadlineError):
            raise outage from None
        expired = DeadlineError(
            "the cluster did not respond to a catalog lookup in time, and the statement had no effect; "
            "retry when the cluster is available"
        )
        expired.applied = "no"
        raise expired from None
