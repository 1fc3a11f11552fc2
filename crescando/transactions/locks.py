"""Row locks, which let the transactions of one session and its subsessions wait instead of conflicting.

The table is in the client, where a lock costs no round trip. Other clients do not see it, so a commit still
validates what its locks protect, and lists them for `roles.storage.lock_history`.

Invariants:

- A lock is released only after the outcome of its holder's commit is known, or can no longer be awaited.
- A waiter waits only for holders, so a deadlock is complete when its last member begins to wait.
- Promises are completed outside the mutex, because their callbacks may take locks.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from crescando.client.execution.dispatcher import Dispatcher, LockSettings, Party
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.errors import (
    ClosedError,
    ConflictError,
    DeadlockError,
    LockNotAvailableError,
    ReadCancelledError,
)
from crescando.protocol.commits import HeldLock, lock_stamp
from crescando.sql.tree import LockStrength
from crescando.types import NO_POSITION

LOCKS_MAX = 100_000
"""Locks of one transaction. It waits for further ones without taking them, and relies on validation."""

TICK_S = 0.05
"""How often waits are checked for a timeout or an idle holder."""

Name = tuple[int, tuple[int, ...], tuple[Any, ...]]
"""The ids of a table and of some columns, and their values: a primary key or another unique value."""

_ABSENT: Any = object()


def _conflict(first: int, second: int) -> bool:
    return first + second >= LockStrength.UPDATE


def lock_timeout() -> LockNotAvailableError:
    """Return the error of a wait that has lasted too long."""
    return LockNotAvailableError("canceling statement due to lock timeout")


@dataclass(slots=True, eq=False)
class _Wait:
    locker: Locker
    name: Name
    strength: LockStrength
    end_s: float | None
    granted: Promise[Any]


class LockTable:
    """The locks of the sessions that share a backend. It is thread-safe."""

    def __init__(self, session: Dispatcher) -> None:
        self.mutex = threading.RLock()
        self.holders: dict[Name, dict[Locker, LockStrength]] = {}
        self.waits: dict[Name, list[_Wait]] = {}
        self.counts = Counter[int]()
        """The number of locked names in each table."""
        self.backend = session.backend
        self.writers: dict[Locker, None] = {}
        """The transactions that hold locks and have not begun to commit."""
        self.unlocked_writes: dict[int, int] = {}
        """By table, the number of the last operation that `unless_locked` has sent."""
        self._is_ticking = False

    @staticmethod
    def of(session: Dispatcher) -> LockTable:
        """Return the table that a session uses."""
        root = session.root
        table: LockTable = root.shared.get(LockTable) or root.shared.setdefault(
            LockTable, LockTable(root.unordered)
        )
        return table

    def unless_locked(self, tables: Collection[int], send: Callable[[], None]) -> bool:
        """Call `send` if no row of the tables is locked. A later lock then reads after that write."""
        with self.mutex:
            if is_free := not any(map(self.counts.get, tables)):
                send()
                self.unlocked_writes.update(dict.fromkeys(tables, self.backend.last_number))
            return is_free

    def is_being_written(self, table: int) -> bool:
        """Return whether a table has locked rows, or a write from `unless_locked` in flight."""
        return bool(self.counts[table]) or self.backend.is_in_flight(self.unlocked_writes.get(table, 0))

    def has_active(self, since_s: float) -> bool:
        """Return whether one of the `writers` has run a statement since a time, and does not wait."""
        with self.mutex:
            return any(each.active_s > since_s and each.wait is None for each in self.writers)

    def blockers(self, locker: Locker, name: Name, strength: LockStrength) -> list[Locker]:
        """Return the other holders of a name whose locks conflict with a request."""
        holders = self.holders.get(name, {}).items()
        return [other for other, held in holders if other is not locker and _conflict(held, strength)]

    def assign(self, locker: Locker, name: Name, strength: LockStrength | None) -> None:
        """Change or remove a lock."""
        holders = self.holders.get(name)
        if strength is not None:
            if holders is None:
                holders = self.holders[name] = {}
                self.counts[name[0]] += 1
            holders[locker] = locker.held[name] = strength
        elif holders is not None and locker in holders:
            del holders[locker], locker.held[name]
            if not holders:
                del self.holders[name]
                self.counts[name[0]] -= 1

    def grant(self, names: Iterable[Name]) -> list[_Wait]:
        """Pass the locks to the waiters that can now have them, in order of arrival."""
        granted = []
        for name in names if self.waits else ():
            for wait in self.waits.get(name, [])[:]:
                if not self.blockers(wait.locker, name, wait.strength):
                    self.dequeue(wait)
                    wait.locker.take(name, wait.strength)
                    granted.append(wait)
        return granted

    def enqueue(self, wait: _Wait) -> None:
        """Begin a wait, or raise `DeadlockError` if it could never end."""
        pending, seen = self.blockers(wait.locker, wait.name, wait.strength), set[Locker]()
        while pending:
            if (other := pending.pop()).party is wait.locker.party:
                raise DeadlockError("deadlock detected; the transaction was rolled back, so run it again")
            if other not in seen and (further := other.party.wait) is not None:
                seen.add(other)
                pending += self.blockers(further.locker, further.name, further.strength)
        if not self._is_ticking:
            self.backend.call_later(TICK_S, self._tick)
            self._is_ticking = True
        self.waits.setdefault(wait.name, []).append(wait)
        wait.locker.wait = wait.locker.party.wait = wait

    def dequeue(self, wait: _Wait) -> None:
        """End a wait."""
        (queue := self.waits[wait.name]).remove(wait)
        wait.locker.wait = wait.locker.party.wait = None
        wait.locker.active_s = time.monotonic()
        if not queue:
            del self.waits[wait.name]

    def _tick(self) -> None:
        now_s = time.monotonic()
        with self.mutex:
            waits = [wait for queue in self.waits.values() for wait in queue]
            expired = [each for each in waits if each.end_s is not None and each.end_s <= now_s]
            for each in expired:
                self.dequeue(each)
            blockers = {
                x: None
                for each in waits
                if each.locker.wait
                for x in self.blockers(each.locker, each.name, each.strength)
            }
            idle = [each for each in blockers if each.expire(now_s)]
            self._is_ticking = bool(self.waits)
            if self._is_ticking:
                with suppress(ClosedError):
                    self.backend.call_later(TICK_S, self._tick)
        for each in expired:
            each.granted.set_exception(lock_timeout())
        for holder in idle:
            holder.close()


class Locker:
    """The locks of one transaction, and an undo log of them and of the rows that it has read under them.

    Attributes
    ----------
    rows : dict
        For some locks, the table's layout, the committed row, the transaction's own rows, and the position at
        which that row was current.
    error : ConflictError or None
        Why it has lost its locks.
    """

    def __init__(self, table: LockTable, settings: LockSettings, party: Party | None = None) -> None:
        self._table, self._settings, self.party = table, settings, party or Party()
        self._is_in_party = party is not None
        self.held: dict[Name, LockStrength] = {}
        self.rows: dict[Name, Any] = {}
        self.wait: _Wait | None = None
        self.error: ConflictError | None = None
        self._undo: list[tuple[dict[Any, Any], Any, Any]] = []
        self._is_closed = False
        self._n_running = 0
        self.active_s = time.monotonic()

    def begin(self) -> int:
        """Begin a statement or the commit, during which the locks cannot be lost; return a `mark`."""
        with self._table.mutex:
            if self.error is not None:
                raise self.error
            self._n_running += 1
        return len(self._undo)

    def end(self) -> None:
        """End a statement."""
        self.active_s = time.monotonic()
        self._n_running -= 1

    def expire(self, now_s: float) -> bool:
        """Abort the transaction if it has been idle for too long. The caller holds the mutex."""
        idle_s = self._settings.idle_s
        if self._n_running or not idle_s or now_s - max(self.active_s, self._settings.active_s) < idle_s:
            return False
        self.error = ConflictError(
            f"the transaction was idle for {idle_s:g} s while another waited for its row locks; run it again"
        )
        return True

    @property
    def has_waiters(self) -> bool:
        """Whether another transaction waits for one of the locks."""
        return any(map(self._table.waits.__contains__, self.held.copy()))

    def listed(self) -> list[HeldLock]:
        """Return the locks for the commit."""
        with self._table.mutex:
            self._table.writers.pop(self, None)
        rows = self.rows
        return [
            (lock_stamp(name, strength), rows[name][3] if name in rows else NO_POSITION)
            for name, strength in self.held.copy().items()
        ]

    def read_after(self, table: int) -> int | None:
        """Return the `after` of `Backend.read_now` for a lookup in a table."""
        return self._table.unlocked_writes.get(table, 0) if self._is_in_party else None

    def count_others(self, table: int) -> int:
        """Return an upper bound on the number of a table's rows that other transactions have locked."""
        return self._table.counts[table]

    def is_contended(self, name: Name) -> bool:
        """Return whether another transaction may hold a lock on the name."""
        return len(self._table.holders.get(name, ())) > (name in self.held)

    def committed_row(self, name: Name) -> Any:
        """Return the entry of `rows` that a holder of the name has, or None."""
        with self._table.mutex:
            return next(filter(None, (x.rows.get(name) for x in self._table.holders.get(name, ()))), None)

    def take(self, name: Name, strength: LockStrength) -> None:
        """Record a lock that no other conflicts with. The caller holds the mutex."""
        if len(self.held) < LOCKS_MAX or name in self.held:
            self._undo.append((self.held, name, self.held.get(name)))
            self._table.writers[self] = None
            self._table.assign(self, name, strength)

    def try_acquire(self, name: Name, strength: LockStrength) -> bool:
        """Take a lock if that needs no wait."""
        if self.held.get(name, -1) >= strength:
            return True
        table = self._table
        with table.mutex:
            if self._is_closed:
                raise ReadCancelledError("the transaction was rolled back")
            if name in table.holders and table.blockers(self, name, strength):
                return False
            self.take(name, strength)
            return True

    def acquire(self, name: Name, strength: LockStrength) -> Steps[Any]:
        """Take a lock. Return the row that the previous holder has just committed, if it left one."""
        timeout_s = self._settings.timeout_s
        with self._table.mutex:
            if self.try_acquire(name, strength):
                return None
            wait = _Wait(self, name, strength, time.monotonic() + timeout_s if timeout_s else None, Promise())
            self._table.enqueue(wait)
        try:
            yield wait.granted
        except BaseException:  # The statement was cancelled.
            with self._table.mutex:
                if self.wait is wait:
                    self._table.dequeue(wait)
            raise
        return wait.granted.result()

    def remember(self, cache: dict[Any, Any], key: Any, value: Any) -> None:
        """Cache what was read under a lock, until `revert` releases that lock."""
        self._undo.append((cache, key, cache.get(key, _ABSENT)))
        cache[key] = value

    def mark(self) -> int:
        """Return the current state, for `revert`."""
        return len(self._undo)

    def revert(self, mark: int) -> None:
        """Release the locks that were taken since a mark, and forget what was read under them."""
        undone, self._undo[mark:] = self._undo[mark:], []
        for cache, key, before in reversed(undone):
            if before is _ABSENT:
                cache.pop(key, None)
            elif cache is not self.held:
                cache[key] = before
        self.weaken({name: before for cache, name, before in reversed(undone) if cache is self.held})

    def weaken(self, strengths: dict[Name, LockStrength | None], rows: dict[Name, Any] | None = None) -> None:
        """Return some locks to an earlier strength, or release them. Their waiters receive `rows`."""
        table = self._table
        with table.mutex:
            for name, strength in strengths.items():
                if name in self.held:
                    table.assign(self, name, strength)
            granted = table.grant(strengths)
        for each in granted:
            each.granted.set_result(rows.get(each.name) if rows else None)

    def settle(self, name: Name, strength: LockStrength | None) -> None:
        """Like `weaken`, for a holder that never calls `revert`."""
        self._undo.clear()
        with self._table.mutex:
            self._table.writers.pop(self, None)
        self.weaken({name: strength})

    def close(self, rows: dict[Name, Any] | None = None) -> None:
        """Release all locks and end a wait; any thread may call this. `rows` are as the commit left them."""
        with self._table.mutex:
            self._is_closed = True
            self._table.writers.pop(self, None)
            if (wait := self.wait) is not None:
                self._table.dequeue(wait)
            names: dict[Name, LockStrength | None] = dict.fromkeys(self.held)
        if wait is not None:
            wait.granted.set_exception(ReadCancelledError("the transaction was rolled back"))
        if names:
            self.weaken(names, rows)

    def abandon(self) -> None:
        """Like `close`, but safe to call from a finalizer."""
        if self.held:
            with suppress(ClosedError):
                self._table.backend.call_later(0.0, self.close)
