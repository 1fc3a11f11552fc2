"""A snapshot of a dictionary, which a deferred scan reads in another thread while the dictionary grows.

A dictionary only appends to its heap and offsets, so a view shares them. Its hash table is updated in place,
so the dictionary copies it before adding a string while a view shares it. The scan replays the writes between
its reads; if one needs a string that the view lacks, the view becomes a private copy.
"""

from __future__ import annotations

import weakref
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.descriptor import Descriptor
from crescando.engine.columns.dictionary import I64, U8, U64, Dictionary, Lineage


class DictionaryView(Dictionary):
    """The strings that `source` holds now. Create and close it only while `source` is not in use."""

    __slots__ = ("__weakref__", "_source")

    def __init__(self, source: Dictionary) -> None:
        for name in Dictionary.__slots__:
            setattr(self, name, getattr(source, name))
        self._translations, self._views, self.descriptor = {}, (), Descriptor()
        source.descriptor.clear()
        self._source: Dictionary | None = source
        source._views = (*(each for each in source._views if each() is not None), weakref.ref(self))

    def reserve(self, n_more: int) -> None:
        """Do nothing: the strings of replayed writes are already present."""

    def _intern(self, heap: U8, starts: I64, lengths: I64, hashes: U64) -> NDArray[Any]:
        if self._source is not None:
            codes = self._find(heap, starts, lengths, hashes)
            if codes.min(initial=0) >= 0:
                return codes.astype(np.int32)
            # Rare: the table replaced its dictionary before a write that is replayed here.
            self._source, self.lineage = None, Lineage()
            self.descriptor.clear()
            self._heap, self._offsets = self._heap[: self._end].copy(), self._offsets.copy()
            self._table = self._table.copy()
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
