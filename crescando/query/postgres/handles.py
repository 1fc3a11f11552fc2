"""The handles of translated statements, which are translated again if their tables change in flight."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import PENDING, WriteHandle, _Handle
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.common.lazy import lazy_import
from crescando.common.signals import refuse_reentry
from crescando.common.threads import Future
from crescando.errors import PostgresError, PredicateError, TableChangedError
from crescando.query.execute.delegation import DelegatingHandle
from crescando.query.execute.query_handle import QueryHandle
from crescando.query.execute.running import PlannedFor, StatementHandle, StatementRun
from crescando.query.postgres.parameters import Parameters
from crescando.query.postgres.results import presented
from crescando.sql.clock import Clock
from crescando.sql.postgres.statements import Translated

if TYPE_CHECKING:
    from crescando.query.postgres.errors import classified
else:
    lazy_import(globals(), "crescando.query.postgres.errors", "classified")


class Submitted(Struct):
    """A statement as the application has submitted it."""

    dispatcher: Dispatcher
    text: str
    parameters: Parameters
    planned_for: PlannedFor | None
    clock: Clock


class Answered(_Handle[Answer], Struct, gc=False, eq=False):
    """A query that was complete when it was submitted."""

    _dispatcher: Dispatcher
    _answer: Answer

    def result(self, timeout_s: float | None = None) -> Answer:
        self._dispatcher.check_process()
        return self._answer if timeout_s is None else _Handle.result(self, timeout_s)

    def _peek(self) -> Answer:
        return self._answer

    def _steps(self) -> Steps[Answer]:
        yield from ()
        return self._answer

    def done(self) -> bool:
        return True

    def cancel(self) -> None:
        """Do nothing, since the query has completed."""

    def _name(self) -> str:
        return "the statement"


class TranslatedHandle(DelegatingHandle, Struct, eq=False):
    """A translation that has been started. `_enqueue` starts the statement again."""

    _dispatcher: Dispatcher
    _started: Any
    _translated: Translated
    _statement: Submitted
    _enqueue: Callable[[Submitted], StatementHandle]
    _restarted: StatementHandle | None = None
    _is_cancelled: bool = False

    def result(self, timeout_s: float | None = None, *, check: bool = True) -> Any:
        self._dispatcher.check_process()
        refuse_reentry()
        answer = self._peek() if check and timeout_s is None else PENDING
        return DelegatingHandle.result(self, timeout_s, check=check) if answer is PENDING else answer

    def _delegate(self) -> object:
        return self._restarted or self._started

    def _flush(self) -> None:
        (self._restarted or self._started)._flush()

    def _unchecked_steps(self) -> Steps[Any]:
        return presented((yield from DelegatingHandle._unchecked_steps(self)), self._translated)

    def _first_attempt(self) -> Promise[Any] | None:
        return self._started._first_attempt() if type(self._started) is QueryHandle else None

    def _peek(self) -> Any:
        if type(self._started) is not QueryHandle or self._restarted is not None:
            return PENDING
        try:
            answer = self._started._peek()
        except PredicateError, PostgresError, TableChangedError:
            return PENDING  # `_steps` meets it again.
        return answer if answer is PENDING else presented(answer, self._translated)

    def _steps(self) -> Steps[Any]:
        if self._restarted is None:
            try:
                result = yield from self._started._steps()
            except (PredicateError, PostgresError) as error:
                raise classified(error, self._statement.text) from None
            except TableChangedError:
                if self._is_cancelled:
                    raise
                clock = self._statement.clock.started()
                self._restarted = self._restarted or clock.run(self._enqueue, self._statement)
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


class SentWrite(DelegatingHandle, Struct, eq=False):
    """A write of one operation. It needs the costly `driven` handle only if that operation fails.

    It must be a callback of `_sent`. A bound method would be one more object for the garbage collector.
    """

    _dispatcher: Dispatcher
    _started: WriteHandle
    _translated: Translated
    _statement: Submitted
    _enqueue: Callable[[Submitted], StatementHandle]
    _sent: Promise[Any]
    _driven: _DrivenWrite | None = None
    _is_cancelled: bool = False

    def __call__(self, sent: Promise[Any]) -> None:
        """Proceed without a waiter if the operation has failed."""
        if sent._error is not None:
            (driven := self._after_failure()).start()
            if self._is_cancelled:  # The application does not rely on it.
                driven._unwatch()

    def _as_translated(self) -> TranslatedHandle:
        return TranslatedHandle(
            self._dispatcher, self._started, self._translated, self._statement, self._enqueue
        )

    def _after_failure(self) -> _DrivenWrite:
        with self._dispatcher.lock:  # A waiter can arrive before the callback.
            self._driven = self._driven or _DrivenWrite(self._as_translated())
            return self._driven

    def _current(self) -> WriteHandle | _DrivenWrite:
        return self._after_failure() if self._sent.done() and self._sent.exception() else self._started

    def _delegate(self) -> object:
        return self._driven or self._started

    def result(self, timeout_s: float | None = None, *, check: bool = True) -> Any:
        self._dispatcher.check_process()
        result = self._peek() if check and timeout_s is None else PENDING
        return DelegatingHandle.result(self, timeout_s, check=check) if result is PENDING else result

    def _first_attempt(self) -> Promise[Any]:
        return self._sent

    def _peek(self) -> Any:
        result = self._started._peek()
        has_rows = result is not PENDING and result.returned is not None
        return presented(result, self._translated) if has_rows else result

    def _steps(self) -> Steps[Any]:
        yield self._sent
        last = self._after_failure() if self._sent.exception() else self._as_translated()
        return (yield from last._steps())

    def _unchecked_steps(self) -> Steps[Any]:
        return presented((yield from DelegatingHandle._unchecked_steps(self)), self._translated)

    def done(self) -> bool:
        return self._sent.done() and self._current().done()

    def cancel(self) -> None:
        """Cancel the write, unless it has been sent."""
        self._is_cancelled = True
        self._current().cancel()

    def _abandon(self) -> None:
        self._is_cancelled = True
        self._current()._abandon()

    def _name(self) -> str:
        return "the statement"


class _DrivenWrite(StatementHandle):
    """A write whose steps run without a waiter, after `start`."""

    def __init__(self, write: TranslatedHandle) -> None:
        done: Future[Any] = Future()
        done.set_running_or_notify_cancel()
        super().__init__(StatementRun(write._dispatcher, 0.0), done)
        self._write: TranslatedHandle = self._run.track(write)

    def start(self) -> None:
        self._dispatcher.unread.watch(self._future)
        _drive(self._write._steps(), self._future)

    def _delegate(self) -> object:
        return self._write


def driven(write: TranslatedHandle) -> StatementHandle:
    """Return a handle that proceeds without a waiter, as a write must."""
    handle = _DrivenWrite(write)
    handle.start()
    return handle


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
