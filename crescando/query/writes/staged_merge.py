"""Runs a large MERGE page by page, as a merge; see `client.transactions.merging`."""

from collections.abc import Callable

import numpy as np
from msgspec.structs import replace

from crescando.client.bulk.defaults import completed_rows, supplied_by
from crescando.client.bulk.load_plan import LoadPlan
from crescando.client.data.intake import TypedRows
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.outcome import WriteResult
from crescando.client.integrity.key_changes import Columns, HashBag
from crescando.client.transactions import write_paths
from crescando.client.transactions.merging.effects import Effects
from crescando.client.transactions.merging.merge import Merge, MergedStatement, run_merge
from crescando.compute.statement.shape import Kind
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.logical import walk
from crescando.query.logical.building import selecting
from crescando.query.logical.row_keys import keyed_merge
from crescando.query.writes.merge_input import ChangedRows, MergeInput
from crescando.query.writes.merge_parts import MergeParts, repeated_row_error, with_time
from crescando.query.writes.merge_returning import MergeResult
from crescando.query.writes.staged import exceeds_small_path, large_change, query_pages, record_selection
from crescando.schema import TableSchema
from crescando.sql.information_schema import is_system_table


def _other_tables(parts: MergeParts) -> list[TableSchema]:
    """Return the stored tables that the statement reads, apart from the row that it changes."""
    merge = parts.merge
    scans = walk.scans(selecting(merge.source, merge.terms(), merge.location))
    return [x.schema for x in scans if not (x.is_served or x.rows or is_system_table(x.schema))]


def has_many_changes(parts: MergeParts, run: StatementRun, values: ParamValues) -> bool:
    """Return whether a statement on a long table has more rows than a transaction should hold."""
    if not any(
        write_paths.may_be_long(run.dispatcher, each) for each in (parts.table, *_other_tables(parts))
    ):
        return False
    merge = parts.merge
    bare = replace(merge, clauses=[each._replace(assignments=()) for each in merge.clauses])
    return exceeds_small_path(parts.context, MergeInput(bare, (), ()).query, run, values)


def run_staged_merge(
    parts: MergeParts,
    rebound: Callable[[Catalog], MergeParts],
    run: StatementRun,
    values: ParamValues,
    *,
    takes_turn: bool,
) -> WriteResult:
    """Run the statement. `rebound` binds it to the versions of the tables that have been fenced."""
    merge = parts.merge
    effects = Effects(set(parts.assigned), merge.has(Kind.DELETE), merge.has(Kind.INSERT), set(parts.read))
    tested = walk.fields([merge.on, *(x.condition for x in merge.clauses if x.condition is not None)])
    effects.selecting = {
        x for x, field in zip(merge.target.names, merge.target.fields, strict=True) if field in tested
    }

    def stage(attempt: Merge) -> MergeResult:
        return _Staging(rebound(attempt.change.backend.catalog.tables), attempt, run, values).stage()

    with large_change(run, parts.table, takes_turn=takes_turn) as change:
        change.before_reading(read := _other_tables(parts))
        sources = [each for each in read if change.is_serializable or each.id == parts.table.id]
        statement = MergedStatement(parts.table, effects, sources)
        position, result = run_merge(change, statement, stage)
    return result.at(position)


class _Staging:
    """Stages the changes of one attempt."""

    def __init__(self, parts: MergeParts, attempt: Merge, run: StatementRun, values: ParamValues) -> None:
        self._parts, self._attempt, self._run, self._params = parts, attempt, run, values
        self._values = with_time(values)
        self._supplied: dict[int, int] = {}
        """By column id, the furthest value that the statement supplies for each identity column."""

    def stage(self) -> MergeResult:
        """Stage all pages of the query."""
        parts, target, values = self._parts, self._attempt.target, self._values
        merge = keyed_merge(parts.merge)
        names = [x for x in merge.target.names if x in parts.needed or x in target.old_columns]
        selected = MergeInput(merge, names, parts.returning.foreign)
        result, changed = MergeResult(parts.returning, values), HashBag()
        for answer in query_pages(
            self._run, parts.context, selected.query, self._params, self._attempt.check
        ):
            result.begin(selected.foreign(answer, np.zeros(0, np.int64)))
            page = selected.changes(answer, values)
            if rows := page.deleted:
                changed.add(target.row_hashes(rows.old))
                target.delete(rows.old)
                result.add(rows.old, None, rows.foreign, len(rows.positions))
            if rows := page.updated:
                changed.add(target.row_hashes(rows.old))
                result.add(rows.old, target.update(rows.old, rows.values), rows.foreign, len(rows.positions))
            for index, rows in page.inserted.items():
                result.add(None, self._insert(index, rows), rows.foreign, len(rows.positions))
        if changed.has_repeats:
            raise repeated_row_error(parts.table)
        self._attempt.supplied = self._supplied
        if (matches := merge.matches()) is not None:
            record_selection(self._attempt, self._run, parts.context, matches, merge.target, self._params)
        return result

    def _insert(self, index: int, rows: ChangedRows) -> Columns:
        """Fill in the defaults, identity values and generated columns of a clause's rows, and stage them."""
        parts, change = self._parts, self._attempt.change
        insert = parts.inserts[index]
        batch = insert.typed_rows(parts.inserted(self._run, index, rows, self._values))
        batch = TypedRows(batch.n_rows, batch.definitions, batch.columns)
        load = LoadPlan(parts.table, "insert", "fail", insert.column_names)
        self._supplied = supplied_by(load, batch, self._supplied)
        complete = change.wait(completed_rows(change.dispatcher, load, batch, self._supplied))
        return self._attempt.target.insert(complete)
