"""Vectorised integer and float arithmetic with SQL's errors.

Only correctly rounded operations are used, so that replicas agree on every platform. Integers are int64 with
overflow checks, and division by zero is an error for floats too. `is_float` selects float64 arithmetic.

Each function returns the result and an error `Cause` per row, or None if no row failed. Rows that are NULL or
already failed may hold any data; the caller discards the errors that they produce.
"""

from collections.abc import Callable
from decimal import ROUND_DOWN, ROUND_HALF_UP, Context, Decimal
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.expressions.values import Errors, errors_where
from crescando.compute.kernels import reducing
from crescando.compute.statement.functions import Cause

Checked = tuple[NDArray[Any], Errors | None]
Array = NDArray[Any]

_NEAR_LIMIT = (2.0**63 * (1 - 2.0**-50), 2.0**63 * (1 + 2.0**-50))
"""Bounds around 2**63 that allow for the three roundings, of 2**-53 each, in a float64 product."""

_INT64_MIN = -(1 << 63)
_EXACT_FLOAT = 1 << 53
_EXACT_TENS = np.array([float(10**n) for n in range(23)])


def widen(array: Array, is_float: bool) -> Array:
    """Return an operand as int64 or float64."""
    return array.astype(np.float64 if is_float else np.int64, copy=False)


def magnitude(array: Array) -> int:
    """Return a bound on the absolute values of integers, which is at most twice the greatest."""
    if array.dtype == np.int64 and array.ndim == 1 and array.flags.c_contiguous and len(array) > 1:
        return kernels.selected(reducing.magnitude)(array)
    return max(int(array.max(initial=0)), -int(array.min(initial=0)))


def add(left: Array, right: Array, is_float: bool) -> Checked:
    """Return ``left + right``."""
    a, b = widen(left, is_float), widen(right, is_float)
    if is_float:
        return a + b, None
    total = a + b
    return total, errors_where(((a ^ total) & (b ^ total)) < 0, Cause.OVERFLOW)


def subtract(left: Array, right: Array, is_float: bool) -> Checked:
    """Return ``left - right``."""
    a, b = widen(left, is_float), widen(right, is_float)
    if is_float:
        return a - b, None
    difference = a - b
    return difference, errors_where(((a ^ b) & (a ^ difference)) < 0, Cause.OVERFLOW)


def multiply(left: Array, right: Array, is_float: bool) -> Checked:
    """Return ``left * right``."""
    a, b = widen(left, is_float), widen(right, is_float)
    product = a * b
    if is_float:
        return product, None
    if magnitude(left) * magnitude(right) < 1 << 63:
        return product, None
    # The float product detects overflow, except very near the limit, where rows are checked exactly.
    estimate = np.abs(a.astype(np.float64) * b.astype(np.float64))
    overflow = estimate > _NEAR_LIMIT[1]
    close = (estimate >= _NEAR_LIMIT[0]) & ~overflow
    a, b = np.broadcast_to(a, product.shape), np.broadcast_to(b, product.shape)
    for row in close.nonzero()[0].tolist():
        overflow[row] = int(a[row]) * int(b[row]) != int(product[row])
    return product, errors_where(overflow, Cause.OVERFLOW)


def divide(left: Array, right: Array, is_float: bool) -> Checked:
    """Return SQL's ``left / right``, which truncates integers toward zero."""
    a, b = widen(left, is_float), widen(right, is_float)
    if b.shape == (1,) and b[0] > 0:
        # NumPy divides by a scalar with multiplications, which is faster.
        return a / b if is_float else (a + ((a >> 63) & (b[0] - 1))) // b[0], None
    zero = b == 0
    divisor = np.where(zero, np.ones(1, b.dtype), b)
    error = errors_where(zero, Cause.DIVISION_BY_ZERO)
    if is_float:
        return a / divisor, error
    overflow = (a == _INT64_MIN) & (divisor == -1)
    if overflow.any():
        error = division_errors(error, zero, overflow)
        divisor = np.where(overflow, 1, divisor)
    floor = a // divisor
    inexact = (floor * divisor) != a
    negative = (a < 0) != (divisor < 0)
    return floor + (inexact & negative), error


def floor_divide(left: Array, right: Array, is_float: bool) -> Checked:
    """Return Python's ``left // right``."""
    a, b = widen(left, is_float), widen(right, is_float)
    zero = b == 0
    divisor = np.where(zero, np.ones(1, b.dtype), b)
    error = errors_where(zero, Cause.DIVISION_BY_ZERO)
    if not is_float:
        overflow = (a == _INT64_MIN) & (divisor == -1)
        if overflow.any():
            error = division_errors(error, zero, overflow)
            divisor = np.where(overflow, 1, divisor)
    return np.floor_divide(a, divisor), error


def true_divide(left: Array, right: Array, is_float: bool) -> Checked:
    """Return Python's ``left / right``, correctly rounded for integer operands too."""
    if is_float:
        return divide(left, right, is_float)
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
    return quotient, errors_where(zero, Cause.DIVISION_BY_ZERO)


def remainder(left: Array, right: Array, is_float: bool) -> Checked:
    """Return SQL's ``left % right``, which has the dividend's sign and is exact for floats too."""
    a, b = widen(left, is_float), widen(right, is_float)
    zero = b == 0
    # Replace -1 by 1: the remainder is 0 either way, and the smallest integer cannot trap.
    replaced = zero if is_float else zero | (b == -1)
    divisor = np.where(replaced, np.ones(1, b.dtype), b)
    return np.fmod(a, divisor), errors_where(zero, Cause.DIVISION_BY_ZERO)


def division_errors(error: Errors | None, zero: Mask, overflow: Mask) -> Errors | None:
    """Return the errors of a division; division by zero takes precedence over overflow."""
    merged = np.where(zero, np.uint8(Cause.DIVISION_BY_ZERO), overflow * np.uint8(Cause.OVERFLOW))
    return merged if error is not None or overflow.any() else None


def negate(array: Array) -> Checked:
    """Return ``-array`` in its own integer type, or as float64."""
    if array.dtype.kind == "f":
        return -array.astype(np.float64), None
    return -array, errors_where(array == np.iinfo(array.dtype).min, Cause.OVERFLOW)


def absolute(array: Array) -> Checked:
    """Return the absolute value in its own integer type, or as float64."""
    if array.dtype.kind == "f":
        return np.abs(array.astype(np.float64)), None
    return np.abs(array), errors_where(array == np.iinfo(array.dtype).min, Cause.OVERFLOW)


def floor(array: Array) -> Checked:
    """Round floats down; integers are unchanged."""
    if array.dtype.kind == "f":
        return np.floor(array.astype(np.float64)), None
    return array, None


def ceil(array: Array) -> Checked:
    """Round floats up; integers are unchanged."""
    if array.dtype.kind == "f":
        return np.ceil(array.astype(np.float64)), None
    return array, None


def sign(array: Array) -> Checked:
    """Return -1, 0 or 1 as int64 or float64; NaN stays NaN."""
    return np.sign(widen(array, array.dtype.kind == "f")), None


def square_root(array: Array) -> Checked:
    """Return the square roots of float64 values; a negative one is an error."""
    negative = array < 0
    return np.sqrt(np.where(negative, 0.0, array)), errors_where(negative, Cause.INVALID_ARGUMENT)


BINARY: dict[str, Callable[[Array, Array, bool], Checked]] = {
    "+": add,
    "-": subtract,
    "*": multiply,
    "div": divide,
    "floordiv": floor_divide,
    "truediv": true_divide,
    "%": remainder,
}

UNARY: dict[str, Callable[[Array], Checked]] = {
    "neg": negate,
    "abs": absolute,
    "floor": floor,
    "ceil": ceil,
    "sign": sign,
}


def round_half_away(array: Array, digits: Array | None) -> Checked:
    """Round to `digits` decimal places. Ties, judged by the exact binary value, round away from zero."""
    return _quantize(array, digits, toward_zero=False)


def truncate(array: Array, digits: Array | None) -> Checked:
    """Truncate to `digits` decimal places. A float is taken as it prints, so that 0.29 stays 0.29."""
    return _quantize(array, digits, toward_zero=True)


def _quantize(array: Array, digits: Array | None, *, toward_zero: bool) -> Checked:
    """Round in float arithmetic where that is certain to be right, and the other rows with `Decimal`."""
    places = np.zeros(1, np.int64) if digits is None else np.clip(digits.astype(np.int64), -400, 400)
    array, places = np.broadcast_arrays(array, places)
    is_integer = array.dtype.kind != "f"
    if is_integer:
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
            result[row] = int(rounded) if is_integer else float(rounded)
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
