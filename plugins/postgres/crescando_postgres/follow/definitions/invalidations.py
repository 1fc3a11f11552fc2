"""Notice DDL on some relations without reading their rows of the source's catalog.

PostgreSQL analyzes a prepared statement again after any change of a relation that it has as a ``regclass``
constant, and locks none of them. The literal ``'now'`` is evaluated by that analysis, and so reveals it.
Enum labels invalidate no statement, so their small catalog is read.
"""

from collections.abc import Set

from crescando_postgres.follow.connection.driver import Link


class Invalidations:
    """A prepared statement on one connection."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._watched: Set[int] | None = None

    def version(self, oids: Set[int]) -> list[str]:
        """Return a value that changes with these relations and with any enum. ANALYZE can change it too."""
        if oids != self._watched:
            if self._watched is not None:
                self._link.run("DEALLOCATE crescando_invalidations")
                self._watched = None
            constants = ", ".join(f"'{oid}'::regclass" for oid in oids)
            self._link.run_when_unlocked(f"""
                PREPARE crescando_invalidations AS
                SELECT 'now'::timestamptz, sum(hashtextextended(xmin::text, 0)) FROM pg_enum
                WHERE ARRAY[{constants}]::regclass[] IS NOT NULL""")
            self._watched = oids
        return self._link.run_when_unlocked("EXECUTE crescando_invalidations")[0]
