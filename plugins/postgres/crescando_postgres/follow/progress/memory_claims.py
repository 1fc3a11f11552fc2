"""Published tables have the first claim on memory, and materialized views get the rest.

Nobody has published such a view, so it must never stop a table. Its size in the store is unknown until it is
copied. It therefore arrives if it fits, and loses its rows when a table lacks memory.
"""

from collections.abc import Mapping
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:  # Every server imports this module, and `publication` needs the optional psycopg.
    from crescando_postgres.follow.definitions.publication import Table

DISPLACED = (
    "the store's memory is full, and published tables take precedence over a materialized view; "
    "give the store more memory, or make the view smaller"
)

RETRY_S, RETRY_S_MAX = 15.0, 3600.0
"""A displaced view is copied again after this time, which grows with each failure, or after a refresh."""

_RETRY_GROWTH = 4

_NEGLIGIBLE_BYTES = 64 << 10


class _Pause(NamedTuple):
    """The `Table.refresh` of a view that did not fit, and the time until its next attempt."""

    refresh: str
    began_s: float
    length_s: float


class MemoryClaims:
    """What a follower has learned about the store's memory. A new follower tries everything again.

    Attributes
    ----------
    oversized : set of int
        The tables that did not fit even without the views, and displace them no more.
    """

    def __init__(self) -> None:
        self.oversized: set[int] = set()
        self._pauses: dict[int, _Pause] = {}

    def pause(self, view: Table) -> None:
        """Record that a view has been displaced."""
        length_s = RETRY_S
        if (last := self._pauses.get(view.oid)) and monotonic() < last.began_s + 2 * RETRY_S_MAX:
            length_s = min(_RETRY_GROWTH * last.length_s, RETRY_S_MAX)
        self._pauses[view.oid] = _Pause(view.refresh, monotonic(), length_s)

    def is_paused(self, view: Table) -> bool:
        """Return whether the next attempt at a displaced view has to wait."""
        last = self._pauses.get(view.oid)
        return (
            last is not None and last.refresh == view.refresh and monotonic() < last.began_s + last.length_s
        )


def largest(sizes: Mapping[int, int]) -> int | None:
    """Return the view to displace, given the bytes of each by OID, unless none would free much."""
    worthwhile = [oid for oid, n_bytes in sizes.items() if n_bytes > _NEGLIGIBLE_BYTES]
    return max(worthwhile, key=sizes.__getitem__, default=None)
