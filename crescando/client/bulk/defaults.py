"""Fill in the defaults and identity values of the rows that a worker stages."""

from collections.abc import Mapping

import numpy as np

from crescando.client.bulk.load_plan import EXISTED, WAS_NULL, LoadPlan
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.stored_rows import stored_rows
from crescando.client.data.intake import TypedRows
from crescando.client.execution.claims import furthest_in, furthest_keys
from crescando.client.execution.defaults import (
    generated_after,
    omitted_counts,
    sequence_defaults,
    with_defaults,
)
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.generated import generated_columns
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.shape import Column
from crescando.errors import TypeMismatchError
from crescando.expressions.values.columns import check_nullable, concatenate, take
from crescando.schema import DataType


def supplied_by(plan: LoadPlan, rows: TypedRows, earlier: Mapping[int, int]) -> dict[int, int]:
    """Return the furthest of the rows' identity keys and of `earlier` ones, by column id."""
    pairs = zip(rows.definitions, rows.columns, strict=True)
    keys = {x.id: furthest_in(x, values) for x, values in pairs if x.identity and x.name in plan.defaulted}
    return furthest_keys(plan.table, earlier, keys)


def completed_rows(
    dispatcher: Dispatcher, plan: LoadPlan, rows: TypedRows, supplied: Mapping[int, int]
) -> Steps[dict[str, Column]]:
    """Return the rows' columns by name, with the generated ones and the plan's marks.

    Generated values follow the `supplied` keys, by column id; the commit moves the counters past those.

    An upsert stages the same columns for all rows. Where a row exists, it therefore stages the stored value
    in place of the default or an ignored NULL; the commit verifies that this has not changed.
    """
    table, given = plan.table, {each.name for each in rows.definitions}
    if extra := [name for name in plan.filled if name in given]:
        raise TypeMismatchError(f"column {extra[0]!r} is not part of the load; add it to the load's columns")
    if plan.defaulted:
        counts, current = omitted_counts(table, rows), dispatcher.home.current_values
        numbered = yield from sequence_defaults(dispatcher.backend, counts, current)
        rows = with_defaults(table, rows, numbered=numbered)
    columns = {
        each.name: values
        for each, values in zip(rows.definitions, rows.columns, strict=True)
        if plan.is_whole_rows or each.name in given or each.name in plan.filled
    }
    if plan.marks and given.issuperset((*table.declared_key, *plan.coalesced)):
        columns |= yield from _stored_values(dispatcher, plan, Rows(columns))
    backend, current = dispatcher.backend, dispatcher.home.current_values
    for column in map(table.column, plan.defaulted):
        values = columns.get(column.name)
        if column.identity and values is not None and values.valid is not None:
            if values.valid.all():
                columns[column.name] = Column(values.type, values.values)
                continue
            current.check_generation(table, column)
            beyond = supplied.get(column.id) if current.may_advance(table, column) else None
            columns[column.name] = yield from generated_after(backend, table, column, values, beyond)
            current.record(table, column, int(columns[column.name].values[~values.valid][-1]))
    for name in (each for each in plan.coalesced if each in columns and not table.column(each).nullable):
        checked = check_nullable(columns[name], table.column(name))
        columns[name] = Column(checked.type, checked.values, None, checked.dictionary)
    return columns | generated_columns(plan.formulas, columns, rows.n_rows)


def _stored_values(dispatcher: Dispatcher, plan: LoadPlan, rows: Rows) -> Steps[dict[str, Column]]:
    """Return the marks, and the columns in which existing rows get their stored values."""
    key, n = plan.table.declared_key, len(rows)
    kept, columns = dict.fromkeys(plan.preserved, np.ones(n, np.bool_)), {}
    for name in plan.coalesced:
        valid = rows.columns[name].valid
        is_null = np.zeros(n, np.bool_) if valid is None else ~valid
        columns[WAS_NULL + name] = Column(DataType.BOOL, is_null)
        if is_null.any():
            kept[name] = is_null
    old = yield from stored_rows(dispatcher, plan.table, (*key, *kept), rows.only(key).without_nulls())
    found = rows.only(key).find_in(old.only(key))
    for name, is_kept in kept.items():
        source = np.where(is_kept & (found >= 0), n + found, np.arange(n))
        columns[name] = take(concatenate([rows.columns[name], old.columns[name]]), source)
    return columns | {EXISTED: Column(DataType.BOOL, found >= 0)}
