"""A partitioned table that is not stored as one is a view of the union of its published partitions."""

from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.absences import lacking
from crescando_postgres.follow.definitions.relations import Relation, leaves
from crescando_postgres.follow.derived.partition_views import select_list
from crescando_postgres.follow.schema.records import digest


def with_unions(relations: Mapping[int, Relation]) -> dict[int, Relation]:
    """Return the relations, with a `gap` in each parent in place of its unlogged and foreign partitions."""
    result = dict(relations)
    for parent in (each for each in relations.values() if each.kind == "p"):
        partitions = [relations[oid] for oid in leaves(parent, relations) if oid in relations]
        absent = {each.oid: each.absence for each in partitions if each.absence}
        generated = [each.generated for each in (parent, *partitions)]
        result[parent.oid] = replace(
            parent,
            needs=tuple(oid for oid in parent.needs if oid not in absent),
            gap=lacking(list(absent.values())),
            version=digest(parent.version, generated) if parent.generated else parent.version,
        )
    return result


def union_query(link: Link, parent: Relation, sources: Sequence[Relation], columns: Collection[str]) -> str:
    """Return the query of a parent's view. Raises `LockedError`."""
    return " UNION ALL ".join(
        f"SELECT {select_list(link, parent, each, columns)} FROM {each.sql}" for each in sources
    )
