"""Arithmetic, rounding and aggregates of ``numeric``, with PostgreSQL's scales.

A result whose rows share one scale is a `NUMERIC`, which the store computes in 18 or 38 digits as its
operands require. Any other is a `VARDECIMAL`.
"""

from crescando.schema import DIGITS_MAX
from crescando.sql.postgres.rules import Call
from crescando.sql.postgres.types import INT2, INT4, INT8, NUMERIC, VARDECIMAL, Type
from crescando.sql.postgres.values import Value, cast, converted
from crescando.sql.tree import Node, binary, function, literal

VARIANCES = ("stddev", "stddev_pop", "stddev_samp", "variance", "var_pop", "var_samp")

_SUM_DIGITS = 9
"""The digits that a sum may need beyond those of its terms."""

_FACTOR_DIGITS_MAX, _TERM_DIGITS_MAX = 19, 38 - _SUM_DIGITS
"""With a larger declared precision, 38 digits might not hold a product or a sum."""


def _widened(x: Value, digits_max: int) -> Value:
    if x.type.is_vardecimal or x.type.length > digits_max:
        return converted(x, VARDECIMAL)
    return Value(function("widen", x.node), NUMERIC)


def arithmetic(a: Value, symbol: str, b: Value) -> Value:
    """Bind ``+``, ``-``, ``*``, ``/`` or ``%`` on integers and numerics, with a numeric result."""
    digits_max = _FACTOR_DIGITS_MAX if symbol == "*" else _TERM_DIGITS_MAX
    if b.type.is_vardecimal or b.type.length > digits_max:
        b = converted(b, VARDECIMAL)
    else:
        a = _widened(a, digits_max)
    kind = VARDECIMAL if symbol == "/" or VARDECIMAL in (a.type, b.type) else NUMERIC
    return Value(binary(a.node, symbol, b.node), kind)


def rounded(name: str, x: Value, places: Value | None = None) -> Value:
    """Bind ``round``, ``trunc``, ``floor``, ``ceil`` or ``sign``."""
    nodes = [x.node, places.node] if places else [x.node]
    if 0 < x.type.length < DIGITS_MAX:
        n = places.constant() if places else 0
        if n is not None and 0 <= n < DIGITS_MAX - (x.type.length - x.type.scale):
            node = x.node if name == "round" else function(name, *nodes)
            return Value(cast(node, Type("numeric", DIGITS_MAX, n)).node, NUMERIC)
    return Value(function(f"numeric_{name}", *nodes), VARDECIMAL)


def aggregated(name: str, x: Value, call: Call) -> Value:
    """Bind ``sum``, ``avg`` or one of `VARIANCES` on integers or numerics."""
    if name in VARIANCES:
        return _variance(name, x, call)
    if name == "sum" and x.type.is_integer and x.type != INT8:
        return Value(call(name, [x]), INT8)
    if name == "sum" and 0 < x.type.length <= DIGITS_MAX - _SUM_DIGITS:
        return Value(call(name, [x]), NUMERIC)
    x = _widened(x, _TERM_DIGITS_MAX)
    return Value(call(name, [x]), x.type if name == "sum" else VARDECIMAL)


def _variance(name: str, x: Value, call: Call) -> Value:
    count = call("count", [x])
    is_short = x.type in (INT2, INT4) or 0 < 2 * x.type.length <= _TERM_DIGITS_MAX + 1
    x = _widened(x, _TERM_DIGITS_MAX) if is_short else converted(x, VARDECIMAL)

    def squares(factor: Node) -> Node:
        return call("sum", [Value(function("widen", binary(x.node, "*", factor)), x.type)])

    if count.args.get("distinct"):  # The squares of x and -x must both count.
        above, below = (squares(function(each, x.node, literal(0))) for each in ("greatest", "least"))
        total = binary(above, "+", below)
    else:
        total = squares(x.node)
    sums = (cast(each, VARDECIMAL).node for each in (call("sum", [x]), total))
    options = literal(not name.endswith("pop")), literal(name.startswith("stddev"))
    return Value(function("numeric_variance", count, *sums, *options), VARDECIMAL)
