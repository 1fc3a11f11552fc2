"""Track the arrays that the segments of a table share with those of its copies."""

import weakref
from typing import Any, Protocol

from numpy.typing import NDArray


class Holder(Protocol):
    """A segment or a snapshot."""

    @property
    def is_open(self) -> bool: ...

    def shares(self, array: NDArray[Any]) -> bool: ...


class Sharing:
    """One segment's view of the other segments with which it shares arrays, and of their snapshots.

    References are weak. Once the other table is dropped and its last reader ends, writes stop copying.
    """

    def __init__(self, other: Sharing | None = None) -> None:
        self._token = object()
        self._holders: list[tuple[object, weakref.ref[Holder]]] = [] if other is None else other._holders

    def add(self, holder: Holder) -> None:
        """Register this segment, or one of its snapshots."""
        self._holders[:] = [(token, each) for token, each in self._holders if each() is not None]
        self._holders.append((self._token, weakref.ref(holder)))

    def others(self) -> list[Holder]:
        """Return the other segments and their open snapshots."""
        holders = [each() for token, each in self._holders if token is not self._token]
        return [each for each in holders if each is not None and each.is_open]
