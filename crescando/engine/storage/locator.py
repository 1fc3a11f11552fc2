"""A compact hash index that narrows the search for a primary key to a few rows of one segment.

Each row has three bytes in its key's bucket: a fingerprint and the number of its *run*, a group of at most 16
adjacent rows that a lookup compares with the key. Rows appended since the buckets were built form the *tail*,
which has a two-byte fingerprint per row, in row order. The compiled kernels keep a hash table of it instead.

Keys never change, so only compaction and recoding invalidate a locator.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np

from crescando.compute.columns.descriptor import Descriptor
from crescando.compute.columns.sort_keys import I64, expand_ranges, order_keys, sorted_distinct
from crescando.engine.storage.segment_data import SegmentData

TAIL_ROWS = 1 << 13
"""The buckets are rebuilt when the tail exceeds both this and a sixteenth of the indexed rows."""

RUN_BITS = 16
"""Bits in a run number."""

_HASH_ROWS = 1 << 15
"""Rows hashed at a time, which keeps the intermediate arrays in the cache."""

_NO_SLOTS = np.zeros(0, np.int32)

_FACTOR = 0x9E37_79B9_7F4A_7C15
_WORD = (1 << 64) - 1


def hash_key(words: Sequence[Any]) -> Any:
    """Return the 24-bit hash of one key given as integers."""
    state = 0
    for word in words:
        state = (state ^ word) * _FACTOR & _WORD
        state ^= state >> 32
    return (state * _FACTOR & _WORD) >> 40


def hash_keys(words: Sequence[I64]) -> I64:
    """Return `hash_key` of keys given as one array of order keys or codes per column."""
    state, factor = np.zeros(len(words[0]), np.uint64), np.uint64(_FACTOR)
    for word in words:
        state ^= word.view(np.uint64)
        state *= factor
        state ^= state >> 32
    state *= factor
    state >>= 40
    return state.view(np.int64)


class Locator:
    """The key index of one segment, which each lookup first brings up to date. Not thread-safe."""

    def __init__(self, key_ids: Sequence[int]) -> None:
        self.key_ids = key_ids
        self._n_built = self._n_rows = self._n_dead = self._run_shift = 0  # `_n_rows` also counts the tail.
        self._bucket_shift = 24
        self._starts = np.zeros(2, np.int32)  # Each bucket's offset in `_fingerprints` and `_runs`.
        self._fingerprints = b""
        self._runs = self._tail = np.zeros(0, np.uint16)
        self._slots = _NO_SLOTS

    @property
    def n_bytes(self) -> int:
        """Memory use in bytes; 0 until the first lookup."""
        buckets = self._starts.nbytes + len(self._fingerprints) + self._runs.nbytes
        return (buckets + self._tail.nbytes if self._n_rows else 0) + self._slots.nbytes

    def needs_rebuild(self, n_rows: int) -> bool:
        """Whether the next lookup in a segment of this size rebuilds the buckets."""
        return n_rows - self._n_built > max(TAIL_ROWS, self._n_built // 16)

    def adopt(self, other: Locator) -> None:
        """Take over the state of another locator of the same rows, if it has indexed more of them.

        The arrays but `_slots` can be shared because they are replaced, never modified.
        """
        if (other._n_built, other._n_rows) > (self._n_built, self._n_rows):
            slots = self._slots if other._n_built == self._n_built else _NO_SLOTS
            vars(self).update(vars(other), _slots=slots)

    def is_valid_for(self, segment: SegmentData) -> bool:
        """Whether it indexes no more rows than a snapshot of its segment has, and omits none that is live."""
        return self._n_rows <= segment.n_rows and self._n_dead <= segment.n_dead

    def describe(self, descriptor: Descriptor, capacity: int) -> list[int]:
        """Return the words of a segment's descriptor from `kernels.rows.KEYED_ROWS` on.

        The kernels fill `_slots`: the number of tail rows that it covers, then a hash table of ``row + 1``.
        """
        n_max, hold = min(capacity, self._n_built + max(TAIL_ROWS, self._n_built // 16)), descriptor.hold
        n_slots = 1 << (3 * (n_max - self._n_built) // 2).bit_length()
        if len(self._slots) != 1 + n_slots:
            self._slots = np.zeros(1 + n_slots, np.int32)
        buckets = hold(self._starts), hold(np.frombuffer(self._fingerprints, np.uint8)), hold(self._runs)
        shifts = self._bucket_shift, self._run_shift
        return [n_max, self._n_built, *shifts, *buckets, hold(self._slots), n_slots - 1]

    def update(self, segment: SegmentData) -> None:
        """Index the rows appended since the last lookup, in the tail or by rebuilding the buckets."""
        n_rows = segment.n_rows
        needs_rebuild = self.needs_rebuild(n_rows)
        first = 0 if needs_rebuild else self._n_rows
        hashes = np.empty(n_rows - first, np.int32)
        for start in range(first, n_rows, _HASH_ROWS):
            stop = min(start + _HASH_ROWS, n_rows)
            words = [order_keys(segment.data[key][start:stop]) for key in self.key_ids]
            hashes[start - first : stop - first] = hash_keys(words)
        if needs_rebuild:
            self._build(segment, hashes)
            self._n_rows = n_rows
        else:
            self._extend_tail(hashes.astype(np.uint16))

    def _extend_tail(self, fingerprints: Any) -> None:
        # One assignment, because an application's thread may run this and be interrupted.
        self._tail, self._n_rows = (
            np.concatenate((self._tail, fingerprints)),
            self._n_rows + len(fingerprints),
        )

    def _build(self, segment: SegmentData, hashes: Any) -> None:
        bits = min(max(len(hashes).bit_length() - 5, 0), 16)
        self._bucket_shift, self._run_shift = 24 - bits, max((len(hashes) - 1).bit_length() - RUN_BITS, 0)
        # Sorting each hash together with its run avoids random accesses.
        pairs = np.empty((len(hashes), 2), np.int32)
        pairs[:, 0], pairs[:, 1] = np.arange(len(hashes), dtype=np.int32) >> self._run_shift, hashes
        entries = pairs.view(np.int64).ravel()
        if segment.alive is not None:
            entries = entries[segment.live_rows()]
        entries.sort()
        self._starts = entries.searchsorted(np.arange((1 << bits) + 1) << 32 + self._bucket_shift).astype(
            np.int32
        )
        self._fingerprints = entries.view(np.int32)[1::2].astype(np.uint8).tobytes()
        self._runs = entries.astype(np.uint16)
        self._n_dead = segment.n_dead
        self._tail, self._slots, self._n_built = np.zeros(0, np.uint16), _NO_SLOTS, len(hashes)

    def find_one(self, segment: SegmentData, key: Sequence[int], hashed: int) -> int:
        """Return the live row with this key, or -1. The key has no floats; `hashed` is its `hash_key`."""
        if segment.n_rows == self._n_rows + 1 and not self.needs_rebuild(segment.n_rows):
            new = hash_key([segment.data[column].item(self._n_rows) for column in self.key_ids])
            self._extend_tail(np.array([new & 0xFFFF], np.uint16))
        elif segment.n_rows != self._n_rows:
            self.update(segment)
        bucket, fingerprint = hashed >> self._bucket_shift, hashed & 0xFF
        at, end = self._starts.item(bucket) - 1, self._starts.item(bucket + 1)
        while (at := self._fingerprints.find(fingerprint, at + 1, end)) >= 0:
            start = self._runs.item(at) << self._run_shift
            stop = min(start + (1 << self._run_shift), self._n_built)
            for row, word in enumerate(segment.data[self.key_ids[0]][start:stop].tolist(), start):
                if word == key[0] and self._has_key(segment, row, key):
                    return row
        if self._n_rows > self._n_built:
            same = self._tail == hashed & 0xFFFF
            if segment.alive is not None:
                same &= segment.alive[self._n_built : self._n_rows]
            for row in same.nonzero()[0].tolist():
                if self._has_key(segment, self._n_built + row, key):
                    return int(self._n_built + row)
        return -1

    def _has_key(self, segment: SegmentData, row: int, key: Sequence[int]) -> bool:
        if segment.alive is not None and not segment.alive[row]:
            return False
        return [segment.data[column].item(row) for column in self.key_ids] == list(key)

    def find(self, segment: SegmentData, words: Sequence[I64], hashes: I64) -> tuple[I64, I64]:
        """Return the live rows that match any of the keys, ascending, and the index of each row's key."""
        if segment.n_rows != self._n_rows:
            self.update(segment)
        found = [self._in_buckets(hashes)] if self._n_built else []
        if len(self._tail) or not found:
            found.append(self._in_tail(segment, hashes & 0xFFFF))
        rows, keys = found[0] if len(found) == 1 else map(np.concatenate, zip(*found, strict=True))
        for column, word in zip(self.key_ids, words, strict=True):
            if not len(rows):
                return rows, keys
            same = (order_keys(segment.data[column][rows]) == word[keys]).nonzero()[0]
            rows, keys = rows[same], keys[same]
        pairs = rows << 32 | keys
        if segment.alive is not None:
            pairs = pairs[segment.alive[rows]]
        pairs.sort()
        if np.count_nonzero(pairs[1:] == pairs[:-1]):
            pairs = sorted_distinct(pairs)  # Two entries of a bucket can have the same fingerprint and run.
        return pairs >> 32, pairs & 0xFFFF_FFFF

    def _in_buckets(self, hashes: I64) -> tuple[I64, I64]:
        buckets = hashes >> self._bucket_shift
        starts = self._starts[buckets].astype(np.int64)
        counts = self._starts[buckets + 1] - starts
        entries = expand_ranges(starts, counts)
        fingerprints = np.frombuffer(self._fingerprints, np.uint8)[entries]
        hits = (fingerprints == hashes.astype(np.uint8).repeat(counts)).nonzero()[0]
        length = 1 << self._run_shift
        rows = self._runs[entries[hits], None].astype(np.int64) * length + np.arange(length)
        keys = counts.cumsum().searchsorted(hits, "right")
        return np.minimum(rows.ravel(), self._n_built - 1), keys.repeat(length)

    def _in_tail(self, segment: SegmentData, fingerprints: I64) -> tuple[I64, I64]:
        wanted = np.zeros(1 << 16, np.bool_)
        wanted[fingerprints] = True
        hits = wanted.take(self._tail).nonzero()[0]
        if segment.alive is not None:
            hits = hits[segment.alive[self._n_built + hits]]
        order = fingerprints.argsort()
        ordered, hit_fingerprints = fingerprints[order], self._tail[hits]
        starts = ordered.searchsorted(hit_fingerprints)
        counts = ordered.searchsorted(hit_fingerprints, "right") - starts
        return (self._n_built + hits).repeat(counts), order[expand_ranges(starts, counts)]
