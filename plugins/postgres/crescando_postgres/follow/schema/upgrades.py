"""Recognize the followed database in a cluster that pg_upgrade has created, which has another identity."""

from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.connection.source import identify
from crescando_postgres.follow.schema.records import Note

# initdb creates these two tables in different transactions. pg_upgrade updates the rows of all tables in one.
_IS_UPGRADED = """
    SELECT count(DISTINCT xmin::text) = 1 AND count(*) = 2 FROM pg_class
    WHERE oid IN ('pg_am'::regclass, to_regclass('information_schema.sql_parts'))"""


def is_upgrade_of(link: Link, note: Note) -> bool:
    """Return whether the source is a later, upgraded cluster with the OIDs of the followed tables."""
    system, database = identify(link).split("/")
    old_system, old_database = note.source.split("/")
    # A system identifier begins with the time of initdb.
    if int(system) <= int(old_system) or link.run(_IS_UPGRADED) != [["t"]]:
        return False
    if link.version >= 15 and database != old_database:  # Earlier versions assign a new OID.
        return False
    rows = link.run(f"SELECT oid, relname FROM pg_class WHERE oid = ANY (ARRAY{sorted(note.tables)}::oid[])")
    n_kept = sum(note.tables[int(oid)].name.endswith(name) for oid, name in rows)
    # Migrations may have dropped or renamed some since.
    return not note.is_foreign and 2 * n_kept > len(note.tables)
