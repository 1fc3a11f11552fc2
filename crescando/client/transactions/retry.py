"""Run a function in new transactions until one commits or the deadline passes.

`home` is the session's own dispatcher, which each attempt wraps in a `TransactionDispatcher`. See
`starvation` for why other sessions cannot abort every attempt.
"""

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Awaited, Deadline, Steps, wait, wait_async, within
from crescando.client.locks.catalog import locked_table
from crescando.client.locks.deadlocks import RUNNING, LastingDeadlockError, for_caller
from crescando.client.locks.table import LockTable
from crescando.client.transactions.mode import DEFAULT_MODE, Mode
from crescando.client.transactions.starvation import Retry
from crescando.compute.guard import unguarded
from crescando.errors import (
    ClosedError,
    ConflictError,
    DeadlineError,
    SnapshotExpiredError,
    TableChangedError,
)
from crescando.locking.queues import Wait
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.client.transactions.dispatcher import TransactionDispatcher


BACKOFF_S, BACKOFF_MAX_S = 0.002, 0.25
"""Upper bound of the random backoff after the first conflict, and the limit up to which it doubles."""

WATCH_S = 0.02
"""Delay before an attempt's deadline is first checked."""

_WHAT = "the transaction"
_ADVICE = "read fewer rows, or raise timeout_s"


def statement_mode(home: Dispatcher) -> Mode:
    """Return the mode of a write's own transaction. With row locks it waits, so others cannot starve it."""
    return Mode("read committed") if home.observes_locks else DEFAULT_MODE


class RetryPolicy:
    """The deadline and backoff of one retried call, shared by the blocking and asynchronous loops."""

    def __init__(
        self,
        home: Dispatcher,
        timeout_s: float,
        mode: Mode,
        replans: bool,
        awaits_caller: Callable[[Wait], bool] | None = None,
    ) -> None:
        self._home, self._timeout_s, self._replans = home, timeout_s, replans
        self._mode = self._next_mode = mode
        self._deadline = Deadline(timeout_s)
        self._awaits_caller = awaits_caller
        self._n_conflicts, self.retry = 0, Retry(home)
        self._advice = "check that the store is available, or raise timeout_s"
        # The commit may outlast the deadline, since abandoning it would leave the outcome unknown.
        self.commit_timeout_s = max(timeout_s, home.timeout_s)

    @property
    def _takes_locks(self) -> bool:
        """Whether an attempt must wait for the rows of others. It could not wait for the caller's BEGIN."""
        home = self._home
        is_in_block = (blocks := home.session.blocks) is not None and blocks.transaction() is not None
        return not (self._next_mode.is_read_only or is_in_block) and home.observes_locks

    def begin(self) -> TransactionDispatcher:
        """Begin the next attempt."""
        from crescando.client.transactions.dispatcher import TransactionDispatcher

        mode = self._next_mode.with_locks if self._takes_locks else self._next_mode
        dispatcher = TransactionDispatcher(self._home, self.left_s(), self.left_s, mode)
        if self._timeout_s < self._home.timeout_s:
            # A handle waits for the session's longer timeout, so a timer must enforce the deadline.
            self._watch(weakref.ref(dispatcher), WATCH_S)
        return dispatcher

    def _watch(self, attempt: weakref.ref[TransactionDispatcher], pause_s: float) -> None:
        """Expire an attempt at the deadline, checking at doubling intervals until it ends.

        Timers cannot be cancelled, so one set for the deadline would remain long after a short attempt.
        """
        dispatcher, left_s = attempt(), self._deadline.left_s()
        if dispatcher is None or dispatcher.is_ended:
            return
        if left_s <= 0:
            dispatcher.expire(self._deadline_error())
            return
        with suppress(ClosedError):
            self._home.backend.call_later(min(pause_s, left_s), partial(self._watch, attempt, 2 * pause_s))

    def left_s(self) -> float:
        """Return the time until the deadline, or raise `DeadlineError`."""
        left_s = self._deadline.left_s()
        if left_s > 0:
            return left_s
        raise self._deadline_error()

    def _deadline_error(self) -> DeadlineError:
        error = DeadlineError(
            f"the transaction did not commit {within(self._timeout_s)} (conflicts: {self._n_conflicts}) "
            f"and was rolled back; {self._advice}"
        )
        error.applied = "no"
        return error

    def end_attempt(self, dispatcher: TransactionDispatcher, error: Exception | None) -> Steps[bool]:
        """Commit an attempt or, if it raised `error`, check whether inconsistent reads may have caused that.

        Return True if the attempt's value or error is final. After a conflict or an expired snapshot, back
        off and return False, so that the function runs again. If the attempt wrote nothing and the caller
        named no isolation level, the next one reads a snapshot, which cannot conflict unless that attempt
        writes.
        """
        try:
            self.left_s()
            yield from dispatcher.commit_steps() if error is None else dispatcher.verify_steps()
            if self._replans and isinstance(error, TableChangedError):
                raise ConflictError(str(error))
        except LastingDeadlockError:
            raise
        except (ConflictError, SnapshotExpiredError) as failure:
            is_query = self._mode.level is None and not dispatcher.has_written
            self._next_mode = replace(self._mode, level="serializable") if is_query else self._mode
            self._advice = str(failure) if isinstance(failure, SnapshotExpiredError) else _ADVICE
            ceiling_s = min(BACKOFF_MAX_S, BACKOFF_S * 2 ** min(self._n_conflicts, 16))
            self._n_conflicts += 1
            if isinstance(failure, ConflictError):
                self.retry.note_conflict(dispatcher.used_tables)
            pause_s, woken = min(self.left_s(), ceiling_s * self._home.nonce()[0] / 255), Promise[None]()
            if (obstacle := self._obstacle(str(failure))) is not None:
                yield from self._await_change(obstacle)
                return False
            self._home.backend.call_later(pause_s, partial(woken.set_result, None))
            yield woken
            return False
        return True

    def _obstacle(self, reason: str) -> TableSchema | None:
        """Return the table whose lock would also abort the next attempt."""
        from crescando.client.transactions.commit.certification import locked_reason

        catalog = self._home.backend.catalog.tables
        if (table := locked_table(catalog, reason)) is not None:
            return table if table.stops_transactions else None
        # An application's function may choose other rows, but a statement does not.
        fenced = () if self._replans else (each for each in catalog.values() if each.fence is not None)
        return next((each for each in fenced if reason.startswith(locked_reason(each))), None)

    def _await_change(self, table: TableSchema) -> Steps[None]:
        """Wait for a lock that would abort every attempt, and so have a turn before the next one."""
        locks = LockTable.of(self._home)
        watched = for_caller(self._awaits_caller, locks.watch, table, self.left_s())
        try:
            yield watched.context.done
        finally:
            locks.withdraw(watched)
        yield self._home.unordered.backend.catalog.refresh()


def finish[T](dispatcher: TransactionDispatcher, steps: Steps[T], timeout_s: float) -> T:
    """Block on the steps that end a transaction, and roll it back unless its commit was sent."""
    try:
        # A commit may lead the round of other transactions.
        return unguarded(lambda: wait(steps, timeout_s, what=_WHAT, flush=dispatcher.backend.flush))
    except DeadlineError as error:
        raise dispatcher.timed_out(error) from None
    finally:
        try:
            dispatcher.rollback()
        except (
            KeyboardInterrupt
        ):  # The caller considers the transaction ended, so nothing else releases its locks.
            dispatcher.rollback()
            raise


async def finish_async[T](dispatcher: TransactionDispatcher, steps: Steps[T], timeout_s: float) -> T:
    """Like `finish`, but awaitable."""
    try:
        # A task that is cancelled while it runs, as by Ctrl-C, would otherwise learn that after its commit.
        if (task := asyncio.current_task()) is not None and task.cancelling():
            await asyncio.sleep(0)
        return await Awaited(wait_async(steps, timeout_s, what=_WHAT.__str__))
    except DeadlineError as error:
        raise dispatcher.timed_out(error) from None
    finally:
        dispatcher.rollback()


def retrying[T](
    home: Dispatcher,
    function: Callable[[TransactionDispatcher], T],
    timeout_s: float,
    mode: Mode = DEFAULT_MODE,
    *,
    replans: bool = False,
) -> T:
    """Call `function` until its transaction commits, and return its value.

    If each call `replans` its statements, it is also repeated after `TableChangedError`.
    """
    use, awaits_caller = home.root.lock_use, RUNNING.awaits_caller
    if awaits_caller is None and use is not None and use.blocks:
        awaits_caller = partial(use.awaits_thread, get_ident())
    attempts = RetryPolicy(home, timeout_s, mode, replans, awaits_caller)
    with attempts.retry as retry:
        while True:
            dispatcher = attempts.begin()
            try:
                if fencing := dispatcher.join(retry):
                    wait(fencing, attempts.left_s(), what=_WHAT, flush=dispatcher.backend.flush)
                value = function(dispatcher)
            except Exception as error:
                if finish(dispatcher, attempts.end_attempt(dispatcher, error), attempts.commit_timeout_s):
                    raise
            else:
                if finish(dispatcher, attempts.end_attempt(dispatcher, None), attempts.commit_timeout_s):
                    return value
            finally:
                dispatcher.rollback()


async def retrying_async[T](
    home: Dispatcher,
    function: Callable[[TransactionDispatcher], Awaitable[T]],
    timeout_s: float,
    mode: Mode = DEFAULT_MODE,
) -> T:
    """Like `retrying`, but awaitable, for a function that plans its statements at each call."""
    attempts = RetryPolicy(home, timeout_s, mode, True)
    timeout_s = attempts.commit_timeout_s
    with attempts.retry as retry:
        while True:
            dispatcher = attempts.begin()
            try:
                if fencing := dispatcher.join(retry):
                    await Awaited(wait_async(fencing, attempts.left_s(), what=_WHAT.__str__))
                value = await function(dispatcher)
            except Exception as error:
                if await finish_async(dispatcher, attempts.end_attempt(dispatcher, error), timeout_s):
                    raise
            else:
                if await finish_async(dispatcher, attempts.end_attempt(dispatcher, None), timeout_s):
                    return value
            finally:
                dispatcher.rollback()
