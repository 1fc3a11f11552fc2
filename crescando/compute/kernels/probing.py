"""NumPy versions of the kernels that probe a predicate index and pair the matching rows with operations.

`scan.match.index` builds the indexes. `keys` are a column's integers in their stored width; constants are
int64. The ``find_*`` kernels return the matching rows and, for each, its *entry*: the index of its constant
or interval. Rows are in ascending order, so the results for parts of a block can be concatenated without
sorting.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U64, Mask, kernel

GOLDEN = np.uint64(0x9E37_79B9_7F4A_7C15)
"""2**64 divided by the golden ratio, for Fibonacci hashing (Knuth, TAOCP 6.4)."""

HASH_LOW, HASH_HIGH = np.uint64(0x9E37_79B1), np.uint64(0x85EB_CA6B)
"""Multipliers for the two halves of a key. The hash has 32 bits because 32-bit multiplication vectorises
well. Both are primes: the first, near 2**32 divided by the golden ratio, is from xxHash, and the second from
murmur3.
"""

_SIX, _LOW_SIX, _ONE = np.uint64(6), np.uint64(63), np.uint64(1)
_LOW_HALF = np.uint64(0xFFFF_FFFF)


def _wide(keys: NDArray[Any]) -> U64:
    return keys.astype(np.int64, copy=False).view(np.uint64)


def hash_keys(keys: NDArray[Any], shift: int) -> U64:
    """Return the 32-bit hash of each key, shifted right by `shift`."""
    wide = _wide(keys)
    mixed = (wide & _LOW_HALF) * HASH_LOW + (wide >> np.uint64(32)) * HASH_HIGH
    hashed: U64 = (mixed & _LOW_HALF) >> np.uint64(shift)
    return hashed


def _test(bits: U64, at: U64) -> NDArray[np.bool_]:
    words = bits[(at >> _SIX).view(np.int64)]
    hit: NDArray[np.bool_] = ((words >> (at & _LOW_SIX)) & _ONE).astype(np.bool_)
    return hit


FEW = 12
"""Up to this many constants, comparing each key with all of them measured faster than a lookup."""


@kernel
def find_few(keys: NDArray[Any], constants: I64) -> tuple[I64, I64]:
    """Find the rows that equal one of at most `FEW` distinct constants, by direct comparison."""
    entries = np.full(len(keys), -1, np.int8)
    for entry, constant in enumerate(constants):
        entries[keys == constant] = entry
    rows = (entries >= 0).nonzero()[0]
    return rows, entries[rows].astype(np.int64)


@kernel
def find_between(keys: NDArray[Any], low: int, high: int) -> I64:
    """Return the rows whose key is in the closed interval from `low` to `high`."""
    wide = keys.astype(np.int64, copy=False)
    return ((wide >= low) & (wide <= high)).nonzero()[0]


@kernel
def find_direct(keys: NDArray[Any], base: int, bits: U64, heads: I32) -> tuple[I64, I64]:
    """Find the rows that equal a constant, in a bitmap indexed by ``key - base``.

    `bits` and `heads` come from `posting.build_postings`. An entry is the constant's rank.
    """
    offset = _wide(keys) - np.uint64(base & 0xFFFF_FFFF_FFFF_FFFF)
    within = offset < np.uint64(64 * len(bits))
    offset = np.where(within, offset, np.uint64(0))
    word, bit = (offset >> np.uint64(6)).view(np.int64), np.uint64(1) << (offset & np.uint64(63))
    found = bits[word]
    rows = (within & ((found & bit) != 0)).nonzero()[0]
    before = np.bitwise_count(found[rows] & (bit[rows] - np.uint64(1)))
    return rows, heads[word[rows]] + before.astype(np.int64)


@kernel
def find_hashed(keys: NDArray[Any], shift: int, bits: U64, heads: I64, constants: I64) -> tuple[I64, I64]:
    """Find the rows that equal a constant, in a hash table guarded by a bitmap.

    Bit ``hash_keys(constant, shift)`` of `bits`, which has ``2**(26 - shift)`` words, is set for every
    constant. `constants` are distinct and sorted by hash; ``constants[heads[i]:heads[i + 1]]`` have their
    bits in word i.
    """
    hashed = hash_keys(keys, shift)
    rows = _test(bits, hashed).nonzero()[0]
    word = (hashed[rows] >> _SIX).view(np.int64)
    entry, stop, wanted = heads[word], heads[word + 1], keys[rows].astype(np.int64)
    found = np.full(len(rows), -1, np.int64)
    pending = np.arange(len(rows))
    while len(pending):
        pending = pending[entry[pending] < stop[pending]]
        hit = constants[entry[pending]] == wanted[pending]
        found[pending[hit]] = entry[pending[hit]]
        pending = pending[~hit]
        entry[pending] += 1
    kept = (found >= 0).nonzero()[0]
    return rows[kept], found[kept]


@kernel
def find_intervals(
    keys: NDArray[Any], base: int, shift: int, bits: U64, heads: I64, bounds: I64, counts: I64
) -> tuple[I64, I64]:
    """Find the rows whose key is in an elementary interval that some operation's range covers.

    Parameters
    ----------
    base, shift : int
        A key's bucket is ``(key - base) >> shift``; no interval begins below `base`.
    bits : ndarray of uint64
        Bit i is set if bucket i overlaps a covered interval. The last bucket takes all larger keys.
    heads : ndarray of int64, shape (len(bits) + 1,)
        A key whose bucket is in word i lies in one of the intervals ``heads[i]`` to ``heads[i + 1]``.
    bounds : ndarray of int64, shape (n_intervals,)
        The ascending lower bounds of the intervals. Each interval ends where the next begins.
    counts : ndarray of int64, shape (n_intervals,)
        The number of ranges that cover each interval.
    """
    wide = keys.astype(np.int64, copy=False)
    above = wide >= base
    offset = (wide.view(np.uint64) - np.uint64(base & 0xFFFF_FFFF_FFFF_FFFF)) >> np.uint64(shift)
    bucket = np.minimum(offset, np.uint64(64 * len(bits) - 1))
    rows = (_test(bits, bucket) & above).nonzero()[0]
    entries = np.searchsorted(bounds, wide[rows], side="right") - 1
    covered = (counts[entries] > 0).nonzero()[0]
    return rows[covered], entries[covered]


@kernel
def mix_column(into: U64, keys: NDArray[Any], shift: int) -> None:
    """Mix ``keys >> shift`` into each row's composite hash, in place."""
    part = (keys.astype(np.int64, copy=False) >> np.int64(shift)).view(np.uint64)
    np.bitwise_xor(into, part, out=into)
    np.multiply(into, GOLDEN, out=into)
    np.bitwise_xor(into, into >> np.uint64(32), out=into)


@kernel
def within(keys: NDArray[Any], rows: I64, operations: I64, low: I64, high: I64) -> Mask:
    """Return for each (row, operation) pair whether the row's key is in the operation's closed interval."""
    found = keys[rows].astype(np.int64, copy=False)
    inside: Mask = (found >= low[operations]) & (found <= high[operations])
    return inside


@kernel
def expand_pairs(rows: I64, entries: I64, starts: I64, counts: I64, operations: I64) -> tuple[I64, I64]:
    """Expand each row into one (row, operation) pair per operation in its entry's posting list.

    The list of entry e is ``operations[starts[e] : starts[e] + counts[e]]``.
    """
    repeats = counts[entries]
    total = int(repeats.sum())
    ends = np.cumsum(repeats)
    runs = np.arange(total) + np.repeat(starts[entries] - (ends - repeats), repeats)
    return np.repeat(rows, repeats), operations[runs]


@kernel
def append_digit(into: NDArray[Any], keys: NDArray[Any], base: int, shift: int, size: int) -> None:
    """Append ``(key >> shift) - base`` as the last digit of each row's mixed-radix composite key, in place.

    `size` is the digit's radix. The composite key becomes -1 if this digit or an earlier one is out of range.
    """
    digit = (keys.astype(np.int64, copy=False) >> np.int64(shift)).view(np.uint64)
    digit = digit - np.uint64(base & 0xFFFF_FFFF_FFFF_FFFF)
    inside = (digit < np.uint64(size)) & (into >= 0)
    appended = into * into.dtype.type(size) + digit.astype(into.dtype)
    into[:] = np.where(inside, appended, into.dtype.type(-1))


@kernel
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
    """Like `expand_pairs`, but keep only the pairs whose key is in the operation's closed interval.

    `keys` is indexed by row; `low` and `high` are parallel to `operations`.
    """
    pair_rows, at = expand_pairs(rows, entries, starts, counts, np.arange(len(operations)))
    found = keys[pair_rows].astype(np.int64, copy=False)
    kept = ((low[at] <= found) & (found <= high[at])).nonzero()[0]
    return pair_rows[kept], operations[at[kept]]
