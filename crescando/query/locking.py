"""Plans queries with FOR UPDATE or FOR SHARE.

A transaction with row locks runs the query with the identities of its rows as further outputs, locks those
rows, and runs it again to see them as they are now. A volatile query runs again only if one of those rows has
changed. Any other transaction has its commit validate the query.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import replace
from typing import Any

import numpy as np

from crescando.client.binder.template import Params
from crescando.client.data.answer import Answer
from crescando.client.data.columns import take
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import PENDING, ReadHandle, StepsHandle, read_together
from crescando.client.execution.local_rows import hashable
from crescando.client.execution.merge import rows_answer
from crescando.client.expressions.expression import Literal
from crescando.engine.statement.shape import Column
from crescando.errors import ConflictError, NotSupportedError, TableChangedError
from crescando.protocol.commits import require_writable
from crescando.query.locked_subqueries import locking_queries as locking_queries
from crescando.query.locked_subqueries import require_lockable, with_clause_lifted, with_results
from crescando.query.logical.binder import bind
from crescando.query.logical.locked_tables import Identities, LockedTable
from crescando.query.plans import ParamValues, PlanContext, SqlPlan
from crescando.query.running import StatementRun
from crescando.query.select import TableQuery, plan_query, row_bounds
from crescando.query.sequence_outputs import SequenceOutputs
from crescando.query.translate import TableScope
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength, Node
from crescando.transactions.dispatcher import StoredRow, TransactionDispatcher
from crescando.transactions.flights import StatementFlight
from crescando.transactions.layout import Values, identity_columns, layout_of
from crescando.transactions.lock_modes import LockMode
from crescando.transactions.locking_overlay import LISTED_MAX
from crescando.transactions.moves import Trail

_LIMIT = "\0locked rows"

_PASSES_MAX = 4
"""After so many, a query with LIMIT returns rows that it has locked even if newer ones precede them."""

_MOVES_MAX = 1_000
"""How often a statement follows rows that have moved before it could lock them."""

Row = tuple[StoredRow, ...]
"""The stored rows that make up a row of the result."""


def plan_locking(context: PlanContext, node: Node) -> SqlPlan:
    """Plan a query that may have locking clauses."""
    plan = plan_query(context, node)
    return LockingQuery(context, node, plan) if context.parsed.locks and locking_queries(node) else plan


class LockedSubqueries:
    """The locking clauses of a statement, whose subqueries all occur in the query `checked`.

    If one cannot lock its rows, PostgreSQL's dialect refuses it, and the store's has the commit validate it.
    """

    def __init__(self, context: PlanContext, node: Node, checked: Node | None = None) -> None:
        self._context, self._node, self._checked = context, node, checked or node
        queries = locking_queries(node) if context.parsed.locks else []
        self.exist = any(each is not node for each in queries)
        self.can_lock = True
        try:
            if queries:
                require_lockable(context, self._checked)
        except NotSupportedError:
            if context.parsed.source and any(each.value.wait for each in queries):
                raise
            self.can_lock = False

    def restricted(self, run: StatementRun, params: Params) -> Node | None:
        """Lock the rows of the subqueries and return the statement on those, or None if it is unchanged."""
        transaction, context = run.dispatcher, self._context
        if not (isinstance(transaction, TransactionDispatcher) and transaction.mode.locks):
            return None
        if context.parsed.source and not self.can_lock:
            require_lockable(context, self._checked)
        if not (self.exist and self.can_lock):
            return None
        with transaction.not_writing():
            return with_results(self._node, lambda query: plan_locking(context, query).run(run, params))


class LockingQuery(SqlPlan):
    """A query with a locking clause at any depth. `query` is its plan without locks."""

    _rows: _LockedRows | None = None

    def __init__(self, context: PlanContext, node: Node, query: SqlPlan) -> None:
        super().__init__(context)
        self._context, self.query = context, query.guard_names()
        # Sequence functions run once, whereas the rest is repeated until its rows are locked.
        self._calls = query if isinstance(query, SequenceOutputs) else None
        node = with_clause_lifted(self._calls.tree if self._calls else node)
        self._subqueries = LockedSubqueries(context, node)
        self._strength: LockStrength | None = None
        """The lock of a query that `try_submit` may send."""
        if not self._subqueries.can_lock or self._subqueries.exist:
            return
        identities = Identities(
            bind(context.parsed, context.catalog, node), is_postgres=bool(context.parsed.source)
        )
        if not identities.tables:
            return
        self._rows, lock = _LockedRows(context, node, identities), identities.tables[0].lock
        # Only a plan that its caller can repeat may fail with `TableChangedError` in flight.
        if context.is_exact and not (lock.wait or node.args.get("offset")):
            self._strength = lock.strength

    def try_submit(self, dispatcher: Dispatcher, params: Params) -> Any:
        """See `SqlPlan.try_submit`. A query of one row by key is a single statement of the transaction."""
        if not (
            self._strength is not None
            and isinstance(dispatcher, TransactionDispatcher)
            and isinstance(self.query, TableQuery)
        ):
            return None
        request, finish = self.query.bind(params)
        flight = dispatcher.read_locked(request, self._strength)
        return flight and ReadHandle(dispatcher.home, finish, flight)  # type: ignore[arg-type]

    def run_or_submit(self, dispatcher: Dispatcher, params: Params) -> Any:
        """See `SqlPlan.run_or_submit`."""
        handle = self.try_submit(dispatcher, params)
        return handle if handle is None or (answer := handle._peek()) is PENDING else answer

    def run(self, run: StatementRun, params: Params) -> Any:
        """Execute the query."""
        transaction = run.dispatcher
        if not isinstance(transaction, TransactionDispatcher):
            return self.query.run(run, params)
        transaction.check_writable()
        node = self._subqueries.restricted(run, params)
        if not (transaction.mode.locks and self._subqueries.can_lock):
            with transaction.writing():
                return self.query.run(run, params)
        with nullcontext() if transaction.mode.is_read_committed else transaction.writing():
            if node is not None:
                answer = plan_locking(self._context, node).run(run, params)
            elif self._rows is not None:
                answer = self._rows.run(run, transaction, self.values(params))
            else:
                return self.query.run(run, params)
        return self._calls.completed(run, params, answer) if self._calls else answer

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the query."""
        return self.query.explain(run, params)


class _LockedRows:
    """Runs a query whose only locking clause is its own, until it returns rows that were already locked."""

    def __init__(self, context: PlanContext, node: Node, identities: Identities) -> None:
        self._tables, self._names = identities.tables, tuple(each.name for each in identities.columns)
        self._is_repeatable = identities.is_repeatable
        for each in self._tables:
            if each.schema.followed:
                require_writable(each.schema)
        scope = TableScope(context.parsed, {}, None)
        offset, limit = (
            scope.expression(x.expression) if x else Literal(None)
            for x in map(node.args.get, ("offset", "limit"))
        )
        self._bounds = offset, limit
        keyed = node.copy(limit=Node("limit", expression=Node("placeholder", -1, _LIMIT)), offset=None)
        keyed.value = node.value._replace(selects_identities=True)
        parsed = replace(context.parsed, keys=(*context.parsed.keys, _LIMIT))
        self._keyed = plan_query(replace(context, parsed=parsed), keyed).guard_names()

    def run(self, run: StatementRun, transaction: TransactionDispatcher, values: ParamValues) -> Answer:
        offset, limit = row_bounds(self._bounds, values)
        _result(run, transaction.lock_tables([each.schema for each in self._tables], LockMode.LOCKED_ROWS))
        if not self._is_repeatable:
            answer, chosen = self._lock_once(
                run, transaction, values, None if limit is None else offset + limit
            )
        elif limit is None:
            with ExitStack() as stack:
                trails = [
                    stack.enter_context(transaction.trails.recording(x.schema.id)) for x in self._tables
                ]
                answer, chosen = self._lock_all(run, values, trails)
        else:
            answer, chosen = self._lock_first(run, transaction, values, offset + limit)
        width, indexes = len(answer.names) - len(self._names), np.array(chosen[offset:], np.int64)
        return Answer.of(
            answer.position, answer.names[:width], [take(x, indexes) for x in answer._columns[:width]]
        )

    def _lock_all(
        self, run: StatementRun, values: ParamValues, trails: Sequence[Trail]
    ) -> tuple[Answer, list[int]]:
        """Lock the rows of the first result, wherever they move. Rows that appear later are left out."""
        answer, rows = self._read(run, values, None)
        for _ in range(_MOVES_MAX):
            if not rows:
                return answer, []
            chosen, held = self._lock(run, rows, None)
            requested = _parts(rows[at] for at in chosen)
            answer, rows = self._read(run, values, None)
            expected = {
                (number, identity)
                for number, trail in enumerate(trails)
                for identity in trail.follow(key for table, key in requested if table == number)
            }
            if not expected <= held | _parts(rows):
                continue  # A row may have moved anywhere.
            known = requested | expected
            chosen = [at for at, row in enumerate(rows) if known.issuperset(row)]
            rows = [rows[at] for at in chosen]
            if held >= _parts(rows):
                return answer, chosen
        raise _always_moving()

    def _lock_first(
        self, run: StatementRun, transaction: TransactionDispatcher, values: ParamValues, n_wanted: int
    ) -> tuple[Answer, list[int]]:
        held: set[StoredRow] = set()
        for n_passes in range(_MOVES_MAX):
            is_late = n_passes >= _PASSES_MAX
            n_read = None if is_late else n_wanted + self._count_skipped(transaction)
            answer, rows = self._read(run, values, n_read)
            chosen = [at for at, row in enumerate(rows) if held.issuperset(row)][:n_wanted]
            if is_late and len(chosen) == n_wanted:
                return answer, chosen
            chosen, taken = self._lock(run, rows, n_wanted)
            if held >= _parts(rows[at] for at in chosen) and (len(chosen) == n_wanted or len(rows) != n_read):
                return answer, chosen
            held |= taken
        raise _always_moving()

    def _lock_once(
        self, run: StatementRun, transaction: TransactionDispatcher, values: ParamValues, n_wanted: int | None
    ) -> tuple[Answer, list[int]]:
        """Keep the first result whose rows have not changed before they were locked."""
        held: set[StoredRow] = set()
        for _ in range(_MOVES_MAX):
            n_read = None if n_wanted is None else n_wanted + self._count_skipped(transaction)
            answer, rows = self._read(run, values, n_read)
            chosen, taken = self._lock(run, rows, n_wanted)
            is_complete = len(chosen) == n_wanted or len(rows) != n_read
            new = _parts(rows[at] for at in chosen) - held
            if is_complete and taken >= new and self._are_unchanged(run, answer, new):
                return answer, chosen
            held |= taken
        raise _always_moving()

    def _are_unchanged(self, run: StatementRun, answer: Answer, stored: set[StoredRow]) -> bool:
        for number, (table, columns) in enumerate(self._by_table(answer)):
            width = len(identity_columns(table.schema))
            rows = [row for row in _tuples(columns) if (number, row[:width]) in stored]
            if rows and not _still_exist(run, table.schema, table.columns, rows):
                return False
        return True

    def _count_skipped(self, transaction: TransactionDispatcher) -> int:
        return sum(transaction.count_locked(x.schema) for x in self._tables if x.lock.wait == "skip locked")

    def _by_table(self, answer: Answer) -> list[tuple[LockedTable, list[Column]]]:
        columns = iter(answer._columns[-len(self._names) :])
        return [(table, [next(columns) for _ in table.columns]) for table in self._tables]

    def _lock(
        self, run: StatementRun, rows: Sequence[Row], n_wanted: int | None
    ) -> tuple[list[int], set[StoredRow]]:
        assert isinstance(run.dispatcher, TransactionDispatcher)
        tables = [(each.schema, each.lock) for each in self._tables]
        chosen, held = _result(run, run.dispatcher.lock_rows(tables, rows, n_wanted))
        return chosen, held

    def _read(self, run: StatementRun, values: ParamValues, limit: int | None) -> tuple[Answer, list[Row]]:
        answer: Answer = self._keyed.run(run, ParamValues({**values, _LIMIT: limit}))
        if tuple(answer.names[-len(self._names) :]) != self._names:
            raise TableChangedError
        rows: list[list[StoredRow]] = [[] for _ in range(len(answer))]
        for number, (table, columns) in enumerate(self._by_table(answer)):
            identities = _tuples(columns[: len(identity_columns(table.schema))])
            for row, identity in zip(rows, identities, strict=True):
                if not table.is_optional or any(each is not None for each in identity):
                    row.append((number, identity))
        return answer, list(map(tuple, rows))


def rows_to_write(
    run: StatementRun,
    schema: TableSchema,
    strength: LockStrength,
    query: Callable[[], Answer],
    columns: Sequence[str],
    *,
    is_repeatable: bool,
) -> Answer:
    """Run a query whose first outputs are `columns` of the rows to write, beginning with any primary key.

    Under READ COMMITTED with locks, these rows are locked and read again. Otherwise the commit validates it.
    """
    transaction, identity = run.dispatcher, schema.primary_key or columns
    assert isinstance(transaction, TransactionDispatcher)
    if not (transaction.mode.locks and transaction.mode.is_read_committed):
        return query()
    _result(run, transaction.lock_tables([schema], LockMode.ROW_EXCLUSIVE))
    held, n_passes = set[Values](), 0
    for _ in range(_MOVES_MAX):
        with transaction.not_writing():
            answer = query()
        if len(answer) > LISTED_MAX:
            break
        keys = _tuples(answer._columns[: len(identity)])
        if held.issuperset(keys):
            return answer
        held.update(_result(run, transaction.lock_matching(schema, identity, keys, strength)))
        if not held.issuperset(keys):
            continue
        if not is_repeatable and _still_exist(run, schema, columns, _tuples(answer._columns[: len(columns)])):
            return answer
        if (n_passes := n_passes + 1) == _PASSES_MAX:
            break
    return query()


def _still_exist(
    run: StatementRun, schema: TableSchema, columns: Sequence[str], rows: Sequence[Values]
) -> bool:
    """Return whether locked rows have kept the values that they had in `columns` before the lock."""
    transaction = run.dispatcher
    assert isinstance(transaction, TransactionDispatcher)
    layout, seed = layout_of(transaction.home, schema), int.from_bytes(transaction.nonce()[:7])
    request = layout.read(*layout.among_rows(rows, seed, columns))
    with transaction.not_writing():
        (outcome,) = run.track(read_together(transaction, [request])).only_result(run.left_s)
    current = rows_answer()(outcome)._columns
    return set(_tuples([current[at] for at in layout.indices_of(columns)])).issuperset(rows)


def _tuples(columns: Sequence[Column]) -> list[Values]:
    return list(map(hashable, zip(*(each.to_list() for each in columns), strict=True)))


def _parts(rows: Iterable[Row]) -> set[StoredRow]:
    return {part for row in rows for part in row}


def _result(run: StatementRun, flight: StatementFlight) -> Any:
    run.track(flight)
    return StepsHandle(run.dispatcher.home, flight.outcome_steps, "a row lock").result(run.left_s)


def _always_moving() -> ConflictError:
    return ConflictError("other transactions keep changing the rows to lock; run the transaction again")
