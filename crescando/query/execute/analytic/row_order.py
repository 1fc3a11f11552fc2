"""Decides where a program must sort, to keep an order of rows that the query only implies.

DuckDB runs subqueries as joins, which lose that order (see `logical.row_order`). There, `compiler` adds
hidden sort keys to the source.
"""

from enum import Enum, auto

from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import CLOCKS, Expr, InList, Placeholder
from crescando.query.execute.analytic.terms import LIST_MAX
from crescando.query.logical import plan
from crescando.query.logical.row_order import has_ordered_input, passes_order, sensitive_calls

_WITHOUT_EFFECT = {*CLOCKS, *DRAWS, "unnest"}


class Need(Enum):
    """What the reader of a query needs of the order of its rows."""

    NOTHING = auto()
    SORTED = auto()
    KEYS = auto()
    """Hidden columns, by which the reader sorts."""


def input_need(query: plan.Query, need: Need) -> Need:
    """Return what a query needs of its input, given what its reader needs."""
    if not has_ordered_input(query):
        return Need.NOTHING
    is_observed = (need is not Need.NOTHING or query.pipeline.limit) and passes_order(query)
    if not (is_observed or sensitive_calls(query)):
        return Need.NOTHING
    limit = query.pipeline.limit
    invocations = {each.name for each in query.operands if isinstance(each, plan.Invocation)}
    if limit and limit.count is not None and not invocations <= _WITHOUT_EFFECT:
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
