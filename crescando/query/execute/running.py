"""The deadline and cancellation of a running statement, and the handles of statements with several steps."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, cast

from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.handles import PENDING, ControlHandle, WriteHandle, _Handle
from crescando.client.execution.sql_types import Fetches
from crescando.client.futures.promise import Promise, Waitable
from crescando.client.futures.waiting import Deadline, Steps, within
from crescando.client.futures.workers import WorkerPool
from crescando.client.locks.turns import Turn
from crescando.common.signals import ends_work
from crescando.common.threads import Future
from crescando.errors import DeadlineError, ReadCancelledError, TableChangedError
from crescando.query.execute.delegation import DelegatingHandle
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.client.locks.statements.table_locks import TableLocks
    from crescando.client.transactions.dispatcher import TransactionDispatcher

PlannedFor = Mapping[str, TableSchema | None]
"""The definitions that a caller has written a statement for; None for a name that must be unused."""

_CANCELLED = "the statement was cancelled"


COMPLETED = Future[None]()
"""The future of every statement that has completed at once and has no result."""
COMPLETED.set_result(None)


def verified(catalog: Catalog, planned_for: PlannedFor | None) -> Catalog:
    """Return a catalog, or raise `TableChangedError` if it differs from what the caller relies on."""
    if planned_for:
        for name, schema in planned_for.items():
            if (current := catalog.get(name)) is not schema and current != schema:
                raise TableChangedError
    return catalog


class StatementRun:
    """One execution of a statement. Any thread may call `cancel`."""

    __slots__ = (
        "_deadline",
        "_is_abandoned",
        "_is_cancelled",
        "_step",
        "dispatcher",
        "duckdb_workers",
        "fetches",
        "is_atomic",
        "is_blocking",
        "is_ddl",
        "may_change",
        "may_join",
        "may_stream",
        "may_write",
        "n_created_rows",
        "planned_for",
        "table_locks",
        "text",
        "timeout_s",
    )

    def __init__(
        self, dispatcher: Dispatcher, timeout_s: float, planned_for: PlannedFor | None = None
    ) -> None:
        self.dispatcher, self.timeout_s, self.planned_for = dispatcher, timeout_s, planned_for
        self._deadline = Deadline(timeout_s)
        self._is_cancelled = self._is_abandoned = self.is_ddl = self.may_change = False
        self.is_atomic = dispatcher.atomic_statements
        self.is_blocking = False
        """Whether the caller waits for the result, and receives no handle."""
        self.may_stream = False
        """Whether the caller accepts an `AnswerStream` for a result that is larger than a page."""
        self.fetches: Fetches | None = None
        """Set if the statement opens or continues a cursor."""
        self.may_write = True
        """False if the caller expects a query."""
        self.may_join = True
        """False once storage has declined the statement as one shared join."""
        self.duckdb_workers: WorkerPool | None = None
        """Where its work in DuckDB waits for its turn; by default that starts at once."""
        self.table_locks: TableLocks | None = None
        """The locks that a write has taken before its reads."""
        self.text = ""
        """The statement as it was written, if the executor receives a translation."""
        self.n_created_rows: int | None = None
        self._step: Any = None  # The handle or `Cancellation` of the current step.

    @property
    def left_s(self) -> float:
        """The time until the deadline."""
        return self._deadline.left_s()

    def restart_deadline(self) -> None:
        """Grant the whole timeout again."""
        self._deadline = Deadline(self.timeout_s)

    def check(self, *, is_change: bool = True) -> None:
        """Raise if the statement was cancelled or, before a change, if its deadline has passed."""
        if self._is_cancelled:
            raise ReadCancelledError(_CANCELLED)
        if is_change and not self._deadline.left_s():
            raise self.expired()
        self.may_change |= is_change

    def check_query(self) -> None:
        """Raise if a query was cancelled or its deadline has passed."""
        self.check(is_change=False)
        if not self._deadline.left_s():
            raise self.expired()

    def expired(self) -> DeadlineError:
        """Return the error for a deadline that passed before anything was changed."""
        error = DeadlineError(f"the statement did not complete {within(self.timeout_s)} and had no effect")
        error.applied = "no"
        return error

    def track(self, step: Any) -> Any:
        """Make `cancel` cancel `step`, and return it."""
        self._step = step
        if self.is_blocking and self.may_change and isinstance(step, WriteHandle):
            step._mark_blocking()
        if self._is_cancelled:
            self.cancel()
        return step

    def cancel(self) -> None:
        """Cancel the current step, unless it is a write that has been sent, and all later ones."""
        self._is_cancelled = True
        if (step := self._step) is not None:
            step.cancel()
            if self._is_abandoned and isinstance(step, _Handle):
                step._abandon()

    def abandon(self) -> None:
        """Cancel the statement for a caller that will not read its result."""
        self._is_abandoned = True
        self.cancel()

    def wait(self, future: Future[Any]) -> Any:
        """Return the result of a control request."""
        return ControlHandle(self.dispatcher, future, lambda result: result, "the statement").result(
            self.left_s
        )

    def catalog(self) -> Catalog:
        """Return the cluster's current catalog."""
        self.dispatcher.check_usable()
        catalog: Catalog = self.wait(self.dispatcher.backend.catalog.refresh())
        return catalog

    def turn(self) -> Turn:
        """Return the turns for a repetition of the statement, which are those of its transaction."""
        dispatcher = self.dispatcher
        return (
            cast("TransactionDispatcher", dispatcher).turn if dispatcher.is_transaction else Turn(dispatcher)
        )

    def initial_catalog(self) -> Catalog:
        """Like `catalog`, but as of any time since the statement began, when translated DDL fetches it."""
        return self.dispatcher.backend.catalog.tables if self.is_ddl and self.planned_for else self.catalog()


class StatementHandle(DelegatingHandle):
    """A submitted statement that is not a single operation. Call `result` or await the handle."""

    _is_read = True  # If `__init__` is interrupted, there is nothing to report.

    def __init__(self, run: StatementRun, future: Future[Any]) -> None:
        # The future yields the result, or the handle of the statement's last step.
        self._dispatcher, self._run, self._future = run.dispatcher, run, future
        self._is_read = future is COMPLETED

    def __del__(self) -> None:
        if not self._is_read and not self._dispatcher.is_forked:
            self._dispatcher.unread.discard_statement(self._future)

    @property
    def n_created_rows(self) -> int | None:
        """The number of rows with which CREATE TABLE AS has filled its table; otherwise None."""
        return self._run.n_created_rows

    @ends_work
    def cancel(self) -> None:
        """Cancel the statement, unless it has completed or its write has been sent."""
        self._unwatch()
        self._run.cancel()
        self._future.cancel()

    def _abandon(self) -> None:
        self._unwatch()
        self._run.abandon()
        self._future.cancel()

    def _unwatch(self) -> None:
        self._dispatcher.unread.statements.pop(self._future, None)

    def _delegate(self) -> object:
        future = self._future
        has_result = future.done() and not future.cancelled() and future.exception() is None
        return future.result() if has_result else None

    def done(self) -> bool:
        future = self._future
        if not future.done() or future.cancelled() or future.exception() is not None:
            return future.done()
        return not isinstance(future.result(), _Handle) or bool(future.result().done())

    def _peek(self) -> Any:
        return None if self._future is COMPLETED else PENDING

    def _steps(self) -> Steps[Any]:
        yield self._future
        self._is_read = True
        self._unwatch()
        if self._future.cancelled():
            raise ReadCancelledError(_CANCELLED)
        last = self._future.result()
        if not isinstance(last, _Handle):
            return last
        result = yield from last._steps()
        return last._checked(result, True) if isinstance(last, WriteHandle) else result

    def _name(self) -> str:
        return "the statement"


class CommitHandle(_Handle[Any]):
    """A commit that proceeds without a worker or a waiter: each completed step starts the next one.

    `on_end` is called before `promise` completes.
    """

    __slots__ = ("_commit_steps", "_dispatcher", "_is_read", "_on_end", "_transaction", "promise")

    def __init__(
        self,
        dispatcher: Dispatcher,
        transaction: TransactionDispatcher,
        steps: Steps[Any],
        on_end: Callable[[Waitable], None],
    ) -> None:
        self._dispatcher, self._transaction, self._on_end = dispatcher, transaction, on_end
        self._commit_steps, self._is_read = steps, True
        self.promise: Promise[None] = Promise()

    def watched(self) -> CommitHandle:
        """Return it for the application to read. Until then, a worker may take over its steps."""
        self._is_read = False
        self._dispatcher.unread.watch(self.promise)
        return self

    def __del__(self) -> None:
        if hasattr(self, "promise") and not self._is_read and not self._dispatcher.is_forked:
            self._dispatcher.unread.discard_statement(self.promise)

    def advance(self) -> Waitable | None:
        """Run the steps up to the next wait, and return what that is for; None at the end."""
        failure = None
        try:
            for awaited in self._commit_steps:
                if not awaited.done():
                    return awaited
        except Exception as error:  # noqa: BLE001  # The waiter receives it.
            failure = error
        self._transaction.rollback()
        self._on_end(self.promise)
        self.promise.set_result(None) if failure is None else self.promise.set_exception(failure)
        return None

    def resume(self, _: object) -> None:
        """Advance to the end; a callback of what `advance` has returned."""
        if (awaited := self.advance()) is not None:
            awaited.add_done_callback(self.resume)

    @ends_work
    def cancel(self) -> None:
        """Cancel the commit, unless it has been sent."""
        self._dispatcher.unread.statements.pop(self.promise, None)
        self._transaction.cancel()

    def _mark_read(self) -> None:
        self._is_read = True
        self._dispatcher.unread.statements.pop(self.promise, None)

    def _abandon(self) -> None:
        self.cancel()

    def done(self) -> bool:
        return self.promise.done()

    def _first_attempt(self) -> Promise[None]:
        return self.promise

    def _peek(self) -> Any:
        if not self.promise._is_done or self.promise._error is not None:
            return PENDING
        self._mark_read()
        return None

    def _steps(self) -> Steps[None]:
        yield self.promise
        self._mark_read()
        self.promise.result()

    def _name(self) -> str:
        return "the statement"
