"""Kernels that aggregate, decode and copy columns in their stored encoding.

The scan calls each through `kernels.selected`, which may substitute its version in `reducing_compiled`.
A *limb* is a 32-bit digit of an exact sum (`expressions.aggregate`).
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels import packing
from crescando.compute.kernels.base import I32, I64, U8, Mask, kernel

FLOAT_LIMBS = 72
"""An upper bound on the 32-bit limbs that the finite floats span."""


def float_digits(numbers: NDArray[np.float64]) -> tuple[I64, list[NDArray[np.float64]]]:
    """Return the index of the lowest limb that each finite float occupies, and three signed limbs from there.

    A float is an integer multiple of 2**-1127: `frexp` gives a 53-bit mantissa and an exponent above -1074.
    """
    fractions, exponents = np.frexp(np.abs(numbers))
    mantissa = (fractions * float(1 << 53)).astype(np.int64)
    shift = exponents.astype(np.int64) + 1_074
    low = (mantissa & 0xFFFF_FFFF) << (shift & 31)
    high = ((mantissa >> 32) << (shift & 31)) + (low >> 32)
    digits = low & 0xFFFF_FFFF, high & 0xFFFF_FFFF, high >> 32
    return shift >> 5, [np.copysign(digit, numbers) for digit in digits]


@kernel
def float_totals(groups: I64, numbers: NDArray[np.float64], n_groups: int) -> I64:
    """Return the exact sums of at most 2**21 finite floats, as `FLOAT_LIMBS` digits per group."""
    limbs, digits = float_digits(numbers)
    cells, sums = groups.astype(np.int64) * FLOAT_LIMBS + limbs, np.zeros(n_groups * FLOAT_LIMBS, np.int64)
    for index, digit in enumerate(digits):
        sums[index:] += np.bincount(cells, digit, len(sums) - index).astype(np.int64)
    return sums


@kernel
def copy_widened(
    into: NDArray[Any], positions: I64, numbers: NDArray[Any], rows: I64, base: int, scale: int
) -> None:
    """Set ``into[positions] = base + scale * numbers[rows]``; a 2-D `numbers` holds 24-bit integers."""
    values = np.empty(len(rows), into.dtype)
    (packing.widen if numbers.ndim == 1 else packing.widen_bytes)(numbers[rows], base, scale, values)
    into[positions] = values


@kernel
def copy_bits(into: Mask, positions: I64, packed: U8, rows: I64) -> None:
    """Set ``into[positions]`` to the bits of the given rows."""
    into[positions] = packing.take_bits(packed, rows)


@kernel
def unpack_triples(packed: U8) -> I32:
    """Return the signed three-byte integers in a flat array, which is not empty."""
    numbers = np.empty(len(packed) // 3, np.int32)
    numbers[0] = int.from_bytes(packed[:3].tobytes(), "little", signed=True)
    # Read all but the first as overlapping 32-bit words, and shift out the preceding number's byte.
    np.right_shift(np.ndarray(len(numbers) - 1, "<i4", packed, 2, (3,)), 8, out=numbers[1:])
    return numbers


@kernel
def look_up(table: I32, codes: NDArray[Any], offset: int) -> I32:
    """Return ``table[codes + offset]``; the result is arbitrary where that lies outside the table."""
    return table.take(codes.astype(np.int64) + offset, mode="clip")


@kernel
def magnitude(numbers: I64) -> int:
    """Return a bound on the absolute values, which is at most twice the greatest."""
    low, high = int(numbers.min(initial=0)), int(numbers.max(initial=0))
    return 1 << max(~low, high).bit_length()
