"""Collects the shared joins of a session and its subsessions into rounds, without a thread per statement.

Submitted statements of one plan share a round (see `rounds`). It starts when it is full, the event loop
iteration ends, a timer fires or a caller blocks on a result. A statement that it cannot answer runs in
DuckDB.
"""

from __future__ import annotations

import threading
import weakref
from asyncio import _get_running_loop
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

from crescando.client.binder.template import Params
from crescando.client.data.answer import Answer
from crescando.client.execution.backend import Backend
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import _Handle
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps, block, wait
from crescando.client.futures.workers import WorkerPool
from crescando.errors import CrescandoError, ReadCancelledError
from crescando.query.joins.plan import FALLBACK_ERRORS, LayoutChooser, SharedJoin
from crescando.query.joins.rounds import DimensionCache, JoinRound, JoinStatement
from crescando.query.running import StatementHandle, StatementRun

ROUND_MAX = 256
"""Statements in one round."""

LINGER_S, TURN_S = 0.002, 0.02
"""How long statements are collected for a round: from a plain thread, and at most from an event loop."""

WORKERS = 2
"""Rounds of one session whose results are built at a time."""

_Rounds = dict[tuple[LayoutChooser, Backend], JoinRound]
"""By plan and backend. A session with undecided writes has a backend of its own, which holds its reads."""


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
        """Yields the result, or what `fallback` has returned. It changes only under the scheduler's lock."""

    def settle(self) -> None:
        """Take the statement's outcome, under the scheduler's lock, without notifying the waiters."""
        outcome = self._statement.outcome
        self._statement.reads.clear()
        try:
            outcome = self._fallback() if isinstance(outcome, FALLBACK_ERRORS) else outcome
        except CrescandoError as error:
            outcome = error
        if isinstance(outcome, Exception):
            self.settled.fail(outcome)
        else:
            self.settled.fulfil(outcome)

    def result(self, timeout_s: float | None = None) -> Answer:
        """Block until the query completes and return its result."""
        self._dispatcher.check_process()
        self._scheduler.flush_in_worker()
        return super().result(timeout_s)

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
        if (delegate := self._delegate()) is not None:
            delegate.cancel()
        elif (round_ := self._round()) is not None:
            round_.cancel_if_unwanted()

    def _abandon(self) -> None:
        self.cancel()

    def _delegate(self) -> StatementHandle | None:
        value = self.settled._value
        return value if isinstance(value, StatementHandle) else None

    def done(self) -> bool:
        """Return whether `result` will not block."""
        return self.settled.done() and ((delegate := self._delegate()) is None or delegate.done())

    def _steps(self) -> Steps[Answer]:
        yield self.settled
        self._is_read = True
        delegate = self._delegate()
        answer: Answer = self.settled.result() if delegate is None else (yield from delegate._steps())
        return answer

    def _name(self) -> str:
        return "the statement"


class JoinScheduler:
    """Runs the shared joins of a session and its subsessions. It is thread-safe."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self._cache = DimensionCache()
        self._workers = WorkerPool(WORKERS, "crescando-sql-join", is_daemon=True)
        self._collecting: _Rounds = {}
        self._handles: dict[JoinStatement, JoinHandle] = {}
        """The statements whose rounds have not published them."""

    def run(self, plan: SharedJoin, run: StatementRun, params: Params) -> Any:
        """Execute a join in the caller's thread."""
        run.check(is_change=False)
        dispatcher = run.dispatcher
        if dispatcher.home is not dispatcher or (statement := _statement(plan, params)) is None:
            return plan.run(run, params)
        round_ = JoinRound(dispatcher.backend, self._cache, plan.layouts, self._publish)
        with self.lock:
            handle = self._add(dispatcher, round_, statement, lambda: None)
        try:
            run.track(handle)
            wait(round_.steps(), run.left_s, what="the statement")
        except BaseException:
            handle.cancel()
            self._handles.pop(statement, None)
            raise
        answer = handle.settled.result()
        return plan.run(run, params) if answer is None else answer

    def submit(
        self,
        dispatcher: Dispatcher,
        plan: SharedJoin,
        params: Params,
        fallback: Callable[[], StatementHandle],
    ) -> Any:
        """Start a join and return its handle. `fallback` starts it in DuckDB, without blocking."""
        dispatcher.check_usable()
        if (statement := _statement(plan, params)) is None:
            return fallback()
        with self.lock:
            collecting, is_first = self._collecting, not self._collecting
            key = plan.layouts, dispatcher.backend
            if (round_ := collecting.get(key)) is None:
                round_ = collecting[key] = JoinRound(key[1], self._cache, plan.layouts, self._publish)
            handle = self._add(dispatcher, round_, statement, fallback)
        if len(round_.statements) >= ROUND_MAX:
            self.flush()
        elif is_first:
            if (loop := _get_running_loop()) is not None:
                loop.call_soon(self.flush)
            dispatcher.backend.call_later(TURN_S if loop else LINGER_S, partial(self._on_timer, collecting))
        return handle

    def _add(
        self, dispatcher: Dispatcher, round_: JoinRound, statement: JoinStatement, fallback: Callable[[], Any]
    ) -> JoinHandle:
        round_.statements.append(statement)
        handle = self._handles[statement] = JoinHandle(self, dispatcher, round_, statement, fallback)
        return handle

    def _on_timer(self, collecting: _Rounds) -> None:
        if collecting is self._collecting:
            self.flush_in_worker()

    def flush_in_worker(self) -> None:
        """Start the collected rounds in a worker, where no signal can interrupt other callers' statements."""
        if self._collecting:
            self._workers.submit(Future(), self.flush)

    def flush(self) -> None:
        """Start the rounds that have been collected."""
        if self._collecting:
            with self.lock:
                rounds, self._collecting = self._collecting, {}
            for each in rounds.values():
                self._advance(each.steps())

    def _advance(self, steps: Steps[None]) -> None:
        """Run a round until it must wait. It resumes in a worker, which keeps the store's thread free."""
        for awaited in steps:
            if not awaited.done():
                awaited.add_done_callback(
                    lambda _: self._workers.submit(Future(), partial(self._advance, steps))
                )
                return

    def _publish(self, statements: Sequence[JoinStatement]) -> None:
        settled = []
        with self.lock:
            for statement in statements:
                handle = self._handles.pop(statement, None)
                if handle is not None and not handle.settled.done():
                    handle.settle()
                    settled.append(handle.settled)
        # Woken together, the tasks of an event loop submit their next statements together too.
        Pending.notify_all(settled)

    def close(self, closing: StatementRun) -> None:
        """Wait for the joins of one session until the deadline of `closing`, then cancel what is left."""
        handles = [x for x in self._handles.copy().values() if x._dispatcher is closing.dispatcher]
        if handles:
            self.flush()
        for handle in handles:
            if not block(handle.settled, closing.left_s):
                handle.cancel()


def _statement(plan: SharedJoin, params: Params) -> JoinStatement | None:
    with suppress(*FALLBACK_ERRORS):
        return None if plan.layouts.is_declined else JoinStatement(plan.values(params))
    return None
