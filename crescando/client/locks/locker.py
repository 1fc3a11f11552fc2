"""The locks of one transaction.

Invariants:

- A lock is released only after the outcome of its holder's commit is known, or can no longer be awaited. The
  next holder therefore reads what that commit has written, in whichever client.
- While a commit is in a round, its holder *lends* each row to one blind update, which shares the lock. The
  borrower waits for the outcome before it learns more, and its own commit follows the lender's. Lending needs
  the uncommitted row, so it stops while the manager grants the table's locks.
- While a bulk load commits, it holds the gates of its tables. No other transaction then locks one of their
  rows, and none of its client begins a commit that uses them.
- `KeyboardInterrupt` can end a method anywhere. Repeating `close` releases everything.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace

from crescando._clock import time
from crescando.client.futures.promise import Promise, fail
from crescando.client.futures.waiting import Steps
from crescando.client.locks.implicit import ImplicitLocks, LateExamination
from crescando.client.locks.table import LockTable, Waiter
from crescando.engine import guard
from crescando.errors import ConflictError, ReadCancelledError
from crescando.locking.delegate import Trial
from crescando.locking.messages import Granted, LoggedLock, marker_of
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import (
    NEW_OBJECTS,
    Courtesy,
    Holder,
    LoggedWait,
    Name,
    NameWait,
    Party,
    TableWait,
    Wait,
)
from crescando.memory.row_memory import LOCKS_PER_CLAIM, claim_locks
from crescando.protocol.commits import HeldLock, lock_stamp
from crescando.schema import TableSchema
from crescando.types import NO_POSITION, ProcessId

Values = tuple[Any, ...]

LOCKS_MAX = 100_000
"""The locks that a commit lists for other clients. Against those, it relies on validation for the rest."""

ATTEMPT_MAX = 2048
"""The names in one request to the manager, whose router serves nothing else meanwhile."""

_CANCELLED = "the transaction was cancelled and had no effect"
_ROLLED_BACK = "the transaction was rolled back"

_ABSENT: Any = object()


@dataclass(slots=True)
class LockSettings:
    """How the transactions of a session use row locks; see `Session.locking`.

    Attributes
    ----------
    is_default : bool
        Whether all its transactions take locks, and its SQL writes outside one wait for those of others.
    timeout_s : float
        The longest wait for one lock, after which the statement raises `LockNotAvailableError`; 0 for none.
    idle_s : float
        How long a transaction can be idle before it loses its locks to a waiter; 0 for no limit.
    active_s : float
        The `time.monotonic` until which the session does not count as idle, even without a statement.
    """

    is_default: bool = False
    timeout_s: float = 0.0
    idle_s: float = 10.0
    active_s: float = 0.0


class LockedRow(Struct, frozen=True):
    """What the holder of a lock knows of its row, so that the next holder need not read it."""

    layout: object
    """The `transactions.layout.TableLayout` of the row."""
    found: Values | None
    """The row as the holder found it, or None if it did not exist."""
    written: Mapping[Values, Values | None]
    """A live view of the rows that the holder has written in the table, by key."""
    position: int
    """The position at which `found` was read."""


class Locker(Holder):
    """The locks of one transaction, and an undo log of them and of the rows that it has read under them.

    The methods that return no steps never ask the manager. For a lock that the client cannot grant, the
    ``try`` methods therefore return False.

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

    _is_lending = _is_offer_withdrawn = _is_committing = _is_cancelled = False
    saved = 0
    """The `mark` of the latest savepoint."""
    principal: Locker | None = None
    """The locker of the same transaction that reports the loss of these locks."""
    _lent: frozenset[Name] = frozenset()
    _received: frozenset[Name] = frozenset()
    """The implicit locks that are becoming explicit, which no rollback to a mark releases."""
    _outcome: Promise[bool] | None = None
    """Whether its commit has left the rows as it offered them."""

    def __init__(self, table: LockTable, settings: LockSettings, party: Party | None = None) -> None:
        super().__init__(party or Party())
        self.table, self._queues, self._settings = table, table.queues, settings
        self._is_in_party = party is not None
        self.thread = threading.get_ident()
        self._n_requests = 0
        self.rows: dict[Name, LockedRow] = {}
        self.written: dict[int, Collection[Values]] = {}
        self.lenders: list[Locker] = []
        self.error: ConflictError | None = None
        self._undo: list[tuple[dict[Any, Any], Any, Any]] = []
        self._is_closed = False
        self._n_running = 0
        self.active_s = time.monotonic()

    # Statements and the commit.

    def begin(self) -> int:
        """Begin a statement or the commit, during which the locks cannot expire; return a `mark`."""
        with self.table.mutex:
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

    def lose(self, error: ConflictError) -> None:
        """Abort the transaction, because other clients have received some of its locks."""
        self._end_requests(error)
        if not self.is_lasting:
            for each in filter(None, (self, self.principal)):
                each.error = error
                each.close()

    def listed(self) -> list[HeldLock]:
        """Return the locks for the commit, each with the position after which storage must check it."""
        with self.table.mutex:
            if self.error is not None:
                raise self.error
            self.table.writers.pop(self, None)
            doubt, vouched = self._queues.doubt, self._queues.position
        rows, listed = self.rows, []
        for name, strength in islice(self.held.copy().items(), LOCKS_MAX):
            since = rows[name].position if name in rows else NO_POSITION
            if doubt <= since < vouched and since != NO_POSITION:
                since = vouched
            listed.append((lock_stamp(name, strength), since))
        return listed

    # What others have locked.

    def read_after(self, table: int) -> int | None:
        """Return the `after` of `Backend.read_now` for a lookup in a table."""
        return self.table.unlocked_writes.get(table, 0) if self._is_in_party else None

    def is_central(self, table: int) -> bool:
        """Return whether the manager grants its names in a table."""
        return not (self._queues.owns_all or self._queues.may_grant_name(self, table))

    def count_others(self, table: int) -> int:
        """Return an estimate of the locks of other transactions in a table, which is 0 only without any.

        Implicit locks count as a multiple of the others, so that a search soon passes them.
        """
        n_locks, implicit = self._queues.counts.get(table, 0), self.table.implicit.get(table)
        has_implicit = implicit is not None and implicit.holder is not self
        if self.is_central(table):
            reply = self.table.replies.get(table, Granted(0))
            n_locks, has_implicit = 2 * reply.n_locked + 8, has_implicit or bool(reply.examiners)
        return 8 * (n_locks + 1) if has_implicit else n_locks

    def is_contended(self, name: Name) -> bool:
        """Return whether another transaction may hold a lock on the name."""
        return len(self._queues.holders.get(name, ())) > (name in self.held) or self.is_central(name[0])

    def sharers(self, table: int) -> Steps[Sequence[ProcessId]]:
        """Return the other clients that may hold names in a table."""
        reply = yield from self._try_centrally(Trial(self, table, [], n_wanted=0))
        return () if reply is None else reply.others

    def seen_row(self, name: Name, *, is_committed: bool = False) -> LockedRow | None:
        """Return the row that a holder of the name has found. Unless `is_committed`, it can be borrowed."""
        with self.table.mutex:
            for each in cast("Iterable[Locker]", self._queues.holders.get(name, ())):
                if (row := each.rows.get(name)) is not None and not (is_committed and each.lenders):
                    return row
        return None

    # Names.

    def record(self, name: Name, strength: LockStrength) -> None:
        """See `Holder.record`."""
        if name not in self._received:
            self._undo.append((self.held, name, self.held.get(name)))
        self.held[name] = strength
        self.table.writers[self] = None

    def try_acquire(self, name: Name, strength: LockStrength) -> bool:
        """Take a lock if that needs no wait."""
        if self.held.get(name, -1) >= strength:
            return True
        self._n_requests += 1
        if not self._n_requests % LOCKS_PER_CLAIM:
            claim_locks(len(self.held))
        queues = self._queues
        with self.table.mutex:
            if self._is_closed:
                raise self.error or ReadCancelledError(_ROLLED_BACK)
            if not (queues.owns_all or queues.may_grant_name(self, name[0])):
                return False
            if (name in queues.holders or queues.gates) and queues.blockers(self, name, strength):
                return False
            if self.table.implicit and self._unexamined_by(name):
                return False
            if self.is_lasting and not queues.can_grant(NameWait(self, name, strength, since_s=0.0)):
                return False
            queues.take(self, name, strength)
            return True

    def take_free(self, name: Name, strength: LockStrength) -> Steps[bool]:
        """Like `try_acquire`, but ask the manager if that grants the lock."""
        if self.try_acquire(name, strength):
            return True
        return self.is_central(name[0]) and bool((yield from self.attempt([name], strength)))

    def attempt(
        self,
        names: Sequence[Name],
        strength: LockStrength,
        *,
        skips: bool = False,
        n_wanted: int | None = None,
        is_final: bool = False,
    ) -> Steps[list[int]]:
        """Lock up to `n_wanted` names of one table without waiting for a holder, and return their indexes.

        A busy name ends it, unless it `skips`. If the result `is_final`, so that the application sees it, a
        release that another client has yet to send does not count as busy.
        """
        taken: list[int] = []
        for start in range(0, len(names), ATTEMPT_MAX):
            part = names[start : start + ATTEMPT_MAX]
            n_left = len(part) if n_wanted is None else min(n_wanted - len(taken), len(part))
            indexes = yield from self._attempt(part, strength, n_left, skips=skips, is_final=is_final)
            taken += (start + each for each in indexes)
            if len(taken) == n_wanted or (len(indexes) < n_left and not skips):
                break
        return taken

    def _attempt(
        self, names: Sequence[Name], strength: LockStrength, n_wanted: int, *, skips: bool, is_final: bool
    ) -> Steps[Sequence[int]]:
        table, examination, earlier = names[0][0], None, list[Name]()
        while True:
            if self.table.implicit:
                yield from self.examine(names)
            if (indexes := self._attempt_locally(names, strength, n_wanted, skips=skips)) is None:
                examination = examination or LateExamination(self, names, strength)
                trial = Trial(self, table, list(names), strength, n_wanted=n_wanted, skips=skips)
                if (reply := (yield from self._try_centrally(trial))) is None:
                    continue
                indexes, taken = reply.indexes, [names[each] for each in reply.indexes]
                if not (yield from examination.admits(taken, reply)):
                    continue
                if is_final and reply.others and len(taken) < n_wanted:
                    is_final, earlier = False, taken
                    yield self.table.questions.ask("", b"", reply.others)
                    continue
            if examination is not None and earlier:
                examination.release(list(set(earlier).difference(names[each] for each in indexes)))
            return indexes

    def _attempt_locally(
        self, names: Sequence[Name], strength: LockStrength, n_wanted: int, *, skips: bool
    ) -> Sequence[int] | None:
        """Return the result of `_attempt`, or None if it needs the manager."""
        taken: list[int] = []
        with self.table.mutex:
            is_central = self.is_central(names[0][0])
            for index, name in enumerate(names):
                if len(taken) == n_wanted:
                    break
                if self.try_acquire(name, strength):
                    taken.append(index)
                elif is_central:
                    return None
                elif not skips:
                    break
        return taken

    def _try_centrally(self, trial: Trial) -> Steps[Granted | None]:
        """Return the manager's reply, or None if the client can decide the trial itself."""
        with self.table.mutex:
            if self._queues.covers(trial):
                return None
            waiter = self._begin(trial, self._settings.timeout_s)
        yield from self._await(trial)
        return waiter.reply

    def acquire(
        self, name: Name, strength: LockStrength, *, borrows: bool = False, has_timeout: bool = True
    ) -> Steps[LockedRow | None]:
        """Take a lock. Return the previous holder's row if it has just committed or lent one."""
        table, queues, examination = self.table, self._queues, None
        while True:
            if table.implicit:
                yield from self.examine([name])
            with table.mutex:
                if self.try_acquire(name, strength):
                    return None
                waiter, is_central = Waiter(borrows=borrows), self.is_central(name[0])
                wait = NameWait(self, name, strength, since_s=time.monotonic(), context=waiter)
                is_next = borrows and not is_central and name not in queues.name_waits
                if is_next and self.borrow(wait, queues.blockers(self, name, strength)):
                    queues.take(self, name, strength)
                    return waiter.row
                examination = examination or LateExamination(self, [name], strength)
                self._begin(wait, self._settings.timeout_s if has_timeout else 0.0)
            yield from self._await(wait)
            is_examined = not is_central and waiter.reply is None
            if is_examined or (yield from examination.admits([name], waiter.reply)):
                return waiter.row

    def acquire_all(self, names: Sequence[Name], strength: LockStrength) -> Steps[dict[Name, LockedRow]]:
        """Like `acquire`, for names of one table, in order."""
        passed, n_locked = {}, 0
        while n_locked < len(names):
            guard.check()
            if n_locked < len(names) - 1:
                part = names[n_locked : n_locked + ATTEMPT_MAX]
                n_free = len(
                    (yield from self._attempt(part, strength, len(part), skips=False, is_final=False))
                )
                n_locked += n_free
                if n_free == len(part):
                    continue
            name, n_locked = names[n_locked], n_locked + 1
            if not self.try_acquire(name, strength) and (row := (yield from self.acquire(name, strength))):
                passed[name] = row
        return passed

    # Tables.

    def record_table(self, table: int, mode: LockMode) -> None:
        """See `Holder.record_table`."""
        self._undo.append((self.tables, (table, mode), None))
        self.tables[table, mode] = None

    def try_lock_table(self, table: int, mode: LockMode) -> bool:
        """Lock a table if that needs no wait."""
        if (table, mode) in self.tables:
            return True
        queues = self._queues
        with self.table.mutex:
            if self._is_closed:
                raise self.error or ReadCancelledError(_ROLLED_BACK)
            if not (queues.owns_all or queues.may_grant_table(table, mode)):
                return False
            if queues.may_block(table, mode) and not queues.can_grant(
                TableWait(self, table, mode, since_s=0.0)
            ):
                return False
            queues.take_table(self, table, mode)
            return True

    def attempt_table(self, table: int, mode: LockMode) -> Steps[bool]:
        """Like a final `attempt`, for a table."""
        may_be_released = True
        while True:
            with self.table.mutex:
                if self.try_lock_table(table, mode):
                    return True
                if self._queues.may_grant_table(table, mode):
                    return False
            reply = yield from self._try_centrally(Trial(self, table, [], mode=mode))
            if reply is not None and not reply.indexes:
                if not (may_be_released and reply.others):
                    return False
                may_be_released = False
                yield self.table.questions.ask("", b"", reply.others)

    def lock_table(self, table: int, mode: LockMode, *, is_courteous: bool = False) -> Steps[bool]:
        """Lock a table, and return whether that may have needed a wait. See `Courtesy` for the option."""
        with self.table.mutex:
            if self.try_lock_table(table, mode):
                return False
            wait = TableWait(self, table, mode, since_s=time.monotonic())
            if is_courteous:
                wait.courtesy = Courtesy(set(self._queues.holders_for(wait)))
            self._begin(wait, self._settings.timeout_s)
        yield from self._await(wait)
        return True

    # Locks in the Config.

    def own_logged(self, tables: Container[int]) -> None:
        """Declare a live view of the tables that the transaction has locked in the Config."""
        with self.table.mutex:
            if not self._is_closed:
                self.table.logging[self] = tables

    def await_logged(self, lock: LoggedLock, table: TableSchema | None = None) -> Steps[None]:
        """Wait for a lock in the Config, which may be that of a `table`."""
        wait = LoggedWait(self, lock, since_s=time.monotonic(), context=Waiter(table=table))
        with self.table.mutex:
            self._begin(wait, self._settings.timeout_s)
        yield from self._await(wait)

    # Waits.

    def _begin(self, request: Wait | Trial, timeout_s: float) -> Waiter:
        if self._is_closed:
            raise self.error or ReadCancelledError(_ROLLED_BACK)
        return self.table.begin(request, timeout_s)

    def _await(self, request: Wait | Trial) -> Steps[None]:
        waiter: Waiter = request.context
        try:
            if self._is_cancelled:
                raise ReadCancelledError(_CANCELLED)
            self.table.wake()
            yield waiter.done
        except BaseException:  # The statement was cancelled.
            self.table.withdraw(request)
            raise
        self.active_s = time.monotonic()
        waiter.done.result()
        if waiter.reply is not None and waiter.reply.has_waited and _may_follow_ddl(request):
            yield self.table.backend.refresh_catalog()

    def _requests(self) -> list[Wait | Trial]:
        requests = [each for each in self._queues.requests.values() if each.holder is self]
        return requests if self.wait is None or self.wait in requests else [*requests, self.wait]

    def _end_requests(self, error: Exception) -> None:
        with self.table.mutex:
            requests = self._requests()
        for each in requests:
            self.table.withdraw(each, error)

    # Implicit locks.

    def hold_implicit(self, table: int, locks: ImplicitLocks) -> Steps[None]:
        """Declare its implicit locks in a table, which end with the others."""
        self._received |= {marker := marker_of(table)}
        yield from self.acquire(marker, LockStrength.KEY_SHARE)
        with self.table.mutex:
            if not self._is_closed:
                self.table.implicit[table] = locks

    def drop_implicit(self, table: int) -> None:
        """Undo `hold_implicit`."""
        with self.table.mutex:
            if (known := self.table.implicit.get(table)) is not None and known.holder is self:
                del self.table.implicit[table]
        self.weaken({marker_of(table): None})

    def receive(self, name: Name, strength: LockStrength) -> bool:
        """Make an implicit lock explicit, if it is new and free here. The caller holds the mutex."""
        if self._is_closed or self.held.get(name, -1) >= strength or self.is_central(name[0]):
            return False
        if self._queues.blockers(self, name, strength):
            return False
        before, self._received = self._received, frozenset((name,))
        self._queues.take(self, name, strength)
        self._received = before
        return True

    def receive_centrally(self, names: Collection[Name], strength: LockStrength) -> Steps[bool]:
        """Like `receive`, for names of one table. Return False if the client grants those by now."""
        trial = Trial(self, next(iter(names))[0], list(names), strength, n_wanted=len(names), skips=True)
        with self.table.mutex:
            self._received = self._received.union(names)
        try:
            return (yield from self._try_centrally(trial)) is not None
        finally:
            with self.table.mutex:
                self._received = self._received.difference(names)

    def _unexamined_by(self, name: Name) -> ImplicitLocks | None:
        implicit = self.table.implicit.get(name[0])
        is_free = implicit is None or implicit.holder is self or not name[1] or name in implicit.examined
        return None if is_free else implicit

    def examine(self, names: Sequence[Name]) -> Steps[None]:
        """Make the implicit locks of others on some names of one table explicit, for `try_acquire`."""
        while self.table.implicit and (unknown := list(filter(self._unexamined_by, names))):
            if self.is_central(unknown[0][0]):
                return
            if (implicit := self._unexamined_by(unknown[0])) is not None:
                yield from implicit.examine(self, unknown)

    def forget(self, names: Collection[Name], caches: Iterable[dict[Any, Any]]) -> None:
        """Release locks that have become implicit, and empty the `caches` of what was read under them.

        Locks stay if they have a waiter here, and both stay if they precede the latest savepoint.
        """
        ids, kept, released = set(map(id, caches)), [], dict[Name, LockStrength | None]()
        for cache, key, before in self._undo[self.saved :]:
            if cache is self.held and before is None and key in names and key not in self._queues.name_waits:
                released[key] = None
            elif before is _ABSENT and (id(cache) in ids or (cache is self.rows and key in released)):
                cache.pop(key, None)
            elif not (cache is self.held and key in released):
                kept.append((cache, key, before))
        self._undo[self.saved :] = kept
        self.weaken(released)

    # Bulk loads.

    def await_load(self, table: int) -> Steps[bool]:
        """Wait for the commit of this client's bulk load of a table, and return whether there was one."""
        return self._without_loads((table,), lambda: None, has_timeout=True)

    def begin_commit(self) -> Steps[None]:
        """Wait until no bulk load would abort the commit, and make later ones wait for its outcome."""

        def begin() -> None:
            self._is_committing = True

        with self.table.mutex:
            if not self._queues.gates:
                return begin()
        yield from self._without_loads([table for table, _ in self.tables], begin, has_timeout=False)

    def exclude_loads(self, tables: Collection[int]) -> Steps[None]:
        """Wait for the commits of all clients' bulk loads of some tables, and keep later ones waiting."""
        for table in sorted(tables):
            yield from self.acquire(_gate_of(table), LockStrength.KEY_SHARE, has_timeout=False)

    def begin_load(self, tables: Collection[int]) -> Steps[None]:
        """Stop the row locks and commits of others in some tables, and wait for the commits in progress."""
        for table in sorted(tables):
            yield from self.acquire(_gate_of(table), LockStrength.UPDATE, has_timeout=False)
        outcomes = []
        with self.table.mutex:
            by_mode = chain.from_iterable(self._queues.table_holders.get(x, {}).values() for x in tables)
            for each in cast("Iterable[Locker]", chain.from_iterable(by_mode)):
                if each._is_committing:
                    each._outcome = each._outcome or Promise()
                    outcomes.append(each._outcome)
        yield from outcomes

    def end_load(self) -> None:
        """Undo `begin_load`."""
        with self.table.mutex:
            gates = list(self._queues.gates.values())
        self.weaken(dict.fromkeys(gates))

    def _without_loads(
        self, tables: Collection[int], then: Callable[[], None], *, has_timeout: bool
    ) -> Steps[bool]:
        """Call `then` under the mutex, once no other's load involves the tables; return whether one did."""
        has_waited = False
        while True:
            with self.table.mutex:
                if self._is_closed:
                    raise self.error or ReadCancelledError(_ROLLED_BACK)
                closed = (x for x in tables if self._queues.gatekeepers(x) not in ([], [self]))
                if (table := next(closed, None)) is None:
                    then()
                    return has_waited
            yield from self.acquire(_gate_of(table), LockStrength.KEY_SHARE, has_timeout=has_timeout)
            self.weaken({_gate_of(table): None})
            has_waited = True

    # Lending.

    def offer(self) -> None:
        """Begin to lend rows, once the commit has its place in the rounds."""
        with self.table.mutex:
            self._is_lending = not self._is_offer_withdrawn
            self._queues.grant(self.held)
        self.table.wake()

    def withdraw_offer(self) -> bool:
        """Lend no further rows, and return whether another transaction has borrowed one."""
        with self.table.mutex:
            self._is_lending, self._is_offer_withdrawn = False, True
            return bool(self._lent)

    def borrow(self, wait: NameWait, blockers: list[Holder]) -> bool:
        """See `Holder.borrow`. That needs all holders to be committing. The caller holds the mutex."""
        holders, name, row = cast("list[Locker]", blockers), wait.name, None
        if not wait.context.borrows:
            return False
        for each in holders:
            if not each._is_lending:
                return False
            if name not in each._lent:
                row = each.rows.get(name)
        if row is None:
            return False
        for each in holders:
            each._outcome = each._outcome or Promise()
            each._lent |= {name}
        self.lenders += holders
        wait.context.row = row
        return True

    def await_lenders(self) -> Steps[bool]:
        """Wait until the lenders have ended; return whether they are known to have committed those rows."""
        outcomes = [each._outcome for each in self.lenders if each._outcome is not None]
        yield from outcomes
        return all(each.result() for each in outcomes)

    # Releases.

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
        tables = []
        for cache, key, before in reversed(undone):
            if before is _ABSENT:
                cache.pop(key, None)
            elif cache is self.tables:
                tables.append(key)
            elif cache is not self.held:
                cache[key] = before
        self.weaken({name: before for cache, name, before in reversed(undone) if cache is self.held}, tables)

    def weaken(
        self, strengths: dict[Name, LockStrength | None], tables: Sequence[tuple[int, LockMode]] = ()
    ) -> None:
        """Return some locks to an earlier strength, or release them, and release some table locks."""
        queues = self._queues
        with self.table.mutex:
            names = [name for name in strengths if name in self.held]
            for name in names:
                if (strength := strengths[name]) is None:
                    queues.release(self, (name,))
                else:
                    queues.weaken(self, name, strength)
            if tables:
                queues.release_tables(self, tables)
            if self.number in queues.known:
                queues.report_release(self, names, tables)
            queues.grant(names)
        self.table.wake()

    def settle(self, name: Name, strength: LockStrength | None) -> None:
        """Like `weaken`, for a holder that never calls `revert`."""
        self._undo.clear()
        with self.table.mutex:
            self.table.writers.pop(self, None)
        self.weaken({name: strength})

    def cancel(self) -> None:
        """End the current wait and refuse later ones, but keep the locks; any thread may call this."""
        self._is_cancelled = True
        self._end_requests(ReadCancelledError(_CANCELLED))

    def close(self, position: int | None = None) -> None:
        """Release all locks and end a wait; any thread may call this.

        `position` is that of a commit which has validated all `rows`. They then pass to the next holders.
        """
        table, queues = self.table, self._queues
        with table.mutex:
            self._is_closed, names = True, list(self.held)
            table.writers.pop(self, None)
            if table.logging:
                table.logging.pop(self, None)
            if table.implicit:
                table.implicit = {x: each for x, each in table.implicit.items() if each.holder is not self}
            if not (names or self.tables or self.wait or self._outcome or self.number):
                return
            requests = self._requests() if self.wait or self.number else ()
            for each in requests:
                queues.withdraw(each)
            queues.release(self, names)
            queues.release_tables(self, list(self.tables))
            if self.number:
                queues.forget(self)
            # Otherwise a row that is always borrowed would seem older and older to `lock_history`.
            for name in self._lent if position is not None else ():
                for other in cast("Iterable[Locker]", queues.holders.get(name, ())):
                    if (row := other.rows.get(name)) is not None:
                        other.rows[name] = replace(row, position=max(row.position, position or 0))
            n_granted = len(queues.granted)
            queues.grant(names)
            if position is not None and queues.granted:
                self._pass_rows(islice(queues.granted, n_granted, None), position)
            self.lenders = []
        for each in requests:
            fail(each.context.done, self.error or ReadCancelledError(_ROLLED_BACK))
        if (outcome := self._outcome) is not None and not outcome.done():
            table.uninterrupted(lambda: None if outcome.done() else outcome.set_result(position is not None))
        table.wake()

    def _pass_rows(self, granted: Iterable[Wait], position: int) -> None:
        """Pass on the rows as the commit has left them, unless a borrower may have changed them."""
        for wait in granted:
            if not isinstance(wait, NameWait) or wait.name in self._lent:
                continue
            if wait.context.row is None and (row := self.rows.get(wait.name)) is not None:
                wait.context.row = replace(row, position=position)


def _gate_of(table: int) -> Name:
    return table, (), ()


def _may_follow_ddl(request: Wait | Trial) -> bool:
    """Return whether the previous holder of a lock may have changed the catalog."""
    return isinstance(request, TableWait) or (
        isinstance(request, NameWait) and request.name[0] == NEW_OBJECTS
    )
