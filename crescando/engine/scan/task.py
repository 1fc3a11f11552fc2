"""The scan phase of a cycle: match a sequence of blocks with all operations of the batch.

For each block, a task records the *dirty* rows: those that an update or delete matches, or whose key an
insert or upsert names. Matches on dirty rows are kept for `write.replay`; the other matches of reads go
directly to the collectors.

Invariants:

- The tasks of a cycle may run concurrently. They share a `ScanContext` and write only their own output.
- Merging the tasks in order gives the same output as a single task.

Benchmark for the threshold: ``bench-engine``.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.values import both_valid
from crescando.compute.guard import GUARD, call_with
from crescando.engine.base import Cancelled
from crescando.engine.scan.cycle_guard import CycleGuard
from crescando.engine.scan.match.batch import BatchMatcher
from crescando.engine.scan.match.bitmaps import Bitmaps
from crescando.engine.scan.match.extents import BatchExtents
from crescando.engine.scan.match.group import Coverage, ShapeGroup
from crescando.engine.scan.match.index import CHUNK_PAIRS
from crescando.engine.scan.match.matcher import Matched
from crescando.engine.scan.read.families import Collectors, Families
from crescando.engine.scan.write import splitting
from crescando.engine.scan.write.inserts import KeySlots
from crescando.engine.scan.write.matches import DirtyMatches
from crescando.engine.scan.write.write_set import DirtyRows
from crescando.engine.storage.segment import Block
from crescando.types import ProcessId

_JOINED_PAIRS_MAX = 4_096
"""Copying up to this many pairs into one chunk costs less than the calls for several chunks."""


class ScanContext(NamedTuple):
    """What the tasks of a cycle share; `slots` holds the keys of the inserted and upserted rows."""

    groups: Sequence[ShapeGroup]
    matcher: BatchMatcher
    coverage: Coverage | None
    families: Families
    slots: KeySlots | None
    extents: BatchExtents


class ScanTask:
    """Scans one thread's share of a table's blocks.

    Attributes
    ----------
    collectors : Collectors
        The results of reads on clean rows.
    dirty_rows : DirtyRows
        The rows that writes may change.
    matches : DirtyMatches
        The matches on those rows, at their stored values.
    slots, slot_images : list of ndarray of int64
        The key slots that match a stored row, and those rows' indices in `dirty_rows`.
    stops_at_large : bool
        Whether a large write raises `splitting.LargeWritesFound`.
    n_tasks : int
        The tasks among which the matches of such a write are divided.
    """

    def __init__(self, context: ScanContext, matches: DirtyMatches) -> None:
        self._context = context
        self.collectors = Collectors(context.families)
        self.dirty_rows = DirtyRows()
        self.matches = matches
        self.slots: list[I64] = []
        self.slot_images: list[I64] = []
        self.stops_at_large, self.n_tasks = False, 1
        self._n_write_matches = 0
        self._counter: splitting.MatchCounter | None = None

    def merge(self, other: ScanTask) -> None:
        """Merge the output of a task that scanned later blocks."""
        first = self.dirty_rows.merge(other.dirty_rows)
        self.matches.merge(other.matches, first)
        self.collectors.merge(other.collectors)
        self.slots += other.slots
        self.slot_images += [first + images for images in other.slot_images]

    def scan(self, blocks: Iterable[Block], cancelled: Cancelled | None, guard: CycleGuard | None) -> None:
        """Scan some blocks, checking for cancelled reads before each."""
        call_with(GUARD, guard, self._scan, blocks, cancelled, guard)

    def _scan(self, blocks: Iterable[Block], cancelled: Cancelled | None, guard: CycleGuard | None) -> None:
        known: Collection[tuple[ProcessId, int]] = ()
        remaining = None
        # NULL and ERROR rows hold arbitrary values, which would cause spurious warnings. NumPy's error state
        # is per thread, so each task sets it.
        with np.errstate(all="ignore"):
            for block in blocks:
                latest = known if cancelled is None else cancelled()
                if latest is not known:
                    known = latest
                    if known:
                        remaining = self.collectors.cancel(known)
                if guard is not None:
                    guard.begin_block(known)
                block.set_caching(True)
                self._scan_block(block, self.collectors.without_abandoned(remaining))
                block.set_caching(False)
            self.collectors.flush()

    def _scan_block(self, block: Block, wanted: Mask | None) -> None:
        groups, matcher, coverage, _, _, extents = self._context
        wanted = both_valid(wanted, extents.wanted(block))
        live, range_index = block.live(), block.segment.range_index
        if coverage is not None and (out_of_scope := coverage.skipped(range_index)) is not None:
            wanted = both_valid(wanted, ~out_of_scope)
        # Aggregates and limits take whole blocks or bitmaps, unless a scope needs a test per row.
        unfiltered = as_bitmaps = None
        is_partial = coverage is not None and coverage.is_partial[range_index]
        if matcher.uses_bitmaps is not None and not is_partial:
            as_bitmaps = both_valid(wanted, matcher.uses_bitmaps)
            wanted = both_valid(wanted, ~matcher.uses_bitmaps)
        if matcher.unfiltered and not is_partial:
            is_unfiltered = matcher.mask(matcher.unfiltered)
            unfiltered, wanted = both_valid(wanted, is_unfiltered), both_valid(wanted, ~is_unfiltered)
        is_idle = wanted is not None and not np.count_nonzero(wanted)
        writes, reads = ((), ()) if is_idle else self._match(block, wanted, live)
        dirty = self._find_dirty(block, writes)
        self._read(block, reads, dirty)
        if dirty is not None and (unpaired := [x for x in (unfiltered, as_bitmaps) if x is not None]):
            # Those reads still need pairs on the dirty rows, for the replay.
            for subset in unpaired:
                self._read(block, matcher.scan(block, subset, both_valid(live, dirty)), dirty)
            live = both_valid(live, ~dirty)
        if as_bitmaps is not None and as_bitmaps.any():
            for found in matcher.select(block, as_bitmaps, live):
                if isinstance(found, Bitmaps):
                    self.collectors.add_bitmaps(block, found)
                else:
                    self.collectors.add_matched(block, found)
        if unfiltered is None:
            return
        for index in matcher.unfiltered:
            indices = groups[index].order[unfiltered[groups[index].order]]
            if len(indices):
                self.collectors.add_block(block, indices, live)

    def _match(
        self, block: Block, wanted: Mask | None, live: Mask | None
    ) -> tuple[Iterable[Matched], Iterable[Matched]]:
        """Return the matches of the writes and of the reads, from one pass unless they are too many."""
        matcher, is_write = self._context.matcher, self._context.matcher.is_write
        chunks = matcher.scan(block, wanted, live)
        if is_write is None:
            return (), chunks
        if not self._context.families:
            return chunks, ()
        buffered, n_pairs = [], 0
        for found in chunks:
            buffered.append(found)
            n_pairs += len(found.rows)
            # Dirty rows must be known before reads are collected; match twice instead of buffering.
            if n_pairs > CHUNK_PAIRS:
                return matcher.scan(block, is_write, live), matcher.scan(
                    block, both_valid(wanted, ~is_write), live
                )
        writes, reads = list[Matched](), list[Matched]()
        for found in [Matched.join(buffered)] if 0 < n_pairs <= _JOINED_PAIRS_MAX else buffered:
            written = is_write[found.operations]
            n_written = np.count_nonzero(written)
            if 0 < n_written < len(written):
                writes.append(found.pick(written))
                reads.append(found.pick(~written))
            else:
                (writes if n_written else reads).append(found)
        return writes, reads

    def _find_dirty(self, block: Block, writes: Iterable[Matched]) -> Mask | None:
        """Record and return the block's dirty rows, or None if it has none."""
        dirty: Mask | None = None
        for found in writes:
            self._n_write_matches += found.rows.size
            if (
                self.stops_at_large
                and self._n_write_matches * splitting.UNCOUNTED >= splitting.LARGE_ROWS_MIN
            ):
                self._count_matches(found)
            if dirty is None:
                dirty = np.zeros(block.n_rows, np.bool_)
            dirty[found.rows] = True
            for index, subset in self._context.matcher.by_group(found):
                self.matches.add_write(index, subset)
        slots = self._context.slots
        rows, slot_numbers = (None, None) if slots is None else slots.find(block)
        if rows is not None and len(rows):
            if dirty is None:
                dirty = np.zeros(block.n_rows, np.bool_)
            dirty[rows] = True
        if dirty is None:
            return None
        dirty_indices = dirty.nonzero()[0]
        first = self.dirty_rows.add(block, dirty_indices)
        self.matches.set_rows(dirty_indices, first)
        if rows is not None and slot_numbers is not None:
            self.slots.append(slot_numbers)
            self.slot_images.append(first + np.searchsorted(dirty_indices, rows))
        return dirty

    def _count_matches(self, writes: Matched) -> None:
        if self._counter is None:
            self._counter = splitting.MatchCounter(self._context.extents.n_rows, self.n_tasks)
        self._counter.add(writes.operations)

    def _read(self, block: Block, reads: Iterable[Matched], dirty: Mask | None) -> None:
        """Collect the in-scope matches of reads on clean rows, and keep those on dirty rows for replay."""
        coverage = self._context.coverage
        for found in reads:
            if coverage is not None:
                kept = coverage.inside(found.operations, block.segment.range_index, block, found.rows)
                found = found if kept is None else found.pick(kept)
            if dirty is not None and np.count_nonzero(touched := dirty[found.rows]):
                for index, subset in self._context.matcher.by_group(found.pick(touched)):
                    self.matches.add_read(index, subset)
                found = found.pick(~touched)
            self.collectors.add_matched(block, found)
