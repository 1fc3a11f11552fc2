"""A partition of a stored table is a view of the rows that satisfy its partition constraint."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from crescando.catalog.constraints import quoted
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.absences import lacking
from crescando_postgres.follow.definitions.publication import HAS_OPAQUE_KEY, HASHED_FORMS, Table
from crescando_postgres.follow.definitions.relations import Relation, leaves
from crescando_postgres.follow.problems import LockedError
from crescando_postgres.follow.schema.bounds import doubtful_partitions
from crescando_postgres.follow.schema.records import digest

_UNKNOWN_KEY = "the store is not known to evaluate its partition key in the same way"

# For each hash-partitioned ancestor: its OID, and the quoted name and hashed type of its key's columns.
_HASH_KEYS = f"""(
    SELECT coalesce(json_object_agg(partrelid::int8, ARRAY(
        SELECT json_build_array(quote_ident(attname), typname)
        FROM unnest(partattrs::int2[], partclass::oid[]) WITH ORDINALITY k (number, class, n)
            JOIN pg_attribute ON attrelid = partrelid AND attnum = number
            JOIN pg_opclass o ON o.oid = class JOIN pg_type t ON t.oid = opcintype
        ORDER BY n)), '{{}}')
    FROM pg_partition_ancestors(c.oid) JOIN pg_partitioned_table ON partrelid = relid
    WHERE partstrat = 'h' AND NOT {HAS_OPAQUE_KEY})"""

# The collations of the ancestors' keys, if these are also those of their columns.
_IMPLIED_COLLATIONS = f"""to_json(ARRAY(
    SELECT own::regcollation::text
    FROM pg_partition_ancestors(c.oid) JOIN pg_partitioned_table ON partrelid = relid,
        unnest(partcollation::oid[]) own
    WHERE own NOT IN (0, 100, 950) GROUP BY own HAVING NOT bool_or({HAS_OPAQUE_KEY})))"""


def partitions_as_views(relations: Mapping[int, Relation], tables: Iterable[Table]) -> dict[int, Relation]:
    """Return a view for each partition of some stored tables, at any depth."""
    views = {}
    for table in tables:
        if table.is_partitioned and table.oid in relations:
            known, doubtful = {oid for oid, _ in table.files}, doubtful_partitions(table)
            doubt = f"may have other rows than on the source, because {_UNKNOWN_KEY}; query {table} instead"
            for partition, version in _descendants(relations[table.oid], "", relations):
                if partition.oid in known:
                    absent = [relations[x].absence for x in leaves(partition, relations) if x in relations]
                    views[partition.oid] = replace(
                        partition,
                        kind="v",
                        version=version,
                        needs=(table.oid,),
                        is_partition=True,
                        gap=doubt if partition.oid in doubtful else lacking(list(filter(None, absent))),
                    )
    return views


def _descendants(
    parent: Relation, version: str, relations: Mapping[int, Relation]
) -> Iterator[tuple[Relation, str]]:
    """Yield each partition with a digest of the bounds that determine its constraint."""
    children = [relations[oid] for oid in parent.needs if oid in relations]
    for child in children:
        bounds = [each.bound for each in children] if child.is_default else [child.bound]
        own = digest(version, parent.oid, bounds)
        yield child, digest(own, child.generated) if child.generated else own
        yield from _descendants(child, own, relations)


def partition_query(link: Link, partition: Relation, table: Relation, columns: Collection[str]) -> str:
    """Return the query of a partition's view. It briefly locks the partition, or raises `LockedError`."""
    outputs, condition = (
        select_list(link, partition, table, columns),
        partition_condition(link, partition.oid),
    )
    return f"SELECT {outputs} FROM {table.sql} WHERE {condition}"


def select_list(link: Link, named: Relation, stored: Relation, columns: Collection[str]) -> str:
    """Return the outputs with which a partition reads its ancestor's rows, or an ancestor its partition's.

    A virtual generated column has the expression of the table that a query names, wherever the row is.
    """
    outputs = {name: quoted(name) for name in columns}
    if named.generated:
        rows = link.run(f"""
            WITH own AS (
                SELECT attrelid, attname, pg_get_expr(adbin, adrelid) AS expression,
                    format_type(atttypid, atttypmod) AS type_name
                FROM pg_attribute JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
                WHERE attrelid IN ({named.oid}, {stored.oid}) AND attgenerated = 'v')
            SELECT attname, named.expression, named.type_name FROM own named JOIN own other USING (attname)
            WHERE named.attrelid = {named.oid} AND named.expression <> other.expression""")
        for name, expression, type_name in rows:
            outputs[name] = f"CAST({expression} AS {type_name}) AS {quoted(name)}"
    return ", ".join(outputs[name] for name in columns)


def partition_condition(link: Link, oid: int) -> str:
    """Return a partition's constraint for the store. It briefly locks the table, or raises `LockedError`."""
    rows = link.run(f"""
        SELECT coalesce(pg_get_partition_constraintdef(oid), 'true'), {_HASH_KEYS}, {_IMPLIED_COLLATIONS}
        FROM pg_class c WHERE oid = {oid} AND relispartition""")
    if not rows:
        raise LockedError("a partition is being removed on the source")
    [[condition, hash_keys, collations]] = rows
    for collation in msgspec.json.decode(collations, type=list[str]):
        condition = re.sub(rf" COLLATE {re.escape(collation)}(?![\w.])", "", condition)
    for parent, key in msgspec.json.decode(hash_keys, type=dict[int, list[tuple[str, str]]]).items():
        condition = _with_own_hash(condition, parent, key)
    return condition


def _with_own_hash(condition: str, parent: int, key: Sequence[tuple[str, str]]) -> str:
    """Replace a call of ``satisfies_hash_partition``, which needs the source's catalog."""
    hashed = "0::bigint"
    for column, type_name in key:
        hashed = f"partition_hash({hashed}, {HASHED_FORMS[type_name].format(column)})"
    arguments = re.escape(", ".join(column for column, _ in key))
    call = rf"satisfies_hash_partition\('{parent}'::oid, (\d+), (\d+), {arguments}\)"
    return re.sub(call, lambda found: f"(partition_remainder({hashed}, {found[1]}) = {found[2]})", condition)
