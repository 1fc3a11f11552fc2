"""Splits floats into digits in base 2**32, whose sums are exact, and rounds those sums."""

from collections.abc import Iterator

import numpy as np

from crescando.compute.columns.scaled import F64, I64

_BITS = 32
_MASK = (1 << _BITS) - 1
_MANTISSA_BITS = 53


def float_digits(floats: F64) -> tuple[Iterator[I64], int]:
    """Return the signed digits of finite floats, the lowest first, and the exponent of the lowest."""
    fractions, exponents = np.frexp(floats)
    used = exponents[fractions != 0] if fractions.any() else np.zeros(1, np.int64)
    lowest = int(used.min()) - _MANTISSA_BITS
    mantissas = np.ldexp(np.abs(fractions), _MANTISSA_BITS).astype(np.int64)
    signs, shifts = (
        np.sign(fractions).astype(np.int64),
        exponents.astype(np.int64) - (_MANTISSA_BITS + lowest),
    )

    def digits_at(bit: int) -> I64:
        shifted = mantissas >> np.clip(bit - shifts, 0, 63) << np.clip(shifts - bit, 0, _BITS)
        digits: I64 = (shifted & _MASK) * signs
        return digits

    return map(digits_at, range(0, int(used.max()) - lowest, _BITS)), lowest


def _carry(digits: I64) -> None:
    for place in range(len(digits) - 1):
        digits[place + 1] += digits[place] >> _BITS
        digits[place] &= _MASK


def nearest_floats(sums: I64, exponent: int) -> F64:
    """Return the float nearest to each column of a matrix, whose row n counts ``2**(exponent + 32 * n)``.

    The entries can have any sign. A result below the normal range must be exact, as a sum of floats is.
    """
    digits, columns = np.zeros((len(sums) + 4, sums.shape[1]), np.int64), np.arange(sums.shape[1])
    digits[2:-2] = sums
    _carry(digits)
    signs = np.where(digits[-1] < 0, -1, 1)
    digits *= signs
    _carry(digits)
    is_set = digits != 0
    top = len(digits) - 1 - is_set[::-1].argmax(axis=0)
    first, second, third = (digits[top - n, columns] for n in range(3))
    has_more = (is_set.argmax(axis=0) < top - 2) & (first != 0)
    # Both halves are exact floats, so their sum is rounded once. Further digits can only break a tie.
    high, low = (first << 16) | (second >> 16), ((second & 0xFFFF) << _BITS) | third
    leading = (high * 2.0**48 + (low + 0.5 * has_more)) * signs
    with np.errstate(over="ignore", under="ignore"):
        floats: F64 = np.ldexp(leading, (exponent + _BITS * (top - 4)).astype(np.int32))
    return floats
