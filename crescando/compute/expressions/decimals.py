"""Vectorised decimal arithmetic, and conversion to and from decimals.

Decimals are stored in *units*, as integer multiples of ``10**-scale``. An operator's result has up to 18
digits and a scale that depends only on the operand types (see `compute.statement.functions`). A result that
needs more digits is an OVERFLOW error for its row, and is never rounded to fit. Division returns the nearest
float64; casts to decimals and ``round`` round ties away from zero. NULL and failed rows may hold any data.
"""

import re
from collections.abc import Callable
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.scaled import (
    POWERS,
    UNITS_MAX,
    floor_to,
    floor_units,
    round_to,
    scale_up,
    to_floats,
)
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.arithmetic import (
    Checked,
    add,
    divide,
    division_errors,
    magnitude,
    multiply,
    subtract,
)
from crescando.compute.expressions.values import Value, errors_where
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

Array = NDArray[Any]

_EXACT = 1 << 53
_NUMBER = re.compile(r"([+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+))(?:[eE]([+-]?[0-9]+))?", re.ASCII)
_LENGTH_MAX = 400
"""Longer strings are rejected, which bounds the cost of parsing."""

_EXPONENT_MAX = 1_000
"""Exponents are clamped to this, at which any accepted string is already out of range or rounds to 0."""

_CONTEXT = Context(prec=2_000, rounding=ROUND_HALF_UP)


def binary(op: str, target: DataType, left: Value, right: Value) -> Checked:
    """Apply an operator to two exact numbers of which at least one is a decimal."""
    return _BINARY[op](target, left, right)


def _sum(
    function: Callable[[Array, Array, bool], Checked], unchecked: np.ufunc
) -> Callable[[DataType, Value, Value], Checked]:
    def run(target: DataType, left: Value, right: Value) -> Checked:
        operands = [(each.data, 10 ** (target.scale - each.type.scale)) for each in (left, right)]
        if sum(magnitude(units) * factor for units, factor in operands) < 10**target.precision:
            scaled = [x if factor == 1 else np.multiply(x, factor, dtype=np.int64) for x, factor in operands]
            return unchecked(*scaled, dtype=np.int64), None
        # At most one operand is scaled up. If it overflows int64, the other cannot bring the sum into range.
        a, a_over = _scaled_up(left, target.scale)
        b, b_over = _scaled_up(right, target.scale)
        total, error = function(a, b, False)
        overflow = a_over | b_over | exceeds_precision(total, target)
        if error is not None:
            overflow = overflow | (error != 0)
        return total, errors_where(overflow, Cause.OVERFLOW)

    return run


def _multiply(target: DataType, left: Value, right: Value) -> Checked:
    if magnitude(left.data) * magnitude(right.data) < 10**target.precision:
        return np.multiply(left.data, right.data, dtype=np.int64), None
    product, error = multiply(left.data, right.data, False)
    overflow = exceeds_precision(product, target)
    return product, errors_where(overflow if error is None else overflow | (error != 0), Cause.OVERFLOW)


def _true_divide(target: DataType, left: Value, right: Value) -> Checked:
    scale = max(left.type.scale, right.type.scale)
    a, a_over = _scaled_up(left, scale)
    b, b_over = _scaled_up(right, scale)
    zero = b == 0
    divisor = np.where(zero, 1, b)
    quotient: Array = a.astype(np.float64) / divisor.astype(np.float64)
    # Above 2**53, converting an operand would round it, so the quotient would be rounded twice.
    slow = a_over | b_over | (a > _EXACT) | (a < -_EXACT) | (divisor > _EXACT) | (divisor < -_EXACT)

    def divided(x: int, y: int) -> float:
        return x / y if y else 0.0

    _recompute_rows(quotient, slow & ~(zero & ~b_over), left, right, scale, divided)
    return quotient, errors_where(zero & ~b_over, Cause.DIVISION_BY_ZERO)


def _floor_divide(target: DataType, left: Value, right: Value) -> Checked:
    scale = max(left.type.scale, right.type.scale)
    a, a_over = _scaled_up(left, scale)
    b, b_over = _scaled_up(right, scale)
    zero = (b == 0) & ~b_over
    overflow = (a == np.iinfo(np.int64).min) & (b == -1)
    floor = np.floor_divide(np.where(overflow, 0, a), np.where(b == 0, 1, b))
    large: Mask = np.zeros(floor.shape, np.bool_)

    def divided(x: int, y: int) -> int:
        return x // y if y else 0

    _recompute_rows(floor, a_over | b_over | overflow, left, right, scale, divided, large)
    causes = division_errors(
        errors_where(zero, Cause.DIVISION_BY_ZERO), zero, large | exceeds_precision(floor, target)
    )
    return floor, causes


def _remainder(target: DataType, left: Value, right: Value) -> Checked:
    a, a_over = _scaled_up(left, target.scale)
    b, b_over = _scaled_up(right, target.scale)
    zero = (b == 0) & ~b_over
    # Replace -1 by 1: the remainder is 0 either way, and the smallest integer cannot trap.
    rest = np.fmod(a, np.where((b == 0) | (b == -1), 1, b))
    large: Mask = np.zeros(rest.shape, np.bool_)

    def divided(x: int, y: int) -> int:
        if y == 0:
            return 0
        return -(-x % abs(y)) if x < 0 else x % abs(y)

    _recompute_rows(rest, a_over | b_over, left, right, target.scale, divided, large)
    causes = division_errors(
        errors_where(zero, Cause.DIVISION_BY_ZERO), zero, large | exceeds_precision(rest, target)
    )
    return rest, causes


_BINARY: dict[str, Callable[[DataType, Value, Value], Checked]] = {
    "+": _sum(add, np.add),
    "-": _sum(subtract, np.subtract),
    "*": _multiply,
    "div": _true_divide,
    "truediv": _true_divide,
    "floordiv": _floor_divide,
    "%": _remainder,
}


def _recompute_rows(
    result: Array,
    rows: Mask,
    left: Value,
    right: Value,
    scale: int,
    function: Callable[[int, int], Any],
    large: Mask | None = None,
) -> None:
    """Recompute the masked rows of `result` with Python integers; flag results above 18 digits in `large`."""
    where = np.broadcast_to(rows, result.shape).nonzero()[0]
    if len(where) == 0:
        return
    a, b = np.broadcast_to(left.data, result.shape), np.broadcast_to(right.data, result.shape)
    left_factor, right_factor = 10 ** (scale - left.type.scale), 10 ** (scale - right.type.scale)
    for row in where.tolist():
        value = function(int(a[row]) * left_factor, int(b[row]) * right_factor)
        if large is not None and abs(value) > UNITS_MAX:
            large[row] = True
        else:
            result[row] = value


def _scaled_up(value: Value, scale: int) -> tuple[I64, Mask]:
    units, too_low, too_high = scale_up(value.data, value.type.scale, scale)
    return units, too_low | too_high


def exceeds_precision(units: Array, target: DataType) -> Mask:
    """Return a mask of the numbers that have more digits than a decimal type allows."""
    limit = 10**target.precision
    outside: Mask = (units >= limit) | (units <= -limit)
    return outside


def floor(value: Value) -> Checked:
    """Round down to scale 0."""
    return floor_to(value.data, value.type.scale, 0)[0], None


def ceil(value: Value) -> Checked:
    """Round up to scale 0."""
    return -floor_to(-value.data, value.type.scale, 0)[0], None


def truncate(value: Value, digits: Array | None) -> Checked:
    """Truncate to `digits` decimal places; the scale is unchanged."""
    scale, units = value.type.scale, value.data.astype(np.int64)
    places = 0 if digits is None else np.clip(digits.astype(np.int64), scale - 18, scale)
    return units - np.fmod(units, POWERS[scale - places]), None


def round_half_away(value: Value, digits: Array | None) -> Checked:
    """Round to `digits` decimal places, which may be negative; the scale is unchanged."""
    scale = value.type.scale
    places = np.zeros(1, np.int64) if digits is None else np.clip(digits.astype(np.int64), -400, scale)
    rounded = round_to(value.data, scale, places)
    # Restore the scale. This adds at most one digit, and a factor of 10**19 occurs only for a result of 0.
    dropped = np.minimum(scale - places, 19)
    units = rounded * np.where(dropped > 18, 0, POWERS[np.minimum(dropped, 18)])
    return units, errors_where(np.abs(units) > UNITS_MAX, Cause.OVERFLOW)


def to_decimal(value: Value, target: DataType) -> Checked:
    """Cast numbers to a decimal type. Ties, judged by a float's exact binary value, round away from zero."""
    if value.type.is_float:
        units, outside = _from_floats(value.data.astype(np.float64), target)
        cause = Cause.INVALID_CONVERSION
    else:
        units, outside = _rescaled(value, target)
        cause = Cause.OUT_OF_RANGE
    outside = outside | exceeds_precision(units, target)
    return np.where(outside, 0, units).astype(PHYSICAL[target]), errors_where(outside, cause)


def _rescaled(value: Value, target: DataType) -> tuple[I64, Mask]:
    if target.scale >= value.type.scale:
        return _scaled_up(value, target.scale)
    units = round_to(value.data, value.type.scale, target.scale)
    return units, np.zeros(units.shape, np.bool_)


def _from_floats(floats: Array, target: DataType) -> tuple[I64, Mask]:
    """Round floats to units by counting half units, which is exact because doubling a float is."""
    with np.errstate(over="ignore"):
        halves, inexact, too_low, too_high = floor_units(floats * 2.0, target.scale)
    # An odd count of halves rounds up, except for an exact negative tie, which rounds away from zero.
    up = (halves + 1) >> 1
    tie_below = (halves < 0) & (halves & 1 == 1) & ~inexact
    return np.where(tie_below, halves >> 1, up), too_low | too_high


def from_decimal(value: Value, target: DataType) -> Checked:
    """Cast decimals to a float type or, by truncation, to an integer type."""
    if target.is_float:
        floats = to_floats(value.data, value.type.scale)
        return floats.astype(PHYSICAL[target]), None
    bounds = np.iinfo(PHYSICAL[target])
    whole, _ = divide(value.data, np.full(1, 10**value.type.scale), False)
    outside = (whole < bounds.min) | (whole > bounds.max)
    return whole.astype(PHYSICAL[target]), errors_where(outside, Cause.OUT_OF_RANGE)


def format_decimal(units: int, scale: int) -> str:
    """Format a decimal with exactly `scale` digits after the point."""
    if scale == 0:
        return str(units)
    digits = str(abs(units)).rjust(scale + 1, "0")
    return f"{'-' if units < 0 else ''}{digits[:-scale]}.{digits[-scale:]}"


def parse_decimal(string: str, target: DataType) -> int | Cause:
    """Parse a string into decimal units, rounding ties away from zero, or return the error's cause."""
    found = None if len(string) > _LENGTH_MAX else _NUMBER.fullmatch(string)
    if found is None:
        return Cause.INVALID_CONVERSION
    exponent = max(min(int(found[2] or 0), _EXPONENT_MAX), -_EXPONENT_MAX)
    number = Decimal(found[1]).scaleb(exponent + target.scale, _CONTEXT)
    units = int(number.to_integral_value(context=_CONTEXT))
    return units if abs(units) < 10**target.precision else Cause.OUT_OF_RANGE
