"""The handle of a translated statement, which is translated again if its tables change in flight."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import Struct

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import PENDING, WriteHandle, _Handle
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.common.threads import Future
from crescando.errors import PostgresError, PredicateError, TableChangedError
from crescando.query.execute.query_handle import QueryHandle
from crescando.query.execute.running import PlannedFor, StatementHandle, StatementRun
from crescando.query.postgres.parameters import Parameters
from crescando.query.postgres.results import presented
from crescando.sql.clock import Clock
from crescando.sql.postgres.statements import Translated


class Submitted(Struct):
    """A statement as the application has submitted it."""

    dispatcher: Dispatcher
    text: str
    parameters: Parameters
    planned_for: PlannedFor | None
    clock: Clock


class TranslatedHandle(_Handle[Any], Struct, eq=False):
    """A translation that was started outside a transaction. `_enqueue` starts the statement again."""

    _dispatcher: Dispatcher
    _started: Any
    _translated: Translated
    _statement: Submitted
    _enqueue: Callable[[Submitted], StatementHandle]
    _restarted: StatementHandle | None = None
    _is_cancelled: bool = False

    def driven(self) -> StatementHandle:
        """Return a handle that proceeds without a waiter, as a write must."""
        done: Future[Any] = Future()
        done.set_running_or_notify_cancel()
        self._dispatcher.unread.watch(done)
        _drive(self._steps(), done)
        run = StatementRun(self._dispatcher, 0.0)
        run.track(self)
        return StatementHandle(run, done)

    def result(self, timeout_s: float | None = None) -> Any:
        self._dispatcher.check_process()
        answer = self._peek() if timeout_s is None else PENDING
        return _Handle.result(self, timeout_s) if answer is PENDING else answer

    def _first_attempt(self) -> Promise[Any] | None:
        return self._started._first_attempt() if type(self._started) is QueryHandle else None

    def _peek(self) -> Any:
        if type(self._started) is not QueryHandle or self._restarted is not None:
            return PENDING
        try:
            answer = self._started._peek()
        except PredicateError, TableChangedError:
            return PENDING  # `_steps` meets it again.
        return answer if answer is PENDING else presented(answer, self._translated)

    def _steps(self) -> Steps[Any]:
        if self._restarted is None:
            try:
                result = yield from self._started._steps()
            except PredicateError as error:
                raise PostgresError.of(error) from None
            except TableChangedError:
                if self._is_cancelled:
                    raise
                self._restarted = self._restarted or self._statement.clock.run(self._enqueue, self._statement)
            else:
                if isinstance(self._started, WriteHandle):
                    result = self._started._checked(result, True)
                return presented(result, self._translated)
        return (yield from self._restarted._steps())

    def done(self) -> bool:
        return bool((self._restarted or self._started).done())

    def cancel(self) -> None:
        """Cancel the statement, unless it has completed or its write has been sent."""
        self._is_cancelled = True
        (self._restarted or self._started).cancel()

    def _abandon(self) -> None:
        (self._restarted or self._started)._abandon()

    def _name(self) -> str:
        return "the statement"


def _drive(steps: Steps[Any], done: Future[Any], _: object = None) -> None:
    """Run steps without a waiter, and pass on their outcome."""
    try:
        while (awaited := next(steps)).done():
            pass
    except StopIteration as stop:
        done.set_result(stop.value)
    except Exception as error:  # noqa: BLE001  # The waiter receives it.
        done.set_exception(error)
    else:
        awaited.add_done_callback(partial(_drive, steps, done))
