"""Names the operators and calls of one query, so that a rule can list those that it accepts.

A rule applies only if `has_only` holds for its list. Whatever this module does not recognize is
`Feature.UNKNOWN_OPERATOR`, which no rule lists, so a new operator disables each rule until it is listed.
"""

from collections.abc import Set
from enum import IntEnum, auto

from crescando.query.logical import plan, walk
from crescando.query.logical.volatility import is_volatile_call


class Feature(IntEnum):
    """An operator or a call, distinguished as finely as the rules need."""

    NO_TABLE = auto()
    TABLE = auto()
    SERIES = auto()
    SUBQUERY_SCAN = auto()
    """Of a subquery or a view."""
    SHARED_SCAN = auto()
    """Of a WITH query, which can have other readers."""
    RECURSIVE_SCAN = auto()
    """Of a recursive query. Within its step, the rows are those of the previous iteration."""
    JOIN = auto()
    VALUES = auto()
    UNION_ALL = auto()
    SET_OPERATION = auto()
    """Any other than UNION ALL."""

    ROW_FILTER = auto()
    TOTAL = auto()
    """Aggregates without GROUP BY, which return a row even for an empty input."""
    GROUPS = auto()
    INFERRED_GROUPS = auto()
    GROUPING_SETS = auto()
    """They replace keys with NULL, and can return a row for an empty input."""
    CONSTANT_GROUPING_SETS = auto()
    """Sets with a constant key. Only its alias distinguishes it from an equal constant."""
    CORRELATED_GROUPING_SETS = auto()
    """Sets that replace a column of an enclosing query with NULL."""
    GROUP_FILTER = auto()
    WINDOW = auto()
    WINDOW_FILTER = auto()
    SELECT_LIST = auto()
    DISTINCT = auto()
    DISTINCT_ON = auto()
    SORT = auto()
    LIMIT = auto()
    COMPUTED_LIMIT = auto()
    """LIMIT or OFFSET with more than an expression of constants."""
    WITH = auto()

    SUBQUERY = auto()
    """In an expression."""
    STABLE_CALL = auto()
    VOLATILE_CALL = auto()
    SET_RETURNING_CALL = auto()
    """It turns one row into any number of rows, including none."""

    UNKNOWN_OPERATOR = auto()


PROJECTION = frozenset(
    {
        Feature.NO_TABLE,
        Feature.TABLE,
        Feature.SERIES,
        Feature.SUBQUERY_SCAN,
        Feature.SHARED_SCAN,
        Feature.RECURSIVE_SCAN,
        Feature.JOIN,
        Feature.SELECT_LIST,
        Feature.SUBQUERY,
        Feature.STABLE_CALL,
    }
)
"""A query with only these computes one row from each row of its FROM clause."""

SELECTION = PROJECTION | {Feature.ROW_FILTER}
"""A query with only these computes at most one row from each."""

PLAIN_GROUPS = frozenset({Feature.TOTAL, Feature.GROUPS, Feature.GROUP_FILTER})
WINDOWS = frozenset({Feature.WINDOW, Feature.WINDOW_FILTER})
DISTINCTS = frozenset({Feature.DISTINCT, Feature.DISTINCT_ON})
LIMITS = frozenset({Feature.LIMIT, Feature.COMPUTED_LIMIT})
SET_OPERATIONS = frozenset({Feature.UNION_ALL, Feature.SET_OPERATION})

PLAIN_SELECT = SELECTION | PLAIN_GROUPS | WINDOWS | DISTINCTS | {Feature.SORT, Feature.LIMIT, Feature.WITH}
"""A SELECT with only these passes on its input's values unchanged, and repeats no row."""

ORDINARY_SELECT = PLAIN_SELECT | {
    Feature.GROUPING_SETS,
    Feature.CONSTANT_GROUPING_SETS,
    Feature.COMPUTED_LIMIT,
    Feature.VOLATILE_CALL,
    Feature.SET_RETURNING_CALL,
}
"""For the rules that rewrite only FROM and WHERE. The other clauses depend on just the resulting rows."""

_BY_TYPE = {
    plan.OneRow: Feature.NO_TABLE,
    plan.Scan: Feature.TABLE,
    plan.Series: Feature.SERIES,
    plan.Join: Feature.JOIN,
    plan.Values: Feature.VALUES,
    plan.Window: Feature.WINDOW,
    plan.Project: Feature.SELECT_LIST,
    plan.SortBy: Feature.SORT,
    plan.With: Feature.WITH,
}

_COLUMNS = plan.Field, plan.Output, plan.Aggregation
"""The operands that an operator defines."""


def features(query: plan.Query) -> set[Feature]:
    """Return those of a query itself, without those of the queries that it reads."""
    found = set(map(feature_of, query.operators))
    found.update([_of_operand(each) for each in query.operands if type(each) not in _COLUMNS])
    return found


def has_only(query: plan.Query, accepted: Set[Feature]) -> bool:
    """Return whether all `features` of a query are among some."""
    return features(query) <= accepted


def has_only_at_any_depth(root: plan.Query, accepted: Set[Feature]) -> bool:
    """Like `has_only`, also for the queries that it reads or defines."""
    return all(has_only(each, accepted) for each in walk.queries(root))


def feature_of(operator: plan.Operator) -> Feature:
    """Classify one operator."""
    if type(operator) in _BY_TYPE:
        return _BY_TYPE[type(operator)]
    match operator:
        case plan.SubqueryScan(common=plan.CommonTable() as table):
            return Feature.RECURSIVE_SCAN if table.is_recursive else Feature.SHARED_SCAN
        case plan.SubqueryScan():
            return Feature.SUBQUERY_SCAN
        case plan.SetOperation():
            return Feature.UNION_ALL if set(operator.operators) == {"UNION ALL"} else Feature.SET_OPERATION
        case plan.Filter(input=plan.GroupBy()):
            return Feature.GROUP_FILTER
        case plan.Filter(input=plan.Window()):
            return Feature.WINDOW_FILTER
        case plan.Filter():
            return Feature.ROW_FILTER
        case plan.GroupBy():
            return _of_groups(operator)
        case plan.Distinct():
            return Feature.DISTINCT_ON if operator.keys else Feature.DISTINCT
        case plan.Limit():
            return Feature.COMPUTED_LIMIT if plan.operands(operator.terms()) else Feature.LIMIT
    return Feature.UNKNOWN_OPERATOR


def _of_groups(groups: plan.GroupBy) -> Feature:
    if groups.infers_keys:
        return Feature.INFERRED_GROUPS
    if not groups.sets:
        return Feature.GROUPS if groups.keys else Feature.TOTAL
    keys = plan.group_keys(groups.sets)
    if not walk.fields(keys).issubset(groups.columns()):
        return Feature.CORRELATED_GROUPING_SETS
    if all(walk.fields([key]) for key in keys):
        return Feature.GROUPING_SETS
    return Feature.CONSTANT_GROUPING_SETS


def _of_operand(operand: plan.Operand) -> Feature:
    match operand:
        case plan.Subquery():
            return Feature.SUBQUERY
        case plan.Invocation("unnest"):
            return Feature.SET_RETURNING_CALL
        case plan.Invocation() if is_volatile_call(operand):
            return Feature.VOLATILE_CALL
        case plan.Invocation() if operand.routine or walk.is_clock(operand):
            return Feature.STABLE_CALL
    return Feature.UNKNOWN_OPERATOR
