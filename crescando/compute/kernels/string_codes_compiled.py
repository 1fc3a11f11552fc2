"""The numba versions of `crescando.compute.kernels.string_codes`."""

from typing import Any

import numpy as np
from numba import njit, types
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U8, Mask
from crescando.compute.kernels.jit import compiled, inlined, readable
from crescando.compute.kernels.unaligned import load_bytes, load_word

_INITIAL_BITS = 8
"""The base-2 logarithm of the initial capacity for distinct strings."""

_GOLDEN = np.uint64(0x9E37_79B9_7F4A_7C15)
_WORD_BYTES = np.int64(8)
_MIX = np.uint64(0xBF58_476D_1CE4_E5B9)
_ZERO, _ONE = np.uint64(0), np.uint64(1)

_HIGH_BITS = np.uint64(0x8080_8080_8080_8080)

_CODES, _MASK = readable(types.int32), readable(types.boolean)


@compiled(*(types.int64(readable(types.uint8), readable(offsets)) for offsets in (types.uint32, types.int64)))
def check_strings(heap: U8, offsets: NDArray[Any]) -> int:
    """Validate offsets and detect non-ASCII bytes; see `string_codes.check_strings`."""
    n = offsets.size - 1
    if np.int64(offsets[0]) != 0 or np.int64(offsets[n]) != heap.size:
        return -1
    descends = False
    for i in range(n):
        descends |= offsets[i + 1] < offsets[i]
    if descends:
        return -1
    combined = np.uint64(0)
    n_words = heap.size >> 3
    for i in range(n_words):
        combined |= load_word(heap, np.int64(i << 3))
    for i in range(n_words << 3, heap.size):
        combined |= np.uint64(heap[i])
    return 1 if combined & _HIGH_BITS else 0


@inlined
def _hash_long(heap: Any, start: Any, length: Any) -> Any:
    """Hash a string of more than eight bytes. Not inlining it into the main loop measured faster."""
    state, at, last = _ZERO, start, start + length - 8
    while at < last:
        state = (state ^ load_word(heap, at)) * _MIX
        state ^= state >> np.uint64(32)
        at += 8
    # The last word may overlap the previous one.
    return (state ^ load_word(heap, last)) * _MIX


@inlined
def _equal_long(heap: Any, one: Any, other: Any, length: Any) -> Any:
    """Return whether two strings of the same length, more than eight bytes, are equal."""
    last = length - 8
    for done in range(0, last, 8):
        if load_word(heap, one + done) != load_word(heap, other + done):
            return False
    return load_word(heap, one + last) == load_word(heap, other + last)


@inlined
def _first_slot(key: Any, length: Any, shift: Any) -> Any:
    return ((key ^ np.uint64(length)) * _GOLDEN) >> shift


@njit(cache=True, nogil=True, boundscheck=False, error_model="numpy")
def _factorize_from(
    heap: Any,
    offsets: Any,
    valid: Any,
    row: Any,
    count: Any,
    numbers: Any,
    firsts: Any,
    keys: Any,
    sizes: Any,
    table: Any,
    shift: Any,
) -> Any:
    """Number the strings from `row` on until `firsts` is full; return the next row and the distinct count.

    `table` has ``1 << (64 - shift)`` slots, each holding a number plus one, and is at most half full.
    """
    last = np.uint64(table.size - 1)
    for at in range(row, numbers.size):
        if valid.size and not valid[at]:
            numbers[at] = 0
            continue
        start = np.int64(offsets[at])
        length = np.int64(offsets[at + 1]) - start
        # A short string is its own key; a long one is hashed.
        key = _ZERO
        if length:
            key = load_bytes(heap, start, min(length, _WORD_BYTES))
        if length > _WORD_BYTES:
            key = _hash_long(heap, start, length)
        slot = _first_slot(key, length, shift)
        while table[slot]:
            number = np.uint64(table[slot] - _ONE)
            if (
                keys[number] == key
                and sizes[number] == length
                and (
                    length <= _WORD_BYTES
                    or _equal_long(heap, np.int64(offsets[np.uint64(firsts[number])]), start, length)
                )
            ):
                break
            slot = (slot + _ONE) & last
        if not table[slot]:
            if count == firsts.size:
                return at, count
            firsts[count], keys[count], sizes[count] = at, key, length
            count += 1
            table[slot] = count
        numbers[at] = table[slot] - 1
    return numbers.size, count


def _factorize_signature(offsets: Any) -> Any:
    result: Any = types.Tuple  # numba has no type stubs.
    return result((types.int32[::1], types.int64[::1]))(readable(types.uint8), readable(offsets), _MASK)


@compiled(_factorize_signature(types.uint32), _factorize_signature(types.int64))
def factorize_strings(heap: U8, offsets: NDArray[Any], valid: Mask) -> tuple[I32, I64]:
    """Number the distinct strings; see `string_codes.factorize_strings`."""
    numbers = np.empty(offsets.size - 1, np.int32)
    bits, row, count = _INITIAL_BITS, np.int64(0), np.int64(0)
    firsts = np.empty(1 << bits, np.int64)
    keys, sizes = np.empty(firsts.size, np.uint64), np.empty(firsts.size, np.int64)
    while True:
        table, shift = np.zeros(2 << bits, np.uint32), np.uint64(63 - bits)
        last = np.uint64(table.size - 1)
        for number in range(count):
            slot = _first_slot(keys[number], sizes[number], shift)
            while table[slot]:
                slot = (slot + _ONE) & last
            table[slot] = number + 1
        row, count = _factorize_from(
            heap, offsets, valid, row, count, numbers, firsts, keys, sizes, table, shift
        )
        if row == numbers.size:
            return numbers, firsts[:count].copy()
        bits += 1
        firsts = np.append(firsts, np.empty_like(firsts))
        keys, sizes = np.append(keys, np.empty_like(keys)), np.append(sizes, np.empty_like(sizes))


@compiled(types.boolean(_CODES, _MASK, types.int64))
def codes_in_range(codes: I32, valid: Mask, n_strings: int) -> bool:
    """Check the range of codes; see `string_codes.codes_in_range`."""
    outside = False
    if valid.size == 0:
        for row in range(codes.size):
            outside |= (codes[row] < 0) | (codes[row] >= n_strings)
    else:
        for row in range(codes.size):
            outside |= valid[row] & ((codes[row] < 0) | (codes[row] >= n_strings))
    return not outside


def _used_signature() -> Any:
    result: Any = types.Tuple  # numba has no type stubs.
    return result((types.int64[::1], types.boolean))(_CODES, _MASK, types.int64)


@compiled(_used_signature())
def used_codes(codes: I32, valid: Mask, n_strings: int) -> tuple[I64, bool]:
    """List the distinct codes; see `string_codes.used_codes`."""
    if valid.size == 0 and codes.size == n_strings:
        in_order = True
        for row in range(codes.size):
            in_order &= codes[row] == row
        if in_order:
            return np.arange(n_strings), True
    seen = np.zeros(n_strings, np.bool_)
    if valid.size == 0:
        for row in range(codes.size):
            seen[codes[row]] = True
    else:
        for row in range(codes.size):
            if valid[row]:
                seen[codes[row]] = True
    count = 0
    for code in range(n_strings):
        count += seen[code]
    used = np.empty(count, np.int64)
    count = 0
    for code in range(n_strings):
        if seen[code]:
            used[count] = code
            count += 1
    return used, False


@compiled(types.int32[::1](_CODES, _CODES, _MASK))
def remap_codes(mapping: I32, codes: I32, valid: Mask) -> I32:
    """Translate codes; see `string_codes.remap_codes`."""
    mapped = np.empty(codes.size, np.int32)
    if valid.size == 0:
        for row in range(codes.size):
            mapped[row] = mapping[codes[row]]
    else:
        for row in range(codes.size):
            mapped[row] = mapping[codes[row]] if valid[row] else 0
    return mapped
