"""The table lock that a write takes before it reads, so that it sees what the previous holder committed."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps, completion_steps
from crescando.client.futures.workers import outside_pool
from crescando.client.locks.catalog import interruptibly
from crescando.client.locks.statements.table_locks import LockMode, TableLocks
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.errors import DeadlockError, TableChangedError
from crescando.query.execute.running import StatementRun
from crescando.schema import TableSchema


@contextmanager
def locked_for_write(run: StatementRun, table: TableSchema) -> Iterator[None]:
    """Lock a table for the reads and the write in the block. The write still takes its own lock."""
    dispatcher = run.dispatcher
    if isinstance(dispatcher, TransactionDispatcher):
        is_needed = dispatcher.mode.locks and dispatcher.mode.is_read_committed
        locks = dispatcher.statement_locks() if is_needed else None
    else:
        locks = TableLocks(dispatcher, None, is_lasting=True) if dispatcher.observes_locks else None
    if locks is None:
        yield
        return
    with closing(locks):
        if isinstance(dispatcher, TransactionDispatcher):
            _lock_in_transaction(run, dispatcher, locks, table)
        else:
            _wait(run, completion_steps(dispatcher.order.barrier()))
            _wait(run, _lock(dispatcher, locks, table))
            if dispatcher.party is None:
                # The write would be another party, and could queue behind a request that waits for this lock.
                locks.close()
        run.table_locks = locks
        try:
            yield
        finally:
            run.table_locks = None


def exclude_writers(run: StatementRun, table: TableSchema) -> None:
    """Strengthen the lock of `locked_for_write` for a load that rewrites the table."""
    if run.table_locks is not None:
        try:
            _wait(run, run.table_locks.acquire(table, LockMode.SHARE_ROW_EXCLUSIVE))
        except DeadlockError:
            # Two such loads wait for each other's weaker lock, so the second lets the first proceed.
            run.table_locks.close()


def _lock_in_transaction(
    run: StatementRun, transaction: TransactionDispatcher, locks: TableLocks, table: TableSchema
) -> None:
    flight = run.track(transaction.run_in_order(_lock(transaction, locks, table)))
    try:
        current = _wait(run, flight.outcome_steps())
    finally:
        flight.cancel()  # After a timeout, the transaction continues without the statement.
    if current != table:
        raise TableChangedError


def _lock(dispatcher: Dispatcher, locks: TableLocks, table: TableSchema) -> Steps[list[TableSchema | None]]:
    """Lock the table that has a name, and return its definition as the outcome of a statement."""
    return [(yield from locks.acquire_current(dispatcher.catalog, table.name, LockMode.ROW_EXCLUSIVE))]


def _wait[T](run: StatementRun, steps: Steps[T]) -> T:
    with outside_pool():
        return interruptibly(steps, run.check, run.dispatcher.backend.flush)
