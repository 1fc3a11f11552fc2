"""Track the rows that change while something is derived from a segment in steps."""

from collections.abc import Iterable

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.engine.storage.segment import Segment


class StaleRows:
    """The rows of a segment in which one of some columns has been updated. It watches until `close`.

    The columns may include `zones.DELETIONS`.

    Attributes
    ----------
    n_rows : int
        An upper bound of their number.
    """

    def __init__(self, segment: Segment, column_ids: Iterable[int]) -> None:
        self._segment, self._row_order = segment, segment.zones.row_order
        self._watched = frozenset(column_ids)
        self._is_stale: Mask = np.zeros(segment.capacity, np.bool_)  # Unwritten pages take no memory.
        self.n_rows = 0
        segment.watchers += (self._on_update,)

    def close(self) -> None:
        """Stop watching the segment."""
        self._segment.watchers = tuple(each for each in self._segment.watchers if each != self._on_update)

    def _on_update(self, column_ids: Iterable[int], rows: I64 | int) -> None:
        if not self._watched.isdisjoint(column_ids):
            self._is_stale[rows] = True
            self.n_rows += np.size(rows)

    @property
    def has_moved(self) -> bool:
        """Whether the segment's rows have been renumbered, which voids whatever was derived from them."""
        return self._segment.zones.row_order is not self._row_order

    def take(self, n_seen: int, n_rows_max: int) -> I64:
        """Return and forget some of those among the first `n_seen`. Later rows have yet to be read anyway."""
        self._is_stale[n_seen : self._segment.n_rows] = False
        stale = self._is_stale[:n_seen].nonzero()[0]
        rows = stale[:n_rows_max]
        self._is_stale[rows] = False
        self.n_rows = len(stale) - len(rows)
        return rows
