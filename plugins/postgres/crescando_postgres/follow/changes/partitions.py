"""Recognize the new partitions of a stored table whose rows are all in the log."""

from collections.abc import Iterator, Set

from msgspec.structs import replace

from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.connection.source import probe
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.problems import LockedError

# Attaching a table updates the rows of its columns, but never that of the system column ctid.
_WAS_CREATED_AS_PARTITION = """EXISTS (
    SELECT FROM pg_attribute own JOIN pg_attribute ctid ON ctid.attrelid = c.oid AND ctid.attnum = -1
    WHERE own.attrelid = c.oid AND own.attinhcount > 0 AND own.xmin = ctid.xmin AND own.cmin = ctid.cmin)"""


def earlier_forms(table: Table) -> Iterator[tuple[Set[int], Table]]:
    """Yield ever more of a table's latest partitions, beginning with none, and the table without them."""
    own, new = {oid for oid, _ in table.files} - {table.oid}, frozenset[int]()
    yield new, table
    for oid, _ in sorted(table.links, key=lambda link: link[::-1], reverse=True):
        if oid in own:
            new |= {oid}
            links, files = (tuple(x for x in each if x[0] not in new) for each in (table.links, table.files))
            yield new, replace(table, links=links, files=files)


def empty_beginnings(link: Link, table: Table, partitions: Set[int]) -> dict[int, int] | None:
    """Return None if one of these partitions has had a row or a truncation that the log omits.

    Otherwise return, for each one that was attached, a position after which it was empty. It must still be
    so. Its rows could have been deleted since, which only a table with a key tolerates.
    """
    # The partitions of an attached table have been created as such, but not as those of this one.
    is_empty = "relkind = 'r' AND pg_relation_size(oid) = 0" if table.key else "false"
    position = probe(link)[0]
    try:
        rows = link.run_when_unlocked(f"""
            SELECT oid, {_WAS_CREATED_AS_PARTITION} FROM pg_class c
            WHERE oid = ANY (ARRAY{sorted(partitions)}::oid[]) AND CASE
                WHEN relpersistence <> 'p' OR relkind = 'f' OR relfilenode NOT IN (0, oid) THEN false
                WHEN {_WAS_CREATED_AS_PARTITION} THEN true ELSE {is_empty} END""")
    except LockedError:
        return None
    if len(rows) < len(partitions):
        return None
    return {int(oid): position for oid, was_created in rows if was_created != "t"}
