"""The handle of a statement that a transaction has started without the worker.

If a table changes in flight, the statement must be translated again and still run before its successors. A
successor that is submitted before the outcome has been read therefore calls `keep_place`, and queues behind a
job of the worker that waits for the first attempt and repeats it if necessary. A program that awaits each
statement needs no thread.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from crescando.client.execution.handles import PENDING
from crescando.client.futures.waiting import Steps
from crescando.errors import CrescandoError, TableChangedError
from crescando.query.execute.running import StatementHandle, StatementRun
from crescando.query.postgres.handles import Submitted, TranslatedHandle
from crescando.query.runner.queue import StatementQueue
from crescando.sql.postgres.statements import Translated


class _Repetition:
    """The worker's job for one statement. `perform` translates and executes it."""

    def __init__(self, queue: StatementQueue, started: Any, perform: Callable[[StatementRun], Any]) -> None:
        self._queue, self._started, self._perform = queue, started, perform
        self.handle: StatementHandle | None = None

    def __call__(self, statement: Submitted) -> StatementHandle:
        """Queue the job, unless that has been done."""
        with statement.dispatcher.lock:
            self.handle = self.handle or self._queue.defer(statement.dispatcher, self._run)
            return self.handle

    def _run(self, run: StatementRun) -> Any:
        try:
            run.track(self._started).result(run.left_s)
        except TableChangedError:
            return self._perform(run)
        except CrescandoError:
            pass  # The statement's own handle reports it.
        return None


class TransactionStatement(TranslatedHandle, eq=False, weakref=True):
    """A translation that was started in a transaction. The commit waits for it if it is a write."""

    _enqueue: _Repetition
    _is_read: bool = False

    @staticmethod
    def of(
        queue: StatementQueue,
        statement: Submitted,
        translated: Translated,
        started: Any,
        perform: Callable[[StatementRun], Any],
    ) -> TransactionStatement:
        """Return the handle of a statement whose first attempt is `started`."""
        dispatcher, repetition = statement.dispatcher, _Repetition(queue, started, perform)
        handle = TransactionStatement(dispatcher, started, translated, statement, repetition)
        return dispatcher.track(handle) if translated.is_write else handle

    def keep_place(self) -> None:
        """Make later statements wait until this one no longer needs another attempt."""
        # After an error here, the transaction has failed or ended, so nothing follows.
        with self._dispatcher.lock, suppress(CrescandoError):
            if not (self._is_read or self._is_cancelled):
                self._statement.clock.run(self._enqueue, self._statement)

    def cancel(self) -> None:
        """Cancel the statement, unless it has completed."""
        for each in self._stop():
            each.cancel()

    def _abandon(self) -> None:
        for each in self._stop():
            each._abandon()

    def _stop(self) -> list[Any]:
        """Prevent further attempts, and return the handles of the present ones."""
        with self._dispatcher.lock:
            if (job := self._enqueue.handle) is not None:
                return [job, self._started]  # The job's outcome decides, since it may have written.
            self._is_cancelled = True
            return [self._started]

    def _first_attempt(self) -> None:
        return None

    def _peek(self) -> Any:
        return PENDING  # `_steps` records the read.

    def _steps(self) -> Steps[Any]:
        try:
            result = yield from TranslatedHandle._steps(self)
        except Exception:
            self._is_read = True
            raise
        self._is_read = True
        return result
