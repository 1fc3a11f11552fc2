"""Let a transaction continue with a new version of a table, if its rows and rules are unchanged."""

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from crescando.catalog.pending import is_anticipated
from crescando.client.transactions.buffer.layout import TableLayout
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema


def is_equivalent(old: TableSchema, new: TableSchema | None) -> bool:
    """Return whether two versions differ only in locks, comments, privileges and rules that were pending."""
    if new is None:
        return False
    return is_anticipated(old, new) or old == replace(
        new,
        version=old.version,
        locked_by=old.locked_by,
        pending=new.pending or (old.pending if old.fence else None),
        fence=old.fence,
        has_rules=old.has_rules,
        comments=old.comments,
        owner=old.owner,
        acls=old.acls,
    )


def has_same_definition(old: TableSchema, new: TableSchema) -> bool:
    """Like `is_equivalent` without locks, but also for a table and its fork."""
    as_old = replace(new.unlocked(), id=old.id, first_id=old.first_id, origin=old.origin)
    return old.stable_id == new.stable_id and is_equivalent(old.unlocked(), as_old)


def bound_to(request: Request, table: TableSchema) -> Request:
    """Return a request for another table or version, which has the columns that it uses."""
    shape = request.shape
    if (shape.table, shape.schema_version) == (table.id, table.version):
        return request
    return replace(request, shape=replace(shape, table=table.id, schema_version=table.version), schema=table)


def following_locks(
    requests: Sequence[Request], sources: Iterable[object], catalog: Mapping[str, TableSchema]
) -> list[Request] | None:
    """Return requests for a catalog in which only locks have changed their tables, or else None.

    A statement that was planned again instead would lose its `Turn`.
    """
    if not all(getattr(each, "follows_locks", False) for each in sources):
        return None
    found = []
    for each in requests:
        if (
            (old := each.schema) is None
            or (new := catalog.get(old.name)) is None
            or old.pending
            or new.pending
        ):
            return None
        if replace(new.unlocked(), version=old.version, has_rules=old.has_rules) != old.unlocked():
            return None
        found.append(bound_to(each, new))
    return found


def carry_over(overlay: Overlay, layout: TableLayout) -> None:
    """Bind an overlay's reads and writes to an equivalent version. The commit still validates the reads."""
    table = layout.schema
    for read in overlay.reads.completed:
        read.request, read.check = bound_to(read.request, table), bound_to(read.check, table)
    overlay.log[:] = [bound_to(each, table) for each in overlay.log]
    overlay.rebind(layout, keeps_checks=True)
