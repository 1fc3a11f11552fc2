"""The background event loop of a store, and the scheduler of the turns that run in it.

All cores of a store run in this loop, one turn at a time. User threads and scan threads only pass callbacks
to it.
"""

import asyncio
import os
import queue
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context

from crescando.common.clock import time
from crescando.common.logs import get_logger
from crescando.common.signals import refuse_blocking, refuse_reentry
from crescando.common.threads import Future, StoreThread, is_collecting, new_mutex
from crescando.errors import ClosedError, DeadlineError, SpecError
from crescando.process import Handle

get_logger("asyncio")  # The loop reports the errors of its callbacks there.


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a new event loop: uvloop's if installed, which has faster sockets and cross-thread wake-ups."""
    try:
        import uvloop

        # libuv aborts the process if one of its descriptors has the number of a closed standard stream.
        for descriptor in range(3):
            os.fstat(descriptor)
    except ImportError, OSError, RuntimeError:  # The last is raised once the main thread has returned.
        standard = asyncio.new_event_loop()
        with suppress(AttributeError):  # The application's policy may have chosen another implementation.
            standard.time = time.monotonic  # type: ignore[method-assign]  # See `common.clock`.
        return standard
    loop: asyncio.AbstractEventLoop = uvloop.new_event_loop()
    return loop


def require_native_threads() -> None:
    """Raise `SpecError` if threads are greenlets, since the event loop would then block all its callers."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    # gevent's queues cannot pass work between native threads either.
    has_green_queues = queue.SimpleQueue.__module__.startswith("gevent")
    if has_green_queues or (gevent is not None and gevent.is_module_patched("threading")):
        library = "gevent"
    elif eventlet is not None and eventlet.is_monkey_patched("thread"):
        library = "eventlet"
    else:
        return
    raise SpecError(
        f"crescando needs native threads and queues, which {library} has replaced in this process; "
        "use thread or process workers, or connect to `crescando-postgres` with a PostgreSQL driver"
    )


UNWIND_S = 0.5
"""How long cancelled tasks may take to end when the loop stops."""

TURNS_S = 0.005
"""How long consecutive turns may run before the loop serves its sockets and other tasks."""


class LoopScheduler:
    """The `Scheduler` for the drivers of one event loop. Only `call_threadsafe` may be called from other
    threads.

    It runs queued callbacks back to back, because an iteration of the event loop costs as much as a turn and
    one write takes five or six turns. Under load the queue is never empty, so it yields after `TURNS_S`.

    Callbacks run in an empty context. By default they would inherit the caller's context variables, which
    refer to its statement and transaction, and pass them on to every timer that they set, indefinitely.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.now_s: Callable[[], float] = time.monotonic
        self._loop = loop
        self._due: deque[Callable[[], None]] = deque()
        self._from_threads: deque[Callable[[], None]] = deque()
        self._is_scheduled = False

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Run a callback after those already queued."""
        self._due.append(callback)
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run_due, context=Context())

    def call_at(self, when_s: float, callback: Callable[[], None]) -> Handle:
        """Run a callback at a monotonic time."""
        delay_s = when_s - self.now_s()
        # uvloop rounds to milliseconds; a timer that fired at once would be set again in a busy loop.
        return self._loop.call_later(max(delay_s, 0.001) if delay_s > 0 else 0, callback, context=Context())

    def call_threadsafe(self, callback: Callable[[], None]) -> None:
        """Run a callback from any thread; the resulting turns run in the same iteration of the loop."""
        self._from_threads.append(callback)
        # Waking the loop takes a system call. Its own thread needs that only in a finalizer, which may have
        # interrupted the loop as it was about to sleep.
        if asyncio._get_running_loop() is self._loop and not is_collecting():
            self._loop.call_soon(self._run_from_threads, context=Context())
        else:
            self._loop.call_soon_threadsafe(self._run_from_threads, context=Context())

    def _run_from_threads(self) -> None:
        was_scheduled, self._is_scheduled = self._is_scheduled, True
        try:
            # All at once, so that concurrent callers share a turn.
            for _ in range(len(self._from_threads)):
                self._from_threads.popleft()()
        finally:
            if not was_scheduled:
                self._run_due()

    def _run_due(self) -> None:
        due, now_s = self._due, self.now_s
        take = due.popleft
        until_s = now_s() + TURNS_S
        try:
            # New callbacks join the end of the queue, so that inputs accumulate before a turn.
            while due:
                take()()
                if now_s() >= until_s:
                    break
        finally:
            self._is_scheduled = bool(due)
            if due:
                self._loop.call_soon(self._run_due, context=Context())


class LoopThread:
    """An event loop that runs in a daemon thread called `name`.

    `loop` must not be running yet, and defaults to `new_event_loop`.

    Attributes
    ----------
    scheduler : LoopScheduler
        Schedules the processes in the loop.
    lock : threading.RLock
        Guards the state that user threads share with the loop; held only briefly.
    """

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop | None = None) -> None:
        require_native_threads()
        self.loop = loop or new_event_loop()
        self.scheduler = LoopScheduler(self.loop)
        self.lock = new_mutex()
        self._thread = StoreThread(target=self._run, name=name, daemon=True)
        self._is_stopped = False
        self._thread.start()

    def _run(self) -> None:
        asyncio.set_event_loop(self.loop)
        self.loop.run_forever()
        # A cancelled connection attempt needs more iterations, or closing the loop prints a traceback.
        if cancelled := [task for task in asyncio.all_tasks(self.loop) if task.cancelling()]:
            self.loop.run_until_complete(asyncio.wait(cancelled, timeout=UNWIND_S))

    # Called from other threads.

    @property
    def is_stopped(self) -> bool:
        """Whether the loop has stopped accepting callbacks."""
        return self._is_stopped

    def call_threadsafe(self, callback: Callable[[], None]) -> None:
        """Run a callback in the loop's thread; raise `ClosedError` if the loop has stopped."""
        if self._is_stopped:
            raise ClosedError("the store is closed")
        try:
            self.scheduler.call_threadsafe(callback)
        except RuntimeError:
            raise ClosedError("the store is closed") from None

    def call[T](self, function: Callable[[], T], timeout_s: float = 10.0) -> T:
        """Call a function in the loop's thread and return its result; raise `DeadlineError` on timeout."""
        refuse_reentry()
        refuse_blocking()
        result: Future[T] = Future()

        def run() -> None:
            try:
                result.set_result(function())
            except BaseException as error:  # noqa: BLE001  # Re-raised in the calling thread.
                result.set_exception(error)

        self.call_threadsafe(run)
        try:
            return result.result(timeout_s)
        except TimeoutError:
            raise DeadlineError(f"the store's event loop did not respond within {timeout_s} s") from None

    def stop(self, timeout_s: float) -> None:
        """Stop the loop and join its thread."""
        if self._is_stopped:
            return
        self._is_stopped = True
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(timeout_s)
        if not self._thread.is_alive():
            self.loop.close()
