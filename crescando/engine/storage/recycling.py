"""Reuse the arrays of closed snapshots, so that copy-on-write costs only as much as the rows that changed.

With frequent snapshots, a keyed writer would otherwise copy a whole column for every few rows that it writes.
An array that a snapshot releases differs from the current one only in the rows written since, so updating
those rows yields the next copy.
"""

import weakref
from collections import Counter
from typing import Any, NamedTuple

from numpy.typing import NDArray

RECYCLED_BYTES = 1 << 17
"""Smaller arrays are simply copied."""

LOGGED_SHARE = 32
"""A history ends when its log exceeds one row in this many, since patching then saves little."""


class ArrayState(NamedTuple):
    """An array, the length of its history's log and the rows in use, when a snapshot took it."""

    array: NDArray[Any]
    n_logged: int
    n_rows: int


class ArrayHistory:
    """The successive copies of one column of a segment, all in the same encoding.

    Attributes
    ----------
    head : weakref
        The latest copy. If the column has another array, the history no longer applies.
    rows : list of int
        Every row that has been updated. Appended rows need not be listed.
    spare : ArrayState or None
        An earlier copy that nothing references.
    """

    def __init__(self, head: NDArray[Any]) -> None:
        self.head = weakref.ref(head)
        self.rows: list[int] = []
        self.spare: ArrayState | None = None
        self._n_snapshots: Counter[int] = Counter()

    def lend(self, n_rows: int) -> ArrayState | None:
        """Record that a snapshot shares the head."""
        head = self.head()
        if head is None:
            return None
        self._n_snapshots[id(head)] += 1
        return ArrayState(head, len(self.rows), n_rows)

    def take_back(self, state: ArrayState) -> None:
        """Record that a snapshot has been closed, and keep its array if that is now unused."""
        key = id(state.array)
        self._n_snapshots[key] -= 1
        if not self._n_snapshots[key]:
            del self._n_snapshots[key]
            if state.array is not self.head():
                self.spare = state

    def recycle(self, head: NDArray[Any], n_rows: int) -> NDArray[Any] | None:
        """Return the spare array, made equal to the first `n_rows` of the head; None if there is none."""
        spare, self.spare = self.spare, None
        if spare is None:
            return None
        rows = self.rows[spare.n_logged :]
        spare.array[rows] = head[rows]
        spare.array[spare.n_rows : n_rows] = head[spare.n_rows : n_rows]
        return spare.array
