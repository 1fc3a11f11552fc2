"""The errors that report a deadlock, and the statements that they name."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable

from crescando.errors import DeadlockError
from crescando.locking.queues import Activity


class _Running(threading.local):
    statement = ""


RUNNING = _Running()
"""The SQL statement that this thread is executing, if any."""


def with_statement[T](function: Callable[[], T]) -> Callable[[], T]:
    """Make a function keep the `RUNNING` statement when it runs in a worker thread."""
    statement = RUNNING.statement

    def run() -> T:
        before, RUNNING.statement = RUNNING.statement, statement
        try:
            return function()
        finally:
            RUNNING.statement = before

    return run


class LastingDeadlockError(DeadlockError):
    """A deadlock through a lock that the session keeps after the rollback, so a retry would meet it again."""


def deadlock(cycle: Iterable[Activity], *, is_lasting: bool) -> DeadlockError:
    """Return the error for the victim of a deadlock."""
    waiters = tuple(cycle)
    names = [f"[{each.statement}]" if each.statement else "a call without SQL" for each in waiters]
    waits = ", which waits for ".join([*names[1:], "this transaction"])
    kind = LastingDeadlockError if is_lasting else DeadlockError
    error = kind(
        f"deadlock detected: {names[0]} waits for {waits}; the transaction was rolled back, so run it again"
    )
    error._cycle = waiters
    return error
