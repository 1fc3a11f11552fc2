"""Collects the shared joins of a session and its subsessions into rounds, without a thread per statement.

Statements with one outline share a *lane*. An idle lane starts its round when the event loop iteration ends,
a timer fires or a caller blocks on a result; storage then schedules the joins by their cost. If they need
copies of tables, a busy lane collects the next round instead. After that round, it waits briefly for the
callers that were just answered, since they often send the next statement at once. A statement that a round
cannot answer runs in DuckDB.

Benchmark for the thresholds: ``bench-joins``.
"""

import weakref
from asyncio import _get_running_loop
from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import _Handle
from crescando.client.execution.merge import Finish
from crescando.client.execution.reuse import OBSERVED_READS
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps, block, wait
from crescando.client.futures.workers import WorkerPool
from crescando.common.clock import time
from crescando.common.lazy import lazy_import
from crescando.common.signals import ends_work
from crescando.common.threads import Future, Mutex
from crescando.compute.statement.row_errors import LargeResultError
from crescando.errors import ClosedError, CrescandoError, ReadCancelledError
from crescando.expressions.binder.sizes import checked_size
from crescando.query.execute.joins.fallback import FALLBACK_ERRORS, UnshareableError
from crescando.query.execute.running import StatementHandle, StatementRun
from crescando.roles.protocol.requests import Request
from crescando.types import FULL_RING

if TYPE_CHECKING:
    from crescando.query.execute.joins.reader import Reader
    from crescando.query.execute.joins.rounds import JoinRound, JoinStatement
    from crescando.query.execute.joins.statistics import JoinStatistics
else:
    lazy_import(globals(), "crescando.query.execute.joins.reader", "Reader")
    lazy_import(globals(), "crescando.query.execute.joins.rounds", "JoinRound")
    lazy_import(globals(), "crescando.query.execute.joins.statistics", "JoinStatistics")

ROUND_MAX = 256
"""The most statements in one round."""

SHARING_MIN = 4
"""The statements of one outline from which sharing their round is worth a wait."""

LINGER_S, TURN_S = 0.002, 0.02
"""How long an idle lane collects statements: from a plain thread, and at most from an event loop."""

RETURN_SHARE, RETURN_S = 0.25, 0.05
"""A lane waits for the callers of its last round for this share of that round's time, up to these seconds."""

FOLLOW_S = 1.0
"""The longest time that a round waits for the previous one to finish."""

WORKERS = 2
"""Rounds of one session whose results are built at a time."""


class _Lane(Struct, eq=False):
    key: Hashable
    call_later: Callable[[float, Callable[[], None]], Any]
    collecting: JoinRound | None = None
    running: JoinRound | None = None
    """The latest round, while it is in flight."""
    n_in_flight: int = 0
    began_s: float = 0.0
    n_expected: int = 0
    """The statements for which `collecting` waits, since the last round has ended."""
    turn: int = 0
    """Changes whenever a round starts or ends, which makes the earlier timers void."""


class JoinHandle(_Handle[Answer]):
    """A submitted join. Call `result` or await the handle."""

    def __init__(
        self,
        scheduler: JoinScheduler,
        dispatcher: Dispatcher,
        round_: JoinRound,
        statement: JoinStatement,
        fallback: Callable[[], Any],
    ) -> None:
        self._dispatcher, self._scheduler, self._round = dispatcher, scheduler, weakref.ref(round_)
        self._statement, self._fallback = statement, fallback
        self._is_read = False
        self.settled = Pending()
        """Yields the result, or None after `fallback`. It changes only under the scheduler's lock."""
        self._delegate: StatementHandle | None = None
        """What `fallback` has started. Its error refers to this handle; a promise would hide the cycle."""

    def settle(self) -> None:
        """Take the statement's outcome, under the scheduler's lock, without notifying the waiters."""
        outcome = self._statement.outcome
        try:
            if isinstance(outcome, FALLBACK_ERRORS) and not isinstance(outcome, LargeResultError):
                outcome = self._fallback()
        except CrescandoError as error:
            outcome = error
        if isinstance(outcome, Exception):
            self.settled.fail(outcome)
        elif isinstance(outcome, StatementHandle):
            self._delegate = outcome
            self.settled.fulfil(None)
        else:
            self.settled.fulfil(outcome)

    def _flush(self) -> None:
        self._scheduler.flush_in_worker()
        super()._flush()

    @ends_work
    def cancel(self) -> None:
        """Cancel the query, unless it has completed."""
        if self._dispatcher.is_forked:
            return
        error = ReadCancelledError("the statement was cancelled")
        with self._scheduler.lock:
            if not self.settled.done():
                self._statement.outcome = error
                self.settled.fail(error)
        self.settled.notify()
        if (delegate := self._delegate) is not None:
            delegate.cancel()
        elif (round_ := self._round()) is not None:
            round_.cancel_unwanted()

    def _abandon(self) -> None:
        self.cancel()

    def done(self) -> bool:
        """Return whether `result` will not block."""
        return self.settled.done() and ((delegate := self._delegate) is None or delegate.done())

    def _steps(self) -> Steps[Answer]:
        yield self.settled
        self._is_read = True
        delegate = self._delegate
        answer: Answer = self.settled.result() if delegate is None else (yield from delegate._steps())
        return answer

    def _name(self) -> str:
        return "the statement"


class JoinScheduler:
    """Runs the shared joins of a session and its subsessions. It is thread-safe."""

    def __init__(self, root: Dispatcher) -> None:
        self.lock = Mutex()
        self._root = weakref.ref(root)
        self._workers = WorkerPool(WORKERS, "crescando-sql-join", is_daemon=True)
        self._lanes: dict[Hashable, _Lane] = {}
        self._handles: dict[JoinStatement, JoinHandle] = {}
        """The statements whose rounds have not published them."""

    @staticmethod
    def of(session: Dispatcher) -> JoinScheduler:
        """Return the instance that a session uses."""
        shared = session.root.shared
        found: JoinScheduler = shared.get(JoinScheduler) or shared.setdefault(
            JoinScheduler, JoinScheduler(session.root)
        )
        return found

    @cached_property
    def _statistics(self) -> JoinStatistics:
        root = self._root()
        assert root is not None  # The first use is in a call of one of its sessions.
        return JoinStatistics.of(root)

    def answer(self, dispatcher: Dispatcher, run: StatementRun, statement: JoinStatement) -> Answer | None:
        """Execute a join in storage. If that fails, return None or raise one of `FALLBACK_ERRORS`."""
        from crescando.client.bulk.queries import PinnedDispatcher
        from crescando.client.transactions.dispatcher import TransactionDispatcher
        from crescando.query.execute.joins.transactions import run_in_transaction

        run.check(is_change=False)
        if dispatcher.home is dispatcher:
            if OBSERVED_READS.get() is not None:  # A shared round has the reads of other statements too.
                return self._run_alone(run, statement, Reader(dispatcher, floats=True))
            return self._run_shared(run, statement)
        if isinstance(dispatcher, PinnedDispatcher):
            return self._run_alone(run, statement, Reader(dispatcher.home.unordered, dispatcher.snapshot))
        if isinstance(dispatcher, TransactionDispatcher):
            execute = partial(self._run_alone, run, statement)
            return run_in_transaction(dispatcher, run, statement.template, statement.values, execute)
        return None

    def request(self, run: StatementRun, statement: JoinStatement) -> tuple[Request, Finish[Answer]]:
        """Return a join's read, for the caller to send. Raises `UnshareableError` if it needs copies."""
        template, reader = statement.template, Reader(run.dispatcher.home.unordered)
        sizes = wait(
            self._statistics.sizes(reader, template.schemas.values()), run.left_s, what="the statement"
        )
        bound, parameters, finish = template.bind(statement.values, sizes)
        local = bound.local_ranges(parameters) if reader.backend.is_partitioned else ()
        if not local and self._statistics.needs_copies(reader, bound):
            raise UnshareableError
        shape = bound.plan.shape
        ranges = local or (bound.ranges(parameters) if reader.backend.is_partitioned else (FULL_RING,))
        request = Request(shape, parameters, ranges, schema=template.schemas[shape.table])
        return checked_size(request, reader.backend.request_bytes_max), finish

    def _run_shared(self, run: StatementRun, statement: JoinStatement) -> Answer | None:
        """Add a statement to its lane. If that is empty, execute the round in the caller's thread."""
        with self.lock:
            lane, handle = self._collect(run.dispatcher, statement, lambda: None)
            assert lane.collecting is not None
            is_own = len(lane.collecting.statements) == 1 and self._is_due(lane, is_awaited=True)
            round_ = self._take(lane) if is_own else None
        if round_ is None:
            self.flush_in_worker()
        return self._wait(run, handle, round_)

    def _run_alone(self, run: StatementRun, statement: JoinStatement, reader: Reader) -> Answer | None:
        round_ = JoinRound(reader, self._statistics, self._publish)
        with self.lock:
            handle = self._add(run.dispatcher, round_, statement, lambda: None)
        return self._wait(run, handle, round_)

    def _wait(self, run: StatementRun, handle: JoinHandle, round_: JoinRound | None) -> Answer | None:
        steps = _settled(handle) if round_ is None else round_.steps()
        try:
            run.track(handle)
            wait(steps, run.left_s, what="the statement")
        except BaseException:
            handle.cancel()
            if round_ is not None:
                steps.close()
                round_.publish()
            raise
        answer: Answer | None = handle.settled.result()
        return answer

    def submit(
        self, dispatcher: Dispatcher, statement: JoinStatement, fallback: Callable[[], StatementHandle]
    ) -> Any:
        """Start a join and return its handle. `fallback` starts it in DuckDB, without blocking."""
        dispatcher.check_usable()
        with self.lock:
            lane, handle = self._collect(dispatcher, statement, fallback)
            assert lane.collecting is not None
            is_first, is_due = len(lane.collecting.statements) == 1, self._is_due(lane, is_awaited=False)
        loop = _get_running_loop()
        if is_due and (loop is None or lane.n_expected >= ROUND_MAX or not lane.n_expected):
            self._start(lane, lane.turn)
        elif loop is not None and (is_due or (is_first and self._is_idle(lane))):
            loop.call_soon(self._start, lane, lane.turn)
        return handle

    def _collect(
        self, dispatcher: Dispatcher, statement: JoinStatement, fallback: Callable[[], Any]
    ) -> tuple[_Lane, JoinHandle]:
        # A session with undecided writes has a backend of its own, which holds its reads.
        may_reuse = dispatcher.reuse.is_on
        key = statement.template.outline, id(dispatcher.backend), may_reuse
        lane = self._lanes.get(key) or self._lanes.setdefault(key, _Lane(key, dispatcher.backend.call_later))
        if lane.collecting is None:
            # A round must outlive the subsession of its first statement.
            root = dispatcher.root.unordered
            reader = Reader(root if root.backend is dispatcher.backend else dispatcher, floats=True)
            reader.may_reuse = may_reuse
            lane.collecting = JoinRound(reader, self._statistics, partial(self._end, lane))
            if not lane.n_expected:
                self._start_later(
                    lane, FOLLOW_S if not self._is_idle(lane) else TURN_S if _get_running_loop() else LINGER_S
                )
        return lane, self._add(dispatcher, lane.collecting, statement, fallback)

    def _add(
        self, dispatcher: Dispatcher, round_: JoinRound, statement: JoinStatement, fallback: Callable[[], Any]
    ) -> JoinHandle:
        round_.statements.append(statement)
        handle = self._handles[statement] = JoinHandle(self, dispatcher, round_, statement, fallback)
        return handle

    def _shares_copies(self, n_statements: int) -> bool:
        """Storage gathers the joins of a shape, so they wait here only to share the copies of tables."""
        return n_statements >= SHARING_MIN and self._statistics.expects_copies

    def _is_idle(self, lane: _Lane) -> bool:
        return (lane.running is None or not self._shares_copies(lane.n_in_flight)) and not lane.n_expected

    def _is_due(self, lane: _Lane, *, is_awaited: bool) -> bool:
        n = 0 if lane.collecting is None else len(lane.collecting.statements)
        return n >= ROUND_MAX or 0 < lane.n_expected <= n or (n > 0 and is_awaited and self._is_idle(lane))

    def _start_later(self, lane: _Lane, delay_s: float) -> None:
        start = partial(self._start, lane, lane.turn)

        def on_timer() -> None:
            if start.args[1] == lane.turn:
                self._workers.submit(Future(), start)

        lane.call_later(delay_s, on_timer)

    def _take(self, lane: _Lane) -> JoinRound | None:
        """Return the collected round, if any, as the one in flight."""
        round_, lane.collecting, lane.n_expected, lane.turn = lane.collecting, None, 0, lane.turn + 1
        if round_ is not None:
            lane.running, lane.began_s = round_, time.monotonic()
            lane.n_in_flight += len(round_.statements)
        self._drop_if_unused(lane)
        return round_

    def _drop_if_unused(self, lane: _Lane) -> None:
        if not (lane.n_in_flight or lane.collecting or lane.n_expected) and self._lanes.get(lane.key) is lane:
            del self._lanes[lane.key]

    def _start(self, lane: _Lane, turn: int) -> None:
        with self.lock:
            round_ = self._take(lane) if lane.turn == turn else None
        if round_ is not None:
            self._advance(round_.steps())

    def flush_in_worker(self) -> None:
        """Start the rounds that are due in a worker, where no signal can interrupt others' statements."""
        with self.lock:
            due = [(each, each.turn) for each in self._lanes.values() if self._is_due(each, is_awaited=True)]
        for each in due:
            self._workers.submit(Future(), partial(self._start, *each))

    def _advance(self, steps: Steps[None]) -> None:
        """Run a round until it must wait. It resumes in a worker, which keeps the store's thread free."""
        for awaited in steps:
            if not awaited.done():
                awaited.add_done_callback(
                    lambda _: self._workers.submit(Future(), partial(self._advance, steps))
                )
                return

    def _end(self, lane: _Lane, round_: JoinRound) -> None:
        """Publish a round, and let its lane wait for the next."""
        with self.lock, suppress(ClosedError, RuntimeError):  # The store has stopped.
            n_waiting = 0 if lane.collecting is None else len(lane.collecting.statements)
            lane.n_in_flight = max(lane.n_in_flight - len(round_.statements), 0)
            if lane.running is round_:
                lane.running = None
                if self._shares_copies(n_waiting + len(round_.statements)):
                    lane.n_expected, lane.turn = (
                        min(n_waiting + len(round_.statements), ROUND_MAX),
                        lane.turn + 1,
                    )
                    self._start_later(lane, min(RETURN_SHARE * (time.monotonic() - lane.began_s), RETURN_S))
                elif n_waiting:  # They may have been collected while copies were still needed.
                    self._start_later(lane, 0.0)
            self._drop_if_unused(lane)
        self._publish(round_)

    def _publish(self, round_: JoinRound) -> None:
        settled = []
        with self.lock:
            for statement in round_.statements:
                handle = self._handles.pop(statement, None)
                if handle is not None and not handle.settled.done():
                    handle.settle()
                    settled.append(handle.settled)
        # Woken together, the tasks of an event loop submit their next statements together too.
        Pending.notify_all(settled)

    def close(self, closing: StatementRun) -> None:
        """Wait for the joins of one session until the deadline of `closing`, then cancel what is left."""
        handles = [x for x in self._handles.copy().values() if x._dispatcher is closing.dispatcher]
        for lane in list(self._lanes.values()) if handles else ():
            self._start(lane, lane.turn)
        for handle in handles:
            if not block(handle.settled, closing.left_s):
                handle.cancel()


def _settled(handle: JoinHandle) -> Steps[None]:
    yield handle.settled
