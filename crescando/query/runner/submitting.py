"""The driver that returns a handle. It never blocks, so an event loop can call it.

The caller's thread sends a statement that is one operation. Any other query outside a transaction goes to the
scheduler of shared joins or to a pool of workers. The rest joins the queue, as does every statement while
that is not empty.

The handle of the last step is the statement's. If another step may follow, a `SuspendedHandle` wraps it.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from crescando.client.execution.direct import DirectScan
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import _Handle
from crescando.client.execution.params import copied, detached
from crescando.client.execution.sql_types import Fetches
from crescando.client.futures.workers import WorkerPool
from crescando.client.memory.guard import ClientGuard
from crescando.common.lazy import lazy_import
from crescando.compute.statement.row_errors import LargeResultError
from crescando.engine.budget import INLINE
from crescando.errors import QueryMemoryError, StatementError
from crescando.expressions.binder.template import Params
from crescando.query.execute.direct import DECLINED, ScanHandle
from crescando.query.execute.plans import SqlPlan
from crescando.query.execute.running import PlannedFor, StatementHandle, StatementRun, verified
from crescando.query.execute.steps import TOO_LARGE, Execute, Finish, PlanSteps, Stream, steps_of
from crescando.query.runner.blocking import execute, read_large
from crescando.query.runner.plan_cache import CACHED_LENGTH_MAX, PlanCache, keep_plan, may_be_stale, shared_of
from crescando.query.runner.queue import StatementQueue
from crescando.sql.bound import Bound, Source
from crescando.sql.clock import CLOCK, carried
from crescando.sql.routines import is_urgent

if TYPE_CHECKING:
    from crescando.query.runner.suspended import SuspendedHandle
else:
    lazy_import(globals(), "crescando.query.runner.suspended", "SuspendedHandle")


class Submission(Struct):
    """A statement, and what its caller accepts. The caller must not change `params` afterwards.

    Attributes
    ----------
    may_skip_log : bool
        Whether a query may read the only replica, and then return its result instead of a handle.
    may_stream : bool
        See `StatementRun.may_stream`.
    is_kept : bool
        Whether its plan comes from `keep_plan`. Any statement may then return its result. A worker cannot
        use that plan, whose parameters may be the statement's literals.
    """

    dispatcher: Dispatcher
    text: Source
    params: Params
    planned_for: PlannedFor | None
    may_skip_log: bool = False
    may_stream: bool = False
    is_kept: bool = False


class Submitter:
    """Starts the statements of one executor."""

    def __init__(self, dispatcher: Dispatcher, plans: PlanCache, queue: StatementQueue) -> None:
        self._dispatcher, self._home = dispatcher, dispatcher.home
        self._plans, self._queue, self._workers = plans, queue, queue.workers

    def submit(self, statement: Submission) -> Any:
        """Start a statement or queue it, and return its handle."""
        started = self.start(statement)
        return self.enqueue(statement) if started is None else started

    def resubmit(self, statement: Submission) -> Any:
        """Submit a statement whose earlier steps had no effect, on the current catalog and with the log."""
        statement.params, statement.may_skip_log, statement.is_kept = copied(statement.params), False, False
        return self.submit(statement)

    def start(self, statement: Submission) -> Any:
        """Start a statement and return its handle, or return None if it needs the queue."""
        dispatcher, text = statement.dispatcher, statement.text
        if self._queue.queued or len(text) > CACHED_LENGTH_MAX:
            return None
        catalog = verified(dispatcher.catalog(), statement.planned_for)
        found = self._plans.lookup(text, catalog)
        try:
            plan = found if isinstance(found, SqlPlan) else self._plans.plan(found, catalog)
            if type(text) is Bound:
                keep_plan(text, plan, catalog, statement.planned_for, dispatcher)
            return self.advance(statement, plan, statement.params)
        except StatementError as error:
            if not may_be_stale(error):
                raise
        return None  # Only a worker can wait for the current catalog, which decides whether the error stands.

    def advance(
        self,
        statement: Submission,
        plan: SqlPlan,
        values: Any,
        steps: PlanSteps | None = None,
        outcome: Any = None,
    ) -> Any:
        """Take the steps of a plan until one must be waited for, and return what `start` does.

        After such a wait, the handle calls this again with the `steps` and the `outcome` of that one.
        """
        has_waited = steps is not None
        if steps is None:
            may_skip_log = statement.may_skip_log and self._home.party is not None
            steps = steps_of(
                plan, statement.dispatcher, values, may_skip_log=may_skip_log, may_cap=statement.may_stream
            )
        while True:
            try:
                step = steps.throw(LargeResultError()) if outcome is TOO_LARGE else steps.send(outcome)
            except StopIteration as stop:
                return stop.value
            may_continue = True
            try:
                match step:
                    case Execute() if has_waited:  # The catalog may have changed since.
                        outcome, may_continue = self.resubmit(statement), False
                    case Execute():
                        outcome, may_continue = self._execute(statement, step), step.plan.is_capped
                    case DirectScan():
                        outcome = step._value if step._is_done else ScanHandle(self._home, step)
                    case Finish():
                        outcome = self._finish(statement, step)
                    case Stream():
                        outcome, may_continue = self._open_stream(statement), False
            except LargeResultError:
                outcome = TOO_LARGE
            if may_continue and isinstance(outcome, _Handle):
                resume = partial(CLOCK.get().run, self.advance, statement, plan, values, steps)
                return SuspendedHandle(
                    self._home, outcome, plan.functions.bound_to(resume) if plan.functions else resume
                )

    # The steps. Each returns its result or a handle.

    def _execute(self, statement: Submission, step: Execute) -> Any:
        """Return None if the statement needs the queue."""
        dispatcher, plan = statement.dispatcher, step.plan
        started = plan.start(dispatcher, step.params, not statement.is_kept)
        if started is not None or statement.is_kept:
            return started
        # In a transaction, a query must not see the writes that follow it.
        if not plan.is_write and dispatcher.home is dispatcher:
            return self._start_query(dispatcher, statement, plan)
        if plan.is_shared_join and dispatcher.may_bypass():
            handle = self._start_query(dispatcher.home, statement, plan)
            # The commit would take the error of the cap for the statement's.
            return handle if plan.is_capped else dispatcher.track(handle)
        return None

    def _finish(self, statement: Submission, step: Finish) -> Any:
        """Return None if the query needs the log."""
        try:
            if (answer := INLINE.attempt(step.direct.answer, step.outcomes, None)) is not None:
                return answer
        except QueryMemoryError:
            raise
        except DECLINED:
            return None
        return self._in_pool(self._workers.waiters, self._dispatcher, statement, step.run)

    def _open_stream(self, statement: Submission) -> StatementHandle:
        def read(run: StatementRun) -> Any:
            run.may_stream = True
            return self._plans.retrying(
                statement.text, run, lambda plan: plan.functions.run(read_large, run, statement.params, plan)
            )

        return self._in_pool(self._workers.waiters, statement.dispatcher, statement, read)

    # Queries that run outside the queue.

    def _start_query(self, dispatcher: Dispatcher, statement: Submission, plan: SqlPlan) -> Any:
        """Pass a query to the scheduler of shared joins or to a worker, and return its handle."""
        params = detached(statement.params)
        read = carried(partial(self._read, dispatcher, statement, params, plan))
        join = plan.join_statement(params)
        return self._queue.joins.submit(dispatcher, join, read) if join else read()

    def _read(
        self, dispatcher: Dispatcher, statement: Submission, params: Params, plan: SqlPlan
    ) -> StatementHandle:
        if is_urgent(params, statement.planned_for):
            pool = WorkerPool(1, "crescando-sql-urgent", is_daemon=True)
        elif shared_of(plan).has_only_fragments:
            pool = self._workers.waiters
        else:
            pool = self._workers.readers

        def read(run: StatementRun) -> Any:
            run.may_join = not plan.is_shared_join
            return self._plans.retrying(statement.text, run, lambda current: current.run(run, params), plan)

        return self._in_pool(pool, dispatcher, statement, read)

    def _in_pool(
        self,
        pool: WorkerPool,
        dispatcher: Dispatcher,
        statement: Submission,
        read: Callable[[StatementRun], Any],
    ) -> StatementHandle:
        def guarded(run: StatementRun) -> Any:
            if pool is self._workers.waiters:
                run.duckdb_workers = self._workers.readers
            return ClientGuard(run.check_query).run(read, run)

        return self._queue.defer(dispatcher, guarded, statement.planned_for, pool)

    # The queue.

    def enqueue(self, statement: Submission, fetches: Fetches | None = None) -> StatementHandle:
        """Have the worker start a statement after the queued ones."""
        statement.params = detached(statement.params)

        def start(run: StatementRun) -> Any:
            run.may_stream, run.fetches = statement.may_stream, fetches
            return self.start_queued(run, statement)

        return self._queue.defer(statement.dispatcher, start, statement.planned_for)

    def start_queued(self, run: StatementRun, statement: Submission) -> Any:
        """In the worker, start a statement and return its handle, or its result if it must complete first.

        It holds the queue only until later statements are certain to see its changes.
        """

        def start(plan: SqlPlan) -> Any:
            run.check()
            dispatcher, params = run.dispatcher, statement.params
            if run.may_stream and plan.capped is not None:
                return execute(self._queue.reading, run, params, plan)
            if plan.is_immediate and (handle := plan.start(dispatcher, params, True)) is not None:
                return run.track(handle)
            if plan.is_write or dispatcher.home is not dispatcher:
                return execute(self._queue.reading, run, params, plan)
            return run.track(self._start_query(dispatcher, statement, plan))

        return self._plans.retrying(statement.text, run, start)
