"""Keep daemon threads out of DuckDB when the interpreter exits.

A daemon thread that asks for the interpreter lock during finalization is ended by unwinding its stack, which
aborts the process if DuckDB's C++ code is on it. That includes importing DuckDB and freeing its objects.
"""

import atexit
import os
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import suppress
from functools import partial
from typing import Any

from crescando.client.execution.dispatcher import READER
from crescando.client.futures.workers import WorkerPool
from crescando.common.threads import Future
from crescando.compute.guard import call_with
from crescando.errors import ReadCancelledError
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.sql.clock import carried

_ENDING = "the query was cancelled, because the program is ending"

_HOLDERS = {f"{__package__}.{name}" for name in ("database", "connections", "cancellation")}
"""The modules whose local variables refer to objects of DuckDB."""


class DuckDbThreads:
    """The work in DuckDB that an exit must wait for."""

    def __init__(self) -> None:
        self._running: dict[Future[Any], Cancellation] = {}
        self._is_exiting = False
        atexit.register(self._stop)
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._running.clear)

    def start[T](
        self, function: Callable[[], T], cancellation: Cancellation, workers: WorkerPool | None
    ) -> Future[T]:
        """Call a function in a worker."""
        outcome: Future[T] = Future()
        self._running[outcome] = cancellation
        outcome.add_done_callback(self._running.pop)
        if self._is_exiting and threading.current_thread().daemon:
            outcome.set_exception(ReadCancelledError(_ENDING))
        else:
            workers = workers or WorkerPool(1, "crescando-query", is_daemon=True)
            workers.submit(outcome, carried(partial(call_with, READER, READER.get(), _call, function)))
        return outcome

    def call[T](self, function: Callable[[], T]) -> T:
        """Call a brief function in this thread; raise `ReadCancelledError` if an exit would not wait."""
        if not threading.current_thread().daemon:
            return _call(function)
        ended: Future[None] = Future()
        ended.set_running_or_notify_cancel()
        self._running[ended] = Cancellation()
        try:
            if self._is_exiting:
                raise ReadCancelledError(_ENDING)
            return _call(function)
        finally:
            del self._running[ended]
            ended.set_result(None)

    def _stop(self) -> None:
        """Cancel the remaining queries; only daemon threads can still be waiting for them."""
        self._is_exiting = True
        running = self._running.copy()
        for cancellation in running.values():
            cancellation.cancel()
        # An interrupt in `start` can leave a query without a thread, which would never end.
        wait([outcome for outcome in running if not outcome.cancel()])


def _call[T](function: Callable[[], T]) -> T:
    """Call a function, and free the objects of DuckDB that its error would pass on to other threads."""
    try:
        return function()
    except Exception as error:
        _clear_frames(error)
        raise


def _clear_frames(error: BaseException) -> None:
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if frame.f_globals.get("__name__") in _HOLDERS:
            with suppress(RuntimeError):  # It is still running.
                frame.clear()
    if error.__context__ is not None:
        _clear_frames(error.__context__)


THREADS = DuckDbThreads()
