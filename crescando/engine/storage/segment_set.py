"""A list of segments per key range: the base class of a table and of a load's staged rows.

This module appends rows, redistributes them when the key ranges change, and compacts segments. Subclasses
manage the schema and the dictionaries.

Row locations are private to the engine and may change. Deleted rows remain as tombstones until compaction,
which runs only between cycles.

A change of key ranges during service must not copy all rows at once. It therefore marks the segments that
need splitting or merging, and `drain` later moves their rows in short steps, like deletes and inserts.
"""

from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter, itemgetter
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.derived_positions import PositionRule
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.frame_of_reference import take_encoded
from crescando.compute.columns.sort_keys import I64, sorted_distinct
from crescando.compute.expressions.values import Value
from crescando.compute.statement.encoded_rows import EncodedValues
from crescando.compute.statement.owned_ranges import NONE, WHOLE, coverage, in_scope, range_index_of
from crescando.engine.storage.compaction import Compaction
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.splits import Split
from crescando.schema import DataType
from crescando.types import KeyRange, Scope

U64 = NDArray[np.uint64]

NewColumns = Mapping[int, Value | EncodedValues]

SEGMENT_ROWS_MIN, SEGMENT_ROWS_MAX = 256, 1 << 20
"""Segment capacities grow between these limits, so that small tables stay small."""

SMALL_ROWS = 1 << 16
"""Full segments below this capacity are merged, because a scan has a fixed cost per segment."""

GROWTH = 4
"""From `SMALL_ROWS` on, a new segment has this many times the capacity of those before it."""

FEW_ROWS = 4
"""Up to this many rows per key range are appended row by row, which avoids NumPy's cost per call."""

COMPACTED_ROWS = 1 << 17
"""An operation moves no further rows after this many, and leaves a segment with more to `compact_large`."""

DRAIN_VALUES = 1 << 17
"""The values that one step of draining moves, which takes about 2 ms."""

SAMPLED_ROWS = 1 << 15
"""An estimated size is based on about this many rows of a segment."""


class SegmentSet:
    """Rows with the same columns, in a list of segments for each of the ascending `ranges`.

    `types` and `dictionaries` are keyed by column id; dictionaries may be shared with other sets.
    `position_rule` is passed to each `Segment`.
    """

    def __init__(
        self,
        ranges: tuple[KeyRange, ...],
        types: dict[int, DataType],
        dictionaries: dict[int, Dictionary],
        position_rule: PositionRule | None,
    ) -> None:
        self._ranges = ranges
        self.types = types
        self.dictionaries = dictionaries
        self._position_rule = position_rule
        self.segments: list[list[Segment]] = [[] for _ in ranges]
        self.n_compactions = 0
        self._split = Split()
        self._compaction: Compaction | None = None

    @property
    def n_rows(self) -> int:
        """The number of live rows."""
        return sum(segment.n_rows - segment.n_dead for segments in self.segments for segment in segments)

    @property
    def n_stored(self) -> int:
        """The number of rows that a scan reads, including tombstones."""
        return sum([segment.n_rows for segments in self.segments for segment in segments])

    @property
    def stored_columns(self) -> list[tuple[int, DataType]]:
        """The (id, type) of every stored column, in the order used for transfers."""
        return list(self.types.items())

    @property
    def segment_bytes(self) -> int:
        """Approximate size of the segments in bytes."""
        n_bytes = sum(segment.own_bytes for segments in self.segments for segment in segments)
        return n_bytes if (compaction := self._compaction) is None else n_bytes + compaction.target.n_bytes

    def segment_size(self, scope: Scope, *, may_sample: bool = False) -> tuple[int, int]:
        """Return the row count and approximate bytes in a scope, excluding dictionaries."""
        selected = self.segments_in(scope)
        count = _estimated_count if may_sample else Segment.count
        n_rows = sum(count(segment, within) for segment, within in selected)
        if n_rows == 0:
            return 0, 0
        n_bytes = sum(segment.n_bytes for segment, _ in selected) * n_rows
        return n_rows, n_bytes // sum(segment.n_rows for segment, _ in selected)

    def segments_in(self, scope: Scope) -> list[tuple[Segment, Scope | None]]:
        """Return the segments that overlap a scope, each with the scope to filter by, or None if covered."""
        found: list[tuple[Segment, Scope | None]] = []
        for key_range, segments in zip(self._ranges, self.segments, strict=True):
            covered = coverage(scope, key_range)
            if covered != NONE:
                found += [(segment, None if covered == WHOLE else scope) for segment in segments]
        return found

    def set_ranges(self, ranges: tuple[KeyRange, ...], *, lazily: bool = False) -> None:
        """Redistribute the rows over new key ranges, and drop the rows outside them.

        Segments of an old range that lies within a new one are reused. The others are split, and drained one
        at a time, which bounds the extra memory. With `lazily`, that is left to the caller.
        """
        self.cancel_compaction()
        before, self._ranges = zip(self._ranges, self.segments, strict=True), ranges
        self.segments = [[] for _ in ranges]
        for old, segments in before:
            for rank in range(len(segments)):
                self.place(segments.pop(0), old, rank, lazily=lazily)
        self._split = Split()

    def prepare_split(self, parts: Sequence[KeyRange]) -> Iterator[None]:
        """Shorten the next `set_ranges`, if it has these ranges. Anything may happen between two steps."""
        split = self._split = Split()
        for old, segments in list(zip(self._ranges, self.segments, strict=True)):
            own = [each for each in parts if coverage((each,), old) != NONE]
            for segment in list(segments) if len(own) > 1 else ():
                if segment.n_rows:
                    split.prepare(segment, own)
                    yield

    def place(self, segment: Segment, old: KeyRange, rank: int = 0, *, lazily: bool = False) -> None:
        """Add those rows of a segment of the key range `old` that lie in the current ranges."""
        overlapping = [index for index, each in enumerate(self._ranges) if coverage((each,), old) != NONE]
        if len(overlapping) == 1 and coverage((self._ranges[overlapping[0]],), old) == WHOLE:
            self._add_segment(segment, overlapping[0])
        elif overlapping and segment.n_rows > segment.n_dead:
            self._split_segment(segment, overlapping, rank)
            while not lazily and self.drain(SEGMENT_ROWS_MAX):
                pass

    def new_segment(self, range_index: int, capacity: int) -> Segment:
        """Return an empty segment with this set's columns, without adding it."""
        return Segment(range_index, capacity, self.types, self._position_rule)

    def _add_segment(self, segment: Segment, range_index: int) -> None:
        segment.range_index = range_index
        self.segments[range_index].append(segment)

    def _split_segment(self, segment: Segment, range_indexes: list[int], rank: int) -> None:
        """Distribute a segment's live rows over some of the current key ranges.

        The parts share a rank, so that the segment's memory is freed before the next one is copied.
        """
        masks = self._split.live_rows(segment, [self._ranges[index] for index in range_indexes])
        for range_index, inside in zip(range_indexes, masks, strict=True):
            n_inside = np.count_nonzero(inside)
            if n_inside == segment.n_rows - segment.n_dead:
                self._add_segment(segment, range_index)
                return
            if n_inside:
                segments = self.segments[range_index]
                # The segment that takes appends stays last.
                at = len(segments) - 1 if segments and segments[-1].drain_rank is None else len(segments)
                segments.insert(at, segment.split(range_index, inside, rank))

    def defer_merges(self) -> bool:
        """Mark for draining what `compact_segments` would merge; return whether any segment is marked."""
        for segments in self.segments:
            for segment in _mergeable(segments):
                segment.drain_rank = 0
        return any(segment.drain_rank is not None for segment in self.all_segments())

    def drain(self, n_rows_max: int | None = None) -> bool:
        """Move some rows out of a marked segment, or return False if there is none. Call between cycles."""
        marked = [each for each in self.all_segments() if each.drain_rank is not None]
        if not marked:
            return False
        source = min(marked, key=attrgetter("drain_rank"))
        rows = _first_live_rows(source, n_rows_max or max(DRAIN_VALUES // len(self.types), 1))
        if len(rows):
            n_left = sum(each.count(None) for each in marked if each.range_index == source.range_index)
            n_moved = self.writable_segment(source.range_index, n_left).copy_rows(source, rows)
            source.mark_deleted(rows[:n_moved])
        if source.n_dead == source.n_rows:
            self.segments[source.range_index].remove(source)
        return True

    def attach(self, other: Self) -> None:
        """Take over the key ranges and segments of a set with the same columns and dictionaries."""
        merged = sorted(
            [
                *zip(self._ranges, self.segments, strict=True),
                *zip(other._ranges, other.segments, strict=True),
            ],
            key=itemgetter(0),
        )
        self._ranges, self.segments = (
            tuple(key_range for key_range, _ in merged),
            [segments for _, segments in merged],
        )
        for index, segments in enumerate(self.segments):
            for segment in segments:
                segment.range_index = index
        other._ranges, other.segments = (), []

    def without_rows(self) -> SegmentSet:
        """Return an empty set with the same key ranges, columns and dictionaries."""
        return SegmentSet(self._ranges, dict(self.types), self.dictionaries, self._position_rule)

    def absorb(self, other: SegmentSet) -> None:
        """Take the rows of such a set: attach large segments, and copy the rows of small ones."""
        for range_index, (own, segments) in enumerate(zip(self.segments, other.segments, strict=True)):
            for segment in segments:
                if segment.n_rows - segment.n_dead < SMALL_ROWS:
                    rows = segment.live_rows().nonzero()[0]
                    while len(rows):
                        rows = rows[self.writable_segment(range_index, len(rows)).copy_rows(segment, rows) :]
                    continue
                # Appended rows go to the last segment, which should thus have the most room.
                is_last = not own or _room(segment) >= _room(own[-1])
                own.insert(len(own) if is_last else -1, segment)
            segments.clear()

    def drop_column(self, column_id: int) -> None:
        """Drop a column from all segments."""
        del self.types[column_id]
        for segment in self.all_segments():
            segment.drop_column(column_id)

    def all_segments(self) -> Iterator[Segment]:
        """Yield all segments in key range order."""
        for segments in self.segments:
            yield from segments

    def array_ids(self) -> Iterator[int]:
        """Yield the ids of all underlying arrays, to detect sharing with snapshots."""
        for segment in self.all_segments():
            yield from segment.array_ids()

    def blocks(self, n_rows_max: int) -> Iterator[Block]:
        """Yield blocks that cover all rows, in key range order."""
        for segments in self.segments:
            for segment in segments:
                for start in range(0, segment.n_rows, n_rows_max):
                    stop = min(start + n_rows_max, segment.n_rows)
                    yield Block(segment, start, stop, self.types, self.dictionaries)

    def append(self, range_index: int, columns: NewColumns, positions: U64) -> None:
        """Append rows to one key range. `columns` has every column, with codes of this set's dictionaries."""
        done = 0
        while done < len(positions):
            segment = self.writable_segment(range_index, len(positions) - done)
            count = min(segment.capacity - segment.n_rows, len(positions) - done)
            target = slice(segment.n_rows, segment.n_rows + count)
            source = slice(done, done + count)
            for column_id, value in columns.items():
                valid = None if value.valid is None else value.valid[source]
                segment.store(column_id, target, take_encoded(value.data, source), valid)
            segment.store_positions(target, positions[source])
            segment.n_rows += count
            done += count

    def range_index_of(self, positions: U64) -> I64:
        """Return the index of the key range that contains each position, or -1."""
        return range_index_of(positions, self._ranges)

    def add_rows(self, range_indexes: I64, columns: NewColumns, positions: U64) -> None:
        """Append each row to the key range given by `range_indexes`. Missing columns are NULL."""
        if len(range_indexes) == 0:
            return
        if len(range_indexes) <= FEW_ROWS * len(self._ranges):
            absent = dict.fromkeys(self.types)
            listed = zip(*map(_physical, columns.values()), strict=True)
            for range_index, position, row in zip(
                range_indexes.tolist(), positions.tolist(), listed, strict=True
            ):
                self.writable_segment(range_index, 1).append(
                    absent | dict(zip(columns, row, strict=True)), position
                )
            return
        for column_id, kind in self.types.items():
            if column_id not in columns:
                all_null = np.zeros(len(range_indexes), np.bool_)
                data = np.zeros(len(range_indexes), PHYSICAL[kind])
                columns = {
                    **columns,
                    column_id: Value(kind, data, all_null, None, self.dictionaries.get(column_id)),
                }
        if (range_indexes == range_indexes[0]).all():
            self.append(int(range_indexes[0]), columns, positions)
            return
        for range_index in sorted_distinct(range_indexes).tolist():
            rows = (range_indexes == range_index).nonzero()[0]
            subset = {column_id: value.take(rows) for column_id, value in columns.items()}
            self.append(range_index, subset, positions[rows])

    def writable_segment(self, range_index: int, n_rows: int) -> Segment:
        """Return a segment of the range with free capacity; a new one is sized for `n_rows` if possible."""
        segments = self.segments[range_index]
        if segments and segments[-1].n_rows < segments[-1].capacity and segments[-1].drain_rank is None:
            return segments[-1]
        total = sum(segment.capacity for segment in segments if segment.drain_rank is None)
        grown = GROWTH * total if total >= SMALL_ROWS else total
        capacity = min(max(grown, _next_power_of_two(n_rows), SEGMENT_ROWS_MIN), SEGMENT_ROWS_MAX)
        segments.append(self.new_segment(range_index, capacity))
        return segments[-1]

    def compact_segments(self) -> None:
        """Compact sparse segments and merge small ones, up to `COMPACTED_ROWS`. Call only between cycles."""
        n_moved = 0
        for segments in self.segments:
            for segment in segments:
                if segment.is_sparse and n_moved < COMPACTED_ROWS and not _is_large(segment):
                    segment.compact()
                    n_moved += segment.n_rows
                    self.n_compactions += 1
            segments[:] = [segment for segment in segments if segment.n_rows]
            if len(segments) > 1 and n_moved < COMPACTED_ROWS and (moving := _next_merge(segments)):
                n_moved += sum(each.n_rows for each in moving)
                segments[:] = self._merge_segments(segments, moving)

    def large_to_compact(self) -> Segment | None:
        """Return a segment that is due for `compact_large`."""
        for segments in self.segments:
            for each in segments:
                is_oversized = each is not segments[-1] and each.drain_rank is None and _is_oversized(each)
                if (each.is_sparse or is_oversized) and _is_large(each):
                    return each
        return None

    def compact_large(self, key_ids: tuple[int, ...], wanted: Segment | None = None) -> bool:
        """Take a step in the compaction of a large or a `wanted` segment, or return False if none is due."""
        source = (wanted or self.large_to_compact()) if self._compaction is None else self._compaction.source
        if source is None:
            return False
        segments = self.segments[source.range_index]
        if self._compaction is None:
            n_rows = source.capacity if source is segments[-1] else source.n_rows - source.n_dead
            capacity = min(_next_power_of_two(max(n_rows, 1)), source.capacity)
            self._compaction = Compaction(source, self.new_segment(source.range_index, capacity), key_ids)
        if source not in segments or self._compaction.is_void:
            self.cancel_compaction()
        elif self._compaction.step():
            self._compaction.target.range_index = source.range_index
            segments[segments.index(source)] = self._compaction.target
            self.n_compactions += 1
            self.cancel_compaction()
        return True

    def cancel_compaction(self) -> None:
        """Abandon the steps of `compact_large` so far, which frees their memory."""
        if self._compaction is not None:
            self._compaction.close()
            self._compaction = None

    def _merge_segments(self, segments: list[Segment], moving: list[Segment]) -> list[Segment]:
        """Return the segments of a range with some merged, but not the last, which takes appends."""
        *full, last = segments
        for each in moving:
            each.compact()
        left = sum(each.n_rows for each in moving)
        merged: list[Segment] = []
        for each in moving:
            rows = np.arange(each.n_rows)
            while len(rows):
                if not merged or merged[-1].n_rows == merged[-1].capacity:
                    capacity = max(_next_power_of_two(left), SEGMENT_ROWS_MIN)
                    capacity = min(capacity, SEGMENT_ROWS_MAX)
                    merged.append(self.new_segment(last.range_index, capacity))
                count = merged[-1].copy_rows(each, rows)
                rows, left = rows[count:], left - count
        return [*(each for each in full if each not in moving), *merged, last]


def _estimated_count(segment: Segment, scope: Scope | None) -> int:
    """Like `Segment.count`, but read only a sample of a large segment."""
    if scope is None or segment.n_rows <= 2 * SAMPLED_ROWS:
        return segment.count(scope)
    rows = np.arange(0, segment.n_rows, segment.n_rows // SAMPLED_ROWS | 1)
    live = rows if segment.alive is None else rows[segment.alive[rows]]
    return int(np.count_nonzero(in_scope(segment.position[live], scope))) * segment.n_rows // len(rows)


def _first_live_rows(segment: Segment, n_rows_max: int) -> I64:
    """Return up to so many live rows, without listing all those of a large segment."""
    live = segment.live_rows()
    first = int(live.argmax()) if len(live) else 0
    n_searched = max(n_rows_max, SMALL_ROWS)
    return live[first : first + n_searched].nonzero()[0][:n_rows_max] + first


def _room(segment: Segment) -> int:
    return segment.capacity - segment.n_rows


def _is_large(segment: Segment) -> bool:
    return segment.n_rows - segment.n_dead > COMPACTED_ROWS


def _is_oversized(segment: Segment) -> bool:
    return 4 * segment.n_rows < segment.capacity > SEGMENT_ROWS_MIN


def _mergeable(segments: list[Segment]) -> list[Segment]:
    """Return the segments of a range that are due for merging and not marked for draining."""
    full = [each for each in segments[:-1] if each.drain_rank is None]
    sparse = [each for each in full if _is_oversized(each)]
    small = [each for each in full if each.capacity < SMALL_ROWS and each not in sparse]
    return sparse + small if len(small) > 1 else sparse


def _next_merge(segments: list[Segment]) -> list[Segment]:
    """Return the segments of a range to merge in one step, in their order.

    Segments no larger than the merged rows are included, up to `COMPACTED_ROWS`. This keeps segments few, and
    moves a row only when its segment doubles.
    """
    due = [each for each in _mergeable(segments) if not _is_large(each)]
    if not due:
        return []
    n_due = sum(each.n_rows for each in due)
    others = [x for x in segments[:-1] if x.n_rows <= n_due and x.drain_rank is None and x not in due]
    chosen, n_rows = set[Segment](), 0
    for segment in (*due, *others):
        n_rows += segment.n_rows
        # Merging a single small segment would make no progress.
        if n_rows <= COMPACTED_ROWS or segment in due[:2]:
            chosen.add(segment)
    return [each for each in segments if each in chosen]


def _physical(value: Value | EncodedValues) -> list[Any]:
    """Return numbers or codes as Python objects, with None for NULL."""
    data: list[Any] = value.data[:].tolist()
    if value.valid is None:
        return data
    return [each if is_valid else None for each, is_valid in zip(data, value.valid.tolist(), strict=True)]


def _next_power_of_two(count: int) -> int:
    """Return the smallest power of two that is at least `count`, which must be positive."""
    return 1 << (count - 1).bit_length()
