"""The numba versions of `crescando.compute.kernels.packing`."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numba import types
from numpy.typing import NDArray

from crescando.compute.kernels.base import I64, U8, Mask
from crescando.compute.kernels.jit import compiled, readable
from crescando.compute.kernels.unaligned import copy_word, load_bytes, load_word

_CHUNK = 4096
"""Numbers packed between checks for overflow, so that a failing attempt stops early."""

_WIDE = ("int32", "int64")


@compiled("boolean[::1](uint8[::1], int64[::1])")
def take_bits(packed: U8, rows: I64) -> Mask:
    """Gather bits; see `packing.take_bits`."""
    bits = np.empty(rows.size, np.bool_)
    for i in range(rows.size):
        bits[i] = (packed[rows[i] >> 3] >> np.uint8(rows[i] & 7)) & 1
    return bits


_SIGNED = ("int8", "int16", "int32", "int64")


@compiled(
    *[
        f"void({narrow}[::1], int64, int64, {wide}[::1])"
        for index, narrow in enumerate(_SIGNED)
        for wide in _SIGNED[index + 1 :]
    ]
)
def widen(numbers: NDArray[Any], base: int, scale: int, into: NDArray[Any]) -> None:
    """Decode numbers; see `packing.widen`."""
    for i in range(numbers.size):
        into[i] = np.int64(numbers[i]) * scale + base


@compiled(*[f"void({kind}[::1], int64, float64[::1])" for kind in _SIGNED])
def divide(numbers: NDArray[Any], divisor: int, into: NDArray[np.float64]) -> None:
    """Decode scaled floats; see `packing.divide`."""
    by = np.float64(divisor)
    for i in range(numbers.size):
        into[i] = np.float64(numbers[i]) / by


def _pack_signatures(into: Sequence[Any], *more: Any) -> list[Any]:
    common = readable(types.boolean), types.int64, types.int64
    return [
        types.boolean(readable(values), *common, each, *more)
        for values in (types.int32, types.int64)
        for each in into
    ]


_NARROW = [types.int8[::1], types.int16[::1], types.int32[::1]]


@compiled(*_pack_signatures([*_NARROW, types.int64[::1]], types.int64))
def _pack(values: NDArray[Any], valid: Mask, base: int, scale: int, into: NDArray[Any], width: int) -> bool:
    """Encode values, and return whether all are exact and fit in `width` bytes."""
    right = np.int64(64 - 8 * width)
    # Becomes nonzero if any number overflows or is inexact.
    mismatch = np.int64(0)
    if scale != 1:
        for i in range(values.size):
            offset = np.int64(values[i]) - base if valid.size == 0 or valid[i] else np.int64(0)
            number = np.int64(np.rint(np.float64(offset) / np.float64(scale)))
            mismatch |= (number << right >> right ^ number) | (number * scale ^ offset)
            into[i] = number
    elif valid.size:
        for i in range(values.size):
            number = np.int64(values[i]) - base if valid[i] else np.int64(0)
            mismatch |= number << right >> right ^ number
            into[i] = number
    else:
        for i in range(values.size):
            number = np.int64(values[i]) - base
            mismatch |= number << right >> right ^ number
            into[i] = number
    return bool(mismatch == 0)


@compiled(*_pack_signatures(_NARROW))
def pack(values: NDArray[Any], valid: Mask, base: int, scale: int, into: NDArray[Any]) -> bool:
    """Encode values; see `packing.pack`."""
    for start in range(0, values.size, _CHUNK):
        chunk = slice(start, start + _CHUNK)
        if not _pack(values[chunk], valid[chunk], base, scale, into[chunk], into.itemsize):
            return False
    return True


@compiled(*_pack_signatures([types.uint8[:, ::1]]))
def pack_bytes(values: NDArray[Any], valid: Mask, base: int, scale: int, into: U8) -> bool:
    """Encode values in a few bytes each; see `packing.pack_bytes`."""
    packed, width = into.reshape(-1), into.shape[1]
    numbers = np.empty(_CHUNK, np.int64)
    words = numbers.view(np.uint8)
    for start in range(0, values.size, _CHUNK):
        chunk = slice(start, start + _CHUNK)
        if not _pack(values[chunk], valid[chunk], base, scale, numbers, width):
            return False
        for i in range(values[chunk].size):
            at = (start + i) * width
            if at + 8 <= packed.size:
                # The following numbers overwrite the excess bytes.
                copy_word(packed, at, words, 8 * i)
            else:
                for byte in range(width):
                    packed[at + byte] = words[8 * i + byte]
    return True


@compiled(*[f"void(uint8[:, ::1], int64, int64, {wide}[::1])" for wide in _WIDE])
def widen_bytes(numbers: U8, base: int, scale: int, into: NDArray[Any]) -> None:
    """Decode numbers of a few bytes each; see `packing.widen_bytes`."""
    packed, width = numbers.reshape(-1), numbers.shape[1]
    left, right = np.uint64(64 - 8 * width), np.int64(64 - 8 * width)
    # An eight-byte load of the last numbers would be out of bounds.
    n_safe = (packed.size - 8) // width + 1 if packed.size >= 8 else 0
    for i in range(n_safe):
        into[i] = (np.int64(load_word(packed, i * width) << left) >> right) * scale + base
    for i in range(n_safe, into.size):
        into[i] = (np.int64(load_bytes(packed, i * width, width) << left) >> right) * scale + base


@compiled(*[f"void(uint8[:, ::1], int64[::1], int64, int64, {wide}[::1])" for wide in _WIDE])
def take_bytes(numbers: U8, rows: I64, base: int, scale: int, into: NDArray[Any]) -> None:
    """Decode the given rows; see `packing.take_bytes`."""
    packed, width = numbers.reshape(-1), numbers.shape[1]
    left, right = np.uint64(64 - 8 * width), np.int64(64 - 8 * width)
    for i in range(into.size):
        word = load_bytes(packed, rows[i] * width, width)
        into[i] = (np.int64(word << left) >> right) * scale + base
