"""Keeps the statements of a session in order, and runs those that cannot start at once in worker threads.

Statements that write, or need a fresh catalog, share one queue with one worker. Later statements join the
queue until it is empty, so that a session reads its own writes. Queries run concurrently in `QueryWorkers`.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.promise import Waitable
from crescando.client.futures.waiting import TIMEOUT_S_MAX, block_all, within
from crescando.client.futures.workers import WorkerPool
from crescando.common.signals import refuse_blocking
from crescando.common.threads import CANNOT_WAIT, Future
from crescando.errors import ClosedError, DeadlineError, RefusedError
from crescando.query.execute.joins.scheduler import JoinScheduler
from crescando.query.execute.running import PlannedFor, StatementHandle, StatementRun
from crescando.sql.clock import carried

if TYPE_CHECKING:
    from crescando.client.transactions.dispatcher import TransactionDispatcher

READERS = 8
"""Queries of a session and its subsessions that may copy tables or run in DuckDB at a time."""

WAITERS = 256
"""Further queries that run in workers at a time, which mostly wait for their fragments."""


class QueryWorkers:
    """What runs the queries of a session and its subsessions that are more than one read."""

    def __init__(self) -> None:
        self.readers = WorkerPool(READERS, "crescando-sql-read", is_daemon=True)
        self.waiters = WorkerPool(WAITERS, "crescando-sql-wait", is_daemon=True)


Pending = dict[Waitable, "StatementRun | TransactionDispatcher"]
"""Unfinished statements, each with the object that cancels it."""


class StatementQueue:
    """The unfinished statements of one executor, and the workers that run them.

    Attributes
    ----------
    queued : Pending
        What the next statement must wait for.
    reading : Pending
        The queries that run outside the queue. Only `close` waits for them.
    commits : set of Waitable
        The commits that have been sent without a worker, and the work that the queue must `follow`.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher, self._home = dispatcher, dispatcher.home
        self.queued: Pending = {}
        self.reading: Pending = {}
        self.commits: set[Waitable] = set()
        # The interpreter waits for a session's pending writes, but not for queries or uncommitted work.
        self._worker = WorkerPool(1, "crescando-sql", is_daemon=dispatcher.home is not dispatcher)
        shared = dispatcher.root.shared
        self.workers: QueryWorkers = shared.get("sql") or shared.setdefault("sql", QueryWorkers())
        self.joins = JoinScheduler.of(dispatcher)
        self._is_closed = False

    @property
    def is_in_worker(self) -> bool:
        """Whether the calling thread is the queue's worker."""
        return self._worker.is_current

    def defer(
        self,
        dispatcher: Dispatcher,
        action: Callable[[StatementRun], Any],
        planned_for: PlannedFor | None = None,
        pool: WorkerPool | None = None,
    ) -> StatementHandle:
        """Have the worker call `action` after the queued statements. With a `pool`, it skips the queue."""
        dispatcher.check_usable()
        if self._is_closed and pool is None:  # A queued query may still move on to a reader.
            raise ClosedError("the session is closed; open a new one")
        pending = self.queued if pool is None else self.reading
        # As with every handle, a timeout ends the wait and not the statement.
        run, future = StatementRun(dispatcher, TIMEOUT_S_MAX - 1, planned_for), Future[Any]()
        commits = [each for each in self.commits.copy() if each in self.queued]

        def work() -> Any:
            block_all(commits, None)
            return action(run)

        future.add_done_callback(pending.pop)
        try:
            pending[future] = run
            handle = dispatcher.track(StatementHandle(run, future))
            if pool is None and dispatcher.home is dispatcher:  # A commit raises those of its own.
                dispatcher.unread.watch(future)
            (self._worker if pool is None else pool).submit(
                future, carried(work if commits else partial(action, run))
            )
        except BaseException:
            future.cancel()  # Later statements must not wait for one that no worker has received.
            raise
        return handle

    def blocking(self, run: StatementRun, action: Callable[[], Any]) -> Any:
        """Call `action` in this thread after the queued statements, and cancel it at its deadline."""
        run.dispatcher.check_usable()
        refuse_blocking()
        if self.queued and self._worker.is_current:
            raise RefusedError(CANNOT_WAIT, sqlstate="55006")
        try:
            if self.queued and not block_all(self.queued.copy(), run.left_s):
                raise run.expired()
            return action()
        except DeadlineError as error:
            run.abandon()
            if error.applied == "no":
                raise
            if not run.is_ddl and (run.dispatcher.home is not run.dispatcher or not run.may_change):
                raise run.expired() from None
            raise DeadlineError(
                f"the statement did not complete {within(run.timeout_s)} and was cancelled; "
                "a write that was already sent may still take effect"
            ) from None
        except KeyboardInterrupt:
            run.abandon()
            raise

    def follow(self, awaited: Waitable) -> None:
        """Make later statements wait for the work of another executor."""
        if awaited.done():
            return
        try:
            self.commits.add(awaited)
            self.queued[awaited] = StatementRun(self._dispatcher, 0.0)
            awaited.add_done_callback(lambda _: self.forget_commit(awaited))
        except BaseException:
            self.forget_commit(awaited)
            raise

    def forget_commit(self, promise: Waitable) -> None:
        """Stop waiting for one of the `commits`."""
        self.commits.discard(promise)
        self.queued.pop(promise, None)

    def barrier(self) -> list[Waitable]:
        """Return what to wait for until the session's writes so far need no further attempt."""
        order = self._home.order
        if self.queued or not order.barrier().done():
            self.defer(self._dispatcher, lambda _: block_all([order.barrier()], None))
        return list(self.queued.copy())

    def wait(self, timeout_s: float | None) -> None:
        """Wait until the queued statements have completed or been sent."""
        block_all([*self.queued.copy(), *self.commits.copy()], timeout_s)

    def close(self, timeout_s: float) -> None:
        """Wait for the workers, then cancel what is left."""
        closing, self._is_closed = StatementRun(self._dispatcher, timeout_s), True
        for pending in (self.queued, self.reading):
            if pending is self.reading:  # A join may still move on to a reader.
                self.joins.close(closing)
            block_all(pending.copy(), closing.left_s)
            for run in pending.copy().values():
                run.cancel()
