"""Starts a query outside the queue: as a scan that skips the log, as a shared join, or in a worker."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.params import detached
from crescando.client.futures.workers import WorkerPool
from crescando.client.memory.guard import ClientGuard
from crescando.engine.budget import INLINE
from crescando.errors import QueryMemoryError
from crescando.expressions.binder.template import Params
from crescando.query.execute.direct import DECLINED, DirectHandle, begin_directly
from crescando.query.execute.first_page import FirstPageHandle
from crescando.query.execute.plans import DirectReads, SqlPlan
from crescando.query.execute.running import PlannedFor, StatementHandle, StatementRun
from crescando.query.runner.control import TransactionControl
from crescando.query.runner.execution import reader_for
from crescando.query.runner.plan_cache import LiftedPlan, PlanCache, shared_of
from crescando.query.runner.planner import is_cut, is_shared_join
from crescando.query.runner.queue import StatementQueue
from crescando.roles.protocol.requests import ReadOutcome
from crescando.sql.bound import Source
from crescando.sql.clock import CLOCK, carried
from crescando.sql.routines import is_urgent

if TYPE_CHECKING:
    pass


type Submit = Callable[..., Any]
"""`Executor.submit`. It is passed with each query, since keeping it would form a reference cycle."""


class QueryStarter:
    """Starts the queries of one executor that need not wait in its queue. No method blocks."""

    def __init__(
        self, dispatcher: Dispatcher, plans: PlanCache, queue: StatementQueue, control: TransactionControl
    ) -> None:
        self._dispatcher, self._home = dispatcher, dispatcher.home
        self._plans, self._queue, self._control = plans, queue, control
        self._workers = queue.workers

    def start_directly(
        self,
        plan: SqlPlan,
        values: Any,
        text: Source,
        params: Params,
        planned_for: PlannedFor | None,
        submit: Submit,
    ) -> Any:
        """Return the result or the handle of a query that skips the log, or None if it cannot.

        `submit` starts the query again if storage declines a scan that has begun.
        """
        if not plan.may_scan or self._home.party is None:
            return None
        if (
            begun := begin_directly(plan, dispatcher := reader_for(self._control.dispatcher), values)
        ) is None:
            return None
        direct, scan = begun
        if not scan._is_done:
            resume = partial(
                CLOCK.get().run, self._resume, submit, direct, text, params, planned_for, plan.is_capped
            )
            return DirectHandle(
                dispatcher, scan, plan.functions.bound_to(resume) if plan.functions else resume
            )
        if scan._value is None:
            return None
        return self._resume(submit, direct, text, params, planned_for, plan.is_capped, scan._value)

    def _resume(
        self,
        submit: Submit,
        direct: DirectReads,
        text: Source,
        params: Params,
        planned_for: PlannedFor | None,
        may_stream: bool,
        outcomes: Sequence[ReadOutcome] | None,
    ) -> Any:
        """After the scan of a query, return its result or a handle, without blocking."""
        try:
            answer = None if outcomes is None else INLINE.attempt(direct.answer, outcomes, None)
        except QueryMemoryError:
            raise
        except DECLINED:
            outcomes = None
        if outcomes is None:
            return submit(text, params, planned_for, may_stream=may_stream)
        if answer is not None:
            return answer

        def complete(run: StatementRun) -> Any:
            try:
                return direct.answer(outcomes, run)
            except QueryMemoryError:
                raise
            except DECLINED:
                pass
            return self._plans.retrying(text, run, lambda plan: plan.run(run, params))

        def finish(run: StatementRun) -> Any:
            run.duckdb_workers = self._workers.readers
            return ClientGuard(run.check_query).run(complete, run)

        return self._queue.defer(self._dispatcher, finish, planned_for, self._workers.waiters)

    def start_if_free(
        self,
        dispatcher: Dispatcher,
        text: Source,
        params: Params,
        plan: SqlPlan,
        planned_for: PlannedFor | None,
    ) -> Any:
        """Start a query that need not wait in the queue; return None for any other statement."""
        # In a transaction, a query must not see the writes that follow it.
        if not plan.is_write and dispatcher.home is dispatcher:
            return self.start(dispatcher, text, detached(params), plan, planned_for)
        if is_shared_join(shared_of(plan)) and dispatcher.may_bypass():
            handle = self.start(dispatcher.home, text, detached(params), plan, planned_for)
            # The commit would take the error of the cap for the statement's.
            return handle if plan.is_capped else dispatcher.track(handle)
        return None

    def start(
        self,
        dispatcher: Dispatcher,
        text: Source,
        params: Params,
        plan: SqlPlan,
        planned_for: PlannedFor | None,
    ) -> Any:
        """Pass a query to the scheduler of shared joins or to a worker, and return its handle."""
        read = carried(partial(self._read, dispatcher, text, params, plan, planned_for))
        if isinstance(plan, LiftedPlan) and not params:
            params, plan = plan.literals, plan.shared
        statement = plan.statement(params) if is_shared_join(plan) else None
        return self._queue.joins.submit(dispatcher, statement, read) if statement else read()

    def _read(
        self,
        dispatcher: Dispatcher,
        text: Source,
        params: Params,
        plan: SqlPlan,
        planned_for: PlannedFor | None,
    ) -> StatementHandle:
        workers, cut = self._workers, shared_of(plan)
        if is_urgent(params, planned_for):
            pool = WorkerPool(1, "crescando-sql-urgent", is_daemon=True)
        elif is_cut(cut) and cut.has_only_fragments:
            pool = workers.waiters
        else:
            pool = workers.readers

        def read(run: StatementRun) -> Any:
            run.may_join = not is_shared_join(cut)
            if pool is workers.waiters:
                run.duckdb_workers = workers.readers
            guard = ClientGuard(run.check_query)
            return guard.run(self._plans.retrying, text, run, lambda current: current.run(run, params), plan)

        return self._queue.defer(dispatcher, read, planned_for, pool)

    def or_stream(self, started: Any, text: Source, params: Params, planned_for: PlannedFor | None) -> Any:
        """Return the result of a capped query, or a handle that opens a stream if it exceeds the cap."""
        if type(started) is Answer:
            return started
        open_stream = carried(partial(self.open_stream, self._control.dispatcher, text, params, planned_for))
        return FirstPageHandle(self._home, started, open_stream)

    def open_stream(
        self, dispatcher: Dispatcher, text: Source, params: Params, planned_for: PlannedFor | None
    ) -> StatementHandle:
        """Have a worker open the stream of a query that has exceeded its cap."""

        def work(run: StatementRun) -> Any:
            run.duckdb_workers, run.may_stream = self._workers.readers, True
            guard = ClientGuard(run.check_query)
            return guard.run(
                self._plans.retrying,
                text,
                run,
                lambda plan: plan.functions.run(plan.stream_large, run, params),
            )

        return self._queue.defer(dispatcher, work, planned_for, self._workers.waiters)
