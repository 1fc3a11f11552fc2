"""Exact comparison, rescaling and rounding of fixed-point arrays.

A decimal is stored in *units*: as an integer multiple of ``10**-scale``. An integer has scale 0. All rows of
an array share one scale, at most 18. Every result is exact or correctly rounded, and no intermediate
overflows.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

I64 = NDArray[np.int64]
F64 = NDArray[np.float64]
Mask = NDArray[np.bool_]

UNITS_MAX = 10**18 - 1
"""The greatest magnitude of a decimal, in units."""

POWERS = np.array([10**power for power in range(19)], np.int64)
"""The powers of ten that fit int64."""

_INT64_MAX = (1 << 63) - 1
_TWO_63 = 9223372036854775808.0
_EXACT = 1 << 53
"""Every integer up to this magnitude is exactly representable as a float64."""

_TINY = 2.0**-300
"""Smaller magnitudes are raised to this one, which has the same floor at any scale and cannot underflow."""

_CORRECTED_SCALE_MAX, _CORRECTED_UNITS_MAX = 18, 9e18
"""Within these, a quotient is a tie or much further from one than the error of its correction."""
_SPLITTER = float((1 << 27) + 1)


def floor_units(floats: NDArray[Any], scale: int) -> tuple[I64, Mask, Mask, Mask]:
    """Compute ``floor(floats * 10**scale)`` exactly.

    Return the result, and masks of the rows that were inexact, below int64 and above int64. NaN counts as
    above, and rows out of range yield 0.
    """
    wide = floats.astype(np.float64, copy=False)
    factor = float(10**scale)
    with np.errstate(over="ignore", invalid="ignore"):
        product = wide * factor
        too_high = (product >= _TWO_63) | np.isnan(product)
        too_low = product < -_TWO_63
    bounded = np.where(too_high | too_low, 0.0, wide)
    if scale == 0:
        floor = np.floor(bounded)
        return floor.astype(np.int64), bounded > floor, too_low, too_high
    tiny = (np.abs(bounded) < _TINY) & (bounded != 0.0)
    bounded = np.where(tiny, np.copysign(_TINY, bounded), bounded)
    product = bounded * factor
    error = product_error(bounded, factor, product)
    # The exact product is `whole + more + rest + error`, where the last two sum to less than 1 in magnitude.
    whole, carry = np.rint(product), np.rint(error)
    rest, error = product - whole, error - carry
    units = whole.astype(np.int64) + carry.astype(np.int64) - (rest < -error)
    return units, rest != -error, too_low, too_high


def product_error(left: F64, right: F64 | float, product: F64) -> F64:
    """Return ``left * right - product`` exactly (Dekker 1971)."""
    high = left * _SPLITTER
    high = high - (high - left)
    low = left - high
    top = right * _SPLITTER
    top = top - (top - right)
    bottom = right - top
    error: F64 = ((high * top - product) + high * bottom + low * top) + low * bottom
    return error


def to_floats(units: NDArray[Any], scale: int) -> F64:
    """Return the float64 nearest to each decimal."""
    if scale == 0:
        return units.astype(np.float64)
    divisor = 10**scale
    floats: F64 = units.astype(np.float64) / float(divisor)
    large = ((units > _EXACT) | (units < -_EXACT)).nonzero()[0]
    if len(large) and scale <= _CORRECTED_SCALE_MAX:
        is_corrected = np.abs(floats[large]) < _CORRECTED_UNITS_MAX / divisor
        rows, large = large[is_corrected], large[~is_corrected]
        floats[rows] = _corrected(floats[rows], units[rows].astype(np.int64), float(divisor))
    for row in large.tolist():
        floats[row] = int(units[row]) / divisor
    return floats


def _corrected(quotients: F64, units: NDArray[np.int64], divisor: float) -> F64:
    """Round the quotients of integers that a float cannot hold correctly, by dividing their remainders."""
    rounded, products = units.astype(np.float64), quotients * divisor
    remainders = (rounded - products) - product_error(quotients, divisor, products)
    corrected: F64 = quotients + (remainders + (units - rounded.astype(np.int64))) / divisor
    return corrected


def compare_floats(units: NDArray[Any], floats: NDArray[Any], scale: int) -> NDArray[np.int8]:
    """Compare decimals with floats exactly; return -1, 0 or 1 where the decimal is less, equal or greater."""
    whole = units.astype(np.int64, copy=False)
    floor, inexact, too_low, too_high = floor_units(floats, scale)
    same = whole == floor
    less = (whole < floor) | (same & inexact) | too_high
    equal = same & ~inexact & ~too_high
    return np.where(too_low, 1, np.where(less, -1, np.where(equal, 0, 1))).astype(np.int8)


def compare_units(
    left: NDArray[Any], right: NDArray[Any], left_scale: int, right_scale: int
) -> NDArray[np.int8]:
    """Compare decimals of two scales exactly; return -1, 0 or 1 where `left` is less, equal or greater."""
    if left_scale > right_scale:
        return -compare_units(right, left, right_scale, left_scale)
    a, b = left.astype(np.int64, copy=False), right.astype(np.int64, copy=False)
    floor, inexact = floor_to(b, right_scale, left_scale)
    less = (a < floor) | ((a == floor) & inexact)
    return np.where(less, -1, np.where((a == floor) & ~inexact, 0, 1)).astype(np.int8)


def floor_to(units: NDArray[Any], scale: int, target: int) -> tuple[I64, Mask]:
    """Round decimals down to a smaller scale; also return a mask of the inexact rows."""
    wide = units.astype(np.int64, copy=False)
    step = 10 ** (scale - target)
    floor: I64 = wide // step
    return floor, floor * step != wide


def scale_up(units: NDArray[Any], scale: int, target: int) -> tuple[I64, Mask, Mask]:
    """Convert decimals to a larger scale; also return masks of the rows below and above int64 (set to 0)."""
    wide = units.astype(np.int64, copy=False)
    factor = 10 ** (target - scale)
    limit = _INT64_MAX // factor
    too_low, too_high = wide < -limit, wide > limit
    if factor == 1:
        too_low = np.zeros(wide.shape, np.bool_)
    return np.where(too_low | too_high, 0, wide) * factor, too_low, too_high


def round_to(units: NDArray[Any], scale: int, target: NDArray[Any] | int) -> I64:
    """Round decimals of at most 18 digits to a smaller scale, with ties away from zero.

    `target` may differ by row. A negative one rounds to tens, hundreds and so on. The result is in its units.
    """
    wide = units.astype(np.int64, copy=False)
    steps = np.minimum(scale - np.asarray(target, np.int64), 19)
    # A step of 10**19 overflows int64, but exceeds twice any decimal, so the result is 0.
    step = POWERS[np.minimum(steps, 18)]
    magnitude = np.abs(wide)
    rounded = np.where(steps > 18, 0, (magnitude + step // 2) // step)
    return np.where(wide < 0, -rounded, rounded)
