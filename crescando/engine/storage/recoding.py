"""A segment's string column in the codes of a new dictionary, which is built while the segment changes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.storage.segment import Segment
from crescando.schema import DataType


class RecodedColumn:
    """The new codes of a segment's first rows. Until `close`, an update of one makes it stale."""

    def __init__(self, segment: Segment, column_id: int) -> None:
        self.segment, self._column_id = segment, column_id
        self._row_order = segment.zones.row_order
        self._recoded = segment.emptied({column_id: DataType.STRING})
        self._is_stale: Mask = np.zeros(segment.capacity, np.bool_)
        self._n_stale = 0  # An upper bound.
        segment.watchers += (self._on_update,)

    def close(self) -> None:
        """Stop watching the segment."""
        self.segment.watchers = tuple(each for each in self.segment.watchers if each != self._on_update)

    def _on_update(self, column_ids: Iterable[int], rows: I64 | int) -> None:
        if self._column_id in column_ids:
            self._is_stale[rows] = True
            self._n_stale += np.size(rows)

    @property
    def has_moved(self) -> bool:
        """Whether the segment's rows have been renumbered, which voids the new codes."""
        return self.segment.zones.row_order is not self._row_order

    @property
    def n_pending(self) -> int:
        """An upper bound of the rows that are stale or have no new code."""
        return self.segment.n_rows - self._recoded.n_rows + min(self._n_stale, self._recoded.n_rows)

    @property
    def n_bytes(self) -> int:
        """The approximate memory."""
        return self._recoded.n_bytes + self._recoded.n_rows

    def take_pending(self, n_rows_max: int) -> I64 | slice:
        """Return some pending rows, whose codes the caller must `store` before the segment changes."""
        n_done = self._recoded.n_rows
        if n_done < self.segment.n_rows and self._n_stale <= self.segment.n_rows - n_done:
            return slice(n_done, min(n_done + n_rows_max, self.segment.n_rows))
        self._is_stale[n_done : self.segment.n_rows] = False
        stale = self._is_stale[:n_done].nonzero()[0]
        rows = stale[:n_rows_max]
        self._is_stale[rows] = False
        self._n_stale = len(stale) - len(rows)
        return rows

    def store(self, rows: I64 | slice, codes: NDArray[Any], is_used: Mask | None) -> None:
        """Record new codes. A row that uses none may get any code of the new dictionary."""
        self._recoded.store(self._column_id, rows, codes, is_used)
        if isinstance(rows, slice):
            self._recoded.n_rows = rows.stop

    def install(self) -> None:
        """Replace the segment's column. No row may be pending."""
        self.segment.recode(self._column_id, self._recoded.data[self._column_id])
