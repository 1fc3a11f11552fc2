"""Recognizes the queries whose aggregates and window functions are all in their usual places.

DuckDB reports the misplaced ones, so a rewrite must not remove them. It must not move an aggregate of an
enclosing query either.
"""

from collections.abc import Container, Iterable

from crescando.expressions.expression import Expr, identity_of
from crescando.query.logical import plan, walk


def belongs_outside(call: plan.Aggregation, query: plan.Query) -> bool:
    """Return whether an aggregate uses only outer columns, which makes it one of an enclosing query."""
    fields = walk.fields(plan.arguments(call))
    return bool(fields) and fields <= walk.fields(query.outer)


def has_outer_aggregate(query: plan.Query) -> bool:
    """Return whether a query or one of its correlated subqueries has a call that `belongs_outside`."""
    found = [query]
    for each in found:  # Several references can lead to one subquery, so recursion would be exponential.
        if each.outer and any(belongs_outside(x, each) for x in _calls_of(each) if not x.window):
            return True
        found += (x for x in dict.fromkeys(walk.children(each)) if x.outer and x not in found)
    return False


def returns_sets(query: plan.Query) -> bool:
    """Return whether a query's own clauses have a set-returning call."""
    return any(isinstance(each, plan.Invocation) and each.name == "unnest" for each in query.operands)


def is_regular(query: plan.Query) -> bool:
    """Return whether a query is known to use aggregates, windows and DISTINCT as the standard allows."""
    pipeline = query.pipeline
    if pipeline.distinct and pipeline.sort and not pipeline.distinct.keys:
        shown = {identity_of(walk.without_aliases(each.term)) for each in pipeline.outputs}
        if not all(_depends_on(key, shown, (), has_groups=False) for key in pipeline.sort.terms()):
            return False
    return has_regular_calls(query)


def has_regular_calls(query: plan.Query) -> bool:
    """Like `is_regular`, but DISTINCT can be sorted by other columns, as after storage has computed a key."""
    pipeline = query.pipeline
    if query.negative_position or has_outer_aggregate(query):
        return False
    groups, calls = pipeline.aggregate, _calls_of(query)
    if not (groups or calls):
        return True
    rows = groups or pipeline.row_filter or pipeline.source
    if _calls(term for each in plan.operators(rows) for term in each.terms()):
        return False
    for call in calls:
        if any(each.window or not call.window for each in _calls(plan.arguments(call))):
            return False
    if any(each.window for each in _calls(walk.tests_of(pipeline.group_filter))):
        return False
    return groups is None or is_grouped_properly(query, groups)


def is_grouped_properly(query: plan.Query, groups: plan.GroupBy) -> bool:
    """Return whether each expression above the groups has one value per group."""
    keys = {identity_of(walk.without_aliases(each)) for each in groups.terms()}
    operators, outer = query.operators, walk.fields(query.outer)
    above = (term for each in operators[operators.index(groups) + 1 :] for term in each.terms())
    return not groups.infers_keys and all(_depends_on(x, keys, outer, has_groups=True) for x in above)


def _calls_of(query: plan.Query) -> list[plan.Aggregation]:
    return [each for each in query.operands if type(each) is plan.Aggregation]


def _calls(terms: Iterable[Expr]) -> list[plan.Aggregation]:
    return [each for each in plan.operands(terms) if isinstance(each, plan.Aggregation)]


def _depends_on(term: Expr, keys: Container[str], outer: Container[plan.Field], *, has_groups: bool) -> bool:
    def holds(part: Expr) -> bool:
        return _depends_on(part, keys, outer, has_groups=has_groups)

    if not isinstance(term, plan.Reference):
        return all(map(holds, term.children())) or identity_of(term) in keys
    match term.target:
        case plan.Field():
            return term.target in outer or identity_of(term) in keys
        case plan.Output() if not has_groups:
            return True
        case plan.Aggregation(window=None):
            return has_groups or identity_of(term) in keys
    return all(map(holds, plan.arguments(term.target)))
