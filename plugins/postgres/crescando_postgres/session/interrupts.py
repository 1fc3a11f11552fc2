"""Cancellation and ``statement_timeout``."""

import asyncio
from collections.abc import Awaitable
from typing import Any

from crescando.errors import OperationError, ReadCancelledError, StatementError
from crescando_postgres.errors import PgError


class Interrupts:
    """Interrupts what a session waits for. A write that has been sent completes, and reports its result.

    Attributes
    ----------
    is_changing : bool
        Whether the current statement has begun a change that no rollback undoes: a commit, DDL or a write
        outside a transaction. From then on only the store's answer may report the statement as failed.
    has_changed : bool
        Whether an earlier statement has done so since the last ReadyForQuery.
    """

    __slots__ = ("_farewell", "_running", "_timer", "has_changed", "is_changing", "reason")

    def __init__(self) -> None:
        self.reason = ""
        self.is_changing = self.has_changed = False
        self._farewell: PgError | None = None
        self._running: Any = None
        self._timer: asyncio.TimerHandle | None = None

    def interrupt(self, reason: str) -> None:
        """Cancel the current step, and fail every `check` until `clear`."""
        self.reason = reason
        if self._running is not None:
            self._running.cancel()

    def terminate(self, farewell: PgError) -> None:
        """Interrupt for good: from now on, `check` ends the connection with this error."""
        self._farewell, farewell.severity = farewell, "FATAL"
        self.interrupt(_TERMINATION)

    def start_timer(self, timeout_s: float) -> None:
        """Interrupt after `timeout_s`, unless a timer is running already."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(timeout_s, self.interrupt, _TIMEOUT)

    def end_statement(self) -> None:
        """Record that a statement has completed, and end its timeout."""
        if self.is_changing:
            self.is_changing, self.has_changed = False, True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            if self.reason == _TIMEOUT and self._farewell is None:
                self.reason = ""

    def clear(self) -> None:
        """Forget an interrupt, which must not reach the client's next request."""
        if self._timer is not None:
            self.end_statement()
        self.is_changing = self.has_changed = False
        if self._farewell is None:
            self.reason = ""

    def check(self) -> None:
        """Raise if the statement was interrupted before it began a lasting change."""
        if self.reason and not self.is_changing:
            raise self._farewell or PgError("57014", f"canceling statement due to {self.reason}")

    async def wait[T](self, running: Awaitable[T]) -> T:
        """Await a handle of the store or an asyncio future."""
        self._running = running
        if self.reason:
            self.interrupt(self.reason)
        try:
            return await running
        except (StatementError, OperationError) as error:
            if isinstance(error, StatementError) or error.applied == "no":
                self.is_changing = False
            if isinstance(error, ReadCancelledError):
                self.check()
            raise
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is not None and not task.cancelling():
                self.check()
            raise
        finally:
            self._running = None

    async def run[T](self, work: Awaitable[T]) -> T:
        """Await a coroutine in a task of its own, so that it can be interrupted unless `is_changing`."""
        return await (work if self.is_changing else self.wait(asyncio.ensure_future(work)))


_TIMEOUT, _TERMINATION = "statement timeout", "administrator command"
