"""Choose the materialized views to copy. The log has none of their rows, so each refresh needs a new copy.

One arrives only if all that it reads is published. Otherwise it could reveal what the publication hides.
"""

from collections.abc import Collection, Iterable, Mapping

from msgspec.structs import replace

from crescando import TableSchema
from crescando.catalog.names import FOLLOWED, RESTORED, SOURCE_VIEW
from crescando.catalog.sequences import sequences_of
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.definitions.unpublished import PUBLISH_PARTITION
from crescando_postgres.follow.problems import FollowError
from crescando_postgres.follow.status import Omission

_KIND = "materialized view"


def admit_views(
    definitions: Collection[Table], rejected: Mapping[Table, str]
) -> tuple[dict[int, Table], list[Omission], dict[int, str]]:
    """Return the materialized views that can arrive, why others cannot, and `Contents.withheld`.

    ``rejected`` has the problems of earlier copies. Each holds until its view is refreshed or altered.
    """
    holders = {oid: table for table in definitions if table.is_member for oid, _ in table.files}
    parents = [
        table
        for table in definitions
        if table.is_partitioned and (table.is_covered or any(oid in holders for oid, _ in table.files))
    ]
    unpublished = {oid for table in parents for oid, _ in table.files} - holders.keys()
    absent = {each.name: each.reason for table in parents for each in table.absent}
    admitted, omissions, withheld = {}, [], {}
    for view in (each for each in definitions if each.is_materialized):
        partitions = {oid: name for oid, name, _ in view.reads if oid in unpublished or name in absent}
        obstacle = _obstacle(view, holders, partitions)
        # A refresh can replace the file, which is no change of the definition.
        stored = replace(view, files=((view.oid, 0),), reads=())
        if partitions and not obstacle:
            name = partitions[min(partitions)]
            obstacle = f"it reads {name}, which is not published; {absent.get(name, PUBLISH_PARTITION)}"
            withheld[view.oid] = f"{_KIND} {view} cannot be copied, because {obstacle}"
        elif stored in rejected and not obstacle:
            obstacle = withheld[view.oid] = rejected[stored]
        if obstacle:
            omissions.append(Omission(_KIND, str(view), obstacle))
        else:
            admitted[view.oid] = stored
    return admitted, omissions, withheld


def _obstacle(view: Table, holders: Mapping[int, Table], ignored: Collection[int]) -> str:
    for oid, name, column in view.reads:
        if oid in ignored:
            continue
        if (table := holders.get(oid)) is None:
            return f"it reads {name}, which is not published"
        if table.filter_oid is not None:
            return f"it reads {name}, of which the publication omits rows"
        if column and table.has_column_list and all(each.name != column for each in table.columns):
            return f"it reads column {name}.{column}, which is not published"
    if not view.is_populated:
        return "it has not been populated; run REFRESH MATERIALIZED VIEW on the source"
    try:
        view.check()
    except FollowError as error:
        return str(error)
    return ""


def name_conflicts(
    tables: Iterable[Table], catalog: Mapping[str, TableSchema], publication: str
) -> dict[int, Omission]:
    """Return, by OID, the materialized views whose names belong to local objects."""
    own_marks, found = {(kind, publication) for kind in (FOLLOWED, RESTORED, SOURCE_VIEW)}, {}
    views = [each for each in tables if each.is_materialized]
    sequences = {each.name for each in sequences_of(catalog.values())} if views else set()
    for view in views:
        local = catalog.get(view.stored_name)
        if local is not None and own_marks.isdisjoint(local.options):
            found[view.oid] = Omission(_KIND, str(view), f"the store has its own {local.kind} of this name")
        elif view.stored_name in sequences:
            found[view.oid] = Omission(_KIND, str(view), "the store has its own sequence of this name")
    return found
