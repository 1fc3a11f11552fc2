"""A bounded cache for the translations of statements."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from threading import Lock
from typing import Generic, TypeVar

T = TypeVar("T")


class RecentCache(Generic[T]):
    """Evicts the least recently used entries while their total weight exceeds a limit. It is thread-safe."""

    def __init__(self, weight_max: int) -> None:
        self._entries: OrderedDict[Hashable, tuple[T, int]] = OrderedDict()
        self._weight, self._weight_max, self._lock = 0, weight_max, Lock()

    def get(self, key: Hashable) -> T | None:
        """Return an entry, if it is cached."""
        if (found := self._entries.get(key)) is None:
            return None
        try:
            self._entries.move_to_end(key)
        except KeyError:  # Another thread has just evicted it.
            return None
        return found[0]

    def put(self, key: Hashable, value: T, weight: int = 1) -> None:
        """Add or replace an entry."""
        with self._lock:
            _, replaced = self._entries.pop(key, (None, 0))
            self._entries[key] = value, weight
            self._weight += weight - replaced
            while self._weight > self._weight_max:
                _, (_, evicted) = self._entries.popitem(last=False)
                self._weight -= evicted
