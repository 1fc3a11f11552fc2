"""Select the zones of a table (`storage.zones`) in which a predicate can be true or fail.

The zones of all segments are numbered consecutively, and a set of them is a mask. Comparisons of a column or
of a `monotonic` expression exclude zones, if the sample shows that the rows are roughly in its order.

Benchmark for the thresholds: ``bench-history``.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN, Mask
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.values import both_valid
from crescando.compute.kernels.zones import exclude_zones
from crescando.engine.plan import ColumnPath, ShapePlan
from crescando.engine.scan.match.group import ShapeGroup, index_groups
from crescando.engine.scan.match.keys import Located
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.storage import zones
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable

GAP_ROWS = 1 << 19
"""Passing over this many unwanted rows, or half a block if that is less, beats starting another block."""

STRADDLING_MAX = 48
"""If more zones than this straddle each interval on average, stray rows are presumably the cause."""

TESTS_MAX = 1 << 22
"""The most pairs of a zone and a constant that are compared for one column."""


class ZoneMap:
    """The zones of a table that does not change meanwhile."""

    def __init__(self, table: ScanTable, sample: TableSample) -> None:
        self.table, self.sample = table, sample
        self._bounds: dict[int, I64] = {}
        self._zones: dict[Segment, slice] = {}
        self.n_stored = n_zones = 0
        for segments in table.segments:
            for segment in segments:
                if n_rows := segment.n_rows:
                    own = self._zones[segment] = slice(n_zones, n_zones - (-n_rows // zones.ZONE_ROWS))
                    self.n_stored, n_zones = self.n_stored + n_rows, own.stop
        self.n_zones = n_zones

    def bounds(self, column: int) -> I64:
        """Return the lows and the highs of a column."""
        if column not in self._bounds:
            parts = [each.ends(column) for each in self._zones] or [np.zeros((0, 2), np.int64)]
            self._bounds[column] = np.concatenate(parts).T.copy()
        return self._bounds[column]

    def range_in(self, column: int, selected: Mask | None) -> tuple[int, int]:
        """Return the least and the greatest key in some zones, or in all, without reading other segments."""
        if selected is None:
            lows, highs = self.bounds(column)
        else:
            parts = [x.ends(column)[selected[self._zones[x]]] for x in self._segments_of(selected.tobytes())]
            lows, highs = np.concatenate(parts or [np.zeros((0, 2), np.int64)]).T
        return int(np.minimum.reduce(lows, initial=KEY_MAX)), int(np.maximum.reduce(highs, initial=KEY_MIN))

    def _segments_of(self, flags: bytes) -> list[Segment]:
        return [segment for segment, own in self._zones.items() if 1 in flags[own]]

    def n_rows(self, selected: Mask | None) -> int:
        """Return an upper bound on the rows of some zones, or the number of all rows."""
        if selected is None:
            return self.n_stored
        return min(int(np.count_nonzero(selected)) * zones.ZONE_ROWS, self.n_stored)

    def is_selective(self, column: int) -> bool:
        """Whether the bounds of a column are worth testing."""
        return self.sample.is_clustered(column)

    def select(self, plan: ShapePlan, constants: Constants) -> Mask | None:
        """Return a row of zones for each operation, or None if they need all."""
        selected, implied = None, self._implied(plan, constants)
        for access in plan.comparisons:
            if self.is_selective(access.column):
                from crescando.engine.scan.match.comparisons import intervals

                low, high = intervals(self.table, [(access, constants)])
                if access.column in implied:  # A zone with stray rows can overlap each, but not both.
                    starts, stops = implied[access.column]
                    implied[access.column] = np.maximum(low, starts), np.minimum(high, stops)
                selected = both_valid(selected, self.overlapping(access.column, low, high))
        for access in plan.column_paths:
            if access.comparisons[0][0] == "in" and self.is_selective(access.column):
                selected = both_valid(selected, self._listing(access, constants))
        for column, (starts, stops) in implied.items():
            selected = both_valid(selected, self.overlapping(column, starts, stops))
        return selected

    def _implied(self, plan: ShapePlan, constants: Constants) -> dict[int, tuple[I64, I64]]:
        """Return by column the intersection of the intervals that its growing expressions imply."""
        implied: dict[int, tuple[I64, I64]] = {}
        for path in plan.computed:
            from crescando.engine.scan.match import monotonic

            found = monotonic.growing(path.term)
            if found is None or not self.is_selective(column := found.column.column):
                continue
            if own := monotonic.implied_intervals(path, found, constants, self.bounds(column)):
                low, high = implied.get(column, own)
                implied[column] = np.maximum(low, own[0]), np.minimum(high, own[1])
        return implied

    def _listing(self, access: ColumnPath, constants: Constants) -> Mask | None:
        from crescando.engine.scan.match.join import bounds_of

        kind, dictionary = self.table.types[access.column], self.table.dictionaries.get(access.column)
        low, high, owners = bounds_of(access.comparisons, kind, dictionary, constants)
        if (overlaps := self.overlapping(access.column, low, high)) is None:
            return None
        items, needed = overlaps.nonzero()
        selected = np.zeros((constants.n, overlaps.shape[1]), np.bool_)
        selected[owners[items], needed] = True
        return selected

    def overlapping(self, column: int, low: Sequence[int] | I64, high: Sequence[int] | I64) -> Mask | None:
        """Return a row of zones for each closed interval of keys, or None if there are too many."""
        bounds, limits = self.bounds(column), np.array((low, high), np.int64)
        lows, highs, starts, ends = bounds[0], bounds[1], limits[0, :, None], limits[1, :, None]
        if len(low) * len(lows) > TESTS_MAX:
            return None
        overlaps: Mask = (lows <= ends) & (highs >= starts)
        n_max = STRADDLING_MAX * len(low)
        if np.count_nonzero(overlaps) > n_max:
            straddling = overlaps & ((lows < starts) | (highs > ends))
            if np.count_nonzero(straddling) > n_max:
                exclude = kernels.selected(exclude_zones)
                for segment in self._segments_of(np.logical_or.reduce(straddling).tobytes()):
                    deep = segment.ends(column, with_strays=True)
                    exclude(deep, limits[0], limits[1], overlaps, self._zones[segment].start)
        return overlaps

    def include(self, selected: Mask, segment: Segment, rows: I64) -> None:
        """Add the zones of some rows to a set."""
        if len(rows):
            selected[self._zones[segment]][rows // zones.ZONE_ROWS] = True

    def zones_of(self, block: Block) -> slice:
        """Return the zones that a block overlaps."""
        first = self._zones[block.segment].start
        return slice(first + block.start // zones.ZONE_ROWS, first - (-block.stop // zones.ZONE_ROWS))

    def runs(self, selected: Mask | None, block_rows: int) -> list[Block]:
        """Return the longest blocks that cover some zones, or all, for a scan in blocks of `block_rows`."""
        table, size = self.table, zones.ZONE_ROWS
        if selected is None:
            return [Block(each, 0, each.n_rows, table.types, table.dictionaries) for each in self._zones]
        flags, gap_max = selected.tobytes(), min(GAP_ROWS, block_rows // 2) // size
        return [
            Block(segment, first * size, min(end * size, segment.n_rows), table.types, table.dictionaries)
            for segment in self._segments_of(flags)
            for first, end in _runs(flags[self._zones[segment]], gap_max)
        ]


def _runs(flags: bytes, gap_max: int) -> Iterator[tuple[int, int]]:
    """Yield the first and the end of each run of ones, in which up to `gap_max` zeros may be adjacent."""
    gap, end = bytes(gap_max + 1), 0
    flags += gap
    while (first := flags.find(1, end)) >= 0:
        end = flags.find(gap, first)
        yield first, end


def divided(runs: Sequence[Block], n_parts: int, n_rows_max: int) -> list[list[Block]]:
    """Divide rows into `n_parts` lists of blocks with equal row counts, for a parallel scan."""
    total, done = sum([each.n_rows for each in runs]), 0
    parts: list[list[Block]] = [[] for _ in range(n_parts)]
    for run in runs:
        start = run.start
        while start < run.stop:
            index = done * n_parts // total
            left = -(-(index + 1) * total // n_parts) - done
            stop = start + min(run.stop - start, n_rows_max, left)
            parts[index].append(Block(run.segment, start, stop, run.types, run.dictionaries))
            done += stop - start
            start = stop
    return parts


class Extent:
    """The zones that some operations of a shape need (None for all), and the keys of their matches."""

    def __init__(
        self, zone_map: ZoneMap, selected: Mask | None, plan: ShapePlan | None, constants: Constants
    ) -> None:
        self.zone_map, self.selected, self._plan, self.constants = zone_map, selected, plan, constants

    @property
    def n_rows(self) -> int:
        """An upper bound on the rows."""
        return self.zone_map.n_rows(self.selected)

    def bounds(self, column: int) -> tuple[int, int]:
        """Return bounds on a column's keys in the matching rows; the first is greater if there are none."""
        from crescando.engine.scan.match.comparisons import intervals

        low, high = self.zone_map.range_in(column, self.selected)
        for access in self._plan.comparisons if self._plan else ():
            if access.column == column:
                starts, ends = intervals(self.zone_map.table, [(access, self.constants)])
                low, high = max(low, int(min(starts))), min(high, int(max(ends)))
        return low, high


class BatchExtents:
    """The zones that each operation of a cycle needs, by batch index.

    `located` has, by group index, the only stored rows that concern some groups.
    """

    def __init__(
        self,
        zone_map: ZoneMap,
        groups: Sequence[ShapeGroup],
        n_operations: int,
        located: Mapping[int, Located],
    ) -> None:
        self._zone_map, self._groups, self._n_operations = zone_map, groups, n_operations
        self._selected: dict[int, Mask] = {}
        self._parameters: dict[int, Sequence[tuple[Any, ...]]] = {}
        for index, group in enumerate(groups):
            if (
                not (group.plan.fixes_key or index in located)
                and (found := zone_map.select(group.plan, group.constants)) is not None
            ):
                self._selected[index] = found
        self.differ = bool(self._selected) and n_operations > 1
        """Whether a block may have zones that only some operations need."""
        self._needed: Mask | None = None
        is_looked_up = any(groups[index].lookup is not None for index in located)
        if (self._selected or is_looked_up) and len(self._selected) + len(located) == len(groups):
            none = np.zeros((1, zone_map.n_zones), np.bool_)
            needed = self._needed = np.logical_or.reduce(np.concatenate([none, *self._selected.values()]))
            for each in located.values():
                for segment, (rows, _) in each.pairs.items():
                    zone_map.include(needed, segment, rows)

    @property
    def n_rows(self) -> int:
        """The rows in the zones that some operation needs."""
        return self._zone_map.n_rows(self._needed)

    def runs(self, block_rows: int) -> list[Block]:
        """Return blocks that cover those rows; see `ZoneMap.runs`."""
        return self._zone_map.runs(self._needed, block_rows)

    def wanted(self, block: Block) -> Mask | None:
        """Return the operations that need a block of `runs`, or None for all."""
        if not self.differ:
            return None
        wanted, own = np.ones(self._n_operations, np.bool_), self._zone_map.zones_of(block)
        for index, selected in self._selected.items():
            wanted[self._groups[index].order] = np.logical_or.reduce(selected[:, own], axis=1)
        return None if wanted.all() else wanted

    @cached_property
    def _places(self) -> tuple[I64, I64]:
        return index_groups(self._groups, self._n_operations)

    def of(self, operation: int) -> Extent:
        """Return the extent of one operation."""
        index, local = (each.item(operation) for each in self._places)
        group, selected = self._groups[index], self._selected.get(index)
        constants = group.constants
        if constants.n > 1:
            if index not in self._parameters:
                self._parameters[index] = group.members.rows()
            constants = Constants([[self._parameters[index][local]]])
        return Extent(self._zone_map, None if selected is None else selected[local], group.plan, constants)
