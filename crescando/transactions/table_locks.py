"""PostgreSQL's table locks among the sessions of one client, and waits for the locks of other clients.

The locks of DDL and of LOCK have a `Locker` of their own, because an idle transaction keeps them. Those of
writes and of locking queries end with the row locks. Other queries take none, and never wait.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING

from crescando._clock import time
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.locks import pauses, report_wait, result_steps
from crescando.client.futures.waiting import Steps
from crescando.client.futures.workers import outside_pool
from crescando.errors import DeadlockError, LockNotAvailableError, ReadCancelledError
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength
from crescando.transactions.lock_modes import LockMode as LockMode

if TYPE_CHECKING:
    from crescando.transactions.locks import Locker

REMOTE_WAIT_S = 30.0
"""How long a holder of table locks waits for another client's. No client can see a deadlock between them."""

PATIENCE_S = 5.0
"""How long a large write waits for a table's transactions, whose rows it may not even need."""

NAMES = -2
"""Stands for a table id in the locks on the names of new objects."""


class TableLocks:
    """The table locks of one transaction, whose row locks are those of `rows`.

    They are `is_lasting` if they stay while a write is retried, so that a retry cannot resolve a deadlock.
    """

    has_fences = False
    """Whether the transaction has fenced tables, for which other clients may wait."""

    def __init__(self, session: Dispatcher, rows: Locker | None, *, is_lasting: bool = False) -> None:
        from crescando.transactions.locks import Locker, LockTable

        self._session = session
        self._locker = Locker(LockTable.of(session), session.locking, rows.party if rows else session.party)
        self._locker.is_lasting = is_lasting
        self._locker.begin()  # An idle holder keeps these locks.
        self.mark, self.revert = self._locker.mark, self._locker.revert

    def acquire(
        self, table: TableSchema, mode: LockMode, *, waits: bool = True, is_courteous: bool = False
    ) -> Steps[bool]:
        """Take a lock, and return whether that needed a wait. Later requests pass one that `is_courteous`."""
        if not (waits or self._locker.try_lock_table(table.shared_id, mode)):
            raise unavailable(table)
        return (yield from self._locker.lock_table(table.shared_id, mode, is_courteous=is_courteous))

    def acquire_current(
        self, catalog: Callable[[], Catalog], name: str, mode: LockMode, *, is_load: bool = False
    ) -> Steps[TableSchema | None]:
        """Lock the table that has a name, also if DDL replaces it meanwhile, and return it."""
        from crescando.transactions.locks import LockTable

        locked, locks = None, LockTable.of(self._session)
        while (table := catalog().get(name)) is not None and table != locked:
            yield from self.acquire(table, mode)
            # A load ends by itself, and the caller can prepare its rows meanwhile.
            is_passable = table.fence is not None and table.fence.is_lasting and not is_load
            if table.locked_by and table.id not in locks.loads and not is_passable:
                yield from self.await_writable(table)
            locked = table
        return table

    def reserve(self, name: str) -> Steps[bool]:
        """Lock the name of a new object, and return whether that needed a wait."""
        is_free = self._locker.try_acquire((NAMES, (), (name,)), LockStrength.UPDATE)
        yield from self._locker.acquire((NAMES, (), (name,)), LockStrength.UPDATE)
        return not is_free

    def await_free(self, table: TableSchema, mode: LockMode) -> Steps[bool]:
        """Wait until no other transaction's table lock conflicts with a mode; return whether one did."""
        mark = self.mark()
        try:
            return (yield from self.acquire(table, mode))
        finally:
            self.revert(mark)

    def await_writable(self, table: TableSchema) -> Steps[None]:
        """Wait until neither a table lock nor the catalog's lock on this version of a table stops writes."""
        from crescando.transactions.locks import LockTable, lock_timeout

        yield from self.await_free(table, LockMode.ROW_EXCLUSIVE)
        backend, timeout_s = self._session.unordered.backend, self._session.locking.timeout_s
        waits, start_s = pauses(self._session), time.monotonic()
        while (
            table.locked_by and (yield from result_steps(backend.refresh_catalog())).get(table.name) == table
        ):
            report_wait(backend, [table])
            implicit = LockTable.of(self._session).implicit.get(table.id)
            if implicit is not None and implicit.holder.party is not self._locker.party:
                yield from implicit.await_change(
                    self._locker, lambda: backend.catalog().get(table.name) != table
                )
                waits, start_s = pauses(self._session), time.monotonic()
            waited_s = time.monotonic() - start_s
            if timeout_s and waited_s >= timeout_s:
                raise lock_timeout()
            holds_others = self.has_fences or any(held != table.id for held, _ in self._locker.tables)
            if waited_s >= REMOTE_WAIT_S and holds_others:
                raise DeadlockError(
                    f"possible deadlock: another client has kept {table.name!r} locked for "
                    f"{REMOTE_WAIT_S:g} s; run the transaction again"
                )
            self._locker.party.table_request = table.id, LockMode.ROW_EXCLUSIVE
            try:
                yield next(waits)
            finally:
                self._locker.party.table_request = None

    def cancel(self) -> None:
        """See `Locker.cancel`."""
        self._locker.cancel()

    def close(self, _: object = None) -> None:
        """Release all locks; any thread may call this."""
        self._locker.close()


def between_transactions(session: Dispatcher, table: TableSchema, send: Callable[[], None]) -> Steps[bool]:
    """Call `send` once no transaction has locked rows of a table; return False if that takes too long."""
    from crescando.transactions.locks import LockTable

    with closing(TableLocks(session, None)) as locks:
        session.unordered.backend.call_later(PATIENCE_S, locks.cancel)
        try:
            yield from locks.acquire(table, LockMode.SHARE_ROW_EXCLUSIVE, is_courteous=True)
        except (DeadlockError, LockNotAvailableError, ReadCancelledError):
            return False
        LockTable.of(session).send_unlocked([table.id], send)
        return True


def await_sequence(session: Dispatcher, host: TableSchema) -> Steps[None]:
    """Wait, on behalf of a session, for the DDL that has locked the entry or the table of a sequence."""
    with closing(TableLocks(session, None)) as locks, outside_pool():
        yield from locks.await_writable(host)


def unavailable(table: TableSchema) -> LockNotAvailableError:
    """Return the error of NOWAIT."""
    return LockNotAvailableError(f'could not obtain lock on relation "{table.local_name}"')
