"""NumPy versions of the kernels for frame-of-reference encoding; `packing_compiled` has the compiled ones.

A column *value* is stored as the narrow *number* ``(value - base) / scale``. The ``pack`` functions encode,
and the ``widen`` functions decode.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I64, Mask, kernel


@kernel
def divide(numbers: NDArray[Any], divisor: int, into: NDArray[np.float64]) -> None:
    """Decode floats stored as scaled integers: write ``numbers / divisor``, with a single rounding."""
    np.copyto(into, numbers)
    into /= divisor


@kernel
def pack(values: NDArray[Any], valid: Mask, base: int, scale: int, into: NDArray[Any]) -> bool:
    """Encode int32 or int64 values into an int8, int16 or int32 array.

    Return whether every number is integral and fits; if not, `into` is left with arbitrary contents.
    NULL rows become 0. An empty `valid` means that no row is NULL.
    """
    numbers, fits = _scaled(values, valid, base, scale, 8 * into.itemsize)
    np.copyto(into, numbers, casting="unsafe")
    return fits


@kernel
def pack_bytes(values: NDArray[Any], valid: Mask, base: int, scale: int, into: NDArray[np.uint8]) -> bool:
    """Like `pack`, for little-endian numbers of one to six bytes; `into` has the shape (n, width)."""
    numbers, fits = _scaled(values, valid, base, scale, 8 * into.shape[1])
    into[:] = numbers.astype("<i8").view(np.uint8).reshape(-1, 8)[:, : into.shape[1]]
    return fits


def _scaled(values: NDArray[Any], valid: Mask, base: int, scale: int, n_bits: int) -> tuple[I64, bool]:
    """Return the encoded numbers, and whether all are exact and fit in `n_bits` signed bits."""
    wide = values.astype(np.int64)
    if len(valid):
        wide = np.where(valid, wide, np.int64(base))
    numbers = offset = wide - np.int64(base)
    if scale != 1:
        # Round the float quotient and verify it below. Numbers have at most 48 bits, far below 2**52, so the
        # rounding error is far below one half.
        numbers = np.rint(offset / scale).astype(np.int64)
    shift = 64 - n_bits
    return numbers, bool(
        ((numbers << shift >> shift == numbers) & (numbers * np.int64(scale) == offset)).all()
    )


@kernel
def widen_bytes(numbers: NDArray[np.uint8], base: int, scale: int, into: NDArray[Any]) -> None:
    """Like `widen`, for numbers written by `pack_bytes`."""
    n_rows, width = numbers.shape
    words = np.zeros((n_rows, 8), np.uint8)
    words[:, 8 - width :] = numbers
    np.copyto(into, words.view("<i8").reshape(-1) >> (64 - 8 * width), casting="unsafe")
    widen(into, base, scale, into)


@kernel
def take_bytes(numbers: NDArray[np.uint8], rows: I64, base: int, scale: int, into: NDArray[Any]) -> None:
    """Like `widen_bytes`, for the given rows."""
    widen_bytes(numbers[rows], base, scale, into)


@kernel
def take_bits(packed: NDArray[np.uint8], rows: I64) -> Mask:
    """Return the given bits of a bitmap, in which each byte starts with its least significant bit."""
    bits: Mask = (packed[rows >> 3] >> (rows & 7).astype(np.uint8) & np.uint8(1)).view(np.bool_)
    return bits


@kernel
def widen(numbers: NDArray[Any], base: int, scale: int, into: NDArray[Any]) -> None:
    """Decode signed numbers to ``base + scale * number`` in a wider array. Overflow wraps around."""
    np.copyto(into, numbers)
    if scale != 1:
        into *= into.dtype.type(scale)
    into += into.dtype.type(base)
