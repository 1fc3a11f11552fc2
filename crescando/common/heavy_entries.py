"""One limit in bytes on the large entries of all the statement caches of a process.

Each cache bounds the number of its entries, which suffices for ordinary statements. A batch, however, has a
plan of megabytes for each of its lengths. Such entries are evicted in the order of their arrival, so that a
lookup does no upkeep; one that is still in use is merely planned again.
"""

import weakref
from collections import OrderedDict
from collections.abc import Hashable
from contextlib import suppress
from typing import Any, Protocol

BYTES_MAX = 48 << 20

LIGHT_BYTES_MAX = 32 << 10
"""Smaller entries are not counted."""

_WORD_BYTES = 400
"""The memory of a translation or plan for each word or comma of its statement, as measured on batches."""

_ENCODED_BYTE_BYTES = 24


class Evictable(Protocol):
    """A cache, from which any thread can remove an entry without waiting."""

    def pop(self, key: Any, default: None, /) -> object:
        """Remove an entry, if it is still there."""


def statement_bytes(text: str) -> int:
    """Estimate the memory of what is derived from a statement."""
    return _WORD_BYTES * (len(text.split()) + text.count(",")) + len(text)


def shape_bytes(encoded: bytes) -> int:
    """Estimate the memory of a decoded shape, and of what an engine derives from it."""
    return _ENCODED_BYTE_BYTES * len(encoded)


class HeavyEntries:
    """It has no lock, so that the memory pool can clear it from any thread. A race evicts too many."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._entries: OrderedDict[tuple[int, Hashable], tuple[weakref.ref[Evictable], int]] = OrderedDict()

    def add(self, cache: Evictable, key: Hashable, n_bytes: int) -> None:
        """Count an entry that has just been stored, and evict the oldest ones that no longer fit."""
        if n_bytes > LIGHT_BYTES_MAX:
            self._entries[id(cache), key] = weakref.ref(cache), n_bytes
            self._evict(sum([size for _, size in list(dict.values(self._entries))]) - self._bytes_max)

    def clear(self) -> None:
        """Evict all entries."""
        self._evict(float("inf"))

    def _evict(self, n_bytes: float) -> None:
        with suppress(KeyError):  # None is left.
            while n_bytes > 0:
                (_, key), (reference, size) = self._entries.popitem(last=False)
                n_bytes -= size
                if (cache := reference()) is not None:
                    cache.pop(key, None)


HEAVY_ENTRIES = HeavyEntries()
