"""The state of a table between two writes, which all reads that begin meanwhile share.

A state is a copy-on-write snapshot. It is closed before the next write unless a read still uses it, so reads
that have finished never make a writer copy.

Benchmark for the threshold: ``bench-dashboards``.
"""

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import ref

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN, Mask
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.program_columns import complete_layout
from crescando.compute.kernels.rows import ALIVE, CAPACITY, COLUMN_WORDS, COLUMNS, DATA, SCALE, WIDTH
from crescando.compute.statement.owned_ranges import NONE, PART, coverage
from crescando.engine.scan.match.extents import ZoneMap
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.storage import zones
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.snapshot import TableSnapshot
from crescando.engine.storage.table import ScanTable
from crescando.types import Scope

if TYPE_CHECKING:
    from crescando.engine.scan.joins.indexed import JoinedIndex
    from crescando.engine.storage.index_keys import IndexKey

_OVERLAP_MAX = 4
"""If the zones of a clustered column cover its range more often than this, it has stray rows."""

_ZEROS = np.zeros(1, np.int64)


class Lease:
    """Keeps states open for as long as it exists."""

    __slots__ = ("__weakref__",)


class SegmentVersion(NamedTuple):
    """The rows of a segment, and the number of updates of each column."""

    n_rows: int
    updates: Mapping[int, int]


class StateVersion:
    """Identifies the contents of a state without retaining them.

    `segments` and `positions` are by the identity of each segment's `Zones`. `full_zones` is a set as in
    `reuse.zone_sets`.
    """

    __slots__ = ("full_zones", "positions", "segments")

    def __init__(self, segments: Iterable[Segment]) -> None:
        self.segments = {each.zones.identity: SegmentVersion(each.n_rows, each.versions) for each in segments}
        self.positions = {identity: position for position, identity in enumerate(self.segments)}
        self.full_zones = 0
        for position, each in enumerate(self.segments.values()):
            self.full_zones |= (1 << each.n_rows // ops.ZONE_ROWS) - 1 << position * ops.SEGMENT_ZONES

    def precedes(self, other: StateVersion) -> bool:
        """Return whether one of its segments lacks a write that another version has."""
        for identity, ours in self.segments.items():
            theirs = other.segments.get(identity, ours)
            if ours.n_rows < theirs.n_rows or sum(ours.updates.values()) < sum(theirs.updates.values()):
                return True
        return False


class TableState(TableSnapshot):
    """A snapshot with its layout for the kernel.

    The constructor, `freeze` and `close` need exclusive access to the engine. The states of a table share
    `depths`; it has the depth of the zone ends of each column, or 0 if they exclude nothing.
    """

    share = 1.0
    """For a copy, the share of its source's rows that it contains."""

    def __init__(self, live: ScanTable, depths: dict[int, int]) -> None:
        super().__init__(live)
        self.leases: set[ref[Lease]] = set()
        """Those of the reads that have not finished. Each removes itself."""
        self.indexes: dict[IndexKey, JoinedIndex] = {}
        """Those that its joins have examined."""
        self.segments = [each for segments in self.table.segments for each in segments]
        self.nullable: set[int] = set()
        self.n_rows = 0
        self._depths = depths
        self._zones: dict[int, int] = {}
        self._held: list[Any] = []
        words, handles = [len(self.segments), 0], list[tuple[object, int, bool]]()
        for segments in live.segments:
            for segment in segments:
                if not segment.n_rows:
                    continue
                if not segment.descriptor.is_filled:
                    segment.describe()
                described = segment.descriptor.words.tolist()
                described[CAPACITY], words[1] = segment.n_rows, len(described)
                words += described
                handles += ((segment.descriptor.handle, segment.n_rows, True),)
                self.nullable |= segment.valid.keys()
                self.n_rows += segment.n_rows
        self.table.handles = dict(zip(self.segments, handles, strict=True))
        if not self.segments:
            words += _null_segment(len(live.types) + 1)  # The last can be the ring position.
        self._restricted: dict[Scope, int] = {}
        self._layout = np.array(words, np.int64)
        self.layout: int = kernels.selected(complete_layout)(self._layout)

    def restricted(self, scope: Scope) -> int:
        """Return the address of a layout in which only the rows of a scope are live."""
        if scope not in self._restricted:
            layout = self._layout.copy()
            for number, segment in enumerate(self.segments):
                first = ops.LAYOUT_WORDS + number * layout[ops.SEGMENT_WORDS]
                covered = coverage(scope, self.table.ranges[segment.range_index])
                if covered == NONE:
                    layout[first + CAPACITY] = 0
                elif covered == PART:
                    self._held += (alive := _live_within(segment, scope),)
                    layout[first + ALIVE] = alive.ctypes.data
            self._held += (layout,)
            self._restricted[scope] = layout.ctypes.data
        return self._restricted[scope]

    @cached_property
    def version(self) -> StateVersion:
        """What kept results record of it."""
        return StateVersion(self.segments)

    @cached_property
    def zone_numbers(self) -> I64:
        """The number in `reuse.zone_sets` of each zone of `zone_map`."""
        n_rows = np.array([each.n_rows for each in self.segments], np.int64)
        return np.flatnonzero(np.arange(ops.SEGMENT_ZONES) * ops.ZONE_ROWS < n_rows[:, None])

    @cached_property
    def zone_map(self) -> ZoneMap:
        """The bounds of the columns."""
        return ZoneMap(self.table, TableSample(self.table))

    def bounds(self, column: int) -> tuple[int, int]:
        """Return the least and the greatest number or code of a column; zeros if it has none."""
        if column in self.dictionaries:
            return 0, len(self.dictionaries[column])
        lows, highs = self.zone_map.bounds(column)
        low, high = int(lows.min(initial=KEY_MAX)), int(highs.max(initial=KEY_MIN))
        return (low, high) if low <= high else (0, 0)

    def zones(self, column: int) -> int:
        """Return the word `ZONES` of a test of a column."""
        if column in self._zones:
            return self._zones[column]
        if column not in self._depths:
            self._depths[column] = self._depth(column)
        depth, address = self._depths[column], 0
        if depth:
            words: list[int] = []
            for each in self.segments:
                # The last zone is omitted while it is not full, since every insert would change its ends.
                version, n_rows = each.versions.get(column, 0), each.n_rows // ops.ZONE_ROWS * ops.ZONE_ROWS
                ends = each.zones.ends(
                    column, depth, version, each.data[column], each.valid.get(column), n_rows
                )
                extent = each.zones.extent(column, depth, ends)
                words += ends.ctypes.data, n_rows // ops.ZONE_ROWS, depth, extent.start, extent.stop - 1
                self._held += (ends,)
            self._held += (array := np.array(words, np.int64),)
            address = array.ctypes.data
        self._zones[column] = address
        return address

    def _depth(self, column: int) -> int:
        # The kernel is compiled for one size of zones.
        if zones.ZONE_ROWS != ops.ZONE_ROWS or not (self.n_rows and self.zone_map.is_selective(column)):
            return 0
        lows, highs = self.zone_map.bounds(column).astype(np.float64)
        covered = np.maximum(highs - lows, 0).sum()
        return zones.STRAYS_MAX if covered > _OVERLAP_MAX * (highs.max() - lows.min()) else 1


def _null_segment(n_columns: int) -> list[int]:
    """Return the descriptor from which an outer join reads the first row of a table that has none."""
    column = [0] * COLUMN_WORDS
    column[DATA], column[WIDTH], column[SCALE] = _ZEROS.ctypes.data, 8, 1
    return [0] * COLUMNS + column * n_columns


def _live_within(segment: Segment, scope: Scope) -> Mask:
    positions, inside = segment.position[: segment.n_rows], np.zeros(segment.n_rows, np.bool_)
    for low, high in scope:
        inside |= (positions >= np.uint64(low)) & (positions <= np.uint64(high))
    return inside if segment.alive is None else inside & segment.alive[: segment.n_rows]


TableStates = Mapping[int, TableState]
"""By the id of the table, which is at least `COPY_IDS` for a copy that a client has sent."""
