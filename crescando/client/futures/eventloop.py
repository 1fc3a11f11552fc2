"""Let asyncio tasks wait, with a timeout, for promises that another thread completes.

Invariants:

- Promises that complete while the event loop is busy wake it once, not once per task.
- Waits with equal timeouts expire in the order in which they began, so they share one timer.
- A wait that expires or is cancelled does not cancel the operation.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import groupby
from operator import attrgetter

import msgspec

from crescando.client.futures.promise import Waitable

IDLE_TIMERS_MAX = 8
"""Up to this many timers outlive their waits, so that the usual timeouts need no new timer for each wait."""


class LoopWaits:
    """The waiting tasks of one event loop. Only `wake` may be called from another thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._now_s = loop.time
        self._ready: deque[asyncio.Future[bool]] = deque()
        self._is_scheduled = False
        self._by_timeout: dict[float, dict[asyncio.Future[bool], float]] = {}
        self._timers: dict[float, asyncio.TimerHandle] = {}

    def begin(self, promise: Waitable, timeout_s: float) -> asyncio.Future[bool]:
        """Return a future that becomes True when the promise is done, or False after `timeout_s`.

        The caller must call `end` afterwards, even if it is cancelled.
        """
        waiter: asyncio.Future[bool] = self._loop.create_future()
        waiting = self._by_timeout.get(timeout_s)
        if waiting is None:
            waiting = self._by_timeout[timeout_s] = {}
            self._timers[timeout_s] = self._loop.call_later(timeout_s, self._expire, timeout_s)
        waiting[waiter] = self._now_s() + timeout_s
        promise.add_done_callback(Waker(self, waiter))
        return waiter

    def end(self, waiter: asyncio.Future[bool], timeout_s: float) -> None:
        """Unregister a wait, whether or not it has completed."""
        waiting = self._by_timeout.get(timeout_s)
        if waiting is not None:
            waiting.pop(waiter, None)
            if not waiting and len(self._timers) > IDLE_TIMERS_MAX:
                del self._by_timeout[timeout_s]
                self._timers.pop(timeout_s).cancel()

    def wake(self, waiters: Iterable[asyncio.Future[bool]]) -> None:
        """Resume the tasks that wait on these futures; any thread may call this."""
        self._ready.extend(waiters)
        if asyncio._get_running_loop() is self._loop:  # This saves a system call and an iteration.
            self._wake_ready()
        elif not self._is_scheduled:
            self._is_scheduled = True
            # Raised if the loop is closed, in which case no task is waiting.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._wake_all)

    def _wake_all(self) -> None:
        # Cleared before draining, so that a concurrent `wake` schedules another call.
        self._is_scheduled = False
        self._wake_ready()

    def _wake_ready(self) -> None:
        ready = self._ready
        while ready:
            waiter = ready.popleft()
            if not waiter.done():
                waiter.set_result(True)

    def _expire(self, timeout_s: float) -> None:
        """Time out the expired waits, and set the timer for the next one."""
        waiting, now_s = self._by_timeout[timeout_s], self._now_s()
        for waiter, end_s in waiting.items():
            if end_s > now_s:
                self._timers[timeout_s] = self._loop.call_at(end_s, self._expire, timeout_s)
                return
            if not waiter.done():
                waiter.set_result(False)
        del self._by_timeout[timeout_s], self._timers[timeout_s]


class Waker(msgspec.Struct, gc=False, eq=False):
    """A promise callback that resumes one task. Thousands exist at once, so the GC does not track them."""

    waits: LoopWaits
    waiter: asyncio.Future[bool]

    def __call__(self, _: object) -> None:
        if (gathered := _running.gathered) is None:
            self.waits.wake((self.waiter,))
        else:
            gathered.append(self)

    @staticmethod
    def call_all(wakers: list[Waker], callbacks: Sequence[Callable[[], None]]) -> None:
        """Run callbacks, and then wake their tasks together with those of some wakers.

        Tasks that resumed apart would send their next operations apart, which would then not share a scan.
        """
        if (gathered := _running.gathered) is not None:
            gathered += wakers
            for callback in callbacks:
                callback()
            return
        try:
            _running.gathered = wakers
            for callback in callbacks:
                callback()
        finally:
            _running.gathered = None
            for waits, group in groupby(wakers, _WAITS):
                waits.wake(map(_WAITER, group))


_WAITS, _WAITER = attrgetter("waits"), attrgetter("waiter")


class _Running(threading.local):
    """Caches the `LoopWaits` of the event loop that last ran in this thread."""

    loop: asyncio.AbstractEventLoop | None = None
    waits: LoopWaits
    gathered: list[Waker] | None = None
    """The wakers that the running `Waker.call_all` will call."""


_running = _Running()


def current_waits() -> LoopWaits:
    """Return the `LoopWaits` of the running event loop."""
    loop = asyncio.get_running_loop()
    if _running.loop is not loop:
        _running.loop, _running.waits = loop, LoopWaits(loop)
    return _running.waits
