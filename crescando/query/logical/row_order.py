"""Finds the order of rows that a query only implies.

PostgreSQL passes on the rows of an array, a series, VALUES or a sorted subquery in their order.
"""

from crescando.query.logical import plan, walk
from crescando.query.logical.regularity import belongs_outside, has_outer_aggregate, returns_sets


def is_ordered(query: plan.Query) -> bool:
    """Return whether the rows of a query have a defined order."""
    pipeline = query.pipeline
    if pipeline.sort or isinstance(pipeline.source, plan.Values):
        return True
    if pipeline.project:
        return has_ordered_input(query) and passes_order(query)
    return isinstance(pipeline.source, plan.SubqueryScan) and is_ordered(pipeline.source.query)


def has_ordered_input(query: plan.Query) -> bool:
    """Return whether the rows of a query's FROM clause have a defined order."""
    first, *others = walk.leaves(query.root)
    if isinstance(first, plan.OneRow):
        return returns_sets(query)
    is_nested_loop = all(map(walk.is_dependent, others))
    if isinstance(first, plan.Series):
        return is_nested_loop
    if not isinstance(first, plan.SubqueryScan) or (first.common and first.common.is_recursive):
        return False
    return bool(first.query.pipeline.sort) or (is_nested_loop and is_ordered(first.query))


def passes_order(query: plan.Query) -> bool:
    """Return whether a query returns its rows in the order of its input."""
    if query.pipeline.sort or query.pipeline.distinct or query.pipeline.aggregate:
        return False
    # An aggregate in a subquery can belong to this query, and then groups it.
    for subquery in query.subqueries:
        if subquery.query.outer and has_outer_aggregate(subquery.query):
            return False
    return not any(x.window and (x.window.partition or x.window.order) for x in query.pipeline.calls)


def sensitive_calls(query: plan.Query) -> list[plan.Aggregation]:
    """Return the aggregates and window functions whose result depends on the order of the input."""
    calls = query.pipeline.calls
    if not query.pipeline.aggregate:
        return [x for x in calls if x.signature.is_positional and x.window and not x.window.order]
    lists = (x for x in calls if x.signature.method == "list" and not (x.window or x.order or x.is_distinct))
    return [each for each in lists if not belongs_outside(each, query)]
