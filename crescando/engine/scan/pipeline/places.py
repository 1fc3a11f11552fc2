"""The rows of a whole table as a part of joined rows. A row's number is its *place*, as `GATHER` takes it."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import numpy as np

from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Value
from crescando.engine.kernels.pipelines import ROW_BITS, Lane
from crescando.engine.scan.pipeline.rows import Domain, StoredColumns, stored_lane
from crescando.engine.storage.segment import Segment

_ZEROS = np.zeros(1 << ROW_BITS, np.int8)
"""It is never written, so its pages take no memory."""

_NO_ROWS = Lane(_ZEROS[:0])


class PlacedRows:
    """The rows of some segments, by number. If it `is_outer`, the place -1 stands for a row of NULLs."""

    def __init__(self, columns: StoredColumns, segments: Mapping[int, Segment], *, is_outer: bool) -> None:
        self.columns, self._segments, self._is_outer = columns, segments, is_outer
        self._table, self._first_id = columns.extent.zone_map.table, columns.first_id
        self._lanes: dict[int, list[Lane]] = {}

    def has(self, column: int) -> bool:
        """Return whether a column is one of this part."""
        return column - self._first_id in self._table.types

    def take(self, column: int, rows: I64 | None) -> Value:
        """Return a column at some places."""
        assert rows is not None
        own, numbers = column - self._first_id, rows >> ROW_BITS
        kind, valid = self._table.types[own], rows >= 0
        data = np.zeros(len(rows), PHYSICAL[kind])
        for number in np.bincount(numbers + 1)[1:].nonzero()[0].tolist():
            segment, at = self._segments[number], (numbers == number).nonzero()[0]
            inside = rows[at] - (number << ROW_BITS)
            data[at] = segment.data[own][inside]
            if own in segment.valid:
                valid[at] = segment.valid[own][inside]
        return Value(kind, data, None if valid.all() else valid, None, self._table.dictionaries.get(own))

    def domain(self, column: int) -> Domain | None:
        """Describe a column, if it has lanes."""
        if not self.lanes(column):
            return None
        domain = self.columns.domain(column)
        return domain._replace(is_nullable=True) if self._is_outer else domain

    def is_nullable(self, column: int) -> bool:
        """Return whether a column may be NULL at a place."""
        return self._is_outer or self.columns.is_nullable(column)

    def lanes(self, column: int) -> list[Lane]:
        """Return a column of each segment, or nothing if one of them would have to be decoded."""
        if column not in self._lanes:
            own = column - self._first_id
            self._lanes[column] = self._each(lambda x: stored_lane(x.data[own], slice(x.n_rows)))
        return self._lanes[column]

    def validities(self, column: int) -> list[Lane]:
        """Return the masks of the rows that are not NULL."""

        def lane(segment: Segment) -> Lane:
            bits = segment.valid.get(column - self._first_id)
            return _all_rows(segment) if bits is None else Lane(bits.packed, scale=-1, first_bit=0)

        return self._each(lane)

    def live(self) -> list[Lane]:
        """Return the masks of the live rows."""
        return self._each(lambda x: _all_rows(x) if x.alive is None else Lane(x.alive[: x.n_rows], scale=-1))

    def _each(self, lane_of: Callable[[Segment], Lane | None]) -> list[Lane]:
        lanes = [_NO_ROWS] * (max(self._segments) + 1)
        for number, segment in self._segments.items():
            if (lane := lane_of(segment)) is None:
                return []
            lanes[number] = lane
        return lanes


def _all_rows(segment: Segment) -> Lane:
    return Lane(_ZEROS[: segment.n_rows], base=-1)
