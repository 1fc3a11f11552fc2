"""Report failed writes whose results the application never reads.

Each is logged, and the session keeps the first error for its `close`.

Invariants:

- A write is logged at most once: when its handle is discarded, or else when its session closes.
- Log records contain no row values. Exception messages may quote some, so only the class is logged.
- `UnreadWrites.discard` runs in a finalizer, at any point of any thread, so it takes no client lock.
"""

import os
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from crescando.client.execution.backend import Backend, OperationFuture, reported_number
from crescando.client.execution.outcome import rejection_error, summarise
from crescando.client.futures.pending import copied_error
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import wait
from crescando.common.logs import get_logger
from crescando.common.threads import Future
from crescando.errors import ClosedError, DeadlineError, ReadCancelledError, RowsRejectedError
from crescando.schema import TableSchema

POLL_S = 0.05
"""Interval at which discarded writes are checked while any of them is in flight."""

_NOTE = "This error belongs to an earlier write, whose result was never read."

_UNFINISHED = "the session was closed before a statement had completed"

_log = get_logger(__name__)


UnreadWrite = tuple[TableSchema, Sequence[OperationFuture]]
"""The table and the operations of one write."""

Statement = Future[Any] | Promise[None]
"""The outcome of a SQL statement that is not a single operation."""

unraised: set[object] = set()
"""An entry for each session whose first unread error has not been raised; see `cluster.closing`."""

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=unraised.clear)


class UnreadWrites:
    """The writes of one session whose results have not been read.

    Attributes
    ----------
    held : dict
        Writes whose handles still exist, by ``id(handle)``. A handle removes itself when it is read.
    statements : dict
        Likewise for statements, each with the number of the session's latest operation before it.
    """

    def __init__(self, backend: Backend) -> None:
        self.held: dict[int, UnreadWrite] = {}
        self.statements: dict[Statement, int] = {}
        self._backend = backend
        self._discarded: deque[UnreadWrite] = deque()
        self._is_polling = self._is_closed = False
        self._first: tuple[int, Exception] | None = None
        self._token = object()

    def discard(self, write: UnreadWrite) -> None:
        """Take over a write whose handle was discarded unread."""
        outcomes = [operation.peek() for operation in write[1]]
        if None in outcomes:
            self._discarded.append(write)
            self._poll_later()
        elif any(count.rejected for outcome in outcomes for count in outcome.counts):
            self._report(write)

    def watch(self, statement: Statement) -> None:
        """Expect the application to read the outcome of a statement that may write."""
        self.statements[statement] = self._backend.last_number

    def discard_statement(self, statement: Statement) -> None:
        """Take over a statement whose handle was discarded unread."""
        if not self._is_closed:  # Otherwise `close` has reported it.
            statement.add_done_callback(self._report_statement)

    def in_flight(self) -> list[OperationFuture]:
        """Return the operations that have not completed; called in the store's thread, like `_poll`."""
        writes = [*self.held.copy().values(), *self._discarded.copy()]
        # The writes of a batch that is still open have no number, and may never be sent.
        return [x for _, operations in writes for x in operations if reported_number(x) and not x.is_done()]

    def close(self) -> None:
        """Report every remaining failure; called after the session has drained."""
        for key in list(self.held):
            write = self.held.pop(key, None)
            if write is not None:
                self._discarded.append(write)
        with suppress(IndexError):
            while True:
                self._report(self._discarded.popleft())
        for statement in list(self.statements):
            if statement.done():
                self._report_statement(statement)
            elif (number := self.statements.pop(statement, None)) is not None:
                self._keep(number, ClosedError(_UNFINISHED))
        self._is_closed = True

    def take_error(self) -> Exception | None:
        """Return the error of the first failed write, once."""
        first, self._first = self._first, None
        unraised.discard(self._token)
        return None if first is None else first[1]

    def adopt(self, other: UnreadWrites) -> None:
        """Take over the error of another session, unless this one has its own."""
        if (error := other.take_error()) is not None and self._first is None:
            self._first = 0, error
            unraised.add(self._token)

    def _keep(self, number: int, error: Exception) -> None:
        if (first := self._first) is None or number < first[0]:
            kept = copied_error(error).with_traceback(None)  # Its frames would retain the session.
            kept.__notes__ = [*getattr(error, "__notes__", ()), _NOTE]
            self._first = number, kept
            unraised.add(self._token)

    def _poll_later(self) -> None:
        if not self._is_polling:
            self._is_polling = True
            try:
                with suppress(ClosedError):
                    self._backend.call_later(POLL_S, self._poll)
            except BaseException:
                self._is_polling = False
                raise

    def _poll(self) -> None:
        self._is_polling = False
        with suppress(IndexError):
            for _ in range(len(self._discarded)):
                write = self._discarded.popleft()
                # Writes complete roughly in order, so the first one in flight ends the round.
                if not all(operation.is_done() for operation in write[1]):
                    self._discarded.appendleft(write)
                    self._poll_later()
                    return
                self._report(write)

    def _report(self, write: UnreadWrite) -> None:
        schema, operations = write
        flight = getattr(operations[0], "flight", operations[0])
        # A commit raises the errors of its own writes. One arrives here only after an interrupt.
        if getattr(flight, "is_in_transaction", False) or (error := _failure(write)) is None:
            return
        _log.warning(
            "a write to table %r failed and its result was never read: %s; "
            "call result() on the write's handle, or await it, to handle the error",
            schema.name,
            _described(error, len(operations)),
        )
        # An application that has cancelled a write does not rely on it.
        if not getattr(flight, "is_withdrawn", False):
            self._keep(reported_number(operations[0]), error)

    def _report_statement(self, statement: Statement) -> None:
        number = self.statements.pop(statement, None)
        error = None if isinstance(statement, Future) and statement.cancelled() else statement.exception()
        if isinstance(error, ReadCancelledError):
            error = None if number is None else ClosedError(_UNFINISHED)
        if isinstance(error, Exception):
            _log.warning(
                "an SQL statement failed and its result was never read: %s; "
                "call result() on its handle, or await it, to handle the error",
                type(error).__name__,
            )
            if number is not None:
                self._keep(number, error)


def _failure(write: UnreadWrite) -> Exception | None:
    """Return what the `result` of a write would raise, which has completed unless its session is closed."""
    schema, operations = write
    try:
        outcomes = [each.peek() or wait(each.outcome_steps(), 0.0, what="a write") for each in operations]
    except Exception as error:  # noqa: BLE001  # Whatever `result` would raise.
        if isinstance(error, DeadlineError) and not all(each.is_done() for each in operations):
            return DeadlineError("the session was closed before the operation completed")
        return error.with_traceback(None)
    result = summarise(schema, outcomes)
    return rejection_error(schema, getattr(operations[0], "shape", None), result) if result.rejected else None


def describe_failure(write: UnreadWrite) -> str:
    """Describe how a completed write failed, without row values; empty if it succeeded."""
    error = _failure(write)
    return "" if error is None else _described(error, len(write[1]))


def _described(error: Exception, n_operations: int) -> str:
    if type(error) is RowsRejectedError:
        return f"{error.cause} (rows rejected: {error.rejected}, written: {error.affected})"
    applied = getattr(error, "applied", "no")
    if applied == "no" and n_operations > 1:
        applied = "unknown"  # Other parts of a split insert may have succeeded.
    return f"{type(error).__name__} (applied: {applied})"
