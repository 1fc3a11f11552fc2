"""Why a query cannot take a path, whatever its parameters. Each function returns a reason, or None."""

from decimal import Decimal

from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import CLOCKS, Literal
from crescando.query.logical import plan, walk
from crescando.query.logical.features import ORDINARY_SELECT, SET_OPERATIONS, Feature, features
from crescando.sql.information_schema import is_system_table

_REPEATABLE = {*CLOCKS, *DRAWS, "unnest"}
"""The invocations that have no effect, so that a query can start again after its cut has failed."""

_SIMPLIFIABLE = ORDINARY_SELECT | SET_OPERATIONS | {Feature.VALUES, Feature.INFERRED_GROUPS}
"""What a typed plan can have at any depth, since the rules move conditions and columns between queries."""

_WRITTEN_NAMES = {"first_mode": "mode()", "array_agg": "array_agg() or an aggregate of JSON"}
"""What users write for the aggregates that a translation introduces."""


def obstacle_to_cut(root: plan.Query) -> str | None:
    """Return why neither the typed rules nor the cutter can take a plan."""
    if not (tables := walk.scans(root)):
        return "it reads no stored table"
    if any(each.is_served or each.rows or is_system_table(each.schema) for each in tables):
        return "it reads a system table"
    for call in walk.invocations(root):
        is_stable_routine = call.name == "routine" and call.routine and not call.routine.is_volatile
        if call.name not in _REPEATABLE and not is_stable_routine:
            return f"it calls {call.routine.name if call.routine else call.name}()"
    for query in walk.queries(root):
        if others := features(query) - _SIMPLIFIABLE:
            return f"no rewrite accepts its {min(others).name.lower().replace('_', ' ')}"
    return None


def obstacle_to_read(query: plan.Query) -> str | None:
    """Return why a query is neither one read of a table nor a SELECT of constants."""
    if isinstance(query.pipeline.source, plan.Join):
        return "it has a join"
    if query.subqueries:
        return "it has a subquery in an expression"
    if reason := obstacle_to_storage(query):
        return reason
    if isinstance(query.pipeline.source, plan.SubqueryScan):
        return "it has a subquery in FROM that cannot be merged"
    for call in query.pipeline.calls:  # A plug-in engine may lack these, and a read has no fallback.
        if call.within or (call.is_distinct and call.signature.method == "sum"):
            return "it has a percentile, or a sum or mean of distinct values"
        if call.signature.is_statistic:
            return f"it has {call.name}()"
    return None


def obstacle_to_storage(root: plan.Query) -> str | None:
    """Return an operator or a call at any depth that neither a read nor a shared join has."""
    return next(filter(None, map(_own_obstacle, walk.queries(root))), None)


def _own_obstacle(query: plan.Query) -> str | None:
    pipeline = query.pipeline
    if not pipeline.project:
        return "it has a set operation, VALUES or clauses outside parentheses"
    if pipeline.window_filter or (pipeline.distinct and pipeline.distinct.keys):
        return "it filters by a window function, or has DISTINCT ON"
    # Nothing but DuckDB's path would report a type error in an unused WITH query.
    if any(x.is_recursive or x.is_materialized or not x.is_used for x in walk.common_tables(query)):
        return "a WITH query is recursive, materialized or unused"
    if pipeline.aggregate and pipeline.aggregate.sets and not _only_lists_keys(pipeline.aggregate):
        return "it has grouping sets"
    if pipeline.limit and walk.queries_in(pipeline.limit.terms()):
        return "LIMIT or OFFSET has a subquery"
    has_one_row = isinstance(pipeline.source, plan.OneRow) and not pipeline.row_filter
    reasons = [_unreadable(each) for each in walk.leaves(pipeline.source)]
    reasons += [_unsupported(x, has_one_row) for x in query.operands if type(x) is not plan.Field]
    return next(filter(None, reasons), None)


def _only_lists_keys(groups: plan.GroupBy) -> bool:
    is_nested = any(isinstance(item, plan.GroupingSet) for each in groups.sets for item in each.items)
    return bool(groups.terms()) and not is_nested and all(each.kind == "tuple" for each in groups.sets)


def _unreadable(item: plan.Leaf) -> str | None:
    if isinstance(item, plan.Scan | plan.SubqueryScan) and item.n_aliases:
        return "an alias in FROM renames columns"
    if isinstance(item, plan.SubqueryScan):
        return "a subquery of FROM is lateral or correlated" if item.is_lateral or item.query.outer else None
    if isinstance(item, plan.OneRow) or (isinstance(item, plan.Scan) and not (item.is_served or item.rows)):
        return None
    return "an item of FROM is not a stored table or a subquery"


def _unsupported(operand: plan.Operand, has_one_row: bool) -> str | None:
    match operand:
        case plan.Aggregation(window=None) if operand.signature.in_storage:
            if operand.order or operand.ignores_nulls:
                return f"{operand.name}() has ORDER BY or IGNORE NULLS"
            if operand.within and fraction_of(operand) is None:
                return "a percentile's fraction is not a literal between 0 and 1"
        case plan.Aggregation(window=None) if operand.signature.is_statistic:
            if operand.is_distinct or operand.order or operand.ignores_nulls:
                return f"{operand.name}() has DISTINCT, ORDER BY or IGNORE NULLS"
        case plan.Invocation(name) if name in CLOCKS or (name in DRAWS and has_one_row):
            return None
        case plan.Aggregation(window=None) | plan.Invocation():
            return f"storage does not compute {_WRITTEN_NAMES.get(operand.name, operand.name + '()')}"
        case plan.Aggregation():
            return f"it has the window function {operand.name}()"
    return None


def fraction_of(percentile: plan.Aggregation) -> float | None:
    """Return the fraction of a percentile that storage can compute."""
    match percentile.arguments[1]:
        case Literal(value=int() | float() | Decimal() as value) if not percentile.is_distinct:
            if type(value) is not bool and 0 <= float(value) <= 1:
                return float(value)
    return None
