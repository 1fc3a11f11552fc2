"""The two layouts of a kept index. Both map a key to a *place*: a segment's number and a row in it.

One thread may add entries while others look up keys; see `kept`.
"""

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.compute.kernels.base import I32, I64
from crescando.compute.kernels.query_sets import HASH_KEY


class DirectEntries(msgspec.Struct):
    """One more than the place of each key from `low` on, or 0. The last element stands for all other keys."""

    array: I32
    low: int

    def copy(self) -> DirectEntries:
        """Return a copy."""
        return replace(self, array=self.array.copy())

    def has_room(self, keys: I64) -> bool:
        """Return whether some keys can be passed to `find` and `put`."""
        return int((keys - self.low).view(np.uint64).max()) < len(self.array) - 1

    def find(self, keys: I64) -> I64:
        """Return the place of each key, or -1."""
        places: I64 = np.subtract(self.array[keys - self.low], 1, dtype=np.int64)
        return places

    def put(self, keys: I64, places: I64) -> None:
        """Add or replace entries."""
        self.array[keys - self.low] = places + 1


class HashedEntries(msgspec.Struct):
    """The hash table that `KEPT` searches: rows of a key and its place, which is -1 in a free slot."""

    array: I64
    n_used: int = 0

    def copy(self) -> HashedEntries:
        """Return a copy."""
        return replace(self, array=self.array.copy())

    def has_room(self, keys: I64) -> bool:
        """Return whether some keys can be passed to `find` and `put`."""
        return 4 * (self.n_used + len(keys)) <= 3 * len(self.array)

    def find(self, keys: I64) -> I64:
        """Return the place of each key, or -1."""
        places: I64 = self.array[self._slots(keys), 1]
        return places

    def put(self, keys: I64, places: I64) -> None:
        """Add or replace entries."""
        while len(keys):
            slots = self._slots(keys)
            # Of the keys that want one free slot, one remains. The place is written last, for the readers.
            self.array[slots, 0] = keys
            has_won = self.array[slots, 0] == keys
            self.n_used += int(np.count_nonzero(self.array[slots[has_won], 1] < 0))
            self.array[slots[has_won], 1] = places[has_won]
            keys, places = keys[~has_won], places[~has_won]

    def _slots(self, keys: I64) -> I64:
        """Return the slot that has each key, or else the first free one."""
        shift = np.uint64(65 - len(self.array).bit_length())
        slots, pending = (keys.view(np.uint64) * HASH_KEY >> shift).view(np.int64), np.arange(len(keys))
        while len(pending):
            found = self.array.take(slots[pending], axis=0)
            pending = pending[(found[:, 1] >= 0) & (found[:, 0] != keys[pending])]
            slots[pending] = slots[pending] + 1 & len(self.array) - 1
        return slots


Entries = DirectEntries | HashedEntries
