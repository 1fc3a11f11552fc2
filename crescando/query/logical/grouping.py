"""Finds the columns that count as grouped, because their table's primary key is."""

from __future__ import annotations

from collections.abc import Container, Sequence

from crescando.query.logical import plan, walk


def determined_fields(
    source: plan.Operator, keys: Sequence[walk.GroupItem], used: Container[plan.Field]
) -> list[plan.Field]:
    """Return the `used` columns that are no keys, but are determined by the keys that all sets share."""
    shared = _in_every_set(plan.GroupingSet("tuple", keys))
    listed = {walk.as_field(walk.without_aliases(each)) for each in plan.group_keys(keys)}
    found: list[plan.Field] = []
    for scan in walk.leaves(source):
        if isinstance(scan, plan.Scan) and scan.schema.unique_key:
            grouped = {name for field, name in zip(scan.fields, scan.names, strict=True) if field in shared}
            if grouped.issuperset(scan.schema.unique_key):
                found += (each for each in scan.fields if each in used and each not in listed)
    return found


def _in_every_set(item: walk.GroupItem) -> set[plan.Field]:
    if not isinstance(item, plan.GroupingSet):
        field = walk.as_field(walk.without_aliases(item))
        return {field} if field else set()
    parts = list(map(_in_every_set, item.items))
    if item.kind == "tuple":
        return set().union(*parts)
    return set.intersection(*parts) if item.kind == "groupingsets" else set()
