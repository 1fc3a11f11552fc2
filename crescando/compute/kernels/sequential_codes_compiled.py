"""The numba versions of `crescando.compute.kernels.sequential_codes`."""

from typing import Any

import numpy as np
from numba import types

from crescando.compute.kernels.base import I32, I64, U64, Mask
from crescando.compute.kernels.jit import compiled, inlined, readable

_ONE, _THREE, _EIGHT, _SIXTY_THREE = np.uint64(1), np.uint64(3), np.uint64(8), np.uint64(63)
_BYTE = np.uint64(0xFF)
_FULL = np.uint64(0xFFFF_FFFF_FFFF_FFFF)

_PREFIX_COUNTS = np.cumsum(np.arange(256)[:, None] >> np.arange(8) & 1, axis=1).astype(np.int32).reshape(-1)
"""Entry ``8 * byte + i`` is the number of set bits among bits 0 to i of that byte."""

_CODES, _MASK = readable(types.int32), readable(types.boolean)
_WORDS, _BASES, _ROWS = types.uint64[::1], types.int32[::1], readable(types.int64)


@inlined
def _popcount(word: Any) -> Any:
    word -= (word >> _ONE) & np.uint64(0x5555_5555_5555_5555)
    word = (word & np.uint64(0x3333_3333_3333_3333)) + (
        (word >> np.uint64(2)) & np.uint64(0x3333_3333_3333_3333)
    )
    word = (word + (word >> np.uint64(4))) & np.uint64(0x0F0F_0F0F_0F0F_0F0F)
    return np.int64((word * np.uint64(0x0101_0101_0101_0101)) >> np.uint64(56))


def _encode_signature() -> Any:
    result: Any = types.Tuple  # numba has no type stubs.
    return result((types.int64, types.int64[::1]))(_CODES, _MASK, types.int64, types.int64, _WORDS, _BASES)


@compiled(_encode_signature())
def encode_sequential(
    codes: I32, valid: Mask, first: int, last: int, words: U64, bases: I32
) -> tuple[int, I64]:
    """Append codes; see `sequential_codes.encode_sequential`."""
    exceptions = np.empty(codes.size, np.int64)
    n_exceptions = np.int64(0)
    highest: Any = np.int64(last)
    has_nulls = valid.size > 0
    start: Any = np.int64(0)
    while start < codes.size:
        index = (first + start) >> 6
        at = np.uint64(first + start) & _SIXTY_THREE
        stop: Any = min(start + 64 - np.int64(at), codes.size)
        if at:
            word = words[index] & ((_ONE << at) - _ONE)
            code = np.int64(bases[index]) + _popcount(word)
        else:
            word = np.uint64(0)
            code = highest
            for i in range(start, stop):
                if codes[i] > highest and not (has_nulls and not valid[i]):
                    code = np.int64(codes[i]) - 1
                    break
            bases[index] = code
        for i in range(start, stop):
            if not (has_nulls and not valid[i]):
                is_new = codes[i] > highest
                if is_new:
                    highest = np.int64(codes[i])
                    word |= _ONE << at
                code += np.int64(is_new)
                exceptions[n_exceptions] = first + i
                n_exceptions += np.int64(code != codes[i])
            at += _ONE
        words[index] = word
        start = stop
    return highest, exceptions[:n_exceptions].copy()


@compiled(types.void(_WORDS, _BASES, types.int64, _BASES))
def decode_sequential(words: U64, bases: I32, first: int, into: I32) -> None:
    """Decode consecutive rows; see `sequential_codes.decode_sequential`."""
    start: Any = np.int64(0)
    while start < into.size:
        index = (first + start) >> 6
        at = np.uint64(first + start) & _SIXTY_THREE
        stop: Any = min(start + 64 - np.int64(at), into.size)
        code = bases[index] + np.int32(_popcount(words[index] & ((_ONE << at) - _ONE)))
        rest = words[index] >> at
        while stop - start >= 8:
            # Unsigned indices avoid numba's check for negative ones.
            byte, to = (rest & _BYTE) << _THREE, np.uint64(start)
            for i in range(8):
                into[to + np.uint64(i)] = code + _PREFIX_COUNTS[byte + np.uint64(i)]
            code += _PREFIX_COUNTS[byte + np.uint64(7)]
            rest >>= _EIGHT
            start += 8
        while start < stop:
            code += np.int32(rest & _ONE)
            rest >>= _ONE
            into[start] = code
            start += 1


@compiled(types.int32[::1](_WORDS, _BASES, _CODES, _CODES, _ROWS))
def take_sequential(words: U64, bases: I32, exception_rows: I32, exception_codes: I32, rows: I64) -> I32:
    """Decode the given rows; see `sequential_codes.take_sequential`."""
    codes = np.empty(rows.size, np.int32)
    for i in range(rows.size):
        row = rows[i]
        upto = words[row >> 6] & (_FULL >> (_SIXTY_THREE - (np.uint64(row) & _SIXTY_THREE)))
        codes[i] = bases[row >> 6] + _popcount(upto)
    if exception_rows.size == 0:
        return codes
    descends = False
    for i in range(1, rows.size):
        descends |= rows[i] < rows[i - 1]
    low = np.int64(0)
    for i in range(rows.size):
        if descends:
            low, n = np.int64(0), exception_rows.size
            while n > 1:
                half = n >> 1
                low += half * np.int64(exception_rows[low + half] <= rows[i])
                n -= half
        else:
            while low + 1 < exception_rows.size and exception_rows[low] < rows[i]:
                low += 1
        if exception_rows[low] == rows[i]:
            codes[i] = exception_codes[low]
    return codes


@inlined
def _nth_set_bit(word: Any, count: Any) -> Any:
    """Return the position of a word's `count`-th set bit, counting from 1."""
    for _ in range(count - 1):
        word &= word - _ONE
    return _popcount((word & (~word + _ONE)) - _ONE)


@compiled(types.int64(_WORDS, _BASES, types.int64, types.int64, types.int64))
def _lower_bound(words: U64, bases: I32, low: int, high: int, code: int) -> Any:
    """Return the first row in words ``low:high`` whose code is at least `code`, or the row after them."""
    first, end = low, high
    while first < end:
        middle = (first + end) >> 1
        if bases[middle] < code:
            first = middle + 1
        else:
            end = middle
    # Of the words whose base is below the code, only the last can reach it.
    if first > low:
        wanted = code - np.int64(bases[first - 1])
        if _popcount(words[first - 1]) >= wanted:
            return 64 * (first - 1) + _nth_set_bit(words[first - 1], wanted)
    return 64 * first


def _find_signature() -> Any:
    result: Any = types.UniTuple  # numba has no type stubs.
    return result(types.int64[::1], 2)(_WORDS, _BASES, types.int64, types.int64, _ROWS)


@compiled(_find_signature())
def find_sequential(words: U64, bases: I32, start: int, stop: int, keys: I64) -> tuple[I64, I64]:
    """Find the rows that have the given codes; see `sequential_codes.find_sequential`."""
    low, high = start >> 6, (stop + 63) >> 6
    firsts, ends = np.empty(keys.size, np.int64), np.empty(keys.size, np.int64)
    n = np.int64(0)
    for i in range(keys.size):
        firsts[i] = max(_lower_bound(words, bases, low, high, keys[i]), start)
        ends[i] = max(min(_lower_bound(words, bases, low, high, keys[i] + 1), stop), firsts[i])
        n += ends[i] - firsts[i]
    rows, key_indices = np.empty(n, np.int64), np.empty(n, np.int64)
    at = np.int64(0)
    for i in range(keys.size):
        for row in range(firsts[i], ends[i]):
            rows[at] = row
            key_indices[at] = i
            at += 1
    return rows, key_indices
