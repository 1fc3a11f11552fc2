"""Decides where a program must sort, to keep an order of rows that the query only implies.

PostgreSQL passes on the rows of an array, a series, VALUES or a sorted subquery in their order. DuckDB runs
subqueries as joins, which lose it. There, `compiler` adds hidden sort keys to the source.
"""

from __future__ import annotations

from enum import Enum, auto

from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import CLOCKS, Expr, InList, Placeholder
from crescando.query.execute.analytic.terms import LIST_MAX
from crescando.query.logical import plan, walk

_COLLECTING = {"array_agg", "string_agg", "group_concat"}
_POSITIONAL = {"row_number", "lag", "lead", "ntile"}
_WITHOUT_EFFECT = {*CLOCKS, *DRAWS, "unnest"}


class Need(Enum):
    """What the reader of a query needs of the order of its rows."""

    NOTHING = auto()
    SORTED = auto()
    KEYS = auto()
    """Hidden columns, by which the reader sorts."""


def is_ordered(query: plan.Query) -> bool:
    """Return whether the rows of a query have a defined order."""
    pipeline = query.pipeline
    if pipeline.sort or isinstance(pipeline.source, plan.Values):
        return True
    if pipeline.project:
        return _has_ordered_input(query) and passes_order(query)
    return isinstance(pipeline.source, plan.SubqueryScan) and is_ordered(pipeline.source.query)


def _has_ordered_input(query: plan.Query) -> bool:
    first, *others = walk.leaves(query.root)
    if isinstance(first, plan.OneRow):
        return "unnest" in invocations(query)
    is_nested_loop = all(map(walk.is_dependent, others))
    if isinstance(first, plan.Series):
        return is_nested_loop
    if not isinstance(first, plan.SubqueryScan) or (first.common and first.common.is_recursive):
        return False
    return bool(first.query.pipeline.sort) or (is_nested_loop and is_ordered(first.query))


def invocations(query: plan.Query) -> set[str]:
    """Return the names of the invocations in a query's own clauses."""
    return {each.name for each in query.operands if isinstance(each, plan.Invocation)}


def passes_order(query: plan.Query) -> bool:
    """Return whether a query returns its rows in the order of its input."""
    if query.pipeline.sort or query.pipeline.distinct or query.pipeline.aggregate:
        return False
    # An aggregate in a subquery can belong to this query, and then groups it.
    for subquery in query.subqueries:
        if subquery.query.outer and any(map(_has_outer_aggregate, walk.queries(subquery.query))):
            return False
    return not any(x.window and (x.window.partition or x.window.order) for x in query.pipeline.calls)


def _has_outer_aggregate(query: plan.Query) -> bool:
    return any(_belongs_outside(each, query) for each in query.operands if isinstance(each, plan.Aggregation))


def _belongs_outside(call: plan.Aggregation, query: plan.Query) -> bool:
    fields = walk.fields(plan.arguments(call))
    return bool(fields) and fields <= walk.fields(query.outer)


def sensitive_calls(query: plan.Query) -> list[plan.Aggregation]:
    """Return the aggregates and window functions whose result depends on the order of the input."""
    calls = query.pipeline.calls
    if not query.pipeline.aggregate:
        return [x for x in calls if x.name in _POSITIONAL and x.window and not x.window.order]
    collecting = (x for x in calls if x.name in _COLLECTING and not (x.window or x.order or x.is_distinct))
    return [each for each in collecting if not _belongs_outside(each, query)]


def input_need(query: plan.Query, need: Need) -> Need:
    """Return what a query needs of its input, given what its reader needs."""
    if not _has_ordered_input(query):
        return Need.NOTHING
    is_observed = (need is not Need.NOTHING or query.pipeline.limit) and passes_order(query)
    if not (is_observed or sensitive_calls(query)):
        return Need.NOTHING
    limit = query.pipeline.limit
    if limit and limit.count is not None and not invocations(query) <= _WITHOUT_EFFECT:
        return Need.SORTED  # A sort would also make these calls for the rows beyond the limit.
    return Need.KEYS if _runs_as_join(query) else Need.SORTED


def _runs_as_join(query: plan.Query) -> bool:
    if query.outer or isinstance(query.pipeline.source, plan.Join):
        return True
    if isinstance(query.pipeline.source, plan.OneRow):
        return False
    return bool(query.subqueries) or any(map(_may_have_long_list, query.terms()))


def _may_have_long_list(term: Expr) -> bool:
    if isinstance(term, InList) and (isinstance(term.values, Placeholder) or len(term.values) > LIST_MAX):
        return True
    return any(map(_may_have_long_list, term.children()))
