"""Transaction control: BEGIN, COMMIT, ROLLBACK, savepoints, SET TRANSACTION and SET CONSTRAINTS.

Between BEGIN and its end, statements go to the transaction's dispatcher. A dispatcher belongs to a
transaction if it is not its own `home`.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, TypeGuard

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.promise import Waitable
from crescando.client.futures.waiting import Steps, block_all, checked_timeout
from crescando.client.locks.catalog import UNLOCK_TIMEOUT_S
from crescando.common.lazy import lazy_import
from crescando.common.signals import ends_work, refuse_blocking
from crescando.errors import StatementError
from crescando.expressions.binder.template import Params
from crescando.query.execute.running import COMPLETED, CommitHandle, StatementHandle, StatementRun
from crescando.query.runner.queue import StatementQueue
from crescando.sql.parser.control import Control

if TYPE_CHECKING:
    from crescando.client.transactions.dispatcher import TransactionDispatcher
    from crescando.client.transactions.mode import Mode
    from crescando.client.transactions.retry import finish, retrying
    from crescando.query.set_constraints import set_constraints
else:
    lazy_import(globals(), "crescando.client.transactions.mode", "Mode")
    lazy_import(globals(), "crescando.client.transactions.retry", "finish", "retrying")
    lazy_import(globals(), "crescando.query.set_constraints", "set_constraints")


def _is_transaction(dispatcher: Dispatcher) -> TypeGuard[TransactionDispatcher]:
    return dispatcher.is_transaction


class TransactionControl:
    """Executes the statements that control a transaction, and knows the one that is open.

    `on_begin` opens the transaction of a BEGIN statement, in this executor or another.

    Attributes
    ----------
    transaction : TransactionDispatcher or None
        The transaction that BEGIN has opened, until COMMIT or ROLLBACK.
    dispatcher : Dispatcher
        The dispatcher of the next statement: that transaction, or else the executor's own.
    """

    def __init__(
        self, dispatcher: Dispatcher, queue: StatementQueue, on_begin: Callable[[Mode], object] | None
    ) -> None:
        self._dispatcher, self._home = dispatcher, dispatcher.home
        self._queue, self._on_begin = queue, on_begin
        self.transaction: TransactionDispatcher | None = None
        self.dispatcher = dispatcher

    def run(self, control: Control, params: Params, timeout_s: float | None) -> Any:
        """Execute a statement that controls a transaction."""
        run = StatementRun(self._dispatcher, checked_timeout(timeout_s, self._dispatcher.timeout_s))
        run.may_change = True
        refuse_blocking()
        if control.verb == "set constraints" and not params:
            return self._queue.blocking(
                run, partial(set_constraints(self._transaction_for(control.verb), control), run)
            )
        opened = self.transaction
        try:
            return self._queue.blocking(run, self._prepare(control, params, run.timeout_s))
        except BaseException:
            self._end_if_left(opened)
            raise

    def submit(self, control: Control, params: Params) -> StatementHandle | CommitHandle:
        """Start a statement that controls a transaction."""
        opened = self.transaction
        try:
            handle = self._submit(control, params)
            if isinstance(handle, StatementHandle) and opened is not self.transaction:
                # A cancellation can prevent the worker from ending it.
                handle._future.add_done_callback(lambda _: self._end_if_left(opened))
        except BaseException:
            # A queued commit runs to its end, since `close` would report its cancellation as a lost write.
            if opened is not self.transaction and (queued := list(self._queue.queued.copy())):
                queued[-1].add_done_callback(lambda _: self._end_if_left(opened))
            else:
                self._end_if_left(opened)
            raise
        return handle

    def begin(self, level: str | None, is_read_only: bool = False) -> None:
        """See `SqlRunner.begin`."""
        self._check("begin")
        self.open(_mode_of(level, is_read_only, self._home.locking.is_default))

    def open(self, mode: Mode) -> TransactionDispatcher:
        """Begin the transaction of the following statements."""
        from crescando.client.transactions.dispatcher import TransactionDispatcher

        home = self._home
        with home.lock:
            if self.transaction is not None:
                raise StatementError(
                    "cannot BEGIN: a transaction is already open; end it first", sqlstate="25001"
                )
            self.dispatcher = self.transaction = TransactionDispatcher(home, home.timeout_s, None, mode)
            return self.transaction

    def commit(self) -> StatementHandle | CommitHandle:
        """See `SqlRunner.commit`. A commit needs a worker if it is large, or must read before it is sent."""
        transaction = self._transaction_for("commit")
        steps = transaction.commit_steps()
        if self._queue.queued or not transaction.is_small:
            return self._defer_commit(transaction, steps)
        handle = CommitHandle(self._dispatcher, transaction, steps, self._queue.forget_commit)
        if (awaited := handle.advance()) is None:
            return handle.watched()
        if not transaction.is_commit_sent:
            return self._defer_commit(transaction, _continued(awaited, steps))
        try:
            # A commit that waits for its round has no place in the session's order yet.
            if transaction.mode.locks:
                self._queue.queued[handle.promise] = transaction
            self._queue.commits.add(handle.promise)
            awaited.add_done_callback(handle.resume)
        except BaseException:
            self._queue.forget_commit(handle.promise)
            raise
        return handle.watched()

    @ends_work
    def roll_back(self) -> None:
        """Discard the open transaction. Unlike ROLLBACK, this waits for no queued statement."""
        if (transaction := self.transaction) is not None:
            transaction.rollback()
            self.dispatcher, self.transaction = self._dispatcher, None

    def in_transaction(self, timeout_s: float | None, action: Callable[[StatementRun], int]) -> int:
        """Call `action` in the open transaction, or else in one of its own that is retried."""
        seconds, dispatcher = checked_timeout(timeout_s, self._dispatcher.timeout_s), self.dispatcher

        def attempt(transaction: Dispatcher) -> int:
            run = StatementRun(transaction, seconds)
            return int(self._queue.blocking(run, partial(action, run)))

        return (
            retrying(dispatcher, attempt, seconds) if dispatcher.home is dispatcher else attempt(dispatcher)
        )

    def import_snapshot(self, exported: Any) -> bool:
        """See `SqlRunner.import_snapshot`."""
        transaction = self._transaction_for("set transaction")
        if isinstance(exported, bytes):
            from crescando.client.bulk.snapshot import Snapshot

            snapshot = Snapshot.borrowed(self._home, exported)
        else:
            snapshot = exported.shared(self._home)
        if snapshot is not None:
            transaction.adopt_snapshot(snapshot)
        return snapshot is not None

    def _submit(self, control: Control, params: Params) -> StatementHandle | CommitHandle:
        if control.verb == "commit" and not params:
            return self.commit()
        may_block = _is_transaction(self.dispatcher) and self.dispatcher.has_schema_changes
        if control.verb == "set constraints" and not params:
            current = self._transaction_for(control.verb)
            return self._queue.defer(current, set_constraints(current, control))
        action = self._prepare(control, params, self._dispatcher.timeout_s)
        if self._queue.queued or (may_block and control.verb in ("rollback", "rollback to")):
            return self._queue.defer(self._dispatcher, lambda _: action())
        action()
        return StatementHandle(StatementRun(self._dispatcher, 0.0), COMPLETED)

    def _prepare(self, control: Control, params: Params, timeout_s: float) -> Callable[[], None]:
        """Validate a control statement, switch dispatchers, and return the remaining work.

        That work must follow the statements that are queued for the workers.
        """
        verb = control.verb
        if params:
            raise StatementError(f"{verb.upper()} takes no parameters")
        if verb == "begin":
            self._check(verb)
            mode = _mode_of(control.level or "read committed", bool(control.is_read_only), True)
            (self._on_begin or self.open)(mode)
            return lambda: None
        current = self._transaction_for(verb)

        def commit() -> None:
            finish(current, current.commit_steps(), timeout_s)

        def rollback() -> None:
            current.rollback()
            if current.released is not None:
                block_all([current.released], min(timeout_s, UNLOCK_TIMEOUT_S))

        if verb == "set transaction":
            return lambda: current.set_mode(current.mode.changed(control.level, control.is_read_only))
        if verb in ("commit", "rollback"):
            return commit if verb == "commit" else rollback
        return current.savepoint(verb, control.name)

    def _defer_commit(self, transaction: TransactionDispatcher, steps: Steps[Any]) -> StatementHandle:
        def work(run: StatementRun) -> None:
            run.track(transaction)
            finish(transaction, steps, self._dispatcher.timeout_s)

        return self._queue.defer(self._dispatcher, work)

    def _end_if_left(self, transaction: TransactionDispatcher | None) -> None:
        """Roll back a transaction whose COMMIT or ROLLBACK has stopped, since no caller can still end it."""
        if transaction is not None and transaction is not self.transaction:
            transaction.rollback()

    def _check(self, verb: str) -> TransactionDispatcher | None:
        """Validate a control statement, and return the open transaction."""
        dispatcher = self._dispatcher
        if _is_transaction(dispatcher):
            if verb in ("begin", "commit", "rollback"):
                raise StatementError(
                    f"{verb.upper()} cannot run inside this transaction; end it through its object",
                    sqlstate="2D000",
                )
            dispatcher.check_usable()
            return dispatcher
        if dispatcher is not self._home:
            raise StatementError(
                f"{verb.upper()} cannot run on a pinned snapshot; run it on the store", sqlstate="25006"
            )
        dispatcher.check_usable()
        return None

    def _transaction_for(self, verb: str) -> TransactionDispatcher:
        """Return the transaction that a control statement applies to, and leave it if that is its end."""
        own = self._check(verb)
        with self._home.lock:
            current = own or self.transaction
            if current is None:
                raise StatementError(
                    f"cannot {verb.upper()}: no transaction is open{self._scope}; run BEGIN first",
                    sqlstate="25P01",
                )
            if verb in ("commit", "rollback"):
                self.dispatcher, self.transaction = self._dispatcher, None
        return current

    @property
    def _scope(self) -> str:
        """Where a control statement looks for its transaction, for an error message."""
        return " in this thread or task" if self._home.root is self._home else ""


def _continued(awaited: Waitable, steps: Steps[Any]) -> Steps[None]:
    yield awaited
    yield from steps


@lru_cache(maxsize=64)
def _mode_of(level: str | None, is_read_only: bool, locks: bool) -> Mode:
    return replace(Mode.of(level, is_read_only), locks=locks)
