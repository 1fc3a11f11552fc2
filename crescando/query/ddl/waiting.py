"""Decides whether a DDL statement joins its transaction, and how it waits for the locks of others."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

from crescando.client.execution.locks import ddl_waits, interruptibly
from crescando.query.running import StatementRun, verified
from crescando.sql.bound import Bound
from crescando.sql.tree import Node, Parsed
from crescando.transactions.dispatcher import TransactionDispatcher
from crescando.transactions.table_locks import LockMode, TableLocks

_EXCLUSIVE = ("alter table", "alter view", "drop table", "drop view", "truncate")


@contextmanager
def running_ddl(run: StatementRun, parsed: Parsed) -> Iterator[None]:
    """Surround the execution of a statement. In the default dialect, DDL takes effect at once."""
    dispatcher = run.dispatcher
    with ExitStack() as stack:
        if isinstance(parsed.source, Bound) or dispatcher.draft is not None:
            if isinstance(dispatcher, TransactionDispatcher):
                stack.enter_context(dispatcher.defining())
                locks = dispatcher.table_locks
            else:
                locks = stack.enter_context(closing(TableLocks(dispatcher.home, None)))
            stack.enter_context(ddl_waits(run.check, locks.await_writable))
            if parsed.tree.key in _EXCLUSIVE and dispatcher.draft is None:
                _await_table_locks(run, parsed.tree, locks)
        yield


def _await_table_locks(run: StatementRun, node: Node, locks: TableLocks) -> None:
    """Let a statement outside a transaction, which takes no table lock, respect those of others."""
    for name in [node.this] if node.this else node.expressions:
        table = run.dispatcher.catalog().get(name.name)
        if table and interruptibly(locks.await_free(table, LockMode.ACCESS_EXCLUSIVE)):
            verified(run.catalog(), run.planned_for)
