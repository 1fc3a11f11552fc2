"""The row counts of a load step in the scan engine."""

from collections.abc import Sequence

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.values import Errors, Value
from crescando.compute.statement.load_steps import LoadCount
from crescando.engine.load_executor import StepCounts
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.write_results import Rejection
from crescando.types import KeyRange


class ScanStepCounts(StepCounts):
    """The row counts of one load step, by category and key range."""

    def __init__(self, ranges: tuple[KeyRange, ...]) -> None:
        from crescando.engine.scan.match.row_errors import RowFailures

        super().__init__(ranges)
        self._failures = RowFailures()

    def add(self, count: LoadCount, range_indexes: I64) -> None:
        """Count rows, given the key range index of each."""
        self._affected[count] += np.bincount(range_indexes, minlength=len(self._ranges))

    def add_marked(self, range_index: int, count: LoadCount, is_counted: Mask) -> None:
        """Count the rows of one key range that a mask selects."""
        self._affected[count, range_index] += np.count_nonzero(is_counted)

    def add_segments(self, count: LoadCount, rows: SegmentSet) -> None:
        """Count all live rows of some segments."""
        for segment in rows.all_segments():
            self._affected[count, segment.range_index] += segment.n_rows - segment.n_dead

    def reject(self, count: LoadCount, range_indexes: I64, keys: Sequence[Value], causes: Errors) -> None:
        """Count rows as rejected, and keep the smallest failing key of each key range."""
        if len(range_indexes):
            self._failures.add(int(count) * len(self._ranges) + range_indexes, keys, causes)

    def _rejected(self) -> dict[int, tuple[int, Rejection]]:
        return {
            cell: (self._failures.counts[cell], Rejection(failure.key, failure.cause.message))
            for cell, failure in self._failures.smallest.items()
        }
