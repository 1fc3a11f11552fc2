"""Execute the statements of one serializable transaction, and end it.

Each statement is a generator that runs against its table's `Overlay`. Statements run one at a time, in
submission order, in whichever thread or task submits or waits for one. The store's own thread therefore
never evaluates a row for a transaction.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import Any, TypeVar

from msgspec.structs import replace

from crescando.client.execution.backend import OperationFuture
from crescando.client.execution.dispatcher import Dispatcher, Rebindable
from crescando.client.execution.handles import ReadHandle, WriteHandle
from crescando.client.execution.merge import Resent
from crescando.client.execution.together import TableChangedError
from crescando.client.futures.promise import Waitable
from crescando.client.futures.waiting import Steps, wait
from crescando.client.serializable.commit import commit, validate_read_only
from crescando.client.serializable.layout import TableLayout
from crescando.client.serializable.overlay import KeyedOverlay, KeylessOverlay, Overlay
from crescando.client.serializable.reads import ReadSet, Sender
from crescando.engine.statement.shape import Kind
from crescando.errors import (
    ConflictError,
    DeadlineError,
    ReadCancelledError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    RowsRejectedError,
    StatementError,
    TransactionTooLargeError,
)
from crescando.protocol.requests import Request, SchemaChanged, WriteOutcome
from crescando.schema import TableSchema

V = TypeVar("V")

_ALTERED = "a table that the transaction uses was altered or dropped; run the transaction again"

_TOO_LATE = "a write of the transaction completed while it was being cancelled; roll back and run it again"

_RECOVERABLE = StatementError, ReadFailedError, RowsRejectedError, TransactionTooLargeError
"""Errors after which the transaction continues without the statement."""


@dataclass(slots=True, eq=False)
class _QueuedStatement:
    steps: Steps[list[Any]]
    is_write: bool
    outcomes: list[Any] | None = None
    error: Exception | None = None
    is_seen: bool = False
    """Whether the caller has received the error."""

    @property
    def is_done(self) -> bool:
        return self.outcomes is not None or self.error is not None


class _StatementFlight:
    """The `OperationFuture` of one request of a statement. Waiting on it advances the transaction's queue.

    It also stands in for `SentOperation`, whose fast paths it never takes.
    """

    __slots__ = ("_dispatcher", "_index", "_statement")

    number = 0
    _value = None

    def __init__(self, dispatcher: TransactionDispatcher, statement: _QueuedStatement, index: int) -> None:
        self._dispatcher, self._statement, self._index = dispatcher, statement, index

    def done(self) -> bool:
        return True

    def cancel(self) -> None:
        self._dispatcher.withdraw(self._statement, is_abandoned=False)

    def withdraw(self, *, is_abandoned: bool) -> None:
        self._dispatcher.withdraw(self._statement, is_abandoned=is_abandoned)

    def peek(self) -> Any:
        outcomes = self._statement.outcomes
        return None if outcomes is None else outcomes[self._index]

    def is_done(self) -> bool:
        self._dispatcher.advance()
        return self._statement.is_done

    def outcome_steps(self) -> Steps[Any]:
        statement = self._statement
        while not statement.is_done:
            if (awaited := self._dispatcher.advance()) is not None and not statement.is_done:
                yield awaited
        if statement.error is not None:
            statement.is_seen = True
            raise statement.error
        return self.peek()

    def stable_steps(self) -> Steps[None]:
        yield from self.outcome_steps()


class TransactionDispatcher(Dispatcher):
    """A dispatcher that records reads and buffers writes until the commit.

    `home` is the session's dispatcher. `remaining_s` is set if the transaction is one attempt of a retried
    function; it raises `DeadlineError` after the deadline.
    """

    def __init__(
        self, home: Dispatcher, timeout_s: float, remaining_s: Callable[[], float] | None = None
    ) -> None:
        super().__init__(home.backend, timeout_s)
        self.statements = home.statements
        self.is_retried = remaining_s is not None
        self._home, self._remaining_s = home, remaining_s
        self._sender = Sender(home)
        self._overlays: dict[str, Overlay] = {}
        self._queue: deque[_QueuedStatement] = deque()
        self._awaited: Waitable | None = None
        self._failed: list[_QueuedStatement] = []
        self._worker_handles: list[Any] = []
        self._fatal: Exception | None = None
        """The error that has aborted the transaction; every later statement raises it."""
        self._is_ended = self._is_commit_sent = False

    @property
    def home(self) -> Dispatcher:
        """The session's dispatcher."""
        return self._home

    @property
    def is_ended(self) -> bool:
        """Whether the transaction has been committed or rolled back."""
        return self._is_ended

    def check_usable(self) -> None:
        """Refuse statements after the end, the deadline or an error that requires a rollback."""
        self._home.check_usable()
        if self._is_ended:
            raise StatementError("the transaction has ended; begin another one")
        if self._fatal is not None:
            raise self._fatal
        if self._remaining_s is not None:
            self._remaining_s()

    def before_ddl(self, table: str | None) -> None:
        """Allow DDL, which takes effect at once, unless it would invalidate this transaction's work."""
        if self.is_retried:
            raise StatementError("DDL cannot be rolled back or retried; run it outside run_transaction")
        if table not in self._overlays:
            return
        wait(self._drain(), self.timeout_s, what="the transaction", flush=self.backend.flush)
        if any(each.log for each in self._overlays.values()):
            raise StatementError(
                f"table {table!r} cannot be altered or dropped by a transaction that has used it and has "
                "uncommitted writes; commit or roll back first"
            )
        wait(self._finish(has_writes=False), self.timeout_s, what="the transaction", flush=self.backend.flush)
        self._overlays.clear()

    def fetch_tables(self, fetch: Any) -> Any:
        """Read a query's tables through this transaction."""
        return fetch.by_reads(self)

    def track(self, handle: V) -> V:
        """Record the handles of SQL statements in worker threads, since the commit waits for them."""
        if isinstance(handle, WriteHandle):
            handle._mark_read()  # The commit raises unread errors, so the session need not log them.
        elif not isinstance(handle, ReadHandle):
            self._worker_handles.append(handle)
        return handle

    # Statements.

    def send_one(self, request: Request, source: Rebindable, inputs: Any) -> OperationFuture:
        """Queue one statement."""
        return self.send((request,), (source,), (inputs,))[0]

    def send(
        self, requests: Sequence[Request], sources: Sequence[Rebindable], inputs: Sequence[Any]
    ) -> list[OperationFuture]:
        """Queue requests on one table as one atomic statement."""
        self.check_usable()
        parts = list(map(_split_steps, requests))
        with self.lock:
            steps = self._execute(self._prefetch(parts), parts, sources, inputs)
            self._queue.append(statement := _QueuedStatement(steps, parts[0][0].shape.kind is not Kind.READ))
        self.advance()
        return [_StatementFlight(self, statement, index) for index in range(len(parts))]

    def send_together(self, requests: Sequence[Request]) -> OperationFuture:
        """Queue reads of any tables as one statement that sees a single state."""
        self.check_usable()
        with self.lock:
            steps = self._read_together([(self._overlay(each), each) for each in requests])
            self._queue.append(statement := _QueuedStatement(steps, False))
        return _StatementFlight(self, statement, 0)

    def _read_together(self, reads: list[tuple[Overlay, Request]]) -> Steps[list[Any]]:
        overlays = {overlay.layout.schema.name: overlay for overlay, _ in reads}
        try:
            if any(self._overlays.get(name) is not each for name, each in overlays.items()):
                raise SchemaChanged
            outcomes = yield from Overlay.read_together(self._sender, reads)
        except (SchemaChanged, RefusedError) as error:
            yield (refreshed := self.backend.refresh_catalog())
            changed = [x for name, x in overlays.items() if refreshed.result().get(name) != x.layout.schema]
            if isinstance(error, RefusedError) and not changed:
                raise
            is_conflict = any(each.is_used for each in changed)
            raise (ConflictError(_ALTERED) if is_conflict else TableChangedError()) from None
        except ReadFailedError:
            for each in overlays.values():
                each.is_used = True
            raise
        for each in overlays.values():
            each.is_used = True
        return [outcomes]

    def withdraw(self, statement: _QueuedStatement, *, is_abandoned: bool) -> None:
        """Cancel a statement that has not completed, and undo its changes.

        If `is_abandoned`, the caller assumes that a write has no effect. One that has completed meanwhile
        then prevents the commit, since later statements may have seen it.
        """
        if self._home.is_forked or (statement.is_done and not is_abandoned):
            return
        with self.lock:
            if statement.is_done:
                if is_abandoned and statement.outcomes is not None and not self._is_ended:
                    self._fatal = self._fatal or RefusedError(_TOO_LATE)
                return
            if self._queue[0] is statement:
                self._awaited = None
            self._queue.remove(statement)
            statement.error = ReadCancelledError("the statement was cancelled and had no effect")
            with suppress(ReadCancelledError):
                statement.steps.throw(ReadCancelledError(str(statement.error)))

    def _prefetch(self, parts: list[list[Request]]) -> Overlay:
        """Return the table's overlay, with the statement's lookups started."""
        overlay = self._overlay(parts[0][0])
        overlay.prefetch(parts[0] if len(parts) == 1 else list(chain.from_iterable(parts)))
        return overlay

    def _overlay(self, request: Request) -> Overlay:
        schema = request.schema
        assert schema is not None
        overlay = self._overlays.get(schema.name)
        if overlay is None or (overlay.layout.schema is not schema and overlay.layout.schema != schema):
            if overlay is not None and overlay.is_used:
                self._fatal = ConflictError(_ALTERED)
                raise self._fatal
            kind = KeyedOverlay if schema.primary_key else KeylessOverlay
            overlay = self._overlays[schema.name] = kind(self._layout(schema), ReadSet(self._sender))
        return overlay

    def _layout(self, schema: TableSchema) -> TableLayout:
        layout: TableLayout | None = self.statements.get(("layout", id(schema)))
        if layout is None:
            self.cache(("layout", id(schema)), layout := TableLayout(schema))
        return layout

    def _execute(
        self,
        overlay: Overlay,
        parts: list[list[Request]],
        sources: Sequence[Rebindable],
        inputs: Sequence[Any],
    ) -> Steps[list[Any]]:
        schema = overlay.layout.schema
        try:
            if self._overlays.get(schema.name) is not overlay:
                raise SchemaChanged
            return (yield from _run_statement(overlay, parts, sources[0]))
        except (SchemaChanged, RefusedError) as error:
            yield (refreshed := self.backend.refresh_catalog())
            if isinstance(error, RefusedError) and refreshed.result().get(schema.name) == schema:
                raise
            if overlay.is_used:
                raise ConflictError(_ALTERED) from None
        # The session's catalog was stale, but no earlier statement used the table, so bind again.
        rebound = [
            source.rebind(each, refreshed.result()) for source, each in zip(sources, inputs, strict=True)
        ]
        parts = [_split_steps(request) for request, _ in rebound]
        outcomes = yield from _run_statement(self._prefetch(parts), parts, sources[0])
        return [Resent(x, finish) if finish else x for x, (_, finish) in zip(outcomes, rebound, strict=True)]

    def advance(self) -> Waitable | None:
        """Run queued statements until one must wait; return what it waits for."""
        with self.lock:
            while self._queue:
                if self._awaited is not None and not self._awaited.done():
                    return self._awaited
                statement, self._awaited = self._queue[0], None
                try:
                    if self._fatal is not None:
                        raise self._fatal
                    self._awaited = next(statement.steps)
                    continue
                except StopIteration as stop:
                    statement.outcomes = stop.value
                except _RECOVERABLE as error:
                    statement.error = error
                    self._failed.append(statement)
                except Exception as error:  # noqa: BLE001  # The waiter receives it.
                    statement.error = self._fatal = self._translated(error)
                except BaseException:
                    self._fatal = RefusedError("a statement of the transaction was interrupted; roll it back")
                    raise
                self._queue.popleft()
        return None

    def _translated(self, error: Exception) -> Exception:
        if isinstance(error, ReadCancelledError) and self._fatal is not None:
            return self._fatal
        if isinstance(error, ReadLostError):
            return ConflictError(f"a read of the transaction was lost ({error}); run the transaction again")
        return ConflictError(_ALTERED) if isinstance(error, SchemaChanged) else error

    def expire(self, error: DeadlineError) -> None:
        """End the waits of a transaction whose deadline has passed; any thread may call this."""
        if not self._is_ended:
            self._fatal = error
            self._sender.cancel()

    # Commit and rollback.

    def _drain(self) -> Steps[None]:
        while (awaited := self.advance()) is not None:
            yield awaited
        if self._fatal is not None:
            raise self._fatal

    def commit_steps(self) -> Steps[int | None]:
        """Commit, and return the log position if anything was written."""
        self.check_usable()
        try:
            for handle in self._worker_handles:
                if not handle._is_read:
                    with suppress(ReadCancelledError):
                        yield from handle._steps()
            yield from self._drain()
            for statement in self._failed:
                if statement.error is not None and statement.is_write and not statement.is_seen:
                    raise statement.error
        except _RECOVERABLE:
            yield from self.verify_steps()
            raise
        self._is_ended = True
        return (yield from self._finish(has_writes=True))

    def verify_steps(self) -> Steps[None]:
        """Roll back after an error; raise `ConflictError` if inconsistent reads may have caused it."""
        fatal = self._fatal
        self.rollback()
        if isinstance(fatal, ConflictError):
            raise fatal
        if fatal is None and self.is_retried and not self._home.is_closed:
            yield from self._finish(has_writes=False)

    def _finish(self, *, has_writes: bool) -> Steps[int | None]:
        overlays = list(self._overlays.values())
        try:
            writes = [request for each in overlays for request in each.writes()] if has_writes else []
            if not writes and (yield from validate_read_only(self._sender, overlays)):
                return None
            return (yield from commit(self._sender, overlays, writes, self._mark_sent))
        except (SchemaChanged, RefusedError) as error:
            self._is_commit_sent = False
            yield (refreshed := self.backend.refresh_catalog())
            is_same = all(
                refreshed.result().get(name) == x.layout.schema for name, x in self._overlays.items()
            )
            raise (
                error if is_same and isinstance(error, RefusedError) else ConflictError(_ALTERED)
            ) from None
        except (ReadLostError, ReadCancelledError) as error:
            raise self._translated(error) from None

    def _mark_sent(self) -> None:
        self._is_commit_sent = True

    def timed_out(self, error: DeadlineError) -> DeadlineError:
        """Return the error for a commit that did not complete in time."""
        if error.applied == "no" or self._is_commit_sent:
            return error
        error = DeadlineError("the transaction timed out before its commit was sent, and was rolled back")
        error.applied = "no"
        return error

    def rollback(self) -> None:
        """Discard the transaction, unless its commit has been sent."""
        self._is_ended = True
        if self._queue:
            self._fatal = self._fatal or RefusedError("the transaction was rolled back")
        if not self._home.is_forked:
            self._sender.cancel()
            for handle in self._worker_handles:
                handle.cancel()


def _split_steps(request: Request) -> list[Request]:
    """Split a multi-step request into one request per step."""
    if not request.steps:
        return [request]
    others = (Request(x.shape, x.parameters, request.ranges, schema=x.schema) for x in request.steps)
    return [replace(request, steps=()), *others]


def _run_statement(overlay: Overlay, parts: list[list[Request]], source: Rebindable) -> Steps[list[Any]]:
    outcomes: list[Any] = []
    try:
        if parts[0][0].shape.kind is Kind.READ:
            for (request,) in parts:
                outcomes.append((yield from overlay.read(request)))
        else:
            requests = list(chain.from_iterable(parts))
            counts = iter((yield from overlay.write(requests, getattr(source, "skips_duplicates", False))))
            position = overlay.reads.position
            outcomes = [WriteOutcome(position, tuple([next(counts) for _ in steps])) for steps in parts]
    except _RECOVERABLE:
        overlay.is_used = True
        raise
    overlay.is_used = True
    return outcomes
