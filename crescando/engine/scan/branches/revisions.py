"""A *revision* holds the new values that a branch has prepared for one segment."""

import numpy as np

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.frame_of_reference import take_encoded
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.values import Value
from crescando.engine.storage import zones
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.stale_rows import StaleRows
from crescando.schema import DataType

CHECK_FAILED = 2
"""In `SegmentRevision.checked`, a row on which the check raises an error. One that it counts has 1."""


class SegmentRevision:
    """The outcome of a write for the first `n_seen` rows of a segment, apart from those that are stale.

    A row becomes `stale` when it is deleted, or a `used` column of it is updated. The arrays
    of outcomes take memory only where they are written.

    Attributes
    ----------
    is_applied : ndarray of bool
        The rows that the write updates or deletes.
    causes : ndarray of uint8
        The `Cause` of each row that it rejects, or 0.
    checked : ndarray of uint8
        The outcome of the commit's check.
    """

    def __init__(self, segment: Segment, used: frozenset[int], assigned: dict[int, DataType]) -> None:
        self.segment, self._assigned = segment, assigned
        self.stale = StaleRows(segment, used | {zones.DELETIONS})
        self.n_seen = 0
        self.n_first = segment.n_rows
        """The rows that the segment had when the revision began."""
        self.is_applied: Mask = np.zeros(segment.capacity, np.bool_)
        self.causes = np.zeros(segment.capacity, np.uint8)
        self.checked = np.zeros(segment.capacity, np.uint8)
        self._columns: Segment | None = None
        """The assigned columns as the write leaves them, once it has updated a row."""

    @property
    def n_bytes(self) -> int:
        """The approximate memory."""
        columns = self._columns
        if columns is None:
            return self.n_seen
        return self.n_seen + columns.n_bytes

    def take_stale(self, n_rows_max: int) -> I64:
        """Return some stale rows, and reset them as if the write did not match them."""
        rows = self.stale.take(self.n_seen, n_rows_max)
        self.is_applied[rows] = False
        self.causes[rows] = self.checked[rows] = 0
        if self._columns is not None:
            self._copy(self._columns, rows[rows < self._columns.n_rows])
        return rows

    def store(self, rows: I64, values: dict[int, Value]) -> None:
        """Record the new values of some ascending rows."""
        columns = self.columns_upto(rows.item(-1) + 1)
        for column_id, value in values.items():
            data = np.ascontiguousarray(value.data, PHYSICAL[self._assigned[column_id]])
            columns.store(column_id, rows, data, value.valid)

    def columns_upto(self, n_rows: int) -> Segment:
        """Return the assigned columns, with at least so many rows."""
        if self._columns is None:
            self._columns = self.segment.emptied(self._assigned)
        if n_rows > self._columns.n_rows:
            self._copy(self._columns, slice(self._columns.n_rows, n_rows))
            self._columns.n_rows = n_rows
        return self._columns

    def _copy(self, columns: Segment, rows: I64 | slice) -> None:
        for column_id in self._assigned:
            values, bits = take_encoded(self.segment.data[column_id], rows), self.segment.valid.get(column_id)
            columns.store(column_id, rows, values, None if bits is None else bits[rows])

    def install(self) -> None:
        """Change the segment. Every row must have been seen, and none may be stale."""
        if self._assigned:
            self.install_columns()
        else:
            self.segment.delete_where(self.is_applied[: self.n_seen])

    def install_columns(self) -> None:
        """Like `install`, for a write that updates its rows."""
        if self._columns is not None:
            self.segment.replace_columns(self.columns_upto(self.n_seen), self.is_applied[: self.n_seen])
