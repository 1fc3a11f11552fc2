"""The event loop of an embedded store, in one background thread, and the agenda of the turns in it.

All protocol cores of a store run in it, one turn at a time; users' threads and
the scanning threads only hand things over.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

from crescando.errors import ClosedError, DeadlineError
from crescando.process import Handle

T = TypeVar("T")


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a new event loop: uvloop's if installed, which has faster sockets and cross-thread wake-ups."""
    try:
        import uvloop

        # libuv aborts the process if one of its descriptors has the number of a closed standard stream.
        for descriptor in range(3):
            os.fstat(descriptor)
    except (ImportError, OSError):
        return asyncio.new_event_loop()
    loop: asyncio.AbstractEventLoop = uvloop.new_event_loop()
    return loop


TURNS_S = 0.005
"""For how long turns are taken before sockets and users' tasks get theirs."""


class Agenda:
    """What the processes of one event loop are to do; a `Scheduler` for pumps.

    What one turn hands to another process of the same loop is taken up right
    after, round by round: a pass through the event loop costs as much as a turn, and
    one put takes ten of those. Under load somebody always has something to do, so
    the loop gets its pass after a while all the same.

    Parameters
    ----------
    loop : asyncio.AbstractEventLoop
        Everything is called in its thread.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.now_s: Callable[[], float] = time.monotonic
        self._loop = loop
        self._due: deque[Callable[[], None]] = deque()
        self._handed: deque[Callable[[], None]] = deque()
        self._is_scheduled = False

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Call in the next round."""
        self._due.append(callback)
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._work)

    def call_at(self, when_s: float, callback: Callable[[], None]) -> Handle:
        """Call back at a time."""
        delay_s = when_s - self.now_s()
        # uvloop rounds to milliseconds; a timer that fired at once would be set again in a busy loop.
        return self._loop.call_later(max(delay_s, 0.001) if delay_s > 0 else 0, callback)

    def hand_over(self, callback: Callable[[], None]) -> None:
        """Call back from any thread; the turns that result run in the same pass of the event loop."""
        self._handed.append(callback)
        self._loop.call_soon_threadsafe(self._take_over)

    def _take_over(self) -> None:
        was_scheduled, self._is_scheduled = self._is_scheduled, True
        try:
            # All at once, so that concurrent callers share a turn.
            for _ in range(len(self._handed)):
                self._handed.popleft()()
        finally:
            if not was_scheduled:
                self._work()

    def _work(self) -> None:
        due, now_s = self._due, self.now_s
        take = due.popleft
        until_s = now_s() + TURNS_S
        try:
            # What is added meanwhile comes behind what is due: inputs gather into turns.
            while due:
                take()()
                if now_s() >= until_s:
                    break
        finally:
            self._is_scheduled = bool(due)
            if due:
                self._loop.call_soon(self._work)


class LoopThread:
    """A running event loop.

    Parameters
    ----------
    name : str
        Of the thread, as debuggers show it.
    loop : asyncio.AbstractEventLoop, optional
        A loop that is not running. Defaults to `new_event_loop`.

    Attributes
    ----------
    agenda : Agenda
        For the processes that run in it.
    lock : threading.Lock
        Guards what users' threads and the loop share; never held for long.
    """

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self.loop = loop or new_event_loop()
        self.agenda = Agenda(self.loop)
        self.lock = threading.Lock()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._is_stopped = False
        self._thread.start()

    def _run(self) -> None:
        asyncio.set_event_loop(self.loop)
        self.loop.run_forever()

    # From other threads.

    @property
    def is_stopped(self) -> bool:
        """Whether nothing more is called in it."""
        return self._is_stopped

    def hand_over(self, callback: Callable[[], None]) -> None:
        """Have something called in the loop's thread.

        Raises
        ------
        ClosedError
            If the loop has ended.
        """
        if self._is_stopped:
            raise ClosedError("the store is closed")
        try:
            self.agenda.hand_over(callback)
        except RuntimeError:
            raise ClosedError("the store is closed") from None

    def call(self, function: Callable[[], T], timeout_s: float = 10.0) -> T:
        """Call a function in the loop's thread and give its result.

        Raises
        ------
        DeadlineError
            If the loop does not come to it in time.
        """
        result: Future[T] = Future()

        def run() -> None:
            try:
                result.set_result(function())
            except BaseException as error:  # noqa: BLE001  # Raised again where it was asked for.
                result.set_exception(error)

        self.hand_over(run)
        try:
            return result.result(timeout_s)
        except TimeoutError:
            raise DeadlineError(f"the store's event loop did not respond within {timeout_s} s") from None

    def stop(self, timeout_s: float) -> None:
        """End the loop and join its thread."""
        if self._is_stopped:
            return
        self._is_stopped = True
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(timeout_s)
        if not self._thread.is_alive():
            self.loop.close()
