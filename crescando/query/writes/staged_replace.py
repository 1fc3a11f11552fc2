"""Stage a large INSERT OR REPLACE, with the outcome of a small one (`client.transactions.buffer.conflicts`).

A proposed row is dropped if a later one shares any of its keys. The others overwrite the stored rows with
their primary keys, which keeps the references to those. All other conflicting rows are deleted.
"""

from collections.abc import Iterator, Sequence

import numpy as np

from crescando.catalog.constraints import Key
from crescando.client.bulk.rows import Rows
from crescando.client.integrity.key_changes import (
    HashBag,
    columns_of,
    positions_in,
)
from crescando.client.transactions.merging.effects import Effects
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.client.transactions.merging.merge import Merge
from crescando.client.transactions.merging.staging import TAG
from crescando.compute.columns.sort_keys import I64
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.logical.row_keys import keyed_scan
from crescando.query.logical.writes import Insert
from crescando.query.writes.proposed_rows import Proposed, ProposedInsert, is_superseded
from crescando.query.writes.staged import query_pages
from crescando.query.writes.terms import ReturnedTerms

_NO_ROWS: I64 = np.zeros(0, np.int64)


class ReplacingInsert(ProposedInsert):
    """Raises `UnmergeableError` if RETURNING needs the old values of a row that is written twice."""

    def __init__(self, context: PlanContext, write: Insert, proposed: Proposed, values: ParamValues) -> None:
        super().__init__(context, write, proposed, values)
        primary = self._table.declared_key
        self._others = [key for key in self._keys if key != primary]
        self._assigned = [x.name for x in self._table.columns if primary and x.name not in primary]
        returned = ReturnedTerms(write.returning).columns.values()
        self._returned_old = {each.column for each in returned if each.is_before}
        if self._returned_old and proposed.repeated and not self._others:
            raise UnmergeableError
        self._superseded: dict[Key, I64] = {}
        """For each repeated key, the numbers of the rows whose value a later row has too."""
        self._dropped = _NO_ROWS
        self._changed = HashBag()

    @property
    def effects(self) -> Effects:
        """See `ProposedInsert.effects`."""
        read = self._returned_old.union(*map(columns_of, self._keys))
        deletes = bool(self._others)
        return Effects(set(self._assigned), deletes, inserts=True, read=read, proves_new_keys=True)

    def stage(self, run: StatementRun, merge: Merge) -> None:
        """Stage the updates, the deletes, and then the new rows."""
        primary: list[Key] = [self._table.declared_key] if self._table.declared_key else []
        if self._proposed.repeated:
            numbers, all_groups = self._groups(run, merge, self._rows)
            superseded = (numbers[is_superseded(groups)] for groups in all_groups)
            self._superseded = dict(zip(self._proposed.repeated, superseded, strict=True))
            self._dropped = np.unique(np.concatenate(list(self._superseded.values())))
        for key in primary:
            for old, rows in self._conflicts(run, merge, key, self._rows.names):
                self._write_rows(merge, old, rows)
        # A dropped row still displaces the stored row with its primary key.
        for key in self._keys if self._others and len(self._dropped) else self._others:
            self._delete_conflicting(run, merge, key)
        for rows in self._pages(run, merge, self._without_conflicts(primary), self._rows.names):
            self._write_rows(merge, None, rows)

    def _delete_conflicting(self, run: StatementRun, merge: Merge, key: Key) -> None:
        """Delete the stored rows that share a key with a proposed one, unless they have been changed."""
        changed = self._changed.ascending().copy()
        for old, rows in self._conflicts(run, merge, key, [TAG]):
            hashes = merge.target.row_hashes(old.columns)
            # Of the proposed rows with one value, only the last counts, so that no row is deleted twice.
            is_last = positions_in(self._superseded.get(key, _NO_ROWS), rows.columns[TAG].values) < 0
            if (is_deleted := is_last & (positions_in(changed, hashes) < 0)).any():
                self._changed.add(hashes[is_deleted])
                merge.target.delete(old.keep(is_deleted).columns)

    def _conflicts(
        self, run: StatementRun, merge: Merge, key: Key, proposed_names: Sequence[str]
    ) -> Iterator[tuple[Rows, Rows]]:
        """Yield pages of the stored rows that share a key with proposed ones, and some columns of those."""
        stored, location = keyed_scan(self._write.target), self._write.location
        names = [x for x in stored.names if x in merge.target.old_columns or x in self._returned_old]
        outputs = [self._column(stored, name) for name in names]
        outputs += (self._column(self._rows, name) for name in proposed_names)
        joined = walk.filtered(plan.Join(stored, self._rows, "INNER"), [self._matches(key, stored)], location)
        query = selecting(joined, outputs, location)
        for page in filter(len, query_pages(run, self._context, query, self._values, merge.check)):
            old, proposed = page._columns[: len(names)], page._columns[len(names) :]
            yield (
                Rows(dict(zip(names, old, strict=True))),
                Rows(dict(zip(proposed_names, proposed, strict=True))),
            )

    def _write_rows(self, merge: Merge, old: Rows | None, rows: Rows) -> None:
        """Write those proposed rows that are not dropped, over their `old` versions if they have any."""
        is_kept = positions_in(self._dropped, rows.columns[TAG].values) < 0
        kept, replaced = rows.keep(is_kept), None if old is None else old.keep(is_kept).columns
        if len(kept) and replaced is None:
            merge.target.insert(kept.only(self._table.column_names).columns)
        elif len(kept) and replaced is not None:
            self._changed.add(merge.target.row_hashes(replaced))
            merge.target.note_identities(kept.columns)
            if self._assigned:
                merge.target.update(replaced, kept.only(self._assigned).columns)
        # With no other key than the primary one, a dropped row counts as written and then overwritten.
        counted = kept if self._others else rows
        self._returned.add(replaced, counted.columns, (), len(counted))
        self._count(counted.columns[TAG].values)
