"""The numba versions of `crescando.compute.kernels.reducing`."""

from functools import partial
from typing import Any

import numpy as np
from numba import njit, types
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U8, Mask
from crescando.compute.kernels.jit import OPTIONS, readable
from crescando.compute.kernels.reducing import FLOAT_LIMBS

_kernel = partial(njit, cache=True, **OPTIONS)
_WIDENED = [(wide, f"int{bits}[::1]") for wide in (16, 32, 64) for bits in (8, 16, 32) if bits < wide]


@_kernel(["(int64[::1], float64[::1], int64)"])
def float_totals(groups: I64, numbers: NDArray[np.float64], n_groups: int) -> I64:
    """Sum finite floats exactly by group."""
    sums, words = np.zeros(n_groups * FLOAT_LIMBS, np.int64), numbers.view(np.int64)
    for i in range(words.size):
        word = words[i]
        exponent, sign = (word >> 52) & 0x7FF, (word >> 63) | 1
        mantissa = (word & ((1 << 52) - 1)) | (min(exponent, 1) << 52)
        shift = max(exponent, 1) + 52
        low = (mantissa & 0xFFFF_FFFF) << (shift & 31)
        high = ((mantissa >> 32) << (shift & 31)) + (low >> 32)
        at = np.int64(groups[i]) * FLOAT_LIMBS + (shift >> 5)
        sums[np.uint64(at)] += sign * (low & 0xFFFF_FFFF)
        sums[np.uint64(at + 1)] += sign * (high & 0xFFFF_FFFF)
        sums[np.uint64(at + 2)] += sign * (high >> 32)
    return sums


@_kernel(
    [
        f"(int{wide}[::1], int64[::1], {narrow}, int64[::1], int64, int64)"
        for wide, narrow in (*_WIDENED, (64, "uint8[:, ::1]"))
    ]
)
def copy_widened(
    into: NDArray[Any], positions: I64, numbers: NDArray[Any], rows: I64, base: int, scale: int
) -> None:
    """Decode the given rows into their output positions."""
    for i in range(rows.size):
        row = rows[i]
        if numbers.ndim == 1:
            number = np.int64(numbers[row])
        else:
            top = np.int64(np.int8(numbers[row, 2]))
            number = top << 16 | np.int64(numbers[row, 1]) << 8 | np.int64(numbers[row, 0])
        into[positions[i]] = base + scale * number


@_kernel(["(boolean[::1], int64[::1], uint8[::1], int64[::1])"])
def copy_bits(into: Mask, positions: I64, packed: U8, rows: I64) -> None:
    """Copy the bits of the given rows into their output positions."""
    for i in range(rows.size):
        into[positions[i]] = (packed[rows[i] >> 3] >> (rows[i] & 7)) & 1


@_kernel(["(uint8[::1],)"])
def unpack_triples(packed: U8) -> I32:
    """Decode three-byte integers; the constant stride lets the loop vectorize."""
    numbers = np.empty(packed.size // 3, np.int32)
    for i in range(numbers.size):
        top = np.int32(np.int8(packed[np.uint64(3 * i + 2)]))
        numbers[i] = (
            top << 16 | np.int32(packed[np.uint64(3 * i + 1)]) << 8 | np.int32(packed[np.uint64(3 * i)])
        )
    return numbers


@_kernel([f"(int32[::1], {code}[::1], int64)" for code in ("uint8", "int8", "int16", "int32", "int64")])
def look_up(table: I32, codes: NDArray[Any], offset: int) -> I32:
    """Translate codes without widening them first."""
    found, last = np.empty(codes.size, np.int32), np.uint64(table.size - 1)
    for i in range(codes.size):
        found[i] = table[min(np.uint64(codes[i] + offset), last)]
    return found


@_kernel([(readable(types.int64),)])
def _all_bits(numbers: I64) -> Any:
    bits = np.int64(0)
    for i in range(numbers.size):
        bits |= numbers[i] ^ numbers[i] >> 63
    return bits


def magnitude(numbers: I64) -> int:
    """Bound the absolute values; see `reducing.magnitude`."""
    return 1 << int(_all_bits(numbers)).bit_length()
