"""A list of segments per key range: the base class of a table and of a load's staged rows.

This module appends rows, redistributes them when the key ranges change, and compacts segments. Subclasses
manage the schema and the dictionaries.

Row locations are private to the engine and may change. Deleted rows remain as tombstones until compaction,
which runs only between cycles.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import itemgetter
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.derived_positions import Placing
from crescando.engine.columns.dictionary import Pool
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Value
from crescando.engine.statement.arcs import NONE, WHOLE, arc_of, cover_arc
from crescando.engine.storage.segment import Block, Segment
from crescando.schema import DataType
from crescando.types import KeyRange, Scope

U64 = NDArray[np.uint64]

SEGMENT_ROWS_MIN, SEGMENT_ROWS_MAX = 256, 1 << 20
"""Segment capacities double between these limits, so that small tables stay small."""

SMALL_ROWS = 1 << 16
"""Full segments below this capacity are merged, because a scan has a fixed cost per segment."""

FEW_ROWS = 4
"""Up to this many rows per key range are appended row by row, which avoids NumPy's cost per call."""


class Holding:
    """Rows with the same columns, in a list of segments for each of the ascending `ranges`.

    `types` and `dictionaries` are keyed by column id; dictionaries may be shared with other sets.
    `position_rule` is passed to each `Segment`.
    """

    def __init__(
        self,
        arcs: tuple[KeyRange, ...],
        types: dict[int, DataType],
        pools: dict[int, Pool],
        placing: Placing | None,
    ) -> None:
        self._arcs = arcs
        self.types = types
        self.pools = pools
        self._placing = placing
        self.segments: list[list[Segment]] = [[] for _ in arcs]
        self.n_compactions = 0

    @property
    def n_rows(self) -> int:
        """The number of live rows."""
        return sum(segment.n_rows - segment.n_dead for arc in self.segments for segment in arc)

    @property
    def n_stored(self) -> int:
        """The number of rows that a scan reads, including tombstones."""
        return sum(segment.n_rows for arc in self.segments for segment in arc)

    @property
    def kinds(self) -> list[tuple[int, DataType]]:
        """The (id, type) of every stored column, in the order used for transfers."""
        return list(self.types.items())

    @property
    def segment_bytes(self) -> int:
        """Approximate size of the segments in bytes."""
        return sum(segment.n_bytes for arc in self.segments for segment in arc)

    def weigh_segments(self, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes in a scope, excluding dictionaries."""
        chosen = self.chosen(scope)
        n_rows = sum(segment.count(within) for segment, within in chosen)
        if n_rows == 0:
            return 0, 0
        n_bytes = sum(segment.n_bytes for segment, _ in chosen) * n_rows
        return n_rows, n_bytes // sum(segment.n_rows for segment, _ in chosen)

    def chosen(self, scope: Scope) -> list[tuple[Segment, Scope | None]]:
        """Return the segments that overlap a scope, each with the scope to filter by, or None if covered."""
        found: list[tuple[Segment, Scope | None]] = []
        for arc, segments in zip(self._arcs, self.segments, strict=True):
            covered = cover_arc(scope, arc)
            if covered != NONE:
                found += [(segment, None if covered == WHOLE else scope) for segment in segments]
        return found

    def set_arcs(self, arcs: tuple[KeyRange, ...]) -> None:
        """Redistribute the rows over new key ranges, and drop the rows outside them.

        Segments of an old range that lies within a new one are reused. Others are copied one at a time, which
        bounds the extra memory.
        """
        before, self._arcs = zip(self._arcs, self.segments, strict=True), arcs
        self.segments = [[] for _ in arcs]
        for arc, segments in before:
            meeting = [place for place, each in enumerate(arcs) if cover_arc((each,), arc) != NONE]
            is_whole = len(meeting) == 1 and cover_arc((arcs[meeting[0]],), arc) == WHOLE
            while segments:
                segment = segments.pop(0)
                if is_whole:
                    self._place(segment, meeting[0])
                elif meeting:
                    self._divide(segment)

    def _place(self, segment: Segment, arc: int) -> None:
        segment.arc = arc
        self.segments[arc].append(segment)

    def _divide(self, segment: Segment) -> None:
        """Distribute a segment's live rows over the current key ranges."""
        place = arc_of(segment.position[: segment.n_rows], self._arcs)
        place[~segment.live_rows()] = -1
        counts = np.bincount(place[place >= 0], minlength=len(self._arcs))
        for arc in counts.nonzero()[0].tolist():
            if counts[arc] == segment.n_rows - segment.n_dead:
                self._place(segment, arc)
                return
            rows = (place == arc).nonzero()[0]
            while len(rows):
                rows = rows[self.room(arc, len(rows)).take_over(segment, rows) :]

    def hang_over(self, other: Self) -> None:
        """Take over the key ranges and segments of a set with the same columns and dictionaries."""
        held = sorted(
            [*zip(self._arcs, self.segments, strict=True), *zip(other._arcs, other.segments, strict=True)],
            key=itemgetter(0),
        )
        self._arcs, self.segments = tuple(arc for arc, _ in held), [segments for _, segments in held]
        for place, segments in enumerate(self.segments):
            for segment in segments:
                segment.arc = place
        other._arcs, other.segments = (), []

    def drop_column(self, column_id: int) -> None:
        """Drop a column from all segments."""
        del self.types[column_id]
        for segment in self.all_segments():
            segment.drop_column(column_id)

    def all_segments(self) -> Iterator[Segment]:
        """Yield all segments in key range order."""
        for arc in self.segments:
            yield from arc

    def array_ids(self) -> Iterator[int]:
        """Yield the ids of all underlying arrays, to detect sharing with snapshots."""
        for segment in self.all_segments():
            yield from segment.array_ids()

    def blocks(self, n_rows_max: int) -> Iterator[Block]:
        """Yield blocks that cover all rows, in key range order."""
        for arc in self.segments:
            for segment in arc:
                for start in range(0, segment.n_rows, n_rows_max):
                    stop = min(start + n_rows_max, segment.n_rows)
                    yield Block(segment, start, stop, self.types, self.pools)

    def append(self, arc: int, columns: dict[int, Value], positions: U64) -> None:
        """Append rows to one key range. `columns` has every column, with codes of this set's dictionaries."""
        done = 0
        while done < len(positions):
            segment = self.room(arc, len(positions) - done)
            count = min(segment.capacity - segment.n_rows, len(positions) - done)
            target = slice(segment.n_rows, segment.n_rows + count)
            source = slice(done, done + count)
            for column_id, value in columns.items():
                valid = None if value.valid is None else value.valid[source]
                segment.store(column_id, target, value.data[source], valid)
            segment.place(target, positions[source])
            segment.n_rows += count
            done += count

    def arc_of(self, positions: U64) -> I64:
        """Return the index of the key range that contains each position, or -1."""
        return arc_of(positions, self._arcs)

    def take_in(self, arcs: I64, columns: dict[int, Value], positions: U64) -> None:
        """Append each row to the key range given by `range_indexes`. Missing columns are NULL."""
        if len(arcs) == 0:
            return
        if len(arcs) <= FEW_ROWS * len(self._arcs):
            absent = dict.fromkeys(self.types)
            listed = zip(*map(_physical, columns.values()), strict=True)
            for arc, position, row in zip(arcs.tolist(), positions.tolist(), listed, strict=True):
                self.room(arc, 1).append(absent | dict(zip(columns, row, strict=True)), position)
            return
        for column_id, kind in self.types.items():
            if column_id not in columns:
                nothing = np.zeros(len(arcs), np.bool_)
                data = np.zeros(len(arcs), PHYSICAL[kind])
                columns = {**columns, column_id: Value(kind, data, nothing, None, self.pools.get(column_id))}
        if (arcs == arcs[0]).all():
            self.append(int(arcs[0]), columns, positions)
            return
        for arc in np.unique(arcs).tolist():
            rows = (arcs == arc).nonzero()[0]
            some = {column_id: value.take(rows) for column_id, value in columns.items()}
            self.append(arc, some, positions[rows])

    def room(self, arc: int, n_rows: int) -> Segment:
        """Return a segment of the range with free capacity; a new one is sized for `n_rows` if possible."""
        segments = self.segments[arc]
        if segments and segments[-1].n_rows < segments[-1].capacity:
            return segments[-1]
        held = sum(segment.capacity for segment in segments)
        capacity = min(max(held, _power_above(n_rows), SEGMENT_ROWS_MIN), SEGMENT_ROWS_MAX)
        segments.append(Segment(arc, capacity, self.types, self._placing))
        return segments[-1]

    def compact_segments(self) -> None:
        """Compact sparse segments and merge small ones. Call only between cycles."""
        for arc in self.segments:
            for segment in arc:
                if segment.is_sparse:
                    segment.compact()
                    self.n_compactions += 1
            arc[:] = self._united([segment for segment in arc if segment.n_rows])

    def _united(self, arc: list[Segment]) -> list[Segment]:
        """Merge the mostly empty and the small segments of a range, except the last, which takes appends.

        Segments no larger than the merged rows are included. This keeps segments few, and moves a row only
        when its segment doubles.
        """
        if len(arc) < 2:
            return arc
        *full, last = arc
        sparse = [each for each in full if 4 * each.n_rows < each.capacity > SEGMENT_ROWS_MIN]
        small = [each for each in full if each.capacity < SMALL_ROWS and each not in sparse]
        if len(small) > 1:
            sparse += small
        if not sparse:
            return arc
        n_rows = sum(each.n_rows for each in sparse)
        moving = [each for each in full if each in sparse or each.n_rows <= n_rows]
        for each in moving:
            each.compact()
        left = sum(each.n_rows for each in moving)
        united: list[Segment] = []
        for each in moving:
            rows = np.arange(each.n_rows)
            while len(rows):
                if not united or united[-1].n_rows == united[-1].capacity:
                    capacity = max(_power_above(left), SEGMENT_ROWS_MIN)
                    capacity = min(capacity, SEGMENT_ROWS_MAX)
                    united.append(Segment(last.arc, capacity, self.types, self._placing))
                count = united[-1].take_over(each, rows)
                rows, left = rows[count:], left - count
        return [*(each for each in full if each not in moving), *united, last]


def _physical(value: Value) -> list[Any]:
    """Return numbers or codes as Python objects, with None for NULL."""
    data: list[Any] = value.data.tolist()
    if value.valid is None:
        return data
    return [each if is_valid else None for each, is_valid in zip(data, value.valid.tolist(), strict=True)]


def _power_above(count: int) -> int:
    """Return the smallest power of two that is at least `count`, which must be positive."""
    return 1 << (count - 1).bit_length()
