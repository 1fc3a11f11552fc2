"""Lets the scan of a write's target also return the row key; see `compute.statement.row_keys`."""

from msgspec.structs import replace

from crescando.compute.statement.row_keys import row_key_columns, with_row_key
from crescando.query.logical import plan, walk
from crescando.query.logical.merge_into import MergeInto
from crescando.query.logical.writes import Change


def keyed_scan(scan: plan.Scan) -> plan.Scan:
    """Return a scan with the same fields, followed by those of any row key."""
    if not (names := [each.name for each in row_key_columns(scan.schema)]):
        return scan
    first = scan.fields[0]
    fields = [*scan.fields, *(plan.Field(name, first.label, first.item) for name in names)]
    return replace(scan, fields=fields, schema=with_row_key(scan.schema), names=[*scan.names, *names])


def keyed_change(change: Change) -> Change:
    """Return an update or delete whose target is a `keyed_scan`."""
    target = keyed_scan(change.target)
    return replace(change, target=target, input=walk.replaced(change.input, change.target, target))


def keyed_merge(merge: MergeInto) -> MergeInto:
    """Return a MERGE whose target is a `keyed_scan`."""
    target = keyed_scan(merge.target)
    added = {each: replace(each) for each in target.fields[len(merge.target.fields) :]}
    return replace(merge, target=target, copies={**merge.copies, **added})
