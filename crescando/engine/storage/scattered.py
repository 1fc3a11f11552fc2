"""Rows of several segments as one source of columns, so that they are processed with one set of calls."""

from collections.abc import Sequence
from itertools import accumulate, pairwise

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.frame import GatherSource
from crescando.compute.expressions.values import Value
from crescando.engine.storage.segment import Block, Segment


class ScatteredRows(GatherSource):
    """Some rows of each of one or more blocks of a table, numbered consecutively by `every`."""

    def __init__(self, parts: Sequence[tuple[Block, I64]]) -> None:
        self._types, self._dictionaries = parts[0][0].types, parts[0][0].dictionaries
        self._parts = [(block.segment, rows + block.start if block.start else rows) for block, rows in parts]
        self._starts = [0, *accumulate([len(rows) for _, rows in parts])]
        self.n_rows = self._starts[-1]
        self.every = np.arange(self.n_rows)
        self._last_taken = self.every, self._parts

    def column(self, column_id: int) -> Value:
        """Return a column of all rows."""
        return self._gather(column_id, self._parts)

    def take(self, column_id: int, rows: I64) -> Value:
        """Return a column at some rows."""
        if rows is not self._last_taken[0]:
            if not len(rows) or np.count_nonzero(rows[1:] <= rows[:-1]):
                return self.column(column_id).take(rows)
            self._last_taken = rows, self._parts if len(rows) == self.n_rows else self._subset(rows)
        return self._gather(column_id, self._last_taken[1])

    def _subset(self, rows: I64) -> list[tuple[Segment, I64]]:
        spans = pairwise(rows.searchsorted(self._starts).tolist())
        return [
            (segment, stored[rows[first:end] - start])
            for (segment, stored), start, (first, end) in zip(self._parts, self._starts, spans, strict=False)
            if first < end
        ]

    def _gather(self, column_id: int, parts: Sequence[tuple[Segment, I64]]) -> Value:
        data, valid = np.concatenate([segment.data[column_id][rows] for segment, rows in parts]), None
        start = 0
        for segment, rows in parts:
            if column_id in segment.valid:
                valid = np.ones(len(data), np.bool_) if valid is None else valid
                valid[start : start + len(rows)] = segment.valid[column_id][rows]
            start += len(rows)
        return Value(self._types[column_id], data, valid, None, self._dictionaries.get(column_id))
