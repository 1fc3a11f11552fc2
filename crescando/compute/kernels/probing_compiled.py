"""The numba versions of `crescando.compute.kernels.probing`.

The ``find_*`` kernels filter a chunk of rows with the SIMD tests of `simd`, then look up only the survivors.
A chunk's last keys are copied to `tail`, because a test always reads `LANES` keys.

Keys are the values of a filtered column. Except for `find_between`, the ``find_*`` kernels return the
matching rows and each one's index entry. An entry's posting list is
``operations[starts[entry]:][:counts[entry]]``. `heads` has the first entry for each 64-bit word of the
bitmap `bits`.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U64, Mask
from crescando.compute.kernels.jit import compiled, inlined
from crescando.compute.kernels.posting_compiled import rank_of
from crescando.compute.kernels.probing import FEW, GOLDEN, HASH_HIGH, HASH_LOW
from crescando.compute.kernels.simd import (
    LANES,
    append_rows,
    test_between,
    test_buckets,
    test_direct,
    test_few,
    test_hashed,
)
from crescando.compute.kernels.unaligned import prefetch

KEY_TYPES = ("uint8", "uint16", "int8", "int16", "int32", "int64")

_WIDE = ("int32", "int64")

_SIX, _ONE, _THIRTY_TWO = np.uint64(6), np.uint64(1), np.uint64(32)
_LOW_HALF = np.uint64(0xFFFF_FFFF)


_CHUNK = 4096
"""Rows filtered at a time. A larger temporary array would need fresh pages on every call."""


_PREFETCH = 256
"""The prefetch distance in keys. Values from 64 to 1,024 measured about the same."""


def _signatures(result: str, arguments: str) -> list[str]:
    """Return one signature per physical type, which replaces ``K``."""
    return [f"{result}({arguments.replace('K', kind)})" for kind in KEY_TYPES]


_PAIR = "UniTuple(int64[::1], 2)"


@inlined
def _copy(into: Any, source: Any, start: Any, stop: Any) -> None:
    """Copy a range to the front of an array. An assignment of slices takes seconds to compile."""
    for i in range(stop - start):
        into[i] = source[start + i]


@compiled("int64[::1](int64[::1], int64, int64)")
def _reserve(array: I64, used: int, extra: int) -> I64:
    """Return the array, or a larger copy if `extra` more elements do not fit."""
    if used + extra <= array.size:
        return array
    larger = np.empty(max(2 * array.size, used + extra), np.int64)
    _copy(larger, array, 0, used)
    return larger


@inlined
def _hash(key: Any, right_shift: Any) -> Any:
    wide = np.uint64(key)
    mixed = (wide & _LOW_HALF) * HASH_LOW + (wide >> _THIRTY_TWO) * HASH_HIGH
    return (mixed & _LOW_HALF) >> right_shift


@inlined
def _low_bits(count: Any) -> Any:
    """Return a word whose lowest `count` bits are set; `count` is below 64."""
    return (_ONE << np.uint64(count)) - _ONE


@inlined
def _prefetch_keys(keys: Any, at: Any) -> None:
    """Prefetch upcoming keys, because the gathers keep the processor from running ahead to load them."""
    prefetch(keys, at + _PREFETCH)
    if keys.itemsize == 8:
        # Sixteen 64-bit keys span two cache lines.
        prefetch(keys, at + _PREFETCH + LANES // 2)


@compiled(*_signatures(_PAIR, "K[::1], int64[::1]"))
def find_few(keys: NDArray[Any], constants: I64) -> tuple[I64, I64]:
    """Compare with a few constants; see `probing.find_few`."""
    rows = np.empty(_CHUNK, np.int64)
    entries = np.empty(_CHUNK, np.int64)
    # Drop constants outside the key type's range, and pad by repeating the last one.
    wanted = np.empty(FEW, keys.dtype)
    n_wanted = 0
    for entry in range(constants.size):
        wanted[n_wanted] = constants[entry]
        n_wanted += np.int64(wanted[n_wanted]) == constants[entry]
    if n_wanted == 0:
        return rows[:0].copy(), entries[:0].copy()
    for entry in range(n_wanted, FEW):
        wanted[entry] = wanted[n_wanted - 1]
    chunk = np.empty(_CHUNK + LANES, np.int32)
    tail = np.zeros(LANES, keys.dtype)
    found = np.int64(0)
    for start in range(0, keys.size, _CHUNK):
        part = keys[start : start + _CHUNK]
        n_full = part.size - part.size % LANES
        survivors = np.int64(0)
        for at in range(0, n_full, LANES):
            word = np.uint64(0)
            for i in range(0, n_wanted, 4):
                word |= test_few(part, at, wanted[i], wanted[i + 1], wanted[i + 2], wanted[i + 3])
            if word:
                survivors = append_rows(word, at, chunk, survivors)
        if n_full < part.size:
            _copy(tail, part, n_full, part.size)
            word = np.uint64(0)
            for i in range(0, n_wanted, 4):
                word |= test_few(tail, 0, wanted[i], wanted[i + 1], wanted[i + 2], wanted[i + 3])
            word &= _low_bits(part.size - n_full)
            survivors = append_rows(word, n_full, chunk, survivors)
        rows = _reserve(rows, found, survivors)
        entries = _reserve(entries, found, survivors)
        for j in range(survivors):
            key = np.int64(part[chunk[j]])
            rows[found] = start + chunk[j]
            entry = 0
            while constants[entry] != key:
                entry += 1
            entries[found] = entry
            found += 1
    return rows[:found].copy(), entries[:found].copy()


@compiled(*_signatures("int64[::1]", "K[::1], int64, int64"))
def find_between(keys: NDArray[Any], low: int, high: int) -> I64:
    """Find the keys in an interval; see `probing.find_between`."""
    rows = np.empty(_CHUNK, np.int64)
    if low > high:
        return rows[:0].copy()
    # This may overflow int64, but is correct in the unsigned comparison.
    span = high - low
    chunk = np.empty(_CHUNK + LANES, np.int32)
    tail = np.zeros(LANES, keys.dtype)
    found = np.int64(0)
    for start in range(0, keys.size, _CHUNK):
        part = keys[start : start + _CHUNK]
        n_full = part.size - part.size % LANES
        survivors = np.int64(0)
        for at in range(0, n_full, LANES):
            word = test_between(part, at, low, span)
            if word:
                survivors = append_rows(word, at, chunk, survivors)
        if n_full < part.size:
            _copy(tail, part, n_full, part.size)
            word = test_between(tail, 0, low, span) & _low_bits(part.size - n_full)
            survivors = append_rows(word, n_full, chunk, survivors)
        rows = _reserve(rows, found, survivors)
        for j in range(survivors):
            rows[found + j] = start + chunk[j]
        found += survivors
    return rows[:found].copy()


@compiled(*_signatures(_PAIR, "K[::1], int64, uint64[::1], int32[::1]"))
def find_direct(keys: NDArray[Any], base: int, bits: U64, heads: I32) -> tuple[I64, I64]:
    """Probe a direct index; see `probing.find_direct`."""
    rows = np.empty(_CHUNK, np.int64)
    entries = np.empty(_CHUNK, np.int64)
    chunk = np.empty(_CHUNK + LANES, np.int32)
    tail = np.zeros(LANES, keys.dtype)
    span = 64 * bits.size
    found = np.int64(0)
    for start in range(0, keys.size, _CHUNK):
        part = keys[start : start + _CHUNK]
        n_full = part.size - part.size % LANES
        survivors = np.int64(0)
        for at in range(0, n_full, LANES):
            _prefetch_keys(part, at)
            word = test_direct(part, at, base, span, bits)
            survivors = append_rows(word, at, chunk, survivors)
        if n_full < part.size:
            _copy(tail, part, n_full, part.size)
            word = test_direct(tail, 0, base, span, bits) & _low_bits(part.size - n_full)
            survivors = append_rows(word, n_full, chunk, survivors)
        rows = _reserve(rows, found, survivors)
        entries = _reserve(entries, found, survivors)
        for j in range(survivors):
            rows[found] = start + chunk[j]
            entries[found] = rank_of(np.int64(part[chunk[j]]) - base, bits, heads)
            found += 1
    return rows[:found].copy(), entries[:found].copy()


@compiled(*_signatures(_PAIR, "K[::1], int64, uint64[::1], int64[::1], int64[::1]"))
def find_hashed(keys: NDArray[Any], shift: int, bits: U64, heads: I64, constants: I64) -> tuple[I64, I64]:
    """Probe a hash index; see `probing.find_hashed`."""
    right_shift = np.uint64(shift)
    rows = np.empty(_CHUNK, np.int64)
    entries = np.empty(_CHUNK, np.int64)
    chunk = np.empty(_CHUNK + LANES, np.int32)
    tail = np.zeros(LANES, keys.dtype)
    found = np.int64(0)
    for start in range(0, keys.size, _CHUNK):
        part = keys[start : start + _CHUNK]
        n_full = part.size - part.size % LANES
        survivors = np.int64(0)
        for at in range(0, n_full, LANES):
            _prefetch_keys(part, at)
            survivors = append_rows(test_hashed(part, at, shift, bits), at, chunk, survivors)
        if n_full < part.size:
            _copy(tail, part, n_full, part.size)
            word = test_hashed(tail, 0, shift, bits) & _low_bits(part.size - n_full)
            survivors = append_rows(word, n_full, chunk, survivors)
        rows = _reserve(rows, found, survivors)
        entries = _reserve(entries, found, survivors)
        for j in range(survivors):
            key = np.int64(part[chunk[j]])
            head = np.int64(_hash(key, right_shift) >> _SIX)
            for entry in range(heads[head], heads[head + 1]):
                if constants[entry] == key:
                    rows[found] = start + chunk[j]
                    entries[found] = entry
                    found += 1
                    break
    return rows[:found].copy(), entries[:found].copy()


@compiled(*_signatures(_PAIR, "K[::1], int64, int64, uint64[::1], int64[::1], int64[::1], int64[::1]"))
def find_intervals(
    keys: NDArray[Any], base: int, shift: int, bits: U64, heads: I64, bounds: I64, counts: I64
) -> tuple[I64, I64]:
    """Probe an interval index; see `probing.find_intervals`."""
    right_shift = np.uint64(shift)
    last = np.uint64(64 * bits.size - 1)
    low = np.uint64(base)
    rows = np.empty(_CHUNK, np.int64)
    entries = np.empty(_CHUNK, np.int64)
    chunk = np.empty(_CHUNK + LANES, np.int32)
    tail = np.zeros(LANES, keys.dtype)
    found = np.int64(0)
    for start in range(0, keys.size, _CHUNK):
        part = keys[start : start + _CHUNK]
        n_full = part.size - part.size % LANES
        survivors = np.int64(0)
        for at in range(0, n_full, LANES):
            _prefetch_keys(part, at)
            word = test_buckets(part, at, base, shift, last, bits)
            survivors = append_rows(word, at, chunk, survivors)
        if n_full < part.size:
            _copy(tail, part, n_full, part.size)
            word = test_buckets(tail, 0, base, shift, last, bits) & _low_bits(part.size - n_full)
            survivors = append_rows(word, n_full, chunk, survivors)
        rows = _reserve(rows, found, survivors)
        entries = _reserve(entries, found, survivors)
        for j in range(survivors):
            key = np.int64(part[chunk[j]])
            head = np.int64(min((np.uint64(key) - low) >> right_shift, last) >> _SIX)
            first, stop = heads[head], heads[head + 1]
            while first < stop:
                middle = (first + stop + 1) >> 1
                if bounds[middle] <= key:
                    first = middle
                else:
                    stop = middle - 1
            if counts[first] > 0:
                rows[found] = start + chunk[j]
                entries[found] = first
                found += 1
    return rows[:found].copy(), entries[:found].copy()


@compiled(*_signatures("void", "uint64[::1], K[::1], int64"))
def mix_column(into: U64, keys: NDArray[Any], shift: int) -> None:
    """Mix a column into composite hashes; see `probing.mix_column`."""
    for i in range(into.size):
        mixed = (into[i] ^ np.uint64(np.int64(keys[i]) >> shift)) * GOLDEN
        into[i] = mixed ^ (mixed >> _THIRTY_TWO)


@compiled(*_signatures("boolean[::1]", "K[::1], int64[::1], int64[::1], int64[::1], int64[::1]"))
def within(keys: NDArray[Any], rows: I64, operations: I64, low: I64, high: I64) -> Mask:
    """Test pairs against their intervals; see `probing.within`."""
    inside = np.empty(rows.size, np.bool_)
    for j in range(rows.size):
        key = np.int64(keys[rows[j]])
        operation = operations[j]
        inside[j] = (low[operation] <= key) & (key <= high[operation])
    return inside


@compiled(f"{_PAIR}(int64[::1], int64[::1], int64[::1], int64[::1], int64[::1])")
def expand_pairs(rows: I64, entries: I64, starts: I64, counts: I64, operations: I64) -> tuple[I64, I64]:
    """Expand rows into (row, operation) pairs; see `probing.expand_pairs`."""
    # The random loads have a loop of their own, so that their cache misses overlap.
    firsts, repeats = np.empty(entries.size, np.int64), np.empty(entries.size, np.int64)
    total = 0
    for j in range(entries.size):
        firsts[j], repeats[j] = starts[entries[j]], counts[entries[j]]
        total += repeats[j]
    pair_rows = np.empty(total, np.int64)
    pair_operations = np.empty(total, np.int64)
    done = 0
    for j in range(entries.size):
        start = firsts[j]
        for k in range(repeats[j]):
            pair_rows[done] = rows[j]
            pair_operations[done] = operations[start + k]
            done += 1
    return pair_rows, pair_operations


@compiled(*[f"void({wide}[::1], {kind}[::1], int64, int64, int64)" for wide in _WIDE for kind in KEY_TYPES])
def append_digit(into: NDArray[Any], keys: NDArray[Any], base: int, shift: int, size: int) -> None:
    """Append a column to composite keys; see `probing.append_digit`."""
    low, span = np.uint64(base), np.uint64(size)
    for i in range(into.size):
        digit = np.uint64(np.int64(keys[i]) >> shift) - low
        number = np.int64(into[i])
        is_inside = digit < span and number >= 0
        into[i] = number * size + np.int64(digit) if is_inside else np.int64(-1)


@compiled(
    *_signatures(
        _PAIR, "int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], K[::1], int64[::1], int64[::1]"
    )
)
def expand_within(
    rows: I64,
    entries: I64,
    starts: I64,
    counts: I64,
    operations: I64,
    keys: NDArray[Any],
    low: I64,
    high: I64,
) -> tuple[I64, I64]:
    """Expand and filter pairs; see `probing.expand_within`."""
    firsts, repeats = np.empty(entries.size, np.int64), np.empty(entries.size, np.int64)
    total = 0
    for j in range(entries.size):
        firsts[j], repeats[j] = starts[entries[j]], counts[entries[j]]
        total += repeats[j]
    pair_rows = np.empty(total, np.int64)
    pair_operations = np.empty(total, np.int64)
    done = np.int64(0)
    for j in range(entries.size):
        row = rows[j]
        key = np.int64(keys[row])
        for k in range(firsts[j], firsts[j] + repeats[j]):
            # Write unconditionally, to avoid an unpredictable branch.
            pair_rows[done] = row
            pair_operations[done] = operations[k]
            done += np.int64(low[k] <= key) & np.int64(key <= high[k])
    return pair_rows[:done].copy(), pair_operations[:done].copy()
