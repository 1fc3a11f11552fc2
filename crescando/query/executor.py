"""Runs the statements of one dispatcher: the plan cache, retries after schema changes, and worker threads.

It takes translated statements, from `postgres.executor` or from a server, and generated queries.
A statement that is one operation is sent by the caller. For ``sql_nowait``, shared joins go to a scheduler,
and any other statement runs in a worker. Those that write, or need a fresh catalog, share one queue, and
later statements join it until it is empty, so that a session reads its own writes.
Between BEGIN and its end, statements go to the transaction's
dispatcher. A dispatcher belongs to a transaction if it is not its own `home`.
"""

from __future__ import annotations

from asyncio import _get_running_loop
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from itertools import count
from typing import TYPE_CHECKING, Any, NoReturn, TypeGuard

import msgspec

from crescando.catalog.source_refusals import require_faithful
from crescando.catalog.sources import gap_warnings
from crescando.client.data.answer import Answer
from crescando.client.execution.current_values import CurrentValues
from crescando.client.execution.dispatcher import RESENDS_MAX, Catalog, Dispatcher
from crescando.client.execution.locks import UNLOCK_TIMEOUT_S
from crescando.client.execution.outages import confirming
from crescando.client.execution.params import detached
from crescando.client.execution.sql_types import Fetches, JustFetched
from crescando.client.futures.procedures import run_procedure
from crescando.client.futures.promise import Waitable
from crescando.client.futures.waiting import TIMEOUT_S_MAX, Steps, block_all, checked_timeout, wait, within
from crescando.client.futures.workers import WorkerPool
from crescando.client.locks.deadlocks import RUNNING, with_statement
from crescando.client.memory.guard import ClientGuard
from crescando.client.transactions.mode import Mode
from crescando.client.transactions.retry import finish, retrying
from crescando.common.signals import ends_work, refuse_blocking
from crescando.common.threads import CANNOT_WAIT, Future, cannot_wait
from crescando.compute.functions import plugins
from crescando.compute.statement.row_errors import LargeResultError
from crescando.engine.budget import INLINE
from crescando.errors import (
    ClosedError,
    DeadlineError,
    NotSupportedError,
    PredicateError,
    QueryMemoryError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    StatementError,
    TableChangedError,
)
from crescando.expressions.binder.normalize import KEY_LENGTH_MAX
from crescando.expressions.binder.template import Params
from crescando.expressions.parameters import by_key
from crescando.query.bind.binder import QueryBinder
from crescando.query.bind.translate import UNKNOWN_SCHEMA
from crescando.query.cut import plan_select
from crescando.query.execute.direct import DECLINED, DirectHandle, begin_directly, wait_for
from crescando.query.execute.first_page import FirstPageHandle
from crescando.query.execute.joins.scheduler import JoinScheduler
from crescando.query.execute.plans import DirectReads, PlanContext, RequestPlan, SqlPlan
from crescando.query.execute.running import (
    COMPLETED,
    CommitHandle,
    PlannedFor,
    StatementHandle,
    StatementRun,
    verified,
)
from crescando.query.explain import Explain
from crescando.query.locks.query import LockingQuery
from crescando.query.set_constraints import set_constraints
from crescando.roles.protocol.requests import ReadInterruptedError, ReadOutcome
from crescando.sql.bound import Bound, Source, parsed_from
from crescando.sql.clock import CLOCK, carried
from crescando.sql.parser.control import Control
from crescando.sql.recent import Probation
from crescando.sql.routines import is_urgent
from crescando.sql.tree import DEFINITIONS, WRITES, Parsed
from crescando.sql.writing_with import WRITING_WITH

if TYPE_CHECKING:
    from crescando.client.execution.answer_stream import AnswerStream
    from crescando.client.transactions.dispatcher import TransactionDispatcher
    from crescando.query.cut.plan import CutPlan
    from crescando.query.cut.shared_join import SharedJoin
    from crescando.query.description import Description
    from crescando.schema import DataType

CACHED_LENGTH_MAX = 1 << 15
"""Characters above which a statement is neither cached nor parsed by the caller of ``sql_nowait``."""

READERS = 8
"""Queries of a session and its subsessions that may copy tables or run in DuckDB at a time."""

WAITERS = 256
"""Further queries that run in workers at a time, which mostly wait for their fragments."""


class QueryWorkers:
    """What runs the queries of a session and its subsessions that are more than one read."""

    def __init__(self) -> None:
        self.readers = WorkerPool(READERS, "crescando-sql-read", is_daemon=True)
        self.waiters = WorkerPool(WAITERS, "crescando-sql-wait", is_daemon=True)


def plan_statement(context: PlanContext) -> SqlPlan:
    """Plan any statement but the EXPLAIN before it."""
    return plugins.definitions().run(_plan_by_kind, context)


def _plan_by_kind(context: PlanContext) -> SqlPlan:
    tree = context.parsed.tree
    if tree.key in DEFINITIONS:
        from crescando.query.ddl.statements import plan_ddl

        return plan_ddl(context)
    if tree.key in WRITES:
        from crescando.query.writes.planner import plan_write

        return plan_write(context)
    if tree.key == WRITING_WITH:
        from crescando.query.writes.writing_with import WritingWith

        return WritingWith(context, plan_statement)
    context.parsed.own_tree()
    binder = QueryBinder(context.parsed, context.catalog)
    query = binder.plan(tree)
    plan = (
        LockingQuery(context, query) if binder.has_locks else plan_select(context, query, is_statement=True)
    )
    # A translation has its own checks and warnings.
    if not binder.may_have_gaps or context.parsed.source is not None or context.parsed.is_explain:
        return plan
    for each in binder.may_have_gaps:
        require_faithful(context.catalog, each)
    warnings = gap_warnings(context.catalog, binder.may_have_gaps)
    from crescando.query.execute.warned import WarnedQuery

    return WarnedQuery(context, plan, warnings) if warnings else plan


def _is_cut(plan: SqlPlan) -> TypeGuard[CutPlan]:
    return plan.is_cut


def _is_shared_join(plan: SqlPlan) -> TypeGuard[SharedJoin]:
    return plan.is_shared_join


def _is_transaction(dispatcher: Dispatcher) -> TypeGuard[TransactionDispatcher]:
    return dispatcher.is_transaction


def _reader_for(dispatcher: Dispatcher) -> Dispatcher:
    """Return the session instead of its transaction, if a query can skip the log there."""
    return dispatcher.home if dispatcher.home.reads_replica and dispatcher.may_bypass() else dispatcher


def _take_snapshot(run: StatementRun) -> None:
    """Let a transaction's first statement take its snapshot, even if it reads no stored table."""
    if (begun := run.dispatcher.begin_query()) is not None:
        wait(begun.outcome_steps(), run.left_s, what="the statement", flush=run.dispatcher.backend.flush)


@dataclass(slots=True)
class _SharedEntry:
    """The cache entry of statements that differ only in their lifted literals."""

    catalog: Catalog
    plan: SqlPlan | None = None
    functions: plugins.Definitions = field(default_factory=plugins.Definitions)
    is_planned: bool = False
    recent: deque[int] = field(default_factory=lambda: deque(maxlen=32))
    """Hashes of the latest statements, to recognize one that repeats."""


class _LiftedPlan(SqlPlan):
    """A shared plan with the literals of one statement as its parameters."""

    has_recurred = False
    has_run = True

    def __init__(self, plan: SqlPlan, text: Bound, literals: tuple[Any, ...], catalog: Catalog) -> None:
        self.catalog, self.keys, self.is_write = catalog, (), plan.is_write
        self.is_immediate, self.may_scan = plan.is_immediate, plan.may_scan
        self.shared, self._text, self.literals = plan, text, literals
        self.functions, self.is_capped = plan.functions, plan.is_capped
        if plan.capped is not None:
            self.capped = _LiftedPlan(plan.capped, text, literals, catalog)

    def as_written(self, dispatcher: Dispatcher) -> SqlPlan:
        context = PlanContext(dispatcher.home, parsed_from(self._text), self.catalog)
        plan = plan_statement(context)
        return plan.capped if self.is_capped and plan.capped else plan

    def open_stream(self, run: StatementRun, params: Any) -> AnswerStream | None:
        try:
            return self.shared.open_stream(run, self.literals)
        except TableChangedError:
            raise
        except StatementError:  # The capped attempt has run as written too.
            return self.as_written(run.dispatcher).open_stream(run, params)

    def submit(self, dispatcher: Dispatcher, params: Any) -> Any:
        if not params:
            with suppress(StatementError):  # The error must quote the user's statement and constants.
                return self.shared.submit(dispatcher, self.literals)
        return self.as_written(dispatcher).submit(dispatcher, params)

    def submit_atomic(self, dispatcher: Dispatcher, params: Any) -> Any:
        if not params:
            with suppress(StatementError):
                return self.shared.submit_atomic(dispatcher, self.literals)
        return self.as_written(dispatcher).submit_atomic(dispatcher, params)

    def try_submit(self, dispatcher: Dispatcher, params: Any) -> Any:
        with suppress(StatementError):
            return None if params else self.shared.try_submit(dispatcher, self.literals)
        return None

    def direct_reads(self, dispatcher: Dispatcher, params: Any) -> DirectReads | None:
        return None if params else self.shared.direct_reads(dispatcher, self.literals)

    def run(self, run: StatementRun, params: Any) -> Any:
        if self.is_immediate and not (run.is_atomic and self.is_write):
            return super().run(run, params)
        if not params:
            with suppress(StatementError):
                return self.shared.run(run, self.literals)
        return self.as_written(run.dispatcher).run(run, params)


def _shared(plan: SqlPlan) -> SqlPlan:
    return plan.shared if isinstance(plan, _LiftedPlan) else plan


class _KeptPlan(msgspec.Struct):
    """The plan of a `Bound` statement, with everything that its lookup and verification depended on."""

    plan: SqlPlan
    catalog: Catalog
    planned_for: PlannedFor | None
    cache: object


def _keep_plan(
    text: Bound, plan: SqlPlan, catalog: Catalog, planned_for: PlannedFor | None, dispatcher: Dispatcher
) -> None:
    """Let the next execution of a statement, or of one with other literals, skip the lookup of its plan."""
    if plan.functions:  # Only the statement cache notices their replacement, and releases them.
        return
    if isinstance(plan, _LiftedPlan) and text.lifted is not None:
        if not plan.has_recurred:  # A kept plan and its statement form a reference cycle.
            return
        text.planned, text, plan = None, text.lifted[0], plan.shared
    elif not (plan.keys or len(text) <= KEY_LENGTH_MAX):
        return
    elif plan.may_scan and not (plan.is_immediate or plan.has_run):
        plan.has_run = True
        return
    if plan.is_immediate or plan.may_scan or isinstance(plan, LockingQuery):
        text.planned = _KeptPlan(plan, catalog, planned_for, dispatcher.statements)


_Pending = dict[Waitable, "StatementRun | TransactionDispatcher"]
"""Unfinished statements, each with the object that cancels it."""


class Executor:
    """Runs SQL statements through a dispatcher. It is thread-safe.

    `translating` returns the executor that translates a string for this one. `on_begin` opens the
    transaction of a BEGIN statement, in this executor or another.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        translating: Callable[[Executor], Any],
        on_begin: Callable[[Mode], object] | None = None,
    ) -> None:
        self._translating, self._on_begin = translating, on_begin
        self._dispatcher, self._home = dispatcher, dispatcher.home
        self._transaction: TransactionDispatcher | None = None
        self.dispatcher = dispatcher
        """The dispatcher of the next statement."""
        self._queued: _Pending = {}
        self._reading: _Pending = {}
        self._commits: set[Waitable] = set()
        """The commits that have been sent without a worker, and the work that it must `follow`."""
        # The interpreter waits for a session's pending writes, but not for queries or uncommitted work.
        self._queue = WorkerPool(1, "crescando-sql", is_daemon=dispatcher.home is not dispatcher)
        shared = dispatcher.root.shared
        workers: QueryWorkers = shared.get("sql") or shared.setdefault("sql", QueryWorkers())
        self._workers, self._joins = workers, JoinScheduler.of(dispatcher)
        self._probation: Probation = shared.get(Probation) or shared.setdefault(Probation, Probation())
        self._is_closed = False

    @property
    def transaction(self) -> TransactionDispatcher | None:
        """The transaction that BEGIN has opened, until COMMIT or ROLLBACK."""
        return self._transaction

    @property
    def current_values(self) -> CurrentValues:
        """See `SqlRunner.current_values`."""
        return self._home.current_values

    @property
    def has_replica(self) -> bool:
        """See `SqlRunner.has_replica`."""
        return self._home.has_replica

    @property
    def is_idle(self) -> bool:
        """Whether no statement is queued for the worker."""
        return not self._queued

    def run_generated(
        self, query: str, params: Params, timeout_s: float | None, *, may_stream: bool = False
    ) -> Any:
        """Execute a query in the store's grammar. `StatementRun` describes `may_stream`."""
        run = self.new_run(timeout_s)
        run.may_stream, run.is_blocking = may_stream, True
        return self.blocking(run, partial(self.perform, run, query, params))

    def run_control(self, control: Control, params: Params, timeout_s: float | None) -> Any:
        """Execute a statement that controls a transaction."""
        run = StatementRun(self._dispatcher, checked_timeout(timeout_s, self._dispatcher.timeout_s))
        run.may_change = True
        refuse_blocking()
        if control.verb == "set constraints" and not params:
            return self.blocking(
                run, partial(set_constraints(self._transaction_for(control.verb), control), run)
            )
        opened = self._transaction
        try:
            return self.blocking(run, self._control(control, params, run.timeout_s))
        except BaseException:
            self._end_if_left(opened)
            raise

    @ends_work
    def roll_back(self) -> None:
        """Discard the open transaction. Unlike ROLLBACK, this waits for no queued statement."""
        if (transaction := self._transaction) is not None:
            transaction.rollback()
            self.dispatcher, self._transaction = self._dispatcher, None

    def _end_if_left(self, transaction: TransactionDispatcher | None) -> None:
        """Roll back a transaction whose COMMIT or ROLLBACK has stopped, since no caller can still end it."""
        if transaction is not None and transaction is not self._transaction:
            transaction.rollback()

    # The steps of a statement, from which `PostgresExecutor` composes its methods.

    def new_run(self, timeout_s: float | None) -> StatementRun:
        """Begin a blocking statement."""
        return StatementRun(self.dispatcher, checked_timeout(timeout_s, self._dispatcher.timeout_s))

    def perform(self, run: StatementRun, text: Source, params: Params) -> Any:
        """Execute a statement in this thread, and return its result."""
        return self._retrying(text, run, partial(self._execute, run, _copied(params)))

    def perform_many(self, run: StatementRun, text: Source, sets: Iterable[Params]) -> int:
        """Execute a write for several sets of parameters in this thread, within a transaction."""
        return int(self._retrying(text, run, partial(_write_many, run, list(map(_copied, sets)))))

    def start(self, run: StatementRun, text: Source, params: Params) -> Any:
        """In the worker, start a statement and return its handle, or its result if it must complete first."""
        return self._retrying(text, run, partial(self._start, text, _copied(params), run))

    def enqueue(self, dispatcher: Dispatcher, action: Callable[[StatementRun], Any]) -> StatementHandle:
        """Have the worker call `action` after the statements that are already queued."""
        return self._defer(dispatcher, self._queue, self._queued, action)

    def in_transaction(self, timeout_s: float | None, action: Callable[[StatementRun], int]) -> int:
        """Call `action` in the open transaction, or else in one of its own that is retried."""
        seconds, dispatcher = checked_timeout(timeout_s, self._dispatcher.timeout_s), self.dispatcher

        def attempt(transaction: Dispatcher) -> int:
            run = StatementRun(transaction, seconds)
            return int(self.blocking(run, partial(action, run)))

        return (
            retrying(dispatcher, attempt, seconds) if dispatcher.home is dispatcher else attempt(dispatcher)
        )

    def blocking(self, run: StatementRun, action: Callable[[], Any]) -> Any:
        """Call `action` in this thread after the queued statements, and cancel it at its deadline."""
        run.dispatcher.check_usable()
        refuse_blocking()
        if self._queued and self._queue.is_current:
            raise RefusedError(CANNOT_WAIT, sqlstate="55006")
        try:
            if self._queued and not block_all(self._queued.copy(), run.left_s):
                raise run.expired()
            return action()
        except DeadlineError as error:
            run.abandon()
            if error.applied == "no":
                raise
            if not run.is_ddl and (run.dispatcher.home is not run.dispatcher or not run.may_change):
                raise run.expired() from None
            raise DeadlineError(
                f"the statement did not complete {within(run.timeout_s)} and was cancelled; "
                "a write that was already sent may still take effect"
            ) from None
        except KeyboardInterrupt:
            run.abandon()
            raise

    def _check_control(self, verb: str) -> TransactionDispatcher | None:
        """Validate a control statement, and return the open transaction."""
        dispatcher = self._dispatcher
        if _is_transaction(dispatcher):
            if verb in ("begin", "commit", "rollback"):
                raise StatementError(
                    f"{verb.upper()} cannot run inside this transaction; end it through its object",
                    sqlstate="2D000",
                )
            dispatcher.check_usable()
            return dispatcher
        if dispatcher is not self._home:
            raise StatementError(
                f"{verb.upper()} cannot run on a pinned snapshot; run it on the store", sqlstate="25006"
            )
        dispatcher.check_usable()
        return None

    def begin(self, level: str | None, is_read_only: bool = False) -> None:
        """See `SqlRunner.begin`."""
        self._check_control("begin")
        self.open(_mode_of(level, is_read_only, self._home.locking.is_default))

    def open(self, mode: Mode) -> TransactionDispatcher:
        """Begin the transaction of the following statements."""
        from crescando.client.transactions.dispatcher import TransactionDispatcher

        home = self._home
        with home.lock:
            if self._transaction is not None:
                raise StatementError(
                    "cannot BEGIN: a transaction is already open; end it first", sqlstate="25001"
                )
            self.dispatcher = self._transaction = TransactionDispatcher(home, home.timeout_s, None, mode)
            return self._transaction

    def follow(self, awaited: Waitable) -> None:
        """Make later statements wait for the work of another executor."""
        if awaited.done():
            return
        try:
            self._commits.add(awaited)
            self._queued[awaited] = StatementRun(self._dispatcher, 0.0)
            awaited.add_done_callback(lambda _: self._forget_commit(awaited))
        except BaseException:
            self._forget_commit(awaited)
            raise

    def queue_barrier(self) -> list[Waitable]:
        """Return what to wait for until the session's writes so far need no further attempt."""
        order = self._home.order
        if self._queued or not order.barrier().done():
            self.enqueue(self._dispatcher, lambda _: block_all([order.barrier()], None))
        return list(self._queued.copy())

    def catch_up(self) -> None:
        """Wait for the queued statements, unless that would block an event loop or their own worker."""
        if self._queued and _get_running_loop() is None and not (cannot_wait() or self._queue.is_current):
            self.blocking(self.new_run(None), lambda: None)

    def export_snapshot(self) -> Any:
        """See `SqlRunner.export_snapshot`."""
        return None if self._transaction is None else self._transaction.snapshot

    def import_snapshot(self, exported: Any) -> bool:
        """See `SqlRunner.import_snapshot`."""
        transaction = self._transaction_for("set transaction")
        if isinstance(exported, bytes):
            from crescando.client.bulk.snapshot import Snapshot

            snapshot = Snapshot.borrowed(self._home, exported)
        else:
            snapshot = exported.shared(self._home)
        if snapshot is not None:
            transaction.adopt_snapshot(snapshot)
        return snapshot is not None

    @property
    def _scope(self) -> str:
        """Where a control statement looks for its transaction, for an error message."""
        return " in this thread or task" if self._home.root is self._home else ""

    def _transaction_for(self, verb: str) -> TransactionDispatcher:
        """Return the transaction that a control statement applies to, and leave it if that is its end."""
        own = self._check_control(verb)
        with self._home.lock:
            current = own or self._transaction
            if current is None:
                raise StatementError(
                    f"cannot {verb.upper()}: no transaction is open{self._scope}; run BEGIN first",
                    sqlstate="25P01",
                )
            if verb in ("commit", "rollback"):
                self.dispatcher, self._transaction = self._dispatcher, None
        return current

    def _control(self, control: Control, params: Params, timeout_s: float) -> Callable[[], None]:
        """Validate a control statement, switch dispatchers, and return the remaining work.

        That work must follow the statements that are queued for the workers.
        """
        verb = control.verb
        if params:
            raise StatementError(f"{verb.upper()} takes no parameters")
        if verb == "begin":
            self._check_control(verb)
            mode = _mode_of(control.level or "read committed", bool(control.is_read_only), True)
            (self._on_begin or self.open)(mode)
            return lambda: None
        current = self._transaction_for(verb)

        def commit() -> None:
            finish(current, current.commit_steps(), timeout_s)

        def rollback() -> None:
            current.rollback()
            if current.released is not None:
                block_all([current.released], min(timeout_s, UNLOCK_TIMEOUT_S))

        if verb == "set transaction":
            return lambda: current.set_mode(current.mode.changed(control.level, control.is_read_only))
        if verb in ("commit", "rollback"):
            return commit if verb == "commit" else rollback
        return current.savepoint(verb, control.name)

    def submit_control(self, control: Control, params: Params) -> StatementHandle | CommitHandle:
        """Start a statement that controls a transaction."""
        opened = self._transaction
        try:
            handle = self._submit_control(control, params)
            if isinstance(handle, StatementHandle) and opened is not self._transaction:
                # A cancellation can prevent the worker from ending it.
                handle._future.add_done_callback(lambda _: self._end_if_left(opened))
        except BaseException:
            self._end_if_left(opened)
            raise
        return handle

    def _submit_control(self, control: Control, params: Params) -> StatementHandle | CommitHandle:
        if control.verb == "commit" and not params:
            return self.commit()
        may_block = _is_transaction(self.dispatcher) and self.dispatcher.has_schema_changes
        if control.verb == "set constraints" and not params:
            current = self._transaction_for(control.verb)
            return self._defer(current, self._queue, self._queued, set_constraints(current, control))
        action = self._control(control, params, self._dispatcher.timeout_s)
        if self._queued or (may_block and control.verb in ("rollback", "rollback to")):
            return self._defer(self._dispatcher, self._queue, self._queued, lambda _: action())
        action()
        return StatementHandle(StatementRun(self._dispatcher, 0.0), COMPLETED)

    def commit(self) -> StatementHandle | CommitHandle:
        """See `SqlRunner.commit`. A commit needs a worker if it is large, or must read before it is sent."""
        transaction = self._transaction_for("commit")
        steps = transaction.commit_steps()
        if self._queued or not transaction.is_small:
            return self._defer_commit(transaction, steps)
        handle = CommitHandle(self._dispatcher, transaction, steps, self._forget_commit)
        if (awaited := handle.advance()) is None:
            return handle.watched()
        if not transaction.is_commit_sent:
            return self._defer_commit(transaction, _continued(awaited, steps))
        try:
            # A commit that waits for its round has no place in the session's order yet.
            if transaction.mode.locks:
                self._queued[handle.promise] = transaction
            self._commits.add(handle.promise)
            awaited.add_done_callback(handle.resume)
        except BaseException:
            self._forget_commit(handle.promise)
            raise
        return handle.watched()

    def _forget_commit(self, promise: Waitable) -> None:
        self._commits.discard(promise)
        self._queued.pop(promise, None)

    def _defer_commit(self, transaction: TransactionDispatcher, steps: Steps[Any]) -> StatementHandle:
        def work(run: StatementRun) -> None:
            run.track(transaction)
            finish(transaction, steps, self._dispatcher.timeout_s)

        return self._defer(self._dispatcher, self._queue, self._queued, work)

    def run_or_submit(
        self, text: Source, params: Any, planned_for: PlannedFor | None, may_stream: bool = False
    ) -> Any:
        """See `SqlRunner.run_or_submit`. The caller must not change `params` afterwards."""
        if type(text) is Bound and not self._queued:
            dispatcher, kept, values = self.dispatcher, text.planned, params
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
                started = self._start_directly(plan, values, text, params, planned_for)
                try:
                    started = plan.run_or_submit(dispatcher, values) if started is None else started
                except LargeResultError:
                    return self._open_stream(dispatcher, text, params, planned_for)
                except StatementError:
                    pass  # It had no effect. `submit` checks the catalog, and quotes the user's constants.
                if started is None:
                    return self.submit(text, params, planned_for, may_stream=may_stream)
                return self._or_stream(started, text, params, planned_for) if plan.is_capped else started
        if isinstance(text, str):
            return self._translating(self).submit(text, params, planned_for)
        return self.submit(text, params, planned_for, may_skip_log=True, may_stream=may_stream)

    def fetch(self, text: Source, params: Any, planned_for: PlannedFor | None, fetches: Fetches) -> Any:
        """See `SqlRunner.fetch`."""
        is_first = fetches.state is None and fetches.n_wanted > 0  # A query by key then needs no cursor.
        if is_first and (handle := self.submit(text, params, planned_for, or_enqueue=False)) is not None:
            return handle

        def start(run: StatementRun) -> Any:
            run.fetches = fetches
            return self._retrying(text, run, partial(self._start, text, params, run))

        return self._defer(self.dispatcher, self._queue, self._queued, start, planned_for)

    def anticipate(self, statements: Iterable[tuple[Source, Any, PlannedFor | None]]) -> int:
        """See `SqlRunner.anticipate`."""
        from crescando.client.transactions.buffer.anticipation import Announced
        from crescando.query.writes.base import WritePlan

        if (transaction := self._transaction) is None or self._queued:
            return 0
        announced = []
        with suppress(StatementError):  # The statement reports it in its turn.
            for text, params, planned_for in statements:
                catalog = verified(transaction.catalog(), planned_for)
                found = self._lookup(text, catalog)
                plan = found if isinstance(found, SqlPlan) else self._plan(found, catalog)
                values = plan.literals if isinstance(plan, _LiftedPlan) else params
                if not (isinstance(plan := _shared(plan), WritePlan) and plan.is_immediate) or plan.functions:
                    break
                request = CLOCK.get().started().run(plan.request, values)  # A default can read its start.
                announced.append(Announced(request, plan, values))
        transaction.anticipate(announced)
        return len(announced)

    def _or_stream(self, started: Any, text: Source, params: Params, planned_for: PlannedFor | None) -> Any:
        """Return the result of a capped query, or a handle that opens a stream if it exceeds the cap."""
        if type(started) is Answer:
            return started
        open_stream = carried(partial(self._open_stream, self.dispatcher, text, params, planned_for))
        return FirstPageHandle(self._home, started, open_stream)

    def _open_stream(
        self, dispatcher: Dispatcher, text: Source, params: Params, planned_for: PlannedFor | None
    ) -> StatementHandle:
        def work(run: StatementRun) -> Any:
            run.duckdb_workers, run.may_stream = self._workers.readers, True
            guard = ClientGuard(run.check_query)
            return guard.run(
                self._retrying, text, run, lambda plan: plan.functions.run(plan.stream_large, run, params)
            )

        return self._defer(dispatcher, self._workers.waiters, self._reading, work, planned_for)

    def _start_directly(
        self, plan: SqlPlan, values: Any, text: Source, params: Params, planned_for: PlannedFor | None
    ) -> Any:
        """Return the result or the handle of a query that skips the log, or None if it cannot."""
        if not plan.may_scan or self._home.party is None:
            return None
        if (begun := begin_directly(plan, dispatcher := _reader_for(self.dispatcher), values)) is None:
            return None
        direct, scan = begun
        if not scan._is_done:
            resume = partial(CLOCK.get().run, self._resume, direct, text, params, planned_for, plan.is_capped)
            return DirectHandle(
                dispatcher, scan, plan.functions.bound_to(resume) if plan.functions else resume
            )
        if scan._value is None:
            return None
        return self._resume(direct, text, params, planned_for, plan.is_capped, scan._value)

    def _resume(
        self,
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
            return self.submit(text, params, planned_for, may_stream=may_stream)
        if answer is not None:
            return answer

        def complete(run: StatementRun) -> Any:
            try:
                return direct.answer(outcomes, run)
            except QueryMemoryError:
                raise
            except DECLINED:
                pass
            return self._retrying(text, run, lambda plan: plan.run(run, params))

        def finish(run: StatementRun) -> Any:
            run.duckdb_workers = self._workers.readers
            return ClientGuard(run.check_query).run(complete, run)

        return self._defer(self._dispatcher, self._workers.waiters, self._reading, finish, planned_for)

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
        dispatcher = self.dispatcher
        if type(params) is not tuple:
            params = _copied(params)
        if not self._queued and len(text) <= CACHED_LENGTH_MAX:
            catalog = verified(dispatcher.catalog(), planned_for)
            found = self._lookup(text, catalog)
            try:
                plan = found if isinstance(found, SqlPlan) else self._plan(found, catalog)
                if type(text) is Bound:
                    _keep_plan(text, plan, catalog, planned_for, dispatcher)
                plan = plan.capped if may_stream and plan.capped else plan
                started = (
                    self._start_directly(plan, params, text, params, planned_for) if may_skip_log else None
                )
                if started is None and plan.is_immediate:
                    submit = plan.submit_atomic if dispatcher.atomic_statements else plan.submit
                    started = submit(dispatcher, params)
                if started is None and (started := plan.try_submit(dispatcher, params)) is None:
                    started = self._query_if_free(dispatcher, text, params, plan, planned_for)
                if started is not None:
                    return self._or_stream(started, text, params, planned_for) if plan.is_capped else started
            except StatementError as error:
                if not _may_be_stale(error):
                    raise
        if not or_enqueue:
            return None
        params = detached(params)

        def start(run: StatementRun) -> Any:
            run.may_stream = may_stream
            return self._retrying(text, run, partial(self._start, text, params, run))

        return self._defer(dispatcher, self._queue, self._queued, start, planned_for)

    def _query_if_free(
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
            return self._query(dispatcher, text, detached(params), plan, planned_for)
        if _is_shared_join(_shared(plan)) and dispatcher.may_bypass():
            handle = self._query(dispatcher.home, text, detached(params), plan, planned_for)
            # The commit would take the error of the cap for the statement's.
            return handle if plan.is_capped else dispatcher.track(handle)
        return None

    def catalog(self) -> Catalog:
        """Return the tables that the next statement would be planned for."""
        return self.dispatcher.catalog()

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

    def wait_for_queue(self, timeout_s: float | None) -> None:
        """Wait until the queued statements have completed or been sent."""
        block_all([*self._queued.copy(), *self._commits.copy()], timeout_s)

    def close(self, timeout_s: float) -> None:
        """Wait for the workers, then cancel what is left."""
        closing, self._is_closed = StatementRun(self._dispatcher, timeout_s), True
        for pending in (self._queued, self._reading):
            if pending is self._reading:  # A join may still move on to a reader.
                self._joins.close(closing)
            block_all(pending.copy(), closing.left_s)
            for run in pending.copy().values():
                run.cancel()
        if self._transaction is not None:
            self._transaction.rollback()

    def cached(self, key: Hashable) -> Any:
        """Return an entry of the statement cache, if any, and make it the last to be evicted."""
        cache = self._dispatcher.statements
        if (entry := cache.get(key)) is not None:
            try:
                cache.move_to_end(key)
            except KeyError:  # Another thread has just evicted it.
                return None
            self._probation.note_use(key)
        return entry

    def kept_plan(self, text: Source, catalog: Catalog) -> SqlPlan | None:
        """Return the cached plan of a translation for a catalog, unless it depends on more than that."""
        plan: SqlPlan | None = self.cached(_key(text))
        return plan if plan is not None and plan.catalog is catalog and not plan.functions else None

    def cache(self, key: Hashable, entry: object) -> None:
        """Add an entry to the statement cache."""
        self._dispatcher.cache(key, entry)
        if (unused := self._probation.admit(key)) is not None:
            with self._home.lock:
                self._dispatcher.statements.pop(unused, None)

    def _lookup(self, text: Source, catalog: Catalog) -> SqlPlan | Parsed:
        """Return the cached plan, or else the parsed statement."""
        plan: SqlPlan | None = self.cached(_key(text))
        if (
            plan is None
            or (plan.catalog is not catalog and plan.catalog != catalog)
            or (plan.functions and plan.functions.are_outdated())
        ):
            return self._lifted(text, catalog) or parsed_from(text)
        plan.catalog = catalog
        return plan

    def _lifted(self, text: Source, catalog: Catalog) -> SqlPlan | None:
        """Return the plan that a statement shares with an earlier one that had other literals."""
        if not isinstance(text, Bound) or (lifted := text.lifted) is None:
            return None
        key = "lifted", _key(lifted[0])
        entry: _SharedEntry | None = self.cached(key)
        if (
            entry is None
            or (entry.catalog is not catalog and entry.catalog != catalog)
            or (entry.functions and entry.functions.are_outdated())
        ):
            self.cache(key, entry := _SharedEntry(catalog))
        entry.catalog = catalog
        if not entry.is_planned:
            with suppress(StatementError, RecursionError):
                shared = entry.functions.run(
                    plan_statement,
                    PlanContext(self._dispatcher.home, parsed_from(lifted[0]), catalog),
                )
                inner = shared.query if isinstance(shared, LockingQuery) else shared
                if _is_cut(shared) or (isinstance(inner, RequestPlan) and inner.is_immediate):
                    entry.plan = shared
            entry.is_planned = True
        if entry.plan is None:
            return None
        plan = _LiftedPlan(entry.plan, text, lifted[1], catalog)
        plan.has_recurred = bool(entry.recent)
        if hash(own := _key(text)) in entry.recent.copy():
            self.cache(own, plan)
        entry.recent.append(hash(own))
        return plan

    def _plan(self, parsed: Parsed, catalog: Catalog) -> SqlPlan:
        context = PlanContext(self._dispatcher.home, parsed, catalog)
        try:
            plan = Explain(context, plan_statement) if parsed.is_explain else plan_statement(context)
        except RecursionError:
            raise parsed.error(None, "the statement is nested too deeply; simplify it", "54001") from None
        is_report = _is_cut(plan)
        # Any other long statement without parameters is bulk data and is unlikely to run again.
        if len(parsed.text) <= (CACHED_LENGTH_MAX if parsed.keys or is_report else KEY_LENGTH_MAX):
            self.cache(_key(parsed.source or parsed.text), plan)
        return plan

    def _retrying(
        self, text: Source, run: StatementRun, action: Callable[[SqlPlan], Any], known: SqlPlan | None = None
    ) -> Any:
        """Apply `action` to the plan, and again if it failed without effect and may now succeed."""
        attempts = count()
        while True:
            attempt = next(attempts)
            catalog = verified(run.dispatcher.catalog(), run.planned_for)
            found = known if known and known.catalog is catalog else self._lookup(text, catalog)
            try:
                RUNNING.statement = run.text if isinstance(text, Bound) else text
                return action(found if isinstance(found, SqlPlan) else self._plan(found, catalog))
            except ReadInterruptedError:
                if attempt:
                    raise
            except StatementError as error:
                is_repeatable = isinstance(error, TableChangedError) and attempt < RESENDS_MAX
                if not (is_repeatable or (_may_be_stale(error) and not attempt)):
                    raise
                with confirming(error):
                    run.catalog()
                if run.dispatcher.catalog() == catalog:
                    raise
            finally:
                RUNNING.statement = ""

    def _start(self, text: Source, params: Params, run: StatementRun, plan: SqlPlan) -> Any:
        """Hold the queue only until later statements are certain to see this one's changes."""
        run.check()
        if run.may_stream and plan.capped is not None:
            return self._execute(run, params, plan)
        submit = plan.submit_atomic if run.is_atomic else plan.submit
        if plan.is_immediate and (handle := submit(run.dispatcher, params)) is not None:
            return run.track(handle)
        if plan.is_write or run.dispatcher.home is not run.dispatcher:
            return self._execute(run, params, plan)
        return run.track(self._query(run.dispatcher, text, params, plan, run.planned_for))

    def _run_directly(self, run: StatementRun, params: Params, plan: SqlPlan) -> Any:
        """Execute a query without the log; return None if it needs that."""
        run.check(is_change=False)
        if (begun := begin_directly(plan, _reader_for(run.dispatcher), params)) is None:
            return None
        direct, scan = begun
        self._reading[scan] = run  # `close` waits for it, as for a read in the log.
        try:
            outcomes = wait_for(run, scan)
        finally:
            del self._reading[scan]
        try:
            return None if outcomes is None else direct.answer(outcomes, run)
        except QueryMemoryError:
            raise
        except DECLINED:
            return None

    def _execute(self, run: StatementRun, params: Params, plan: SqlPlan) -> Any:
        guard = ClientGuard(run.check_query)
        if plan.is_write and not run.may_write:
            refuse_non_query()
        if plan.is_write and not plan.is_immediate:
            procedure = partial(guard.run, self._run_plan, run, params, plan)
            return run_procedure(with_statement(procedure), run.abandon)
        try:
            return guard.run(self._run_plan, run, params, plan.capped or plan)
        except LargeResultError:
            pass
        return guard.run(plan.functions.run, self._run_large, run, params, plan)

    def _run_large(self, run: StatementRun, params: Params, plan: SqlPlan) -> Any:
        """Execute a query that has exceeded its cap."""
        if run.may_stream:
            return plan.stream_large(run, params)
        try:
            if (stream := plan.open_stream(run, params)) is not None:
                return stream.read_all()
        except QueryMemoryError:
            raise
        except ReadLostError, ReadFailedError:
            pass  # An ordinary read needs no snapshot, and finds the failing row with the smallest key.
        return plan.run(run, params)

    def _run_plan(self, run: StatementRun, params: Params, plan: SqlPlan) -> Any:
        if plan.may_scan:
            if plan.has_run and (answer := self._run_directly(run, params, plan)) is not None:
                return answer
            plan.has_run = True
        if plan.is_immediate or _is_shared_join(_shared(plan)):
            return plan.run(run, params)
        from crescando.query.ddl.statements import Definition
        from crescando.query.ddl.waiting import running_ddl
        from crescando.query.writes.validation import validating

        run.is_ddl = plan.is_write and isinstance(plan, Definition)
        if run.is_ddl and run.planned_for:
            is_fetched = isinstance(run.planned_for, JustFetched)
            verified(run.dispatcher.backend.catalog() if is_fetched else run.catalog(), run.planned_for)
        if isinstance(plan, Definition):
            if plan.parsed.tree.key == "create table":  # Other DDL would release the snapshot at once.
                _take_snapshot(run)
            with running_ddl(run, plan.parsed), validating(plan, run.dispatcher):
                return plugins.Definitions().run(plan.run, run, params)
        _take_snapshot(run)
        with validating(plan, run.dispatcher):
            if plan.functions:  # It may plan some parts again.
                return plan.functions.run(plan.run, run, params)
            return plan.run(run, params)

    def _query(
        self,
        dispatcher: Dispatcher,
        text: Source,
        params: Params,
        plan: SqlPlan,
        planned_for: PlannedFor | None,
    ) -> Any:
        read = carried(partial(self._read, dispatcher, text, params, plan, planned_for))
        if isinstance(plan, _LiftedPlan) and not params:
            params, plan = plan.literals, plan.shared
        statement = plan.statement(params) if _is_shared_join(plan) else None
        return self._joins.submit(dispatcher, statement, read) if statement else read()

    def _read(
        self,
        dispatcher: Dispatcher,
        text: Source,
        params: Params,
        plan: SqlPlan,
        planned_for: PlannedFor | None,
    ) -> StatementHandle:
        workers, cut = self._workers, _shared(plan)
        if is_urgent(params, planned_for):
            pool = WorkerPool(1, "crescando-sql-urgent", is_daemon=True)
        elif _is_cut(cut) and cut.has_only_fragments:
            pool = workers.waiters
        else:
            pool = workers.readers

        def read(run: StatementRun) -> Any:
            run.may_join = not _is_shared_join(cut)
            if pool is workers.waiters:
                run.duckdb_workers = workers.readers
            guard = ClientGuard(run.check_query)
            return guard.run(self._retrying, text, run, lambda current: current.run(run, params), plan)

        return self._defer(dispatcher, pool, self._reading, read, planned_for)

    def _defer(
        self,
        dispatcher: Dispatcher,
        pool: WorkerPool,
        pending: _Pending,
        action: Callable[[StatementRun], Any],
        planned_for: PlannedFor | None = None,
    ) -> StatementHandle:
        dispatcher.check_usable()
        if self._is_closed and pool is self._queue:  # A queued query may still move on to a reader.
            raise ClosedError("the session is closed; open a new one")
        # As with every handle, a timeout ends the wait and not the statement.
        run, future = StatementRun(dispatcher, TIMEOUT_S_MAX - 1, planned_for), Future[Any]()
        commits = [each for each in self._commits.copy() if each in self._queued]

        def work() -> Any:
            block_all(commits, None)
            return action(run)

        future.add_done_callback(pending.pop)
        try:
            pending[future] = run
            handle = dispatcher.track(StatementHandle(run, future))
            if pool is self._queue and dispatcher.home is dispatcher:  # A commit raises those of its own.
                dispatcher.unread.watch(future)
            pool.submit(future, carried(work if commits else partial(action, run)))
        except BaseException:
            future.cancel()  # Later statements must not wait for one that no worker has received.
            raise
        return handle


def refuse_non_query() -> NoReturn:
    """Refuse a statement for which the caller expects rows, before it has any effect."""
    raise StatementError("only a query can be streamed; run other statements with sql()", sqlstate="42809")


class UnbatchableError(StatementError):
    """The statement cannot take several sets of parameters in one request."""


def _write_many(run: StatementRun, sets: list[Params], plan: SqlPlan) -> int:
    from crescando.query.writes.base import WritePlan
    from crescando.query.writes.equal_rows import RandomChange
    from crescando.query.writes.parameter_sets import write_all

    if isinstance(plan, _LiftedPlan):
        plan = plan.as_written(run.dispatcher)
    if isinstance(plan, RandomChange) and not (plan.subqueries or plan.returning):
        return sum(plan.run(run, params).affected for params in sets)
    if not isinstance(plan, WritePlan) or (batch := plan.batch(run, sets)) is None:
        raise UnbatchableError(
            "only an INSERT, UPDATE or DELETE without RETURNING or subqueries can take several sets of "
            "parameters; execute the statement once for each"
        )
    return write_all(run, plan, batch) if sets else 0


def _continued(awaited: Waitable, steps: Steps[Any]) -> Steps[None]:
    yield awaited
    yield from steps


@lru_cache(maxsize=64)
def _mode_of(level: str | None, is_read_only: bool, locks: bool) -> Mode:
    return replace(Mode.of(level, is_read_only), locks=locks)


def _key(text: Source) -> Hashable:
    """Return the key of a plan in the statement cache."""
    return "plan", text.key if isinstance(text, Bound) else text


def _may_be_stale(error: StatementError) -> bool:
    """Return whether an outdated catalog can cause an error."""
    if error._is_confirmed:
        return False
    return type(error) not in (PredicateError, NotSupportedError) or error.sqlstate == UNKNOWN_SCHEMA


def _copied(params: Any) -> Params:
    """Copy parameters, since a worker or a second attempt reads them after the call has returned."""
    if params is None or type(params) in (tuple, list):
        return tuple(params or ())
    return dict(params) if type(params) is dict else by_key(params)
