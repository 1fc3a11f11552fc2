"""``power()`` with the same result on every platform.

The C library's ``pow`` differs between platforms in the last bit, which would let replicas
diverge. This computes ``exp(y * log(x))`` in double-double arithmetic (Dekker, 1971), using only
operations that IEEE 754 defines exactly. The error is below one unit in the last place, and a
result that float64 can represent is exact.
"""

from __future__ import annotations

import math
from decimal import Context
from fractions import Fraction
from typing import Any

import numpy as np

from crescando.engine.expressions.arithmetic import Array, Checked
from crescando.engine.expressions.values import errors_where, merge_errors
from crescando.engine.statement.functions import Cause

_Pair = tuple[Any, Any]
"""A number as the unevaluated sum of a high and a low float64 (or arrays of them)."""


def _pair(exact: Fraction) -> _Pair:
    high = float(exact)
    return high, float(exact - Fraction(high))


_LN2 = _pair(Fraction(Context(prec=40).ln(2)))
# Both series reach about 90 bits on their reduced arguments.
_LOG_SERIES = [_pair(Fraction(2, 2 * k + 1)) for k in range(17)]
_EXP_SERIES = [_pair(Fraction(1, math.factorial(k))) for k in range(20)]


def power(base: Array, exponent: Array) -> Checked:
    """Return ``base ** exponent`` for float64 arrays, with PostgreSQL's domain errors."""
    x, y = np.broadcast_arrays(base, exponent)
    with np.errstate(all="ignore"):
        size, finite = np.abs(x), np.isfinite(x) & np.isfinite(y)
        # The limits at zero and infinity; all other rows are overwritten.
        result = np.where((size > 1) == (y > 0), np.inf, 0.0)
        general = finite & (x != 0) & (y != 2)
        if general.any():
            result[general] = _positive_power(size[general], y[general])
        result = np.where(y == 2, size * size, result)
        result[size == 1] = 1.0
        result = np.where(np.signbit(x) & (np.abs(np.fmod(y, 2)) == 1), -result, result)
        result[np.isnan(x) | np.isnan(y)] = np.nan
        result[(x == 1) | (y == 0)] = 1.0
        invalid = ((x == 0) & (y < 0)) | ((x < 0) & (np.floor(y) < y))
    overflow = finite & np.isinf(result) & ~invalid
    return result, merge_errors(
        errors_where(invalid, Cause.INVALID_ARGUMENT), errors_where(overflow, Cause.OVERFLOW)
    )


def _positive_power(x: Any, y: Any) -> Any:
    if len(x) == 1:
        x, y = x[0], y[0]  # Scalar arithmetic avoids the overhead of many tiny arrays.
    # Past these bounds the result is zero or infinite anyway.
    high, low = _multiply(_log(x), (np.clip(y, -1e30, 1e30), 0.0))
    high, low = np.clip(high, -800.0, 800.0), np.clip(low, -1.0, 1.0)
    twos = np.rint(high / _LN2[0])
    rest = _add((high, low), _multiply(_LN2, (-twos, 0.0)))
    return np.ldexp(_polynomial(_EXP_SERIES, rest)[0], twos.astype(np.int32))


def _log(x: Any) -> _Pair:
    """Use ``log(m) = 2 atanh((m - 1) / (m + 1))`` on a mantissa `m` near 1."""
    mantissa, twos = np.frexp(x)
    small = mantissa < 0.707
    mantissa, twos = mantissa * (1.0 + small), twos.astype(np.float64) - small
    numerator, denominator = mantissa - 1.0, _two_sum(mantissa, 1.0)
    quotient = numerator / denominator[0]
    remainder = _add((numerator, 0.0), _multiply(denominator, (-quotient, 0.0)))
    ratio = _two_sum(quotient, remainder[0] / denominator[0])
    series = _multiply(ratio, _polynomial(_LOG_SERIES, _multiply(ratio, ratio)))
    return _add(series, _multiply(_LN2, (twos, 0.0)))


def _polynomial(coefficients: list[_Pair], x: _Pair) -> _Pair:
    total = coefficients[-1]
    for coefficient in coefficients[-2::-1]:
        total = _add(_multiply(total, x), coefficient)
    return total


def _two_sum(a: Any, b: Any) -> _Pair:
    total = a + b
    part = total - a
    return total, (a - (total - part)) + (b - part)


def _add(a: _Pair, b: _Pair) -> _Pair:
    high, low = _two_sum(a[0], b[0])
    return _two_sum(high, low + (a[1] + b[1]))


def _split(a: Any) -> _Pair:
    """Split into halves of 26 bits, whose products are exact."""
    scaled = a * float(2**27 + 1)
    high = scaled - (scaled - a)
    return high, a - high


def _multiply(a: _Pair, b: _Pair) -> _Pair:
    (a_high, a_low), (b_high, b_low) = _split(a[0]), _split(b[0])
    high = a[0] * b[0]
    low = a_high * b_high - high + a_high * b_low + a_low * b_high + a_low * b_low
    return _two_sum(high, low + (a[0] * b[1] + a[1] * b[0]))
