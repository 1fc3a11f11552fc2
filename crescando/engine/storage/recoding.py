"""A segment's string column in the codes of a new dictionary, which is built while the segment changes."""

from typing import Any

from numpy.typing import NDArray

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.stale_rows import StaleRows
from crescando.schema import DataType


class RecodedColumn:
    """The new codes of a segment's first rows. An update of one makes it `stale`."""

    def __init__(self, segment: Segment, column_id: int) -> None:
        self.segment, self._column_id = segment, column_id
        self._recoded = segment.emptied({column_id: DataType.STRING})
        self.stale = StaleRows(segment, (column_id,))

    @property
    def n_pending(self) -> int:
        """An upper bound of the rows that are stale or have no new code."""
        return self.segment.n_rows - self._recoded.n_rows + min(self.stale.n_rows, self._recoded.n_rows)

    @property
    def n_bytes(self) -> int:
        """The approximate memory."""
        return self._recoded.n_bytes + self._recoded.n_rows

    def take_pending(self, n_rows_max: int) -> I64 | slice:
        """Return some pending rows, whose codes the caller must `store` before the segment changes."""
        n_done = self._recoded.n_rows
        if n_done < self.segment.n_rows and self.stale.n_rows <= self.segment.n_rows - n_done:
            return slice(n_done, min(n_done + n_rows_max, self.segment.n_rows))
        return self.stale.take(n_done, n_rows_max)

    def store(self, rows: I64 | slice, codes: NDArray[Any], is_used: Mask | None) -> None:
        """Record new codes. A row that uses none may get any code of the new dictionary."""
        self._recoded.store(self._column_id, rows, codes, is_used)
        if isinstance(rows, slice):
            self._recoded.n_rows = rows.stop

    def install(self) -> None:
        """Replace the segment's column. No row may be pending."""
        self.segment.recode(self._column_id, self._recoded.data[self._column_id])
