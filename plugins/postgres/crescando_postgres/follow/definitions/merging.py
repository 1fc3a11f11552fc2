"""Define one table for the partitions of a table that is published by its leaves.

The log has each change under the OID of its partition. The follower applies it to the merged table, so all
partitions must have that table's columns, and identify their rows as it does.
"""

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from crescando_postgres.follow.definitions.publication import Partition, Table
from crescando_postgres.follow.problems import FollowError
from crescando_postgres.follow.status import Omission


def merge_partitions(
    members: Mapping[int, Table], parents: Iterable[Table]
) -> tuple[dict[int, Table], list[Omission]]:
    """Replace the partitions among a publication's members with their topmost parent that has no others.

    Also return why some parents cannot replace theirs. Those arrive as views.
    """
    tables, omissions, decided = dict(members), [], set[int]()
    for parent in sorted(parents, key=lambda each: len(each.files), reverse=True):
        oids = [oid for oid, file in parent.files if file]
        is_complete = all(oid in members for oid in oids) and (bool(oids) or parent.is_covered)
        if parent.oid in decided or not is_complete:
            continue
        decided.update(oid for oid, _ in parent.files)
        leaves = [members[oid] for oid in oids]
        if obstacle := _obstacle(parent, leaves):
            reason = f"it is a view over its partitions, which is slower and has no keys, because {obstacle}"
            omissions.append(Omission("partitioning", str(parent), reason))
            continue
        for oid in oids:
            del tables[oid]
        tables[parent.oid] = _merged(parent, leaves)
    return tables, omissions


def _obstacle(parent: Table, leaves: Sequence[Table]) -> str:
    if parent.has_opaque_bounds:
        return "the store cannot compute its partition key"
    if parent.absent:
        return f"it {parent.gap}"
    if parent.own_generations:
        return f'a partition has its own expression for column "{parent.own_generations[0].column}"'
    names = {each.name for each in parent.columns}
    for leaf in leaves:
        if leaf.filter_oid is not None or {each.name for each in leaf.columns} != names:
            return f"the publication omits rows or columns of partition {leaf}"
        if set(leaf.index) != set(parent.index):
            return f"partition {leaf} has another key or replica identity"
    try:
        parent.check()
    except FollowError as error:
        return str(error)
    return ""


def _merged(parent: Table, leaves: Sequence[Table]) -> Table:
    # Only partitions record the value of an added column in older rows.
    missing = {x.name: x.missing for leaf in leaves for x in leaf.columns if x.missing is not None}
    # Unless the parent is in the publication, a new partition can have had unpublished changes.
    memberships = [] if parent.is_covered else [each.membership for each in leaves]
    return replace(
        parent,
        columns=tuple(replace(each, missing=missing.get(each.name)) for each in parent.columns),
        membership=parent.membership + "".join(memberships),
        leaf_keys=(),
        identities=tuple(each for leaf in leaves for each in leaf.identities),
        partitions=tuple(_partition(parent, each) for each in leaves),
    )


def _partition(parent: Table, leaf: Table) -> Partition:
    positions = {each.name: at for at, each in enumerate(leaf.columns)}
    order = tuple(positions[each.name] for each in parent.columns)
    return Partition(
        leaf.oid,
        str(leaf),
        leaf.stored_name,
        () if list(order) == sorted(order) else order,
        leaf.links,
        leaf.is_default,
        leaf.has_identity_index,
    )
