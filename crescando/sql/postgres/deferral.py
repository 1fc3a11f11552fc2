"""Binds views and defaults so that they use the clock of the session that evaluates them.

PostgreSQL reads a constant when it stores a definition, but converts between types when it evaluates one.
The binder therefore parses strings in the creator's zone, and gives all conversions `READERS_ZONE`::

    SELECT at::timestamp FROM t WHERE at > '2024-01-01 10:00'                  -- written in Berlin
    SELECT to_local(at, READERS_ZONE) FROM t WHERE at > '2024-01-01 09:00+00'  -- in the catalog

`crescando.sql.reader_zone` replaces that marker for each reader or writer. Checks, generated columns and
indexes are not deferred, since they must mean the same to all writers.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Literal

from crescando.catalog.sources import READERS_ZONE
from crescando.sql.clock import CLOCK
from crescando.sql.postgres import zones

Definition = Literal["view", "default"]

DEFERRED = ContextVar[Definition | None]("deferred", default=None)
"""The kind of definition that is being bound."""


@contextmanager
def deferring(definition: Definition) -> Iterator[None]:
    """Bind the query of a view or the expression of a default in the block."""
    outer = DEFERRED.get()
    try:
        # A follower already binds in that zone, and the functions of its source can set another.
        DEFERRED.set(None if CLOCK.get().zone == READERS_ZONE else definition)
        yield
    finally:
        DEFERRED.set(outer)


def conversion_zone() -> str:
    """Return the setting of the zone in which the expression that is being bound converts times."""
    return READERS_ZONE if DEFERRED.get() else CLOCK.get().zone


def converts_in_utc() -> bool:
    """Return whether the `conversion_zone` has no offset, so that its conversions can be omitted."""
    return zones.of_setting(conversion_zone()).is_utc
