"""Runs a `Member` in real time.

One lock guards the core. Application threads call it directly; connections, frames and turns are handled
in the event loop's thread, so frames cannot cross a change of connection.
"""

import asyncio
import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from crescando.errors import ClosedError, RemoteProtocolError, SessionRefusedError, SpecError
from crescando_groups.errors import StoppedError
from crescando_groups.member import Member

logger = logging.getLogger(__name__)


class Wire(Protocol):
    """Carries one member's frames. It is called in the event loop's thread."""

    def transmit(self, frames: list[tuple[str, bytes]]) -> None:
        """Send frames to connected peers."""

    def close(self) -> None:
        """End all connections. Safe to call twice."""


class LoopThread:
    """An event loop in a daemon thread, which ends when its last user has released it."""

    def __init__(self, name: str, n_users: int) -> None:
        self.loop = asyncio.new_event_loop()
        self._n_users, self._lock = n_users, threading.Lock()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        # The runner cancels the remaining tasks and closes the loop.
        with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
            runner.get_loop().run_forever()
            runner.run(asyncio.sleep(0))  # Closed connections release their sockets in a later iteration.

    def release(self) -> None:
        """Release one reference; the last call waits for the thread."""
        with self._lock:
            self._n_users -= 1
            if self._n_users:
                return
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()


class Driver:
    """Connects a member to a clock, a wire and waiting callers.

    Attributes
    ----------
    changed : threading.Condition
        Guards the member and is notified after every turn.
    faults : dict
        Why there is no connection to a peer, where that is known.
    """

    wire: Wire

    def __init__(self, member: Member[Any], thread: LoopThread) -> None:
        self.member, self.me, self.loop = member, member.context.me, thread.loop
        self.changed = threading.Condition()
        self.faults: dict[str, SessionRefusedError] = {}
        self.is_closed = False
        self._thread = thread
        self._has_connected = self._is_scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._waiters: set[asyncio.Future[None]] = set()

    # Called by the application.

    def check(self) -> None:
        """Raise an error if the member cannot be used."""
        if self.is_closed:
            raise ClosedError(f"member {self.me!r} is closed")
        if self.member.stopped:
            raise StoppedError(f"member {self.me!r} has stopped: {self.member.stopped}")
        if not self._has_connected:
            # A misconfigured newcomer must not disturb members that already work together.
            self.check_refusals()

    def check_refusals(self) -> None:
        """Raise an error if a peer cannot connect until its configuration or ours changes."""
        for peer, fault in self.faults.items():
            if fault.is_permanent and not self.member.context.is_down(peer):
                raise SessionRefusedError(fault.peer, fault.reason, True)

    def wait[T](self, attempt: Callable[[], T | None], timeout_s: float | None) -> T | None:
        """Call `attempt` under the lock after every turn; return its first result, or None on timeout."""
        end_s = _deadline(timeout_s)
        with self.changed:
            while (result := self._try(attempt)) is None and (left_s := end_s - time.monotonic()) > 0:
                self.changed.wait(min(left_s, threading.TIMEOUT_MAX))
            return result

    async def wait_async[T](self, attempt: Callable[[], T | None], timeout_s: float | None) -> T | None:
        """Like `wait`. Nothing is awaited after a successful attempt, so cancellation loses no result."""
        end_s = _deadline(timeout_s)
        while True:
            with self.changed:
                if (result := self._try(attempt)) is not None or (left_s := end_s - time.monotonic()) <= 0:
                    return result
                self._waiters.add(waiter := asyncio.get_running_loop().create_future())
            try:
                await asyncio.wait([waiter], timeout=None if left_s == math.inf else left_s)
            finally:
                with self.changed:
                    self._waiters.discard(waiter)

    def _try[T](self, attempt: Callable[[], T | None]) -> T | None:
        self.check()
        self.member.context.now_s = time.monotonic()
        return attempt()

    def schedule(self) -> None:
        """Request a turn. The caller holds the lock; inputs until then share the turn and its frames."""
        if not (self._is_scheduled or self.is_closed):
            self._is_scheduled = True
            self.loop.call_soon_threadsafe(self._turn)

    def close(self, linger_s: float) -> None:
        """Stop the member, after waiting up to `linger_s` for reachable peers to acknowledge its packets."""
        with self.changed:
            self.changed.wait_for(self._is_drained, linger_s)
            if self.is_closed:
                return
            self.is_closed = True
            self._notify()
        self.loop.call_soon_threadsafe(self.wire.close)
        self._thread.release()

    def _is_drained(self) -> bool:
        if self.is_closed or self.member.stopped:
            return True
        links = self.member.context.links.values()
        is_pending = any(link.n_bytes and (link.is_trusted or link.is_connected) for link in links)
        return not (self._is_scheduled or is_pending)

    # Called in the event loop's thread.

    def on_connection(self, peer: str, is_connected: bool) -> None:
        """Handle the beginning or end of a connection."""
        with self._input():
            if is_connected:
                self._has_connected = True
                self.faults.pop(peer, None)
            self.member.on_connection(peer, is_connected, time.monotonic())

    def on_frame(self, peer: str, data: bytes) -> None:
        """Handle a frame, and expel its sender if it is malformed."""
        with self._input():
            try:
                self.member.on_frame(peer, data, time.monotonic())
            except RemoteProtocolError as error:
                if not self.member.context.is_down(peer):
                    logger.error("member %r expels a peer: %s", self.me, error)
                    self.faults[peer] = SessionRefusedError(f"member {peer!r}", str(error), True)
                    self.member.declare_down(peer)

    def on_fault(self, peer: str, reason: str, is_permanent: bool) -> None:
        """Record why there is no connection to a peer."""
        with self._input():
            self.faults[peer] = SessionRefusedError(f"member {peer!r}", reason, is_permanent)

    def stop(self, reason: str) -> None:
        """Stop the member permanently."""
        with self.changed:
            self.member.context.stopped = self.member.stopped or reason
            self.schedule()

    @contextlib.contextmanager
    def _input(self) -> Iterator[None]:
        with self.changed:
            try:
                yield
            except Exception as error:  # noqa: BLE001
                self._fail(error)
            self.schedule()

    def _fail(self, error: Exception) -> None:
        # The core's state is unknown, and peers tolerate a crash but not a wrong packet.
        logger.error("the protocol of member %r failed", self.me, exc_info=error)
        self.stop(f"its protocol failed with {error!r}")

    def _turn(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        with self.changed:
            self._is_scheduled = False
            if self.is_closed:
                return
            try:
                turn = None if self.member.stopped else self.member.flush(time.monotonic())
            except Exception as error:  # noqa: BLE001
                turn = None
                self._fail(error)
            self._notify()
        if turn is None or self.member.stopped:
            self.wire.close()
        else:
            self.wire.transmit(turn.frames)
            self._timer = self.loop.call_later(turn.wake_at_s - time.monotonic(), self._turn)

    def _notify(self) -> None:
        self.changed.notify_all()
        while self._waiters:
            waiter = self._waiters.pop()
            with contextlib.suppress(RuntimeError):  # The caller's loop is closed.
                waiter.get_loop().call_soon_threadsafe(waiter.set_result, None)


def _deadline(timeout_s: float | None) -> float:
    if not (timeout_s is None or (isinstance(timeout_s, int | float) and timeout_s >= 0)):
        raise SpecError(f"timeout_s must be None or a non-negative number of seconds, not {timeout_s!r}")
    return math.inf if timeout_s is None else time.monotonic() + timeout_s
