"""Aggregate functions: ``table.aggregate(n=agg.count(), late=agg.avg("dep_delay"))``.

Each takes a column name, an SQL expression or an `Expr`, and ignores NULLs. Over zero rows, counts are 0
and all other aggregates are NULL. Integer sums are exact and fail if they overflow int64; sums and
averages of floats are rounded only once.
"""

from crescando.expressions.binder.arguments import ExpressionLike, expression_of
from crescando.expressions.binder.template import AggregateCall
from crescando.expressions.expression import ColumnName


def count(value: ExpressionLike | None = None) -> AggregateCall:
    """Count all rows, or the rows in which `value` is not NULL."""
    return AggregateCall("count", None) if value is None else _call("count", value)


def count_distinct(value: ExpressionLike) -> AggregateCall:
    """Count the distinct non-NULL values."""
    return _call("count_distinct", value)


def sum(value: ExpressionLike) -> AggregateCall:
    """Return the sum of the values."""
    return _call("sum", value)


def min(value: ExpressionLike) -> AggregateCall:
    """Return the smallest value."""
    return _call("min", value)


def max(value: ExpressionLike) -> AggregateCall:
    """Return the largest value."""
    return _call("max", value)


def avg(value: ExpressionLike) -> AggregateCall:
    """Return the arithmetic mean as a float."""
    return _call("avg", value)


def _call(function: str, value: ExpressionLike) -> AggregateCall:
    if isinstance(value, str):
        return AggregateCall(function, ColumnName(value), value)
    return AggregateCall(function, expression_of(value))
