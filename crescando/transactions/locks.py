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
- A request for a table or an advisory key also stays behind earlier conflicting requests, except those that
  wait for it. As in PostgreSQL, one for a row waits only for its holders.
- While a bulk load commits, no other transaction locks a row of its tables or begins a commit that uses them.
- `KeyboardInterrupt` can end a method anywhere. A locker records a lock before the table does and forgets it
  last, so repeating `close` releases everything, and the next tick completes an interrupted grant.
- Promises are completed outside the mutex, because their callbacks may take locks.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain, islice, takewhile
from typing import Any, Protocol

from msgspec import Struct
from msgspec.structs import replace

from crescando._clock import time
from crescando._signals import has_interrupted
from crescando._threads import new_mutex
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
from crescando.transactions.interrupts import run_uninterrupted
from crescando.transactions.layout import Name, TableLayout, Values
from crescando.transactions.lock_modes import LockMode
from crescando.transactions.row_memory import LOCKS_PER_CLAIM, claim_locks
from crescando.types import NO_POSITION

LOCKS_MAX = 100_000
"""The locks that a commit lists for other clients. Against those, it relies on validation for the rest."""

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


_CANCELLED = "the transaction was cancelled and had no effect"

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
    courtesy: Courtesy | None = None

    @property
    def stops_others(self) -> bool:
        """Whether later conflicting requests stay behind it."""
        return self.courtesy is None or not self.courtesy.outlasting


@dataclass(slots=True)
class Courtesy:
    """The state of a request that lets later ones pass, as that of CREATE INDEX CONCURRENTLY must.

    It first waits for the `outlasting` holders, and then joins the queue for a short time. If holders remain
    after that, it waits for those, and doubles the time, so that writers cannot starve it.
    """

    outlasting: set[Locker]
    queued_s: float = TICK_S
    until_s: float = 0.0

    def update(self, holders: list[Locker], now_s: float) -> None:
        """Join or leave the queue if that is due."""
        if self.outlasting:
            self.outlasting.intersection_update(holders)
            self.until_s = now_s + self.queued_s
        elif now_s >= self.until_s:
            self.outlasting.update(holders)
            self.queued_s *= 2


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


class ImplicitLocks(Protocol):
    """The locks of a `holder` on more rows of a table than it can list; see `forks.row_locks`.

    Another transaction can lock a name in that table only while it is among the `examined`.
    """

    holder: Locker
    examined: set[Name]

    def examine(self, requester: Locker, names: Sequence[Name]) -> Steps[None]:
        """Grant the holder those of some locks that are its own."""

    def await_change(self, waiter: Locker, has_changed: Callable[[], bool]) -> Steps[None]:
        """Wait until the holder may have narrowed its fence, unless the table `has_changed` already."""


class LockTable:
    """The locks of the sessions that share a backend. It is thread-safe."""

    def __init__(self, session: Dispatcher) -> None:
        self.mutex = new_mutex()
        self.holders: dict[Name, dict[Locker, LockStrength]] = {}
        self.waits: dict[Name, list[NameWait]] = {}
        self.counts = defaultdict[int, int](int)
        """The number of locked names in each table. An interrupt can leave it too high."""
        self._session, self.backend = session, session.backend
        self.writers: dict[Locker, None] = {}
        """The transactions that hold locks and have not begun to commit."""
        self.unlocked_writes: dict[int, int] = {}
        """By table, the number of the last operation that `unless_locked` has sent."""
        self.table_holders: dict[int, dict[LockMode, dict[Locker, None]]] = {}
        self.table_waits: list[TableWait] = []
        self.advisory_waits: list[NameWait] = []
        """Those of `waits` that queue like the requests for tables."""
        self.loads: dict[int, Locker] = {}
        """By table, the bulk load that is being committed."""
        self.implicit: dict[int, ImplicitLocks] = {}
        self._granted: dict[Wait, None] = {}
        """The requests that have their locks, but have not been woken."""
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
        """Call `send_unlocked` if no lock could stop a write to the tables."""
        with self.mutex:
            is_free = not any(map(self.counts.get, tables))
            if is_free and self.implicit:
                is_free = self.implicit.keys().isdisjoint(tables)
            if is_free and self.loads:
                is_free = self.loads.keys().isdisjoint(tables)
            if is_free and self.table_holders:
                is_free = not any(self.may_block(each, LockMode.ROW_EXCLUSIVE) for each in tables)
            if is_free:
                self.send_unlocked(tables, send)
            return is_free

    def send_unlocked(self, tables: Collection[int], send: Callable[[], None]) -> None:
        """Call `send` for a write that takes no row locks. A later lock reads after that write."""
        with self.mutex:
            send()
            self.unlocked_writes.update(dict.fromkeys(tables, self.backend.last_number))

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
        found = [other for other, held in holders if held >= weakest and other is not locker]
        if self.loads and (load := self.loads.get(name[0], locker)) is not locker:
            found.append(load)
        return found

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
        holders = [x for mode in sorted(modes.keys() & wait.mode.conflicts) for x in modes[mode]]
        by_party = {x.party: x for x in holders}
        by_party.update((x.party, x) for x in holders if x.is_lasting)  # Nor would retrying a write.
        by_party.pop(wait.locker.party, None)
        return list(by_party.values())

    def awaited_by(self, wait: Wait) -> list[Locker]:
        """Return the `holders_for` a request, and the owners of the conflicting requests ahead of it."""
        return self.holders_for(wait) + [each.locker for each in self._ahead_of(wait)]

    def _ahead_of(self, wait: Wait) -> list[Wait]:
        if isinstance(wait, TableWait):
            earlier, conflicts = takewhile(lambda x: x is not wait, self.table_waits), wait.mode.conflicts
            return [x for x in earlier if x.table == wait.table and x.mode in conflicts and x.stops_others]
        if not wait.locker.is_lasting:
            return []
        queued = takewhile(lambda x: x is not wait, self.waits.get(wait.name, ()))
        return [each for each in queued if each.strength >= LockStrength.UPDATE - wait.strength]

    def can_grant(self, wait: Wait) -> bool:
        """Return whether a request for a table or an advisory key need not wait, or no longer."""
        if self.holders_for(wait):
            return False
        return all(_reached(each, wait.locker.party, self.awaited_by) for each in self._ahead_of(wait))

    def release_tables(self, locker: Locker, locks: Iterable[tuple[int, LockMode]]) -> None:
        """Remove a holder of some table locks."""
        for table, mode in locks:
            modes = self.table_holders.get(table, {})
            (holders := modes.get(mode, {})).pop(locker, None)
            if not holders:
                modes.pop(mode, None)
            if not modes:
                self.table_holders.pop(table, None)
            del locker.tables[table, mode]

    def release(self, locker: Locker, names: Iterable[Name]) -> None:
        """Remove a holder of some names."""
        for name in names:
            if (holders := self.holders.get(name)) is not None:
                holders.pop(locker, None)
                if not holders:
                    del self.holders[name]
                    self.counts[name[0]] -= 1
            del locker.held[name]

    def grant(self, names: Iterable[Name] = (), commit: tuple[Locker, int] | None = None) -> None:
        """Pass these rows, and all other locks, to the waiters that can now have them, in order of arrival.

        `commit` is the previous holder and its log position, if it has validated the rows. The caller holds
        the mutex, and calls `wake` after releasing it.
        """
        for request in self.table_waits[:]:
            if self.can_grant(request):
                request.locker.take_table(request.table, request.mode)
                self._admit(request)
        for wait in self.advisory_waits[:]:
            if self.can_grant(wait):
                wait.locker.take(wait.name, wait.strength)
                self._admit(wait)
        for name in names if self.waits else ():
            blocked = None  # The strength of the first waiter that remains.
            for wait in self.waits[name][:] if name in self.waits else ():
                if wait.locker.is_lasting or (wait.strength is blocked and name not in wait.locker.held):
                    continue
                blockers = self.blockers(wait.locker, name, wait.strength)
                if blockers and wait.borrows and blocked is None and wait.row is None:
                    wait.row = wait.locker.borrow(name, blockers)
                if wait.row is not None or not blockers:
                    wait.locker.take(name, wait.strength)
                    self._admit(wait)
                    if wait.row is None and commit is not None:
                        wait.row = commit[0].row_after_commit(name, commit[1])
                elif blocked is None:
                    blocked = wait.strength

    def _admit(self, wait: Wait) -> None:
        self._granted[wait] = None
        self.dequeue(wait)

    def wake(self) -> None:
        """Resume the waiters that `grant` has admitted."""
        if self._granted:
            run_uninterrupted(self._session, self._wake)

    def _wake(self) -> None:
        with self.mutex:
            granted, self._granted = self._granted, {}
            for each in granted:
                if each.locker.wait is each:  # The grant was interrupted.
                    self.dequeue(each)
        for each in granted:
            if not each.granted.done():
                each.granted.set_result(each.row)

    def resolve(self, outcome: Promise[bool], is_committed: bool) -> None:
        """Report the end of a commit to the transactions that wait for it."""

        def report() -> None:
            if not outcome.done():
                outcome.set_result(is_committed)

        run_uninterrupted(self._session, report)

    def enqueue(self, wait: Wait, timeout_s: float) -> None:
        """Begin a wait, or raise `DeadlockError` if it could never end."""
        if own := _reached(wait, wait.locker.party, self.holders_for):
            kind = LastingDeadlockError if any(each.is_lasting for each in own) else DeadlockError
            raise kind("deadlock detected; the transaction was rolled back, so run it again")
        if any(has_interrupted(each.thread) for each in self.holders_for(wait)):
            raise LockNotAvailableError(
                "a signal handler cannot wait for a lock of the code that it has interrupted; "
                "run the statement after the handler has returned"
            )
        if not self._is_ticking:
            self.backend.call_later(TICK_S, self._tick)
            self._is_ticking = True
        wait.end_s = time.monotonic() + timeout_s if timeout_s else None
        wait.locker.wait = wait.locker.party.wait = wait
        if isinstance(wait, TableWait):
            self.table_waits.append(wait)
            return
        self.waits.setdefault(wait.name, []).append(wait)
        if wait.locker.is_lasting:
            self.advisory_waits.append(wait)

    def dequeue(self, wait: Wait) -> None:
        """End a wait."""
        if isinstance(wait, TableWait):
            _discard(self.table_waits, wait)
        else:
            if wait.locker.is_lasting:
                _discard(self.advisory_waits, wait)
            _discard(queue := self.waits.get(wait.name, []), wait)
            if not queue:
                self.waits.pop(wait.name, None)
        wait.locker.active_s = time.monotonic()
        wait.locker.party.wait = wait.locker.wait = None

    def reconsider_queues(self) -> None:
        """Grant the requests that a new or an abandoned wait has let pass their queue."""
        if self.table_waits or self.advisory_waits:
            with self.mutex:
                self.grant()
            self.wake()

    def all_waits(self) -> list[Wait]:
        """Return the waits of every kind."""
        with self.mutex:
            return [*chain.from_iterable(self.waits.values()), *self.table_waits]

    def _tick(self) -> None:
        now_s = time.monotonic()
        self._wake()
        with self.mutex:
            expired = [each for each in self.all_waits() if each.end_s is not None and each.end_s <= now_s]
            for each in expired:
                self.dequeue(each)
            for each in self.table_waits:
                if each.courtesy is not None:
                    each.courtesy.update(self.holders_for(each), now_s)
            self.grant(list(self.waits))
            waits = self.all_waits()
            blockers = dict.fromkeys(chain.from_iterable(map(self.holders_for, waits)))
            idle = [each for each in blockers if each.expire(now_s)]
            self._is_ticking = bool(waits)
            if self._is_ticking:
                with suppress(ClosedError):
                    self.backend.call_later(TICK_S, self._tick)
        for each in expired:
            each.granted.set_exception(lock_timeout())
        self._wake()
        for holder in idle:
            holder.close()


def _discard(queue: list[Any], wait: Wait) -> None:
    if wait in queue:
        queue.remove(wait)


class Locker:
    """The locks of one transaction, and an undo log of them and of the rows that it has read under them.

    Attributes
    ----------
    rows : dict
        The `LockedRow` of some locks.
    written : dict
        By table, a live view of the primary keys that the transaction has written.
    lenders : list of Locker
        Those from which it has borrowed rows since it last waited for their outcomes.
    error : ConflictError or None
        Why it has lost its locks.
    thread : int
        The thread that began the transaction.
    """

    is_lasting = False
    """Whether its locks belong to the session or to a retried write, and so outlast a transaction."""

    _is_lending = _is_offer_withdrawn = _is_committing = _is_cancelled = False
    saved = 0
    """The `mark` of the latest savepoint."""
    _lent: frozenset[Name] = frozenset()
    _outcome: Promise[bool] | None = None
    """Whether its commit has left the rows as it offered them."""

    def __init__(self, table: LockTable, settings: LockSettings, party: Party | None = None) -> None:
        self._table, self._settings, self.party = table, settings, party or Party()
        self._is_in_party = party is not None
        self.thread = threading.get_ident()
        self._n_requests = 0
        self.held: dict[Name, LockStrength] = {}
        self.tables: dict[tuple[int, LockMode], None] = {}
        self.rows: dict[Name, LockedRow] = {}
        self.written: dict[int, Collection[Values]] = {}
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

    @property
    def is_running(self) -> bool:
        """Whether a statement is in progress."""
        return bool(self._n_running or self.party.wait)

    def expire(self, now_s: float) -> bool:
        """Abort the transaction if it has been idle for too long. The caller holds the mutex."""
        idle_s = self._settings.idle_s
        if self.is_running or not idle_s:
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
            for name, strength in islice(self.held.copy().items(), LOCKS_MAX)
        ]

    def read_after(self, table: int) -> int | None:
        """Return the `after` of `Backend.read_now` for a lookup in a table."""
        return self._table.unlocked_writes.get(table, 0) if self._is_in_party else None

    def count_others(self, table: int) -> int:
        """Return an upper bound on the locks of other transactions in a table.

        Implicit locks have none. They count as a multiple of the others, so that a search soon passes them.
        """
        n_locks, implicit = self._table.counts.get(table, 0), self._table.implicit.get(table)
        return n_locks if implicit is None or implicit.holder is self else 8 * (n_locks + 1)

    def is_contended(self, name: Name) -> bool:
        """Return whether another transaction may hold a lock on the name."""
        return len(self._table.holders.get(name, ())) > (name in self.held)

    def is_only_locked(self, name: Name, key: Values) -> bool:
        """Return whether other transactions have locked a primary key, but none has written it."""
        with self._table.mutex:
            others = [each for each in self._table.holders.get(name, ()) if each is not self]
        implicit = self._table.implicit.get(name[0])
        if implicit is not None and implicit.holder in others:
            return False
        return bool(others) and not any(key in each.written.get(name[0], ()) for each in others)

    def seen_row(self, name: Name, *, is_committed: bool = False) -> LockedRow | None:
        """Return the row that a holder of the name has found. Unless `is_committed`, it can be borrowed."""
        with self._table.mutex:
            for each in self._table.holders.get(name, ()):
                if (row := each.rows.get(name)) is not None and not (is_committed and each.lenders):
                    return row
        return None

    def take(self, name: Name, strength: LockStrength, is_undoable: bool = True) -> None:
        """Record a lock that no other conflicts with. The caller holds the mutex."""
        table = self._table
        if is_undoable:
            self._undo.append((self.held, name, self.held.get(name)))
        self.held[name] = strength
        table.writers[self] = None
        if name not in table.holders:
            table.counts[name[0]] += 1
            table.holders[name] = {}
        table.holders[name][self] = strength

    def receive(self, name: Name, strength: LockStrength) -> bool:
        """Make an implicit lock explicit, if it is new and free. The caller holds the mutex."""
        if (
            self._is_closed
            or self.held.get(name, -1) >= strength
            or self._table.blockers(self, name, strength)
        ):
            return False
        self.take(name, strength, is_undoable=False)
        return True

    def set_implicit(self, table: int, locks: ImplicitLocks | None) -> None:
        """Declare its implicit locks in a table, which end with the others."""
        with self._table.mutex:
            if locks is not None and not self._is_closed:
                self._table.implicit[table] = locks
            elif (known := self._table.implicit.get(table)) is not None and known.holder is self:
                del self._table.implicit[table]

    def _unexamined_by(self, name: Name) -> ImplicitLocks | None:
        implicit = self._table.implicit.get(name[0])
        is_free = implicit is None or implicit.holder is self or not name[1] or name in implicit.examined
        return None if is_free else implicit

    def examine(self, names: Sequence[Name]) -> Steps[None]:
        """Make the implicit locks of others on some names of one table explicit, for `try_acquire`."""
        while self._table.implicit and (unknown := list(filter(self._unexamined_by, names))):
            if (implicit := self._unexamined_by(unknown[0])) is not None:
                yield from implicit.examine(self, unknown)

    def forget(self, names: Collection[Name], caches: Iterable[dict[Any, Any]]) -> None:
        """Release locks that have become implicit, and empty the `caches` of what was read under them.

        Locks stay if they have a waiter, and both stay if they precede the latest savepoint.
        """
        ids, kept, released = set(map(id, caches)), [], dict[Name, LockStrength | None]()
        for cache, key, before in self._undo[self.saved :]:
            if cache is self.held and before is None and key in names and key not in self._table.waits:
                released[key] = None
            elif before is _ABSENT and (id(cache) in ids or (cache is self.rows and key in released)):
                cache.pop(key, None)
            elif not (cache is self.held and key in released):
                kept.append((cache, key, before))
        self._undo[self.saved :] = kept
        self.weaken(released)

    def try_acquire(self, name: Name, strength: LockStrength) -> bool:
        """Take a lock if that needs no wait."""
        if self.held.get(name, -1) >= strength:
            return True
        self._n_requests += 1
        if not self._n_requests % LOCKS_PER_CLAIM:
            claim_locks(len(self.held))
        table = self._table
        with table.mutex:
            if self._is_closed:
                raise ReadCancelledError("the transaction was rolled back")
            if (name in table.holders or table.loads) and table.blockers(self, name, strength):
                return False
            if table.implicit and self._unexamined_by(name):
                return False
            if self.is_lasting and not table.can_grant(NameWait(self, name, strength, False)):
                return False
            self.take(name, strength)
            return True

    def acquire(
        self, name: Name, strength: LockStrength, *, borrows: bool = False
    ) -> Steps[LockedRow | None]:
        """Take a lock. Return the previous holder's row if it has just committed or lent one."""
        table = self._table
        if table.implicit:
            yield from self.examine([name])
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

    def lock_table(self, table: int, mode: LockMode, *, is_courteous: bool = False) -> Steps[bool]:
        """Lock a table, and return whether that needed a wait. See `Courtesy` for the option."""
        with self._table.mutex:
            if self.try_lock_table(table, mode):
                return False
            wait = TableWait(self, table, mode)
            if is_courteous:
                wait.courtesy = Courtesy(set(self._table.holders_for(wait)))
            self._table.enqueue(wait, self._settings.timeout_s)
        yield from self._await(wait)
        return True

    def _await(self, wait: Wait) -> Steps[LockedRow | None]:
        table = self._table
        try:
            if self._is_cancelled:
                raise ReadCancelledError(_CANCELLED)
            table.reconsider_queues()
            yield wait.granted
        except BaseException:  # The statement was cancelled.
            with table.mutex:
                if self.wait is wait:
                    table.dequeue(wait)
            table.reconsider_queues()
            raise
        return wait.granted.result()

    def await_load(self, table: int) -> Steps[bool]:
        """Wait for the commit of a bulk load that involves a table, and return whether there was one."""
        return self._without_loads((table,), self._settings.timeout_s, lambda: None)

    def begin_commit(self) -> Steps[None]:
        """Wait until no bulk load would abort the commit, and make later ones wait for its outcome."""

        def begin() -> None:
            self._is_committing = True

        with self._table.mutex:
            if not self._table.loads:
                return begin()
        yield from self._without_loads([table for table, _ in self.tables], 0.0, begin)

    def begin_load(self, tables: Collection[int]) -> Steps[None]:
        """Stop the row locks and commits of others in some tables, and wait for the commits in progress."""
        locks, outcomes = self._table, list[Promise[bool]]()

        def begin() -> None:
            locks.loads.update(dict.fromkeys(tables, self))
            for holders in chain.from_iterable(locks.table_holders.get(x, {}).values() for x in tables):
                for each in holders:
                    if each._is_committing:
                        each._outcome = each._outcome or Promise()
                        outcomes.append(each._outcome)

        yield from self._without_loads(tables, 0.0, begin)
        yield from outcomes

    def end_load(self) -> None:
        """Undo `begin_load`."""
        locks = self._table
        with locks.mutex:
            locks.loads = {table: each for table, each in locks.loads.items() if each is not self}
            locks.grant(list(locks.waits))
        locks.wake()

    def _without_loads(
        self, tables: Collection[int], timeout_s: float, then: Callable[[], None]
    ) -> Steps[bool]:
        """Call `then` under the mutex, once no other's load involves the tables; return whether one did."""
        locks, has_waited = self._table, False
        while True:
            with locks.mutex:
                if self._is_closed:
                    raise self.error or ReadCancelledError("the transaction was rolled back")
                table = next((each for each in tables if locks.loads.get(each, self) is not self), None)
                if table is None:
                    then()
                    return has_waited
                # No row has this name, so only the load blocks it.
                wait = NameWait(self, (table, (), ()), LockStrength.KEY_SHARE, False)
                locks.enqueue(wait, timeout_s)
            yield from self._await(wait)
            self.weaken({wait.name: None})
            has_waited = True

    def offer(self) -> None:
        """Begin to lend rows, once the commit has its place in the rounds."""
        table = self._table
        with table.mutex:
            self._is_lending = not self._is_offer_withdrawn
            table.grant(self.held)
        table.wake()

    def withdraw_offer(self) -> bool:
        """Lend no further rows, and return whether another transaction has borrowed one."""
        with self._table.mutex:
            self._is_lending, self._is_offer_withdrawn = False, True
            return bool(self._lent)

    def borrow(self, name: Name, holders: list[Locker]) -> LockedRow | None:
        """Return the latest row if all its holders are committing. The caller holds the mutex."""
        row = None
        for each in holders:
            if not each._is_lending:
                return None
            if name not in each._lent:
                row = each.rows.get(name)
        if row is None:
            return None
        for each in holders:
            each._outcome = each._outcome or Promise()
            each._lent |= {name}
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
            table.grant(strengths)
        table.wake()

    def settle(self, name: Name, strength: LockStrength | None) -> None:
        """Like `weaken`, for a holder that never calls `revert`."""
        self._undo.clear()
        with self._table.mutex:
            self._table.writers.pop(self, None)
        self.weaken({name: strength})

    def cancel(self) -> None:
        """End the current wait and refuse later ones, but keep the locks; any thread may call this."""
        table = self._table
        with table.mutex:
            self._is_cancelled = True
            if (wait := self.wait) is None:
                return
            table.dequeue(wait)
        wait.granted.set_exception(ReadCancelledError(_CANCELLED))
        table.reconsider_queues()

    def close(self, position: int | None = None) -> None:
        """Release all locks and end a wait; any thread may call this.

        `position` is that of a commit which has validated all `rows`. They then pass to the next holders.
        """
        table = self._table
        with table.mutex:
            self._is_closed, wait, names = True, self.wait, list(self.held)
            table.writers.pop(self, None)
            if table.implicit:
                table.implicit = {
                    key: each for key, each in table.implicit.items() if each.holder is not self
                }
            if not (names or self.tables or wait or self._outcome):
                return
            if wait is not None:
                table.dequeue(wait)
            table.release(self, names)
            table.release_tables(self, list(self.tables))
            # Otherwise a row that is always borrowed would seem older and older to `lock_history`.
            for name in self._lent if position is not None else ():
                for other in table.holders.get(name, ()):
                    if (row := other.rows.get(name)) is not None:
                        other.rows[name] = replace(row, position=max(row.position, position or 0))
            table.grant(names, None if position is None else (self, position))
            self.lenders = []
        if wait is not None:
            wait.granted.set_exception(ReadCancelledError("the transaction was rolled back"))
        if self._outcome is not None and not self._outcome.done():
            table.resolve(self._outcome, position is not None)
        table.wake()

    def row_after_commit(self, name: Name, position: int) -> LockedRow | None:
        """Return a row as the commit has left it, unless a borrower may have changed it."""
        row = None if name in self._lent else self.rows.get(name)
        return row and replace(row, position=position)
