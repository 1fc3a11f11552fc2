"""Run a large INSERT with ON CONFLICT, OR REPLACE or RETURNING as a merge.

The proposed rows are staged first, so that their query runs before the table is fenced. A join with the
stored rows then yields the updates, and an anti-join the new rows.
"""

from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Protocol

import numpy as np

from crescando.catalog.constraints import Unique
from crescando.client.data.intake import TypedRows
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.outcome import WriteResult
from crescando.client.integrity.key_changes import columns_of, positions_in
from crescando.client.transactions.merging.effects import Effects
from crescando.client.transactions.merging.merge import Merge, MergedStatement, run_merge
from crescando.client.transactions.merging.staging import TAG, StagingArea
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.statement.shape import Kind
from crescando.errors import StatementError
from crescando.query.execute.one_state import stored_tables
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.row_keys import keyed_change
from crescando.query.logical.writes import Assignment, Change, Insert, Write
from crescando.query.writes.joined import JoinedWrite
from crescando.query.writes.proposed_rows import Proposed, ProposedInsert, is_superseded
from crescando.query.writes.staged import StagedChange, large_change
from crescando.query.writes.staged_replace import ReplacingInsert
from crescando.query.writes.subqueries import subquery_keys
from crescando.schema import TableSchema


class RepeatedKeyError(StatementError):
    """An upsert has proposed a key again after it had written its row."""


class PlannedInsert(Protocol):
    """What a merge needs of an `insert.InsertPlan`."""

    schema: TableSchema
    checks_skipped_rows: bool

    @property
    def column_names(self) -> list[str]:
        """The columns that its rows supply."""

    def rebound_write(self, run: StatementRun, catalog: Catalog) -> tuple[PlanContext, Write]:
        """Bind it to another version of the catalog."""


def run_staged_insert(
    insert: PlannedInsert,
    run: StatementRun,
    values: ParamValues,
    batches: Iterable[TypedRows],
    *,
    takes_turn: bool,
) -> WriteResult:
    """Insert some batches of complete rows. Raises `UnmergeableError` if that cannot be a merge."""
    with (
        large_change(run, insert.schema, takes_turn=takes_turn) as change,
        closing(StagingArea(change)) as area,
    ):
        write = insert.rebound_write(run, change.backend.catalog.tables)[1]
        assert isinstance(write, Insert)
        replaces = write.conflict is not None and write.conflict.action == "REPLACE"
        change.require_support([insert.schema])
        change.before_reading([x for query in subquery_keys(write) for x in stored_tables(query)])
        # Under several keys, a row that a later one replaces is never written.
        drops_rows = (
            replaces and write.conflict is not None and write.conflict.keys != (insert.schema.declared_key,)
        )
        proposed = Proposed(change, area, write, checks=insert.checks_skipped_rows and not drops_rows)
        proposed.stage(batches, insert.column_names)

        def bound() -> ProposedInsert:
            context, write = insert.rebound_write(run, change.backend.catalog.tables)
            assert isinstance(write, Insert)
            return (ReplacingInsert if replaces else _ConflictingInsert)(context, write, proposed, values)

        def stage(merge: Merge) -> ProposedInsert:
            merge.supplied, merge.further_claims = proposed.supplied, proposed.claims
            (current := bound()).stage(run, merge)
            return current

        # It selects rows only by the proposed keys. Its claims cover those of the primary key.
        effects, keys = bound().effects, write.conflict.keys if write.conflict else ()
        effects.selecting = {x for key in keys if key != insert.schema.declared_key for x in columns_of(key)}
        effects.has_phantoms = False
        statement = MergedStatement(insert.schema, effects)
        position, done = run_merge(change, statement, stage)
    return done.result(position)


class _ConflictingInsert(ProposedInsert):
    """An insert that updates or skips its conflicting rows, or expects none."""

    def __init__(self, context: PlanContext, write: Insert, proposed: Proposed, values: ParamValues) -> None:
        super().__init__(context, write, proposed, values)
        self._update: StagedChange | None = None
        if (conflict := write.conflict) and conflict.action == "DO UPDATE":
            tests = [self._matches(conflict.keys[0], write.target), *walk.conditions(conflict.condition)]
            joined = walk.filtered(plan.Join(write.target, self._rows, "INNER"), tests, write.location)
            change = Change(
                write.target, write.returning, write.location, Kind.UPDATE, joined, self._assignments()
            )
            self._update = StagedChange(JoinedWrite(context, keyed_change(change)), values)
            self._returned = self._update.returned

    def _assignments(self) -> list[Assignment]:
        """Omit ``key = excluded.key``, which counts as a change of the key, unless nothing else is set."""
        assert self._write.conflict is not None
        key, kept = self._keys[0], []
        for each in self._write.conflict.assignments:
            field = None if each.value is None else walk.as_field(each.value)
            is_same = field is not None and field.name == each.columns[0].name
            if not (is_same and not isinstance(key, Unique) and each.columns[0].name in key):
                kept.append(each)
        return kept or list(self._write.conflict.assignments)

    @property
    def effects(self) -> Effects:
        """See `ProposedInsert.effects`."""
        effects = Effects() if self._update is None else self._update.effects
        effects.inserts, effects.proves_new_keys = True, self._table.declared_key in self._keys
        effects.rows = None  # A row that fails the condition still keeps a proposed one from being inserted.
        effects.read.update(*map(columns_of, self._keys))
        return effects

    def stage(self, run: StatementRun, merge: Merge) -> None:
        """Stage the updates, and then the new rows."""
        skipped = superseded = np.zeros(0, np.int64)
        if self._proposed.repeated and self._update is not None:
            numbers, (groups,) = self._groups(run, merge, self._rows)
            superseded = numbers[is_superseded(groups)]
        elif self._proposed.repeated:
            numbers, all_groups = self._groups(run, merge, self._without_conflicts(self._keys))
            skipped = numbers[~_first_comers(all_groups)]
        if self._update is not None:
            tag = [self._column(self._rows, TAG)]
            for _, (numbers_page,) in self._update.stage(run, merge, is_distinct=False, extra=tag):
                self._note(numbers_page.values, superseded)
        for rows in self._pages(run, merge, self._without_conflicts(self._keys), self._rows.names):
            rows = rows.keep(positions_in(skipped, rows.columns[TAG].values) < 0)
            self._note(rows.columns[TAG].values, superseded)
            new = merge.target.insert(rows.only(self._table.column_names).columns) if len(rows) else None
            self._returned.add(None, new, (), len(rows))

    def _note(self, numbers: I64, superseded: I64) -> None:
        """Count written rows. A later row must not have the key of one."""
        if (positions_in(superseded, numbers) >= 0).any():
            raise RepeatedKeyError(
                "ON CONFLICT DO UPDATE command cannot affect row a second time; remove the duplicate keys",
                sqlstate="21000",
            )
        self._count(numbers)


def _first_comers(all_groups: Sequence[I64]) -> Mask:
    """Return which rows are inserted if each, in order, is skipped when it conflicts with an inserted one."""
    n_rows = len(all_groups[0])
    is_inserted, undecided = np.zeros(n_rows, np.bool_), np.arange(n_rows)
    while len(undecided):
        is_first = np.ones(len(undecided), np.bool_)
        for groups in all_groups:
            first = np.full(n_rows, n_rows)
            np.minimum.at(first, groups[undecided], undecided)
            is_first &= first[groups[undecided]] == undecided
        is_inserted[undecided[is_first]] = True
        for groups in all_groups:
            is_taken = np.zeros(n_rows, np.bool_)
            is_taken[groups[is_inserted]] = True
            undecided = undecided[~is_taken[groups[undecided]]]
    return is_inserted
