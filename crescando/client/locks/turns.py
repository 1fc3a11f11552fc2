"""Keep the sessions that take a table's catalog lock from overtaking a retry without bound.

Each such lock gives the table new versions, which outdate the attempts in flight. A retry therefore takes a
*turn* at the table, a shared lock in the lock manager. A session waits for the turns of others before it
locks the table again.

For example, session A repeats a large update of a parent table, while B inserts a child::

    A: fences the parent                B: looks the parent up
    A: commits, and fences it again     B: is outdated, and takes a turn
    A: commits, and waits for the turn  B: is outdated again, and then succeeds
    A: fences the parent

Invariants:

- A session with a turn does not wait for those of others, which have been overtaken as it has.
- No session waits for turns while its client has a request queued for the catalog lock. That request can be
  the retry itself, which would then wait for the session until its turn expires.
- A turn ends after `TURN_S`, or after as long as its retry has already taken. It therefore causes no
  deadlock, and successive turns become long enough for any attempt.
"""

from collections.abc import Iterable
from contextlib import closing, suppress
from itertools import count
from typing import TYPE_CHECKING, Self

from crescando.catalog.constraints import ForeignKey
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps, result_steps
from crescando.client.locks.requester import LockSettings
from crescando.client.locks.table import TABLES_MAX, LockTable
from crescando.common.clock import time
from crescando.common.lazy import lazy_import
from crescando.errors import ClosedError, ConflictError, LockNotAvailableError
from crescando.locking.modes import LockStrength
from crescando.locking.queues import NEW_OBJECTS, Name, NameWait
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.client.locks.locker import Locker
else:
    lazy_import(globals(), "crescando.client.locks.locker", "Locker")

TURN_S = 1.0
"""The shortest time after which a turn ends, if its retry has not."""

RECHECK_S = 0.25
"""How soon a session that waits for turns checks whether one of their holders has locked the table."""


class Turn:
    """The turns of one retried operation. They end with the outermost ``with`` block, or with `release`."""

    def __init__(self, session: Dispatcher) -> None:
        self._session = session.root.unordered
        self._seen = self._session.backend.catalog.tables
        self._since_s: float | None = None
        self._lockers: dict[int, Locker] = {}
        self._depth = 0

    def __enter__(self) -> Self:
        self._depth += 1
        return self

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        self.finish()

    @property
    def limit_s(self) -> float:
        """How long a turn lasts that begins now."""
        return TURN_S if self._since_s is None else max(TURN_S, time.monotonic() - self._since_s)

    def take(self, names: Iterable[str]) -> None:
        """After a failed attempt, take turns at those of its tables that others lock. This does not wait.

        A new version counts only from the second failure on, since a cached catalog can be of any age.
        """
        is_first, before = self._since_s is None, self._seen
        self._seen = self._session.backend.catalog.tables
        if is_first:
            self._since_s = time.monotonic()
        for table in filter(None, map(self._seen.get, names)):
            old = before.get(table.name, table)
            if (table.locked_by or old.locked_by or (old != table and not is_first)) and not self._has(table):
                with suppress(ClosedError):
                    self._request(table)

    def _has(self, table: TableSchema) -> bool:
        locker = self._lockers.get(table.stable_id)
        return locker is not None and not locker.has_ended

    def _request(self, table: TableSchema) -> None:
        locks, name, shared = LockTable.of(self._session), _name_of(table), LockStrength.KEY_SHARE
        locker = self._lockers[table.stable_id] = Locker(locks, LockSettings())
        self._session.backend.call_later(self.limit_s, locker.close)
        with locks.mutex:
            if not (locker.has_ended or locker.try_acquire(name, shared)):
                locks.begin(NameWait(locker, name, shared, since_s=time.monotonic()), 0.0)
        locks.wake()

    def await_others(self, tables: Iterable[TableSchema]) -> Steps[None]:
        """Before locking some tables, wait until their turns have ended or one of them has a new version.

        A client's first lock of a table overtakes nobody twice, and so does not involve the manager.
        """
        locked: set[int] = self._session.root.shared.setdefault(Turn, set())
        if len(locked) > TABLES_MAX:
            locked.clear()
        for table in tables:
            if table.stable_id in locked and not (self._has(table) or table.namespace.is_temporary):
                yield from self._await_turns_at(table)
            locked.add(table.stable_id)

    def _await_turns_at(self, table: TableSchema) -> Steps[None]:
        locks, backend = LockTable.of(self._session), self._session.backend
        for n in count(1):
            if any(each.table == table.shared_id for each in locks.queues.table_waits.copy()):
                return
            locker = Locker(locks, LockSettings(timeout_s=n * RECHECK_S))
            with closing(locker), suppress(LockNotAvailableError, ConflictError):
                yield from locker.acquire(_name_of(table), LockStrength.UPDATE)
                return
            current = (yield from result_steps(backend.catalog.refresh())).get(table.name)
            if current is None or current.version != table.version:
                return

    def finish(self) -> None:
        """End the turns, unless they belong to an enclosing ``with`` block."""
        if not self._depth:
            self.release()
            self._since_s = None

    def release(self) -> None:
        """End the turns; any thread may call this."""
        lockers, self._lockers = self._lockers, {}
        for each in list(lockers.values()):
            each.close()


def related_names(table: TableSchema) -> set[str]:
    """Return the tables whose versions can outdate a write: its own, and those that share a foreign key."""
    parents = (each.table for each in table.enforced if isinstance(each, ForeignKey))
    return {table.name, *parents, *(each.table for each in table.referenced_by)}


def _name_of(table: TableSchema) -> Name:
    return NEW_OBJECTS, (), (table.stable_id,)  # The names of new objects are strings.
