"""Worker threads that exist only while they have work.

`ThreadPoolExecutor` refuses work once the main thread has returned, although other threads may still use a
store, and it keeps idle threads for every session and transaction.
"""

from __future__ import annotations

import asyncio
import atexit
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future

# Libraries that SQL loads on first use import this module, which fails after the main thread has returned.
from concurrent.futures import thread as _thread  # noqa: F401
from contextlib import contextmanager
from typing import Any, TypeVar

T = TypeVar("T")

_EXIT_WAIT_S = 2.0


class _Worker(threading.Thread):
    """A thread of a `WorkerPool`."""

    pool: WorkerPool


@atexit.register  # It runs after the handlers that close stores and cancel their work.
def _join_workers() -> None:
    """Let cancelled work end. A daemon thread that is still in C++ code at exit aborts the process."""
    end_s = time.monotonic() + _EXIT_WAIT_S
    for each in threading.enumerate():
        if isinstance(each, _Worker) and each.is_alive():
            each.join(max(0.0, end_s - time.monotonic()))


class WorkerPool:
    """Runs functions in submission order, in up to `size` threads. It is thread-safe."""

    def __init__(self, size: int, name: str, *, is_daemon: bool = False) -> None:
        self._size, self._name, self._is_daemon = size, name, is_daemon
        self._lock = threading.Lock()
        self._waiting: deque[tuple[Future[Any], Callable[[], Any]]] = deque()
        self._n_threads = 0
        self.is_sequential = size == 1

    def submit(self, future: Future[T], function: Callable[[], T]) -> None:
        """Complete `future` with the function's result, unless it is cancelled before its turn."""
        with self._lock:
            self._waiting.append((future, function))
        self._start_worker()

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
        worker = _Worker(target=self._work, name=self._name, daemon=self._is_daemon)
        worker.pool = self
        try:
            worker.start()
        except RuntimeError:  # From Python 3.12, an exit handler cannot start threads.
            self._work()

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._waiting or self._n_threads > self._size:
                    self._n_threads -= 1
                    return
                future, function = self._waiting.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(function())
                except BaseException as error:  # noqa: BLE001  # The waiter receives it.
                    future.set_exception(error)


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


async def in_thread(function: Callable[[], T]) -> T:
    """Like `asyncio.to_thread`, but also available after the main thread has returned."""
    future: Future[T] = Future()
    WorkerPool(1, "crescando-call").submit(future, function)
    return await asyncio.wrap_future(future)
