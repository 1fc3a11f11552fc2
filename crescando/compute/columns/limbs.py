"""Exact arithmetic on arrays of integers that may exceed int64.

An array is a list of *limbs*, its digits in base 10**9 with the least significant first. Only the last has a
sign. A single limb can be any int64, and numbers of up to 18 digits always have that form, so that ordinary
values cost one NumPy operation. Limbs of length 1 are broadcast.
"""

from itertools import zip_longest
from math import isqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.scaled import I64, POWERS, UNITS_MAX, Mask

Limbs = list[I64]

DIGITS = 9
BASE: int = 10**DIGITS

FACTOR_LIMBS_MAX = 9
"""The limbs of the shorter factor of a product. The sum of more partial products could overflow."""

_ZERO: I64 = np.zeros(1, np.int64)
_ZEROS = np.sum([np.arange(1000) % 10**n == 0 for n in (1, 2, 3)], axis=0, dtype=np.int8)
"""The trailing zeros of three digits."""


def _largest(limb: I64) -> int:
    return max(int(np.maximum.reduce(limb)), -int(np.minimum.reduce(limb))) if limb.size else 0


def _divmod(limb: I64, divisor: int) -> tuple[I64, I64]:
    high = limb // divisor  # Unlike np.divmod, division by a scalar uses SIMD.
    return high, limb - high * divisor


def spread(x: Limbs) -> Limbs:
    """Split the last limb until it is below `BASE` too."""
    while _largest(x[-1]) >= BASE:
        x = [*x[:-1], *_divmod(x[-1], BASE)[::-1]]
    return x


def carried(sums: Limbs) -> Limbs:
    """Normalize limbs of any sign and size."""
    if len(sums) == 1:
        return sums
    x, carry = [], _ZERO
    for each in sums[:-1]:
        carry, low = _divmod(each + carry, BASE)
        x.append(low)
    return _trimmed(spread([*x, sums[-1] + carry]))


def _trimmed(x: Limbs) -> Limbs:
    while len(x) > 1:
        top = x[-1] * BASE + x[-2]
        if len(x) > 2 and _largest(top) >= BASE:
            break
        x = [*x[:-2], top]
    return x


def add(x: Limbs, y: Limbs, operation: np.ufunc = np.add) -> Limbs:
    """Add, or subtract with ``np.subtract``."""
    if len(x) == len(y) == 1 and _largest(x[0]) + _largest(y[0]) <= UNITS_MAX:
        return [operation(x[0], y[0])]
    return carried([operation(a, b) for a, b in zip_longest(spread(x), spread(y), fillvalue=_ZERO)])


def multiply(x: Limbs, y: Limbs) -> Limbs:
    """Multiply; see `FACTOR_LIMBS_MAX`."""
    if len(x) == len(y) == 1 and _largest(x[0]) * _largest(y[0]) <= UNITS_MAX:
        return [x[0] * y[0]]
    x, y = spread(x), spread(y)
    sums = [_ZERO] * (len(x) + len(y) - 1)
    for i, a in enumerate(x):
        for j, b in enumerate(y):
            sums[i + j] = sums[i + j] + a * b
    return carried(sums)


def divide(x: Limbs, y: Limbs) -> Limbs:
    """Divide non-negative numbers, and round down. A divisor of zero counts as one."""
    if len(y) > 1 or _largest(y[0]) > UNITS_MAX:
        return _from_integers(integers(x) // np.maximum(integers(y), 1))
    divisor = np.maximum(y[0], 1)
    if len(x) == 1:
        return [x[0] // divisor]
    digits, rest, is_small = [], _ZERO, _largest(divisor) < 9 * BASE
    for limb in reversed(x):
        # A float estimate is off by at most one, so the remainder fits int64 even if its terms wrap around.
        estimate = _ZERO if is_small else ((rest * float(BASE) + limb) / divisor).astype(np.int64)
        more, rest = np.divmod(rest * BASE + limb - (0 if is_small else estimate * divisor), divisor)
        digits.append(estimate + more)
    return _trimmed(digits[::-1])


def square_root(x: Limbs) -> Limbs:
    """Return the square roots of non-negative numbers, rounded down."""
    return _from_integers(np.asarray(np.frompyfunc(isqrt, 1, 1)(integers(x))))


def negated(x: Limbs, where: Mask) -> Limbs:
    """Change the sign of some rows."""
    return multiply(x, [np.where(where, -1, 1)]) if where.any() else x


def absolute(x: Limbs) -> tuple[Limbs, Mask]:
    """Return the magnitudes, and which numbers are negative."""
    return negated(x, is_negative := x[-1] < 0), is_negative


def sign(x: Limbs) -> I64:
    """Return -1, 0 or 1."""
    bits = x[-1]
    for limb in x[:-1]:
        bits = bits | limb
    return np.sign(bits)


def chosen(where: Mask, x: Limbs, y: Limbs) -> Limbs:
    """Like ``np.where``."""
    if len(x) > 1 or len(y) > 1:
        x, y = spread(x), spread(y)
    return carried([np.where(where, a, b) for a, b in zip_longest(x, y, fillvalue=_ZERO)])


def shifted(x: Limbs, places: int) -> Limbs:
    """Multiply by ``10**places``, and round down."""
    if places == 0:
        return x
    if len(x) == 1 and -18 <= places <= 18:
        if places < 0:
            return [x[0] // 10**-places]
        if _largest(x[0]) * 10**places <= UNITS_MAX:
            return [x[0] * 10**places]
    n_limbs, rest = divmod(places, DIGITS)
    x = spread(multiply(x, [POWERS[rest : rest + 1]]) if rest else x)
    return _trimmed([_ZERO] * n_limbs + x if n_limbs >= 0 else x[-n_limbs:] or [x[-1] >> 63])


def shifted_rows(x: Limbs, places: I64) -> Limbs:
    """Like `shifted`, for non-negative numbers and with places that differ by row."""
    moves, rest = _divmod(places, DIGITS)
    x = spread(multiply(x, [POWERS[rest]]))
    low, high = int(moves.min(initial=0)), int(moves.max(initial=0))
    matrix, rows = np.zeros((high - low + len(x), len(x[-1])), np.int64), np.arange(len(x[-1]))
    for n, limb in enumerate(x):
        matrix[moves + (n - low), rows] = limb
    return _trimmed(list(matrix[-low:]))


def rounded_rows(x: Limbs, places: I64) -> Limbs:
    """Round non-negative numbers half up to multiples of ``10**places``; `places` are at least 1."""
    x = list(spread(add(x, shifted_rows([np.full(1, 5)], places - 1))))
    for n in range(min(len(x), int(places.max(initial=0)) // DIGITS + 1)):
        x[n] = x[n] - x[n] % POWERS[np.clip(places - DIGITS * n, 0, DIGITS)]
    return _trimmed(x)


def leading(x: Limbs) -> tuple[I64, I64]:
    """Return the digit count of non-negative numbers, and at least their first 9 digits, padded to 18."""
    x = spread(x) if _largest(x[-1]) > UNITS_MAX else x
    head, n_dropped = x[0], _ZERO
    for n in range(1, len(x)):
        head = np.where(x[n], x[n] * BASE + x[n - 1], head)
        n_dropped = np.where(x[n], DIGITS * (n - 1), n_dropped)
    n_digits = POWERS.searchsorted(head, "right")
    return n_digits + n_dropped, head * POWERS[18 - n_digits]


def trailing_zeros(x: Limbs, most: int) -> I64:
    """Count the zeros at the end of each number, up to `most`."""
    counts, x = np.zeros(len(x[-1]), np.int64), spread(x)
    for place in range(0, most, 3):
        n, digit = divmod(place, DIGITS)
        more = np.take(_ZEROS, _divmod(x[n] // 10**digit, 1000)[1]) if n < len(x) else 3
        counts += (counts == place) * more
    return np.minimum(counts, most)


def exceeds(x: Limbs, n_digits: int) -> Mask:
    """Return which numbers have more than `n_digits` digits."""
    if (_largest(x[-1]) + 1) * BASE ** (len(x) - 1) < 10**n_digits:
        return np.zeros(1, np.bool_)
    return leading(absolute(x)[0])[0] > n_digits


def to_matrix(x: Limbs, n_rows: int) -> I64:
    """Return a matrix with a row for each limb, as kernels take it."""
    matrix = np.empty((len(x), n_rows), np.int64)
    for n, limb in enumerate(x):
        matrix[n] = limb
    return matrix


def from_matrix(matrix: I64) -> Limbs:
    """Invert `to_matrix`."""
    return _trimmed(list(matrix))


def integers(x: Limbs) -> NDArray[Any]:
    """Return an array of Python integers."""
    total = x[-1].astype(object)
    for limb in reversed(x[:-1]):
        total = total * BASE + limb.astype(object)
    return total


def _from_integers(numbers: NDArray[Any]) -> Limbs:
    """Invert `integers` for non-negative numbers."""
    x: Limbs = []
    while numbers.max(initial=0) > UNITS_MAX:
        high, low = _divmod((numbers % BASE**2).astype(np.int64), BASE)
        x += [low, high]
        numbers = numbers // BASE**2
    return carried([*x, numbers.astype(np.int64)])
