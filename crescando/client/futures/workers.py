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
from collections.abc import Callable
from concurrent.futures import Future

# Libraries that SQL loads on first use import this module, which fails after the main thread has returned.
from concurrent.futures import thread as _thread  # noqa: F401
from typing import Any, TypeVar

T = TypeVar("T")

_EXIT_WAIT_S = 2.0


class _Worker(threading.Thread):
    """A thread of a `WorkerPool`."""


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

    def submit(self, future: Future[T], function: Callable[[], T]) -> None:
        """Complete `future` with the function's result, unless it is cancelled before its turn."""
        with self._lock:
            self._waiting.append((future, function))
            if self._n_threads == self._size:
                return
            self._n_threads += 1
        try:
            _Worker(target=self._work, name=self._name, daemon=self._is_daemon).start()
        except RuntimeError:  # From Python 3.12, an exit handler cannot start threads.
            self._work()

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._n_threads -= 1
                    return
                future, function = self._waiting.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(function())
                except BaseException as error:  # noqa: BLE001  # The waiter receives it.
                    future.set_exception(error)


async def in_thread(function: Callable[[], T]) -> T:
    """Like `asyncio.to_thread`, but also available after the main thread has returned."""
    future: Future[T] = Future()
    WorkerPool(1, "crescando-call").submit(future, function)
    return await asyncio.wrap_future(future)
