"""Recognizes the queries that return the same rows under every plan, and so can be evaluated twice.

``SELECT id, price FROM sales LIMIT 1`` is not one of them: a read of only its prices may choose another row.
"""

from crescando.expressions.expression import identity_of
from crescando.query.logical import plan, walk
from crescando.query.logical.features import PLAIN_GROUPS, SELECTION, SET_OPERATIONS, Feature, has_only

_ACCEPTED = (
    SELECTION
    | PLAIN_GROUPS
    | SET_OPERATIONS
    | {
        Feature.VALUES,
        Feature.INFERRED_GROUPS,
        Feature.GROUPING_SETS,
        Feature.DISTINCT,
        Feature.SORT,
        Feature.WITH,
        Feature.SET_RETURNING_CALL,
    }
)

_ACCEPTED_WITHOUT_TIES = _ACCEPTED | {Feature.LIMIT, Feature.DISTINCT_ON}


def is_deterministic(root: plan.Query) -> bool:
    """Return whether the state of the tables is known to determine the rows of a query."""
    for query in walk.queries(root):
        if not has_only(query, _ACCEPTED_WITHOUT_TIES if _has_total_order(query) else _ACCEPTED):
            return False
        if not all(each.signature.ignores_order for each in query.pipeline.calls):
            return False
    return True


def _has_total_order(query: plan.Query) -> bool:
    """Return whether a SELECT is sorted by all its outputs, or by the key of its only table."""
    pipeline, table = query.pipeline, query.pipeline.source
    if not (pipeline.sort and pipeline.project):
        return False
    keys = list(map(walk.without_aliases, pipeline.sort.terms()))
    outputs = [walk.without_aliases(each.term) for each in pipeline.outputs]
    if set(map(identity_of, outputs)) <= set(map(identity_of, keys)):
        return True
    if not (isinstance(table, plan.Scan) and has_only(query, SELECTION | {Feature.SORT, Feature.LIMIT})):
        return False
    fields = set(map(walk.as_field, keys))
    names = {name for field, name in zip(table.fields, table.names, strict=True) if field in fields}
    return bool(table.schema.unique_key) and names.issuperset(table.schema.unique_key)
