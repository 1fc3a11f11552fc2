"""Choose the partition keys of large tables from the source's foreign keys and indexes."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec

from crescando_postgres.follow.driver import Link
from crescando_postgres.follow.publication import Table

OWNERS_MIN = 100
"""A column that references a table with fewer rows would spread its own unevenly."""

# The first column of each index, with the table that it references, if it has a foreign key.
_QUERY = """
    SELECT to_json(ARRAY(
        SELECT json_build_array(indrelid::int8, attname, indnkeyatts > 1, coalesce((
            SELECT min(confrelid::int8) FROM pg_constraint
            WHERE conrelid = indrelid AND contype = 'f' AND conkey = ARRAY[attnum]), 0))
        FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
        WHERE indrelid = ANY ({oids}) ORDER BY indexrelid)),
        (SELECT json_object_agg(oid::int8, reltuples) FROM pg_class WHERE oid = ANY ({oids}))"""


class IndexStart(NamedTuple):
    """The first column of an index. `target` is the table of its foreign key, or 0."""

    table: int
    column: str
    has_more: bool
    target: int


def read_keys(link: Link, tables: Mapping[int, Table], small: Collection[int]) -> dict[int, str]:
    """Return the `chosen_keys` of the published tables."""
    [[starts, n_rows]] = link.run(_QUERY.format(oids=f"ARRAY{sorted(tables)}::oid[]"))
    decode = msgspec.json.decode
    return chosen_keys(
        tables, small, decode(starts, type=list[IndexStart]), decode(n_rows, type=dict[int, float])
    )


def chosen_keys(
    tables: Mapping[int, Table],
    small: Collection[int],
    starts: Collection[IndexStart],
    n_rows: Mapping[int, float],
) -> dict[int, str]:
    """Return the partition key of each large table for which its primary key is not the best.

    A table that references a large one is partitioned like it, as items are like their orders. Failing that,
    a table is partitioned by a reference that begins an index of several columns, as events are by tenant.
    """
    links = [
        (x, parent) for x in starts if x.table not in small and (parent := _parent(x, tables)) is not None
    ]
    with_parents = [(x, parent) for x, parent in links if parent not in small]
    with_owners = [(x, parent) for x, parent in links if x.has_more and n_rows[parent] >= OWNERS_MIN]
    parents, keys = {parent for _, parent in with_parents}, dict[int, str]()
    for each, _ in (*sorted(with_parents, key=lambda link: -n_rows[link[1]]), *with_owners):
        if each.table not in parents:
            keys.setdefault(each.table, each.column)
    return keys


def _parent(start: IndexStart, tables: Mapping[int, Table]) -> int | None:
    """Return the table that a required column references, by a foreign key or a name like ``order_id``."""
    table = tables[start.table]
    if not any(each.name == start.column and each.is_required for each in table.columns):
        return None
    stem = start.column.removesuffix("_id")
    names = () if stem == start.column else (stem, f"{stem}s", f"{stem}es", f"{stem[:-1]}ies")
    named = (oid for oid, each in tables.items() if each.schema == table.schema and each.name in names)
    found = start.target or next(named, 0)
    return found if found in tables and found != table.oid and len(tables[found].key) == 1 else None
