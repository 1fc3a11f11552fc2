"""A hash table of keys that is built in steps, and is probed with many keys at a time."""

from collections.abc import Sequence

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.engine.scan.write.inserts import fingerprint

_EMPTY = 0

_FACTOR = np.uint64(0x9E37_79B9_7F4A_7C15)


class KeyTable:
    """An index of up to `n_keys` rows of `words`, which has an array for each part of the key.

    The arrays must be complete, and `bounds` the least and the greatest value of the first.
    """

    def __init__(self, words: Sequence[I64], n_keys: int, bounds: tuple[int, int]) -> None:
        self._words, (self._low, self._high) = words, bounds
        n_bits = (2 * n_keys).bit_length()
        # Dense keys are their own slots, which avoids collisions and follows the order of the rows.
        self._is_dense = len(words) == 1 and self._high - self._low < 8 << n_bits
        n_slots = self._high - self._low + 1 if self._is_dense else 1 << n_bits
        self._shift = np.uint64(64 - n_bits)
        self._slots = np.zeros(n_slots, np.int32)
        """A row's number plus one."""

    @property
    def n_bytes(self) -> int:
        """The memory, without that of the words."""
        return self._slots.nbytes

    def _first_slots(self, words: Sequence[I64]) -> I64:
        if self._is_dense:
            return words[0] - self._low
        hashes = fingerprint(list(words)).view(np.uint64) * _FACTOR
        hashes ^= hashes >> np.uint64(32)
        return (hashes * _FACTOR >> self._shift).view(np.int64)

    def _are_equal(self, rows: I64, words: Sequence[I64], at: I64) -> Mask:
        are_equal = np.ones(len(rows), np.bool_)
        for own, other in () if self._is_dense else zip(self._words, words, strict=True):
            are_equal &= own[rows] == other[at]
        return are_equal

    def add(self, rows: I64) -> tuple[I64, I64]:
        """Index some rows. Return those whose key another row has, and for each the one that is indexed."""
        repeated, indexed = [rows[:0]], [rows[:0]]
        slots = self._first_slots([each[rows] for each in self._words])
        while len(rows):
            is_free = self._slots[slots] == _EMPTY
            self._slots[slots[is_free]] = rows[is_free] + 1
            holders = self._slots[slots].astype(np.int64) - 1
            left = (holders != rows).nonzero()[0]
            rows, slots, holders = rows[left], slots[left], holders[left]
            are_equal = self._are_equal(holders, self._words, rows)
            repeated.append(rows[are_equal])
            indexed.append(holders[are_equal])
            rows, slots = rows[~are_equal], (slots[~are_equal] + 1) % len(self._slots)
        return np.concatenate(repeated), np.concatenate(indexed)

    def find(self, words: Sequence[I64]) -> I64:
        """Return the row of each key, or -1."""
        is_within = (words[0] >= self._low) & (words[0] <= self._high)
        if self._is_dense:
            numbers = self._slots.take(self._first_slots(words), mode="clip")
            numbers *= is_within
            rows: I64 = np.subtract(numbers, 1, dtype=np.int64)
            return rows
        found, at = np.full(len(words[0]), -1), is_within.nonzero()[0]
        slots = self._first_slots([each[at] for each in words])
        while len(at):
            holders = self._slots[slots].astype(np.int64) - 1
            taken = (holders >= 0).nonzero()[0]
            at, slots, holders = at[taken], slots[taken], holders[taken]
            are_equal = self._are_equal(holders, words, at)
            found[at[are_equal]] = holders[are_equal]
            at, slots = at[~are_equal], (slots[~are_equal] + 1) % len(self._slots)
        return found
