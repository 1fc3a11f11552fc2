"""Divides UNION ALL and VALUES into the queries that PostgreSQL runs one after another, as far as needed."""

from collections.abc import Sequence
from itertools import groupby

from msgspec.structs import replace

from crescando.expressions.expression import Expr, Literal, call
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting, with_limit, with_outputs
from crescando.query.logical.features import (
    DISTINCTS,
    LIMITS,
    PROJECTION,
    SELECTION,
    WINDOWS,
    Feature,
    has_only,
)
from crescando.query.logical.volatility import has_effect, have_effects, is_volatile
from crescando.query.rewrite.normalize import unwrapped

_APPEND = "UNION ALL"

_LIMITING = PROJECTION | {Feature.VOLATILE_CALL, Feature.LIMIT, Feature.WITH}
"""A query with only these counts each row of its input towards its limit."""

_COUNTABLE = SELECTION | LIMITS | {Feature.VOLATILE_CALL, Feature.WITH}
"""A query with only these has the same number of rows with any select list."""

_GUARDABLE = _COUNTABLE | WINDOWS | DISTINCTS | {Feature.SORT, Feature.SET_RETURNING_CALL}
"""A query with only these returns no rows if none passes its filter."""


def branches(query: plan.Query) -> list[plan.Query]:
    """Return the queries whose rows form those of another, or nothing. Their types may be narrower."""
    match query.root:
        case plan.SetOperation() as operation:
            return _of_union(query, operation)
        case plan.Values() as values:
            return _of_values(query, values)
    return []


def only_appends(operation: plan.SetOperation) -> bool:
    """Return whether all its operators are UNION ALL."""
    return all(each == _APPEND for each in operation.operators)


def _of_union(query: plan.Query, operation: plan.SetOperation) -> list[plan.Query]:
    """The operands up to the last operator other than UNION ALL remain one query."""
    n_others = max((n for n, each in enumerate(operation.operators, 1) if each != _APPEND), default=0)
    if n_others == len(operation.operators):
        return []
    if not n_others:
        return list(operation.operands)
    first = replace(
        operation, operands=operation.operands[: n_others + 1], operators=operation.operators[:n_others]
    )
    return [query.with_root(first), *operation.operands[n_others + 1 :]]


def _of_values(query: plan.Query, values: plan.Values) -> list[plan.Query]:
    """Adjacent rows without effects remain one query."""

    def selected(row: Sequence[Expr]) -> plan.Query:
        return replace(selecting(plan.OneRow(()), row, query.location), outer=query.outer)

    found: list[plan.Query] = []
    for has_effects, group in groupby(values.rows, have_effects):
        rows = list(group)
        if has_effects or len(rows) == 1:
            found += map(selected, rows)
        else:
            found.append(query.with_root(replace(values, rows=rows)))
    return found


def skip_branches_beyond_limit(query: plan.Query) -> None:
    """In a correlated query, run a branch with effects only if those before it leave room under the limit.

    ``SELECT id FROM tags WHERE tag = t.tag UNION ALL SELECT nextval('ids') LIMIT 1`` gets the condition
    ``(SELECT count(*) FROM tags WHERE tag = t.tag) < 1`` in its second branch.
    """
    pipeline, scan = query.pipeline, query.pipeline.source
    if not (query.outer and pipeline.limit and isinstance(scan, plan.SubqueryScan)) or scan.common:
        return
    if not has_only(query, _LIMITING):
        return
    union, count, offset = unwrapped(scan.query), pipeline.limit.count, pipeline.limit.offset
    if count is None or not has_effect(union) or len(parts := branches(union)) < 2:
        return
    guarded: list[plan.Query] = []
    n_before: Expr = Literal(0) if offset is None else 0 - call("coalesce", offset, 0)
    for part in map(unwrapped, parts):
        has_room = call("coalesce", n_before < count, True)
        guarded.append(_guarded(part, has_room, query) if has_effect(part) else part)
        if (n_rows := _count_of(part)) is not None:  # Otherwise the bound is merely too low.
            n_before = n_before + n_rows
    fields = plan.SubqueryScan.of(union).fields
    root = plan.SetOperation(fields, guarded, [_APPEND] * (len(guarded) - 1))
    query.rewrite(walk.replaced(query.root, scan, replace(scan, query=union.with_root(root))))


def _guarded(branch: plan.Query, condition: Expr, limited: plan.Query) -> plan.Query:
    """Return a branch that has no rows unless a condition holds, and no more than the limit can use."""
    pipeline, limit = branch.pipeline, limited.pipeline.limit
    assert limit is not None
    if not (pipeline.project and has_only(branch, _GUARDABLE)):
        return branch
    result = replace(branch.with_root(walk.with_row_filter(branch, [condition])), outer=limited.outer)
    has_one_row = isinstance(pipeline.source, plan.OneRow)
    return (
        result
        if has_one_row or pipeline.limit or limit.offset is not None
        else with_limit(result, limit.count)
    )


def _count_of(branch: plan.Query) -> Expr | None:
    """Return the number of rows of a branch, if that can be computed without a volatile call."""
    pipeline, location = branch.pipeline, branch.location
    if isinstance(branch.root, plan.Values):
        return Literal(len(branch.root.rows))
    if is_volatile(branch):
        if not (pipeline.project and has_only(branch, _COUNTABLE)):
            return None
        branch = with_outputs(branch, [plan.Output("present", Literal(True), location)])
        if is_volatile(branch):
            return None
    if (
        isinstance(branch.root, plan.Project)
        and isinstance(branch.root.input, plan.OneRow)
        and not branch.operands
    ):
        return Literal(1)
    total = plan.Aggregation("count", [], False, None, [], [], None, False)
    rows = plan.SubqueryScan.of(branch)
    counted = selecting(
        plan.GroupBy(rows, [], [total], location), [plan.Reference(total, location)], location
    )
    return plan.Reference(plan.Subquery("VALUE", replace(counted, outer=branch.outer)), location)
