"""Bounded caches for the translations and plans of statements."""

from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass

from crescando.common.heavy_entries import HEAVY_ENTRIES
from crescando.common.threads import Mutex

UNUSED_MAX = 320
"""The entries that a cache keeps although they have not been used again."""

_EVICTED_MAX = 4096


class Probation:
    """Selects cache entries to evict early, because they have not been used again. It is thread-safe.

    A plan has hundreds of objects, which lengthen every garbage collection, and most ad hoc queries never
    recur. A key that returns after its eviction is exempt, so a large working set can still fill the cache.
    """

    def __init__(self) -> None:
        self._unused: OrderedDict[Hashable, None] = OrderedDict()
        self._evicted: OrderedDict[int, None] = OrderedDict()
        self._lock = Mutex()

    def note_use(self, key: Hashable) -> None:
        """End the probation of an entry."""
        if key in self._unused:
            with self._lock:
                self._unused.pop(key, None)

    def admit(self, key: Hashable) -> Hashable | None:
        """Record a new entry, and return the key of one to evict, if any."""
        with self._lock:
            if hash(key) not in self._evicted:
                self._unused[key] = None
            if len(self._unused) <= UNUSED_MAX:
                return None
            oldest, _ = self._unused.popitem(last=False)
            self._evicted[hash(oldest)] = None
            if len(self._evicted) > _EVICTED_MAX:
                self._evicted.popitem(last=False)
            return oldest


@dataclass(slots=True)
class _Entry[T]:
    value: T | None
    weight: int


class RecentCache[T]:
    """Evicts the least recently used entries while their total weight exceeds a limit. It is thread-safe."""

    def __init__(self, weight_max: int) -> None:
        self._entries: OrderedDict[Hashable, _Entry[T]] = OrderedDict()
        self._weight, self._weight_max, self._lock = 0, weight_max, Mutex()
        self._probation = Probation()

    def get(self, key: Hashable) -> T | None:
        """Return an entry, if it is cached."""
        if (found := self._entries.get(key)) is None:
            return None
        try:
            self._entries.move_to_end(key)
        except KeyError:  # Another thread has just evicted it.
            return None
        self._probation.note_use(key)
        return found.value

    def pop(self, key: Hashable, default: None) -> None:
        """Free the value of an entry, without the lock. Its key is evicted in its turn."""
        if (found := self._entries.get(key)) is not None:
            found.value = default

    def put(self, key: Hashable, value: T, weight: int = 1, *, n_bytes: int = 0) -> None:
        """Add or replace an entry. One that may be large needs an estimate of its size."""
        with self._lock:
            replaced = self._entries.pop(key, None) or self._entries.pop(self._probation.admit(key), None)
            self._entries[key] = _Entry(value, weight)
            self._weight += weight - (replaced.weight if replaced else 0)
            while self._weight > self._weight_max:
                self._weight -= self._entries.popitem(last=False)[1].weight
        HEAVY_ENTRIES.add(self, key, n_bytes)
