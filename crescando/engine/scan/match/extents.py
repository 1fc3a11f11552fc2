"""Select the zones of a table (`storage.zones`) in which a predicate can be true or fail.

The zones of all segments are numbered consecutively, and a set of them is a mask. Only a `ColumnPath`
excludes zones, and only if the sample shows that the rows are roughly in the order of its column.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import accumulate
from typing import Any

import numpy as np

from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN, Mask
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.values import both_valid
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.match.comparisons import intervals
from crescando.engine.scan.match.group import ShapeGroup, index_groups
from crescando.engine.scan.match.join import bounds_of
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.storage import zones
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable

ROWS_MIN = 1 << 16
"""Scanning a smaller table costs less than selecting its zones."""

GAP_ROWS = 1 << 15
"""Scanning up to this many unwanted rows costs less than starting another block."""

TESTS_MAX = 1 << 22
"""The most pairs of a zone and a constant that are compared for one column."""


class ZoneMap:
    """The zones of a table that does not change meanwhile."""

    def __init__(self, table: ScanTable, sample: TableSample) -> None:
        self.table, self._sample = table, sample
        self._bounds: dict[int, I64] = {}

    @cached_property
    def _zones(self) -> dict[Segment, slice]:
        segments = [each for each in self.table.all_segments() if each.n_rows]
        starts = [0, *accumulate(-(-each.n_rows // zones.ZONE_ROWS) for each in segments)]
        return dict(zip(segments, map(slice, starts, starts[1:]), strict=True))

    def bounds(self, column: int) -> I64:
        """Return the lows and the highs of a column."""
        if column not in self._bounds:
            parts = [each.bounds(column) for each in self._zones] or [np.zeros((2, 0), np.int64)]
            self._bounds[column] = np.concatenate(parts, axis=1)
        return self._bounds[column]

    def is_selective(self, column: int) -> bool:
        """Whether the bounds of a column are worth testing."""
        return self.table.n_stored >= ROWS_MIN and self._sample.is_clustered(column)

    def select(self, plan: ShapePlan, constants: Constants) -> Mask | None:
        """Return a row of zones for each operation, or None if they need all."""
        selected = None
        for access in plan.column_paths:
            column, is_list = access.column, access.comparisons[0][0] == "in"
            if not (self.is_selective(column) and (is_list or access in plan.comparisons)):
                continue
            if is_list:
                kind, dictionary = self.table.types[column], self.table.dictionaries.get(column)
                low, high, owners = bounds_of(access.comparisons, kind, dictionary, constants)
            else:
                low, high = np.array(intervals(self.table, [(access, constants)]), np.int64)
            lows, highs = self.bounds(column)
            if len(low) * len(lows) > TESTS_MAX:
                continue
            overlaps = (lows <= high[:, None]) & (highs >= low[:, None])
            if is_list:
                items, needed = overlaps.nonzero()
                overlaps = np.zeros((constants.n, len(lows)), np.bool_)
                overlaps[owners[items], needed] = True
            selected = both_valid(selected, overlaps)
        return selected

    def zones_of(self, block: Block) -> slice:
        """Return the zones that a block overlaps."""
        first = self._zones[block.segment].start
        return slice(first + block.start // zones.ZONE_ROWS, first - (-block.stop // zones.ZONE_ROWS))

    def runs(self, selected: Mask | None) -> list[Block]:
        """Return the longest blocks that cover some zones, or all."""
        table, size = self.table, zones.ZONE_ROWS
        if selected is None:
            return list(table.blocks(max(table.n_stored, 1)))
        return [
            Block(segment, first * size, min(end * size, segment.n_rows), table.types, table.dictionaries)
            for segment, own in self._zones.items()
            for first, end in _runs(selected[own].nonzero()[0], GAP_ROWS // size)
        ]


def _runs(numbers: I64, gap_max: int) -> Iterator[tuple[int, int]]:
    if not len(numbers):
        return
    first, last = numbers.item(0), numbers.item(-1)
    if last - first >= len(numbers) + gap_max:
        for at in (numbers[1:] - numbers[:-1] > gap_max + 1).nonzero()[0].tolist():
            yield first, numbers.item(at) + 1
            first = numbers.item(at + 1)
    yield first, last + 1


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
        n_stored = self.zone_map.table.n_stored
        if self.selected is None:
            return n_stored
        return min(int(np.count_nonzero(self.selected)) * zones.ZONE_ROWS, n_stored)

    def bounds(self, column: int) -> tuple[int, int]:
        """Return bounds on a column's keys in the matching rows; the first is greater if there are none."""
        bounds = self.zone_map.bounds(column)
        lows, highs = bounds if self.selected is None else bounds[:, self.selected]
        low, high = int(lows.min(initial=KEY_MAX)), int(highs.max(initial=KEY_MIN))
        for access in self._plan.comparisons if self._plan else ():
            if access.column == column:
                starts, ends = intervals(self.zone_map.table, [(access, self.constants)])
                low, high = max(low, int(min(starts))), min(high, int(max(ends)))
        return low, high


class BatchExtents:
    """The zones that each operation of a cycle needs, by batch index."""

    def __init__(self, zone_map: ZoneMap, groups: Sequence[ShapeGroup], n_operations: int) -> None:
        self._zone_map, self._groups, self._n_operations = zone_map, groups, n_operations
        self._selected: dict[int, Mask] = {}
        self._parameters: dict[int, Sequence[tuple[Any, ...]]] = {}
        for index, group in enumerate(groups):
            # The locator finds a key without a scan.
            if (
                not group.plan.fixes_key
                and (found := zone_map.select(group.plan, group.constants)) is not None
            ):
                self._selected[index] = found

    def runs(self) -> list[Block]:
        """Return the rows that some operation needs."""
        if len(self._selected) < len(self._groups):
            return self._zone_map.runs(None)
        return self._zone_map.runs(np.logical_or.reduce(np.concatenate(list(self._selected.values()))))

    def wanted(self, block: Block) -> Mask | None:
        """Return the operations that need a block of `runs`, or None for all."""
        if not self._selected or self._n_operations == 1:
            return None
        wanted, own = np.ones(self._n_operations, np.bool_), self._zone_map.zones_of(block)
        for index, selected in self._selected.items():
            wanted[self._groups[index].order] = selected[:, own].any(axis=1)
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
