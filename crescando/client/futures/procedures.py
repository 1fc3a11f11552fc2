"""Run a call that makes several requests, such as DDL, outside the main thread.

A signal handler can raise in the main thread after any call, for example between taking a lock and entering
the block that releases it. That thread therefore hands over the whole *procedure* in one step, and waits. It
passes an interrupt on to the procedure's next wait for the store, where a timeout could have ended it too.
"""

import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial, wraps
from queue import Empty, SimpleQueue
from typing import Any

from crescando.client.futures.promise import Promise, Waitable
from crescando.client.futures.workers import WorkerPool
from crescando.common.logs import flush_logs
from crescando.common.signals import refuse_blocking, refuse_reentry
from crescando.common.threads import Future, is_main_thread, this_thread


class _Procedure[T]:
    """One call, and the interrupt that is due to it."""

    def __init__(self, function: Callable[[], T], must_finish: bool) -> None:
        self.must_finish = must_finish
        self._function, self._caller = function, threading.get_ident()
        self._interrupt: KeyboardInterrupt | None = None
        self._wakeups: SimpleQueue[object] = SimpleQueue()
        self.callbacks: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        """The functions that the caller must run, and None at the end."""

    def run(self) -> T:
        if threading.get_ident() != self._caller:  # An exit handler may be unable to start a thread.
            current.procedure, this_thread.caller = self, self._caller
        try:
            return self._function()
        finally:
            current.procedure = this_thread.caller = None
            if this_thread.has_queued_logs:
                flush_logs()
            self.callbacks.put(None)

    def interrupt(self, cause: BaseException) -> None:
        self._interrupt = cause if isinstance(cause, KeyboardInterrupt) else KeyboardInterrupt()
        self._wakeups.put(None)

    def check(self) -> None:
        """Raise the interrupt, once, unless the procedure is already cleaning up after an error."""
        if (interrupt := self._interrupt) is not None and not self.must_finish and sys.exception() is None:
            self._interrupt = None
            raise interrupt

    def block(self, promise: Waitable, timeout_s: float) -> bool:
        """See `waiting.block`."""
        self._wakeups = wakeups = SimpleQueue[object]()
        promise.add_done_callback(wakeups.put)
        self.check()
        with suppress(Empty):
            while wakeups.get(timeout=timeout_s) is None:
                self.check()
            return True
        return False


class _Current(threading.local):
    procedure: _Procedure[Any] | None = None


current = _Current()

cleanups: set[Future[Any]] = set()
"""The interrupted procedures that have not ended. A closing session waits for them."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=cleanups.clear)


def run_procedure[T](
    function: Callable[[], T], cancel: Callable[[], object] | None = None, *, must_finish: bool = False
) -> T:
    """Return the result of a function that an interrupt may stop only while it waits for the store.

    After an interrupt, call `cancel` and wait until the function has ended. A second one ends that wait.
    """
    if not is_main_thread():
        return function()
    refuse_reentry()
    call, outcome = _Procedure(function, must_finish), Future[T]()
    try:
        WorkerPool(1, "crescando-procedure").submit(outcome, partial(copy_context().run, call.run))
        while (callback := call.callbacks.get()) is not None:
            callback()
    except BaseException as interrupt:
        if not (outcome.cancel() or outcome.done()):
            call.interrupt(interrupt)
            if not must_finish:
                cleanups.add(outcome)
                outcome.add_done_callback(cleanups.discard)
            if cancel is not None:
                cancel()
            outcome.exception()
        raise
    try:
        return outcome.result()
    finally:
        del outcome  # It would form a reference cycle with the traceback.


def procedure[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Make every call of a blocking function go through `run_procedure`."""

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        refuse_blocking()
        return run_procedure(partial(function, *args, **kwargs))

    return call


def finish_regardless() -> None:
    """Let no interrupt stop the running procedure, whose next request would otherwise be left incomplete."""
    if current.procedure is not None:
        current.procedure.must_finish = True


def call_back(function: Callable[[], object]) -> None:
    """Run the application's function in the thread of its call. Its error interrupts the procedure."""
    if (call := current.procedure) is None:
        function()
        return
    done = Promise[None]()

    def run() -> None:
        function()
        done.set_result(None)

    call.callbacks.put(run)
    call.block(done, threading.TIMEOUT_MAX / 2)
