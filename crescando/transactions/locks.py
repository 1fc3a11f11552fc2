"""Locks, which let the transactions of one session and its subsessions wait instead of conflicting.

Rows, advisory keys and new objects are locked by `Name`; tables and sequences in a `LockMode`. Every wait
belongs to a `Party`, so all kinds form one wait-for graph.

The table is in the client, where a lock costs no round trip. Other clients do not see it, so a commit still
validates what its locks protect, and lists them for `roles.storage.lock_history`.

Invariants:

- A lock is released only after the outcome of its holder's commit is known, or can no longer be awaited.
- While a commit is in a round, its holder *lends* each row to one blind update, which shares the lock. The
  borrower waits for the outcome before it learns more, and its own commit follows the lender's.
- A deadlock is a cycle of waits for holders, so it is complete when its last member begins to wait.
- A request for a table also stays behind earlier conflicting requests, except those that wait for it.
- Promises are completed outside the mutex, because their callbacks may take locks.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain, takewhile
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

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
from crescando.transactions.layout import Name, TableLayout, Values
from crescando.transactions.lock_modes import LockMode
from crescando.types import NO_POSITION

LOCKS_MAX = 100_000
"""Locks of one transaction. It waits for further ones without taking them, and relies on validation."""

TICK_S = 0.05
"""How often waits are checked for a timeout or an idle holder."""


class LockedRow(Struct, frozen=True):
    """What the holder of a lock knows of its row, so that the next holder need not read it."""

    layout: TableLayout
    found: Values | None
    """The row as the holder found it, or None if it did not exist."""
    written: Mapping[Values, Values | None]
    """A live view of the rows that the holder has written in the table, by key."""
    position: int
    """The position at which `found` was read."""


_ABSENT: Any = object()


def lock_timeout() -> LockNotAvailableError:
    """Return the error of a wait that has lasted too long."""
    return LockNotAvailableError("canceling statement due to lock timeout")


class LastingDeadlockError(DeadlockError):
    """A deadlock through a lock that the session keeps after the rollback, so a retry would meet it again."""


@dataclass(slots=True, eq=False, kw_only=True)
class _Request:
    end_s: float | None = None
    granted: Promise[LockedRow | None] = field(default_factory=Promise)
    row: LockedRow | None = None


@dataclass(slots=True, eq=False)
class NameWait(_Request):
    """A request for a `Name`."""

    locker: Locker
    name: Name
    strength: LockStrength
    borrows: bool


@dataclass(slots=True, eq=False)
class TableWait(_Request):
    """A request for a table or a sequence."""

    locker: Locker
    table: int
    mode: LockMode


Wait = NameWait | TableWait


def _reached(wait: Wait, party: Party, edges: Callable[[Wait], list[Locker]]) -> set[Locker]:
    """Return the lockers of a party for which a request waits, directly or through other parties."""
    pending, seen, found = edges(wait), set[Party](), set[Locker]()
    while pending:
        other = pending.pop()
        if other.party is party:
            found.add(other)
        elif other.party not in seen and other.party.wait is not None:
            seen.add(other.party)
            pending += edges(other.party.wait)
    return found


def _wake(granted: Iterable[Wait]) -> None:
    for each in granted:
        each.granted.set_result(each.row)


class LockTable:
    """The locks of the sessions that share a backend. It is thread-safe."""

    def __init__(self, session: Dispatcher) -> None:
        self.mutex = threading.RLock()
        self.holders: dict[Name, dict[Locker, LockStrength]] = {}
        self.waits: dict[Name, list[NameWait]] = {}
        self.counts = defaultdict[int, int](int)
        """The number of locked names in each table."""
        self.backend = session.backend
        self.writers: dict[Locker, None] = {}
        """The transactions that hold locks and have not begun to commit."""
        self.unlocked_writes: dict[int, int] = {}
        """By table, the number of the last operation that `unless_locked` has sent."""
        self.table_holders: dict[int, dict[LockMode, dict[Locker, None]]] = {}
        self.table_waits: list[TableWait] = []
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
        """Call `send` if no lock could stop a write to the tables. A later lock reads after that write."""
        with self.mutex:
            is_free = not any(map(self.counts.get, tables))
            if is_free and self.table_holders:
                is_free = not any(self.may_block(each, LockMode.ROW_EXCLUSIVE) for each in tables)
            if is_free:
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

    def may_block(self, table: int, mode: LockMode) -> bool:
        """Return whether any lock on a table, or any request for it, conflicts with a mode."""
        if not mode.conflicts.isdisjoint(self.table_holders.get(table, ())):
            return True
        waits = self.table_waits
        return bool(waits) and any(each.table == table and each.mode in mode.conflicts for each in waits)

    def holders_for(self, wait: Wait) -> list[Locker]:
        """Return the holders whose locks conflict with a request."""
        if isinstance(wait, NameWait):
            return self.blockers(wait.locker, wait.name, wait.strength)
        # The strongest lock stands for its party, since expiring a weaker one would not end the wait.
        modes = self.table_holders.get(wait.table, {})
        by_party = {x.party: x for mode in sorted(modes.keys() & wait.mode.conflicts) for x in modes[mode]}
        by_party.pop(wait.locker.party, None)
        return list(by_party.values())

    def awaited_by(self, wait: Wait) -> list[Locker]:
        """Return the `holders_for` a request, and the owners of the conflicting requests ahead of it."""
        return self.holders_for(wait) + [each.locker for each in self._ahead_of(wait)]

    def _ahead_of(self, wait: Wait) -> list[TableWait]:
        if isinstance(wait, NameWait):
            return []
        earlier = takewhile(lambda each: each is not wait, self.table_waits)
        return [each for each in earlier if each.table == wait.table and each.mode in wait.mode.conflicts]

    def can_grant(self, wait: TableWait) -> bool:
        """Return whether a request for a table need not wait, or no longer."""
        if self.holders_for(wait):
            return False
        return all(_reached(each, wait.locker.party, self.awaited_by) for each in self._ahead_of(wait))

    def release_tables(self, locker: Locker, locks: Iterable[tuple[int, LockMode]]) -> None:
        """Remove a holder of some table locks."""
        for table, mode in locks:
            modes = self.table_holders[table]
            del locker.tables[table, mode], modes[mode][locker]
            if not modes[mode]:
                del modes[mode]
            if not modes:
                del self.table_holders[table]

    def release(self, locker: Locker, names: Iterable[Name]) -> None:
        """Remove a holder of some names."""
        for name in names:
            del (holders := self.holders[name])[locker]
            if not holders:
                del self.holders[name]
                self.counts[name[0]] -= 1

    def grant(self, names: Iterable[Name] = ()) -> list[Wait]:
        """Pass these names, and all tables, to the waiters that can now have them, in order of arrival."""
        granted: list[Wait] = []
        for request in self.table_waits[:]:
            if self.can_grant(request):
                self.dequeue(request)
                request.locker.take_table(request.table, request.mode)
                granted.append(request)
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

    def enqueue(self, wait: Wait, timeout_s: float) -> None:
        """Begin a wait, or raise `DeadlockError` if it could never end."""
        if own := _reached(wait, wait.locker.party, self.holders_for):
            kind = LastingDeadlockError if any(each.is_lasting for each in own) else DeadlockError
            raise kind("deadlock detected; the transaction was rolled back, so run it again")
        if not self._is_ticking:
            self.backend.call_later(TICK_S, self._tick)
            self._is_ticking = True
        wait.end_s = time.monotonic() + timeout_s if timeout_s else None
        if isinstance(wait, NameWait):
            self.waits.setdefault(wait.name, []).append(wait)
        else:
            self.table_waits.append(wait)
        wait.locker.wait = wait.locker.party.wait = wait

    def dequeue(self, wait: Wait) -> None:
        """End a wait."""
        wait.locker.wait = wait.locker.party.wait = None
        wait.locker.active_s = time.monotonic()
        if isinstance(wait, TableWait):
            self.table_waits.remove(wait)
            return
        (queue := self.waits[wait.name]).remove(wait)
        if not queue:
            del self.waits[wait.name]

    def reconsider_tables(self) -> None:
        """Grant the requests for tables that a new or an abandoned wait has let pass the queue."""
        if self.table_waits:
            with self.mutex:
                granted = self.grant()
            _wake(granted)

    def all_waits(self) -> list[Wait]:
        """Return the waits of every kind."""
        with self.mutex:
            return [*chain.from_iterable(self.waits.values()), *self.table_waits]

    def _tick(self) -> None:
        now_s = time.monotonic()
        with self.mutex:
            expired = [each for each in self.all_waits() if each.end_s is not None and each.end_s <= now_s]
            for each in expired:
                self.dequeue(each)
            granted, waits = self.grant(), self.all_waits()
            blockers = dict.fromkeys(chain.from_iterable(map(self.holders_for, waits)))
            idle = [each for each in blockers if each.expire(now_s)]
            self._is_ticking = bool(waits)
            if self._is_ticking:
                with suppress(ClosedError):
                    self.backend.call_later(TICK_S, self._tick)
        for each in expired:
            each.granted.set_exception(lock_timeout())
        _wake(granted)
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

    is_lasting = False
    """Whether its locks belong to the session, and so outlast a transaction."""

    _is_lending = False
    _lent: frozenset[Name] = frozenset()
    _outcome: Promise[bool] | None = None
    """Whether its commit has left the rows as it offered them."""

    def __init__(self, table: LockTable, settings: LockSettings, party: Party | None = None) -> None:
        self._table, self._settings, self.party = table, settings, party or Party()
        self._is_in_party = party is not None
        self.held: dict[Name, LockStrength] = {}
        self.tables: dict[tuple[int, LockMode], None] = {}
        self.rows: dict[Name, LockedRow] = {}
        self.lenders: list[Locker] = []
        self.wait: Wait | None = None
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
        if self._n_running or self.party.wait or not idle_s:
            return False
        if now_s - max(self.active_s, self._settings.active_s) < idle_s:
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
            (lock_stamp(name, strength), rows[name].position if name in rows else NO_POSITION)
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
        table = self._table
        with table.mutex:
            if self.try_acquire(name, strength):
                return None
            is_next = borrows and name not in table.waits
            if is_next and (row := self.borrow(name, table.blockers(self, name, strength))) is not None:
                self.take(name, strength)
                return row
            table.enqueue(wait := NameWait(self, name, strength, borrows), self._settings.timeout_s)
        return (yield from self._await(wait))

    def take_table(self, table: int, mode: LockMode) -> None:
        """Like `take`, for a table."""
        self._undo.append((self.tables, (table, mode), None))
        self.tables[table, mode] = None
        self._table.table_holders.setdefault(table, {}).setdefault(mode, {})[self] = None

    def try_lock_table(self, table: int, mode: LockMode) -> bool:
        """Lock a table if that needs no wait."""
        if (table, mode) in self.tables:
            return True
        locks = self._table
        with locks.mutex:
            if self._is_closed:
                raise self.error or ReadCancelledError("the transaction was rolled back")
            if locks.may_block(table, mode) and not locks.can_grant(TableWait(self, table, mode)):
                return False
            self.take_table(table, mode)
            return True

    def lock_table(self, table: int, mode: LockMode) -> Steps[bool]:
        """Lock a table, and return whether that needed a wait."""
        with self._table.mutex:
            if self.try_lock_table(table, mode):
                return False
            self._table.enqueue(wait := TableWait(self, table, mode), self._settings.timeout_s)
        yield from self._await(wait)
        return True

    def _await(self, wait: Wait) -> Steps[LockedRow | None]:
        table = self._table
        try:
            table.reconsider_tables()
            yield wait.granted
        except BaseException:  # The statement was cancelled.
            with table.mutex:
                if self.wait is wait:
                    table.dequeue(wait)
            table.reconsider_tables()
            raise
        return wait.granted.result()

    def offer(self) -> None:
        """Begin to lend rows, once the commit has its place in the rounds."""
        table = self._table
        with table.mutex:
            self._is_lending = True
            granted = table.grant(self.held)
        _wake(granted)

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
            elif cache is self.tables:
                with self._table.mutex:
                    if key in cache:
                        self._table.release_tables(self, (key,))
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
        _wake(granted)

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
            table.release_tables(self, list(self.tables))
            # Otherwise a row that is always borrowed would seem older and older to `lock_history`.
            for name in self._lent if position is not None else ():
                for other in table.holders.get(name, ()):
                    if (row := other.rows.get(name)) is not None:
                        other.rows[name] = replace(row, position=max(row.position, position or 0))
            granted, outcome = table.grant(names), self._outcome
            self.lenders = []
        if wait is not None:
            wait.granted.set_exception(ReadCancelledError("the transaction was rolled back"))
        if outcome is not None:
            outcome.set_result(position is not None)
        for each in granted:
            row = rows.get(each.name) if isinstance(each, NameWait) and each.name not in self._lent else None
            each.granted.set_result(each.row or (row and replace(row, position=position or 0)))

    def abandon(self) -> None:
        """Like `close`, but safe to call from a finalizer."""
        if self.held or self.tables:
            with suppress(ClosedError):
                self._table.backend.call_later(0.0, self.close)
