"""The numba versions of `crescando.compute.kernels.string_order`."""

from collections.abc import Callable
from typing import Any

import numpy as np
from numba import njit, types
from numba.extending import intrinsic
from numpy.typing import NDArray

from crescando.compute.kernels.base import I64, U8
from crescando.compute.kernels.jit import OPTIONS, compiled, readable
from crescando.compute.kernels.string_offsets_compiled import (
    OFFSET_TYPES,
    length_of,
    prefetch_offset,
    start_of,
)
from crescando.compute.kernels.string_order import CONTINUES, KEY_BYTES
from crescando.compute.kernels.unaligned import load_word, prefetch

_PREFETCH = 12
"""The prefetch distance, as in `strings_compiled`."""

_SIGN, _ONES = np.uint64(1 << 63), np.uint64((1 << 64) - 1)

_BYTES, _INTEGERS = readable(types.uint8), readable(types.int64)
_STRIDED = types.Array(types.int64, 1, "A", readonly=True)
_TUPLE: Any = types.Tuple  # numba has no type stubs.


def _reverse_bytes(context: Any, word: Any) -> Any:
    """Reverse the bytes of a word, so that integer order equals byte order."""
    return types.uint64(types.uint64), lambda target, builder, _, arguments: builder.bswap(arguments[0])


_byteswap: Any = intrinsic(_reverse_bytes)


def _inlined(function: Callable[..., Any]) -> Any:
    """Like `jit.inlined`, without counting the references to arrays, which would triple the time."""
    options: dict[str, Any] = {**OPTIONS, "forceinline": True, "no_cpython_wrapper": True, "_nrt": False}
    return njit(**options)(function)


@_inlined
def _prefix(heap: U8, at: Any, length: Any) -> Any:
    """Return the first bytes of a slice that is not empty, as a zero-padded big-endian word."""
    count, word = min(length, np.int64(8)), np.uint64(0)
    if at + 8 <= heap.size:
        word = load_word(heap, at)
    else:
        for i in range(count):
            word |= np.uint64(heap[at + i]) << np.uint64(8 * i)
    return _byteswap(word) & (_ONES << np.uint64(64 - 8 * count))


@_inlined
def _compare(left: U8, a: Any, n: Any, right: U8, b: Any, m: Any) -> Any:
    """Compare the slices ``left[a : a + n]`` and ``right[b : b + m]``; return -1, 0 or 1."""
    shorter, done = min(n, m), np.int64(0)
    while done + 8 < shorter and load_word(left, a + done) == load_word(right, b + done):
        done += 8
    if shorter:
        one, two = _prefix(left, a + done, shorter - done), _prefix(right, b + done, shorter - done)
        if one != two:
            return np.int64(one > two) - np.int64(one < two)
    return np.int64(n > m) - np.int64(n < m)


@_inlined
def _prefetch_ahead(heap: U8, starts: I64, index: Any) -> None:
    if index + _PREFETCH < starts.size:
        prefetch(heap, starts[index + _PREFETCH])


@compiled(_TUPLE((types.int64[::1], types.int64))(_BYTES, _INTEGERS, _INTEGERS))
def leading_keys(heap: U8, starts: I64, lengths: I64) -> tuple[I64, int]:
    """See `string_order.leading_keys`."""
    n_shared = lengths.min() if lengths.size else 0
    for i in range(starts.size):
        if n_shared == 0:
            break
        _prefetch_ahead(heap, starts, i)
        first, start = starts[0], starts[i]
        if _compare(heap, start, n_shared, heap, first, n_shared) != 0:
            n_shared = 0
            while heap[start + n_shared] == heap[first + n_shared]:
                n_shared += 1
    keys = np.empty(starts.size, np.int64)
    for i in range(starts.size):
        _prefetch_ahead(heap, starts, i)
        length, word = lengths[i] - n_shared, np.uint64(0)
        if length > 0:
            word = _prefix(heap, starts[i] + n_shared, min(length, KEY_BYTES))
        keys[i] = np.int64(word ^ _SIGN) | min(length + 1, CONTINUES)
    return keys, int(n_shared)


@_inlined
def _start(heap: U8, offsets: Any, codes: I64, index: Any, previous_end: Any) -> Any:
    """Return where the string of a code begins. Nearly unique strings mostly follow the previous one."""
    if index > 0 and codes[index] == codes[index - 1] + 1:
        return previous_end
    if index + 2 * _PREFETCH < codes.size:
        prefetch_offset(offsets, codes[index + 2 * _PREFETCH])
        prefetch(heap, start_of(offsets, codes[index + _PREFETCH]))
    return start_of(offsets, codes[index])


@_inlined
def _fill_sides(sides: Any, heap: U8, offsets: Any, codes: I64, other: U8, other_length: Any) -> None:
    end = np.int64(0)
    for i in range(codes.size):
        start, length = _start(heap, offsets, codes, i, end), length_of(offsets, codes[i])
        sides[i], end = _compare(heap, start, length, other, np.int64(0), other_length), start + length


@compiled(*[types.int8[::1](_BYTES, readable(each), _STRIDED, _BYTES) for each in OFFSET_TYPES])
def compare_with(heap: U8, offsets: NDArray[Any], codes: I64, other: U8) -> NDArray[np.int8]:
    """See `string_order.compare_with`."""
    sides, padded = np.empty(codes.size, np.int8), np.zeros(other.size + 8, np.uint8)
    for i in range(other.size):
        padded[i] = other[i]
    _fill_sides(sides, heap, offsets, codes, padded, other.size)
    return sides


@_inlined
def _fill_extremes(
    found: I64, slices: I64, heap: U8, offsets: Any, codes: I64, groups: I64, better: Any
) -> None:
    """Find the extremes. `slices` has the start and the length of each group's string so far."""
    end = np.int64(0)
    for i in range(codes.size):
        start, length, group = _start(heap, offsets, codes, i, end), length_of(offsets, codes[i]), groups[i]
        if (
            found[group] < 0
            or _compare(heap, start, length, heap, slices[group, 0], slices[group, 1]) == better
        ):
            found[group], slices[group, 0], slices[group, 1] = i, start, length
        end = start + length


def _extreme_signature(offsets: Any) -> Any:
    return types.int64[::1](_BYTES, readable(offsets), _STRIDED, _STRIDED, types.int64, types.boolean)


@compiled(*map(_extreme_signature, OFFSET_TYPES))
def extreme_codes(
    heap: U8, offsets: NDArray[Any], codes: I64, groups: I64, n_groups: int, is_greatest: bool
) -> I64:
    """See `string_order.extreme_codes`."""
    found, slices = np.full(n_groups, -1, np.int64), np.empty((n_groups, 2), np.int64)
    _fill_extremes(found, slices, heap, offsets, codes, groups, 1 if is_greatest else -1)
    return found
