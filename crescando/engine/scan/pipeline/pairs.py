"""Count distinct integers in groups that are too many, or too sparse, for a bitmap each.

A slot and a value form one number. Sorting these is several times faster than a hash table of that size.
"""

from __future__ import annotations

import numpy as np

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.aggregate import Accumulator
from crescando.engine.scan.pipeline.groups import Tally

VALUE_BITS = 32
_VALUE_MASK = (1 << VALUE_BITS) - 1

PENDING_ROWS_MIN = 1 << 20


class DistinctPairs:
    """The pairs of a slot and a number of a `Tally` with masks."""

    def __init__(self, tally: Tally) -> None:
        self._tally, self.numbers, self._chunks = tally, tally.key.numbers, list[I64]()
        self.size = self._n_distinct = 0

    def add(self, slots: I64, numbers: I64) -> None:
        """Add rows. NULL, which is -1, makes its whole pair -1."""
        self._chunks.append(slots << VALUE_BITS | numbers)
        self.size += len(slots)
        if self.size > max(PENDING_ROWS_MIN, 3 * self._n_distinct):
            self._chunks = [self._distinct()]
            self.size = self._n_distinct = len(self._chunks[0])

    def merge(self, other: DistinctPairs, slots: I64) -> None:
        """Add the pairs of another, given the new number of each of its slots."""
        while other._chunks:
            pairs = other._chunks.pop()
            self.add(slots[pairs >> VALUE_BITS], pairs & _VALUE_MASK | pairs >> 63)

    def _distinct(self) -> I64:
        pairs, self._chunks = np.concatenate([np.full(1, -1), *self._chunks]), []
        pairs.sort()
        distinct: I64 = pairs[1:][pairs[1:] != pairs[:-1]]
        return distinct

    def move_into(self, accumulator: Accumulator) -> None:
        """Fill an empty accumulator."""
        pairs = self._distinct()
        masks, words = pairs & 63, pairs & _VALUE_MASK
        words >>= 6
        pairs >>= VALUE_BITS
        accumulator.set_entries(pairs, self._tally.key.values(words), np.left_shift(1, masks, out=masks))
