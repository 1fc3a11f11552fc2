"""The numba versions of `crescando.engine.kernels.joining`."""

from __future__ import annotations

import numpy as np
from numba import types

from crescando.engine.kernels.base import I64, U32, U64
from crescando.engine.kernels.jit import compiled, readable
from crescando.engine.kernels.joining import ADD, MINIMUM
from crescando.engine.kernels.simd import count_bits

_U32, _U64, _I64 = map(readable, (types.uint32, types.uint64, types.int64))
_INT, _OUT, _SETS = types.int64, types.int64[::1], types.uint64[::1]
_ZERO, _ONE, _SIX, _LOW = map(np.uint64, (0, 1, 6, 63))


@compiled((_I64, _INT, _SETS, types.uint32[::1]))
def mark_keys(keys: I64, low: int, bits: U64, ranks: U32) -> bool:
    """Fill a bitmap and its ranks; see `joining.mark_keys`."""
    previous, ascends = low, True
    for key in keys:
        offset = np.uint64(key - low)
        bits[offset >> _SIX] |= _ONE << (offset & _LOW)
        previous, ascends = key, ascends & (key >= previous)
    count = _ZERO
    for i in range(bits.size):
        ranks[i] = count
        count += count_bits(bits[i])
    return ascends


@compiled((_I64, _INT, _U64, _U32))
def rank_keys(keys: I64, low: int, bits: U64, ranks: U32) -> I64:
    """Look up keys in a bitmap; see `joining.rank_keys`."""
    found, end = np.empty(keys.size, np.int64), np.uint64(64 * bits.size - 64)
    for i in range(keys.size):
        offset = min(np.uint64(keys[i]) - np.uint64(low), end)
        up_to_key = bits[offset >> _SIX] << (~offset & _LOW)
        found[i] = (np.int64(ranks[offset >> _SIX] + count_bits(up_to_key)) & np.int64(up_to_key) >> 63) - 1
    return found


@compiled((_I64, _I64, _I64, _INT, _INT))
def list_matches(slots: I64, offsets: I64, ends: I64, start: int, stop: int) -> tuple[I64, I64]:
    """List the matches of duplicate keys; see `joining.list_matches`."""
    rows, positions = np.empty(stop - start, np.int64), np.empty(stop - start, np.int64)
    row = 0
    for i in range(stop - start):
        while ends[row] <= start + i:
            row += 1
        rows[i], positions[i] = row, offsets[slots[row] + 1] - ends[row] + start + i
    return rows, positions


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
