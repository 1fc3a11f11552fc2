"""Order keys, which map stored numbers to int64 in the same order, and exact comparison across numeric types.

NaN equals NaN and exceeds +inf, and -0.0 equals 0.0. Integers, decimals and floats are compared by their
exact values, never after rounding. A comparison of a column with a constant becomes a closed interval of
order keys, which is all that a predicate index needs.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.scaled import (
    compare_floats,
    compare_units,
    floor_to,
    floor_units,
    scale_up,
    to_floats,
)
from crescando.compute.kernels.comparing import float_keys as float_keys

I64 = NDArray[np.int64]
Mask = NDArray[np.bool_]

KEY_MIN, KEY_MAX = -(1 << 63), (1 << 63) - 1


def expand_ranges(starts: I64, counts: I64) -> I64:
    """Return the concatenated ranges ``start:start + count``."""
    shifts: I64 = (starts + counts - counts.cumsum()).repeat(counts)
    return shifts + np.arange(len(shifts))


def sorted_distinct[T: np.integer[Any]](integers: NDArray[T]) -> NDArray[T]:
    """Return `np.unique` of an array of integers. That function imports `numpy.ma`, which is slow."""
    ordered = np.sort(integers, axis=None)
    is_first = np.ones(len(ordered), np.bool_)
    is_first[1:] = ordered[1:] != ordered[:-1]
    return ordered[is_first]


def key_floats(keys: I64) -> NDArray[np.float64]:
    """Invert `float_keys`."""
    floats = (keys ^ ((keys >> 63) & KEY_MAX)).view(np.float64)
    return np.where(np.isnan(floats), np.nan, floats)


def order_keys(values: NDArray[Any]) -> I64:
    """Map physical numbers (bools, dates and timestamps too) to order keys."""
    if values.dtype.kind == "f":
        return float_keys(values)
    return values.astype(np.int64, copy=False)


def less_than(left: NDArray[Any], right: NDArray[Any], left_scale: int = 0, right_scale: int = 0) -> Mask:
    """Return ``left < right`` for stored numbers of any two types; the scales are those of decimals."""
    mask: Mask
    left_float, right_float = left.dtype.kind == "f", right.dtype.kind == "f"
    if left_float and right_float:
        mask = (left < right) | (np.isnan(right) & ~np.isnan(left))
    elif right_float:
        mask = compare_floats(left, right, left_scale) < 0
    elif left_float:
        mask = compare_floats(right, left, right_scale) > 0
    elif left_scale != right_scale:
        mask = compare_units(left, right, left_scale, right_scale) < 0
    else:
        mask = left < right
    return mask


def equal_to(left: NDArray[Any], right: NDArray[Any], left_scale: int = 0, right_scale: int = 0) -> Mask:
    """Return ``left = right`` for stored numbers of any two types; the scales are those of decimals."""
    mask: Mask
    left_float, right_float = left.dtype.kind == "f", right.dtype.kind == "f"
    if left_float and right_float:
        mask = (left == right) | (np.isnan(left) & np.isnan(right))
    elif right_float:
        mask = compare_floats(left, right, left_scale) == 0
    elif left_float:
        mask = compare_floats(right, left, right_scale) == 0
    elif left_scale != right_scale:
        mask = compare_units(left, right, left_scale, right_scale) == 0
    else:
        mask = left == right
    return np.asarray(mask)


def key_intervals(
    column_is_float: bool,
    op: str,
    constants: NDArray[Any],
    column_scale: int = 0,
    constant_scale: int = 0,
) -> tuple[I64, I64]:
    """Convert ``column op constant`` into a closed interval of the column's order keys, for each constant.

    `op` is one of ``= < <= > >=``. The constants are non-NULL stored values of any comparable type. Scales
    are 0 except for decimals. Return the lower and upper bounds; an interval is empty where ``low > high``.
    """
    if column_is_float:
        at, above, below = _locate_in_floats(constants, constant_scale)
    else:
        at, above, below = _locate_in_units(constants, constant_scale, column_scale)
    # `at` is the key of the constant itself, or, if the column cannot hold the
    # constant, the nearest key above it (`above`) or below it (`below`).
    n = len(constants)
    low = np.full(n, KEY_MIN, np.int64)
    high = np.full(n, KEY_MAX, np.int64)
    exact = ~above & ~below
    if op == "=":
        low = np.where(exact, at, 1)
        high = np.where(exact, at, 0)
    elif op in ("<", "<="):
        include = below | (exact if op == "<=" else False)
        high, impossible = _step(at, ~include, -1)
        low = np.where(impossible, 1, low)
        high = np.where(impossible, 0, high)
    else:
        include = above | (exact if op == ">=" else False)
        low, impossible = _step(at, ~include, 1)
        low = np.where(impossible, 1, low)
        high = np.where(impossible, 0, high)
    return low, high


def _step(at: I64, move: Mask, by: int) -> tuple[I64, Mask]:
    """Shift the bounds in `move` by one key; also return where that overflows, which leaves no match."""
    end = KEY_MIN if by < 0 else KEY_MAX
    impossible = move & (at == end)
    return at + np.where(move & ~impossible, by, 0), impossible


def _locate_in_units(constants: NDArray[Any], scale: int, column_scale: int) -> tuple[I64, Mask, Mask]:
    """Return each constant's nearest key in an exact column, and where that key is above or below it."""
    none = np.zeros(len(constants), np.bool_)
    if constants.dtype.kind == "f":
        at, inexact, too_low, too_high = floor_units(constants, column_scale)
    elif scale > column_scale:
        at, inexact = floor_to(constants, scale, column_scale)
        return at, none, inexact
    else:
        at, too_low, too_high = scale_up(constants, scale, column_scale)
        inexact = none
    at[too_high] = KEY_MAX
    at[too_low] = KEY_MIN
    return at, too_low, too_high | (inexact & ~too_low)


def _locate_in_floats(constants: NDArray[Any], scale: int) -> tuple[I64, Mask, Mask]:
    if constants.dtype.kind == "f":
        none = np.zeros(len(constants), np.bool_)
        return float_keys(constants), none, none
    nearest = to_floats(constants, scale)
    side = compare_floats(constants, nearest, scale)
    return float_keys(nearest), side < 0, side > 0
