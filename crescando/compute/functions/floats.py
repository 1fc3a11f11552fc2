"""PostgreSQL's arithmetic and casts of floats, in which overflow and underflow to zero are errors.

The operators have the names of its functions, so that it can read the definition of a check or view.
"""

import math
import operator
from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from crescando.catalog.datatypes.elements import from_string
from crescando.catalog.datatypes.floats import float4_text, float8_text, parse_float
from crescando.compute.expressions.arithmetic import Checked
from crescando.compute.expressions.arrow_strings import ARROW_ROWS_MIN, from_arrow
from crescando.compute.expressions.joining import value_of
from crescando.compute.expressions.slices import Incomplete, read_numbers
from crescando.compute.expressions.values import Value, errors_where, merge_errors
from crescando.compute.functions.registry import define
from crescando.compute.functions.vectors import Computed
from crescando.compute.guard import claim
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

_PRINTED_BYTES = 24
_INT64_END = float(1 << 63)
DUCKDB_FAILURE = f"error('{Cause.FLOAT_RANGE.message}')"


def _define_operator(name: str, symbol: str, apply: Callable[[Any, Any], Any]) -> None:
    can_underflow, divides = symbol in "*/", symbol == "/"

    def is_out_of_range(a: Any, b: Any, result: Any) -> Any:
        is_lost = (abs(result) == math.inf) | ((result == 0) & can_underflow)
        return is_lost & (a != 0) & (b != 0) & (abs(a) < math.inf) & (abs(b) < math.inf)

    def scalar(a: float, b: float) -> float | Cause:
        if divides and not b:
            return Cause.DIVISION_BY_ZERO if a == a else a
        result: float = apply(a, b)
        return (
            result if 0 < abs(result) < math.inf or not is_out_of_range(a, b, result) else Cause.FLOAT_RANGE
        )

    def vector(left: Value, right: Value) -> Checked:
        a, b, flags = left.data, right.data, list[str]()
        # The processor's flags show whether any row can have failed, without a pass over the result.
        with np.errstate(all="ignore", over="call", under="call", call=lambda flag, _: flags.append(flag)):
            result = apply(a, b)
        error = errors_where(is_out_of_range(a, b, result), Cause.FLOAT_RANGE) if flags else None
        if divides and (is_zero := b == 0).any():
            error = merge_errors(error, errors_where(is_zero & (a == a), Cause.DIVISION_BY_ZERO))
        return result, error

    # A lambda evaluates each operand once, and keeps the SQL of nested operators linear in size.
    result = f"a {symbol} b"
    is_lost = f"(isinf({result}) OR {result} = 0)" if can_underflow else f"isinf({result})"
    body = (
        f"CASE {'WHEN isnan(a) THEN a + b ' * divides}"
        f"WHEN {is_lost} AND a <> 0 AND b <> 0 AND isfinite(a) AND isfinite(b) "
        f"THEN {DUCKDB_FAILURE} ELSE {result} END"
    )
    duckdb = f"invoke(lambda a, b: {body}, CAST({{}} AS DOUBLE), CAST({{}} AS DOUBLE))"
    define("mathematics", name, f"{name}: float8 float8 -> float8", vector=vector, duckdb=duckdb)(scalar)


_define_operator("float8pl", "+", operator.add)
_define_operator("float8mi", "-", operator.sub)
_define_operator("float8mul", "*", operator.mul)
_define_operator("float8div", "/", operator.truediv)

# The unary plus. As the argument of sum or avg, it selects their checked form; see `SUMS`.
define(
    "mathematics", "float8up", "float8up: float8 -> float8",
    can_fail=False, vector=lambda x: (x.data, None), duckdb="CAST({} AS DOUBLE)",
)(operator.pos)  # fmt: skip


@define(
    "mathematics",
    "dround",
    "dround: float8 -> float8",
    can_fail=False,
    vector=lambda x: (np.rint(x.data), None),
)
def _round(x: float) -> float:
    """Rounds to a whole number, with ties to even."""
    return float(np.rint(x))


def _signs(x: Value) -> Computed:
    return _sign(x.data), None


@define("mathematics", "dsign", "dsign: float8 -> float8", can_fail=False, vector=_signs)
def _sign(x: Any) -> Any:
    """-1, 0 or 1; 0 for NaN."""
    return 1.0 * (x > 0) - (x < 0)


def _integers(x: Value) -> Checked:
    fits = (x.data >= -_INT64_END) & (x.data < _INT64_END)
    return np.rint(np.where(fits, x.data, 0.0)).astype(np.int64), errors_where(~fits, Cause.OUT_OF_RANGE)


@define("mathematics", "dtoi8", "cast dtoi8: float8 -> int8", vector=_integers, duckdb="CAST({} AS BIGINT)")
def _integer(x: float) -> int | Cause:
    """Rounds to an integer, with ties to even."""
    return round(x) if -_INT64_END <= x < _INT64_END else Cause.OUT_OF_RANGE


def _reals(x: Any) -> Checked:
    with np.errstate(all="ignore"):
        result = x.astype(np.float32)
    return result, errors_where((np.isinf(result) | (result == 0)) & (result != x), Cause.FLOAT_RANGE)


_REAL = (
    "invoke(lambda a: CASE WHEN CAST(a AS REAL) = 0 AND a <> 0 "
    f"THEN {DUCKDB_FAILURE} ELSE CAST(a AS REAL) END, CAST({{}} AS DOUBLE))"
)


@define("mathematics", "dtof", "cast dtof: float8 -> float4", vector=lambda x: _reals(x.data), duckdb=_REAL)
def _real(x: float) -> float | Cause:
    """Rounds to single precision."""
    result, error = _reals(np.float64(x))
    return float(result) if error is None else Cause.FLOAT_RANGE


def _positional(dtype: type[np.floating], end: float, x: Value) -> Computed | None:
    """Print the floats that need no exponent. Arrow finds the same shortest digits as PostgreSQL."""
    if len(x.data) < ARROW_ROWS_MIN:
        return None
    import pyarrow as pa

    with np.errstate(all="ignore"):
        floats = x.data.astype(dtype)
    is_positional = ((np.abs(floats) > 1e-4) | (floats == 0)) & (np.abs(floats) < end)
    claim(_PRINTED_BYTES * len(floats))
    strings = from_arrow(pa.array(floats).cast(pa.large_string()))
    return Incomplete(value_of(strings, DataType.STRING), ~is_positional)


define(
    "mathematics",
    "float8out",
    "cast: float8 -> text",
    can_fail=False,
    vector=partial(_positional, np.float64, 1e10),
)(float8_text)
define(
    "mathematics",
    "float4out",
    "cast: float4 -> text",
    can_fail=False,
    vector=partial(_positional, np.float32, 1e6),
)(lambda x: float4_text(float(_reals(np.float64(x))[0])))
define("mathematics", "float8in", "cast: text -> float8", vector=partial(read_numbers, DataType.FLOAT64))(
    lambda s: parse_float(s, is_real=False)
)
define("mathematics", "float4in", "cast: text -> float4")(lambda s: parse_float(s, is_real=True))
define("mathematics", "boolin", "cast: text -> bool")(lambda s: from_string(DataType.BOOL, s))
