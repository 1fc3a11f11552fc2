"""Apply a load by a primary key that lacks the partition key.

Storage matches keys only within a ring position. While it holds the table's lock, the driver therefore
determines where each key ends up, and stages a *removal* for every other position that has the key; see
`REMOVALS`. If the load omits values that a row needs in order to be found or moved, the driver completes
the workers' rows and stages them again.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from crescando.client.bulk.load_plan import LoadPlan, with_nulls
from crescando.client.bulk.replace_steps import ReplaceConflictError
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.staged_rows import Share
from crescando.client.bulk.stored_rows import Residue, stored_rows
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.inserts import place_rows
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.futures.waiting import Steps
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.load_steps import LoadCount
from crescando.compute.statement.partition import U64
from crescando.engine.write_results import Count, Rejection
from crescando.errors import ConflictError, GlobalKeyLoadConflictError
from crescando.schema import TableSchema
from crescando.types import FULL_RING


@dataclass(frozen=True, slots=True)
class Resolution:
    """What the driver stages for a share of the rows, and what the commit then reports for it.

    `rows` have the columns `LoadPlan.stored`, and `removals` the key and the partition key. The latter is
    None if storage only has to add the rows, which needs no engine that supports global keys. The `counts`
    lack the rows that an overwrite deletes.
    """

    rows: Rows
    removals: Rows | None
    counts: tuple[Count, ...]


class KeyConflicts:
    """The keys of an insert that are loaded twice, or are stored in a row that it does not replace."""

    def __init__(self, dispatcher: Dispatcher, plan: LoadPlan, locked: TableSchema) -> None:
        self._dispatcher, self._plan, self._table = dispatcher, plan, locked
        self._n_conflicts = 0
        self._smallest: tuple[list[Rejection], list[Rejection]] = [], []
        """Of each share, the smallest key of either kind."""

    def add(self, share: Share) -> Steps[None]:
        """Find those of some loaded rows."""
        keys = share.rows.only(self._plan.table.global_key)
        first, groups = keys.groups()
        stored = yield from self._remaining(keys.take(first), share.residue)
        is_first = first[groups] == np.arange(len(keys))
        conflicts = keys.keep(is_first & (keys.find_in(stored) >= 0)), keys.keep(~is_first)
        for smallest, found in zip(self._smallest, conflicts, strict=True):
            self._n_conflicts += len(found)
            smallest += [_smallest(found, Cause.DUPLICATE_KEY)] if len(found) else []

    def _remaining(self, keys: Rows, residue: Residue) -> Steps[Rows]:
        """Return those of some keys that are stored in a row which the load does not replace."""
        plan, predicate = self._plan, self._plan.replace_where
        names = (*keys.columns, *(() if predicate is None else predicate.names(plan.table)))
        stored = yield from _stored(self._dispatcher, plan, self._table, names, keys, residue)
        if predicate is not None and len(stored):
            stored = stored.keep(~predicate.matching(plan.table, stored.columns, len(stored)))
        return stored.only(plan.table.global_key)

    def require_none(self) -> None:
        """Raise `LoadConflictError` if there are any."""
        if self._n_conflicts:
            table, smallest = self._table, {min(each, key=rank_of) for each in self._smallest if each}
            keys = tuple(key_of(table, each) for each in sorted(smallest, key=rank_of))
            if self._plan.rules.replaces:
                raise ReplaceConflictError(table.name, self._n_conflicts, keys)
            raise GlobalKeyLoadConflictError(
                table.name, self._n_conflicts, keys, table.key_name, table.global_key
            )


def resolve(dispatcher: Dispatcher, plan: LoadPlan, locked: TableSchema, share: Share) -> Steps[Resolution]:
    """Compare some loaded rows with the `locked` version of their table."""
    table, loaded = plan.table, share.rows
    key, placed = table.global_key, (*table.global_key, table.partition_key)
    chosen, groups = loaded.only(key).groups()
    if plan.rule != "keep":
        np.maximum.at(chosen, groups, np.arange(len(loaded)))
    latest = loaded.take(chosen)
    preserved = [] if plan.is_whole_rows else [name for name in plan.stored if name not in plan.staged]
    old = Rows.empty(table, placed)
    if plan.write != "overwrite":
        fetched = (*placed, *preserved)
        old = yield from _stored(dispatcher, plan, locked, fetched, latest.only(key), share.residue)
    found = latest.only(key).find_in(old.only(key))
    exists = found >= 0
    old = old.take(found[exists])

    # The row that each key has afterwards: the existing keys first, and then the new ones.
    changed = Rows({**latest.keep(exists).columns, **old.only(preserved).columns})
    is_added = ~exists if _adds_rows(plan) else np.zeros(len(exists), np.bool_)
    names = plan.stored if plan.is_staged_by_driver else placed
    changed, added = (with_nulls(table, x, names).only(names) for x in (changed, latest.keep(is_added)))
    old_positions, positions = _positions(table, old), np.zeros(len(exists), np.uint64)
    positions[exists] = old_positions if plan.rule == "keep" else _positions(table, changed)
    positions[is_added] = _positions(table, added)

    removals = old.only(placed).keep(old_positions != positions[exists])
    yield from _require_movable(dispatcher, plan, locked, removals.only(key))
    if plan.is_staged_by_driver:
        rows = added if plan.rule == "keep" else Rows.join([changed, added])
    else:
        rows = Rows.empty(table, plan.stored)
        is_stray = ~(exists | is_added)[groups] | (_positions(table, loaded) != positions[groups])
        removals = Rows.join([removals, loaded.keep(is_stray)])
    counts = _counts(plan, loaded.only(key), groups, exists)
    if plan.is_whole_rows and len(added) == len(loaded):
        return Resolution(rows, None, counts)
    return Resolution(rows, removals, counts)


def _stored(
    dispatcher: Dispatcher,
    plan: LoadPlan,
    table: TableSchema,
    names: Sequence[str],
    keys: Rows,
    residue: Residue,
) -> Steps[Rows]:
    """Read the rows with some keys. The columns keep the `names` that they had when the load began."""
    by_id = {each.id: each.name for each in table.columns}
    current = {name: by_id[plan.table.column(name).id] for name in names}
    rows = yield from stored_rows(dispatcher, table, list(current.values()), keys, residue)
    return Rows({name: rows.columns[now] for name, now in current.items()})


def _adds_rows(plan: LoadPlan) -> bool:
    return plan.write not in ("update", "delete") and not plan.required


def _positions(table: TableSchema, rows: Rows) -> U64:
    if not len(rows):
        return np.zeros(0, np.uint64)
    return place_rows(table, [table.partition_key], [rows.columns[table.partition_key]])


def _require_movable(dispatcher: Dispatcher, plan: LoadPlan, table: TableSchema, keys: Rows) -> Steps[None]:
    """Raise `ConflictError` if moving some rows would lose values of a column newer than the load."""
    added = [each.name for each in table.columns if not plan.table.column_by_id(each.id)]
    if added and not plan.is_whole_rows:
        rows = yield from stored_rows(dispatcher, table, (*table.global_key, *added), keys)
        for name in added:
            if len(rows.only([name]).without_nulls()):
                raise ConflictError(
                    f"column {name!r} was added to table {table.name!r} during a load that moves rows to "
                    "other partitions; nothing was loaded: run the load again"
                )


def _counts(plan: LoadPlan, keys: Rows, groups: I64, exists: Mask) -> tuple[Count, ...]:
    """Count the rows as if they were applied one at a time; `exists` is by group of equal keys."""
    n_rows, n_found, n_existing_keys = len(keys), int(exists[groups].sum()), int(exists.sum())
    rejected = []
    if _adds_rows(plan):
        repeated = LoadCount.KEPT if plan.rule == "keep" else LoadCount.REPLACED
        if plan.write == "upsert":
            repeated = LoadCount.UPDATED
        n_new = len(exists) - n_existing_keys
        counts = {LoadCount.INSERTED: n_new, repeated: n_rows - n_new}
    elif plan.write == "delete":
        counts = {LoadCount.DELETED: n_existing_keys, LoadCount.MISSING: n_rows - n_existing_keys}
    elif plan.write == "update":
        counts = {LoadCount.UPDATED: n_found, LoadCount.MISSING: n_rows - n_found}
    else:
        counts = {LoadCount.UPDATED: n_found}
        if n_found < n_rows:
            first = _smallest(keys.keep(~exists[groups]), Cause.NULL_VALUE)
            rejected.append(Count(FULL_RING, 0, n_rows - n_found, first, step=LoadCount.INSERTED))
    return (*(Count(FULL_RING, n, 0, step=step) for step, n in counts.items()), *rejected)


def _smallest(keys: Rows, cause: Cause) -> Rejection:
    listed = zip(*(each.to_list() for each in keys.columns.values()), strict=True)
    return min((Rejection(key, cause.message) for key in listed), key=rank_of)
