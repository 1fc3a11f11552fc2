"""Let a write pass the fence of a merge if it touches none of the rows on which that depends."""

from __future__ import annotations

from collections.abc import Sequence

from crescando.client.data.column_rows import ColumnRows
from crescando.client.execution.batches import rows_of
from crescando.client.execution.generated import nulls
from crescando.engine.statement.shape import (
    Apply,
    ColumnRef,
    Kind,
    Shape,
    Term,
    decode_parameters,
    encode_parameters,
)
from crescando.engine.validate import columns_of, parameters_in
from crescando.protocol.requests import Request
from crescando.transactions.guarded import Guard
from crescando.transactions.infallible import conjuncts, is_total
from crescando.transactions.layout import TableLayout, condition, conjunction, shifted

PREDICATE_BYTES_MAX = 1 << 12
"""A fence is part of the catalog, so it omits a conjunct with larger constants."""


def fenced_rows(statement: Request) -> tuple[bytes, bytes] | None:
    """Return the `Fence.rows` that include those of a statement's predicate, or None for all."""
    shape, kept, values = Shape(Kind.READ, statement.shape.table, 0), [], dict[int, object]()
    for term in filter(is_total, conjuncts(statement.shape.where)):
        used = {each.index: statement.parameters[each.index] for each in parameters_in((term,))}
        if len(encode_parameters(shape, tuple(used.values()))) <= PREDICATE_BYTES_MAX:
            kept.append(term)
            values |= used
    if not kept:
        return None
    parameters = tuple(map(values.get, range(max(values, default=-1) + 1)))
    return Shape(Kind.READ, shape.table, 0, conjunction(kept)).encode(), encode_parameters(shape, parameters)


def fence_guards(layout: TableLayout, writes: Sequence[Request]) -> list[Guard] | None:
    """Return guards under which some writes to a table avoid its fenced rows, or None if they must wait."""
    fence = layout.schema.fence
    if fence is None or fence.rows is None or any(each.schema != layout.schema for each in writes):
        return None
    shape = Shape.decode(fence.rows[0])
    assert shape.where is not None
    where, parameters, guards = shape.where, decode_parameters(shape, fence.rows[1]), []
    for index, write in enumerate(writes):
        if write.shape.kind is Kind.INSERT:
            omitted = {
                x.id: nulls(x, rows_of(write)) for x in layout.schema.columns if x.id in columns_of(where)
            }
            given = dict(zip(write.shape.columns, write.parameters, strict=False))
            truth = ColumnRows(omitted | given, rows_of(write)).evaluated(where, parameters)
            if (truth.data & truth.known()).any():
                return None
        elif write.shape.columns or index:  # A guard cannot see the effect of an earlier write.
            return None
        else:
            before = shifted(where, len(write.parameters))
            after = _on_new_row(before, {each.column: each.term for each in write.shape.assignments})
            tests = [*conjuncts(write.shape.where), condition("or", before, after)]
            guards.append(Guard(layout, conjunction(tests), (*write.parameters, *parameters), write.ranges))
    return guards


def _on_new_row(term: Term, assigned: dict[int, Term]) -> Term:
    if isinstance(term, Apply):
        return Apply(term.op, tuple(_on_new_row(each, assigned) for each in term.args), term.type)
    new = assigned.get(term.column, term) if isinstance(term, ColumnRef) else term
    return new if new.type is term.type else Apply("cast", (new,), term.type)
