"""Limit the new copy of a merged table to the partitions that were attached, truncated or rewritten.

The store copies the rows of the others from its old table, and the log continues them from there. A removed
partition therefore costs the source nothing.
"""

from collections.abc import Callable, Mapping, Set
from typing import NamedTuple

from msgspec.structs import replace

from crescando import TableSchema
from crescando.catalog.names import SUSPENDED
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.schema.records import Record


class Remainder(NamedTuple):
    """The views of the partitions whose stored rows are removed, and the partitions to read, by OID."""

    removed: list[TableSchema]
    copied: list[int]


def remainder_of(
    record: Record,
    table: Table,
    mapper: Mapper,
    views: Mapping[int, TableSchema],
    began_empty: Callable[[Table, Set[int]], bool],
) -> Remainder | None:
    """Return None if the whole table must be copied. ``views`` are those of the store, by OID."""
    if (tree := record.tree) is None or not table.is_merged:
        return None
    before = replace(table, links=tree.links, files=tree.files)
    if replace(Record.of(before, mapper), tree=tree) != record:
        return None
    old_links, old_files, files = set(tree.links), dict(tree.files), dict(table.files)
    attached = {each.oid for each in table.partitions if not old_links.issuperset(each.links)}
    kept = {oid for oid, file in files.items() if file == old_files.get(oid) and oid not in attached}
    removed = [oid for oid, file in tree.files if file and oid not in kept]
    # The view of a partition that was attached again may already have its new bounds.
    if not set(tree.exact).issuperset(removed) or not attached.isdisjoint(removed):
        return None
    # The view of a default partition may already have followed its new siblings.
    if any(oid in tree.defaults or oid not in views or _is_suspended(views[oid]) for oid in removed):
        return None
    copied = {each.oid for each in table.partitions} - kept
    newly_linked = {oid for oid, _ in set(table.links) - old_links}
    if attached and began_empty(table, attached | newly_linked):
        copied -= attached
    # A row may have moved there from the default partition, whose logged delete would then remove it.
    if copied & attached and tree.defaults and table.key:
        return None
    return Remainder([views[oid] for oid in removed], sorted(copied))


def _is_suspended(view: TableSchema) -> bool:
    return SUSPENDED in dict(view.options)
