"""The numba versions of `crescando.compute.kernels.string_offsets`, and accessors for other kernels.

The offset layout is known at compile time, so the tests of ``offsets.itemsize`` cost nothing.
"""

from typing import Any

import numpy as np
from numba import types
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64
from crescando.compute.kernels.jit import compiled, inlined, readable
from crescando.compute.kernels.unaligned import load_word, prefetch

_ONE, _EIGHT = np.uint64(1), np.uint64(8)
_ALL, _LOWER = np.uint64(0xFFFF_FFFF_FFFF_FFFF), np.uint64(0xFFFF_FFFF)
_EVEN, _SUM_LANES, _TOP = np.uint64(0x00FF_00FF_00FF_00FF), np.uint64(0x0001_0001_0001_0001), np.uint64(48)


OFFSET_TYPES = types.uint32, types.int64, types.uint8
"""The element types of a dictionary's offsets."""


@inlined
def _group(code: Any) -> Any:
    return (np.int64(code) >> 4) * 20


@inlined
def start_of(offsets: Any, code: Any) -> Any:
    """Return the heap offset at which a string starts."""
    if offsets.itemsize > 1:
        return np.int64(offsets[code])
    at, slot = _group(code), np.int64(code) & 15
    # Sum the lengths of the group's earlier strings, which are the bytes of two words.
    first, second = load_word(offsets, at + 4), load_word(offsets, at + 12)
    if slot < 8:
        first &= (_ONE << (np.uint64(slot) * _EIGHT)) - _ONE
        second = np.uint64(0)
    else:
        second &= (_ONE << (np.uint64(slot - 8) * _EIGHT)) - _ONE
    pairs = (first & _EVEN) + ((first >> _EIGHT) & _EVEN) + (second & _EVEN) + ((second >> _EIGHT) & _EVEN)
    return np.int64(load_word(offsets, at) & _LOWER) + np.int64((pairs * _SUM_LANES) >> _TOP)


@inlined
def length_of(offsets: Any, code: Any) -> Any:
    """Return a string's length in bytes."""
    if offsets.itemsize > 1:
        return np.int64(offsets[code + 1]) - np.int64(offsets[code])
    return np.int64(offsets[_group(code) + 4 + (np.int64(code) & 15)])


@inlined
def write_offset(offsets: Any, code: Any, end: Any, length: Any) -> Any:
    """Record the offset of a new string, given its end and its length."""
    if offsets.itemsize > 1:
        offsets[code + 1] = end
        return
    at = _group(code)
    offsets[at + 4 + (code & 15)] = length
    if code & 15 == 15:
        for i in range(4):
            offsets[at + 20 + i] = (end >> (8 * i)) & 255


@inlined
def prefetch_offset(offsets: Any, code: Any) -> Any:
    """Prefetch the offset entry of a string."""
    if offsets.itemsize > 1:
        prefetch(offsets, code)
    else:
        prefetch(offsets, _group(code))


def _slices_signature(offsets: Any) -> Any:
    result: Any = types.UniTuple  # numba has no type stubs.
    return result(types.int64[::1], 2)(readable(offsets), readable(types.int64))


@compiled(*map(_slices_signature, OFFSET_TYPES))
def slices_of(offsets: NDArray[Any], codes: I64) -> tuple[I64, I64]:
    """Locate strings in the heap; see `string_offsets.slices_of`."""
    starts, lengths = np.empty(codes.size, np.int64), np.empty(codes.size, np.int64)
    for i in range(codes.size):
        starts[i] = start_of(offsets, codes[i])
        lengths[i] = length_of(offsets, codes[i])
    return starts, lengths


@compiled(*[f"void(int64[::1], {offset}[::1], int32[::1])" for offset in ("uint32", "int64", "uint8")])
def add_lengths(sizes: I64, offsets: NDArray[Any], codes: I32) -> None:
    """Add string lengths to `sizes`; see `string_offsets.add_lengths`."""
    for i in range(codes.size):
        code = np.int64(codes[i])
        if code >= 0:
            sizes[i] += length_of(offsets, code)
