"""LOCK TABLE."""

from crescando.client.locks.catalog import interruptibly, table_of
from crescando.client.locks.statements.table_locks import LockMode, unavailable
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.errors import RefusedError, StatementError, is_contention
from crescando.query.execute.running import StatementRun
from crescando.roles.protocol.commits import require_writable
from crescando.schema import TableSchema, sources_of
from crescando.sql.tree import Parsed


def lock_tables(run: StatementRun, parsed: Parsed) -> None:
    """Execute LOCK. A view stands for its tables too."""
    transaction, mode = run.dispatcher, LockMode(parsed.tree.value)
    if not isinstance(transaction, TransactionDispatcher):
        raise StatementError("LOCK TABLE can only be used in transaction blocks", sqlstate="25P01")
    if transaction.home.is_read_only and mode is not LockMode.ACCESS_SHARE:
        raise StatementError("a read-only session can lock only IN ACCESS SHARE MODE", sqlstate="42501")
    while True:
        catalog = run.catalog()
        tables = [table_of(catalog, each.name) for each in parsed.tree.expressions]
        tables += [catalog[name] for name in sources_of(catalog, tables)]
        if all(_lock(transaction, each, mode, not parsed.tree.args["nowait"]) for each in tables):
            return


def _lock(transaction: TransactionDispatcher, table: TableSchema, mode: LockMode, waits: bool) -> bool:
    """Lock a table; return False if its name may have another meaning by now."""
    if table.followed and mode is not LockMode.ACCESS_SHARE:
        require_writable(table)
    if interruptibly(transaction.table_locks.acquire(table, mode, waits=waits)):
        return False
    # A transaction's fence admits other writers, like its own table lock.
    weakest = LockMode.ROW_EXCLUSIVE if table.fence is None or table.stops_transactions else LockMode.SHARE
    if table.locked_by and mode >= weakest:
        if not waits:
            raise unavailable(table)
        interruptibly(transaction.table_locks.await_writable(table))
        return False
    # The catalog lock stops the writes of all clients, but has only one holder.
    if mode >= LockMode.SHARE_ROW_EXCLUSIVE and not table.view:
        assert transaction.draft is not None
        try:
            transaction.draft.lock([table])
        except RefusedError as error:
            if not is_contention(error):
                raise
            return False
    return True
