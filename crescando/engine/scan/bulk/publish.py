"""Commit a bulk load: make its staged rows visible atomically.

The outcome equals applying the rows one at a time in partition, chunk and row order, but is computed for all
keys at once. For each key, one *chosen* row (the first or the last) determines the stored values, and the
others are only counted. Large segments of new rows are attached to the table without copying.

`staging` calls `commit` or, if conflicts must fail the load, `seal` to reserve the keys and later `publish`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import numpy as np
from msgspec.structs import replace

from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.columns.system_columns import (
    STAGED_ATTEMPT,
    STAGED_ROW,
)
from crescando.engine.expressions.values import Errors, Value, concatenate
from crescando.engine.load_executor import StepCounts
from crescando.engine.load_state import pack_attempt
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.load_steps import (
    REMOVALS,
    Begin,
    LoadCount,
    LoadRule,
    LoadWrite,
)
from crescando.engine.statement.partition import U64, carries_positions
from crescando.engine.storage import segment_set as holding
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.storage.table import ScanTable, StagedRows
from crescando.engine.write_results import Rejection
from crescando.types import KeyRange

if TYPE_CHECKING:
    from crescando.engine.scan.write.inserts import KeyIndex

BLOCK_ROWS = 1 << 18
"""The most visible rows that are joined with staged keys at a time."""

_OVERWRITE_COUNT = {
    LoadWrite.INSERT: LoadCount.REPLACED,
    LoadWrite.UPSERT: LoadCount.UPDATED,
    LoadWrite.OVERWRITE: LoadCount.REPLACED,
}
"""How a staged row is counted when it overwrites an existing key."""


class ScanStepCounts(StepCounts):
    """The row counts of one load step, by category and key range."""

    def __init__(self, ranges: tuple[KeyRange, ...]) -> None:
        from crescando.engine.scan.match.row_errors import RowFailures

        super().__init__(ranges)
        self._failures = RowFailures()

    def add(self, count: LoadCount, range_indexes: I64) -> None:
        """Count rows, given the key range index of each."""
        self._affected[count] += np.bincount(range_indexes, minlength=len(self._ranges))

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


class _StagedView:
    """The live staged rows of a load, numbered consecutively across its segments."""

    def __init__(self, staged: StagedRows) -> None:
        self._types, self._dictionaries = staged.types, staged.dictionaries
        self._segments = [segment for segment in staged.all_segments() if segment.n_rows > segment.n_dead]
        self._rows = [segment.live_rows().nonzero()[0] for segment in self._segments]
        self._starts = np.cumsum([0, *map(len, self._rows)])
        self.n_rows = int(self._starts[-1])
        range_indexes = np.array([segment.range_index for segment in self._segments], np.int64)
        self.range_index: I64 = np.repeat(range_indexes, np.diff(self._starts))

    def column(self, column_id: int) -> Value:
        """Return a column of all rows."""
        values = []
        for segment, rows in zip(self._segments, self._rows, strict=True):
            mask = segment.valid.get(column_id)
            values.append(
                Value(
                    self._types[column_id],
                    segment.data[column_id][rows],
                    None if mask is None else mask[rows],
                    None,
                    self._dictionaries.get(column_id),
                )
            )
        return concatenate(values, [len(rows) for rows in self._rows])

    def positions(self) -> U64:
        """Return the ring positions of all rows."""
        return np.concatenate([x.position[rows] for x, rows in zip(self._segments, self._rows, strict=True)])

    def keep(self, kept: Mask) -> None:
        """Delete the other rows from their segments. The numbering of the rows does not change."""
        for segment, rows, start in zip(self._segments, self._rows, self._starts.tolist(), strict=False):
            dropped = rows[~kept[start : start + len(rows)]]
            if len(dropped):
                segment.mark_deleted(dropped)


class _StagedKeys:
    """The distinct keys of the staged rows, and the chosen row of each: its first or else its last.

    Attributes
    ----------
    of_row : ndarray of int64, shape (n_rows,)
        The key number of each staged row.
    chosen : ndarray of int64, shape (n_keys,)
        The chosen row of each key.
    """

    def __init__(self, table: ScanTable, view: _StagedView, *, is_first: bool) -> None:
        from crescando.engine.scan.write.inserts import key_words

        self._table = table
        self.values = [view.column(key_id) for key_id in table.declared_ids]
        words = [key_words(value) for value in self.values]
        is_by_position = carries_positions(table.schema) or table.schema.global_key
        self._positions = view.positions() if is_by_position else None
        if self._positions is not None:
            words.append(self._positions.view(np.int64))
        n_rows = view.n_rows
        self.of_row = self.chosen = np.arange(n_rows)
        if not _may_have_duplicates(words):
            self.has_duplicates = False
            return
        self.has_duplicates = True
        load_order = [view.column(column_id).data for column_id in (STAGED_ROW, STAGED_ATTEMPT)]
        order = np.lexsort((*load_order, *words))
        starts_key = np.ones(n_rows, np.bool_)
        starts_key[1:] = False
        for word in words:
            ordered = word[order]
            starts_key[1:] |= ordered[1:] != ordered[:-1]
        self.of_row = np.empty(n_rows, np.int64)
        self.of_row[order] = np.cumsum(starts_key) - 1
        self.chosen = order[starts_key if is_first else np.append(starts_key[1:], True)]

    @property
    def n_keys(self) -> int:
        return len(self.chosen)

    @property
    def is_chosen(self) -> Mask:
        """Whether each staged row is the chosen row of its key."""
        chosen = np.zeros(len(self.of_row), np.bool_)
        chosen[self.chosen] = True
        return chosen

    def index(self) -> KeyIndex:
        """Build an index of the distinct keys."""
        from crescando.engine.scan.write.inserts import KeyIndex

        keys = self.values
        if self.has_duplicates:
            keys = [value.take(self.chosen) for value in keys]
        positions = None if self._positions is None else self._positions[self.chosen]
        return KeyIndex(self._table.declared_ids, keys, positions)


_KeyMatches = list[tuple[Segment, I64, I64]]
"""Per block: its segment, the visible rows that have a staged key, and their key numbers."""


def drop_losers(staged: StagedRows, winners: Iterable[tuple[int, int]]) -> None:
    """Delete the staged rows of every (partition, attempt) that is not among `winners`."""
    attempts = {pack_attempt(*winner) for winner in winners}
    if attempts.issuperset(attempt for attempt, _ in staged.chunks):
        return
    parts = np.array(sorted(attempts), np.int64)
    for segment in staged.all_segments():
        part = segment.data[STAGED_ATTEMPT][: segment.n_rows]
        starts = np.append(True, part[1:] != part[:-1]).nonzero()[0]
        wins = np.isin(part[starts], parts)
        if not wins.all():
            lost = np.repeat(~wins, np.diff(np.append(starts, len(part))))
            segment.mark_deleted((lost & segment.live_rows()).nonzero()[0])


def seal(table: ScanTable, staged: StagedRows, counts: ScanStepCounts) -> None:
    """Reserve the staged keys against other inserts; reject and drop the rows that conflict."""
    if table.schema.primary_key and _may_conflict(table, staged):
        view = _StagedView(staged)
        keys = _StagedKeys(table, view, is_first=True)
        index = keys.index()
        causes = np.zeros(keys.n_keys, np.uint8)
        causes[_reserved(table, index)] = Cause.RESERVED_KEY
        for _, _, existing in _find_visible(table, index):
            causes[existing] = Cause.DUPLICATE_KEY
        clashing = np.where(keys.is_chosen, causes[keys.of_row], 0).astype(np.uint8)
        _reject(LoadCount.CLASHING, clashing, view, keys, counts)
        duplicate = np.where(keys.is_chosen, 0, Cause.DUPLICATE_KEY).astype(np.uint8)
        _reject(LoadCount.DUPLICATE, duplicate, view, keys, counts)
        view.keep((clashing == 0) & (duplicate == 0))
    staged.is_sealed = True
    counts.add_segments(LoadCount.RESERVED, staged)


def publish(table: ScanTable, staged: StagedRows, counts: ScanStepCounts) -> None:
    """Make the rows of a sealed load visible. Their keys are reserved, so none can conflict."""
    counts.add_segments(LoadCount.INSERTED, staged)
    _attach(table, staged)


def commit(
    table: ScanTable, staged: StagedRows, begin: Begin, counts: ScanStepCounts, *, has_removals: bool
) -> None:
    """Apply the staged rows according to the load's write mode and conflict rule, consuming them."""
    if begin.write is LoadWrite.OVERWRITE:
        counts.add_segments(LoadCount.DELETED, table)
        for segments in table.segments:
            segments.clear()
    if table.schema.global_key and has_removals and staged.n_rows:
        _apply_removals(table, _StagedView(staged), counts)
        if begin.write is LoadWrite.UPDATE:
            begin = replace(begin, write=LoadWrite.UPSERT)
    is_keyed = bool(table.schema.primary_key) or has_removals
    is_whole_rows = begin.write in (LoadWrite.INSERT, LoadWrite.OVERWRITE)
    if is_whole_rows and not (is_keyed and _may_conflict(table, staged)):
        counts.add_segments(LoadCount.INSERTED, staged)
        _attach(table, staged)
    elif staged.n_rows:
        _commit_keyed(table, staged, _StagedView(staged), begin, counts)


def _apply_removals(table: ScanTable, view: _StagedView, counts: ScanStepCounts) -> None:
    """Drop the stored and the staged rows that those of the partition `REMOVALS` identify."""
    is_removal = view.column(STAGED_ATTEMPT).data >= pack_attempt(REMOVALS, 0)
    if not is_removal.any():
        return
    keys = _StagedKeys(table, view, is_first=False)
    is_removed = is_removal[keys.chosen]  # It is the last partition.
    for segment, rows, key_numbers in _find_visible(table, keys.index()):
        if len(removed := rows[is_removed[key_numbers]]):
            segment.mark_deleted(removed)
    is_dropped = is_removed[keys.of_row]
    counts.add(LoadCount.MISSING, view.range_index[is_dropped])
    view.keep(~is_dropped)


def _may_conflict(table: ScanTable, staged: StagedRows) -> bool:
    """Whether a staged key may be a duplicate; a table's first load thus needs no key index."""
    from crescando.engine.scan.write.inserts import fingerprint, key_words

    if not table.schema.declared_key or not staged.n_rows:
        return False
    if table.n_rows or any(other.is_sealed for other in table.staged.values()):
        return True
    words, done = np.empty(staged.n_stored, np.int64), 0
    for block in staged.blocks(BLOCK_ROWS):
        words[done : done + block.n_rows] = fingerprint(
            [key_words(block.column(x)) for x in table.declared_ids]
        )
        done += block.n_rows
    words.sort()
    return bool((words[1:] == words[:-1]).any())


def _commit_keyed(
    table: ScanTable, staged: StagedRows, view: _StagedView, begin: Begin, counts: ScanStepCounts
) -> None:
    """Join the staged keys with the visible rows, then insert, keep, replace, update or delete per key."""
    write = begin.write
    keeps_existing = write is LoadWrite.INSERT and begin.rule is not LoadRule.REPLACE
    keys = _StagedKeys(table, view, is_first=keeps_existing)
    index = keys.index()
    matches: _KeyMatches = [] if write is LoadWrite.OVERWRITE else _find_visible(table, index)
    exists = np.zeros(keys.n_keys, np.bool_)
    for _, _, existing in matches:
        exists[existing] = True
    may_insert = write in (LoadWrite.INSERT, LoadWrite.UPSERT, LoadWrite.OVERWRITE)
    causes = np.zeros(keys.n_keys, np.uint8)
    if may_insert:
        causes[_reserved(table, index)] = Cause.RESERVED_KEY
        if any(not each.nullable and each.id not in begin.columns for each in table.schema.columns):
            causes[:] = Cause.NULL_VALUE
        causes[exists] = 0
    rejected = causes[keys.of_row]
    _reject(LoadCount.INSERTED, rejected, view, keys, counts)
    # All rows of a key but the chosen one count as if that key already existed.
    row_exists, is_chosen, accepted = exists[keys.of_row], keys.is_chosen, rejected == 0
    if may_insert:
        counts.add(LoadCount.INSERTED, view.range_index[accepted & is_chosen & ~row_exists])
        counts.add(
            LoadCount.KEPT if keeps_existing else _OVERWRITE_COUNT[write],
            view.range_index[accepted & (~is_chosen | row_exists)],
        )
        if write is LoadWrite.UPSERT:
            _update(table, view, keys, matches, begin)
        elif not keeps_existing:
            _delete(matches)
            row_exists = np.zeros(len(row_exists), np.bool_)
        view.keep(accepted & is_chosen & ~row_exists)
        _attach(table, staged)
        return
    counts.add(LoadCount.MISSING, view.range_index[~row_exists])
    if write is LoadWrite.UPDATE:
        counts.add(LoadCount.UPDATED, view.range_index[row_exists])
        _update(table, view, keys, matches, begin)
    else:
        counts.add(LoadCount.DELETED, view.range_index[row_exists & is_chosen])
        counts.add(LoadCount.MISSING, view.range_index[row_exists & ~is_chosen])
        _delete(matches)


def _reject(
    count: LoadCount, causes: Errors, view: _StagedView, keys: _StagedKeys, counts: ScanStepCounts
) -> None:
    bad = causes.nonzero()[0]
    if len(bad):
        counts.reject(count, view.range_index[bad], [value.take(bad) for value in keys.values], causes[bad])


def _may_have_duplicates(words: Sequence[I64]) -> bool:
    """Whether two rows may have equal keys; always True for multi-column keys, which are not checked."""
    if len(words) > 1:
        return True
    ordered = np.sort(words[0])
    return bool((ordered[1:] == ordered[:-1]).any())


def _find_visible(table: ScanTable, index: KeyIndex) -> _KeyMatches:
    """Return the visible rows whose keys are in an index."""
    found: _KeyMatches = []
    for block in table.blocks(BLOCK_ROWS):
        rows, keys = index.find(block)
        if len(rows):
            found.append((block.segment, rows + block.start, keys))
    return found


def _reserved(table: ScanTable, index: KeyIndex) -> I64:
    """Return the numbers of the indexed keys that sealed loads have reserved."""
    return np.concatenate(
        [np.zeros(0, np.int64), *(index.find(block)[1] for block in table.reserved_blocks())]
    )


def _delete(matches: _KeyMatches) -> None:
    for segment, rows, _ in matches:
        segment.mark_deleted(rows)


def _update(
    table: ScanTable, view: _StagedView, keys: _StagedKeys, matches: _KeyMatches, begin: Begin
) -> None:
    """Copy the non-key columns of the chosen rows into the visible rows with the same keys."""
    for column_id in begin.columns if matches else ():
        if column_id in table.declared_ids:
            continue
        value = view.column(column_id).take(keys.chosen)
        for segment, rows, key_numbers in matches:
            subset = value.take(key_numbers)
            segment.store(column_id, rows, subset.data, subset.valid)


def _attach(table: ScanTable, staged: StagedRows) -> None:
    """Move the staged rows into the table: attach large segments, and copy the rows of small ones."""
    for range_index, (visible, segments) in enumerate(zip(table.segments, staged.segments, strict=True)):
        for segment in segments:
            n_rows = segment.n_rows - segment.n_dead
            if n_rows == 0:
                continue
            for column_id in (STAGED_ATTEMPT, STAGED_ROW):
                segment.drop_column(column_id)
            for column_id in sorted(table.types.keys() - segment.data.keys()):
                segment.add_column(column_id, table.types[column_id])
            if n_rows < holding.SMALL_ROWS:
                rows = segment.live_rows().nonzero()[0]
                while len(rows):
                    rows = rows[table.writable_segment(range_index, len(rows)).copy_rows(segment, rows) :]
            else:
                if segment.is_sparse:
                    segment.compact()
                # Appended rows go to the last segment, which should thus have the most room.
                is_last = not visible or _room(segment) >= _room(visible[-1])
                visible.insert(len(visible) if is_last else -1, segment)
        segments.clear()


def _room(segment: Segment) -> int:
    return segment.capacity - segment.n_rows
