"""The entry points that run a statement, either in the calling thread or by returning a handle.

They take translated statements, from `postgres.executor` or from a server, and generated queries. Either way,
a statement takes the steps in `execute.steps`. `runner` has the parts that an `Executor` is composed of.
"""

from asyncio import _get_running_loop
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from crescando.client.execution.current_values import CurrentValues
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.params import copied
from crescando.client.execution.sql_types import Fetches
from crescando.client.futures.waiting import checked_timeout
from crescando.common.threads import cannot_wait
from crescando.errors import StatementError
from crescando.expressions.binder.template import Params
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import CommitHandle, PlannedFor, StatementHandle, StatementRun, verified
from crescando.query.runner.blocking import execute, write_many
from crescando.query.runner.control import TransactionControl
from crescando.query.runner.plan_cache import LiftedPlan, PlanCache, shared_of
from crescando.query.runner.planner import plan_statement
from crescando.query.runner.queue import StatementQueue
from crescando.query.runner.submitting import Submission, Submitter
from crescando.sql.bound import Bound, Source, parsed_from
from crescando.sql.clock import CLOCK
from crescando.sql.parser.control import Control
from crescando.sql.tree import WRITES
from crescando.sql.writing_with import WRITING_WITH

if TYPE_CHECKING:
    from crescando.client.transactions.mode import Mode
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
        self.submitter = Submitter(dispatcher, self.plans, self.queue)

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
        return self.plans.retrying(text, run, partial(execute, self.queue.reading, run, copied(params)))

    def perform_many(self, run: StatementRun, text: Source, sets: Iterable[Params]) -> int:
        """Execute a write for several sets of parameters in this thread, within a transaction."""
        return int(self.plans.retrying(text, run, partial(write_many, run, list(map(copied, sets)))))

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
        dispatcher = self.control.dispatcher
        statement = Submission(
            dispatcher, text, params, planned_for, may_skip_log=True, may_stream=may_stream
        )
        if type(text) is Bound and not self.queue.queued:
            kept, values = text.planned, params
            if kept is None and text.lifted is not None and not params:
                shared, values = text.lifted
                kept = shared.planned
            if (
                kept is not None
                and kept.catalog is dispatcher.catalog()
                and kept.planned_for is planned_for
                and kept.cache is dispatcher.statements
            ):
                plan, started = kept.plan, None
                # Only the home of a session that runs one statement at a time has a party.
                is_lookup = plan.was_direct and dispatcher.party is not None
                try:
                    if is_lookup and type(values) in (tuple, list):
                        started = plan.answer_now(dispatcher, tuple(values))
                    if started is None:
                        statement.is_kept = True
                        started = self.submitter.advance(statement, plan, values)
                except StatementError:
                    pass  # It had no effect. The next attempt quotes the user's constants.
                return self.submitter.resubmit(statement) if started is None else started
        if isinstance(text, str):
            return self._translating(self).submit(text, params, planned_for)
        statement.params = copied(params)
        return self.submitter.submit(statement)

    def fetch(self, text: Source, params: Any, planned_for: PlannedFor | None, fetches: Fetches) -> Any:
        """See `SqlRunner.fetch`."""
        statement = Submission(self.control.dispatcher, text, copied(params), planned_for)
        is_first = fetches.state is None and fetches.n_wanted > 0  # A query by key then needs no cursor.
        handle = self.submitter.start(statement) if is_first else None
        return self.submitter.enqueue(statement, fetches) if handle is None else handle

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
