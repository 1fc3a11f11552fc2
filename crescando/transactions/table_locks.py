"""PostgreSQL's table locks among the sessions of one client, and waits for the locks of other clients.

Each lock has a name of its own in the `LockTable`, which therefore finds deadlocks with row locks too. The
holder takes that name exclusively, and those who wait for it request it shared.
Ordinary statements take no table lock: a writer's row locks stand for it, and queries never wait.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.locks import pauses, result_steps
from crescando.client.futures.waiting import Steps
from crescando.errors import DeadlockError, LockNotAvailableError
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength
from crescando.transactions.locks import Locker, LockTable, Name, lock_timeout

REMOTE_WAIT_S = 30.0
"""How long a holder of table locks waits for another client's. No client can see a deadlock between them."""

NAMES = -2
"""Stands for a table id in the locks on the names of new objects."""


class LockMode(IntEnum):
    """The modes of LOCK."""

    ACCESS_SHARE = 0
    ROW_SHARE = 1
    ROW_EXCLUSIVE = 2
    SHARE_UPDATE_EXCLUSIVE = 3
    SHARE = 4
    SHARE_ROW_EXCLUSIVE = 5
    EXCLUSIVE = 6
    ACCESS_EXCLUSIVE = 7

    @property
    def conflicts(self) -> list[int]:
        """The modes that another transaction cannot hold at the same time."""
        weakest = (7, 6, 4, 3, 2, 2, 1, 0)[self]
        return [each for each in range(weakest, len(LockMode)) if not each == self == LockMode.SHARE]


class TableLocks:
    """The table locks of one transaction, whose row locks are those of `rows`."""

    def __init__(self, session: Dispatcher, rows: Locker | None) -> None:
        self._session, self._table = session, LockTable.of(session)
        self._locker = Locker(self._table, session.locking, rows.party if rows else session.party)
        self._locker.begin()  # An idle holder keeps these locks.
        self._rows = rows or self._locker
        self.mark, self.revert = self._locker.mark, self._locker.revert

    def acquire(self, table: TableSchema, mode: LockMode, *, waits: bool = True) -> Steps[bool]:
        """Take a lock, and return whether that needed a wait."""
        own, has_waited, mark = _name(table, mode, self._locker), False, self.mark()
        if own in self._locker.held:
            return False
        while True:
            with self._table.mutex:
                if (name := self._conflict(table, mode)) is None:
                    # Earlier waiters may still share the name, after a rollback to a savepoint.
                    if not self._locker.try_acquire(own, LockStrength.UPDATE):
                        self._locker.take(own, LockStrength.UPDATE)
                    self._table.table_lockers.add(self._locker)
                    break
            if not waits:
                raise unavailable(table)
            with self._requesting(table, mode):
                has_waited = yield from _await(self._locker, name, LockStrength.KEY_SHARE)
        try:
            # New writers wait from now on.
            while mode >= LockMode.SHARE and (name := self._locked_row(table)) is not None:
                if not waits:
                    raise unavailable(table)
                with self._requesting(table, mode):
                    has_waited = yield from _await(self._rows, name, LockStrength.UPDATE)
        except BaseException:
            self.revert(mark)
            raise
        return has_waited

    def reserve(self, name: str) -> Steps[bool]:
        """Lock the name of a new object, and return whether that needed a wait."""
        is_free = self._locker.try_acquire((NAMES, (), (name,)), LockStrength.UPDATE)
        yield from self._locker.acquire((NAMES, (), (name,)), LockStrength.UPDATE)
        return not is_free

    def is_locked(self, table: TableSchema) -> bool:
        """Return whether another transaction's table lock stops writes."""
        return self._conflict(table, LockMode.ROW_EXCLUSIVE) is not None

    def await_free(self, table: TableSchema, mode: LockMode) -> Steps[bool]:
        """Wait until no other transaction's table lock conflicts with a mode; return whether one did."""
        has_waited = False
        while (name := self._conflict(table, mode)) is not None:
            with self._requesting(table, mode):
                has_waited = yield from _await(self._locker, name, LockStrength.KEY_SHARE)
        return has_waited

    def await_writable(self, table: TableSchema) -> Steps[None]:
        """Wait until neither a table lock nor the catalog's lock on this version of a table stops writes."""
        # A transaction that requests the table waits for this one's rows, so it must not block their owner.
        if table.locked_by or not any(name[0] == table.id and name[1] for name in self._rows.held.copy()):
            yield from self.await_free(table, LockMode.ROW_EXCLUSIVE)
        backend, timeout_s = self._session.unordered.backend, self._session.locking.timeout_s
        waits, start_s = pauses(self._session), time.monotonic()
        while (
            table.locked_by and (yield from result_steps(backend.refresh_catalog())).get(table.name) == table
        ):
            waited_s = time.monotonic() - start_s
            if timeout_s and waited_s >= timeout_s:
                raise lock_timeout()
            if waited_s >= REMOTE_WAIT_S and any(x[0] not in (table.id, NAMES) for x in self._locker.held):
                raise DeadlockError(
                    f"possible deadlock: another client has kept {table.name!r} locked for "
                    f"{REMOTE_WAIT_S:g} s; run the transaction again"
                )
            with self._requesting(table, LockMode.ROW_EXCLUSIVE):
                yield next(waits)

    def close(self, _: object = None) -> None:
        """Release all locks; any thread may call this."""
        self._locker.close()
        self._table.table_lockers.discard(self._locker)

    @contextmanager
    def _requesting(self, table: TableSchema, mode: LockMode) -> Iterator[None]:
        """Record a wait for `lock_listing`."""
        self._locker.party.table_request = table.id, mode
        try:
            yield
        finally:
            self._locker.party.table_request = None

    def _conflict(self, table: TableSchema, mode: LockMode) -> Name | None:
        others = self._table.table_lockers - {self._locker}
        names = ((x, _name(table, each, x)) for x in others for each in mode.conflicts)
        return next((name for holder, name in names if name in holder.held), None)

    def _locked_row(self, table: TableSchema) -> Name | None:
        with self._table.mutex:
            rows = ((x, y) for x, y in self._table.holders.items() if x[0] == table.id and x[1])
            found = (
                name for name, holders in rows for x in holders if x is not self._rows and x.probed != name
            )
            return next(found, None)


def _name(table: TableSchema, mode: int, holder: Locker) -> Name:
    return table.id, (), (int(mode), id(holder))


def _await(locker: Locker, name: Name, strength: LockStrength) -> Steps[bool]:
    """Wait until a lock could be taken, without keeping it."""
    mark, locker.probed = locker.begin(), name
    try:
        yield from locker.acquire(name, strength)
    finally:
        locker.revert(mark)
        locker.probed = None
        locker.end()
    return True


def unavailable(table: TableSchema) -> LockNotAvailableError:
    """Return the error of NOWAIT."""
    return LockNotAvailableError(f'could not obtain lock on relation "{table.local_name}"')
