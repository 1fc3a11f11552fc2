"""Numeric functions. Except for ``sqrt`` and ``power``, they are exact on integers and decimals."""

import math
import operator
from collections.abc import Callable
from decimal import ROUND_HALF_UP, Context, Decimal
from fractions import Fraction
from typing import Any

import numpy as np

from crescando.compute.expressions import arithmetic, decimals
from crescando.compute.expressions.power import power
from crescando.compute.functions.registry import Function, Overload, register, takes
from crescando.compute.functions.stored import checked, exact_number, half_away, is_nan
from crescando.compute.statement.functions import Cause, Types, type_error, unary_number
from crescando.schema import DIGITS_MAX, DataType

FLOAT, INTEGER = DataType.FLOAT64, DataType.INT32

_PLACES_MAX = 400
"""More decimal digits, on either side of the point, than affect the rounding of a float64."""

_CONTEXT = Context(prec=3 * _PLACES_MAX, rounding=ROUND_HALF_UP)

_SAME_TYPE = takes(FLOAT, returns=FLOAT) + takes(INTEGER, returns=INTEGER)
_OF_INTEGERS = takes(INTEGER, INTEGER, returns=INTEGER)
_WITH_PLACES = [x for kind in (FLOAT, INTEGER) for x in takes(kind, INTEGER, returns=kind, optional=1)]


def _whole_type(op: str, types: Types) -> DataType:
    found = unary_number(op, types)
    return DataType.decimal(DIGITS_MAX) if found.is_decimal else found


def _rounded_type(op: str, types: Types) -> DataType:
    if len(types) == 2 and not types[1].is_integer:
        raise type_error(op, types, "a number and an integer digit count")
    found = unary_number(op, types)
    return DataType.decimal(DIGITS_MAX, found.scale) if found.is_decimal else found


def _floor(types: Types, value: Any) -> Any:
    if isinstance(value, float):
        return float(math.floor(value)) if math.isfinite(value) else value
    return value // 10 ** types[0].scale


def _ceil(types: Types, value: Any) -> Any:
    if isinstance(value, float):
        return math.copysign(math.ceil(value), value) if math.isfinite(value) else value
    return math.ceil(exact_number(value, types[0]))


def _round(types: Types, value: Any, digits: int = 0) -> Any:
    """Round ties away from zero; a float is judged by its exact binary value."""
    kind, digits = types[0], max(-_PLACES_MAX, min(_PLACES_MAX, digits))
    if kind.is_decimal:
        step = 10 ** max(kind.scale - digits, 0)
        units = half_away(Fraction(value, step)) * step
        return units if abs(units) < 10**DIGITS_MAX else Cause.OVERFLOW
    if digits >= 0 if kind.is_integer else not math.isfinite(value):
        return value
    result = Decimal(value).quantize(Decimal(1).scaleb(-digits), context=_CONTEXT)
    if kind.is_float:
        return Cause.OVERFLOW if math.isinf(float(result)) else float(result)
    return checked(int(result), kind)


def _trunc(types: Types, value: Any, digits: int = 0) -> Any:
    if not math.isfinite(value):
        return value
    step = Fraction(10) ** (types[0].scale - max(-_PLACES_MAX, min(_PLACES_MAX, digits)))
    # A float is taken as it prints, so that 0.29 stays 0.29.
    result = math.trunc(Fraction(repr(value)) / step) * step
    return math.copysign(result, value) if types[0].is_float else int(result)


def _power(base: float, exponent: float) -> Any:
    data, error = power(np.array([base]), np.array([exponent]))
    return float(data[0]) if error is None else Cause(int(error[0]))


def _whole(on_decimals: Callable[..., Any], on_others: Callable[..., Any]) -> Callable[..., Any]:
    return lambda x: on_decimals(x) if x.type.is_decimal else on_others(x.data)


def _rounding(on_decimals: Callable[..., Any], on_others: Callable[..., Any]) -> Callable[..., Any]:
    return lambda x, n=None: (
        on_decimals(x, n and n.data) if x.type.is_decimal else on_others(x.data, n and n.data)
    )


# fmt: off
def _bitwise(name: str, apply: Callable[[Any, Any], Any], duckdb: str, *overloads: Overload) -> Function:
    return Function(
        f"bit{name}", "i, n", f"Bitwise {name.upper()}.", _OF_INTEGERS, apply, overloads=overloads,
        can_fail=False, vector=lambda i, n: (apply(i.data.astype(np.int64, copy=False), n.data), None),
        duckdb=duckdb.replace("{}", "CAST({} AS BIGINT)"),
    )


register(
    "numbers",
    Function(
        "abs", "x", "Absolute value.", _SAME_TYPE, lambda types, x: checked(abs(x), types[0]),
        is_generic=True, typing=unary_number, constant_types=(),
        vector=lambda x: arithmetic.absolute(x.data), duckdb="abs(CAST({} AS {type}))",
    ),
    Function(
        "floor", "x", "Rounds down to a whole number.", _SAME_TYPE, _floor,
        is_generic=True, typing=_whole_type, constant_types=(),
        vector=_whole(decimals.floor, arithmetic.floor),
    ),
    Function(
        "ceil", "x", "Rounds up to a whole number.", _SAME_TYPE, _ceil, names=("ceil", "ceiling"),
        is_generic=True, typing=_whole_type, constant_types=(), vector=_whole(decimals.ceil, arithmetic.ceil),
    ),
    Function(
        "round", "x[, n]",
        "Rounds to `n` decimal places (default 0, may be negative), ties away from zero. "
        "A float rounds by its binary value, so 2.675 gives 2.67, and its ties go to even without `n`.",
        _WITH_PLACES, _round, is_generic=True, typing=_rounded_type,
        vector=_rounding(decimals.round_half_away, arithmetic.round_half_away),
    ),
    Function(
        "trunc", "x[, n]",
        "Rounds toward zero. A float is truncated as it prints in float64: 0.29 stays 0.29 at two places.",
        _WITH_PLACES, _trunc, is_generic=True, typing=_rounded_type, constant_types=(None, DataType.INT64),
        vector=_rounding(decimals.truncate, arithmetic.truncate),
    ),
    Function(
        "sign", "x", "-1, 0 or 1.",
        takes(FLOAT, returns=FLOAT) + takes(INTEGER, returns=DataType.INT64),
        lambda _, x: x if is_nan(x) else type(x)((x > 0) - (x < 0)), is_generic=True, constant_types=(),
        typing=lambda op, types: DataType.INT64 if unary_number(op, types).is_exact else FLOAT,
        vector=lambda x: arithmetic.sign(x.data),
    ),
    Function(
        "sqrt", "x", "Square root. A negative `x` is an error.", takes(FLOAT, returns=FLOAT),
        lambda x: Cause.INVALID_ARGUMENT if x < 0 else math.sqrt(x),
        expects="numbers", vector=lambda x: arithmetic.square_root(x.data),
    ),
    Function(
        "power", "x, y",
        "Overflow, zero to a negative power and a negative `x` to a fractional power are errors.",
        takes(FLOAT, FLOAT, returns=FLOAT), _power,
        names=("power", "pow"), expects="numbers", vector=lambda x, y: power(x.data, y.data),
    ),
    _bitwise("and", operator.and_, "({} & {})"),
    _bitwise("or", operator.or_, "({} | {})"),
    _bitwise("xor", operator.xor, "xor({}, {})",
             *(Overload("#", (x, x), x) for x in ("int2", "int4", "int8"))),
)
# fmt: on
