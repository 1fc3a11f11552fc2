"""NumPy versions of the kernels of joins.

A row's *set* is a word with one bit for each query that accepts it. A *slot* is the number of a distinct key.
An array of sets or numbers that has one element stands for that value in every row, and an empty array of
rows for all rows in order.
"""

from __future__ import annotations

import numpy as np

from crescando.engine.kernels.base import I64, U32, U64, kernel

ADD, MINIMUM, OR = range(3)

ALL_ROWS: I64 = np.zeros(0, np.int64)


@kernel
def mark_keys(keys: I64, low: int, bits: U64, ranks: U32) -> bool:
    """Set bit ``key - low`` of each key, count the bits before each word, and return whether keys ascend."""
    offsets = keys - low
    np.bitwise_or.at(bits, offsets >> 6, np.uint64(1) << (offsets & 63).view(np.uint64))
    ranks[0] = 0
    np.cumsum(np.bitwise_count(bits[:-1]), dtype=np.uint32, out=ranks[1:])
    return bool((keys[1:] >= keys[:-1]).all())


@kernel
def rank_keys(keys: I64, low: int, bits: U64, ranks: U32) -> I64:
    """Return the number of marked keys below each key, or -1 if it is not marked. The last word is 0."""
    offsets = np.minimum((keys - low).view(np.uint64), 64 * len(bits) - 64)
    words = (offsets >> 6).view(np.int64)
    up_to_key = bits[words] << (~offsets & 63)
    found: I64 = (ranks[words] + np.bitwise_count(up_to_key) & up_to_key.view(np.int64) >> 63) - 1
    return found


@kernel
def list_matches(slots: I64, offsets: I64, ends: I64, start: int, stop: int) -> tuple[I64, I64]:
    """Return the row and the position of the matches ``start:stop``.

    A row matches the positions ``offsets[slot]:offsets[slot + 1]``; `ends` accumulates their counts.
    """
    first, last = ends.searchsorted((start, stop - 1), "right").tolist()
    sizes = np.diff(np.minimum(ends[first : last + 1], stop), prepend=start)
    rows = np.arange(first, last + 1).repeat(sizes)
    return rows, offsets[slots[rows] + 1] - ends[rows] + np.arange(start, stop)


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
