"""Derive the rows that the commit of a load will write and replace, as the engine does at its position."""

from typing import NamedTuple

import numpy as np

from crescando.client.bulk.load_plan import EXISTED, WAS_NULL, LoadPlan, with_nulls
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.staged_rows import Share
from crescando.client.bulk.stored_rows import stored_rows
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps
from crescando.errors import ConflictError, ConstraintError
from crescando.schema import TableSchema


class LoadEffects(NamedTuple):
    """The columns `LoadPlan.needed` of those rows. `before` and `after` are the versions of changed ones."""

    inserted: Rows
    before: Rows
    after: Rows
    deleted: Rows


def effects_of(
    dispatcher: Dispatcher, plan: LoadPlan, table: TableSchema, share: Share
) -> Steps[LoadEffects]:
    """Compare a share with the locked `table`. The rows that an overwrite deletes are not included."""
    staged, key = share.rows.only(plan.validated), table.declared_key
    none = Rows.empty(plan.table, plan.needed)
    if plan.is_by_key:
        chosen, groups = staged.only(key).groups()
        if len(chosen) < len(staged):
            if plan.rule != "keep":
                np.maximum.at(chosen, groups, np.arange(len(staged)))
            staged = staged.take(chosen)
    if not plan.is_by_key or plan.write == "overwrite":
        return LoadEffects(staged, none, none, none)
    names = key if plan.rule == "keep" else (*key, *plan.needed)
    old = yield from stored_rows(dispatcher, table, names, staged.only(key), share.residue)
    found = staged.only(key).find_in(old.only(key))
    new = staged.keep(found < 0)
    if plan.rule == "keep":
        return LoadEffects(new, none, none, none)
    old = old.take(found[found >= 0])
    if plan.write == "delete":
        return LoadEffects(none, none, none, old)
    changed = Rows({**old.columns, **staged.keep(found >= 0).columns})
    if plan.preserved:
        _check_preserved(plan, old, changed, new)
    for name in plan.coalesced:
        _check_coalesced(plan.table, name, old, changed, new)
    if plan.write == "update":
        return LoadEffects(none, old, changed, none)
    if plan.required and len(new):
        name, cause = plan.required[0].name, "in a new row, because the load omits the column"
        raise ConstraintError(
            "not null", table.name, f"{table.name}_{name}_not_null", (name,), (None,), cause
        )
    return LoadEffects(with_nulls(table, new, plan.needed), old, changed, none)


def _check_preserved(plan: LoadPlan, old: Rows, changed: Rows, new: Rows) -> None:
    """Verify what the workers of an upsert assumed about the stored rows; see `LoadPlan.preserved`."""
    names = (*plan.table.declared_key, *plan.preserved)
    is_stale = not changed.columns[EXISTED].values.all() or new.columns[EXISTED].values.any()
    if is_stale or (changed.only(names).find_in(old.only(names)) < 0).any():
        raise ConflictError(
            f"rows of table {plan.table.name!r} changed while an upsert was staged that omits columns "
            f"with defaults ({', '.join(plan.preserved)}); nothing was loaded: run the load again, "
            "or include those columns"
        )


def _check_coalesced(table: TableSchema, name: str, old: Rows, changed: Rows, new: Rows) -> None:
    """Verify that the values which the workers staged in place of NULLs are still the stored ones."""
    names, is_kept = (*table.declared_key, name), changed.columns[WAS_NULL + name].values
    was_deleted = (new.columns[EXISTED].values & new.columns[WAS_NULL + name].values).any()
    if was_deleted or (changed.only(names).keep(is_kept).find_in(old.only(names).keep(is_kept)) < 0).any():
        raise ConflictError(
            f"values of column {name!r} of table {table.name!r} changed while an upsert was staged "
            "that keeps them in place of NULLs; nothing was loaded: run the load again"
        )
