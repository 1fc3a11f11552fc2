"""Drafts: the catalog entries that a transaction holds while its DDL is uncommitted.

The new definitions stay in the client until `Publish`. A draft only locks entries, and stores the new data in
hidden tables and columns, so abandoning it needs no undo log.

Invariants:

- An entry belongs to at most one draft, and only that draft's messages change it.
- A draft ends with its process, and at a restart. It loses its entries if a mirror preempts it.
- A hidden table with a `served_id` is stored on the processes of that table, because storage moves rows
  between the two locally.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from itertools import pairwise
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.constraints import ViewSource
from crescando.catalog.hidden import hidden_columns, intended_name, without_hidden_columns
from crescando.errors import OUTDATED, Refused
from crescando.routing.base import Refusal
from crescando.routing.control import Publish, Stage
from crescando.routing.definitions import canonical, check_layout, checked, locked, reserved
from crescando.schema import TableSchema
from crescando.types import HIDDEN, ProcessId

RESERVED_MAX = 16
"""The table ids that one `Stage` can reserve. Those that the draft does not use are lost."""

_SERVED = re.compile(re.escape(HIDDEN) + r"[^$@]*@([0-9]{1,18})\$")


class Draft(NamedTuple):
    """The ascending ids of the entries that one transaction holds, and the stamp of its latest `Stage`."""

    process: ProcessId
    owner: int
    held: tuple[int, ...] = ()
    stamp: int = 0
    reserved: tuple[int, ...] = ()
    """The ids with which it may still create tables."""


def served_id(table: TableSchema) -> int | None:
    """Return ID for a hidden table named ``crescando$copy$UNIQUE@ID$NAME``, and None for any other."""
    return int(found[1]) if (found := _SERVED.match(table.name)) else None


def released(tables: Iterable[TableSchema], ids: Collection[int]) -> list[TableSchema]:
    """Unlock some of these entries, and remove what is hidden among them."""
    return [
        without_hidden_columns(each).unlocked() if each.id in ids else each
        for each in tables
        if not (each.id in ids and each.is_hidden)
    ]


def preempted(drafts: tuple[Draft, ...], ids: Collection[int]) -> tuple[tuple[Draft, ...], set[int]]:
    """Empty the drafts that hold any of these entries. Return all drafts, and the entries that they lose."""
    losers = [each for each in drafts if any(key in each.held for key in ids)]
    kept = tuple(each._replace(held=(), reserved=()) if each in losers else each for each in drafts)
    return kept, {key for each in losers for key in each.held}


def staged(
    tables: Iterable[TableSchema], draft: Draft, message: Stage, next_columns: Mapping[int, int], next_id: int
) -> tuple[list[TableSchema], Draft]:
    """Return the entries and the draft after a `Stage`."""
    ended = set(draft.held).intersection(message.released)
    by_id, held = {each.id: each for each in released(tables, ended)}, set(draft.held) - ended
    for key, version in message.locks:
        old = by_id.get(key)
        if old is not None and old.locked_by:
            raise locked(old)
        if old is None or old.version != version or old.is_hidden:
            raise Refusal(OUTDATED)
        by_id[key] = replace(old, locked_by=draft.process)
        held.add(key)
    for new in message.tables:
        if new.id < 0:
            _check_column_ids(new, (), 0)
            by_id[next_id] = replace(_storage(new), id=next_id, version=1)
            held.add(next_id)
            next_id += 1
            continue
        _require_held((new.id,), held)
        old = by_id[new.id]
        if old.is_hidden:
            new = _storage(replace(new, name=old.name))
        else:
            added = (replace(each, nullable=True) for each in hidden_columns(new))
            new = replace(old, columns=(*without_hidden_columns(old).columns, *added))
        by_id[new.id] = _replacing(old, new, next_columns)
    for key, fence in message.fences:
        _require_held((key,), held)
        if by_id[key].is_hidden:
            raise reserved(by_id[key])
        by_id[key] = replace(by_id[key], pending=None if fence is None else (), fence=fence)
    for key in held:
        if (fence := by_id[key].fence) is not None and not held.issuperset(fence.forks):
            forks = tuple(each for each in fence.forks if each in held)
            by_id[key] = replace(by_id[key], fence=replace(fence, forks=forks))
    if not 0 <= message.n_reserved <= RESERVED_MAX:
        raise Refusal(f"a transaction can reserve at most {RESERVED_MAX} table ids at a time")
    for new in message.deferred:
        if new.id in draft.reserved:
            _check_column_ids(new, (), 0)
            by_id[new.id] = replace(_storage(new), version=1)
            held.add(new.id)
    unused = [key for key in draft.reserved if key not in held]
    after = draft._replace(
        held=tuple(sorted(held)),
        stamp=message.stamp or draft.stamp,
        reserved=(*unused, *range(next_id, next_id + message.n_reserved)),
    )
    return [by_id[key] for key in sorted(by_id)], after


def published(
    tables: Iterable[TableSchema], draft: Draft, message: Publish, next_columns: Mapping[int, int]
) -> list[TableSchema]:
    """Return the entries after a `Publish`."""
    held, dropped = set(draft.held), set(message.dropped)
    final = {each.id: each for each in message.tables if each.id not in dropped}
    _require_held((*final, *dropped, *message.written, *message.kept), held)
    ended = held.difference(final, message.kept)
    by_id = {each.id: each for each in released(tables, ended) if each.id not in dropped}
    for key, new in final.items():
        if new.is_hidden:
            raise reserved(new)
        by_id[key] = _replacing(by_id[key], new.unlocked(), next_columns)
    if any(key not in by_id or by_id[key].view for key in message.written):
        raise Refusal("a commit cannot write to a view, or to a table that it drops")
    for key in () if message.is_mirror else message.written:
        if by_id[key].followed:
            raise Refusal(Refused.FOLLOWED(table=by_id[key].name))
    if not all(key in by_id and by_id[key].is_hidden for key in message.kept):
        raise Refusal("a draft can keep only hidden tables after its commit")
    _check_sources(final.values(), {each.name: each for each in by_id.values()})
    return list(by_id.values())


def _require_held(ids: Iterable[int], held: set[int]) -> None:
    if not held.issuperset(ids):
        raise Refusal(f"{OUTDATED}; the transaction has lost its locks")


def _storage(table: TableSchema) -> TableSchema:
    """Return a hidden table without anything that depends on other entries."""
    if not intended_name(table):
        raise Refusal(
            f"table {table.name!r} is not hidden, so a transaction cannot create it before its commit"
        )
    return canonical(replace(table.unlocked(), constraints=(), view_sources=(), temporary_of=None))


def _replacing(old: TableSchema, new: TableSchema, next_columns: Mapping[int, int]) -> TableSchema:
    new = canonical(checked(new))
    _check_column_ids(new, [each.id for each in old.columns], next_columns.get(old.id, 0))
    check_layout(old, new)
    return replace(new, version=old.version, temporary_of=old.temporary_of)


def _check_column_ids(table: TableSchema, known: Collection[int], unused: int) -> None:
    ids = [each.id for each in table.columns]
    if any(a >= b for a, b in pairwise(ids)) or any(not unused <= x < 1 << 31 for x in set(ids) - set(known)):
        raise Refusal(f"the column ids of table {table.name!r} must ascend, and new ones begin at {unused}")


def _provides(table: TableSchema, source: ViewSource) -> bool:
    if not set(source.columns) <= set(table.column_names):
        return False
    used = zip(source.columns, source.types, strict=False)
    return bool(table.view) or all(table.column(name).type.value == kind for name, kind in used)


def _check_sources(views: Iterable[TableSchema], catalog: Mapping[str, TableSchema]) -> None:
    """Refuse a view whose source has changed since it was defined; a draft does not lock sources."""
    for view in views:
        for source in view.view_sources:
            table = catalog.get(source.table)
            if table is None or not _provides(table, source):
                raise Refusal(
                    f"{OUTDATED}; view {view.name!r} uses {source.table!r}, which is missing or differs"
                )
