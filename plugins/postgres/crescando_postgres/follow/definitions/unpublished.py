"""Find the partitions that a publication lacks, although it has others of the same table."""

from collections.abc import Iterable, Mapping

from crescando import TableSchema
from crescando.catalog.names import SUSPENDED
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.definitions.relations import Relation, leaves

PUBLISH = "once it has a replica identity, run ALTER PUBLICATION ... ADD TABLE on the source"
PUBLISH_PARTITION = f"{PUBLISH} (--check with --publication prints the SQL)"


def unpublished_partitions(
    relations: Mapping[int, Relation], published: Iterable[Table]
) -> dict[Relation, set[int]]:
    """Return them by ancestor, except for those that PostgreSQL cannot publish."""
    stored, found = {oid for table in published for oid, _ in table.files}, {}
    for parent in (each for each in relations.values() if each.kind == "p"):
        oids = {oid for oid in leaves(parent, relations) if oid in relations and not relations[oid].absence}
        if oids & stored and oids - stored:
            found[parent] = oids - stored
    return found


def suspended_parents(
    relations: Mapping[int, Relation], published: Iterable[Table], catalog: Mapping[str, TableSchema]
) -> dict[str, str]:
    """Return, by stored name, the cause and the fix for each such ancestor that had arrived before."""
    names = (each.stored_name for each in unpublished_partitions(relations, published))
    return {x: reason for x in names if x in catalog and (reason := dict(catalog[x].options).get(SUSPENDED))}
