"""Row locks, which let the transactions of one session and its subsessions wait instead of conflicting.

The table is in the client, where a lock costs no round trip. Other clients do not see it, so a commit still
validates what its locks protect, and lists them for `roles.storage.lock_history`.

Invariants:

- A lock is released only after the outcome of its holder's commit is known, or can no longer be awaited.
- While a commit is in a round, its holder *lends* each row to one blind update, which shares the lock. The
  borrower waits for the outcome before it learns more, and its own commit follows the lender's.
- A waiter waits only for holders, so a deadlock is complete when its last member begins to wait.
- Promises are completed outside the mutex, because their callbacks may take locks.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict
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

LockedRow = tuple[Any, Any, dict[Any, Any], int]
"""A table's layout, a row as its holder found it, the holder's own rows, and the position of that read."""

_ABSENT: Any = object()


def lock_timeout() -> LockNotAvailableError:
    """Return the error of a wait that has lasted too long."""
    return LockNotAvailableError("canceling statement due to lock timeout")


@dataclass(slots=True, eq=False)
class _Wait:
    locker: Locker
    name: Name
    strength: LockStrength
    end_s: float | None
    granted: Promise[LockedRow | None]
    borrows: bool
    row: LockedRow | None = None


class LockTable:
    """The locks of the sessions that share a backend. It is thread-safe."""

    def __init__(self, session: Dispatcher) -> None:
        self.mutex = threading.RLock()
        self.holders: dict[Name, dict[Locker, LockStrength]] = {}
        self.waits: dict[Name, list[_Wait]] = {}
        self.counts = defaultdict[int, int](int)
        """The number of locked names in each table."""
        self.backend = session.backend
        self.writers: dict[Locker, None] = {}
        """The transactions that hold locks and have not begun to commit."""
        self.unlocked_writes: dict[int, int] = {}
        """By table, the number of the last operation that `unless_locked` has sent."""
        self.table_lockers: set[Locker] = set()
        """The holders of `table_locks`."""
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
        return bool(self.counts.get(table)) or self.backend.is_in_flight(self.unlocked_writes.get(table, 0))

    def has_active(self, since_s: float) -> bool:
        """Return whether one of the `writers` has run a statement since a time, and does not wait."""
        with self.mutex:
            return any(each.active_s > since_s and each.wait is None for each in self.writers)

    def blockers(self, locker: Locker, name: Name, strength: LockStrength) -> list[Locker]:
        """Return the other holders of a name whose locks conflict with a request."""
        holders, weakest = self.holders.get(name, {}).items(), LockStrength.UPDATE - strength
        return [other for other, held in holders if held >= weakest and other is not locker]

    def release(self, locker: Locker, names: Iterable[Name]) -> None:
        """Remove a holder of some names."""
        for name in names:
            del (holders := self.holders[name])[locker]
            if not holders:
                del self.holders[name]
                self.counts[name[0]] -= 1

    def grant(self, names: Iterable[Name]) -> list[_Wait]:
        """Pass the locks to the waiters that can now have them, in order of arrival."""
        granted = []
        for name in names if self.waits else ():
            blocked = None  # The strength of the first waiter that remains.
            for wait in self.waits[name][:] if name in self.waits else ():
                if wait.strength is blocked and name not in wait.locker.held:
                    continue
                blockers = self.blockers(wait.locker, name, wait.strength)
                if blockers and wait.borrows and blocked is None:
                    wait.row = wait.locker.borrow(name, blockers)
                if wait.row is not None or not blockers:
                    self.dequeue(wait)
                    wait.locker.take(name, wait.strength)
                    granted.append(wait)
                elif blocked is None:
                    blocked = wait.strength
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
        The `LockedRow` of some locks.
    lenders : list of Locker
        Those from which it has borrowed rows since it last waited for their outcomes.
    error : ConflictError or None
        Why it has lost its locks.
    """

    probed: Name | None = None
    """A lock that it requests only to wait for the holders."""

    _is_lending = False
    _lent: frozenset[Name] = frozenset()
    _outcome: Promise[bool] | None = None
    """Whether its commit has left the rows as it offered them."""

    def __init__(self, table: LockTable, settings: LockSettings, party: Party | None = None) -> None:
        self._table, self._settings, self.party = table, settings, party or Party()
        self._is_in_party = party is not None
        self.held: dict[Name, LockStrength] = {}
        self.rows: dict[Name, LockedRow] = {}
        self.lenders: list[Locker] = []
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
        return self._table.counts.get(table, 0)

    def is_contended(self, name: Name) -> bool:
        """Return whether another transaction may hold a lock on the name."""
        return len(self._table.holders.get(name, ())) > (name in self.held)

    def seen_row(self, name: Name, *, is_committed: bool = False) -> LockedRow | None:
        """Return the row that a holder of the name has found. Unless `is_committed`, it can be borrowed."""
        with self._table.mutex:
            for each in self._table.holders.get(name, ()):
                if (row := each.rows.get(name)) is not None and not (is_committed and each.lenders):
                    return row
        return None

    def take(self, name: Name, strength: LockStrength) -> None:
        """Record a lock that no other conflicts with. The caller holds the mutex."""
        if len(self.held) < LOCKS_MAX or name in self.held:
            self._undo.append((self.held, name, self.held.get(name)))
            table = self._table
            table.writers[self] = None
            if name not in table.holders:
                table.holders[name] = {}
                table.counts[name[0]] += 1
            table.holders[name][self] = self.held[name] = strength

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

    def acquire(
        self, name: Name, strength: LockStrength, *, borrows: bool = False
    ) -> Steps[LockedRow | None]:
        """Take a lock. Return the previous holder's row if it has just committed or lent one."""
        table, timeout_s = self._table, self._settings.timeout_s
        with table.mutex:
            if self.try_acquire(name, strength):
                return None
            is_next = borrows and name not in table.waits
            if is_next and (row := self.borrow(name, table.blockers(self, name, strength))) is not None:
                self.take(name, strength)
                return row
            end_s = time.monotonic() + timeout_s if timeout_s else None
            table.enqueue(wait := _Wait(self, name, strength, end_s, Promise(), borrows))
        try:
            yield wait.granted
        except BaseException:  # The statement was cancelled.
            with self._table.mutex:
                if self.wait is wait:
                    self._table.dequeue(wait)
            raise
        return wait.granted.result()

    def offer(self) -> None:
        """Begin to lend rows, once the commit has its place in the rounds."""
        table = self._table
        with table.mutex:
            self._is_lending = True
            granted = table.grant(self.held)
        for each in granted:
            each.granted.set_result(each.row)

    def withdraw_offer(self) -> None:
        """Lend no further rows, because the round has failed."""
        self._is_lending = False

    def borrow(self, name: Name, holders: list[Locker]) -> LockedRow | None:
        """Return the latest row if all its holders are committing. The caller holds the mutex."""
        row = None
        for each in holders:
            if not each._is_lending:
                return None
            if name not in each._lent:
                row = each.rows.get(name)
        if row is None or len(self.held) >= LOCKS_MAX:
            return None
        for each in holders:
            each._lent |= {name}
            each._outcome = each._outcome or Promise()
        self.lenders += holders
        return row

    def await_lenders(self) -> Steps[bool]:
        """Wait until the lenders have ended; return whether they are known to have committed those rows."""
        outcomes = [each._outcome for each in self.lenders if each._outcome is not None]
        yield from outcomes
        return all(each.result() for each in outcomes)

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

    def weaken(self, strengths: dict[Name, LockStrength | None]) -> None:
        """Return some locks to an earlier strength, or release them."""
        table = self._table
        with table.mutex:
            for name, strength in strengths.items():
                if name in self.held and strength is not None:
                    table.holders[name][self] = self.held[name] = strength
                elif name in self.held:
                    table.release(self, (name,))
                    del self.held[name]
            granted = table.grant(strengths)
        for each in granted:
            each.granted.set_result(each.row)

    def settle(self, name: Name, strength: LockStrength | None) -> None:
        """Like `weaken`, for a holder that never calls `revert`."""
        self._undo.clear()
        with self._table.mutex:
            self._table.writers.pop(self, None)
        self.weaken({name: strength})

    def close(self, position: int | None = None) -> None:
        """Release all locks and end a wait; any thread may call this.

        `position` is that of a commit which has validated all `rows`. They then pass to the next holders.
        """
        table, rows = self._table, {} if position is None else self.rows
        with table.mutex:
            if self._is_closed:
                return
            self._is_closed = True
            table.writers.pop(self, None)
            if (wait := self.wait) is not None:
                table.dequeue(wait)
            table.release(self, names := list(self.held))
            self.held.clear()
            # Otherwise a row that is always borrowed would seem older and older to `lock_history`.
            for name in self._lent if position is not None else ():
                for other in table.holders.get(name, ()):
                    if (row := other.rows.get(name)) is not None:
                        other.rows[name] = *row[:3], max(row[3], position or 0)
            granted, outcome = table.grant(names), self._outcome
            self.lenders = []
        if wait is not None:
            wait.granted.set_exception(ReadCancelledError("the transaction was rolled back"))
        if outcome is not None:
            outcome.set_result(position is not None)
        for each in granted:
            row = None if each.name in self._lent else rows.get(each.name)
            each.granted.set_result(each.row or (row and (*row[:3], position or 0)))

    def abandon(self) -> None:
        """Like `close`, but safe to call from a finalizer."""
        if self.held:
            with suppress(ClosedError):
                self._table.backend.call_later(0.0, self.close)
