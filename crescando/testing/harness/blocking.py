"""Run blocking calls of the client API, such as DDL, in virtual time.

Each call has a thread, but only one thread runs at a time: a call that waits hands control back to the
simulator, which resumes it from an event. Runs therefore stay deterministic.
"""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

from crescando.client.futures import waiting
from crescando.client.futures.promise import Promise, Waitable

STALL_S = 120.0
"""Real seconds after which a call is assumed to wait for something that the simulator does not know."""

_block = waiting.block


class _Abandoned(BaseException):
    """Unwinds a call whose application has ended."""


class BlockingCall[T](threading.Thread):
    """One call in the application of `loop`; await `future` for its result."""

    def __init__(self, loop: asyncio.AbstractEventLoop, function: Callable[[], T]) -> None:
        super().__init__(name="crescando-simulated-call", daemon=True)
        self.future: asyncio.Future[T] = loop.create_future()
        self._loop, self._function = loop, function
        self._resumed, self._paused = threading.Semaphore(0), threading.Semaphore(0)
        self._n_waits = 0
        self._is_abandoned = self._is_finished = False
        self.start()
        loop.call_soon(self._resume, 0)

    def run(self) -> None:
        self._resumed.acquire()
        try:
            if not self._is_abandoned:
                self.future.set_result(self._function())
        except Exception as error:  # noqa: BLE001  # The awaiting task receives it.
            if not self._is_abandoned:
                self.future.set_exception(error)
        except _Abandoned:
            pass
        finally:
            self._is_finished = True
            self._paused.release()

    def _resume(self, wait: int) -> None:
        """Run the call until it waits again, unless another event has already ended this wait."""
        if wait == self._n_waits and not self._is_finished:
            self._n_waits += 1
            self._resumed.release()
            if not self._paused.acquire(timeout=STALL_S):
                raise RuntimeError("a simulated call blocks outside the simulator")

    def block(self, promise: Waitable, timeout_s: float) -> bool:
        """Like `waiting.block`, in the call's own thread."""
        if timeout_s and not (promise.done() or self._is_abandoned):
            wait = self._n_waits
            promise.add_done_callback(lambda _: self._loop.call_soon(self._resume, wait))
            self._loop.call_later(timeout_s, self._resume, wait)
            self._paused.release()
            self._resumed.acquire()
        if self._is_abandoned:
            raise _Abandoned
        return promise.done()

    def abandon(self) -> None:
        """End the call's thread."""
        self._is_abandoned = True
        self._resume(self._n_waits)
        self.join()


def current_call() -> BlockingCall[Any] | None:
    """Return the call that this thread runs, if any."""
    thread = threading.current_thread()
    return thread if isinstance(thread, BlockingCall) else None


def block(promise: Waitable, timeout_s: float) -> bool:
    """Replaces `waiting.block`."""
    call = current_call()
    return _block(promise, timeout_s) if call is None else call.block(promise, timeout_s)


def sleep(real_sleep: Callable[[float], None], seconds: float) -> None:
    """Replaces `time.sleep`."""
    call = current_call()
    real_sleep(seconds) if call is None else call.block(Promise[None](), seconds)
