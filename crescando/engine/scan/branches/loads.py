"""Match the staged rows of a bulk load with the stored ones, and seal or commit it.

The outcome equals applying the rows one at a time in partition, chunk and row order. For each key, one
*chosen* row (the first or the last) determines the stored values, and the others are only counted.
"""

from collections.abc import Iterator, Mapping
from functools import partial

import numpy as np

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.system_columns import STAGED_ATTEMPT, STAGED_ROW
from crescando.compute.expressions.values import Errors
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.load_steps import REMOVALS, LoadCount, LoadRule, LoadWrite
from crescando.compute.statement.shape import Action, Assignment, ColumnRef, Kind, Shape
from crescando.engine.load_state import pack_attempt
from crescando.engine.scan.branches.key_table import KeyTable
from crescando.engine.scan.branches.load_counts import ScanStepCounts
from crescando.engine.scan.branches.staged import StagedBranch, StagedRevision
from crescando.engine.scan.branches.staged_keys import Actions, StagedKeys
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable, StagedRows

Winners = tuple[tuple[int, int], ...]

UPDATED_VALUES = 1 << 17
"""The values of stored rows that one step replaces."""

_FIRST_REMOVAL = pack_attempt(REMOVALS, 0)


class _LoadKeys(StagedKeys):
    """The rows of the winning attempts. The rows with one key form a *group*, named by any one of them.

    `action` is what happens to a stored row with a staged key, unless that is removed.

    Attributes
    ----------
    is_removed : ndarray of bool
        By group, whether it has a row of the partition `REMOVALS`.
    """

    def __init__(
        self, staged: StagedRows, table: ScanTable, winners: Winners, action: int, *, chooses_first: bool
    ) -> None:
        super().__init__(staged, table)
        self._attempts = np.array([pack_attempt(*each) for each in winners], np.int64)
        self._action, self._sign = action, -1 if chooses_first else 1
        self.is_removed: Mask = np.zeros(self.n_rows + 1, np.bool_)
        self._index: KeyTable | None = None
        self._groups: I64 | None = None
        """That of each row, once a key has occurred twice."""
        self._chosen: I64 | None = None
        """The same for the chosen row of each group."""

    @property
    def n_bytes(self) -> int:
        return super().n_bytes + (0 if self._groups is None else 16 * self.n_rows)

    def _select(self, block: Block, numbers: slice) -> Mask:
        attempts = block.column(STAGED_ATTEMPT).data
        self.is_removed[numbers] = attempts >= _FIRST_REMOVAL
        starts = np.append(True, attempts[1:] != attempts[:-1]).nonzero()[0]
        return np.repeat(np.isin(attempts[starts], self._attempts), np.diff(np.append(starts, len(attempts))))

    def index(self) -> Iterator[None]:
        yield from self._read()
        self._index = self._new_table(int(np.count_nonzero(self.is_used)))
        for numbers in self._steps():
            rows, groups = self._index.add(self.is_used[numbers].nonzero()[0] + numbers.start)
            if len(rows):
                self._join(rows, groups)
            yield

    def _join(self, rows: I64, groups: I64) -> None:
        """Add rows to the groups of their keys."""
        if self._groups is None or self._chosen is None:
            self._groups, self._chosen = np.arange(self.n_rows), np.append(np.arange(self.n_rows), -1)
        self._groups[rows] = groups
        self.is_removed[groups[self.is_removed[rows]]] = True
        known = np.unique(groups)
        rows, groups = np.append(rows, self._chosen[known]), np.append(groups, known)
        load_order = [self._sign * self.take(each, rows).data for each in (STAGED_ROW, STAGED_ATTEMPT)]
        order = np.lexsort((*load_order, groups))
        best = order[np.append(np.diff(groups[order]) != 0, True)]
        self._chosen[groups[best]] = rows[best]

    def group_of(self, rows: I64 | slice) -> I64 | slice:
        """Return an index that selects the group of each of some rows."""
        return rows if self._groups is None else self._groups[rows]

    def is_chosen(self, numbers: slice) -> Mask | bool:
        """Return which of some rows are chosen."""
        if self._chosen is None:
            return True
        is_chosen: Mask = self._chosen[self.group_of(numbers)] == np.arange(numbers.start, numbers.stop)
        return is_chosen

    def find_groups(self, segment: Segment, rows: I64 | slice) -> I64:
        """Return the group with the key of each of some rows, or -1."""
        assert self._index is not None
        return self._index.find(self._words_of(segment, rows))

    def find(self, segment: Segment, rows: I64 | slice) -> tuple[I64, Actions]:
        groups = self.find_groups(segment, rows)
        actions = (groups >= 0) * np.int8(self._action)
        actions[self.is_removed[groups]] = Action.DELETE
        return groups if self._chosen is None else self._chosen[groups], actions


class LoadBranch(StagedBranch[_LoadKeys]):
    """The seal of an insert that must fail on a duplicate key, or the commit of any other load by key."""

    def __init__(self, table: ScanTable, staged: StagedRows, winners: Winners, *, is_prepared: bool) -> None:
        self.staged, self.winners, begin = staged, winners, staged.begin
        self._write = begin.write
        if begin.write is LoadWrite.UPDATE and table.schema.global_key and REMOVALS in dict(winners):
            self._write = LoadWrite.UPSERT  # A row that changes its partition is new there.
        self._keeps = begin.write is LoadWrite.INSERT and begin.rule is not LoadRule.REPLACE
        self._updates = self._write in (LoadWrite.UPDATE, LoadWrite.UPSERT)
        updated = [
            x for x in begin.columns if self._updates and x in staged.types and x not in table.declared_ids
        ]
        assignments = tuple(Assignment(each, ColumnRef(each, table.types[each])) for each in updated)
        shape = Shape(Kind.UPDATE, table.schema.id, 0, assignments=assignments)
        super().__init__(table, shape, is_prepared=is_prepared)
        self._has_strings, self._step_rows = False, max(UPDATED_VALUES // max(len(updated), 1), 1)

    @property
    def _dictionaries(self) -> dict[int, Dictionary]:
        return {}  # Staged rows have the codes of their table.

    def _new_keys(self) -> _LoadKeys:
        action = Action.UPDATE if self._updates else 0 if self._keeps else Action.DELETE
        return _LoadKeys(self.staged, self.table, self.winners, action, chooses_first=self._keeps)

    def _existing(self, revisions: list[StagedRevision], replaced: Mapping[Segment, Mask]) -> Mask:
        """Return, by group, whether a stored row that is not `replaced` has its key."""
        exists = np.zeros(self.keys.n_rows, np.bool_)
        for revision in revisions:
            is_found = (staged := revision.staged[: revision.n_seen]) > 0
            if revision.segment in replaced:
                is_found &= ~replaced[revision.segment]
            exists[self.keys.group_of(staged[is_found].astype(np.int64) - 1)] = True
        return exists

    def _causes(self, exists: Mask) -> Errors:
        """Return, by group, why its key cannot be added although no stored row has it, or 0."""
        causes = np.zeros(self.keys.n_rows, np.uint8)
        for block in self.table.reserved_blocks():
            groups, live = self.keys.find_groups(block.segment, slice(block.start, block.stop)), block.live()
            causes[groups[(groups >= 0) if live is None else (groups >= 0) & live]] = Cause.RESERVED_KEY
        return causes * ~exists

    def _reject(self, counts: ScanStepCounts, count: LoadCount, block: Block, causes: Errors) -> None:
        if len(bad := causes.nonzero()[0]):
            keys = [block.take(each, bad) for each in self.table.declared_ids]
            counts.reject(count, np.full(len(bad), block.segment.range_index), keys, causes[bad])

    def seal(self, counts: ScanStepCounts, replaced: Mapping[Segment, Mask]) -> None:
        """Reject and drop the rows that conflict, unless with `replaced` rows, and close the branch."""
        exists, keys = self._existing(self._finish(), replaced), self.keys
        causes = self._causes(exists) + exists * np.uint8(Cause.DUPLICATE_KEY)
        for block, numbers in keys.blocks(keys.n_rows or 1):
            is_chosen = keys.is_used[numbers] & keys.is_chosen(numbers)
            clashing = causes[keys.group_of(numbers)] * is_chosen
            self._reject(counts, LoadCount.CLASHING, block, clashing)
            repeated = (keys.is_used[numbers] & ~is_chosen) * np.uint8(Cause.DUPLICATE_KEY)
            self._reject(counts, LoadCount.DUPLICATE, block, repeated)
            _keep(block, is_chosen & (clashing == 0))
        self.close()

    def commit(self, counts: ScanStepCounts) -> None:
        """Update or delete the stored rows, leave only the new ones staged, and close the branch."""
        revisions, keys, write = self._finish(), self.keys, self._write
        exists, may_insert = self._existing(revisions, {}), write not in (LoadWrite.UPDATE, LoadWrite.DELETE)
        causes = self._causes(exists)
        if any(
            not each.nullable and each.id not in self.staged.begin.columns
            for each in self.table.schema.columns
        ):
            causes[~exists] = Cause.NULL_VALUE
        for revision in revisions:
            self._install_updates(revision)
            self._install_deletes(revision)
        for block, numbers in keys.blocks(keys.n_rows or 1):
            groups, count = keys.group_of(numbers), partial(counts.add_marked, block.segment.range_index)
            is_removed = keys.is_used[numbers] & keys.is_removed[groups]
            count(LoadCount.MISSING, is_removed)
            is_counted, is_stored = keys.is_used[numbers] & ~is_removed, exists[groups]
            if may_insert:
                self._reject(counts, LoadCount.INSERTED, block, causes[groups] * is_counted)
                is_counted &= causes[groups] == 0
            # All rows of a key but the chosen one count as if they followed it.
            is_chosen = is_counted & keys.is_chosen(numbers)
            is_added = is_chosen & ~is_stored & may_insert
            if may_insert:
                repeated = LoadCount.UPDATED if self._updates else LoadCount.REPLACED
                count(LoadCount.INSERTED, is_added)
                count(LoadCount.KEPT if self._keeps else repeated, is_counted & ~is_added)
            else:
                is_applied = (is_counted if self._updates else is_chosen) & is_stored
                count(LoadCount.UPDATED if self._updates else LoadCount.DELETED, is_applied)
                count(LoadCount.MISSING, is_counted & ~is_applied)
            _keep(block, is_chosen if may_insert and not (self._keeps or self._updates) else is_added)
        self.close()


def _keep(block: Block, is_kept: Mask) -> None:
    """Delete the other rows of a block that covers its segment."""
    if (is_dropped := block.segment.live_rows() & ~is_kept).any():
        block.segment.delete_where(is_dropped)
