"""PostgreSQL's table locks, and the waits of transactions for catalog locks.

The table locks of DDL and of LOCK have a `Locker` of their own, because they must outlast the catalog locks.
Those of writes and of locking queries end with the row locks. Other queries take none, and never wait.
"""

from collections.abc import Callable, Container
from contextlib import closing

from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.futures.waiting import Steps, result_steps
from crescando.client.futures.workers import outside_pool
from crescando.client.locks.locker import Abortable, Locker
from crescando.client.locks.table import LockTable
from crescando.errors import LockNotAvailableError
from crescando.locking.messages import TableState
from crescando.locking.modes import LockMode as LockMode
from crescando.locking.modes import LockStrength
from crescando.locking.queues import NEW_OBJECTS, LoggedWait, Wait
from crescando.schema import TableSchema


class TableLocks:
    """The table locks of one transaction, whose row locks are those of `rows`.

    They are `is_lasting` if they stay while a write is retried, so that a retry cannot resolve a deadlock.
    """

    def __init__(self, session: Dispatcher, rows: Locker | None, *, is_lasting: bool = False) -> None:
        self._session = session
        self._locker = Locker(LockTable.of(session), session.locking, rows.party if rows else session.party)
        self._locker.is_lasting, self._locker.principal = is_lasting, rows
        self.mark, self.revert = self._locker.mark, self._locker.revert

    def acquire(
        self, table: TableSchema, mode: LockMode, *, waits: bool = True, is_courteous: bool = False
    ) -> Steps[bool]:
        """Take a lock, and return whether that needed a wait. Later requests pass one that `is_courteous`."""
        if not (waits or (yield from self._locker.attempt_table(table.shared_id, mode, is_final=True))):
            raise unavailable(table)
        return (yield from self._locker.lock_table(table.shared_id, mode, is_courteous=is_courteous))

    def acquire_current(
        self, catalog: Callable[[], Catalog], name: str, mode: LockMode, *, is_load: bool = False
    ) -> Steps[TableSchema | None]:
        """Lock the table that has a name, also if DDL replaces it meanwhile, and return it."""
        locked, locks = None, LockTable.of(self._session)
        while (table := catalog().get(name)) is not None and table != locked:
            yield from self.acquire(table, mode)
            # A load ends by itself, and the caller can prepare its rows meanwhile.
            is_passable = table.fence is not None and table.fence.is_lasting and not is_load
            if table.locked_by and not locks.queues.gatekeepers(table.id) and not is_passable:
                yield from self.await_writable(table)
            locked = table
        return table

    def reserve(self, name: str) -> Steps[bool]:
        """Lock the name of a new object, and return whether that may have needed a wait."""
        is_free = self._locker.try_acquire(lock := (NEW_OBJECTS, (), (name,)), LockStrength.UPDATE)
        yield from self._locker.acquire(lock, LockStrength.UPDATE)
        return not is_free

    def await_free(self, table: TableSchema, mode: LockMode) -> Steps[bool]:
        """Wait until no other transaction's table lock conflicts with a mode; return whether one did."""
        mark = self.mark()
        try:
            return (yield from self.acquire(table, mode))
        finally:
            self.revert(mark)

    def await_writable(self, table: TableSchema) -> Steps[None]:
        """Wait until neither a table lock nor the catalog lock on this version of a table stops writes."""
        yield from self.await_free(table, LockMode.ROW_EXCLUSIVE)
        backend = self._session.unordered.backend
        while (
            table.locked_by and (yield from result_steps(backend.catalog.refresh())).get(table.name) == table
        ):
            yield from self.await_change(table)

    def await_change(self, table: TableSchema) -> Steps[None]:
        """Wait until the catalog lock on this version of a table has ended or changed."""
        return self._locker.await_logged(TableState.of(table), table)

    def is_awaited_by(self, wait: Wait, fenced: Container[int]) -> bool:
        """Return whether these locks, or the catalog locks of the `fenced` tables, stop another's wait."""
        if isinstance(wait, LoggedWait) and isinstance(wait.lock, TableState) and wait.lock.table in fenced:
            return wait.holder.party is not self._locker.party
        return self._locker.table.is_blocked_by(wait, self._locker.party)

    def belong_to(self, transaction: Abortable) -> None:
        """See `Locker.belong_to`."""
        self._locker.belong_to(transaction)

    def own_logged(self, tables: Container[int]) -> None:
        """See `Locker.own_logged`."""
        self._locker.own_logged(tables)

    def cancel(self) -> None:
        """See `Locker.cancel`."""
        self._locker.cancel()

    def close(self, _: object = None) -> None:
        """Release all locks; any thread may call this."""
        self._locker.close()


def await_sequence(session: Dispatcher, host: TableSchema) -> Steps[None]:
    """Wait, on behalf of a session, for the DDL that has locked the entry or the table of a sequence."""
    with closing(TableLocks(session, None)) as locks, outside_pool():
        yield from locks.await_writable(host)


def unavailable(table: TableSchema) -> LockNotAvailableError:
    """Return the error of NOWAIT."""
    return LockNotAvailableError(f'could not obtain lock on relation "{table.local_name}"')
