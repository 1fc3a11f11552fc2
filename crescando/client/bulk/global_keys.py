"""Apply a load by a primary key that lacks the partition key.

Storage matches keys only within a ring position. While it holds the table's lock, the driver therefore
determines where each key ends up, and stages a *removal* for every other position that has the key; see
`REMOVALS`. If the load omits values that a row needs in order to be found or moved, the workers pass their
rows to the driver, which completes and stages them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from crescando.client.bulk.rows import Rows, stored_rows
from crescando.client.bulk.validation import LoadPlan, with_nulls
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.inserts import place_rows
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.futures.waiting import Steps
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.load_steps import LoadCount
from crescando.engine.statement.partition import U64
from crescando.engine.statement.shape import Column
from crescando.engine.write_results import Count, Rejection
from crescando.errors import ConflictError, GlobalKeyLoadConflictError
from crescando.schema import ColumnDef, TableSchema
from crescando.types import FULL_RING


@dataclass(frozen=True, slots=True)
class Resolution:
    """What the driver stages, with the columns `LoadPlan.stored`, and what the commit then reports.

    The `counts` lack the rows that an overwrite deletes. `removals` is None if storage only has to add the
    rows, which needs no engine that supports global keys.
    """

    rows: Rows
    removals: Rows | None
    counts: tuple[Count, ...]


def require_new_keys(dispatcher: Dispatcher, plan: LoadPlan, table: TableSchema, loaded: Rows) -> Steps[None]:
    """Raise `LoadConflictError` if a key is stored already, or is loaded twice."""
    keys = loaded.only(plan.table.global_key)
    first, groups = keys.groups()
    stored = yield from _stored(dispatcher, plan, table, plan.table.global_key, keys.take(first))
    is_first = first[groups] == np.arange(len(keys))
    conflicts = keys.keep(is_first & (keys.find_in(stored) >= 0)), keys.keep(~is_first)
    if n_conflicts := sum(map(len, conflicts)):
        smallest = {_smallest(each, Cause.DUPLICATE_KEY) for each in conflicts if len(each)}
        reported = tuple(key_of(table, each) for each in sorted(smallest, key=rank_of))
        raise GlobalKeyLoadConflictError(table.name, n_conflicts, reported, table.key_name, table.global_key)


def resolve(dispatcher: Dispatcher, plan: LoadPlan, locked: TableSchema, loaded: Rows) -> Steps[Resolution]:
    """Compare the `loaded` rows, in load order, with the `locked` version of their table."""
    table = plan.table
    key, placed = table.global_key, (*table.global_key, table.partition_key)
    chosen, groups = loaded.only(key).groups()
    if plan.rule != "keep":
        np.maximum.at(chosen, groups, np.arange(len(loaded)))
    latest = loaded.take(chosen)
    preserved = [] if plan.is_whole_rows else [name for name in plan.stored if name not in plan.staged]
    old = Rows.empty(table, placed)
    if plan.write != "overwrite":
        old = yield from _stored(dispatcher, plan, locked, (*placed, *preserved), latest.only(key))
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
    padding = {name: _padding(table.column(name), len(removals)) for name in plan.stored}
    counts = _counts(plan, loaded.only(key), groups, exists)
    if plan.is_whole_rows and len(added) == len(loaded):
        return Resolution(rows, None, counts)
    return Resolution(rows, Rows({**padding, **removals.columns}), counts)


def _stored(
    dispatcher: Dispatcher, plan: LoadPlan, table: TableSchema, names: Sequence[str], keys: Rows
) -> Steps[Rows]:
    """Read the rows with some keys. The columns keep the `names` that they had when the load began."""
    by_id = {each.id: each.name for each in table.columns}
    current = {name: by_id[plan.table.column(name).id] for name in names}
    rows = yield from stored_rows(dispatcher, table, list(current.values()), keys)
    return Rows({name: rows.columns[now] for name, now in current.items()})


def _adds_rows(plan: LoadPlan) -> bool:
    return plan.write not in ("update", "delete") and not plan.required


def _positions(table: TableSchema, rows: Rows) -> U64:
    if not len(rows):
        return np.zeros(0, np.uint64)
    return place_rows(table, [table.partition_key], [rows.columns[table.partition_key]])


def _padding(column: ColumnDef, n_rows: int) -> Column:
    """Return values that storage accepts for a column that removals do not use."""
    strings = [column.type.descriptor.stored()] if column.type.is_textual else []
    return Column(column.type, np.zeros(n_rows, PHYSICAL[column.type]), None, strings)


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
