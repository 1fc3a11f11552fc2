"""Pass submitted operations from application threads to a store's event loop, as many at a time as possible.

Each handover costs a message to the routers and a scan, so a submission may wait for others. It leaves the
queue in one of three ways:

- At once: `add` without an event loop.
- At the end of the caller's event loop iteration, so that a thousand tasks share one message: `add` with it.
- When a thread that pipelines operations pauses: `hold`.

A thread that is about to block on a queued operation calls `flush`, which releases them all.

Invariants:

- Batches leave in submission order and are never split.
- A thread records that a drain is scheduled only afterwards, so `KeyboardInterrupt` can cause a redundant
  drain, but never prevent one.
- The loop takes a bounded number of operations per iteration, so that no client starves its other work.
"""

from asyncio import AbstractEventLoop, TimerHandle
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import Lock

from crescando.common.signals import refuse_reentry
from crescando.composition.runtime.loop import LoopThread
from crescando.errors import ClosedError
from crescando.roles.client.tracking.records import TokenBatch

DRAIN_MAX = 1 << 11
"""The loop takes no further batch in one iteration once it has this many operations."""

BACKLOG_MAX = 1 << 14
"""Queued operations at which `throttle` blocks; enough that the loop never runs dry."""

DEFER_MAX_S = 0.02
"""The wait for the end of a caller's event loop iteration; a notebook cell is one long iteration."""

DEFERRALS_MAX = 4
"""An iteration that keeps submitting has up to this many such waits. The parts of a divided crowd of tasks
would go on taking turns, each with a scan of its own.
"""

LINGER_S, BURST = 0.002, 8
"""Held operations are sent once fewer than `BURST` arrive in `LINGER_S`, or after `DEFER_MAX_S`."""

STOP_CHECK_S = 0.1
"""Interval at which a blocked thread checks whether the loop has stopped."""


class SubmissionQueue:
    """A session's batches that the store's loop has not taken yet. The loop's lock guards the queue.

    `consume` is called in the loop's thread with the batches that leave it.
    """

    def __init__(
        self,
        loop: LoopThread,
        consume: Callable[[deque[TokenBatch]], object],
        drain_max: int = DRAIN_MAX,
        backlog_max: int = BACKLOG_MAX,
    ) -> None:
        self._loop = loop
        self._consume = consume
        self._drain_max = drain_max
        self._backlog_max = backlog_max
        self._batches: deque[TokenBatch] = deque()
        self._n_added = self._n_taken = 0  # Operations queued and dequeued so far.
        self._n_drains = 0
        self._scheduled_at = -1
        """The value of `_n_drains` before a drain was last scheduled. While the two are equal, it is due."""
        # Whether the `DEFER_MAX_S` timer is set, and a burst is being held.
        self._has_timer = self._is_lingering = False
        self._linger: TimerHandle | None = None
        self._caller_loop: AbstractEventLoop | None = None
        """The application's event loop whose current iteration ends with a call of `flush`."""

    def add(self, batch: TokenBatch, caller_loop: AbstractEventLoop | None) -> bool:
        """Queue a batch, under the lock; return whether to call `schedule` after releasing it."""
        self._n_added += len(batch.tokens)  # First, because an interrupt can follow any call.
        self._batches.append(batch)
        if self._scheduled_at == self._n_drains or (
            caller_loop is not None and caller_loop is self._caller_loop
        ):
            return False
        # Of two event loops, the one whose iteration ends first releases the batches of both.
        self._caller_loop = caller_loop
        return True

    def ends_with(self, first_token: int) -> bool:
        """Return, under the lock, whether the latest queued batch is the one that begins with a token."""
        return bool(self._batches) and self._batches[-1].tokens[0] == first_token

    def schedule(self, caller_loop: AbstractEventLoop | None) -> None:
        """Drain the queue now, or when `caller_loop` ends its iteration.

        Raises `ClosedError` if the store's loop has stopped.
        """
        if caller_loop is None:
            self._schedule_drain()
        else:
            caller_loop.call_soon(self.flush)
            if not self._has_timer:
                self._call_soon(self._start_timer)

    def _schedule_drain(self) -> None:
        n_drains = self._n_drains
        self._loop.call_threadsafe(self._drain)
        self._scheduled_at = n_drains

    def _start_timer(self, n_waits: int = 1) -> None:
        if not self._has_timer:
            self._has_timer = True
            self._loop.loop.call_later(DEFER_MAX_S, self._on_timer, self._n_added, self._n_drains, n_waits)

    def _on_timer(self, n_before: int, n_drains: int, n_waits: int) -> None:
        self._has_timer = False
        if self._n_drains != n_drains:  # Its own iteration has ended.
            if self._caller_loop is not None:
                self._start_timer()
        elif n_waits < DEFERRALS_MAX and n_before + BURST <= self._n_added < self._n_taken + self._drain_max:
            self._start_timer(n_waits + 1)
        else:
            self.flush()

    def hold(self, batch: TokenBatch) -> bool:
        """Like `add`, expecting more batches; return whether to call `linger`."""
        self._n_added += len(batch.tokens)
        self._batches.append(batch)
        return not (self._is_lingering or self._scheduled_at == self._n_drains)

    def linger(self) -> None:
        """Drain the queue when the burst of held operations ends."""
        self._is_lingering = True
        try:
            self._loop.call_threadsafe(self._start_lingering)
        except BaseException:
            self._is_lingering = False
            raise

    def _start_lingering(self, until_s: float | None = None) -> None:
        if self._linger is None:
            loop = self._loop.loop
            until_s = until_s or loop.time() + DEFER_MAX_S
            self._linger = loop.call_later(LINGER_S, self._on_lingered, self._n_added, until_s)

    def _on_lingered(self, n_before: int, until_s: float) -> None:
        self._linger = None
        is_growing = n_before + BURST <= self._n_added < self._n_taken + self._drain_max
        if is_growing and self._loop.loop.time() < until_s:
            self._start_lingering(until_s)
        else:
            self._drain()

    def flush(self) -> None:
        """Drain the queue without further delay."""
        if self._caller_loop is None and (self._scheduled_at == self._n_drains or not self._batches):
            return
        refuse_reentry()
        with self._loop.lock:
            self._caller_loop = None
            if self._scheduled_at == self._n_drains or not self._batches:
                return
        try:
            self._schedule_drain()
        except ClosedError:
            return

    def throttle(self) -> None:
        """If the backlog is large, block until the loop has taken it. Must not be called in an event loop.

        Without this backpressure, a thread that submits a million operations would keep the GIL from the
        threads that execute them, and from other clients.
        """
        if self._n_added - self._n_taken < self._backlog_max:
            return
        gate = Lock()
        gate.acquire()
        with suppress(ClosedError):  # The next submission raises it.
            self.call_after_queued(gate.release)
            while not gate.acquire(timeout=STOP_CHECK_S) and not self._loop.is_stopped:
                pass

    def call_after_queued(self, callback: Callable[[], object]) -> None:
        """Run a callback in the loop's thread once the operations queued so far have been consumed.

        Raises `ClosedError` if the store's loop has stopped.
        """
        self._loop.call_threadsafe(partial(self._drain_then_call, self._n_added, callback))

    def _drain_then_call(self, n_ahead: int, callback: Callable[[], object]) -> None:
        # As a closure that refers to itself, it would retain each reply until a garbage collection.
        try:
            if self._n_taken < n_ahead:
                with self._loop.lock:
                    batches = self._pop_batches()
                self._consume(batches)
        finally:
            # In the same iteration if possible: a brief read would complete before its cancellation.
            if self._n_taken >= n_ahead:
                callback()
            else:
                self._call_soon(partial(self._drain_then_call, n_ahead, callback))

    def _drain(self) -> None:
        """Consume one iteration's share of the queue, and schedule the rest."""
        with self._loop.lock:
            batches = self._pop_batches()
            self._n_drains += 1
            if has_more := bool(self._batches):
                self._scheduled_at = self._n_drains
            self._is_lingering = False
        if self._linger is not None:
            self._linger.cancel()
            self._linger = None
        if has_more:  # First, because `_consume` may raise.
            self._call_soon(self._drain)
        if batches:
            self._consume(batches)

    def _pop_batches(self) -> deque[TokenBatch]:
        queued = self._batches
        if self._n_added - self._n_taken <= self._drain_max:
            self._n_taken, self._batches = self._n_added, deque()
            return queued
        batches: deque[TokenBatch] = deque()
        stop = self._n_taken + self._drain_max
        while self._n_taken < stop:
            batches.append(queued.popleft())
            self._n_taken += len(batches[-1].tokens)
        return batches

    def _call_soon(self, callback: Callable[[], None]) -> None:
        try:
            self._loop.call_threadsafe(callback)
        except ClosedError:
            return  # The thread that stops the loop fails the operations that are still queued.
