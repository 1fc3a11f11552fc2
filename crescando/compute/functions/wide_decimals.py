"""The functions of wide decimals. `expressions.wide` has their vectorised forms."""

import math
from collections.abc import Callable
from decimal import ROUND_CEILING, ROUND_DOWN, ROUND_FLOOR, ROUND_HALF_UP, Decimal
from functools import partial, reduce
from typing import Any

from crescando.catalog.datatypes.vardecimal import (
    PLACES_MAX,
    UNROUNDED,
    VARDECIMAL,
    fitted,
    pack,
    parse,
    rescaled,
    scale_of,
    unpack,
)
from crescando.compute.expressions.wide_scalars import (
    KEY_MAX,
    KEY_SCALE,
    PART_BIAS,
    decimal_of,
    divide,
    quotient_scale,
)
from crescando.compute.functions.registry import Function, define, register, takes
from crescando.compute.statement.functions import Cause, Types, type_error, widened_type
from crescando.schema import DIGITS_MAX, DataType

_FAMILY, _INT = "wide decimals", DataType.INT64


def _add(
    op: str,
    description: str,
    body: Callable[..., Any],
    arguments: tuple[DataType, ...] = (VARDECIMAL,),
    result: DataType | None = VARDECIMAL,
    optional: int = 0,
    **options: Any,
) -> None:
    """Register a function whose vardecimal arguments can be any numbers, which saves DuckDB a callback."""

    def typing(op: str, types: Types) -> DataType:
        if not all(
            x.is_integer if y is _INT else x.is_numeric for x, y in zip(types, arguments, strict=False)
        ):
            raise type_error(op, types, "a number and an integer" if _INT in arguments else "numbers")
        if result is _INT and any(each.is_float for each in types):
            raise type_error(op, types, "exact numbers")
        return result or widened_type(types[0])

    def scalar(types: Types, *values: Any) -> Any:
        return body(*map(_argument, values, types, arguments))

    signatures = takes(*arguments, returns=result or VARDECIMAL, optional=optional)
    options |= {"is_generic": True, "typing": typing, "constant_types": ()}
    register(_FAMILY, Function(op, "", description, signatures, scalar, **options))


def _argument(value: Any, kind: DataType, wanted: DataType) -> Any:
    if kind.is_wide_decimal or wanted is _INT:
        return value
    return unpack(pack(decimal_of(value, kind))) if kind.is_float else decimal_of(value, kind)


def _round(rounding: str, x: Decimal, places: int = 0) -> Decimal:
    return rescaled(x, max(-2 * PLACES_MAX, min(places, 2 * PLACES_MAX)), rounding)


def _compare(x: Decimal, y: Decimal) -> int:
    return x.is_nan() - y.is_nan() if x.is_nan() or y.is_nan() else (x > y) - (x < y)


def _key(x: Decimal) -> int:
    units = x.scaleb(KEY_SCALE, UNROUNDED)
    return KEY_MAX if x.is_nan() else max(-KEY_MAX, min(math.floor(units) + math.ceil(units), KEY_MAX))


def _parts(x: Decimal) -> str:
    """Return the 18 digits before the point, two such groups after it, and the scale, each in 16 hex digits.

    A longer number has zeros there, and follows after a space.
    """
    if x.is_nan() or x.adjusted() >= DIGITS_MAX or scale_of(x) > 2 * DIGITS_MAX:
        return f"{_parts(Decimal(0))} {x:f}"
    groups = (int(UNROUNDED.remainder(x.scaleb(DIGITS_MAX * n, UNROUNDED), 10**DIGITS_MAX)) for n in range(3))
    return "".join(f"{each + PART_BIAS:016x}" for each in (*groups, scale_of(x)))


def _key_sql(types: Types) -> str | None:
    if not types[0].precision or types[0].scale > DIGITS_MAX:
        return None
    bound, units = (
        KEY_MAX // (2 * 10**KEY_SCALE),
        f"CAST({{0}} AS DECIMAL(38,{types[0].scale})) * {10**KEY_SCALE}",
    )
    key = (
        f"CASE WHEN abs({{0}}) < {bound} THEN floor({units}) + ceil({units}) ELSE sign({{0}}) * {KEY_MAX} END"
    )
    return f"CAST({key} AS BIGINT)"


def _compare_sql(types: Types) -> str | None:
    is_native = all(each.precision and each.scale == types[0].scale for each in types)
    return "(CAST({0} > {1} AS BIGINT) - CAST({0} < {1} AS BIGINT))" if is_native else None


# fmt: off
_add("widen", "The same number, on which arithmetic is exact beyond 18 digits.", lambda x: x, result=None)
_add("numeric_abs", "Absolute value.", Decimal.copy_abs)
_add("numeric_sign", "-1, 0 or 1.", lambda x: UNROUNDED.compare(x, 0))
_add("numeric_floor", "Rounds down.", partial(_round, ROUND_FLOOR))
_add("numeric_ceil", "Rounds up.", partial(_round, ROUND_CEILING))
_add("numeric_round", "Rounds to a scale.", partial(_round, ROUND_HALF_UP), (VARDECIMAL, _INT), optional=1)
_add("numeric_trunc", "Truncates to a scale.", partial(_round, ROUND_DOWN), (VARDECIMAL, _INT), optional=1)
_add(
    "numeric_compare", "The sign of the difference.", _compare, (VARDECIMAL, VARDECIMAL), _INT,
    names=(), can_fail=False, duckdb=_compare_sql,
)
_add(
    "numeric_key", "An integer that compares with short constants as the number does; see `KEY_SCALE`.", _key,
    result=_INT, names=(), can_fail=False, duckdb=_key_sql,
)
_add("numeric_parts", "Groups of the digits, in hexadecimal.", _parts, result=DataType.STRING, names=())
# fmt: on


@define(_FAMILY, "numeric_fit", "_: numeric int4 int4 -> numeric")
def _fit(x: Decimal, precision: int, scale: int) -> Decimal | Cause:
    """Casts to a numeric with any precision and scale."""
    return fitted(x, precision, scale) if abs(scale) <= PLACES_MAX else Cause.INVALID_ARGUMENT


@define(_FAMILY, "numeric_total", "_: text bool text int8 -> numeric", names=())
def _total(numbers: str, is_distinct: bool, parts: str, scale: int) -> Decimal | Cause | None:
    """Adds a list of numbers to sums of `numeric_parts` that have a scale; NULL if both lists are empty."""
    terms, sums = (list(map(parse, each.split())) for each in (numbers, parts))
    if any(x.is_infinite() or abs(x.adjusted()) > PLACES_MAX for x in terms + sums):
        return Cause.OVERFLOW
    start = _round(ROUND_DOWN, reduce(UNROUNDED.add, sums, Decimal(0)), scale)
    return (
        reduce(UNROUNDED.add, dict.fromkeys(sorted(terms, key=pack)) if is_distinct else terms, start)
        if terms or sums
        else None
    )


@define(_FAMILY, "numeric_variance", "_: int8 numeric numeric bool bool -> numeric")
def _variance(count: int, total: Decimal, squares: Decimal, is_sample: bool, is_root: bool) -> Decimal | None:
    """The variance or standard deviation of numbers with this count, sum and sum of squares."""
    if count <= is_sample:
        return None
    spread = UNROUNDED.subtract(UNROUNDED.multiply(squares, count), UNROUNDED.multiply(total, total))
    if spread.is_nan() or spread <= 0:
        return spread if spread.is_nan() else Decimal(0)
    divisor = Decimal(count * (count - is_sample))
    variance = divide(spread, divisor, scale := quotient_scale(spread, divisor))
    if not is_root:
        return variance
    root = math.isqrt(int(variance.scaleb(2 * scale + 2, UNROUNDED)))
    return Decimal((root + 5) // 10).scaleb(-scale, UNROUNDED)
