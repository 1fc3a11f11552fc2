"""The scan phase of a cycle: match a sequence of blocks with all operations of the batch.

For each block, a task records the *dirty* rows: those that an update or delete matches, or whose key an
insert or upsert names. Matches on dirty rows are kept for `write.replay`; the other matches of reads go
directly to the collectors.

Invariants:

- The tasks of a cycle may run concurrently. They share a `ScanContext` and write only their own output.
- Merging the tasks in order gives the same output as a single task.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

import numpy as np

from crescando.engine.base import Cancelled
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.values import both_valid
from crescando.engine.scan.match.batch import BatchMatcher
from crescando.engine.scan.match.bitmaps import Bitmaps
from crescando.engine.scan.match.group import Coverage, Group
from crescando.engine.scan.match.index import PIECE_PAIRS
from crescando.engine.scan.match.matcher import Matched
from crescando.engine.scan.read.families import Families, Readers
from crescando.engine.scan.write.inserts import KeySlots
from crescando.engine.scan.write.matches import Found
from crescando.engine.scan.write.write_set import Origins
from crescando.engine.storage.segment import Block
from crescando.types import ProcessId

_JOINED_PAIRS_MAX = 4_096
"""Copying up to this many pairs into one chunk costs less than the calls for several chunks."""


class Search(NamedTuple):
    """What the tasks of a cycle share; `slots` holds the keys of the inserted and upserted rows."""

    groups: Sequence[Group]
    matcher: BatchMatcher
    coverage: Coverage | None
    families: Families
    slots: KeySlots | None


class Part:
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
    """

    def __init__(self, search: Search, found: Found) -> None:
        self._search = search
        self.readers = Readers(search.families)
        self.origins = Origins()
        self.found = found
        self.slots: list[I64] = []
        self.slot_images: list[I64] = []

    def join(self, other: Part) -> None:
        """Merge the output of a task that scanned later blocks."""
        first = self.origins.join(other.origins)
        self.found.join(other.found, first)
        self.readers.join(other.readers)
        self.slots += other.slots
        self.slot_images += [first + images for images in other.slot_images]

    def scan(self, blocks: Iterable[Block], cancelled: Cancelled | None = None) -> None:
        """Scan some blocks, checking for cancelled reads before each."""
        known: Collection[tuple[ProcessId, int]] = ()
        remaining = None
        # NULL and ERROR rows hold arbitrary values, which would cause spurious warnings. NumPy's error state
        # is per thread, so each task sets it.
        with np.errstate(all="ignore"):
            for block in blocks:
                unwanted = known if cancelled is None else cancelled()
                if unwanted is not known:
                    known = unwanted
                    if known:
                        remaining = self.readers.cancel(known)
                block.keep(True)
                self._scan_block(block, remaining)
                block.keep(False)
            self.readers.flush()

    def _scan_block(self, block: Block, wanted: Mask | None) -> None:
        groups, matcher, coverage, _, _ = self._search
        live, arc = block.live(), block.segment.arc
        if coverage is not None and (blind := coverage.skipped(arc)) is not None:
            wanted = both_valid(wanted, ~blind)
        # Aggregates and limits take whole blocks or bitmaps, unless a scope needs a test per row.
        whole = condensed = None
        is_cut = coverage is not None and coverage.is_cut[arc]
        if matcher.is_condensed is not None and not is_cut:
            condensed = both_valid(wanted, matcher.is_condensed)
            wanted = both_valid(wanted, ~matcher.is_condensed)
        if matcher.whole and not is_cut:
            is_whole = matcher.mask(matcher.whole)
            whole, wanted = both_valid(wanted, is_whole), both_valid(wanted, ~is_whole)
        is_idle = wanted is not None and not np.count_nonzero(wanted)
        writes, reads = ((), ()) if is_idle else self._match(block, wanted, live)
        dirty = self._find_dirty(block, writes)
        self._read(block, reads, dirty)
        if dirty is not None and (unpaired := [x for x in (whole, condensed) if x is not None]):
            # Those reads still need pairs on the dirty rows, for the replay.
            for some in unpaired:
                self._read(block, matcher.scan(block, some, both_valid(live, dirty)), dirty)
            live = both_valid(live, ~dirty)
        if condensed is not None and condensed.any():
            for found in matcher.select(block, condensed, live):
                if isinstance(found, Bitmaps):
                    self.readers.add_bitmaps(block, found)
                else:
                    self.readers.add_matched(block, found)
        if whole is None:
            return
        for index in matcher.whole:
            places = groups[index].order[whole[groups[index].order]]
            if len(places):
                self.readers.add_block(block, places, live)

    def _match(
        self, block: Block, wanted: Mask | None, live: Mask | None
    ) -> tuple[Iterable[Matched], Iterable[Matched]]:
        """Return the matches of the writes and of the reads, from one pass unless they are too many."""
        matcher, is_write = self._search.matcher, self._search.matcher.is_write
        chunks = matcher.scan(block, wanted, live)
        if is_write is None:
            return (), chunks
        if not self._search.families:
            return chunks, ()
        held, n_pairs = [], 0
        for found in chunks:
            held.append(found)
            n_pairs += len(found.rows)
            # Dirty rows must be known before reads are collected; match twice instead of buffering.
            if n_pairs > PIECE_PAIRS:
                return matcher.scan(block, is_write, live), matcher.scan(
                    block, both_valid(wanted, ~is_write), live
                )
        writes, reads = list[Matched](), list[Matched]()
        for found in [Matched.join(held)] if 0 < n_pairs <= _JOINED_PAIRS_MAX else held:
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
            if dirty is None:
                dirty = np.zeros(block.n_rows, np.bool_)
            dirty[found.rows] = True
            for index, some in self._search.matcher.by_group(found):
                self.found.add(index, some)
        slots = self._search.slots
        rows, names = (None, None) if slots is None else slots.find(block)
        if rows is not None and len(rows):
            if dirty is None:
                dirty = np.zeros(block.n_rows, np.bool_)
            dirty[rows] = True
        if dirty is None:
            return None
        gathered = dirty.nonzero()[0]
        first = self.origins.add(block, gathered)
        self.found.place(gathered, first)
        if rows is not None and names is not None:
            self.slots.append(names)
            self.slot_images.append(first + np.searchsorted(gathered, rows))
        return dirty

    def _read(self, block: Block, reads: Iterable[Matched], dirty: Mask | None) -> None:
        """Collect the in-scope matches of reads on clean rows, and keep those on dirty rows for replay."""
        coverage = self._search.coverage
        for found in reads:
            if coverage is not None:
                kept = coverage.inside(found.operations, block.segment.arc, block, found.rows)
                found = found if kept is None else found.pick(kept)
            if dirty is not None and np.count_nonzero(touched := dirty[found.rows]):
                for index, some in self._search.matcher.by_group(found.pick(touched)):
                    self.found.add_read(index, some)
                found = found.pick(~touched)
            self.readers.add_matched(block, found)
