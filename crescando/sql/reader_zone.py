"""Applies a session's time zone to a view or a default; see `crescando.sql.postgres.deferral`."""

from crescando.catalog.sources import READERS_ZONE
from crescando.sql.printer import quoted


def with_zone(sql: str, setting: str) -> str:
    """Return stored SQL with the definition of a zone in place of `READERS_ZONE`."""
    if READERS_ZONE not in sql:
        return sql
    from crescando.sql.postgres import zones

    return sql.replace(quoted(READERS_ZONE), quoted(zones.definition(setting)))
