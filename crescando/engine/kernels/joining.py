"""NumPy versions of the kernels of joins.

A row's *set* is a word with one bit for each query that accepts it. A *slot* is the number of a distinct key.
An array of sets or numbers that has one element stands for that value in every row, and an empty array of
rows for all rows in order.
"""

from __future__ import annotations

import numpy as np

from crescando.engine.kernels.base import I64, U8, U32, U64, kernel
from crescando.engine.kernels.query_sets import HASH_KEY, HASH_PARENT

ADD, MINIMUM, OR = range(3)

ALL_ROWS: I64 = np.zeros(0, np.int64)


def _keys(data: U8, width: int, base: int, scale: int, rows: I64, end: int) -> I64:
    if width == 3:
        words = np.zeros((len(rows) or len(data) // 3, 4), np.uint8)
        words[:, 1:] = data.reshape(-1, 3)[rows if len(rows) else slice(None)]
        numbers = words.view(np.int32).ravel() >> 8
    else:
        numbers = data.view(f"i{width}")[rows if len(rows) else slice(None)]
    keys: I64 = np.minimum((numbers.astype(np.int64) * scale + base).view(np.uint64), end).view(np.int64)
    return keys


@kernel
def probe_direct(
    data: U8, width: int, base: int, scale: int, rows: I64, sets: U64, slot_sets: U64
) -> tuple[I64, U64, I64]:
    """Like `probe_dense`, where each key is its own slot. The last of `slot_sets` is 0."""
    slots = _keys(data, width, base, scale, rows, len(slot_sets) - 1)
    found = sets & slot_sets[slots]
    kept = found.nonzero()[0]
    return kept, found[kept], slots[kept]


@kernel
def probe_dense(
    data: U8, width: int, base: int, scale: int, rows: I64, sets: U64, bits: U64, ranks: U32, slot_sets: U64
) -> tuple[I64, U64, I64]:
    """Look up stored keys in a bitmap; return the indices in `rows` that remain, their sets and their slots.

    `data` holds signed numbers of `width` bytes, and a key is bit ``base + scale * number``, modulo 2**64.
    The last word of `bits` is 0, and `ranks` counts the bits before each word.
    """
    keys = _keys(data, width, base, scale, rows, 64 * len(bits) - 64)
    kept = (bits.view(np.uint8)[keys >> 3] >> (keys & 7).astype(np.uint8) & 1).view(np.bool_).nonzero()[0]
    keys = keys[kept]
    below = bits[keys >> 6] & (np.uint64(1) << (keys & 63).view(np.uint64)) - np.uint64(1)
    slots = ranks[keys >> 6].astype(np.int64) + np.bitwise_count(below)
    found = np.full(len(kept), sets[0]) if len(sets) == 1 else sets[kept]
    found &= slot_sets if len(slot_sets) == 1 else slot_sets[slots]
    left = found.nonzero()[0]
    return kept[left], found[left], slots[left]


@kernel
def find_hashed(table: I64, parents: I64, keys: I64) -> I64:
    """Return the number that `query_sets.factorize_hashed` gave each (parent, key) pair, or -1."""
    last, shift = len(table) - 1, np.uint64(65 - len(table).bit_length())
    mixed = (keys.view(np.uint64) ^ parents.view(np.uint64) * HASH_PARENT) * HASH_KEY
    slots, pending = (mixed >> shift).astype(np.int64), np.arange(len(keys))
    numbers = np.full(len(keys), -1, np.int64)
    while len(pending):
        entries = table[slots]
        is_same = (entries[:, 0] == keys[pending]) & (entries[:, 1] >> 32 == parents[pending])
        numbers[pending[is_same]] = entries[is_same, 1] & 0xFFFF_FFFF
        goes_on = ~is_same & (entries[:, 1] >= 0)
        pending, slots = pending[goes_on], (slots[goes_on] + 1) & last
    return numbers


@kernel
def list_pairs(sets: U64) -> tuple[I64, I64]:
    """Return the row and the query of each bit, in that order."""
    used = sets.view(np.uint8).nonzero()[0]
    bits = np.unpackbits(sets.view(np.uint8)[used], bitorder="little").view(np.bool_).nonzero()[0]
    at = (used << 3)[bits >> 3] + (bits & 7)
    return at >> 6, at & 63


@kernel
def merge_at(totals: I64, slots: I64, numbers: I64, rows: I64, operator: int) -> None:
    """Merge ``numbers[rows[i]]`` into ``totals[slots[i]]`` by `ADD`, `MINIMUM` or `OR`."""
    chosen = np.full(len(slots), numbers[0]) if len(numbers) == 1 else numbers[rows] if len(rows) else numbers
    (np.add, np.minimum, np.bitwise_or)[operator].at(totals, slots, chosen)
