"""Commit a bulk load: make its staged rows visible atomically.

A load that may repeat a key, or that changes stored rows, is matched with them by a `LoadBranch`. Large
segments of new rows are then attached to the table without copying.

`staging` calls `commit` or, if conflicts must fail the load, `seal` to reserve the keys and later `publish`.
"""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

import numpy as np

from crescando.compute.columns.sort_keys import Mask
from crescando.compute.columns.system_columns import STAGED_ATTEMPT, STAGED_ROW
from crescando.compute.statement.load_steps import REMOVALS, LoadCount, LoadWrite
from crescando.engine.load_state import pack_attempt
from crescando.engine.scan.branches.load_counts import ScanStepCounts
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable, StagedRows

if TYPE_CHECKING:
    from crescando.engine.scan.branches.loads import LoadBranch, Winners

BLOCK_ROWS = 1 << 18
"""The staged keys that are read at a time."""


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


def _branch_for(
    table: ScanTable, staged: StagedRows, winners: Winners, prepared: LoadBranch | None
) -> LoadBranch | None:
    """Return the branch that matches a load's rows, or None if all that have won are simply new."""
    if prepared is not None:
        return prepared
    drop_losers(staged, winners)
    if not (staged.n_rows and staged.is_by_key(table.schema, winners)):
        return None
    is_whole_rows = staged.begin.write in (LoadWrite.INSERT, LoadWrite.OVERWRITE)
    if is_whole_rows and REMOVALS not in dict(winners) and not _may_conflict(table, staged):
        return None
    from crescando.engine.scan.branches.loads import LoadBranch

    return LoadBranch(table, staged, winners, is_prepared=False)


def seal(
    table: ScanTable,
    staged: StagedRows,
    winners: Winners,
    prepared: LoadBranch | None,
    replaced: Mapping[Segment, Mask],
    counts: ScanStepCounts,
) -> None:
    """Reserve the staged keys against other inserts; reject and drop the rows that conflict."""
    if not table.schema.primary_key:
        drop_losers(staged, winners)
    elif (branch := _branch_for(table, staged, winners, prepared)) is not None:
        branch.seal(counts, replaced)
    staged.is_sealed = True
    counts.add_segments(LoadCount.RESERVED, staged)


def publish(
    table: ScanTable, staged: StagedRows, replaced: Mapping[Segment, Mask], counts: ScanStepCounts
) -> None:
    """Delete the `replaced` rows, and make those of a sealed load visible. Their keys are reserved."""
    for segment, is_replaced in replaced.items():
        if is_replaced.any():
            counts.add_marked(segment.range_index, LoadCount.DELETED, is_replaced)
            segment.delete_where(is_replaced)
    counts.add_segments(LoadCount.INSERTED, staged)
    _attach(table, staged)


def commit(
    table: ScanTable,
    staged: StagedRows,
    winners: Winners,
    prepared: LoadBranch | None,
    counts: ScanStepCounts,
) -> None:
    """Apply the staged rows according to the load's write mode and conflict rule, consuming them."""
    if staged.begin.write is LoadWrite.OVERWRITE:
        counts.add_segments(LoadCount.DELETED, table)
        for segments in table.segments:
            segments.clear()
    if (branch := _branch_for(table, staged, winners, prepared)) is None:
        counts.add_segments(LoadCount.INSERTED, staged)
    else:
        branch.commit(counts)
    _attach(table, staged)


def _may_conflict(table: ScanTable, staged: StagedRows) -> bool:
    """Whether a staged key may be a duplicate; a table's first load thus needs no key index."""
    from crescando.engine.scan.write.inserts import fingerprint, key_words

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


def _attach(table: ScanTable, staged: StagedRows) -> None:
    """Add the table's columns to the staged rows, and move them there."""
    for segment in staged.all_segments():
        if segment.n_rows > segment.n_dead:
            for column_id in (STAGED_ATTEMPT, STAGED_ROW):
                segment.drop_column(column_id)
            for column_id in sorted(table.types.keys() - segment.data.keys()):
                segment.add_column(column_id, table.types[column_id])
    table.absorb(staged)
    table.request_upkeep()
