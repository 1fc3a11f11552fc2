"""Logarithms of numerics. The NumPy version, which also has the method, is `expressions.wide_logarithms`."""

from typing import Any

import numpy as np
from numba import types

from crescando.compute.kernels.base import I64
from crescando.compute.kernels.jit import compiled, inlined, readable

_POWERS = np.array([float(10**n) for n in range(23)])
_MANTISSA_BITS, _BIAS = 52, 1022
_MANTISSA, _HALF = (1 << _MANTISSA_BITS) - 1, _BIAS << _MANTISSA_BITS
_RESULT_MAX = 9e18

_INTS, _FLOAT = readable(types.int64), types.float64
_PAIRS = types.Array(_FLOAT, 2, "C", readonly=True)


@inlined
def _two_sum(a: float, b: float) -> tuple[float, float]:
    total = a + b
    part = total - a
    return total, (a - (total - part)) + (b - part)


@inlined
def _add(a: float, a_low: float, b: float, b_low: float) -> Any:
    total, low = _two_sum(a, b)
    return _two_sum(total, low + (a_low + b_low))


@inlined
def _split(a: float) -> tuple[float, float]:
    scaled = a * 134_217_729.0
    high = scaled - (scaled - a)
    return high, a - high


@inlined
def _multiply(a: float, a_low: float, b: float, b_low: float) -> Any:
    (a_head, a_tail), (b_head, b_tail) = _split(a), _split(b)
    high = a * b
    low = a_head * b_head - high + a_head * b_tail + a_tail * b_head + a_tail * b_tail
    return _two_sum(high, low + (a * b_low + a_low * b))


@inlined
def _reduced(mantissa: float, centre: float) -> Any:
    """Return the logarithm of ``mantissa / centre``."""
    total, total_low = _two_sum(mantissa, centre)
    ratio = (mantissa - centre) / total
    product, product_low = _multiply(total, total_low, -ratio, 0.0)
    ratio_low = (mantissa - centre + product + product_low) / total
    square = ratio * ratio
    tail = ratio * square * (2 / 3 + square * (2 / 5 + square * (2 / 7)))
    return _two_sum(2 * ratio, tail + 2 * ratio_low)


@compiled((_INTS, _INTS, _PAIRS, _PAIRS, _FLOAT, _FLOAT, types.int64, _FLOAT))
def rounded_logarithms(
    units: I64,
    row_scales: I64,
    of_centres: Any,
    of_twos: Any,
    factor: float,
    factor_low: float,
    n_digits: int,
    error: float,
) -> tuple[I64, I64]:
    """Return the units and the scale of each logarithm, times a factor.

    The tables have a row for each `Pair`, and `of_twos` includes the scale of the `units`. A scale is -1 if
    it or the rounding is in doubt.
    """
    n_rows, n_centres = len(units), len(of_centres)
    bits = units.astype(np.float64).view(np.int64)
    mantissas = (bits & _MANTISSA | _HALF).view(np.float64)
    high, low = np.empty(n_rows), np.empty(n_rows)
    # Without lookups, this loop is vectorised.
    for row in range(n_rows):
        centre = (np.floor(mantissas[row] * n_centres) + 0.5) / n_centres
        high[row], low[row] = _reduced(mantissas[row], centre)
    results, scales = np.empty(n_rows, np.int64), np.empty(n_rows, np.int64)
    for row in range(n_rows):
        index, twos = np.uint64(mantissas[row] * n_centres), np.uint64((bits[row] >> _MANTISSA_BITS) - _BIAS)
        base, base_low = _add(of_centres[index, 0], of_centres[index, 1], of_twos[twos, 0], of_twos[twos, 1])
        high[row], low[row] = _add(high[row], low[row], base, base_low)
        size = abs(high[row])
        is_clear = (size > 0.11) & (abs(size - 10) > 0.01)
        scales[row] = max(n_digits - (size > 10), row_scales[row]) if is_clear else -1
        mantissas[row] = _POWERS[max(scales[row], 0)]
    for row in range(n_rows):
        power = mantissas[row]
        scaled, scaled_low = _multiply(high[row], low[row], factor, factor_low)
        scaled, scaled_low = _multiply(scaled, scaled_low, power, 0.0)
        whole = np.rint(scaled)
        rest = scaled - whole + scaled_low
        is_decided = (0.5 - abs(rest - np.rint(rest)) >= error * power + 1e-12) & (abs(whole) < _RESULT_MAX)
        results[row] = np.int64(whole if is_decided else 0.0) + np.int64(np.rint(rest))
        scales[row] = scales[row] if is_decided else -1
    return results, scales
