"""Request locks from the client's own queues or, where no right covers them, from the manager."""

from collections.abc import Callable, Collection, Container, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import TYPE_CHECKING

from crescando.client.futures.waiting import Steps
from crescando.client.locks.foreign import examine_everywhere, remote_locks
from crescando.client.locks.state import ClientHolder, ImplicitLocks, LockedRow, Waiter
from crescando.client.locks.table import LockTable
from crescando.common.clock import time
from crescando.common.lazy import lazy_import
from crescando.compute import guard
from crescando.errors import ConflictError, ReadCancelledError
from crescando.locking.delegate import Trial
from crescando.locking.messages import Granted, LoggedLock, marker_of
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import (
    NEW_OBJECTS,
    Courtesy,
    LoggedWait,
    Name,
    NameWait,
    Party,
    TableWait,
    Wait,
)
from crescando.schema import TableSchema
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.client.locks.implicit import LateExamination
    from crescando.client.memory import row_memory
else:
    lazy_import(globals(), "crescando.client.locks.implicit", "LateExamination")
    lazy_import(globals(), "crescando.client.memory", "row_memory")

ATTEMPT_MAX = 2048
"""The names in one request to the manager, whose router serves nothing else meanwhile."""

FREE_MIN = 4
"""So many names are taken in one step if this client grants them, and they have no holder."""

TOGETHER_MIN = 8 * ATTEMPT_MAX
"""So many names are not sent to the manager if they are free. Other clients then ask before each lock."""

RELEASE_S = 1.0
"""How long NOWAIT and SKIP LOCKED wait for a holder's client to show that it has sent all its releases."""

_CANCELLED = "the transaction was cancelled and had no effect"
ROLLED_BACK = "the transaction was rolled back"


@dataclass(slots=True)
class LockSettings:
    """How the transactions of a session use row locks; see `Session.locking`.

    Attributes
    ----------
    is_default : bool
        Whether all its transactions take locks, and its SQL writes outside one wait for those of others.
    timeout_s : float
        The longest wait for one lock, after which the statement raises `LockNotAvailableError`; 0 for none.
    """

    is_default: bool = False
    timeout_s: float = 0.0


class Requester(ClientHolder):
    """A holder that takes locks and waits for them.

    The methods that return no steps never ask the manager. For a lock that the client cannot grant, the
    ``try`` methods therefore return False.

    Attributes
    ----------
    error : ConflictError or None
        Why it has lost its locks.
    """

    before_waiting: Callable[[], None] | None = None
    """Called before a request that may have to wait for a holder."""
    requested: set[Name] | None = None
    """If set, it receives every name that is requested, even if that is held already."""
    spare_tables: set[tuple[int, LockMode]] | None = None
    """If set, a request removes its table lock from these, which were taken in advance."""
    _is_cancelled = _is_closed = False
    _received: frozenset[Name] = frozenset()
    """The implicit locks that are becoming explicit, which no rollback to a mark releases."""
    _unrecorded: frozenset[int] = frozenset()
    """The tables whose markers also stand for row locks that only this client records."""

    def __init__(self, table: LockTable, settings: LockSettings, party: Party) -> None:
        super().__init__(party)
        self.table, self._queues, self._settings = table, table.queues, settings
        self.questions = table.questions
        self.error: ConflictError | None = None
        self._n_requests = 0

    @property
    def _timeout_s(self) -> float:
        return self._settings.timeout_s

    @property
    def has_ended(self) -> bool:
        """Whether it has been closed or cancelled, and so takes no further locks."""
        return self._is_closed or self._is_cancelled

    # What others have locked.

    def is_central(self, table: int) -> bool:
        """Return whether the manager grants its names in a table."""
        return not (self._queues.owns_all or self._queues.may_grant_name(self, table))

    def count_others(self, table: int) -> int:
        """Return an estimate of the locks of other transactions in a table, which is 0 only without any.

        Implicit locks count as a multiple of the others, so that a search soon passes them.
        """
        n_locks = self._queues.counts.get(table, 0)
        has_implicit = bool(self.table.implicit and self.table.implicit_besides(self, table))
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

    # Names.

    def try_acquire(self, name: Name, strength: LockStrength) -> bool:
        """Take a lock if that needs no wait."""
        if self.requested is not None:
            self.requested.add(name)
        if self.held.get(name, -1) >= strength:
            return True
        self._n_requests += 1
        if not self._n_requests % row_memory.LOCKS_PER_CLAIM:
            row_memory.claim_locks(len(self.held))
        queues = self._queues
        with self.table.mutex:
            if self._is_closed:
                raise self.error or ReadCancelledError(ROLLED_BACK)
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
        if self.requested is not None:
            self.requested.update(names)
        wants_many = len(names) >= TOGETHER_MIN and (n_wanted is None or n_wanted >= len(names))
        taken = list(range((yield from self._take_together(names, strength)))) if wants_many else []
        for start in range(len(taken), len(names), ATTEMPT_MAX):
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
                    yield self.questions.ask("", b"", reply.others, RELEASE_S)
                    continue
            if examination is not None and earlier:
                kept = {names[each] for each in indexes}
                examination.release([each for each in earlier if each not in kept])
            return indexes

    def _attempt_locally(
        self, names: Sequence[Name], strength: LockStrength, n_wanted: int, *, skips: bool
    ) -> Sequence[int] | None:
        """Return the result of `_attempt`, or None if it needs the manager."""
        taken: list[int] = []
        with self.table.mutex:
            is_central = self.is_central(names[0][0])
            if FREE_MIN <= len(names) <= n_wanted and not is_central and self._take_unheld(names, strength):
                return range(len(names))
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

    def _take_unheld(self, names: Sequence[Name], strength: LockStrength) -> bool:
        """Lock all of some keys in one step if they have no holder, or else none."""
        if self.is_lasting or self._received or not self._take_here(names, strength, has_marker=False):
            return False
        n_before, self._n_requests = self._n_requests, self._n_requests + len(names)
        if n_before // row_memory.LOCKS_PER_CLAIM < self._n_requests // row_memory.LOCKS_PER_CLAIM:
            row_memory.claim_locks(len(self.held))
        return True

    def _take_together(self, names: Sequence[Name], strength: LockStrength) -> Steps[int]:
        """Lock many keys of one table in large parts, up to the first with a holder; return their number."""
        if self.is_weak or self.is_lasting or not (n_parts := len(names) // TOGETHER_MIN):
            return 0
        size = -(-len(names) // n_parts)
        for start in range(0, len(names), size):
            guard.check()
            row_memory.claim_locks(len(self.held) + size)
            if not (yield from self._take_part(names[start : start + size], strength)):
                return start
        return len(names)

    def _take_part(self, names: Sequence[Name], strength: LockStrength) -> Steps[bool]:
        """Lock all of some keys, or else none.

        The manager records only a marker for them, as for implicit locks. It precedes the locks, and the
        question to the other clients follows them, so that at least one of two rivals sees the other.
        """
        table = names[0][0]
        if self.is_central(table):
            yield from self.sharers(table)  # The manager may delegate the table instead.
        if not self.is_central(table):
            yield from self.examine(names)
            return self._take_here(names, strength, has_marker=False)
        self._unrecorded |= {table}
        yield from self.acquire(marker_of(table), LockStrength.KEY_SHARE)
        if not self._take_here(names, strength, has_marker=True):
            return False
        if all(each + strength < LockStrength.UPDATE for each in (yield from self._rival_strengths(names))):
            return True
        self.weaken(dict.fromkeys(names))
        with self.table.mutex:
            for each in self.table.implicit_besides(self, table):
                each.examined = set()  # They can now receive these locks.
        return False

    def _rival_strengths(self, names: Sequence[Name]) -> Steps[list[LockStrength]]:
        """Return how strongly other transactions hold those of many names that they hold."""
        table = names[0][0]
        reply = (yield from self._try_centrally(Trial(self, table, [], n_wanted=0))) or Granted(0)
        # A client with few locks, none of them implicit, lists those faster than it receives the names.
        listing = [x for x in reply.others if x not in reply.examiners and reply.n_locked < len(names)]
        locks = yield from remote_locks(self, table, listing)
        asked = [x for x in dict.fromkeys((*reply.examiners, *reply.others)) if x not in listing]
        coverage = yield from examine_everywhere(self, names, asked)
        listed = (held for name in locks.keys() & names for held in locks[name].values())
        return [*listed, *(held for held, _ in coverage.values())]

    def _take_here(self, names: Sequence[Name], strength: LockStrength, *, has_marker: bool) -> bool:
        queues, table = self._queues, names[0][0]
        with self.table.mutex:
            implicit = self.table.implicit_besides(self, table)
            if self._is_closed or queues.gates or not queues.holders.keys().isdisjoint(names):
                return False
            is_examined = not self.is_central(table) and all(x.examined.issuperset(names) for x in implicit)
            if not (has_marker or is_examined):
                return False
            queues.take_free(self, names, strength)
            return True

    def _try_centrally(self, trial: Trial) -> Steps[Granted | None]:
        """Return the manager's reply, or None if the client can decide the trial itself."""
        with self.table.mutex:
            if self._queues.covers(trial):
                return None
            waiter = self._begin(trial, self._timeout_s)
        yield from self._await(trial)
        return waiter.reply

    def acquire(
        self, name: Name, strength: LockStrength, *, borrows: bool = False, has_timeout: bool = True
    ) -> Steps[LockedRow | None]:
        """Take a lock. Return the previous holder's row if it has just committed or lent one."""
        table, queues, examination = self.table, self._queues, None
        if self.before_waiting is not None and not self.try_acquire(name, strength):
            self.before_waiting()
        while True:
            if table.implicit:
                yield from self.examine([name])
            with table.mutex:
                if self.try_acquire(name, strength):
                    return None
                waiter, is_central = Waiter(borrows=borrows), self.is_central(name[0])
                examination = examination or LateExamination(self, [name], strength)
                wait = NameWait(self, name, strength, since_s=examination.since_s, context=waiter)
                is_next = borrows and not is_central and name not in queues.name_waits
                if is_next and self.borrow(wait, queues.blockers(self, name, strength)):
                    queues.take(self, name, strength)
                    return waiter.row
                self._begin(wait, self._timeout_s if has_timeout else 0.0)
            yield from self._await(wait)
            # A large write can have claimed the name during the wait.
            is_examined = not (is_central or waiter.reply or (table.implicit and self._unexamined_by(name)))
            if is_examined or (yield from examination.admits([name], waiter.reply)):
                return waiter.row

    def acquire_all(self, names: Sequence[Name], strength: LockStrength) -> Steps[dict[Name, LockedRow]]:
        """Like `acquire`, for names of one table, in order."""
        if self.requested is not None:
            self.requested.update(names)
        if len(names) >= TOGETHER_MIN and self.held:
            names = [each for each in names if self.held.get(each, -1) < strength]
        passed, n_locked, contended_end = {}, 0, 0
        while n_locked < len(names):
            guard.check()
            if contended_end <= n_locked <= len(names) - TOGETHER_MIN:
                n_locked += yield from self._take_together(names[n_locked:], strength)
                contended_end = n_locked + TOGETHER_MIN
                continue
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

    def try_lock_table(self, table: int, mode: LockMode) -> bool:
        """Lock a table if that needs no wait."""
        if (table, mode) in self.tables:
            if self.spare_tables:
                self.spare_tables.discard((table, mode))
            return True
        queues = self._queues
        with self.table.mutex:
            if self._is_closed:
                raise self.error or ReadCancelledError(ROLLED_BACK)
            if not (queues.owns_all or queues.may_grant_table(table, mode)):
                return False
            if queues.may_block(table, mode) and not queues.can_grant(
                TableWait(self, table, mode, since_s=0.0)
            ):
                return False
            queues.take_table(self, table, mode)
            return True

    def attempt_table(self, table: int, mode: LockMode, *, is_final: bool = False) -> Steps[bool]:
        """Like `attempt`, for a table."""
        while True:
            with self.table.mutex:
                if self.try_lock_table(table, mode):
                    return True
                if self._queues.may_grant_table(table, mode):
                    return False
            reply = yield from self._try_centrally(Trial(self, table, [], mode=mode))
            if reply is not None and not reply.indexes:
                if not (is_final and reply.others):
                    return False
                is_final = False
                yield self.questions.ask("", b"", reply.others, RELEASE_S)

    def lock_table(self, table: int, mode: LockMode, *, is_courteous: bool = False) -> Steps[bool]:
        """Lock a table, and return whether that may have needed a wait. See `Courtesy` for the option."""
        if self.before_waiting is not None and not self.try_lock_table(table, mode):
            self.before_waiting()
        with self.table.mutex:
            if self.try_lock_table(table, mode):
                return False
            wait = TableWait(self, table, mode, since_s=time.monotonic())
            if is_courteous:
                wait.courtesy = Courtesy(set(self._queues.holders_for(wait)))
            self._begin(wait, self._timeout_s)
        yield from self._await(wait)
        return True

    # Locks in the catalog.

    def own_logged(self, tables: Container[int]) -> None:
        """Declare a live view of the tables whose catalog locks the transaction holds."""
        with self.table.mutex:
            if not self._is_closed:
                self.table.logging[self] = tables

    def await_logged(self, lock: LoggedLock, table: TableSchema | None = None) -> Steps[None]:
        """Wait for an advisory lock in the catalog, or for the catalog lock of a `table`."""
        if self.before_waiting is not None:
            self.before_waiting()
        waiter = Waiter(table=table)
        wait = LoggedWait(self, lock, since_s=time.monotonic(), context=waiter)
        with self.table.mutex:
            self._begin(wait, self._timeout_s)
        yield from self._await(wait)

    # Waits.

    def _begin(self, request: Wait | Trial, timeout_s: float) -> Waiter:
        if self._is_closed:
            raise self.error or ReadCancelledError(ROLLED_BACK)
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
            yield self.table.backend.catalog.refresh()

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
                self.table.implicit[table] = (*self.table.implicit.get(table, ()), locks)

    def drop_implicit(self, table: int) -> None:
        """Undo `hold_implicit`."""
        with self.table.mutex:
            self.table.drop_implicit(self, [table])
        if table not in self._unrecorded:
            self.weaken({marker_of(table): None})

    def receive(self, name: Name, strength: LockStrength, *, is_certain: bool) -> None:
        """Make an implicit lock explicit, if it `is_certain` or free here. The caller holds the mutex.

        Any conflicting holder of a certain one is a requester that is about to release it.
        """
        if self._is_closed or self.held.get(name, -1) >= strength:
            return
        if not is_certain and (self.is_central(name[0]) or self._queues.blockers(self, name, strength)):
            return
        before, self._received = self._received, frozenset((name,))
        self._queues.take(self, name, strength)
        self._received = before

    def receive_centrally(self, names: Collection[Name], strength: LockStrength) -> Steps[bool]:
        """Like `receive`, for names of one table. Return False if the client grants those by now."""
        with self.table.mutex:
            self._received = self._received.union(names)
        try:
            for part in batched(names, ATTEMPT_MAX, strict=False):
                trial = Trial(self, part[0][0], list(part), strength, n_wanted=len(part), skips=True)
                if (yield from self._try_centrally(trial)) is None:
                    return False
            return True
        finally:
            with self.table.mutex:
                self._received = self._received.difference(names)

    def _unexamined_by(self, name: Name) -> ImplicitLocks | None:
        for each in self.table.implicit.get(name[0], ()) if name[1] else ():
            if each.holder is not self and name not in each.examined:
                return each
        return None

    def examine(self, names: Sequence[Name]) -> Steps[None]:
        """Make the implicit locks of others on some names of one table explicit, for `try_acquire`."""
        while self.table.implicit and (first := next(filter(self._unexamined_by, names), None)):
            if self.is_central(first[0]):
                return
            if (implicit := self._unexamined_by(first)) is not None:
                examined = implicit.examined
                yield from implicit.examine(self, [x for x in names if x[1] and x not in examined])

    # Releases.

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

    def cancel(self) -> None:
        """End the current wait and refuse later ones, but keep the locks; any thread may call this."""
        self._is_cancelled = True
        self._end_requests(ReadCancelledError(_CANCELLED))


def _may_follow_ddl(request: Wait | Trial) -> bool:
    """Return whether the previous holder of a lock may have changed the catalog."""
    return isinstance(request, TableWait) or (
        isinstance(request, NameWait) and request.name[0] == NEW_OBJECTS
    )
