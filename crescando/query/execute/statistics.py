"""Expresses variances, covariances and regressions in exact sums, which storage computes and merges.

The results follow PostgreSQL's definitions. See `compute.functions.moments` for their accuracy.
"""

from collections.abc import Callable, Sequence

from crescando.expressions.expression import Expr, Literal, call, connect
from crescando.schema import DataType

_NULL = Literal(None).engine_cast(DataType.FLOAT64)


def statistic(
    name: str, arguments: Sequence[Expr], condition: Expr | None, aggregate: Callable[[str, Expr], Expr]
) -> Expr:
    """Return a function of ``(x)`` or ``(y, x)`` over the rows that satisfy a FILTER `condition`."""
    if condition is not None:
        arguments = [call("case", condition, each, _NULL) for each in arguments]
    is_complete = connect("and", *(~each.is_null() for each in arguments))
    # Unlike a cast, CASE converts only numbers to floats. `programs.floats` recognizes this form.
    values = [call("case", is_complete, each, _NULL) for each in arguments]
    y, x = values[0], values[-1]
    count = aggregate("count", x)

    def comoment(a: Expr, b: Expr) -> Expr:
        sums: list[Expr] = []
        for term in a, b, a * b, call("product_error", a, b):
            function = "checked_sum" if term is a or term is b else "sum"
            sums += aggregate(function, term), aggregate("sum_remainder", term)
        return call("comoment", count, *sums)

    xx, xy, yy = comoment(x, x), comoment(x, y), comoment(y, y)
    mean_x, mean_y = (_quotient(aggregate("checked_sum", each), count) for each in (x, y))
    correlation = call("correlation", xy, call("nullif", xx, 0), call("nullif", yy, 0))
    match name:
        case "var_pop" | "covar_pop":
            return _quotient(xy, count)
        case "var_samp" | "variance" | "covar_samp":
            return _quotient(xy, count - 1)
        case "stddev_pop":
            return call("sqrt", _quotient(xx, count))
        case "stddev_samp" | "stddev":
            return call("sqrt", _quotient(xx, count - 1))
        case "corr":
            return correlation
        case "regr_r2":
            return call("case", xx == 0, None, yy == 0, 1.0, correlation * correlation)
        case "regr_slope":
            return _quotient(xy, xx)
        case "regr_intercept":
            return mean_y - mean_x * _quotient(xy, xx)
    parts = {"count": count, "avgx": mean_x, "avgy": mean_y, "sxx": xx, "sxy": xy, "syy": yy}
    return parts[name.removeprefix("regr_")]


def _quotient(dividend: Expr, divisor: Expr) -> Expr:
    return call("truediv", dividend, call("nullif", divisor, 0))
