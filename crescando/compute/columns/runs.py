"""Run-length encoding for the two hidden columns that record where a load's staged rows came from.

They hold the writer's partition and attempt, and the chunk and row number (see `storage.table.StagedRows`).
Adjacent rows of a chunk form a run in both. Stored row by row, the two columns can take several times as much
memory as the rows themselves.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.buffers import IncomingBuffer, OutgoingBuffers, require
from crescando.compute.columns.encoded import ColumnData, EncodedColumn
from crescando.compute.columns.sort_keys import I64

_ROWS_PER_RUN = 8
"""A segment has at most one run per this many rows of capacity; beyond that it uses a plain array."""

_NONE: I64 = np.zeros(0, np.int64)


class RunLengthColumn(EncodedColumn):
    """An append-only int64 column without NULL, as runs in which each value exceeds the last by `step`."""

    __slots__ = ("_bases", "_starts", "step")

    dtype = np.dtype(np.int64)

    def __init__(self, step: int, starts: I64 = _NONE, bases: I64 = _NONE) -> None:
        self.step = step
        self._starts = starts
        self._bases = bases
        """Per run, the value of any of its rows minus ``step * row``."""

    def appended(self, n_rows: int, values: I64, capacity: int) -> ColumnData:
        """Return the column with `values` appended after `n_rows` rows; this one is unchanged."""
        stop = n_rows + len(values)
        is_first = not n_rows or int(values[0]) - self.step * n_rows != self._bases[-1]
        new = np.append(is_first, values[1:] != values[:-1] + self.step).nonzero()[0]
        if len(self._starts) + len(new) <= capacity // _ROWS_PER_RUN:
            starts = n_rows + new
            bases = values[new] - self.step * starts
            return RunLengthColumn(self.step, np.append(self._starts, starts), np.append(self._bases, bases))
        plain = np.empty(capacity, np.int64)
        plain[:n_rows], plain[n_rows:stop] = self[:n_rows], values
        return plain

    def __getitem__(self, rows: NDArray[Any] | slice) -> I64:
        """Return the values of the given rows; a slice must have an end."""
        values: I64
        if isinstance(rows, slice):
            at = np.arange(rows.start or 0, rows.stop)
            values = self._bases.repeat(np.diff(at.searchsorted(self._starts), append=len(at)))
        else:
            at = rows.astype(np.int64)
            values = self._bases[self._starts.searchsorted(at, "right") - 1]
        values += self.step * at
        return values

    def buffers(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return the arrays of runs and their sizes."""
        return [(array, array.nbytes) for array in (self._starts, self._bases)]

    def write(self, buffers: OutgoingBuffers) -> tuple[int, ...]:
        """Add the stored form to some buffers, and return its indexes."""
        return buffers.add(self._starts), buffers.add(self._bases)

    @staticmethod
    def read(step: int, starts: IncomingBuffer, bases: IncomingBuffer, n_rows: int) -> RunLengthColumn:
        """Validate and return a stored column."""
        rows = starts.array(np.int64, starts.size // 8)
        require(len(rows) and rows[0] == 0 and (np.diff(rows, append=n_rows) > 0).all(), "runs do not ascend")
        return RunLengthColumn(step, rows, bases.array(np.int64, len(rows)))
