"""Commit a bulk load: make its staged rows visible atomically.

The outcome equals applying the rows one at a time in partition, chunk and row order, but is computed for all
keys at once. For each key, one *chosen* row (the first or the last) determines the stored values, and the
others are only counted. Large segments of new rows are attached to the table without copying.

`staging` calls either `commit`, or `seal` and later `publish` if conflicts must fail the load.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import numpy as np

from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.values import Errors, Value, concatenate
from crescando.engine.load_executor import StepCounts
from crescando.engine.load_state import part_of
from crescando.engine.scan.match.row_errors import Failures
from crescando.engine.scan.write.inserts import KeyIndex, fingerprint, key_words
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.load_steps import (
    Begin,
    LoadCount,
    LoadRule,
    LoadWrite,
)
from crescando.engine.statement.partition import U64, carries_positions
from crescando.engine.storage import segment_set as holding
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.segment_set import Holding
from crescando.engine.storage.table import STAGED_PART, STAGED_ROW, Hidden, Table
from crescando.engine.write_results import Rejection
from crescando.types import KeyRange

BLOCK_ROWS = 1 << 18
"""The block size for joining visible rows with staged keys."""

_AGAIN = {
    LoadWrite.INSERT: LoadCount.REPLACED,
    LoadWrite.UPSERT: LoadCount.UPDATED,
    LoadWrite.OVERWRITE: LoadCount.REPLACED,
}
"""How a staged row is counted when it overwrites an existing key."""


class Shares(StepCounts):
    """The row counts of one load step, by category and key range."""

    def __init__(self, ranges: tuple[KeyRange, ...]) -> None:
        super().__init__(ranges)
        self._failures = Failures()

    def add(self, count: LoadCount, arcs: I64) -> None:
        """Count rows, given the key range index of each."""
        self._affected[count] += np.bincount(arcs, minlength=len(self._ranges))

    def add_segments(self, count: LoadCount, rows: Holding) -> None:
        """Count all live rows of some segments."""
        for segment in rows.all_segments():
            self._affected[count, segment.arc] += segment.n_rows - segment.n_dead

    def reject(self, count: LoadCount, arcs: I64, keys: Sequence[Value], causes: Errors) -> None:
        """Count rows as rejected, and keep the smallest failing key of each key range."""
        if len(arcs):
            self._failures.add(int(count) * len(self._ranges) + arcs, keys, causes)

    def _rejected(self) -> dict[int, tuple[int, Rejection]]:
        return {
            cell: (self._failures.counts[cell], Rejection(failure.key, failure.cause.text))
            for cell, failure in self._failures.smallest.items()
        }


class _Staged:
    """The live staged rows of a load, numbered consecutively across its segments."""

    def __init__(self, hidden: Hidden) -> None:
        self._types, self._pools = hidden.types, hidden.pools
        self._segments = [segment for segment in hidden.all_segments() if segment.n_rows > segment.n_dead]
        self._rows = [segment.live_rows().nonzero()[0] for segment in self._segments]
        self._starts = np.cumsum([0, *map(len, self._rows)])
        self.n_rows = int(self._starts[-1])
        arcs = np.array([segment.arc for segment in self._segments], np.int64)
        self.arc: I64 = np.repeat(arcs, np.diff(self._starts))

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
                    self._pools.get(column_id),
                )
            )
        return concatenate(values, [len(rows) for rows in self._rows])

    def positions(self) -> U64:
        """Return the ring positions of all rows."""
        return np.concatenate([x.position[rows] for x, rows in zip(self._segments, self._rows, strict=True)])

    def keep(self, kept: Mask) -> None:
        """Delete the other rows from their segments. The numbering of the rows does not change."""
        for segment, rows, start in zip(self._segments, self._rows, self._starts.tolist(), strict=False):
            gone = rows[~kept[start : start + len(rows)]]
            if len(gone):
                segment.kill(gone)


class _Keys:
    """The distinct keys of the staged rows, and the chosen row of each: its first or else its last.

    Attributes
    ----------
    of_row : ndarray of int64, shape (n_rows,)
        The key number of each staged row.
    chosen : ndarray of int64, shape (n_keys,)
        The chosen row of each key.
    """

    def __init__(self, table: Table, staged: _Staged, *, is_first: bool) -> None:
        self._table = table
        self.values = [staged.column(key_id) for key_id in table.key_ids]
        words = [key_words(value) for value in self.values]
        self._positions = staged.positions() if carries_positions(table.schema) else None
        if self._positions is not None:
            words.append(self._positions.view(np.int64))
        n_rows = staged.n_rows
        self.of_row = self.chosen = np.arange(n_rows)
        if not _has_equal(words):
            self.has_duplicates = False
            return
        self.has_duplicates = True
        place = [staged.column(column_id).data for column_id in (STAGED_ROW, STAGED_PART)]
        order = np.lexsort((*place, *words))
        fresh = np.ones(n_rows, np.bool_)
        fresh[1:] = False
        for word in words:
            ordered = word[order]
            fresh[1:] |= ordered[1:] != ordered[:-1]
        self.of_row = np.empty(n_rows, np.int64)
        self.of_row[order] = np.cumsum(fresh) - 1
        self.chosen = order[fresh if is_first else np.append(fresh[1:], True)]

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
        keys = self.values
        if self.has_duplicates:
            keys = [value.take(self.chosen) for value in keys]
        positions = None if self._positions is None else self._positions[self.chosen]
        return KeyIndex(self._table.key_ids, keys, positions)


_Met = list[tuple[Segment, I64, I64]]
"""Per block: its segment, the visible rows that have a staged key, and their key numbers."""


def drop_losers(hidden: Hidden, winners: Iterable[tuple[int, int]]) -> None:
    """Delete the staged rows of every (partition, attempt) that is not among `winners`."""
    parts = np.array(sorted(part_of(*winner) for winner in winners), np.int64)
    for segment in hidden.all_segments():
        part = segment.data[STAGED_PART][: segment.n_rows]
        starts = np.append(True, part[1:] != part[:-1]).nonzero()[0]
        wins = np.isin(part[starts], parts)
        if not wins.all():
            lost = np.repeat(~wins, np.diff(np.append(starts, len(part))))
            segment.kill((lost & segment.live_rows()).nonzero()[0])


def seal(table: Table, hidden: Hidden, shares: Shares) -> None:
    """Reserve the staged keys against other inserts; reject and drop the rows that conflict."""
    if _may_conflict(table, hidden):
        staged = _Staged(hidden)
        keys = _Keys(table, staged, is_first=True)
        index = keys.index()
        causes = np.zeros(keys.n_keys, np.uint8)
        causes[_reserved(table, index)] = Cause.RESERVED_KEY
        for _, _, there in _meet(table, index):
            causes[there] = Cause.DUPLICATE_KEY
        clashing = np.where(keys.is_chosen, causes[keys.of_row], 0).astype(np.uint8)
        _reject(LoadCount.CLASHING, clashing, staged, keys, shares)
        again = np.where(keys.is_chosen, 0, Cause.DUPLICATE_KEY).astype(np.uint8)
        _reject(LoadCount.DUPLICATE, again, staged, keys, shares)
        staged.keep((clashing == 0) & (again == 0))
    hidden.is_sealed = True
    shares.add_segments(LoadCount.RESERVED, hidden)


def publish(table: Table, hidden: Hidden, shares: Shares) -> None:
    """Make the rows of a sealed load visible. Their keys are reserved, so none can conflict."""
    shares.add_segments(LoadCount.INSERTED, hidden)
    _hang_over(table, hidden)


def show(table: Table, hidden: Hidden, begin: Begin, shares: Shares) -> None:
    """Apply the staged rows according to the load's write mode and conflict rule, consuming them."""
    if begin.write is LoadWrite.OVERWRITE:
        shares.add_segments(LoadCount.DELETED, table)
        for arc in table.segments:
            arc.clear()
    if begin.write in (LoadWrite.INSERT, LoadWrite.OVERWRITE) and not _may_conflict(table, hidden):
        shares.add_segments(LoadCount.INSERTED, hidden)
        _hang_over(table, hidden)
    elif hidden.n_rows:
        _show_keyed(table, hidden, _Staged(hidden), begin, shares)


def _may_conflict(table: Table, hidden: Hidden) -> bool:
    """Whether a staged key may be a duplicate; a table's first load thus needs no key index."""
    if not table.schema.primary_key or not hidden.n_rows:
        return False
    if table.n_rows or any(other.is_sealed for other in table.hidden.values()):
        return True
    words, done = np.empty(hidden.n_stored, np.int64), 0
    for block in hidden.blocks(BLOCK_ROWS):
        words[done : done + block.n_rows] = fingerprint([key_words(block.column(x)) for x in table.key_ids])
        done += block.n_rows
    words.sort()
    return bool((words[1:] == words[:-1]).any())


def _show_keyed(table: Table, hidden: Hidden, staged: _Staged, begin: Begin, shares: Shares) -> None:
    write = begin.write
    is_keeping = write is LoadWrite.INSERT and begin.rule is not LoadRule.REPLACE
    keys = _Keys(table, staged, is_first=is_keeping)
    index = keys.index()
    met: _Met = [] if write is LoadWrite.OVERWRITE else _meet(table, index)
    there = np.zeros(keys.n_keys, np.bool_)
    for _, _, some in met:
        there[some] = True
    brings = write in (LoadWrite.INSERT, LoadWrite.UPSERT, LoadWrite.OVERWRITE)
    causes = np.zeros(keys.n_keys, np.uint8)
    if brings:
        causes[_reserved(table, index)] = Cause.RESERVED_KEY
        if any(not each.nullable and each.id not in begin.columns for each in table.schema.columns):
            causes[:] = Cause.NULL_VALUE
        causes[there] = 0
    rejected = causes[keys.of_row]
    _reject(LoadCount.INSERTED, rejected, staged, keys, shares)
    # All rows of a key but the chosen one count as if that key already existed.
    is_there, is_chosen, counts = there[keys.of_row], keys.is_chosen, rejected == 0
    if brings:
        shares.add(LoadCount.INSERTED, staged.arc[counts & is_chosen & ~is_there])
        shares.add(
            LoadCount.KEPT if is_keeping else _AGAIN[write], staged.arc[counts & (~is_chosen | is_there)]
        )
        if write is LoadWrite.UPSERT:
            _update(table, staged, keys, met, begin)
        elif not is_keeping:
            _kill(met)
            is_there = np.zeros(len(is_there), np.bool_)
        staged.keep(counts & is_chosen & ~is_there)
        _hang_over(table, hidden)
        return
    shares.add(LoadCount.MISSING, staged.arc[~is_there])
    if write is LoadWrite.UPDATE:
        shares.add(LoadCount.UPDATED, staged.arc[is_there])
        _update(table, staged, keys, met, begin)
    else:
        shares.add(LoadCount.DELETED, staged.arc[is_there & is_chosen])
        shares.add(LoadCount.MISSING, staged.arc[is_there & ~is_chosen])
        _kill(met)


def _reject(count: LoadCount, causes: Errors, staged: _Staged, keys: _Keys, shares: Shares) -> None:
    bad = causes.nonzero()[0]
    if len(bad):
        shares.reject(count, staged.arc[bad], [value.take(bad) for value in keys.values], causes[bad])


def _has_equal(words: Sequence[I64]) -> bool:
    """Whether two rows may have equal keys. Only single-column keys are actually checked."""
    if len(words) > 1:
        return True
    ordered = np.sort(words[0])
    return bool((ordered[1:] == ordered[:-1]).any())


def _meet(table: Table, index: KeyIndex) -> _Met:
    """Return the visible rows whose keys are in an index."""
    found: _Met = []
    for block in table.blocks(BLOCK_ROWS):
        rows, keys = index.find(block)
        if len(rows):
            found.append((block.segment, rows + block.start, keys))
    return found


def _reserved(table: Table, index: KeyIndex) -> I64:
    """Return the numbers of the indexed keys that sealed loads have reserved."""
    return np.concatenate(
        [np.zeros(0, np.int64), *(index.find(block)[1] for block in table.reserved_blocks())]
    )


def _kill(met: _Met) -> None:
    for segment, rows, _ in met:
        segment.kill(rows)


def _update(table: Table, staged: _Staged, keys: _Keys, met: _Met, begin: Begin) -> None:
    """Copy the non-key columns of the chosen rows into the visible rows with the same keys."""
    for column_id in begin.columns if met else ():
        if column_id in table.key_ids:
            continue
        value = staged.column(column_id).take(keys.chosen)
        for segment, rows, places in met:
            some = value.take(places)
            segment.store(column_id, rows, some.data, some.valid)


def _hang_over(table: Table, hidden: Hidden) -> None:
    """Move the staged rows into the table: attach large segments, and copy the rows of small ones."""
    for arc, (visible, segments) in enumerate(zip(table.segments, hidden.segments, strict=True)):
        for segment in segments:
            n_rows = segment.n_rows - segment.n_dead
            if n_rows == 0:
                continue
            for column_id in (STAGED_PART, STAGED_ROW):
                segment.drop_column(column_id)
            for column_id in sorted(table.types.keys() - segment.data.keys()):
                segment.add_column(column_id, table.types[column_id])
            if n_rows < holding.SMALL_ROWS:
                rows = segment.live_rows().nonzero()[0]
                while len(rows):
                    rows = rows[table.room(arc, len(rows)).take_over(segment, rows) :]
            else:
                if segment.is_sparse:
                    segment.compact()
                # Keep the last segment last, since appended rows go there.
                visible.insert(max(len(visible) - 1, 0), segment)
        segments.clear()
