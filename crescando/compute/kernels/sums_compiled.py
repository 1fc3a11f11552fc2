"""Turns the entries of merged sums into results. The NumPy versions are in `expressions.aggregate`.

Each kernel reports whether the entries were *regular*; if not, its other results are arbitrary. A namesake
that starts with ``brief`` keeps the GIL, since regaining it takes longer than finishing a few groups.
"""

import math
from collections.abc import Callable
from typing import Any

import numpy as np
from numba import njit, types
from numpy.typing import NDArray

from crescando.compute.kernels.base import I64, U8, Mask
from crescando.compute.kernels.decimals_compiled import _count_digits, _helper, _shift, pack, quotients
from crescando.compute.kernels.jit import OPTIONS, compiled

_DIGITS, _BASE = 9, 10**9

# The entries of a sum; see `expressions.aggregate`.
_LIMB, _FLOAT_SCALE = 32, 1_074 + 53
_SCALE, _COUNT, _NAN, _POS_INF, _NEG_INF = 251, 252, 253, 254, 255

_BINARY_LIMBS = 4
_PLACES_MAX = 54
_QUOTIENT_DIGITS = 16
_SUM_MAX = 2.0**62
_MANTISSA_BITS = 53

_INT = types.int64
_INTS = types.Array(types.int64, 1, "A", readonly=True)
_ENTRIES = _INTS, types.Array(types.uint8, 1, "A", readonly=True), _INTS, _INT
_WIDE_ENTRIES = *_ENTRIES, _INT, _INT, _INT, types.boolean


def _brief(signature: Any) -> Callable[[Callable[..., Any]], Any]:
    options: dict[str, Any] = {**OPTIONS, "nogil": False}
    return njit([signature], cache=True, **options)


@compiled(_ENTRIES)
def integer_sums(group: I64, limb: U8, digit: I64, n_groups: int) -> tuple[I64, I64, int, int, bool]:
    """Return the sums, the counts, the largest magnitude of a sum, the least count, and whether regular."""
    sums, counts = np.zeros(n_groups, np.int64), np.zeros(n_groups, np.int64)
    at, largest, least_count, is_regular = 0, 0, 1, True
    for own in range(n_groups):
        bound = 0.0
        while at < len(group) and group[at] == own:
            if limb[at] == _COUNT:
                counts[own] = digit[at]
            elif limb[at] <= 1:
                factor = np.int64(1) << (_LIMB * np.int64(limb[at]))
                sums[own] += digit[at] * factor
                bound += abs(float(digit[at])) * factor
            elif digit[at]:
                is_regular = False
            at += 1
        is_regular &= bound < _SUM_MAX
        largest, least_count = max(largest, abs(sums[own])), min(least_count, counts[own])
    return sums, counts, largest, least_count, is_regular and at == len(group)


@_brief(_ENTRIES)
def brief_integer_sums(group: I64, limb: U8, digit: I64, n_groups: int) -> Any:
    """See `integer_sums`."""
    return integer_sums(group, limb, digit, n_groups)


@_helper
def _carry(x: I64, n: int, base: int, factor: int) -> None:
    """Multiply `n` limbs of any sign by `factor`, and leave a sign only in the last one."""
    carry = 0
    for i in range(n - 1):
        total = x[i] * factor + carry
        carry = total // base
        x[i] = total - carry * base
    x[n - 1] = x[n - 1] * factor + carry


@_helper
def _absolute(x: I64, n: int, base: int) -> Any:
    """Normalize limbs of any sign to a magnitude; return its number of limbs, and whether it was negative."""
    _carry(x, n, base, 1)
    is_negative = x[n - 1] < 0
    if is_negative:
        _carry(x, n, base, -1)
    while n > 0 and x[n - 1] == 0:
        n -= 1
    return n, is_negative


@_helper
def _nearest_float(x: I64, n: int, exponent: int) -> float:
    """Round a positive number in base 2**32, times ``2**exponent``. A subnormal sum needs no rounding."""
    head, n_bits, is_inexact = x[n - 1], 0, False
    while head >> n_bits:
        n_bits += 1
    exponent += _LIMB * (n - 1)
    for i in range(n - 2, -1, -1):
        n_taken = min(_LIMB, _MANTISSA_BITS + 2 - n_bits)
        taken = x[i] >> (_LIMB - n_taken)
        is_inexact |= taken << (_LIMB - n_taken) != x[i]
        head, n_bits, exponent = head << n_taken | taken, n_bits + n_taken, exponent - n_taken
    # The conversion rounds to even, and the last bit keeps it from taking an inexact head for a tie.
    return math.ldexp(float(head | np.int64(is_inexact)), exponent)


@compiled(_ENTRIES)
def float_sums(group: I64, limb: U8, digit: I64, n_groups: int) -> tuple[NDArray[np.float64], I64, int, bool]:
    """Return the sums, the counts, the least count, and whether regular, which an overflow is not."""
    sums, counts = np.zeros(n_groups, np.float64), np.zeros(n_groups, np.int64)
    x, at, least_count, is_regular = np.zeros(_SCALE + 3, np.int64), 0, 1, True
    for own in range(n_groups):
        low, high, special = _SCALE, 0, 0.0
        while at < len(group) and group[at] == own:
            place: Any = np.int64(limb[at])
            if place == _COUNT:
                counts[own] = digit[at]
            elif place < _SCALE:
                x[place] += digit[at] & ((1 << _LIMB) - 1)
                x[place + 1] += digit[at] >> _LIMB
                low, high = min(low, place), max(high, place + 3)
            elif digit[at] > 0 and place != _SCALE:
                special += np.inf if place == _POS_INF else -np.inf if place == _NEG_INF else np.nan
            at += 1
        if low < high:
            n, is_negative = _absolute(x[low:], high - low, 1 << _LIMB)
            size = _nearest_float(x[low:], n, _LIMB * low - _FLOAT_SCALE) if n else 0.0
            sums[own] = -size if is_negative else size
            for i in range(low, high):
                x[i] = 0
        is_regular &= not math.isinf(sums[own])
        if special != 0:
            sums[own] = special if math.isinf(special) else np.nan
        least_count = min(least_count, counts[own])
    return sums, counts, least_count, is_regular and at == len(group)


@_brief(_ENTRIES)
def brief_float_sums(group: I64, limb: U8, digit: I64, n_groups: int) -> Any:
    """See `float_sums`."""
    return float_sums(group, limb, digit, n_groups)


@_helper
def _add(x: I64, place: int, amount: int) -> None:
    high = amount // _BASE
    x[place] += amount - high * _BASE
    x[place + 1] += high


@_helper
def _decimal_limbs(digits: I64, is_binary: bool, x: I64, n: int) -> Any:
    """Move digits in base 2**32 or 10**9 to the `n` limbs of a magnitude; return as `_absolute` does."""
    for i in range(n):
        x[i] = 0
    for place in range(len(digits) - 1, -1, -1):
        if is_binary and place < len(digits) - 1:
            _carry(x, n, _BASE, 1)
            _carry(x, n, _BASE, 1 << _LIMB)
        _add(x, 0 if is_binary else place, digits[place])
        digits[place] = 0
    return _absolute(x, n, _BASE)


@compiled(_WIDE_ENTRIES)
def wide_sums(
    group: I64, limb: U8, digit: I64, n_groups: int, point: int, scale: int, digits_max: int, is_mean: bool
) -> tuple[U8, I64, I64, int, bool]:
    """Return the heap and offsets of stored sums or means, the counts, the least count, and whether regular.

    `point` is the limb of the units in base 10**9, or 0 if the limbs are in base 2**32 and count multiples of
    ``10**-scale``. `scale` applies to groups without one of their own. A sum of more than `digits_max` digits
    is irregular.
    """
    counts, scales = np.zeros((1, n_groups), np.int64), np.zeros(n_groups, np.int64)
    low, high, common_scale, is_regular = point, point, scale, True
    for at in range(len(limb)):
        if limb[at] < _SCALE:
            place: Any = np.int64(limb[at])
            low, high = min(low, place), max(high, place)
        elif limb[at] == _SCALE:
            common_scale = max(common_scale, digit[at])
        elif limb[at] != _COUNT:
            is_regular = False
    reach = _PLACES_MAX // _DIGITS if point else _BINARY_LIMBS - 1
    if not is_regular or max(point - low, high - point) > reach or common_scale > _PLACES_MAX:
        return np.zeros(0, np.uint8), scales, scales, 0, False
    places = common_scale - _DIGITS * (point - low) if point else common_scale - scale
    digits, n_limbs = np.zeros(high - low + 1, np.int64), high - low + 4
    x = np.zeros(n_limbs + max(places, 0) // _DIGITS + 2, np.int64)
    matrix, is_negative = np.zeros((len(x), n_groups), np.int64), np.zeros(n_groups, np.bool_)
    at, least_count, n_used = 0, 1, 1
    for own in range(n_groups):
        scales[own] = scale
        while at < len(group) and group[at] == own:
            if limb[at] == _COUNT:
                counts[0, own] = digit[at]
            elif limb[at] == _SCALE:
                scales[own] = max(scale, digit[at])
            else:
                digits[np.int64(limb[at]) - low] += digit[at]
            at += 1
        n, is_negative[own] = _decimal_limbs(digits, point == 0, x, n_limbs)
        n = _shift(x, n, places)
        for i in range(n):
            matrix[i, own] = x[i]
        is_regular &= _count_digits(x, n) <= digits_max
        least_count, n_used = min(least_count, counts[0, own]), max(n_used, n)
    if n_used == 2:
        for own in range(n_groups):
            matrix[0, own] += matrix[1, own] * _BASE
    matrix = matrix[: n_used if n_used > 2 else 1]
    if is_mean:
        matrix, common_scale, scales = quotients(matrix, common_scale, counts, 0, scales, _QUOTIENT_DIGITS)
    heap, offsets = pack(matrix, is_negative, common_scale, scales)
    return heap, offsets, counts[0], least_count, is_regular and at == len(group)


@_brief(_WIDE_ENTRIES)
def brief_wide_sums(
    group: I64, limb: U8, digit: I64, n_groups: int, point: int, scale: int, digits_max: int, is_mean: bool
) -> Any:
    """See `wide_sums`."""
    return wide_sums(group, limb, digit, n_groups, point, scale, digits_max, is_mean)


@_brief((_INTS, _INT))
def brief_pack(units: I64, scale: int) -> Any:
    """Return the heap and offsets of the stored forms of ``units * 10**-scale``."""
    matrix, scales = np.zeros((2, len(units)), np.int64), np.zeros(len(units), np.int64)
    is_negative: Mask = np.zeros(len(units), np.bool_)
    for row in range(len(units)):
        size = np.uint64(abs(units[row]))  # Unsigned, it is right even for the least int64.
        matrix[0, row], matrix[1, row] = size % np.uint64(_BASE), size // np.uint64(_BASE)
        is_negative[row], scales[row] = units[row] < 0, scale
    return pack(matrix, is_negative, scale, scales)
