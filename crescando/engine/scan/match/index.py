"""Predicate indexes: temporary indexes over the *constants* of a batch's operations (RB13 §3.1).

An index is built once per batch and probed with the integer keys of each block's rows. It yields (row,
operation) pairs in chunks of bounded size, whatever the selectivity. A bitmap that fits the L2 cache guards
the constants, so most rows that match nothing cost one bit test. `join` converts column values to keys, and
`compute.kernels.probing` has the inner loops.

Benchmarks for the thresholds: ``bench-engine`` and ``bench-application``.
"""

from collections.abc import Iterator
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, KEY_MAX, expand_ranges, sorted_distinct
from crescando.compute.kernels.posting import build_postings
from crescando.compute.kernels.probing import (
    FEW,
    expand_pairs,
    expand_within,
    find_between,
    find_direct,
    find_few,
    find_hashed,
    find_intervals,
    hash_keys,
)

CHUNK_PAIRS = 1 << 18
"""The pairs per chunk, which limits temporary arrays to a few MB."""

_BITS_PER_CONSTANT = 64
"""Few false positives matter more than a small bitmap (measured)."""

_BITS_SMALL = 1 << 17
"""Up to this size, half the L1 cache, a hash bitmap gets four times the bits per constant, since false
positives cost as much as the probes themselves (measured). The other half holds the scanned column.
Set by ``bench-engine``."""

_SPREAD_PER_CONSTANT = 128
"""Constants with at most this average spacing are addressed directly: no false positives, but more bits.
Set by ``bench-engine``."""

_BITS_MAX = 1 << 22
"""The largest hash or bucket bitmap, 512 KiB, unless a hash bitmap would be too full."""

_BITS_PER_CONSTANT_MIN, _LARGE_BITS_MAX = 16, 1 << 30
"""A probe compares all constants of a bitmap word, so the millions of keys of a load need more words."""

_SPREAD_MAX = 1 << 21
"""The largest directly addressed bitmap, 256 KiB, which leaves room in the L2 cache.
Set by ``bench-engine``."""

_COVER_MAX, _COVER_MIN = 8, 1 << 16
"""`IntervalIndex` lists the operations of each elementary interval if that takes at most `_COVER_MAX` entries
per interval, or `_COVER_MIN` in all.
"""

# The `_starts` and `_counts` of an index with one entry.
_FIRST: I64 = np.zeros(1, np.int64)
_ONCE: I64 = np.ones(1, np.int64)

U64 = NDArray[np.uint64]
Pairs = tuple[I64, I64]
"""Parallel arrays of rows (indices into the probed keys) and operations."""

_FEW_INTERVALS = {"numpy": 4, "numba": 1}
"""Per kernel set, the most intervals that are faster to test one by one than to look up (measured)."""


class Index(Protocol):
    """Joins keys of rows with the constants of operations."""

    def probe(self, keys: NDArray[Any]) -> Iterator[Pairs]:
        """Yield the matching pairs in chunks. `keys` has one contiguous integer per row, of any width."""
        ...


def chunk_bounds(counts: I64) -> Iterator[tuple[int, int]]:
    """Split a list of pair counts into slices (start, stop) of about `CHUNK_PAIRS` pairs each."""
    total = int(counts.sum())
    if total <= CHUNK_PAIRS:
        yield 0, len(counts)
        return
    ends = np.cumsum(counts)
    start = 0
    while start < len(counts):
        before = int(ends[start - 1]) if start else 0
        if total - before <= CHUNK_PAIRS:
            stop = len(counts)
        else:
            stop = max(int(np.searchsorted(ends, before + CHUNK_PAIRS, side="right")), start + 1)
        yield start, stop
        start = stop


def _pairs(rows: I64, slots: I64, starts: I64, counts: I64, operations: I64) -> Iterator[Pairs]:
    """Pair each row with all operations of the entry that it hit, in chunks."""
    if len(rows) == 0:
        return
    for start, stop in chunk_bounds(counts[slots]):
        yield kernels.selected(expand_pairs)(rows[start:stop], slots[start:stop], starts, counts, operations)


def _sorted(keys: I64) -> tuple[I64, I64]:
    """Return the stable sort order of some keys, and the sorted keys."""
    n = len(keys)
    low, high = (int(keys.min()), int(keys.max())) if n else (0, 0)
    if (high - low + 1) * n > KEY_MAX:
        order = np.argsort(keys, kind="stable")
        return order, keys[order]
    # Sorting packed (key, index) integers is several times faster than argsort.
    packed = np.sort((keys - low) * n + np.arange(n))
    ordered = packed // max(n, 1)
    return packed - ordered * n, ordered + low


def _set_bits(ascending: U64, n_words: int) -> U64:
    """Return a bitmap with the given bits set."""
    words = (ascending >> np.uint64(6)).view(np.int64)
    first = np.append(True, words[1:] != words[:-1]).nonzero()[0]
    bits = np.zeros(n_words, np.uint64)
    bits[words[first]] = np.bitwise_or.reduceat(np.uint64(1) << (ascending & np.uint64(63)), first)
    return bits


class PointIndex:
    """An index for equalities and IN lists, built from distinct (constant, operation) pairs.

    A few constants are compared one by one, dense ones are addressed by offset, and others are hashed. Each
    distinct constant has a *slot*; `_starts` and `_counts` locate its operations in `_operations`.
    """

    def __init__(self, keys: I64, operations: I64) -> None:
        self._base, n = int(keys.min(initial=KEY_MAX)), len(keys)
        spread = int(keys.max(initial=self._base)) - self._base + 1
        self._is_direct = n > FEW and spread <= min(max(_SPREAD_PER_CONSTANT * n, 1 << 16), _SPREAD_MAX)
        self._heads: NDArray[Any]
        if self._is_direct:
            posted = kernels.selected(build_postings)(keys, operations, self._base, spread)
            self._bits, self._heads, self._starts, self._counts, self._operations = posted
        else:
            self._sort(keys, operations)
        self._count_max = int(self._counts.max(initial=0))

    def _sort(self, keys: I64, operations: I64) -> None:
        """Build the slots by sorting, for constants that are few or sparse."""
        if len(keys) == 1:
            self._keys, self._operations = keys, operations
            self._starts, self._counts = _FIRST, _ONCE
            return
        order, ordered = _sorted(keys)
        self._operations = operations[order]
        first = np.ones(len(ordered), np.bool_)
        first[1:] = ordered[1:] != ordered[:-1]
        self._starts = first.nonzero()[0]
        self._keys = ordered[self._starts]
        self._counts = np.diff(np.append(self._starts, len(ordered)))
        if len(self._keys) > FEW:
            self._hash(len(self._keys))

    def _hash(self, n: int) -> None:
        """Order the slots by hash, and build the bitmap of hashes."""
        n_bits = max(_BITS_PER_CONSTANT * n, min(4 * _BITS_PER_CONSTANT * n, _BITS_SMALL))
        n_bits_max = min(max(_BITS_MAX, _BITS_PER_CONSTANT_MIN * n), _LARGE_BITS_MAX)
        width = (min(n_bits, n_bits_max) - 1).bit_length()
        self._shift = 32 - width
        hashed = hash_keys(self._keys, self._shift)
        # Sorting packed (hash, index) integers is several times faster than argsort.
        packed = np.sort((hashed << np.uint64(32)) | np.arange(n, dtype=np.uint64))
        order = (packed & np.uint64(0xFFFF_FFFF)).view(np.int64)
        self._keys, self._starts, self._counts = self._keys[order], self._starts[order], self._counts[order]
        hashed = packed >> np.uint64(32)
        self._bits = _set_bits(hashed, 1 << (width - 6))
        words = (hashed >> np.uint64(6)).view(np.int64)
        self._heads = np.zeros(len(self._bits) + 1, np.int64)
        np.cumsum(np.bincount(words, minlength=len(self._bits)), out=self._heads[1:])

    @property
    def n_keys(self) -> int:
        """The number of distinct constants."""
        return len(self._counts)

    def keys(self) -> tuple[I64, I64]:
        """Return the distinct constants in ascending order, and the slot of each."""
        if self._is_direct:
            offsets = np.unpackbits(self._bits.view(np.uint8), bitorder="little").nonzero()[0]
            return offsets + self._base, np.arange(len(offsets))
        slots = np.argsort(self._keys)
        return self._keys[slots], slots

    def probe(self, keys: NDArray[Any]) -> Iterator[Pairs]:
        """Yield the pairs whose key equals a constant."""
        return self.pairs(*self._find(keys))

    def pairs(self, rows: I64, slots: I64) -> Iterator[Pairs]:
        """Pair each row with all operations of its slot."""
        if 0 < len(rows) * self._count_max <= CHUNK_PAIRS:
            return iter(
                (kernels.selected(expand_pairs)(rows, slots, self._starts, self._counts, self._operations),)
            )
        return _pairs(rows, slots, self._starts, self._counts, self._operations)

    def _find(self, keys: NDArray[Any]) -> tuple[I64, I64]:
        """Return the rows whose key equals a constant, and that constant's slot."""
        if self._is_direct:
            return kernels.selected(find_direct)(keys, self._base, self._bits, self._heads)
        if len(self._keys) <= FEW:
            return kernels.selected(find_few)(keys, self._keys)
        return kernels.selected(find_hashed)(keys, self._shift, self._bits, self._heads, self._keys)


class RangedPointIndex(PointIndex):
    """A `PointIndex` whose entries also have a closed interval, `low` to `high`, for a second key."""

    def __init__(self, keys: I64, operations: I64, low: I64, high: I64) -> None:
        super().__init__(keys, np.arange(len(keys)))
        order = self._operations
        self._operations = operations[order]
        # In slot order, so that the intervals of one constant are contiguous.
        self._low, self._high = low[order], high[order]

    def probe_both(self, keys: NDArray[Any], second: NDArray[Any]) -> Iterator[Pairs]:
        """Yield the pairs whose key equals a constant and whose second key is within its interval."""
        rows, slots = self._find(keys)
        if len(rows) == 0:
            return
        constants = self._starts, self._counts, self._operations
        for start, stop in chunk_bounds(self._counts[slots]):
            subset = rows[start:stop], slots[start:stop]
            yield kernels.selected(expand_within)(*subset, *constants, second, self._low, self._high)


class IntervalIndex:
    """An index for range predicates, built from non-empty closed intervals and their operations.

    The endpoints divide the keys into elementary intervals, each with a list of the operations that cover it.
    If heavy overlap would make these lists too long, each block's keys are sorted instead, and every interval
    is found by binary search. A few intervals are simply tested one by one.
    """

    def __init__(self, low: I64, high: I64, operations: I64) -> None:
        self._low = low
        self._high = high
        self._operations = operations
        self._are_few = len(low) <= _FEW_INTERVALS[kernels.active()]
        if self._are_few:
            return
        self._endpoints = sorted_distinct(np.concatenate((low, high[high < KEY_MAX] + 1)))
        begin = np.searchsorted(self._endpoints, low)
        end = np.searchsorted(self._endpoints, np.minimum(high, KEY_MAX - 1) + 1)
        end[high == KEY_MAX] = len(self._endpoints)
        covered = end - begin
        self._has_lists = int(covered.sum()) <= max(_COVER_MAX * len(low), _COVER_MIN)
        depth = np.zeros(len(self._endpoints) + 1, np.int64)
        np.add.at(depth, begin, 1)
        np.subtract.at(depth, end, 1)
        self._counts = np.cumsum(depth[:-1])
        if self._has_lists:
            slots = expand_ranges(begin, covered)
            order = np.argsort(slots, kind="stable")
            self._cover = np.repeat(operations, covered)[order]
            self._starts = np.cumsum(self._counts) - self._counts
        self._make_buckets()

    def _make_buckets(self) -> None:
        """Divide the keys into equal buckets, and build a bitmap of those that overlap an interval."""
        n = len(self._endpoints)
        self._base = int(self._endpoints[0])
        width = min((_BITS_PER_CONSTANT * n - 1).bit_length(), _BITS_MAX.bit_length() - 1)
        n_buckets = 1 << width
        spread = int(self._endpoints[-1]) - self._base
        self._shift = max(spread.bit_length() - width, 0)
        offsets = self._endpoints.view(np.uint64) - self._endpoints[:1].view(np.uint64)
        shift = np.uint64(self._shift)
        first = (offsets >> shift).view(np.int64)
        last = np.append((offsets[1:] - np.uint64(1)) >> shift, np.uint64(n_buckets - 1)).view(np.int64)
        is_covered = (self._counts > 0).nonzero()[0]
        marked = np.zeros(n_buckets, np.bool_)
        marked[expand_ranges(first[is_covered], (last - first + 1)[is_covered])] = True
        self._bits = np.packbits(marked, bitorder="little").view(np.uint64)
        starts = np.arange(len(self._bits), dtype=np.uint64) << np.uint64(self._shift + 6)
        self._heads = np.append(np.searchsorted(offsets, starts, side="right") - 1, n - 1)

    def probe(self, keys: NDArray[Any]) -> Iterator[Pairs]:
        """Yield the pairs whose key is within an interval."""
        if self._are_few:
            return self._compare(keys)
        rows, slots = kernels.selected(find_intervals)(
            keys, self._base, self._shift, self._bits, self._heads, self._endpoints, self._counts
        )
        if self._has_lists:
            return _pairs(rows, slots, self._starts, self._counts, self._cover)
        return self._probe_sorted(keys, rows)

    def _compare(self, keys: NDArray[Any]) -> Iterator[Pairs]:
        """Test the intervals one by one."""
        for low, high, operation in zip(self._low, self._high, self._operations, strict=True):
            rows = kernels.selected(find_between)(keys, int(low), int(high))
            for start in range(0, len(rows), CHUNK_PAIRS):
                subset = rows[start : start + CHUNK_PAIRS]
                yield subset, np.full(len(subset), operation)

    def _probe_sorted(self, keys: NDArray[Any], rows: I64) -> Iterator[Pairs]:
        """Sort the keys of the candidate rows, so that each interval matches a slice of them."""
        if len(rows) == 0:
            return
        found = keys[rows].astype(np.int64, copy=False)
        order = np.argsort(found, kind="stable")
        rows, ordered = rows[order], found[order]
        starts = np.searchsorted(ordered, self._low, side="left")
        counts = np.searchsorted(ordered, self._high, side="right") - starts
        hit = (counts > 0).nonzero()[0]
        starts, counts, operations = starts[hit], counts[hit], self._operations[hit]
        for start, stop in chunk_bounds(counts):
            chunk_counts = counts[start:stop]
            yield (
                rows[expand_ranges(starts[start:stop], chunk_counts)],
                np.repeat(operations[start:stop], chunk_counts),
            )
