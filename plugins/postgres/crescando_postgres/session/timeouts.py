"""The timeouts that end a session, and thereby release its locks."""

import asyncio
from collections.abc import Callable
from math import inf
from time import time
from typing import NamedTuple

from crescando_postgres.errors import PgError
from crescando_postgres.session.settings import SESSION_TIMEOUTS, Settings
from crescando_postgres.session.transactions import Transaction

_RECHECK_S = 0.01
"""The shortest interval between two checks."""


class _Deadline(NamedTuple):
    time_s: float
    sqlstate: str
    cause: str


class _Adjusted(NamedTuple):
    """The deadline of a transaction during which a timeout was changed."""

    began_s: float
    deadline_s: float


class SessionTimeouts:
    """Enforces the `SESSION_TIMEOUTS` of one session.

    Statements start no timers. While a timeout is set, one task sleeps until the earliest time at which it
    could expire, and then examines the session.

    Attributes
    ----------
    idle_since_s : float
        When the session sent ReadyForQuery, or infinity if it has received a message since.
    """

    def __init__(self, settings: Settings, transaction: Transaction) -> None:
        self.idle_since_s = inf
        self._settings, self._transaction = settings, transaction
        self._loop = asyncio.get_running_loop()
        self._values = ["0"] * len(SESSION_TIMEOUTS)
        self._idle_in_transaction_s = self._idle_s = self._transaction_s = inf
        self._adjusted = _Adjusted(0.0, inf)
        self._terminate: Callable[[PgError], None] | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self, terminate: Callable[[PgError], None]) -> None:
        """Follow the settings from now on, and call `terminate` when a timeout expires."""
        self._terminate, self._settings.on_change = terminate, self._read_settings
        self._read_settings()

    def stop(self) -> None:
        """End the task."""
        self._terminate = self._settings.on_change = None
        self._restart()

    def _read_settings(self) -> None:
        """Apply changed settings. ``set_config`` can call this on another thread."""
        values = [self._settings.get(name) for name in SESSION_TIMEOUTS]
        if values == self._values:
            return
        self._values, deadline_s = values, self._transaction_deadline_s()
        self._idle_in_transaction_s, self._idle_s, self._transaction_s = (
            self._settings.seconds(name) or inf for name in SESSION_TIMEOUTS
        )
        # As in PostgreSQL, a change starts or stops the transaction's timer, but does not move a running one.
        if deadline_s == inf or self._transaction_s == inf:
            deadline_s = time() + self._transaction_s
        self._adjusted = _Adjusted(self._transaction.activity.transaction_s, deadline_s)
        self._loop.call_soon_threadsafe(self._restart)

    def _restart(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._task = None
        if self._terminate is not None and self._shortest_s() < inf:
            self._task = self._loop.create_task(self._watch(self._terminate))

    async def _watch(self, terminate: Callable[[PgError], None]) -> None:
        was_expired = False
        while True:
            deadline = self._deadline()
            remaining_s = deadline.time_s - time()
            # After a busy period, the loop has yet to read messages that arrived in time. So check twice.
            if remaining_s <= 0 and was_expired:
                terminate(PgError(deadline.sqlstate, f"terminating connection due to {deadline.cause}"))
                return
            was_expired = remaining_s <= 0
            await asyncio.sleep(max(min(remaining_s, self._shortest_s()), _RECHECK_S))

    def _shortest_s(self) -> float:
        return min(self._idle_in_transaction_s, self._idle_s, self._transaction_s)

    def _deadline(self) -> _Deadline:
        """Return the first deadline, if the session remains in its present state."""
        if self._transaction.is_explicit:
            idle_end_s = self.idle_since_s + self._idle_in_transaction_s
            idle = _Deadline(idle_end_s, "25P03", "idle-in-transaction timeout")
        else:
            idle = _Deadline(self.idle_since_s + self._idle_s, "57P05", "idle-session timeout")
        return min(idle, _Deadline(self._transaction_deadline_s(), "25P04", "transaction timeout"))

    def _transaction_deadline_s(self) -> float:
        transaction = self._transaction
        began_s = transaction.activity.transaction_s
        # Without a savepoint, a failed block has been rolled back and holds nothing.
        if not began_s or (transaction.is_failed and not transaction.has_savepoints):
            return inf
        if began_s == self._adjusted.began_s:
            return self._adjusted.deadline_s
        return began_s + self._transaction_s
