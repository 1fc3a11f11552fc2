"""A snapshot of a dictionary, which a deferred scan reads in another thread while the dictionary grows.

A dictionary only appends to its heap and offsets, so a view shares them. Its hash table is updated in place,
so the dictionary copies it before adding a string while a view shares it. The scan replays the writes between
its reads; if one needs a string that the view lacks, the view becomes a private copy.

Copies of a large table would stall a write during each scan. After the first, views instead ignore the slots
of later strings, which makes their lookups slower. That needs no lock: a slot is one word, is written once,
and was free when the earlier strings were added. The row kernels always ignore such slots.
"""

import weakref
from operator import attrgetter
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.descriptor import Descriptor
from crescando.compute.columns.dictionary import I64, U8, U32, U64, Dictionary, Lineage, code_bits
from crescando.compute.kernels.strings import find_codes

_SLOTS_PER_LOOKUP = 32
"""A lookup that ignores later strings costs about as much as copying this many slots."""

_FILTERED_SLOTS = 1 << 16
"""Slots that are copied at a time, which keeps them in the cache."""

_state_of = attrgetter(*Dictionary.__slots__)


class _EarlierSlots:
    """A hash table that another thread may fill, as it was with `n_strings`."""

    def __init__(self, table: U32, n_strings: int) -> None:
        self.table, self._n_strings = table, n_strings
        self._code_mask = np.uint32((1 << code_bits(table)) - 1)
        self.n_lookups = 0

    def __len__(self) -> int:
        return len(self.table)

    def __getitem__(self, slots: I64 | slice) -> U32:
        words = self.table[slots].copy()
        words *= words & self._code_mask <= self._n_strings  # A slot holds its code plus one.
        return words

    def copy(self) -> U32:
        """Return an ordinary hash table."""
        copied = np.empty_like(self.table)
        for start in range(0, len(copied), _FILTERED_SLOTS):
            copied[start : start + _FILTERED_SLOTS] = self[start : start + _FILTERED_SLOTS]
        return copied


class DictionaryView(Dictionary):
    """The strings that `source` holds now. Create and close it only while `source` is not in use."""

    __slots__ = ("__weakref__", "_earlier", "_source")

    def __init__(self, source: Dictionary) -> None:
        for name, value in zip(Dictionary.__slots__, _state_of(source), strict=True):
            setattr(self, name, value)
        self._translations, self._views, self.descriptor = {}, (), Descriptor()
        source.descriptor.clear()
        self._source: Dictionary | None = source
        self._earlier: _EarlierSlots | None = None
        """Set while the source may write to the view's hash table."""
        if source._is_contended and not source.n_unhashed:
            self._earlier = _EarlierSlots(self._table, self.n_strings)
        else:
            source._views = (*(each for each in source._views if each() is not None), weakref.ref(self))

    def reserve(self, n_more: int) -> None:
        """Do nothing: the strings of replayed writes are already present."""

    def _find(self, heap: U8, starts: I64, lengths: I64, hashes: U64) -> I64:
        if (earlier := self._earlier) is not None:
            earlier.n_lookups += len(hashes)
            if earlier.n_lookups * _SLOTS_PER_LOOKUP <= len(earlier):
                # The NumPy kernel only indexes its table.
                table, bits = cast("U32", earlier), code_bits(earlier.table)
                return find_codes(table, bits, self._heap, self._offsets, hashes, heap, starts, lengths)
            self._copy_table()
        return super()._find(heap, starts, lengths, hashes)

    def _copy_table(self) -> None:
        earlier = self._earlier
        self._table = self._table.copy() if earlier is None else earlier.copy()
        self._earlier = None  # Last, since other threads may read the view.

    def _intern(self, heap: U8, starts: I64, lengths: I64, hashes: U64) -> NDArray[Any]:
        if self._source is not None:
            codes = self._find(heap, starts, lengths, hashes)
            if codes.min(initial=0) >= 0:
                return codes.astype(np.int32)
            # Rare: the table replaced its dictionary before a write that is replayed here.
            self._source, self.lineage = None, Lineage()
            self.descriptor.clear()
            self._heap, self._offsets = self._heap[: self._end].copy(), self._offsets.copy()
            self._copy_table()
        return super()._intern(heap, starts, lengths, hashes)

    def share_order(self) -> None:
        """Pass any sort order built here to the source. The view may still be in use."""
        if (source := self._source) is not None and len(self._sorted.order) > len(source._sorted.order):
            source._sorted, source._ranks = self._sorted, self._ranks

    def close(self) -> None:
        """Pass any sort order and hash table built here to the source, which saves rebuilding them."""
        self.share_order()
        source, self._source = self._source, None
        if source is None:
            return
        source.descriptor.clear()
        source._views = tuple(each for each in source._views if each() is not self)
        if source._n_hashed < self._n_hashed == len(source):
            source._table, source._n_hashed = self._table, self._n_hashed
