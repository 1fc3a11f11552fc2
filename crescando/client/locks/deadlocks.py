"""The errors that report a deadlock, and the statements that they name."""

import threading
from collections.abc import Callable, Iterable
from typing import Any

from crescando.errors import DeadlockError
from crescando.locking.queues import Activity, Wait


class _Running(threading.local):
    statement = ""
    awaits_caller: Callable[[Wait], bool] | None = None
    """In a blocking statement, returns whether a wait is for a transaction that only its caller can end."""


RUNNING = _Running()
"""The SQL statement that this thread is executing, if any."""


def with_statement[T](function: Callable[[], T]) -> Callable[[], T]:
    """Make a function keep the `RUNNING` statement when it runs in a worker thread."""
    statement, awaits_caller = RUNNING.statement, RUNNING.awaits_caller

    def run() -> T:
        before, RUNNING.statement = RUNNING.statement, statement
        try:
            return for_caller(awaits_caller, function)
        finally:
            RUNNING.statement = before

    return run


def for_caller[T](
    awaits_caller: Callable[[Wait], bool] | None, function: Callable[..., T], *arguments: Any
) -> T:
    """Call a function with a value of `RUNNING.awaits_caller`."""
    before = RUNNING.awaits_caller
    try:
        RUNNING.awaits_caller = awaits_caller
        return function(*arguments)
    finally:
        RUNNING.awaits_caller = before


class LastingDeadlockError(DeadlockError):
    """A deadlock through a lock that the session keeps after the rollback, so a retry would meet it again."""


def self_deadlock() -> DeadlockError:
    """Return the error of a statement that would wait for a transaction of the thread that it blocks."""
    return LastingDeadlockError(
        "deadlock detected: the statement needs a lock of a transaction that this thread has opened with "
        "BEGIN, run_transaction or another connection; run it in that transaction, or end that first"
    )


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
