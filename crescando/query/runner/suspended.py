"""The handle of a query that waits for one of its steps, after which it may need another."""

from collections.abc import Callable
from threading import RLock
from typing import Any

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import PENDING, _Handle
from crescando.client.futures.pending import copied_error
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.row_errors import LargeResultError
from crescando.errors import ReadCancelledError
from crescando.query.execute.steps import TOO_LARGE

_CANCELLED = "the statement was cancelled"


class SuspendedHandle(_Handle[Any]):
    """Waits for the handle of a step. `resume` turns its outcome into the result or the next handle.

    The query resumes only during a wait, in the waiter's thread.
    """

    __slots__ = ("_dispatcher", "_handle", "_is_cancelled", "_lock", "_result", "_resume")

    def __init__(self, dispatcher: Dispatcher, step: Any, resume: Callable[[Any], Any]) -> None:
        self._dispatcher, self._handle, self._is_cancelled = dispatcher, step, False
        self._lock = RLock()
        self._resume: Callable[[Any], Any] | None = resume
        self._result: Any = PENDING
        """The result or the error of `resume`, unless that has replaced the handle."""

    def cancel(self) -> None:
        """Cancel the query, unless it has completed."""
        self._is_cancelled = True
        self._handle.cancel()

    def _abandon(self) -> None:
        self._is_cancelled = True
        self._handle._abandon()

    def done(self) -> bool:
        """Return whether the current step is done."""
        return bool(self._handle.done())

    def _first_attempt(self) -> Promise[Any] | None:
        promise: Promise[Any] | None = self._handle._first_attempt()
        return promise

    def _peek(self) -> Any:
        if self._resume is not None:
            try:
                outcome = self._handle._peek()
            except LargeResultError:
                outcome = TOO_LARGE
            if outcome is not PENDING:
                self._continue(outcome)
        if isinstance(self._result, Exception):
            raise copied_error(self._result)
        return self._result

    def _steps(self) -> Steps[Any]:
        if self._resume is not None:
            try:
                outcome = yield from self._handle._steps()
            except LargeResultError:
                outcome = TOO_LARGE
            self._continue(outcome)
        result = self._peek()
        return (yield from self._handle._steps()) if result is PENDING else result

    def _continue(self, outcome: Any) -> None:
        with self._lock:  # The worker of a transaction can wait at the same time as the application.
            if self._resume is None:
                return
            try:
                if self._is_cancelled and (outcome is None or outcome is TOO_LARGE):
                    raise ReadCancelledError(_CANCELLED)
                if isinstance(following := self._resume(outcome), _Handle):
                    self._handle = following
                else:
                    self._result = following
            except Exception as error:
                self._result = copied_error(error).with_traceback(None)  # The frames refer to this handle.
                raise
            except BaseException:  # An interrupt ends the steps too.
                self._result = ReadCancelledError(_CANCELLED)
                raise
            finally:
                self._resume = None
        if self._is_cancelled:
            self._handle.cancel()

    def _name(self) -> str:
        return "the statement"
