"""Worker threads that exist only while they have work, unless a server keeps `SPARES`.

`ThreadPoolExecutor` refuses work once the main thread has returned, although other threads may still use a
store, and it keeps idle threads for every session and transaction.
"""

import asyncio
import os
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from typing import Any

from crescando.common.clock import time
from crescando.common.threads import Future, Mutex, in_one_step, new_mutex

# Libraries that SQL loads on first use import this module, which fails after the main thread has returned.
with suppress(RuntimeError):
    from concurrent.futures import thread as _thread  # noqa: F401


_EXIT_WAIT_S = 2.0

SPARES_MAX = 32

LINGER_S = 0.05
"""In a server, a thread that cannot become a spare waits this long for the next statement of a script."""


class _Worker(threading.Thread):
    """A thread of a `WorkerPool`."""

    def __init__(self, pool: WorkerPool) -> None:
        super().__init__(name=pool.name, daemon=pool.is_daemon)
        self.pool = pool
        self.assignments: SimpleQueue[WorkerPool | None] = SimpleQueue()

    def run(self) -> None:
        self.pool.work()
        while self.daemon and SPARES.add(self):
            self.name = "crescando-spare"
            if (pool := self.assignments.get()) is None:
                return
            self.pool, self.name = pool, pool.name
            pool.work()


class _Spares:
    """Idle daemon threads that any pool can take. Starting a thread blocks the caller until it runs."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all threads, which a forked process does not have."""
        self._lock, self._idle, self._owners = Mutex(), list[_Worker](), set[object]()

    def keep_for(self, owner: object) -> None:
        """Keep threads after their work, until `release`."""
        with self._lock:
            self._owners.add(owner)

    @property
    def are_wanted(self) -> bool:
        """Whether any owner keeps threads."""
        return bool(self._owners)

    def release(self, owner: object = None) -> None:
        """Remove an owner, or else all of them, and end the idle threads."""
        with self._lock:
            self._owners = set() if owner is None else self._owners - {owner}
            while self._idle:
                self._idle.pop().assignments.put(None)

    def add(self, worker: _Worker) -> bool:
        """Keep a thread; return False if it must end instead."""
        with self._lock:
            if not self._owners or len(self._idle) >= SPARES_MAX:
                return False
            self._idle.append(worker)
            return True

    def assign(self, pool: WorkerPool) -> bool:
        """Have an idle thread work for a pool; return False if there is none."""
        with self._lock:
            if not self._idle:
                return False
            self._idle.pop().assignments.put(pool)
            return True


SPARES = _Spares()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=SPARES.reset)


def join_workers() -> None:
    """Let cancelled work end. A daemon thread that is still in C++ code at exit aborts the process."""
    SPARES.release()
    end_s = time.monotonic() + _EXIT_WAIT_S
    for each in threading.enumerate():
        if isinstance(each, _Worker) and each.is_alive():
            each.join(max(0.0, end_s - time.monotonic()))


class WorkerPool:
    """Runs functions in submission order, in up to `size` threads. It is thread-safe."""

    def __init__(self, size: int, name: str, *, is_daemon: bool = False) -> None:
        self._size, self.name, self.is_daemon = size, name, is_daemon
        self._lock = new_mutex()
        self._waiting: deque[tuple[Future[Any], Callable[[], Any]]] = deque()
        self._n_threads = 0
        self._submitted: threading.Condition | None = None
        """Wakes the only thread of a sequential pool while it lingers."""
        self.is_sequential = size == 1

    def submit[T](self, future: Future[T], function: Callable[[], T]) -> None:
        """Complete `future` with the function's result, unless it is cancelled before its turn."""
        with self._lock:
            self._waiting.append((future, function))
            if self._submitted is not None:
                self._submitted.notify()
            needs_thread = self._n_threads < self._size
        if needs_thread:
            in_one_step(self._start_worker)

    @property
    def is_current(self) -> bool:
        """Whether the running thread is one of the pool's."""
        thread = threading.current_thread()
        return isinstance(thread, _Worker) and thread.pool is self

    def resize(self, change: int) -> None:
        """Change the limit on threads. A surplus thread ends after its current function."""
        with self._lock:
            self._size += change
        self._start_worker()

    def _start_worker(self) -> None:
        with self._lock:
            if self._n_threads >= self._size or not self._waiting:
                return
            self._n_threads += 1
        if self.is_daemon and SPARES.assign(self):
            return
        try:
            _Worker(self).start()
        except RuntimeError:  # From Python 3.12, an exit handler cannot start threads.
            self.work()

    def work(self) -> None:
        """Run the waiting functions, as one of the pool's threads."""
        while True:
            with self._lock:
                if not self._waiting and self.is_sequential and not self.is_daemon and SPARES.are_wanted:
                    self._submitted = self._submitted or threading.Condition(self._lock)
                    self._submitted.wait(LINGER_S)
                if not self._waiting or self._n_threads > self._size:
                    self._n_threads -= 1
                    return
                future, function = self._waiting.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(function())
                except BaseException as error:  # noqa: BLE001  # The waiter receives it.
                    future.set_exception(error)
            del future, function  # A lingering thread must not retain a result.


@contextmanager
def outside_pool() -> Iterator[None]:
    """Let another thread replace a worker that waits for a lock, whose holder may need the same pool."""
    thread = threading.current_thread()
    if not isinstance(thread, _Worker) or thread.pool.is_sequential:
        yield
        return
    thread.pool.resize(1)
    try:
        yield
    finally:
        thread.pool.resize(-1)


async def in_thread[T](function: Callable[[], T]) -> T:
    """Like `asyncio.to_thread`, but also available after the main thread has returned."""
    future: Future[T] = Future()
    WorkerPool(1, "crescando-call").submit(future, function)
    return await asyncio.wrap_future(future)
