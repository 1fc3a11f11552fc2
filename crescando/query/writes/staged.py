"""Run a large UPDATE or DELETE whose rows come from a query, such as ``UPDATE ... FROM``.

The client reads the query's result page by page, and *stages* the changed rows in a hidden table. One commit
then applies them to the *target*, the table that the statement writes. Such a write is called a *merge*, and
`client.transactions.merging` takes its fences and commits it. This module supplies the rows.

Entry point: `run_staged`. `facts_of` and `matches_many` help `write_paths` to choose this route.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any, Protocol

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import RowEvaluator
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.generated import nulls
from crescando.client.execution.outcome import WriteResult
from crescando.client.integrity.key_changes import Columns, HashBag, hashes_of
from crescando.client.locks.statements.fences import fenced_rows
from crescando.client.locks.statements.selections import selection_by_hashes
from crescando.client.memory.guard import ClientGuard
from crescando.client.transactions import write_paths
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.merging.effects import Effects
from crescando.client.transactions.merging.merge import LargeChange, Merge, MergedStatement, run_merge
from crescando.client.transactions.merging.requests import assigned_values
from crescando.client.transactions.write_paths import Form, WriteFacts
from crescando.compute.columns.sort_keys import I64
from crescando.compute.statement.shape import Column, Kind
from crescando.engine.validate import columns_of
from crescando.errors import (
    MemoryFullError,
    NotSupportedError,
    ReadFailedError,
    RowsRejectedError,
    StatementError,
    TypeMismatchError,
)
from crescando.expressions.binder.template import Template
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import Expr, Literal
from crescando.expressions.values.columns import concatenate, take
from crescando.query.cut import plan_part
from crescando.query.execute.effects import EffectSteps
from crescando.query.execute.plans import ParamValues, PlanContext, RequestBuilder
from crescando.query.execute.running import StatementRun
from crescando.query.execute.steps import pages_of
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting, with_limit
from crescando.query.logical.volatility import has_effect
from crescando.query.logical.writes import Change
from crescando.query.writes.join_keys import key_values
from crescando.query.writes.joined_input import JoinedInput, selecting_columns
from crescando.query.writes.terms import RequestTerms, ReturnedTerms
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.information_schema import is_system_table
from crescando.types import Position

AVOIDED_BY_REQUESTS = (
    MemoryFullError,
    NotSupportedError,
    ReadFailedError,
    RowsRejectedError,
    TypeMismatchError,
)
"""The errors of a merge that the same write may avoid if it is sent as one request.

A request needs no memory for staged rows, evaluates subqueries lazily, and can reject single rows.
"""


class QueriedWrite(Protocol):
    """The members of a `joined.JoinedWrite` that a merge uses."""

    context: PlanContext
    change: Change
    schema: TableSchema
    input: JoinedInput
    returned_terms: ReturnedTerms
    assignments: tuple[tuple[str, Expr], ...]

    def with_coerced(self, params: Any) -> ParamValues:
        """Return the values of the write's parameters."""

    def constants_request(self, values: ParamValues) -> Request:
        """Return a request that writes every row, with only the assignments that need no query."""

    def keyed(self, run: StatementRun, catalog: Catalog) -> QueriedWrite:
        """Bind the write again in `catalog`, with a query that can read the key of each target row."""


class _RepeatedRowError(Exception):
    """The query has returned a row of the target twice."""


def facts_of(
    run: StatementRun, table: TableSchema, *, can_stage: bool = True, is_large: Callable[[], bool]
) -> WriteFacts:
    """Return the input of `write_paths.choose_route`. `is_large` is called only if it affects the route."""
    can_stage = can_stage and not needs_own_snapshot(run, table)
    is_busy = write_paths.is_busy(run.dispatcher.catalog(), table)
    n_rows = write_paths.rows_if(is_large=can_stage and not is_busy and is_large())
    return WriteFacts(Form.MATCHED, True, n_rows, can_stage=can_stage, is_table_busy=is_busy)


@contextmanager
def large_change(run: StatementRun, table: TableSchema, *, takes_turn: bool) -> Iterator[LargeChange]:
    """Run a statement as a `LargeChange` during the block.

    The statement follows its session's earlier writes. It bypasses later ones, since those may wait for it.
    """
    session = run.dispatcher
    run.check()
    if run.table_locks is not None:
        run.table_locks.close()  # The change takes its own table locks, and has none while it awaits DDL.
    with ExitStack() as stack:
        check = partial(run.check, is_change=False)
        if isinstance(session, TransactionDispatcher):
            change: LargeChange = stack.enter_context(
                session.large_change(table, run.left_s, check, takes_turn=takes_turn)
            )
        else:
            run.wait(session.order.barrier())
            change = LargeChange(session, table, run.left_s, check, takes_turn=takes_turn)
            stack.callback(change.close)
        run.dispatcher = change.dispatcher
        try:
            yield change
        finally:
            run.dispatcher = session


def exceeds_small_path(context: PlanContext, rows: plan.Query, run: StatementRun, params: Any) -> bool:
    """Return whether a query has more than `write_paths.LARGE_ROWS` rows.

    The answer only chooses a route, so the query runs outside the transaction, which need not validate it.
    """
    if has_effect(rows):
        return False
    dispatcher, run.dispatcher = run.dispatcher, run.dispatcher.home
    try:
        answer = plan_part(context, with_limit(rows, Literal(write_paths.LARGE_ROWS + 1))).run(run, params)
    except ReadFailedError, StatementError:
        return False  # The write reports the error itself, or does not need the row that fails.
    finally:
        run.dispatcher = dispatcher
    return write_paths.is_large(len(answer))


def needs_own_snapshot(run: StatementRun, table: TableSchema) -> bool:
    """Return whether a write must not advance its transaction's snapshot, as a merge would.

    A transaction that writes only temporary tables has no conflicts, because it keeps its snapshot.
    """
    has_snapshot = isinstance(run.dispatcher, TransactionDispatcher) and run.dispatcher.snapshot is not None
    return has_snapshot and table.namespace.is_temporary


def query_pages(
    run: StatementRun, context: PlanContext, query: plan.Query, values: ParamValues, check: Callable[[], None]
) -> Iterator[Answer]:
    """Yield at least one page of a query's result. `check` raises to end the wait for a page."""
    calls, guard = EffectSteps.of_outputs(query), ClientGuard(check)
    planned = plan_part(context, calls.input if calls else query)
    with guard.run(pages_of, planned, run, values) as pages:
        while (page := guard.run(next, pages, None)) is not None:
            check()
            yield calls.completed(run, values, page) if calls else page


class ReturnedRows:
    """Computes the RETURNING list on the pages of a merge, so that its errors precede the commit."""

    def __init__(self, table: TableSchema, terms: ReturnedTerms, values: ParamValues) -> None:
        self._table, self._terms, self._values = table, terms, values
        self._pages: list[list[Column]] = []

    def add(self, old: Columns | None, new: Columns | None, foreign: Sequence[Column], n_rows: int) -> None:
        """Add a page of rows. `old` is None for inserted rows, and `new` is None for deleted ones."""
        if not self._terms.outputs:
            return
        names, columns = ["\0rows"], [nulls(self._table.columns[0], n_rows)]
        for label, each in self._terms.columns.items():
            rows = old if each.is_before else new
            names.append(label)
            columns.append(rows[each.column] if rows else nulls(self._table.column(each.column), n_rows))
        evaluator = RowEvaluator(
            [*names, *self._terms.foreign], [*columns, *foreign], "RETURNING", self._values
        )
        self._pages.append([evaluator.compute(term) for _, term in self._terms.outputs])

    def result(self, position: int, n_rows: int, order: I64 | None = None) -> WriteResult:
        """Return the statement's result. Its rows are in the order of `add`, unless `order` permutes them."""
        returned = None
        if self._terms.outputs:
            columns = [concatenate(each) for each in zip(*self._pages, strict=True)]
            columns = columns if order is None else [take(each, order) for each in columns]
            returned = Answer.of(Position(position), tuple(name for name, _ in self._terms.outputs), columns)
        return WriteResult(position, n_rows, 0, None, (position,), returned)


class StagedChange:
    """One execution of a `QueriedWrite` as a merge."""

    def __init__(self, write: QueriedWrite, params: Any) -> None:
        self._write, self._values = write, write.with_coerced(params)
        self._constants = write.constants_request(self._values)
        table, change = write.schema, write.change
        self._assigned = {column.name for each in change.assignments for column in each.columns}
        self._computed = self._assigned.difference(write.input.assigned_names)
        """The assigned columns whose values do not come from the query."""
        assignments = self._constants.shape.assignments
        used = {x for each in assignments if each.column in self._ids() for x in columns_of(each.term)}
        self._needed = {each.name for each in table.columns if each.id in used}
        """The columns of the old rows that assignments and RETURNING read. The merge adds its own."""
        for each in write.returned_terms.columns.values():
            if each.is_before or each.column not in self._assigned or table.column(each.column).generated:
                self._needed.add(each.column)
        self.returned = ReturnedRows(table, write.returned_terms, self._values)

    def _ids(self) -> set[int]:
        columns = map(self._write.schema.column, self._computed)
        return {each.id for each in columns if not each.generated}

    @property
    def effects(self) -> Effects:
        """The columns and rows that the statement reads and changes, from which the merge derives fences."""
        write = self._write
        read = {*write.input.read, *self._needed}
        deletes, selecting = write.change.kind is Kind.DELETE, selecting_columns(write.change)
        return Effects(set(self._assigned), deletes, read=read, rows=self._rows(), selecting=selecting)

    def _rows(self) -> tuple[bytes, bytes] | None:
        """Return the `Fence.rows` for the conditions that read only the target, or None for all rows."""
        write, own = self._write, set(self._write.change.target.fields)
        tests = [x for x in walk.conditions(write.change.condition) if own.issuperset(plan.operands([x]))]
        if not tests or any(map(has_draws, tests)):
            return None
        try:
            where = RequestTerms(write.change, None).condition(walk.conjunction(tests))
            builder = RequestBuilder(write.context.dispatcher, Template(Kind.DELETE, where), write.schema)
            return fenced_rows(builder.request(self._values))
        except StatementError:
            return None  # Only a query can evaluate them.

    def stage(
        self, run: StatementRun, merge: Merge, *, is_distinct: bool, extra: Sequence[Expr] = ()
    ) -> Iterator[tuple[int, list[Column]]]:
        """Stage the query's pages; yield the number of rows in each, and the values of `extra`."""
        write, target = self._write, merge.target
        names = [x for x in write.schema.column_names if x in self._needed or x in target.old_columns]
        query = write.input.query_of(names, extra, is_distinct=is_distinct)
        for page in query_pages(run, write.context, query, self._values, merge.check):
            old, new = dict(zip(names, page._columns, strict=False)), None
            assigned, others = write.input.values(page._columns[len(names) :])
            if len(page) and write.change.kind is Kind.DELETE:
                target.delete(old)
            elif len(page):
                values = dict(zip(write.input.assigned_names, assigned, strict=True))
                new = target.update(old, values | assigned_values(self._constants, old, self._computed))
            n_foreign = len(others) - len(extra)
            self.returned.add(old, new, others[:n_foreign], len(page))
            yield len(page), others[n_foreign:]


def other_tables(write: QueriedWrite) -> list[TableSchema]:
    """Return the stored tables that a write reads, apart from the row that it changes."""
    scans = (each for each in walk.scans(write.input.query) if each.fields is not write.change.target.fields)
    return [x.schema for x in scans if not (x.is_served or x.rows or is_system_table(x.schema))]


def matches_many(write: QueriedWrite, run: StatementRun, params: Any) -> bool:
    """Return whether a write selects more rows than a transaction should buffer."""
    change = write.change
    if not write_paths.may_be_long(run.dispatcher, write.schema):
        return False
    rows = selecting(
        change.input, [plan.Reference(change.target.fields[0], change.location)], change.location
    )
    return exceeds_small_path(write.context, rows, run, params)


def record_selection(
    merge: Merge,
    run: StatementRun,
    context: PlanContext,
    rows: plan.Query,
    target: plan.Scan,
    values: ParamValues,
) -> None:
    """Record in the merge the values of a primary-key column to which a query restricts the write.

    This is needed only if the transaction must protect the selected rows; see `statements.selections`.
    """
    if not merge.change.retains_selection or (found := key_values(rows, target)) is None:
        return
    key, hashes, seed = target.schema.column(found[0]), HashBag(), int.from_bytes(run.dispatcher.nonce()[:7])
    with suppress(ReadFailedError):  # The write has not needed the row that fails.
        for page in query_pages(run, context, found[1], values, merge.check):
            if not _has_same_hashes(key, page.types[0]):
                return
            if len(page):
                hashes.add(hashes_of(page._columns, seed))
        merge.selected_keys = selection_by_hashes(target.schema, key, hashes, seed)


def _has_same_hashes(column: ColumnDef, other: DataType) -> bool:
    """Return whether equal values of a column and of another type always have equal hashes."""
    if column.type is DataType.STRING and other is DataType.STRING:
        return not column.collation and column.string_type.name in ("text", "varchar", "uuid")
    is_time = column.type is other and other in (DataType.DATE, DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ)
    return is_time or (column.type.is_integer and other.is_integer)


def run_staged(
    write: QueriedWrite, run: StatementRun, params: Any, *, takes_turn: bool, is_joined: bool = True
) -> WriteResult:
    """Run a write as a merge. Outside a transaction, it fences other tables only if it `is_joined`."""
    fences_sources = is_joined or run.dispatcher.is_transaction

    def stage(merge: Merge, *, is_distinct: bool) -> tuple[int, ReturnedRows]:
        merged = StagedChange(keyed := write.keyed(run, merge.change.backend.catalog.tables), params)
        n_rows = sum(n for n, _ in merged.stage(run, merge, is_distinct=is_distinct))
        has_partners = write.change.source is not write.change.target
        if has_partners and not is_distinct and merge.target.has_repeats:
            raise _RepeatedRowError
        record_selection(
            merge, run, keyed.context, keyed.input.query, keyed.change.target, keyed.with_coerced(params)
        )
        return n_rows, merged.returned

    with large_change(run, write.schema, takes_turn=takes_turn) as change:
        change.before_reading(read := other_tables(write))
        sources = [x for x in read if (fences_sources and change.is_serializable) or x.id == write.schema.id]
        statement = MergedStatement(write.schema, StagedChange(write, params).effects, sources)
        try:
            position, (n_rows, returned) = run_merge(change, statement, partial(stage, is_distinct=False))
        except _RepeatedRowError:  # Choosing one match for each row needs the whole result in memory.
            position, (n_rows, returned) = run_merge(change, statement, partial(stage, is_distinct=True))
    return returned.result(position, n_rows)
