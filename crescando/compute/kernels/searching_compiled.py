"""The numba version of `crescando.compute.kernels.searching`.

Many searches advance in lockstep, so that their cache misses overlap.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
from numba import njit, types
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U8, U64, Mask
from crescando.compute.kernels.jit import OPTIONS, inlined
from crescando.compute.kernels.string_offsets_compiled import length_of, start_of
from crescando.compute.kernels.unaligned import load_bytes, load_word, prefetch

_LOCKSTEP = 32
"""Searches in lockstep: enough to keep memory busy, few enough for the L1 cache. Not measured."""

_PREFETCH = 12
"""The prefetch distance, as in `strings_compiled`."""

_ONE, _EIGHT, _SIXTEEN, _THIRTY_TWO = np.uint64(1), np.uint64(8), np.uint64(16), np.uint64(32)
_BYTES_1, _BYTES_2 = np.uint64(0x00FF_00FF_00FF_00FF), np.uint64(0x0000_FFFF_0000_FFFF)
_ALL = np.uint64(0xFFFF_FFFF_FFFF_FFFF)


def _read(kind: Any) -> Any:
    return types.Array(kind, 1, "C", readonly=True)


def _compile(*signatures: Any) -> Callable[[Callable[..., Any]], Any]:
    return njit(list(signatures), cache=True, **OPTIONS)


@inlined
def _byteswap(word: Any) -> Any:
    """Reverse the bytes of a word, so that integer order equals byte order."""
    word = ((word >> _EIGHT) & _BYTES_1) | ((word & _BYTES_1) << _EIGHT)
    word = ((word >> _SIXTEEN) & _BYTES_2) | ((word & _BYTES_2) << _SIXTEEN)
    return (word >> _THIRTY_TWO) | (word << _THIRTY_TWO)


@inlined
def _prefix(heap: U8, at: Any, length: Any) -> Any:
    """Load up to eight bytes as a zero-padded big-endian integer."""
    if length == 0:
        return np.uint64(0)
    return _byteswap(load_bytes(heap, at, min(length, np.int64(8))))


@inlined
def _compare(left: U8, a: Any, n: Any, right: U8, b: Any, m: Any) -> Any:
    """Compare two slices whose zero-padded first eight bytes are equal; return -1, 0 or 1."""
    shorter = min(n, m)
    done = np.int64(8)
    while done < shorter:
        count = min(shorter - done, np.int64(8))
        if count == 8:
            one, two = load_word(left, a + done), load_word(right, b + done)
        else:
            one, two = load_bytes(left, a + done, count), load_bytes(right, b + done, count)
        if one != two:
            return np.int64(-1) if _byteswap(one) < _byteswap(two) else np.int64(1)
        done += 8
    return np.int64(n > m) - np.int64(n < m)


@inlined
def _count_below(prefixes: U64, words: U64, counts: I64) -> None:
    """Set `counts` to the number of sorted `prefixes` below each word."""
    for first in range(0, words.size, _LOCKSTEP):
        subset = words[first : first + _LOCKSTEP]
        bases = counts[first : first + _LOCKSTEP]
        bases[:] = 0
        size = prefixes.size
        while size > 1:
            half = size >> 1
            for j in range(subset.size):
                base = bases[j]
                bases[j] = base + half if prefixes[base + half - 1] < subset[j] else base
            size -= half
        if size > 0:
            for j in range(subset.size):
                bases[j] += np.int64(prefixes[bases[j]] < subset[j])


@inlined
def _bisect(
    heap: U8,
    offsets: NDArray[Any],
    order: I32,
    low: Any,
    high: Any,
    needles: U8,
    start: Any,
    length: Any,
    as_prefix: Any,
    limit: Any,
) -> Any:
    """Return the needle's lower bound (`limit` 0) or upper bound (`limit` 1) in ``order[low:high]``."""
    while low < high:
        middle = (low + high) >> 1
        code = np.int64(order[middle])
        begin, size = start_of(offsets, code), length_of(offsets, code)
        if as_prefix:
            size = min(size, length)
        if _compare(heap, begin, size, needles, start, length) < limit:
            low = middle + 1
        else:
            high = middle
    return low


def _signature(offsets: Any) -> Any:
    result: Any = types.UniTuple  # numba has no type stubs.
    return result(types.int64[::1], 2)(
        _read(types.uint8),
        _read(offsets),
        _read(types.int32),
        _read(types.uint64),
        _read(types.uint8),
        _read(types.int64),
        _read(types.int64),
        _read(types.boolean),
    )


@_compile(*map(_signature, (types.uint32, types.int64, types.uint8)))
def search_order(
    heap: U8,
    offsets: NDArray[Any],
    order: I32,
    prefixes: U64,
    needles: U8,
    starts: I64,
    lengths: I64,
    as_prefix: Mask,
) -> tuple[I64, I64]:
    """Search sorted strings; see `searching.search_order`."""
    n = starts.size
    low, high = np.empty(n, np.int64), np.empty(n, np.int64)
    words, tops = np.empty(n, np.uint64), np.empty(n, np.uint64)
    for i in range(n):
        word = _prefix(needles, starts[i], lengths[i])
        words[i] = word
        if as_prefix[i] and lengths[i] < 8:
            word |= _ALL >> (np.uint64(lengths[i]) * _EIGHT)
        # The exclusive upper bound. It wraps to 0 for the greatest word, which is handled below.
        tops[i] = word + _ONE
    _count_below(prefixes, words, low)
    _count_below(prefixes, tops, high)
    # One dependent load per loop, so that cache misses overlap. -1 marks searches that need no string.
    begins, sizes = np.full(n, -1, np.int64), np.zeros(n, np.int64)
    for i in range(n):
        if tops[i] == 0:
            high[i] = prefixes.size
        if low[i] < high[i] and not (as_prefix[i] and lengths[i] <= 8):
            begins[i] = order[(low[i] + high[i]) >> 1]
    for i in range(n):
        if begins[i] >= 0:
            code = begins[i]
            begins[i] = start_of(offsets, code)
            sizes[i] = length_of(offsets, code)
    for i in range(n):
        if i + _PREFETCH < n and begins[i + _PREFETCH] >= 0:
            prefetch(heap, begins[i + _PREFETCH])
        start, length, first, last = starts[i], lengths[i], low[i], high[i]
        is_prefix = as_prefix[i]
        if begins[i] >= 0 and last - first == 1:
            size = min(sizes[i], length) if is_prefix else sizes[i]
            side = _compare(heap, begins[i], size, needles, start, length)
            low[i] = first + np.int64(side < 0)
            high[i] = first + np.int64(side <= 0)
        elif begins[i] >= 0:
            first = _bisect(heap, offsets, order, first, last, needles, start, length, is_prefix, 0)
            low[i] = first
            high[i] = _bisect(heap, offsets, order, first, last, needles, start, length, is_prefix, 1)
        elif length > 0 and needles[start + length - 1] == 0:
            # A short prefix that ends in zero bytes: skip shorter strings with the same padded word.
            while first < last and prefixes[first] == words[i]:
                code = np.int64(order[first])
                if length_of(offsets, code) >= length:
                    break
                first += 1
            low[i] = first
    return low, high
