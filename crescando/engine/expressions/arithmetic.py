"""Vectorised integer and float arithmetic with SQL's errors.

Only correctly rounded operations are used, so that replicas agree on every platform. Integers are int64 with
overflow checks, and division by zero is an error for floats too. `is_float` selects float64 arithmetic.

Each function returns the result and an error `Cause` per row, or None if no row failed. Rows that are NULL or
already failed may hold any data; the caller discards the errors that they produce.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import ROUND_DOWN, ROUND_HALF_UP, Context, Decimal
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.sort_keys import Mask
from crescando.engine.expressions.values import Errors, raised
from crescando.engine.statement.functions import Cause

Raised = tuple[NDArray[Any], Errors | None]
Array = NDArray[Any]

_SAFE_FACTOR = 1 << 31
_NEAR_LIMIT = (2.0**63 * (1 - 2.0**-50), 2.0**63 * (1 + 2.0**-50))
"""Bounds around 2**63 that allow for the three roundings, of 2**-53 each, in a float64 product."""

_INT64_MIN = -(1 << 63)
_EXACT_FLOAT = 1 << 53
_EXACT_TENS = np.array([float(10**n) for n in range(23)])


def widen(array: Array, real: bool) -> Array:
    """Return an operand as int64 or float64."""
    return array.astype(np.float64 if real else np.int64, copy=False)


def add(left: Array, right: Array, real: bool) -> Raised:
    """Return ``left + right``."""
    a, b = widen(left, real), widen(right, real)
    if real:
        return a + b, None
    total = a + b
    return total, raised(((a ^ total) & (b ^ total)) < 0, Cause.OVERFLOW)


def subtract(left: Array, right: Array, real: bool) -> Raised:
    """Return ``left - right``."""
    a, b = widen(left, real), widen(right, real)
    if real:
        return a - b, None
    difference = a - b
    return difference, raised(((a ^ b) & (a ^ difference)) < 0, Cause.OVERFLOW)


def multiply(left: Array, right: Array, real: bool) -> Raised:
    """Return ``left * right``."""
    a, b = widen(left, real), widen(right, real)
    product = a * b
    if real:
        return product, None
    if _is_small(left) and _is_small(right):
        return product, None
    # The float product detects overflow, except very near the limit, where rows are checked exactly.
    magnitude = np.abs(a.astype(np.float64) * b.astype(np.float64))
    overflow = magnitude > _NEAR_LIMIT[1]
    close = (magnitude >= _NEAR_LIMIT[0]) & ~overflow
    a, b = np.broadcast_to(a, product.shape), np.broadcast_to(b, product.shape)
    for row in close.nonzero()[0].tolist():
        overflow[row] = int(a[row]) * int(b[row]) != int(product[row])
    return product, raised(overflow, Cause.OVERFLOW)


def _is_small(array: Array) -> bool:
    return bool(array.max(initial=0) < _SAFE_FACTOR and array.min(initial=0) > -_SAFE_FACTOR)


def divide(left: Array, right: Array, real: bool) -> Raised:
    """Return SQL's ``left / right``, which truncates integers toward zero."""
    a, b = widen(left, real), widen(right, real)
    if b.shape == (1,) and b[0] > 0:
        # NumPy divides by a scalar with multiplications, which is faster.
        return a / b if real else (a + ((a >> 63) & (b[0] - 1))) // b[0], None
    zero = b == 0
    divisor = np.where(zero, np.ones(1, b.dtype), b)
    error = raised(zero, Cause.DIVISION_BY_ZERO)
    if real:
        return a / divisor, error
    overflow = (a == _INT64_MIN) & (divisor == -1)
    if overflow.any():
        error = merge_causes(error, zero, overflow)
        divisor = np.where(overflow, 1, divisor)
    floor = a // divisor
    inexact = (floor * divisor) != a
    negative = (a < 0) != (divisor < 0)
    return floor + (inexact & negative), error


def floor_divide(left: Array, right: Array, real: bool) -> Raised:
    """Return Python's ``left // right``."""
    a, b = widen(left, real), widen(right, real)
    zero = b == 0
    divisor = np.where(zero, np.ones(1, b.dtype), b)
    error = raised(zero, Cause.DIVISION_BY_ZERO)
    if not real:
        overflow = (a == _INT64_MIN) & (divisor == -1)
        if overflow.any():
            error = merge_causes(error, zero, overflow)
            divisor = np.where(overflow, 1, divisor)
    return np.floor_divide(a, divisor), error


def true_divide(left: Array, right: Array, real: bool) -> Raised:
    """Return Python's ``left / right``, correctly rounded for integer operands too."""
    if real:
        return divide(left, right, real)
    a, b = widen(left, False), widen(right, False)
    zero = b == 0
    divisor = np.where(zero, 1, b)
    quotient: Array = a.astype(np.float64) / divisor.astype(np.float64)
    large = (np.abs(a) > _EXACT_FLOAT) | (np.abs(divisor) > _EXACT_FLOAT)
    large |= (a == _INT64_MIN) | (divisor == _INT64_MIN)
    if large.any():
        a, divisor = np.broadcast_to(a, large.shape), np.broadcast_to(divisor, large.shape)
        for row in large.nonzero()[0].tolist():
            quotient[row] = int(a[row]) / int(divisor[row])
    return quotient, raised(zero, Cause.DIVISION_BY_ZERO)


def remainder(left: Array, right: Array, real: bool) -> Raised:
    """Return SQL's ``left % right``, which has the dividend's sign and is exact for floats too."""
    a, b = widen(left, real), widen(right, real)
    zero = b == 0
    # Replace -1 by 1: the remainder is 0 either way, and the smallest integer cannot trap.
    replaced = zero if real else zero | (b == -1)
    divisor = np.where(replaced, np.ones(1, b.dtype), b)
    return np.fmod(a, divisor), raised(zero, Cause.DIVISION_BY_ZERO)


def merge_causes(error: Errors | None, zero: Mask, overflow: Mask) -> Errors | None:
    """Return the errors of a division; division by zero takes precedence over overflow."""
    merged = np.where(zero, np.uint8(Cause.DIVISION_BY_ZERO), overflow * np.uint8(Cause.OVERFLOW))
    return merged if error is not None or overflow.any() else None


def negate(array: Array) -> Raised:
    """Return ``-array`` in its own integer type, or as float64."""
    if array.dtype.kind == "f":
        return -array.astype(np.float64), None
    return -array, raised(array == np.iinfo(array.dtype).min, Cause.OVERFLOW)


def absolute(array: Array) -> Raised:
    """Return the absolute value in its own integer type, or as float64."""
    if array.dtype.kind == "f":
        return np.abs(array.astype(np.float64)), None
    return np.abs(array), raised(array == np.iinfo(array.dtype).min, Cause.OVERFLOW)


def floor(array: Array) -> Raised:
    """Round floats down; integers are unchanged."""
    if array.dtype.kind == "f":
        return np.floor(array.astype(np.float64)), None
    return array, None


def ceil(array: Array) -> Raised:
    """Round floats up; integers are unchanged."""
    if array.dtype.kind == "f":
        return np.ceil(array.astype(np.float64)), None
    return array, None


def sign(array: Array) -> Raised:
    """Return -1, 0 or 1 as int64 or float64; NaN stays NaN."""
    return np.sign(widen(array, array.dtype.kind == "f")), None


def square_root(array: Array) -> Raised:
    """Return the square roots of float64 values; a negative one is an error."""
    negative = array < 0
    return np.sqrt(np.where(negative, 0.0, array)), raised(negative, Cause.INVALID_ARGUMENT)


BINARY: dict[str, Callable[[Array, Array, bool], Raised]] = {
    "+": add,
    "-": subtract,
    "*": multiply,
    "div": divide,
    "floordiv": floor_divide,
    "truediv": true_divide,
    "%": remainder,
}

UNARY: dict[str, Callable[[Array], Raised]] = {
    "neg": negate,
    "abs": absolute,
    "floor": floor,
    "ceil": ceil,
    "sign": sign,
}


def round_half_away(array: Array, digits: Array | None) -> Raised:
    """Round to `digits` decimal places. Ties, judged by the exact binary value, round away from zero."""
    return _quantize(array, digits, toward_zero=False)


def truncate(array: Array, digits: Array | None) -> Raised:
    """Truncate to `digits` decimal places. A float is taken as it prints, so that 0.29 stays 0.29."""
    return _quantize(array, digits, toward_zero=True)


def _quantize(array: Array, digits: Array | None, *, toward_zero: bool) -> Raised:
    places = np.zeros(1, np.int64) if digits is None else np.clip(digits.astype(np.int64), -400, 400)
    array, places = np.broadcast_arrays(array, places)
    whole = array.dtype.kind != "f"
    if whole:
        result, done = array.copy(), places >= 0
    else:
        result, done = _quantize_floats(array.astype(np.float64), places, toward_zero=toward_zero)
    context = Context(prec=1200, rounding=ROUND_DOWN if toward_zero else ROUND_HALF_UP)
    error = np.zeros(len(array), np.uint8)
    rows = (~done).nonzero()[0]
    for row, value, n in zip(rows.tolist(), array[rows].tolist(), places[rows].tolist(), strict=True):
        exact = Decimal(repr(value) if toward_zero else value)
        rounded = exact.quantize(Decimal(1).scaleb(-n), context=context)
        try:
            result[row] = int(rounded) if whole else float(rounded)
        except OverflowError:
            error[row] = Cause.OVERFLOW
    error[np.isinf(result) & ~done] = Cause.OVERFLOW
    return result, error if error.any() else None


def _quantize_floats(array: Array, places: Array, *, toward_zero: bool) -> tuple[Array, Mask]:
    """Return results in float arithmetic, and the rows far enough from a boundary to trust them."""
    usable = np.clip(places, 0, len(_EXACT_TENS) - 1)
    factor, finite = _EXACT_TENS[usable], np.isfinite(array)
    with np.errstate(over="ignore", invalid="ignore"):
        scaled = np.abs(array) * factor + (0.0 if toward_zero else 0.5)
        result = np.copysign(np.floor(scaled) / factor, array)
        clear = np.abs(scaled - np.rint(scaled)) > scaled * 2.0**-50
    done = (usable == places) & (clear | (result == array)) & (scaled < 2.0**48)
    return np.where(finite, result, array), done | ~finite
