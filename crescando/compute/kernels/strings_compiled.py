"""The numba versions of `crescando.compute.kernels.strings`.

Input arrays are declared read-only, because arrays received from the network are.
"""

from typing import Any

import numpy as np
from numba import types
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U8, U32, U64, Mask
from crescando.compute.kernels.jit import compiled, inlined, readable
from crescando.compute.kernels.string_offsets_compiled import (
    OFFSET_TYPES,
    length_of,
    prefetch_offset,
    start_of,
    write_offset,
)
from crescando.compute.kernels.unaligned import (
    WIDE,
    copy_half,
    copy_wide,
    copy_word,
    load_bytes,
    load_word,
    prefetch,
)

_GOLDEN = np.uint64(0x9E37_79B9_7F4A_7C15)
_MIX_1 = np.uint64(0xBF58_476D_1CE4_E5B9)
_MIX_2 = np.uint64(0x94D0_49BB_1331_11EB)
_THIRTY, _TWENTY_SEVEN, _THIRTY_ONE, _THIRTY_TWO = np.uint64(30), np.uint64(27), np.uint64(31), np.uint64(32)
_PREFETCH = 12
"""The prefetch distance in strings, chosen by measurement."""

_RING = 16
"""The size of the ring buffer in `take_slices`: a power of two above `_PREFETCH`."""

_LOCKSTEP = 64
"""Strings looked up in lockstep, so that their three cache misses (slot, offset, bytes) overlap."""


_LOWER = np.uint64(0xFFFF_FFFF)
_ONE = np.uint64(1)


_BYTES, _INTS, _WORDS = readable(types.uint8), readable(types.int64), readable(types.uint64)


def _take_signature(offsets: Any) -> Any:
    result: Any = types.Tuple  # numba has no type stubs.
    return result((types.uint8[::1], types.int64[::1]))(_BYTES, readable(offsets), _INTS)


@inlined
def _mix(word: Any) -> Any:
    word = (word ^ (word >> _THIRTY)) * _MIX_1
    word = (word ^ (word >> _TWENTY_SEVEN)) * _MIX_2
    return word ^ (word >> _THIRTY_ONE)


@inlined
def _equal(left: Any, a: Any, right: Any, b: Any, length: Any) -> Any:
    """Return whether two byte ranges are equal."""
    done = np.int64(0)
    while done + 8 <= length:
        if load_word(left, a + done) != load_word(right, b + done):
            return False
        done += 8
    return done == length or load_bytes(left, a + done, length - done) == load_bytes(
        right, b + done, length - done
    )


@compiled(types.uint64[::1](_WORDS, types.uint64))
def hash_words(words: U64, seed: np.uint64) -> U64:
    """Hash words; see `strings.hash_words`."""
    hashes = np.empty(words.size, np.uint64)
    for row in range(words.size):
        hashes[row] = _mix(_mix(words[row] ^ seed) + _GOLDEN)
    return hashes


@compiled(types.uint64[::1](_BYTES, _INTS, _INTS, types.uint64))
def hash_slices(heap: U8, starts: I64, lengths: I64, seed: np.uint64) -> U64:
    """Hash slices; see `strings.hash_slices`."""
    hashes = np.empty(starts.size, np.uint64)
    for row in range(starts.size):
        at, length = starts[row], lengths[row]
        state = _mix((np.uint64(length) + _GOLDEN) ^ seed)
        stop = at + (length & ~7)
        while at < stop:
            word = load_word(heap, at)
            state = _mix((state ^ word) + _GOLDEN)
            at += 8
        if length & 7:
            state = _mix((state ^ load_bytes(heap, at, length & 7)) + _GOLDEN)
        hashes[row] = _mix(state)
    return hashes


@compiled(types.uint64[::1](_BYTES, _INTS, _INTS))
def fingerprint_slices(heap: U8, starts: I64, lengths: I64) -> U64:
    """Hash slices cheaply; see `strings.fingerprint_slices`."""
    hashes = np.empty(starts.size, np.uint64)
    for row in range(starts.size):
        at, length = starts[row], lengths[row]
        state = np.uint64(length) * _GOLDEN
        stop = at + (length & ~7)
        while at < stop:
            state = (state ^ load_word(heap, at)) * _MIX_1
            state ^= state >> _THIRTY_TWO
            at += 8
        if length & 7:
            state = (state ^ load_bytes(heap, at, length & 7)) * _MIX_1
            state ^= state >> _THIRTY_TWO
        hashes[row] = _mix(state)
    return hashes


@compiled(types.boolean[::1](_BYTES, _INTS, _INTS, _BYTES, _INTS, _INTS))
def equal_slices(
    left: U8, left_starts: I64, left_lengths: I64, right: U8, right_starts: I64, right_lengths: I64
) -> Mask:
    """Compare slices for equality; see `strings.equal_slices`."""
    equal = np.empty(left_starts.size, np.bool_)
    for row in range(left_starts.size):
        length = left_lengths[row]
        equal[row] = length == right_lengths[row] and _equal(
            left, left_starts[row], right, right_starts[row], length
        )
    return equal


@inlined
def _copy(target: Any, to: Any, source: Any, start: Any, length: Any) -> Any:
    """Copy bytes in steps of `WIDE`, which may write past `length` but stay inside both arrays."""
    done = np.int64(0)
    stop = min(length, min(source.size - start, target.size - to) - (WIDE - 1))
    while done < stop:
        copy_wide(target, to + done, source, start + done)
        done += WIDE
    while done < length:
        target[to + done] = source[start + done]
        done += 1


@compiled(types.uint8[::1](_BYTES, _INTS, _INTS))
def gather_terminated(heap: U8, starts: I64, lengths: I64) -> U8:
    """Concatenate zero-terminated slices; see `strings.gather_terminated`."""
    total = starts.size
    for row in range(starts.size):
        total += lengths[row]
    copied = np.empty(total + WIDE, np.uint8)
    done = np.int64(0)
    for row in range(starts.size):
        if row + _PREFETCH < starts.size:
            prefetch(heap, starts[row + _PREFETCH])
        _copy(copied, done, heap, starts[row], lengths[row])
        done += lengths[row]
        copied[done] = 0
        done += 1
    return copied[:done]


@compiled(types.uint8[::1](_BYTES, _INTS, _INTS))
def gather_slices(heap: U8, starts: I64, lengths: I64) -> U8:
    """Concatenate slices; see `strings.gather_slices`."""
    total = 0
    for row in range(starts.size):
        total += lengths[row]
    # `_copy` may write too much, which the next slice overwrites.
    copied = np.empty(total + WIDE, np.uint8)
    done = np.int64(0)
    row = 0
    while row < starts.size:
        start = starts[row]
        stop = start + lengths[row]
        row += 1
        # Merge adjacent slices into one copy.
        while row < starts.size and starts[row] == stop:
            stop += lengths[row]
            row += 1
        if row + _PREFETCH < starts.size:
            prefetch(heap, starts[row + _PREFETCH])
        _copy(copied, done, heap, start, stop - start)
        done += stop - start
    return copied[:total]


@compiled(*map(_take_signature, OFFSET_TYPES))
def take_slices(heap: U8, offsets: NDArray[Any], indices: I64) -> tuple[U8, I64]:
    """Copy the strings at `indices`; see `strings.take_slices`."""
    out_offsets = np.empty(indices.size + 1, np.int64)
    total = np.int64(0)
    out_offsets[0] = 0
    for row in range(indices.size):
        index = indices[row]
        if index >= 0:
            total += length_of(offsets, index)
        out_offsets[row + 1] = total
    copied = np.empty(total + WIDE, np.uint8)
    # Each start is computed once, at prefetch time, and kept in a ring buffer.
    starts = np.zeros(_RING, np.int64)
    for row in range(-_PREFETCH, indices.size):
        ahead = row + _PREFETCH
        start = starts[row & (_RING - 1)]
        if ahead < indices.size and indices[ahead] >= 0:
            begin = start_of(offsets, indices[ahead])
            starts[ahead & (_RING - 1)] = begin
            prefetch(heap, begin)
        if row >= 0 and indices[row] >= 0:
            _copy(copied, out_offsets[row], heap, start, out_offsets[row + 1] - out_offsets[row])
    return copied[:total], out_offsets


@inlined
def _copy_exactly(target: Any, to: Any, source: Any, start: Any, length: Any) -> Any:
    """Copy exactly `length` bytes, in steps of which the last may overlap the previous one."""
    if length >= WIDE:
        done = np.int64(0)
        last = length - WIDE
        while done < last:
            copy_wide(target, to + done, source, start + done)
            done += WIDE
        copy_wide(target, to + last, source, start + last)
    elif length >= 8:
        copy_word(target, to, source, start)
        copy_word(target, to + length - 8, source, start + length - 8)
    elif length >= 4:
        copy_half(target, to, source, start)
        copy_half(target, to + length - 4, source, start + length - 4)
    else:
        for i in range(length):
            target[to + i] = source[start + i]


def _partition_signature(offsets: Any) -> Any:
    result: Any = types.Tuple  # numba has no type stubs.
    return result((types.uint8[::1], types.int64[::1]))(_BYTES, readable(offsets), _INTS, _BYTES, types.int64)


@compiled(_partition_signature(types.uint32), _partition_signature(types.int64))
def partition_slices(heap: U8, offsets: NDArray[Any], indices: I64, part: U8, n_parts: int) -> tuple[U8, I64]:
    """Copy strings grouped by part; see `strings.partition_slices`.

    Reads follow the input order, which is usually heap order, and each part has its own write cursor.
    """
    first = np.zeros(n_parts, np.int64)
    begin = np.zeros(n_parts, np.int64)
    for row in range(indices.size):
        index = indices[row]
        first[part[row]] += 1
        if index >= 0:
            begin[part[row]] += np.int64(offsets[index + 1]) - np.int64(offsets[index])
    rows = total = np.int64(0)
    for each in range(n_parts):
        n_rows, n_bytes = first[each], begin[each]
        first[each], begin[each] = rows, total
        rows += n_rows
        total += n_bytes
    out_offsets = np.empty(indices.size + 1, np.int64)
    out_offsets[indices.size] = total
    copied = np.empty(total, np.uint8)
    for row in range(indices.size):
        if row + _PREFETCH < indices.size and indices[row + _PREFETCH] >= 0:
            prefetch(heap, np.int64(offsets[indices[row + _PREFETCH]]))
        index, each = indices[row], part[row]
        out_offsets[first[each]] = begin[each]
        first[each] += 1
        if index >= 0:
            start = np.int64(offsets[index])
            length = np.int64(offsets[index + 1]) - start
            _copy_exactly(copied, begin[each], heap, start, length)
            begin[each] += length
    return copied, out_offsets


@inlined
def _slot(hashed: Any, size: Any) -> Any:
    return np.int64(((hashed >> _THIRTY_TWO) * np.uint64(size)) >> _THIRTY_TWO)


@inlined
def _has_tag(word: Any, hashed: Any, shift: Any) -> Any:
    """Return whether a slot holds a hash's tag."""
    return (np.uint64(word) >> shift) == ((hashed & _LOWER) >> shift)


@inlined
def _next_candidate(table: Any, hashed: Any, shift: Any, slot: Any) -> Any:
    """Return the first slot from `slot` on that is free or holds the hash's tag."""
    while table[slot] and not _has_tag(table[slot], hashed, shift):
        slot += 1
        if slot == table.size:
            slot = np.int64(0)
    return slot


@inlined
def _code(word: Any, shift: Any) -> Any:
    return np.int64(np.uint64(word) & ((_ONE << shift) - _ONE)) - 1


@inlined
def _slot_word(hashed: Any, code: Any, shift: Any) -> Any:
    return np.uint32((((hashed & _LOWER) >> shift) << shift) | np.uint64(code + 1))


def _find_signature(offsets: Any) -> Any:
    return types.int64[::1](
        readable(types.uint32), types.int64, _BYTES, readable(offsets), _WORDS, _BYTES, _INTS, _INTS
    )


@compiled(*map(_find_signature, OFFSET_TYPES))
def find_codes(
    table: U32,
    bits: int,
    heap: U8,
    offsets: NDArray[Any],
    hashes: U64,
    needles: U8,
    starts: I64,
    lengths: I64,
) -> I64:
    """Look strings up in a hash table; see `strings.find_codes`."""
    found = np.empty(hashes.size, np.int64)
    size, shift = np.int64(table.size), np.uint64(bits)
    slots = np.empty(_LOCKSTEP, np.int64)
    for first in range(0, hashes.size, _LOCKSTEP):
        subset = hashes[first : first + _LOCKSTEP]
        # One step at a time for the whole group, so that cache misses overlap.
        for i in range(subset.size):
            slots[i] = _slot(subset[i], size)
            prefetch(table, slots[i])
        for i in range(subset.size):
            slot = _next_candidate(table, subset[i], shift, slots[i])
            slots[i] = slot
            if table[slot]:
                prefetch_offset(offsets, _code(table[slot], shift))
        for i in range(subset.size):
            if table[slots[i]]:
                prefetch(heap, start_of(offsets, _code(table[slots[i]], shift)))
        for i in range(subset.size):
            row, slot = first + i, slots[i]
            found[row] = -1
            while table[slot]:
                code = _code(table[slot], shift)
                length = length_of(offsets, code)
                if length == lengths[row] and _equal(
                    heap, start_of(offsets, code), needles, starts[row], length
                ):
                    found[row] = code
                    break
                slot = _next_candidate(table, subset[i], shift, slot + 1 if slot + 1 < size else np.int64(0))
    return found


@compiled(types.void(types.uint32[::1], types.int64, _WORDS, types.int64))
def insert_codes(table: U32, bits: int, hashes: U64, first: int) -> None:
    """Insert new codes; see `strings.insert_codes`."""
    size, shift = np.int64(table.size), np.uint64(bits)
    for row in range(hashes.size):
        if row + _PREFETCH < hashes.size:
            prefetch(table, _slot(hashes[row + _PREFETCH], size))
        slot = _slot(hashes[row], size)
        while table[slot]:
            slot += 1
            if slot == size:
                slot = np.int64(0)
        table[slot] = _slot_word(hashes[row], first + row, shift)


def _intern_signature(offsets: Any) -> Any:
    result: Any = types.Tuple  # numba has no type stubs.
    return result((types.int32[::1], types.int64, types.int64))(
        types.uint32[::1],
        types.int64,
        types.uint8[::1],
        offsets[::1],
        _WORDS,
        _BYTES,
        _INTS,
        _INTS,
        types.int64,
        types.int64,
    )


@compiled(*map(_intern_signature, OFFSET_TYPES))
def intern_slices(
    table: U32,
    bits: int,
    heap: U8,
    offsets: NDArray[Any],
    hashes: U64,
    needles: U8,
    starts: I64,
    lengths: I64,
    first: int,
    capacity: int,
) -> tuple[I32, Any, Any]:
    """Look strings up and append the new ones; see `strings.intern_slices`."""
    codes = np.empty(hashes.size, np.int32)
    size, shift = np.int64(table.size), np.uint64(bits)
    n_strings, stop = np.int64(first), np.int64(first + capacity)
    end = start_of(offsets, first)
    for row in range(hashes.size):
        if row + _PREFETCH < hashes.size:
            prefetch(table, _slot(hashes[row + _PREFETCH], size))
        slot = _slot(hashes[row], size)
        start, length = starts[row], lengths[row]
        code = np.int64(-1)
        while table[slot]:
            if _has_tag(table[slot], hashes[row], shift):
                candidate = _code(table[slot], shift)
                if length_of(offsets, candidate) == length and _equal(
                    heap, start_of(offsets, candidate), needles, start, length
                ):
                    code = candidate
                    break
            slot += 1
            if slot == size:
                slot = np.int64(0)
        if code < 0:
            if n_strings == stop:
                return codes, n_strings, np.int64(row)
            code = n_strings
            table[slot] = _slot_word(hashes[row], code, shift)
            _copy(heap, end, needles, start, length)
            end += length
            write_offset(offsets, n_strings, end, length)
            n_strings += 1
        codes[row] = code
    return codes, n_strings, np.int64(hashes.size)


@compiled(types.int64[::1](types.int32[::1], types.int64))
def compact_codes(codes: I32, n_strings: int) -> I64:
    """Renumber codes without gaps; see `strings.compact_codes`."""
    index = np.full(n_strings, -1, np.int32)
    for row in range(codes.size):
        index[codes[row]] = 0
    count = 0
    for code in range(n_strings):
        if index[code] == 0:
            index[code] = count
            count += 1
    used = np.empty(count, np.int64)
    for code in range(n_strings):
        if index[code] >= 0:
            used[index[code]] = code
    if count < n_strings:
        for row in range(codes.size):
            codes[row] = index[codes[row]]
    return used
