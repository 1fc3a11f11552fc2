"""Choose the partition keys of large tables from the source's foreign keys, indexes and names."""

import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec

from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.publication import Table

OWNERS_MIN = 100
"""A column that references a table with fewer rows would spread its own unevenly."""

TENANTS_MIN = 20
"""A tenant's column may spread them less evenly, because nearly every statement then runs on one node."""

NULL_SHARE_MAX = 0.25
"""The rows with NULL are all in one partition."""

TENANT_NAMES = "tenant", "account", "organization", "organisation", "org", "workspace", "company", "team"
"""What applications call their tenants, the most specific first."""

_REFERENCE = re.compile(r"(.+?)(?:_id|_uuid|_ID|Id|ID)")

# The first column of each index, with the table that it references, if it has a foreign key.
_QUERY = """
    SELECT to_json(ARRAY(
        SELECT json_build_array(indrelid::int8, attname, indnkeyatts > 1, coalesce((
            SELECT min(confrelid::int8) FROM pg_constraint
            WHERE conrelid = indrelid AND contype = 'f' AND conkey = ARRAY[attnum]), 0),
            coalesce(null_frac, 0), CASE WHEN n_distinct < 0 THEN -n_distinct * reltuples ELSE n_distinct END)
        FROM pg_index JOIN pg_attribute a ON attrelid = indrelid AND attnum = indkey[0]
            JOIN pg_class c ON c.oid = indrelid JOIN pg_namespace n ON n.oid = relnamespace
            LEFT JOIN LATERAL (
                SELECT null_frac, n_distinct FROM pg_stats s
                WHERE (schemaname, tablename, s.attname) = (nspname, relname, a.attname) LIMIT 1) s ON true
        WHERE indrelid = ANY ({oids}) ORDER BY indexrelid)),
        (SELECT json_object_agg(oid::int8, reltuples) FROM pg_class WHERE oid = ANY ({oids}))"""


class IndexStart(NamedTuple):
    """The first column of an index. `target` is the table of its foreign key, or 0."""

    table: int
    column: str
    has_more: bool
    target: int
    null_share: float
    n_distinct: float | None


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

    A table whose rows each reference a large one is partitioned like it, as items are like their orders.
    Failing that, a table is partitioned by its tenant, by another reference that begins an index of several
    columns, or like a large table that most of its rows reference.
    """
    usable = [x for x in starts if x.table not in small and x.null_share <= NULL_SHARE_MAX]
    links = [(x, parent) for x in usable if (parent := _parent(x, tables)) is not None]
    to_large = sorted((link for link in links if link[1] not in small), key=lambda link: -n_rows[link[1]])
    required = [(x, parent) for x, parent in to_large if _is_required(x, tables)]
    tenants = [x for x in usable if _is_tenant(x)]
    tenants.sort(key=lambda each: (not each.has_more, TENANT_NAMES.index(_stem(each.column) or each.column)))
    owners = [x for x, parent in links if x.has_more and n_rows[parent] >= OWNERS_MIN]
    parents, keys = {parent for _, parent in required}, dict[int, str]()
    for each in (*(x for x, _ in required), *tenants, *owners):
        if each.table not in parents:
            keys.setdefault(each.table, each.column)
    for each, parent in to_large:
        if each.table not in parents and each.table not in keys and parent not in keys:
            keys[each.table] = each.column
            parents.add(parent)
    return keys


def _is_required(start: IndexStart, tables: Mapping[int, Table]) -> bool:
    return any(each.name == start.column and each.is_required for each in tables[start.table].columns)


def _is_tenant(start: IndexStart) -> bool:
    has_few_values = start.n_distinct is not None and start.n_distinct < TENANTS_MIN
    return (_stem(start.column) or start.column) in TENANT_NAMES and not has_few_values


def _stem(column: str) -> str:
    """Return ``order`` for ``order_id`` or ``OrderId``, and an empty string for a name of another form."""
    found = _REFERENCE.fullmatch(column)
    return found[1].lower() if found else ""


def _parent(start: IndexStart, tables: Mapping[int, Table]) -> int | None:
    """Return the table that a column references, by a foreign key or by its name."""
    table, stem = tables[start.table], _stem(start.column)
    names = (stem, f"{stem}s", f"{stem}es", f"{stem[:-1]}ies") if stem else ()
    named = (oid for oid, x in tables.items() if x.schema == table.schema and x.name.lower() in names)
    found = start.target or next(named, 0)
    return found if found in tables and found != table.oid and len(tables[found].key) == 1 else None
