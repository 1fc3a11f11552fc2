"""The entry points that run a statement, either in the calling thread or by returning a handle.

They take translated statements, from `postgres.executor` or from a server, and generated queries. The caller
sends a statement that is one operation. Any other statement that must not block goes to the scheduler of
shared joins or to a worker. `runner` has the parts that an `Executor` is composed of.
"""

from __future__ import annotations

from asyncio import _get_running_loop
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from crescando.client.execution.current_values import CurrentValues
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.params import detached
from crescando.client.execution.sql_types import Fetches
from crescando.client.futures.waiting import checked_timeout
from crescando.client.transactions.mode import Mode
from crescando.common.threads import cannot_wait
from crescando.compute.statement.row_errors import LargeResultError
from crescando.errors import StatementError
from crescando.expressions.binder.template import Params
from crescando.expressions.parameters import by_key
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import CommitHandle, PlannedFor, StatementHandle, StatementRun, verified
from crescando.query.runner.control import TransactionControl
from crescando.query.runner.execution import execute, write_many
from crescando.query.runner.plan_cache import (
    CACHED_LENGTH_MAX,
    LiftedPlan,
    PlanCache,
    keep_plan,
    may_be_stale,
    shared_of,
)
from crescando.query.runner.planner import plan_statement
from crescando.query.runner.queries import QueryStarter
from crescando.query.runner.queue import StatementQueue
from crescando.sql.bound import Bound, Source, parsed_from
from crescando.sql.clock import CLOCK
from crescando.sql.parser.control import Control
from crescando.sql.tree import WRITES
from crescando.sql.writing_with import WRITING_WITH

if TYPE_CHECKING:
    from crescando.client.transactions.dispatcher import TransactionDispatcher
    from crescando.query.description import Description
    from crescando.schema import DataType


class Executor:
    """Runs SQL statements through a dispatcher, and is its `SqlRunner`. It is thread-safe.

    `translating` returns the executor that translates a string for this one. `TransactionControl` describes
    `on_begin`.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        translating: Callable[[Executor], Any],
        on_begin: Callable[[Mode], object] | None = None,
    ) -> None:
        self._dispatcher, self._home, self._translating = dispatcher, dispatcher.home, translating
        self.plans = PlanCache(dispatcher)
        self.queue = StatementQueue(dispatcher)
        self.control = TransactionControl(dispatcher, self.queue, on_begin)
        self._queries = QueryStarter(dispatcher, self.plans, self.queue, self.control)

    @property
    def transaction(self) -> TransactionDispatcher | None:
        """The transaction that BEGIN has opened, until COMMIT or ROLLBACK."""
        return self.control.transaction

    @property
    def current_values(self) -> CurrentValues:
        """See `SqlRunner.current_values`."""
        return self._home.current_values

    @property
    def has_replica(self) -> bool:
        """See `SqlRunner.has_replica`."""
        return self._home.has_replica

    def catalog(self) -> Catalog:
        """Return the tables that the next statement would be planned for."""
        return self.control.dispatcher.catalog()

    def describe(self, text: Source, types: Sequence[DataType | None]) -> Description:
        """Describe a translation whose parameters have these types; see `Session.describe`."""
        from crescando.query.describe import describe, parameter_types
        from crescando.query.description import Description

        self._dispatcher.check_usable()
        parsed, catalog = parsed_from(text), self.catalog()
        parameters = parameter_types(parsed, types)
        with self._dispatcher.on_cached_catalog():
            if parsed.tree.key in (*WRITES, WRITING_WITH):
                # Planning may change the tree. It lacks the statement's clock, so it must not be cached.
                plan_statement(PlanContext(self._home, parsed_from(text), catalog))
            known = {key: kind for key, kind in enumerate(parameters) if kind}
            return Description(parameters, describe(parsed, catalog, known))

    def catch_up(self) -> None:
        """Wait for the queued statements, unless that would block an event loop or their own worker."""
        if (
            self.queue.queued
            and _get_running_loop() is None
            and not (cannot_wait() or self.queue.is_in_worker)
        ):
            self.queue.blocking(self.new_run(None), lambda: None)

    def close(self, timeout_s: float) -> None:
        """Wait for the workers, cancel what is left, and roll back the open transaction."""
        self.queue.close(timeout_s)
        if (transaction := self.control.transaction) is not None:
            transaction.rollback()

    # Statements that block.

    def new_run(self, timeout_s: float | None) -> StatementRun:
        """Begin a blocking statement."""
        return StatementRun(self.control.dispatcher, checked_timeout(timeout_s, self._dispatcher.timeout_s))

    def perform(self, run: StatementRun, text: Source, params: Params) -> Any:
        """Execute a statement in this thread, and return its result."""
        return self.plans.retrying(text, run, partial(execute, self.queue.reading, run, _copied(params)))

    def perform_many(self, run: StatementRun, text: Source, sets: Iterable[Params]) -> int:
        """Execute a write for several sets of parameters in this thread, within a transaction."""
        return int(self.plans.retrying(text, run, partial(write_many, run, list(map(_copied, sets)))))

    def run_generated(
        self, query: str, params: Params, timeout_s: float | None, *, may_stream: bool = False
    ) -> Any:
        """Execute a query in the store's grammar. `StatementRun` describes `may_stream`."""
        run = self.new_run(timeout_s)
        run.may_stream, run.is_blocking = may_stream, True
        return self.queue.blocking(run, partial(self.perform, run, query, params))

    # Statements that return a handle.

    def run_or_submit(
        self, text: Source, params: Any, planned_for: PlannedFor | None, may_stream: bool = False
    ) -> Any:
        """See `SqlRunner.run_or_submit`. The caller must not change `params` afterwards."""
        if type(text) is Bound and not self.queue.queued:
            dispatcher, kept, values = self.control.dispatcher, text.planned, params
            if kept is None and text.lifted is not None and not params:
                shared, values = text.lifted
                kept = shared.planned
            if (
                kept is not None
                and kept.catalog is dispatcher.catalog()
                and kept.planned_for is planned_for
                and kept.cache is dispatcher.statements
            ):
                plan = kept.plan.capped if may_stream and kept.plan.capped else kept.plan
                started = self._queries.start_directly(plan, values, text, params, planned_for, self.submit)
                try:
                    started = plan.run_or_submit(dispatcher, values) if started is None else started
                except LargeResultError:
                    return self._queries.open_stream(dispatcher, text, params, planned_for)
                except StatementError:
                    pass  # It had no effect. `submit` checks the catalog, and quotes the user's constants.
                if started is None:
                    return self.submit(text, params, planned_for, may_stream=may_stream)
                if plan.is_capped:
                    return self._queries.or_stream(started, text, params, planned_for)
                return started
        if isinstance(text, str):
            return self._translating(self).submit(text, params, planned_for)
        return self.submit(text, params, planned_for, may_skip_log=True, may_stream=may_stream)

    def submit(
        self,
        text: Source,
        params: Params,
        planned_for: PlannedFor | None = None,
        or_enqueue: bool = True,
        *,
        may_skip_log: bool = False,
        may_stream: bool = False,
    ) -> Any:
        """Start a statement and return its handle; see `Session.sql_nowait`.

        Without `or_enqueue`, return None instead of queuing it for the worker. A query that `may_skip_log`
        can also return its result. See also `StatementRun.may_stream`.
        """
        dispatcher = self.control.dispatcher
        if type(params) is not tuple:
            params = _copied(params)
        if not self.queue.queued and len(text) <= CACHED_LENGTH_MAX:
            catalog = verified(dispatcher.catalog(), planned_for)
            found = self.plans.lookup(text, catalog)
            try:
                plan = found if isinstance(found, SqlPlan) else self.plans.plan(found, catalog)
                if type(text) is Bound:
                    keep_plan(text, plan, catalog, planned_for, dispatcher)
                plan = plan.capped if may_stream and plan.capped else plan
                started = (
                    self._queries.start_directly(plan, params, text, params, planned_for, self.submit)
                    if may_skip_log
                    else None
                )
                if started is None and plan.is_immediate:
                    submit = plan.submit_atomic if dispatcher.atomic_statements else plan.submit
                    started = submit(dispatcher, params)
                if started is None and (started := plan.try_submit(dispatcher, params)) is None:
                    started = self._queries.start_if_free(dispatcher, text, params, plan, planned_for)
                if started is not None:
                    if plan.is_capped:
                        return self._queries.or_stream(started, text, params, planned_for)
                    return started
            except StatementError as error:
                if not may_be_stale(error):
                    raise
        if not or_enqueue:
            return None
        params = detached(params)

        def start(run: StatementRun) -> Any:
            run.may_stream = may_stream
            return self.plans.retrying(text, run, partial(self._start, text, params, run))

        return self.queue.defer(dispatcher, start, planned_for)

    def fetch(self, text: Source, params: Any, planned_for: PlannedFor | None, fetches: Fetches) -> Any:
        """See `SqlRunner.fetch`."""
        is_first = fetches.state is None and fetches.n_wanted > 0  # A query by key then needs no cursor.
        if is_first and (handle := self.submit(text, params, planned_for, or_enqueue=False)) is not None:
            return handle

        def start(run: StatementRun) -> Any:
            run.fetches = fetches
            return self.plans.retrying(text, run, partial(self._start, text, params, run))

        return self.queue.defer(self.control.dispatcher, start, planned_for)

    def start(self, run: StatementRun, text: Source, params: Params) -> Any:
        """In the worker, start a statement and return its handle, or its result if it must complete first."""
        return self.plans.retrying(text, run, partial(self._start, text, _copied(params), run))

    def _start(self, text: Source, params: Params, run: StatementRun, plan: SqlPlan) -> Any:
        """Hold the queue only until later statements are certain to see this one's changes."""
        run.check()
        if run.may_stream and plan.capped is not None:
            return execute(self.queue.reading, run, params, plan)
        submit = plan.submit_atomic if run.is_atomic else plan.submit
        if plan.is_immediate and (handle := submit(run.dispatcher, params)) is not None:
            return run.track(handle)
        if plan.is_write or run.dispatcher.home is not run.dispatcher:
            return execute(self.queue.reading, run, params, plan)
        return run.track(self._queries.start(run.dispatcher, text, params, plan, run.planned_for))

    def anticipate(self, statements: Iterable[tuple[Source, Any, PlannedFor | None]]) -> int:
        """See `SqlRunner.anticipate`."""
        from crescando.client.transactions.buffer.anticipation import Announced
        from crescando.query.writes.base import WritePlan

        if (transaction := self.control.transaction) is None or self.queue.queued:
            return 0
        announced = []
        with suppress(StatementError):  # The statement reports it in its turn.
            for text, params, planned_for in statements:
                catalog = verified(transaction.catalog(), planned_for)
                found = self.plans.lookup(text, catalog)
                plan = found if isinstance(found, SqlPlan) else self.plans.plan(found, catalog)
                values = plan.literals if isinstance(plan, LiftedPlan) else params
                plan = shared_of(plan)
                if not (isinstance(plan, WritePlan) and plan.is_immediate) or plan.functions:
                    break
                request = CLOCK.get().started().run(plan.request, values)  # A default can read its start.
                announced.append(Announced(request, plan, values))
        transaction.anticipate(announced)
        return len(announced)

    # The transaction control of `SqlRunner`.

    def begin(self, level: str | None, is_read_only: bool = False) -> None:
        """See `SqlRunner.begin`."""
        self.control.begin(level, is_read_only)

    def commit(self) -> StatementHandle | CommitHandle:
        """See `SqlRunner.commit`."""
        return self.control.commit()

    def submit_control(self, control: Control, params: Params) -> StatementHandle | CommitHandle:
        """See `SqlRunner.submit_control`."""
        return self.control.submit(control, params)

    def export_snapshot(self) -> Any:
        """See `SqlRunner.export_snapshot`."""
        return None if (transaction := self.control.transaction) is None else transaction.snapshot

    def import_snapshot(self, exported: Any) -> bool:
        """See `SqlRunner.import_snapshot`."""
        return self.control.import_snapshot(exported)


def _copied(params: Any) -> Params:
    """Copy parameters, since a worker or a second attempt reads them after the call has returned."""
    if params is None or type(params) in (tuple, list):
        return tuple(params or ())
    return dict(params) if type(params) is dict else by_key(params)
