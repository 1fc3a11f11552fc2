"""The numba versions of `crescando.engine.kernels.joining`."""

from __future__ import annotations

from typing import Any

import numpy as np
from numba import types

from crescando.engine.kernels.base import I64, U8, U32, U64
from crescando.engine.kernels.jit import compiled, inlined, readable
from crescando.engine.kernels.joining import ADD, MINIMUM
from crescando.engine.kernels.query_sets import HASH_KEY, HASH_PARENT
from crescando.engine.kernels.simd import count_bits
from crescando.engine.kernels.unaligned import load_bytes, load_word

_U8, _U32, _U64, _I64 = map(readable, (types.uint8, types.uint32, types.uint64, types.int64))
_INT, _OUT, _SETS = types.int64, types.int64[::1], types.uint64[::1]
_ZERO, _ONE, _SIX, _LOW = map(np.uint64, (0, 1, 6, 63))

_TILE = 1_024
"""Keys are decoded in tiles that stay in the first-level cache."""


@inlined
def _number(data: Any, width: Any, row: Any) -> Any:
    at, shift = width * row, 64 - 8 * width
    # The word that ends with the number is in bounds for all rows but the first few.
    if at + width >= 8:
        return np.int64(load_word(data, at + width - 8)) >> shift
    return np.int64(load_bytes(data, at, width) << np.uint64(shift)) >> shift


@inlined
def _widen(numbers: Any, first: Any, base: Any, scale: Any, end: Any, keys: Any) -> None:
    for i in range(keys.size):
        keys[i] = min(np.uint64(numbers[np.uint64(first + i)] * scale + base), end)


@compiled((_U8, _INT, _INT, _INT, _I64, _INT, types.uint64, _SETS))
def _decode(data: U8, width: int, base: int, scale: int, rows: I64, first: int, end: Any, keys: U64) -> None:
    """Decode one tile of keys, none above `end`. The common cases have loops that can be vectorized."""
    if rows.size:
        for i in range(keys.size):
            keys[i] = min(np.uint64(_number(data, width, rows[np.uint64(first + i)]) * scale + base), end)
    elif width == 2:
        _widen(data.view(np.int16), first, base, scale, end, keys)
    elif width == 4:
        _widen(data.view(np.int32), first, base, scale, end, keys)
    else:
        for i in range(keys.size):
            keys[i] = min(np.uint64(_number(data, width, first + i) * scale + base), end)


@compiled((_U8, _INT, _INT, _INT, _I64, _U64, _U64, _OUT, _SETS, _OUT))
def _intersect(
    data: U8,
    width: int,
    base: int,
    scale: int,
    rows: I64,
    sets: U64,
    slot_sets: U64,
    kept: I64,
    found: U64,
    slots: I64,
) -> Any:
    """Each row is written and then counted, which needs no branch. The loads come first, so they overlap."""
    tile, loaded = np.empty(_TILE, np.uint64), np.empty(_TILE, np.uint64)
    step, count = np.uint64(sets.size > 1), _ZERO
    for first in range(0, kept.size, _TILE):
        keys = tile[: min(_TILE, kept.size - first)]
        _decode(data, width, base, scale, rows, first, np.uint64(slot_sets.size - 1), keys)
        for i in range(keys.size):
            loaded[i] = slot_sets[keys[i]]
        for i in range(keys.size):
            both = sets[np.uint64(first + i) * step] & loaded[i]
            kept[count], found[count], slots[count] = first + i, both, keys[i]
            count += np.uint64(both != 0)
    return np.int64(count)


def probe_direct(
    data: U8, width: int, base: int, scale: int, rows: I64, sets: U64, slot_sets: U64
) -> tuple[I64, U64, I64]:
    """Look up stored keys in an array of sets; see `joining.probe_direct`."""
    n = len(rows) or len(data) // width
    kept, found, slots = np.empty(n, np.int64), np.empty(n, np.uint64), np.empty(n, np.int64)
    n = _intersect(data, width, base, scale, rows, sets, slot_sets, kept, found, slots)
    return kept[:n], found[:n], slots[:n]


@compiled((_U8, _INT, _INT, _INT, _I64, _INT, _U64, _OUT, _OUT))
def _test(
    data: U8, width: int, base: int, scale: int, rows: I64, n: int, bits: U64, kept: I64, keys: I64
) -> Any:
    """List the rows whose key is in the bitmap."""
    tile, count = np.empty(_TILE, np.uint64), _ZERO
    for first in range(0, n, _TILE):
        decoded = tile[: min(_TILE, n - first)]
        _decode(data, width, base, scale, rows, first, np.uint64(64 * bits.size - 64), decoded)
        for start in range(0, decoded.size, 64):
            word = _ZERO
            for i in range(min(64, decoded.size - start)):
                key = decoded[np.uint64(start + i)]
                word |= (bits[key >> _SIX] >> (key & _LOW) & _ONE) << np.uint64(i)
            while word:
                at = start + np.int64(count_bits(~word & (word - _ONE)))
                kept[count], keys[count] = first + at, decoded[np.uint64(at)]
                word &= word - _ONE
                count += _ONE
    return np.int64(count)


@compiled((_INT, _U64, _U64, _U32, _U64, _OUT, _OUT, _SETS))
def _rank(n: int, sets: U64, bits: U64, ranks: U32, slot_sets: U64, kept: I64, keys: I64, found: U64) -> Any:
    """Replace the keys by their slots, and keep the rows that share a query with their slot."""
    step, slot_step, count = np.uint64(sets.size > 1), np.uint64(slot_sets.size > 1), _ZERO
    for i in range(n):
        row, key = np.uint64(kept[i]), np.uint64(keys[i])
        slot = ranks[key >> _SIX] + count_bits(bits[key >> _SIX] & (_ONE << (key & _LOW)) - _ONE)
        both = sets[row * step] & slot_sets[slot * slot_step]
        kept[count], keys[count], found[count] = row, slot, both
        count += np.uint64(both != 0)
    return np.int64(count)


def probe_dense(
    data: U8, width: int, base: int, scale: int, rows: I64, sets: U64, bits: U64, ranks: U32, slot_sets: U64
) -> tuple[I64, U64, I64]:
    """Look up stored keys in a bitmap; see `joining.probe_dense`."""
    n = len(rows) or len(data) // width
    kept, slots = np.empty(n, np.int64), np.empty(n, np.int64)
    n = _test(data, width, base, scale, rows, n, bits, kept, slots)
    found = np.empty(n, np.uint64)
    n = _rank(n, sets, bits, ranks, slot_sets, kept, slots, found)
    return kept[:n], found[:n], slots[:n]


@compiled((types.int64[:, ::1], _I64, _I64))
def find_hashed(table: I64, parents: I64, keys: I64) -> I64:
    """Look up (parent, key) pairs; see `joining.find_hashed`."""
    numbers, last = np.empty(keys.size, np.int64), np.uint64(table.shape[0] - 1)
    shift = np.uint64(64) - count_bits(last)
    for i in range(keys.size):
        parent, key = parents[i], keys[i]
        slot = ((np.uint64(key) ^ np.uint64(parent) * HASH_PARENT) * HASH_KEY) >> shift
        while table[slot, 1] >= 0 and (table[slot, 0] != key or table[slot, 1] >> 32 != parent):
            slot = (slot + _ONE) & last
        numbers[i] = table[slot, 1] & 0xFFFF_FFFF if table[slot, 1] >= 0 else -1
    return numbers


@compiled((_U64,))
def list_pairs(sets: U64) -> tuple[I64, I64]:
    """List the row and the query of each bit."""
    total = _ZERO
    for row in range(sets.size):
        total += count_bits(sets[row])
    n, end = np.int64(total), _ZERO
    rows, queries = np.empty(n + 4, np.int64), np.empty(n + 4, np.int64)
    for row in range(sets.size):
        word = sets[row]
        at, end = end, end + count_bits(word)
        # Writing four pairs whether they exist or not avoids a mispredicted branch per row.
        while True:
            for _ in range(4):
                rows[at], queries[at] = row, count_bits(~word & (word - _ONE))
                word &= word - _ONE
                at += _ONE
            if word == 0:
                break
    return rows[:n], queries[:n]


@compiled((_OUT, _I64, _I64, _I64, _INT))
def merge_at(totals: I64, slots: I64, numbers: I64, rows: I64, operator: int) -> None:
    """Merge numbers into their slots; see `joining.merge_at`."""
    step = np.uint64(numbers.size > 1)
    for i in range(slots.size):
        slot, number = np.uint64(slots[i]), numbers[np.uint64(rows[i] if rows.size else i) * step]
        if operator == ADD:
            totals[slot] += number
        elif operator == MINIMUM:
            totals[slot] = min(totals[slot], number)
        else:
            totals[slot] |= number
