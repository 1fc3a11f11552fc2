"""Finds the columns that count as grouped, because their table's primary key is."""

from collections.abc import Container, Iterator, Sequence
from typing import Any

from crescando.query.logical import plan, walk
from crescando.schema import TableSchema


def determined_fields(
    source: plan.Operator, keys: Sequence[walk.GroupItem], used: Container[Any]
) -> list[plan.Field]:
    """Return the `used` columns that are no keys, but are determined by the keys that all sets share."""
    shared = _in_every_set(plan.GroupingSet("tuple", keys))
    listed = {walk.as_field(walk.without_aliases(each)) for each in plan.group_keys(keys)}
    found: list[plan.Field] = []
    for schema, names in _stored_columns(source):
        grouped = {name for field, name in names.items() if field in shared}
        if schema.unique_key and grouped.issuperset(schema.unique_key):
            found += (each for each in names if each in used and each not in listed)
    return found


def _stored_columns(source: plan.Operator) -> Iterator[tuple[TableSchema, dict[plan.Field, str]]]:
    """Yield each table of a source or of its plain views, with the fields that are its columns."""
    for scan in walk.leaves(source):
        if isinstance(scan, plan.Scan):
            yield scan.schema, dict(zip(scan.fields, scan.names, strict=True))
        elif isinstance(scan, plan.SubqueryScan) and scan.view and scan.query.pipeline.only_filters:
            view = scan.query.pipeline
            inner = [walk.as_field(view.outputs[at].term) for at in scan.positions]
            for schema, names in _stored_columns(view.source):
                yield (
                    schema,
                    {x: names[y] for x, y in zip(scan.fields, inner, strict=True) if y and y in names},
                )


def _in_every_set(item: walk.GroupItem) -> set[plan.Field]:
    if not isinstance(item, plan.GroupingSet):
        field = walk.as_field(walk.without_aliases(item))
        return {field} if field else set()
    parts = list(map(_in_every_set, item.items))
    if item.kind == "tuple":
        return set().union(*parts)
    return set.intersection(*parts) if item.kind == "groupingsets" else set()
