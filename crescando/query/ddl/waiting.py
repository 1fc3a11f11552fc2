"""Makes a DDL statement part of its transaction, and decides how it waits for the locks of others."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial

from crescando.client.futures.waiting import Steps
from crescando.client.locks.catalog import DdlWaits, ddl_waits, interruptibly
from crescando.client.locks.statements.table_locks import LockMode, TableLocks
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.query.execute.running import StatementRun, verified
from crescando.schema import TableSchema
from crescando.sql.tree import Parsed

_EXCLUSIVE = ("alter table", "alter view", "drop table", "drop view", "truncate")

_HARMLESS = ("set access", "set comment", "create view", "alter view", "drop view")
"""Statements that the writers of a table survive, although it gets a new version."""


@contextmanager
def running_ddl(run: StatementRun, parsed: Parsed) -> Iterator[None]:
    """Surround the execution of a statement."""
    dispatcher = run.dispatcher
    if isinstance(dispatcher, TransactionDispatcher):
        for_table = partial(_await_in_queue, dispatcher.table_locks)
        with dispatcher.defining(), ddl_waits(DdlWaits(run.check, for_table)):
            yield
    else:
        with closing(TableLocks(dispatcher.home, None)) as locks, _outside_transaction(run, parsed, locks):
            yield


def _await_in_queue(locks: TableLocks, table: TableSchema) -> Steps[None]:
    """Wait for a table's lock in the catalog. Behind a large transaction, later writers wait for the DDL."""
    if table.fence is not None and table.fence.is_lasting:
        yield from locks.acquire(table, LockMode.SHARE_ROW_EXCLUSIVE)
    yield from locks.await_writable(table)


@contextmanager
def _outside_transaction(run: StatementRun, parsed: Parsed, locks: TableLocks) -> Iterator[None]:
    """Take the table locks that a transaction's draft would."""
    # DDL waits for its session's pending writes, so a session with concurrent ones must not block them.
    node = parsed.tree
    acquire = partial(locks.acquire, is_courteous=node.args.get("is_concurrent", False))
    lock = acquire if run.dispatcher.home.party is not None else locks.await_free
    before_change = None if node.key in _HARMLESS else partial(lock, mode=LockMode.SHARE_ROW_EXCLUSIVE)

    def lock_named_tables() -> None:
        if node.key in _EXCLUSIVE:
            for name in [node.this] if node.this else node.expressions:
                table = run.dispatcher.catalog().get(name.name)
                if table and interruptibly(lock(table, LockMode.ACCESS_EXCLUSIVE)):
                    verified(run.catalog(), run.planned_for)

    unlock = partial(locks.revert, locks.mark())
    with ddl_waits(DdlWaits(run.check, locks.await_writable, before_change, unlock, lock_named_tables)):
        lock_named_tables()
        yield
