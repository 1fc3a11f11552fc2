"""Aggregates of a read: ``table.aggregate(n=agg.count(), late=agg.avg("dep_delay"))``.

Every function takes a column name, an SQL expression or an `Expr`.
NULL is left out; over no rows, counts
are 0 and everything else is NULL. Integer sums are exact and fail beyond int64;
sums and averages of floats are rounded once.
"""

from __future__ import annotations

from crescando.client.binder.arguments import ExpressionLike, expression_of
from crescando.client.binder.template import AggregateCall
from crescando.client.expressions.expression import ColumnName


def count(value: ExpressionLike | None = None) -> AggregateCall:
    """Count the rows, or the values that are not NULL."""
    return AggregateCall("count", None) if value is None else _call("count", value)


def count_distinct(value: ExpressionLike) -> AggregateCall:
    """Count the different values that are not NULL."""
    return _call("count_distinct", value)


def sum(value: ExpressionLike) -> AggregateCall:
    """Add the values up."""
    return _call("sum", value)


def min(value: ExpressionLike) -> AggregateCall:
    """Give the least value."""
    return _call("min", value)


def max(value: ExpressionLike) -> AggregateCall:
    """Give the greatest value."""
    return _call("max", value)


def avg(value: ExpressionLike) -> AggregateCall:
    """Give the arithmetic mean, a float."""
    return _call("avg", value)


def _call(function: str, value: ExpressionLike) -> AggregateCall:
    if isinstance(value, str):
        return AggregateCall(function, ColumnName(value), value)
    return AggregateCall(function, expression_of(value))
