"""Plans a query that has locking clauses at any depth."""

from collections.abc import Callable
from contextlib import nullcontext
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import PENDING, ReadHandle
from crescando.common.threads import Future
from crescando.errors import NotSupportedError
from crescando.expressions.binder.template import Params
from crescando.query.cut import plan_part
from crescando.query.execute.effects import EffectSteps
from crescando.query.execute.plans import ParamValues, PlanContext, SqlPlan
from crescando.query.execute.running import StatementHandle, StatementRun
from crescando.query.execute.select import TableQuery
from crescando.query.logical.building import count_uses, evaluated_queries, used_tables
from crescando.query.logical.determinism import is_deterministic
from crescando.query.logical.given_rows import materialized
from crescando.query.logical.locks import Lock, lock_of, locking_queries
from crescando.query.logical.plan import Query
from crescando.query.logical.volatility import is_volatile
from crescando.roles.protocol.commits import require_writable
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength

if TYPE_CHECKING:
    from crescando.client.transactions.dispatcher import TransactionDispatcher
    from crescando.query.for_update.rows import LockInput


def plan_row_source(context: PlanContext, query: Query) -> SqlPlan:
    """Plan an uncorrelated query that may have locking clauses."""
    return LockingQuery(context, query) if locking_queries(query) else plan_part(context, query)


class LockingClauses:
    """The locking clauses of a query.

    One that cannot lock its rows is refused if it has NOWAIT or SKIP LOCKED, or its transaction takes locks.
    """

    def __init__(self, context: PlanContext, root: Query) -> None:
        self._context, self._root, self._queries = context, root, locking_queries(root)
        self.has_nested = any(each is not root for each in self._queries)
        self.locks: dict[Query, Lock] = {}
        """The operator of each query, if all can lock their rows."""
        try:
            self.locks = self._operators()
        except NotSupportedError:
            if any(each.lock and each.lock.wait for each in self._queries):
                raise
        for table in (each for lock in self.locks.values() for each in lock.tables):
            if table.schema.followed:
                require_writable(table.schema)

    def _operators(self) -> dict[Query, Lock]:
        return {each: lock_of(each) for each in self._queries}

    def can_lock(self, transaction: TransactionDispatcher) -> bool:
        """Return whether they take locks in a transaction, or raise if they would have to and cannot."""
        if transaction.mode.locks and not self.locks:
            self._operators()
        return transaction.mode.locks and bool(self.locks)

    def run_nested(self, run: StatementRun, params: Params, execute: Callable[[Query], Answer]) -> Answer:
        """Lock the rows of the subqueries, and pass the query on those rows to `execute`."""
        from crescando.client.transactions.dispatcher import TransactionDispatcher
        from crescando.query.for_update.correlated import CorrelatedLocks, is_correlated

        context, transaction = self._context, run.dispatcher
        assert isinstance(transaction, TransactionDispatcher)
        queries = evaluated_queries(self._root)
        common = used_tables(queries)
        # A WITH query must have the same rows for the subqueries and for the rest.
        shared = {each for each in common if count_uses(each, self._root) > 1 and not is_deterministic(each)}
        shared.update(filter(is_volatile, common))
        early = [each for each in queries[:-1] if each.lock or each in shared]
        with transaction.not_writing():
            copier = materialized(
                [each for each in early if not is_correlated(each)],
                lambda query: plan_row_source(context, query).uncut.run(run, params),
                [x.query for each in queries for x in each.subqueries if x.form == "EXISTS"],
            )
        return CorrelatedLocks(context, copier.query(self._root), run, params).run(execute)


class LockingQuery(SqlPlan):
    """A query with a locking clause at any depth. `query` is its plan without locks."""

    _source: LockInput | None = None
    _strength: LockStrength | None = None
    """The lock of a query that `start` may send."""

    def __init__(self, context: PlanContext, query: Query) -> None:
        from crescando.query.for_update.rows import LockInput

        super().__init__(context)
        self._context, self.query = context, plan_part(context, query).uncut
        # Calls with effects run once, whereas the rest is repeated until its rows are locked.
        self._calls = EffectSteps.of_outputs(query)
        query = self._calls.input if self._calls else query
        self._clauses = LockingClauses(context, query)
        lock = self._clauses.locks.get(query)
        if lock is None or not lock.tables or self._clauses.has_nested:
            return
        self._locking = query
        self._source, clause, limit = LockInput(context, lock), lock.tables[0].lock, query.pipeline.limit
        if not clause.wait and (limit is None or limit.offset is None):
            self._strength = clause.strength

    def start(self, dispatcher: Dispatcher, params: Params, needs_handle: bool) -> Any:
        """See `SqlPlan.start`. The caller may be a cursor, which must lock only the rows that it fetches."""
        if not (dispatcher.is_transaction and isinstance(self.query, TableQuery)):
            return None
        transaction = cast("TransactionDispatcher", dispatcher)
        if (handle := self._start_by_key(transaction, params)) is not None:
            return handle if needs_handle or (answer := handle._peek()) is PENDING else answer
        if (answer := self.lock_now(transaction, params, n_max=1)) is None or not needs_handle:
            return answer
        (done := Future[Any]()).set_result(answer)
        return StatementHandle(StatementRun(dispatcher, 0.0), done)

    def _start_by_key(self, transaction: TransactionDispatcher, params: Params) -> Any:
        """Return the handle of a query of one row by key, which is a single statement of the transaction."""
        if self._strength is None or not isinstance(self.query, TableQuery):
            return None
        request, finish = self.query.bind(params)
        flight: Any = transaction.read_locked(request, self._strength)
        return None if flight is None else ReadHandle(transaction.home, finish, flight)

    def lock_now(
        self,
        transaction: TransactionDispatcher,
        params: Params,
        *,
        n_max: int,
        written: TableSchema | None = None,
    ) -> Answer | None:
        """See `LockInput.lock_now`."""
        if self._source is None or self._calls or self.functions or not transaction.may_lock_now:
            return None
        return self._source.lock_now(transaction, self.values(params), n_max, written)

    def run(self, run: StatementRun, params: Params) -> Any:
        """Execute the query."""
        from crescando.client.transactions.dispatcher import TransactionDispatcher
        from crescando.query.for_update.rows import NOW_ROWS_MAX, LockedRows, LockInput

        context, transaction = self._context, run.dispatcher
        if not isinstance(transaction, TransactionDispatcher):
            if (
                transaction.home is transaction
                and transaction.locking.is_default
                and not transaction.is_read_only
            ):
                return self._run_alone(run, params)
            return self.query.run(run, params)
        transaction.check_writable()
        if not self._clauses.can_lock(transaction):
            with transaction.writing():
                return self.query.run(run, params)
        if run.fetches is None:
            if (handle := self._start_by_key(transaction, params)) is not None:
                return run.track(handle).result(run.left_s)
            if (locked := self.lock_now(transaction, params, n_max=NOW_ROWS_MAX)) is not None:
                return locked
        values = self.values(params)

        def outermost(query: Query) -> Any:
            if query.lock and (lock := lock_of(query)).tables:
                source = LockInput(context, lock)
                return LockedRows(source, run, values).run(transaction, *source.bounds(run, values))
            return plan_part(context, query).uncut.run(run, params)

        with nullcontext() if transaction.mode.is_read_committed else transaction.writing():
            if self._clauses.has_nested:
                run.fetches = None  # The subqueries lock all their rows.
                answer = self._clauses.run_nested(run, params, outermost)
            elif self._source is not None:
                answer = self._locked_rows(self._source, run, transaction, values)
            else:
                return self.query.run(run, params)
        return self._calls.completed(run, values, answer) if self._calls else answer

    def _run_alone(self, run: StatementRun, params: Params) -> Any:
        """Execute the query in a transaction of its own, so that it waits for or skips the locked rows."""
        from crescando.client.transactions.retry import retrying, statement_mode

        session = run.dispatcher

        def attempt(transaction: TransactionDispatcher) -> Any:
            try:
                run.dispatcher = transaction
                return self.run(run, params)
            finally:
                run.dispatcher = session

        return retrying(session, attempt, run.left_s, statement_mode(session))

    def _locked_rows(
        self, source: LockInput, run: StatementRun, transaction: TransactionDispatcher, values: ParamValues
    ) -> Answer:
        from crescando.query.for_update.cursor import Fetch
        from crescando.query.for_update.rows import LockedRows

        if (fetches := run.fetches) is not None and fetches.state is not None:
            return Fetch(self._whole_rows, run, values).run(fetches, None)
        offset, limit = source.bounds(run, values)
        if fetches is None or (limit is not None and limit <= fetches.n_wanted):
            return LockedRows(source, run, values).run(transaction, offset, limit)
        return Fetch(self._whole_rows, run, values).run(fetches, (offset, limit))

    @cached_property
    def _whole_rows(self) -> LockInput:
        """The input for a cursor, which must detect any change of a row."""
        from crescando.query.for_update.rows import LockInput

        return LockInput(self._context, lock_of(self._locking, may_repeat=False))

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the query."""
        return self.query.explain(run, params)
