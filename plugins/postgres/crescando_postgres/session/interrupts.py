"""Cancellation and ``statement_timeout``."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, TypeVar

from crescando.errors import ReadCancelledError
from crescando_postgres.errors import PgError

T = TypeVar("T")


class Interrupts:
    """Interrupts what a session waits for. A write that has been sent completes, and reports its result."""

    __slots__ = ("_running", "_timer", "reason")

    def __init__(self) -> None:
        self.reason = ""
        self._running: Any = None
        self._timer: asyncio.TimerHandle | None = None

    def interrupt(self, reason: str) -> None:
        """Cancel the current step, and fail every `check` until `clear`."""
        self.reason = reason
        if self._running is not None:
            self._running.cancel()

    def start_timer(self, timeout_s: float) -> None:
        """Interrupt after `timeout_s`, unless a timer is running already."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(timeout_s, self.interrupt, _TIMEOUT)

    def stop_timer(self) -> None:
        """End the timeout of a statement that has completed."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            if self.reason == _TIMEOUT:
                self.reason = ""

    def clear(self) -> None:
        """Forget an interrupt, which must not reach the client's next request."""
        self.stop_timer()
        self.reason = ""

    def check(self) -> None:
        """Raise if the statement was interrupted."""
        if self.reason:
            raise PgError("57014", f"canceling statement due to {self.reason}")

    async def wait(self, running: Awaitable[T]) -> T:
        """Await a handle of the store or an asyncio future."""
        self._running = running
        if self.reason:
            self.interrupt(self.reason)
        try:
            return await running
        except ReadCancelledError:
            self.check()
            raise
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is not None and not task.cancelling():
                self.check()
            raise
        finally:
            self._running = None

    async def run(self, work: Awaitable[T]) -> T:
        """Await a coroutine in a task of its own, so that it can be interrupted."""
        return await self.wait(asyncio.ensure_future(work))


_TIMEOUT = "statement timeout"
