"""Handles of submitted operations, which tables, prepared statements and loads return to the user.

A handle can be polled, waited for or awaited; its logic is a generator of promises (`futures.waiting.Steps`).
A wait that times out raises `DeadlineError` and can be repeated. An operation is *stable* once every live
replica has received it, and has a *result* once executed.
"""

import asyncio
import copy
from collections.abc import Callable, Generator, Iterable, Sequence
from functools import partial
from threading import get_ident
from typing import Any

import msgspec

from crescando.client.execution.backend import OperationFuture, reported_number
from crescando.client.execution.dispatcher import Dispatcher, SentOperation
from crescando.client.execution.outcome import WriteResult, rejection_error, summarise
from crescando.client.execution.unread import describe_failure
from crescando.client.futures.eventloop import current_waits
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import (
    Awaited,
    Deadline,
    DefaultTimeout,
    Steps,
    block,
    checked_timeout,
    first_wait_s,
    timeout_error,
    wait,
    wait_async,
)
from crescando.common.signals import ends_work, refuse_reentry
from crescando.common.threads import Future
from crescando.compute.statement.shape import Returned
from crescando.errors import (
    DeadlineError,
    MemoryFullError,
    OperationError,
    RefusedError,
    StatementError,
)
from crescando.roles.protocol.requests import ReadOutcome, Request, WriteOutcome
from crescando.schema import TableSchema

DEADLOCK_CHECK_S = 0.5
"""How often a blocked thread checks whether its operation waits for one of its own transactions."""

PENDING = object()
"""Stands for a result that is not available yet."""


class _Handle[T]:
    """Blocking and awaitable waits for the `_steps` that a subclass defines."""

    __slots__ = ()

    _dispatcher: Dispatcher

    def _steps(self) -> Steps[T]:
        raise NotImplementedError

    def _name(self) -> str:
        raise NotImplementedError

    def done(self) -> bool:
        """Return whether the operation has completed, so that `result` will not block."""
        raise NotImplementedError

    def result(self, timeout_s: float | None = None) -> T:
        """Block until the operation completes and return its result.

        Parameters
        ----------
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.

        Raises
        ------
        DeadlineError
            If the timeout expires. The operation continues, and the wait can be repeated.
        OperationError
            If the operation failed. The error's ``applied`` attribute reports whether it took effect.
        """
        self._dispatcher.check_process()
        refuse_reentry()
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        self._flush()
        return wait(self._steps(), seconds, what=self._name(), flush=self._dispatcher.backend.flush)

    def _flush(self) -> None:
        """Send the work that is still being batched, since a caller is about to block."""
        self._dispatcher.backend.flush()

    def _block_on(self, operation: SentOperation, timeout_s: float | None) -> float:
        """Wait for the first attempt of an operation, and return the time left for a second one."""
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        if operation.done():
            return seconds
        deadline = Deadline(seconds)
        self._dispatcher.backend.flush(operation.number)
        home = self._dispatcher.home
        use, is_patient = home.lock_use, timeout_s is None or type(timeout_s) is DefaultTimeout
        if use is not None and (use.blocks or use.attempts) and is_patient:
            while (wait_s := deadline.wait_s()) and not block(operation, min(wait_s, DEADLOCK_CHECK_S)):
                home.order.break_deadlock(operation, partial(use.awaits_thread, get_ident()))
        if not deadline.block(operation):
            raise timeout_error(self._name(), seconds)
        return deadline.left_s()

    async def wait(self, timeout_s: float | None = None) -> T:
        """Like `result`, but awaitable."""
        self._dispatcher.check_process()
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        try:
            return await Awaited(wait_async(self._steps(), seconds, what=self._name))
        except asyncio.CancelledError:
            self._abandon()
            raise

    def _abandon(self) -> None:
        """Withdraw unsent work, because the awaiting task was cancelled."""

    def __await__(self) -> Generator[Any, None, T]:
        # A single generator for the common case, since many thousands of handles are awaited per second.
        dispatcher = self._dispatcher
        dispatcher.check_process()
        promise, timeout_s = self._first_attempt(), dispatcher.timeout_s
        left_s = timeout_s
        if promise is not None and not promise._is_done:
            waits, deadline, wait_s = current_waits(), Deadline(timeout_s), first_wait_s(timeout_s)
            waiter = waits.begin(promise, wait_s)
            try:
                is_done = yield from waiter
            except asyncio.CancelledError:
                self._abandon()
                raise
            finally:
                waits.end(waiter, wait_s)
            if not is_done and not promise._is_done and not deadline.extension_s():
                raise timeout_error(self._name(), timeout_s)
            if not is_done or promise._error is not None:
                left_s = deadline.left_s()
        if (result := self._peek()) is not PENDING:
            return result  # type: ignore[no-any-return]
        try:
            return self._returned((yield from wait_async(self._steps(), left_s, what=self._name)))
        except asyncio.CancelledError:
            self._abandon()
            raise

    def _returned(self, result: T) -> T:
        """Return what the caller receives for the result of `_steps`."""
        return result

    def _first_attempt(self) -> Promise[Any] | None:
        """Return the promise after whose success `_peek` has the result, if there is one."""
        return None

    def _peek(self) -> Any:
        """Return the result if that takes no further step, or else `PENDING`."""
        return PENDING

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._name()}, {'done' if self.done() else 'in flight'}>"


class ControlHandle[T](_Handle[T]):
    """A pending catalog or control request. Call `result` or await the handle."""

    __slots__ = ("_description", "_dispatcher", "_finish", "_future")

    def __init__(
        self, dispatcher: Dispatcher, future: Future[Any], finish: Callable[[Any], T], what: str
    ) -> None:
        self._dispatcher = dispatcher
        self._future = future
        self._finish = finish
        self._description = what

    def _steps(self) -> Steps[T]:
        yield self._future
        return self._finish(self._future.result())

    def _name(self) -> str:
        return self._description

    def done(self) -> bool:
        return self._future.done()


class StepsHandle[T](_Handle[T]):
    """The handle of a request with several sequential steps.

    `steps` is called again for each wait, and must not repeat requests that it has already sent.
    """

    __slots__ = ("_description", "_dispatcher", "_first", "_make_steps")

    def __init__(self, dispatcher: Dispatcher, steps: Callable[[], Steps[T]], what: str) -> None:
        self._dispatcher = dispatcher
        self._make_steps = steps
        self._description = what
        self._first: Any = None

    def begin(self) -> None:
        """Start the first step without waiting for it."""
        refuse_reentry()
        try:
            self._first = next(self._make_steps())
        except StopIteration:
            self._first = None

    def _steps(self) -> Steps[T]:
        return self._make_steps()

    def _name(self) -> str:
        return self._description

    def done(self) -> bool:
        """Return whether the first step is done; later steps start only during a wait."""
        return self._first is None or self._first.done()


class ReadHandle[T](_Handle[T], msgspec.Struct, gc=False, eq=False):
    """A submitted read. Call `result` or await the handle."""

    _dispatcher: Dispatcher
    _finish: Callable[[ReadOutcome], T]
    _operation: SentOperation

    @property
    def number(self) -> int:
        """The operation's sequence number in its session."""
        return reported_number(self._operation)

    def result(self, timeout_s: float | None = None) -> T:
        self._dispatcher.check_process()
        operation = self._operation
        if operation._value is None or timeout_s is not None:
            is_sent = type(operation) is SentOperation
            try:
                if is_sent:
                    operation.is_concurrent = True
                timeout_s = self._block_on(operation, timeout_s)
            finally:
                if is_sent:
                    operation.is_concurrent = False
        outcome = operation.peek()
        return super().result(timeout_s) if outcome is None else self._finish(outcome)

    def _first_attempt(self) -> Promise[Any] | None:
        return self._operation if type(self._operation) is SentOperation else None

    def _peek(self) -> Any:
        outcome = self._operation.peek()
        return PENDING if outcome is None else self._finish(outcome)

    @ends_work
    def cancel(self) -> None:
        """Cancel the read. Unless it has completed, `result` then raises `ReadCancelledError`.

        Storage processes skip the read, or stop it at the next block if it has started.
        """
        self._operation.cancel()

    def only_result(self, timeout_s: float | None = None) -> T:
        """Like `result`, but cancel the read if the timeout expires."""
        try:
            return self.result(timeout_s)
        except DeadlineError:
            self.cancel()
            raise

    def _steps(self) -> Steps[T]:
        outcome = yield from self._operation.outcome_steps()
        return self._finish(outcome)

    def _name(self) -> str:
        return f"read {self.number}"

    def done(self) -> bool:
        return self._operation.is_done()


class ConsistentReadsHandle(StepsHandle[list[ReadOutcome]]):
    """The handle of reads that see one state. Outside a transaction, each wait sends them anew."""

    __slots__ = ("_reads",)

    def __init__(self, dispatcher: Dispatcher, requests: Sequence[Request]) -> None:
        self._reads = dispatcher.send_together(requests)
        super().__init__(dispatcher.home, self._reads.outcome_steps, "the reads of a statement")

    def cancel(self) -> None:
        """Cancel the reads; any thread may call this."""
        self._reads.cancel()

    def only_result(self, timeout_s: float | None = None) -> list[ReadOutcome]:
        """Like `result`, but cancel the reads if the timeout expires."""
        try:
            return self.result(timeout_s)
        except DeadlineError:
            self.cancel()
            raise


def read_together(dispatcher: Dispatcher, requests: Sequence[Request]) -> ConsistentReadsHandle:
    """Return the handle of reads that see one state. It raises `TableChangedError` instead of rebinding."""
    return ConsistentReadsHandle(dispatcher, requests)


class _WriteHandleBase[T](_Handle[T]):
    """Adds waits for stability, and tracks whether the caller has seen the outcome; see `unread`."""

    __slots__ = ()

    def _stable_steps(self) -> Steps[None]:
        raise NotImplementedError

    def _result_steps(self) -> Steps[T]:
        raise NotImplementedError

    def _mark_read(self) -> None:
        """Record that the caller has seen the outcome, so that a failure is not reported again."""
        raise NotImplementedError

    def _steps(self) -> Steps[T]:
        result = yield from self._raising_to_caller(self._result_steps())
        self._mark_read()
        return result

    def _raising_to_caller[V](self, steps: Steps[V]) -> Steps[V]:
        try:
            return (yield from steps)
        except Exception:
            self._mark_read()
            raise

    def stable(self, timeout_s: float | None = None) -> None:
        """Block until every live replica has received the write, which may not yet be executed.

        Raises
        ------
        DeadlineError
            If the timeout expires.
        RefusedError, LostError
            If the write will never become stable.
        RowsRejectedError
            If an all-or-nothing write has failed, as in `result`.
        """
        self._dispatcher.check_process()
        refuse_reentry()
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        self._dispatcher.backend.flush()
        wait(self._raising_to_caller(self._stable_steps()), seconds, what=self._name())

    async def wait_stable(self, timeout_s: float | None = None) -> None:
        """Like `stable`, but awaitable."""
        self._dispatcher.check_process()
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        await Awaited(wait_async(self._raising_to_caller(self._stable_steps()), seconds, what=self._name))


class _Read(msgspec.Struct, gc=False, eq=False):
    """What an `_Unread` becomes when its write's result has been read."""

    dispatcher: Dispatcher
    key: int


class _Unread(_Read, gc=False, eq=False):
    """Reports a write whose handle is discarded unread.

    The handle has no `__del__` of its own, because Python discards a `KeyboardInterrupt` that arrives in one.
    """

    def __del__(self) -> None:
        write = self.dispatcher.unread.held.pop(self.key, None)
        if write is not None and not self.dispatcher.is_forked:
            self.dispatcher.unread.discard(write)


class _Watched(msgspec.Struct, gc=False, eq=False, kw_only=True):
    _watcher: Any = None


class WriteHandle(_WriteHandleBase[WriteResult], _Watched, gc=False, eq=False):
    """A submitted write. Call `result` or await the handle.

    The write proceeds whether or not the caller waits. One handle covers all operations of a large
    insert.
    """

    _dispatcher: Dispatcher
    _schema: TableSchema
    _returning: Sequence[Returned]
    _operations: Sequence[OperationFuture]

    def __post_init__(self) -> None:
        self._dispatcher.unread.held[id(self)] = (self._schema, self._operations)
        self._watcher = _Unread(self._dispatcher, id(self))

    def _mark_read(self) -> None:
        self._dispatcher.unread.held.pop(id(self), None)
        self._watcher.__class__ = _Read

    def __repr__(self) -> str:
        # A notebook displays a cell's last handle and keeps it alive.
        state = (describe_failure((self._schema, self._operations)) or "done") if self.done() else "in flight"
        return f"<WriteHandle of {self._name()}, {state}>"

    @staticmethod
    def of_one(
        desk: Dispatcher, schema: TableSchema, returning: Sequence[Returned], flight: OperationFuture
    ) -> WriteHandle:
        """Create the handle of a write that consists of one operation. The argument names are released."""
        return WriteHandle(desk, schema, returning, (flight,))

    @property
    def number(self) -> int:
        """The sequence number, in its session, of the write's last operation."""
        return reported_number(self._operations[-1])

    @property
    def position(self) -> int | None:
        """The log position of the write's last operation, or None until it is executed."""
        if not self.done():
            return None
        try:
            return wait(self._result_steps(), 0.0, what=self._name()).position
        except Exception:  # noqa: BLE001  # A write that failed has no position.
            return None

    @ends_work
    def cancel(self) -> None:
        """Withdraw a write that has not been sent; `result` then raises `ReadCancelledError`.

        A large insert that consists of several operations is not withdrawn, since only part of it might be.
        """
        self._withdraw(is_abandoned=False)

    def _abandon(self) -> None:
        self._withdraw(is_abandoned=True)

    def _mark_blocking(self) -> None:
        for each in self._operations:
            if type(operation := getattr(each, "flight", each)) is SentOperation:
                operation.is_blocking = True

    def _withdraw(self, *, is_abandoned: bool) -> None:
        if len(self._operations) > 1 and type(self._operations[0]) is SentOperation:
            return
        # A transaction's write is one statement, so its first operation suffices. SQL may have wrapped it.
        for each in self._operations[:1]:
            if withdraw := getattr(getattr(each, "flight", each), "withdraw", None):
                withdraw(is_abandoned=is_abandoned)

    def _steps(self) -> Steps[WriteResult]:
        if len(self._operations) > 1:
            return (yield from super()._steps())
        try:
            outcome = yield from self._operations[0].outcome_steps()
        except Exception:
            self._mark_read()
            raise
        self._mark_read()
        return self._summary((outcome,))

    def _returned(self, result: WriteResult) -> WriteResult:
        return self._checked(result, True) if result.rejected else result

    def _result_steps(self) -> Steps[WriteResult]:
        outcomes: list[WriteOutcome] = yield from _all_parts(
            each.outcome_steps() for each in self._operations
        )
        return self._summary(outcomes)

    def _summary(self, outcomes: Sequence[WriteOutcome]) -> WriteResult:
        return summarise(self._schema, outcomes, self._returning)

    def _first_attempt(self) -> SentOperation | None:
        operation = self._operations[0]
        sent = operation if type(operation) is SentOperation else getattr(operation, "flight", None)
        return sent if type(sent) is SentOperation and len(self._operations) == 1 else None

    def _peek(self) -> Any:
        if len(self._operations) > 1 or (outcome := self._operations[0].peek()) is None:
            return PENDING
        self._mark_read()
        result = self._summary((outcome,))
        return self._returned(result) if result.rejected else result

    def _stable_steps(self) -> Steps[None]:
        try:
            yield from _all_parts(each.stable_steps() for each in self._operations)
        except MemoryFullError:
            yield from self._result_steps()  # Raises it with the rows that other parts wrote.
            raise

    def _name(self) -> str:
        first = reported_number(self._operations[0])
        return f"write {first}" if first == self.number else f"writes {first} to {self.number}"

    def done(self) -> bool:
        return all(operation.is_done() for operation in self._operations)

    def result(self, timeout_s: float | None = None, *, check: bool = True) -> WriteResult:
        """Block until the write is executed and return its `WriteResult`.

        Parameters
        ----------
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.
        check : bool
            If False, the rows that ``atomic_statements=False`` has skipped are reported in the result
            instead of raising an error.

        Raises
        ------
        RowsRejectedError
            If a row was rejected. Nothing was written, unless the session has ``atomic_statements=False``.
        DeadlineError
            If the timeout expires. The operation continues, and the wait can be repeated.
        OperationError
            If the operation failed. The error's ``applied`` attribute reports whether it took effect.
        """
        self._dispatcher.check_process()
        sent = self._first_attempt()
        if sent is not None and (sent._value is None or timeout_s is not None):
            timeout_s = self._block_on(sent, timeout_s)
        elif timeout_s is not None:
            checked_timeout(timeout_s, 0.0)
        if check and (result := self._peek()) is not PENDING:
            return result  # type: ignore[no-any-return]
        return self._checked(super().result(timeout_s), check)

    async def wait(self, timeout_s: float | None = None, *, check: bool = True) -> WriteResult:
        """Like `result`, but awaitable."""
        return self._checked(await super().wait(timeout_s), check)

    def _checked(self, result: WriteResult, check: bool) -> WriteResult:
        if check and result.rejected:
            raise rejection_error(self._schema, getattr(self._operations[0], "shape", None), result)
        return result


class WriteBatchHandle(_WriteHandleBase[tuple[WriteResult, ...]]):
    """A submitted write batch, from `WriteBatch.handle`. Call `result` or await the handle."""

    __slots__ = ("_dispatcher", "_operation", "_writes")

    def __init__(
        self, dispatcher: Dispatcher, operation: OperationFuture | None, writes: Sequence[WriteHandle]
    ) -> None:
        self._dispatcher = dispatcher
        self._operation = operation
        self._writes = tuple(writes)

    @property
    def number(self) -> int:
        """The write batch's sequence number in its session, or 0 if nothing was sent."""
        return 0 if self._operation is None else reported_number(self._operation)

    @property
    def position(self) -> int | None:
        """The write batch's log position, or None until it is executed."""
        return self._writes[0].position if self._writes else None

    def _mark_read(self) -> None:
        for each in self._writes:
            each._mark_read()

    def _result_steps(self) -> Steps[tuple[WriteResult, ...]]:
        results: list[WriteResult] = []
        for each in self._writes:
            results.append((yield from each._result_steps()))
        return tuple(results)

    def _stable_steps(self) -> Steps[None]:
        if self._operation is not None:
            yield from self._operation.stable_steps()

    def _name(self) -> str:
        return f"write batch {self.number}"

    def done(self) -> bool:
        return self._operation is None or self._operation.is_done()

    def result(self, timeout_s: float | None = None, *, check: bool = True) -> tuple[WriteResult, ...]:
        """Block until the write batch is executed and return one `WriteResult` per write.

        Parameters
        ----------
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.
        check : bool
            If False, the rows that ``atomic_statements=False`` has skipped are reported in the result
            instead of raising an error.

        Raises
        ------
        RowsRejectedError
            For the first write with a rejected row. Nothing was written, unless the session has
            ``atomic_statements=False``.
        DeadlineError
            If the timeout expires. The operation continues, and the wait can be repeated.
        OperationError
            If the operation failed. The error's ``applied`` attribute reports whether it took effect.
        """
        self._dispatcher.check_process()
        if isinstance(self._operation, SentOperation) and not self._operation.done():
            timeout_s = self._block_on(self._operation, timeout_s)
        return self._checked(super().result(timeout_s), check)

    async def wait(self, timeout_s: float | None = None, *, check: bool = True) -> tuple[WriteResult, ...]:
        """Like `result`, but awaitable."""
        return self._checked(await super().wait(timeout_s), check)

    def _returned(self, result: tuple[WriteResult, ...]) -> tuple[WriteResult, ...]:
        return self._checked(result, True)

    def _checked(self, results: tuple[WriteResult, ...], check: bool) -> tuple[WriteResult, ...]:
        return tuple(each._checked(result, check) for each, result in zip(self._writes, results, strict=True))


def _all_parts[V](parts: Iterable[Steps[V]]) -> Steps[list[V]]:
    """Wait for every operation of a write; raise the most relevant error, with the `applied` of the whole."""
    results: list[V] = []
    errors: list[OperationError] = []
    invalid = None
    for steps in parts:
        try:
            results.append((yield from steps))
        except OperationError as error:
            errors.append(error)
        except StatementError as error:  # The schema may have changed between two operations.
            invalid = error
            errors.append(RefusedError(str(error), sqlstate=error.sqlstate))
    if not errors:
        return results
    effects = {each.applied for each in errors} | ({"yes"} if results else set())
    if len(effects) == 1:
        raise invalid or errors[0]
    # Other operations may share the error object.
    combined = copy.copy(min(errors, key=lambda each: (each.applied != "unknown", each.applied == "yes")))
    if isinstance(combined, MemoryFullError):
        written = (each for each in results if isinstance(each, WriteOutcome))
        combined = MemoryFullError(
            combined.reason, sum(count.affected for each in written for count in each.counts)
        )
    combined.applied = "unknown" if "unknown" in effects else "partial"
    raise combined
