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

import weakref
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from itertools import chain, islice, repeat
from typing import Any, Protocol, cast

from msgspec.structs import replace

from crescando.client.futures.promise import Promise, fail
from crescando.client.futures.waiting import Steps
from crescando.client.locks.requester import ROLLED_BACK, LockSettings, Requester
from crescando.client.locks.state import LockedRow
from crescando.client.locks.table import LockTable
from crescando.common.clock import time
from crescando.errors import ClosedError, ConflictError, ReadCancelledError
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import (
    Holder,
    Name,
    NameWait,
    Party,
    Wait,
)
from crescando.roles.protocol.commits import HeldLock, lock_stamp
from crescando.types import NO_POSITION

LOCKS_MAX = 100_000
"""The locks that a commit lists for other clients. Against those, it relies on validation for the rest."""

RELEASED_MAX = 1 << 20
"""The locks that `close` releases at once, since the store's thread answers no probe meanwhile."""

_ABSENT: Any = object()


class Abortable(Protocol):
    """The transaction of a `Locker`."""

    timeouts: dict[str, float | None]

    def abort_if_open(self, error: Exception) -> None:
        """Fail its later statements and release its locks and forks, unless its commit has begun."""


class Locker(Requester):
    """The locks of one transaction, and an undo log of them and of the rows that it has read under them.

    Attributes
    ----------
    rows : dict
        The `LockedRow` of some locks.
    lenders : list of Locker
        Those from which it has borrowed rows since it last waited for their outcomes.
    """

    _is_lending = _is_offer_withdrawn = _is_committing = False
    saved = 0
    """The `mark` of the latest savepoint."""
    principal: Locker | None = None
    """The locker of the same transaction that reports the loss of these locks."""
    _transaction: weakref.ref[Abortable] | None = None
    _lent: frozenset[Name] = frozenset()
    _outcome: Promise[bool] | None = None
    """Whether its commit has left the rows as it offered them."""

    def __init__(self, table: LockTable, settings: LockSettings, party: Party | None = None) -> None:
        super().__init__(table, settings, party or Party())
        self._is_in_party = party is not None
        self.rows: dict[Name, LockedRow] = {}
        self.lenders: list[Locker] = []
        self._undo: list[tuple[dict[Any, Any], Any, Any]] = []

    @property
    def _timeout_s(self) -> float:
        """The ``lock_timeout`` that its transaction has set, or else the session's."""
        reference = (self.principal or self)._transaction
        transaction = None if reference is None else reference()
        seconds = None if transaction is None else transaction.timeouts.get("lock_timeout")
        return self._settings.timeout_s if seconds is None else seconds

    # Statements and the commit.

    def begin(self) -> int:
        """Begin a statement, unless the locks are lost, and return a `mark`."""
        if self.error is not None:
            raise self.error
        return len(self._undo)

    def end(self) -> None:
        """End a statement."""
        self.active_s = time.monotonic()

    def belong_to(self, transaction: Abortable) -> None:
        """Name the transaction that ends with these locks or with its session. The reference is weak."""
        self._transaction = weakref.ref(transaction)

    def on_session_closed(self, settings: object) -> None:
        """See `ClientHolder.on_session_closed`."""
        if settings is self._settings:
            self._abort(ClosedError("the session was closed, and its transaction was rolled back"))

    def _abort(self, error: Exception) -> None:
        if self._transaction is not None and (transaction := self._transaction()) is not None:
            transaction.abort_if_open(error)

    def lose(self, error: ConflictError) -> None:
        """See `ClientHolder.lose`."""
        self._end_requests(error)
        if not self.is_lasting:
            for each in filter(None, (self, self.principal)):
                each.error = error
                each.close()
            self._abort(error)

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

    def read_after(self, table: int) -> int | None:
        """Return the `after` of `Backend.read_now` for a lookup in a table."""
        return self.table.unlocked_writes.get(table, 0) if self._is_in_party else None

    def seen_row(self, name: Name, *, is_committed: bool = False) -> LockedRow | None:
        """Return the row that a holder of the name has found. Unless `is_committed`, it can be borrowed."""
        with self.table.mutex:
            for each in cast("Iterable[Locker]", self._queues.holders.get(name, ())):
                if (row := each.rows.get(name)) is not None and not (is_committed and each.lenders):
                    return row
        return None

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
                    raise self.error or ReadCancelledError(ROLLED_BACK)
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

    # The undo log, and releases.

    def record(self, name: Name, strength: LockStrength) -> None:
        """See `Holder.record`."""
        if name not in self._received:
            self._undo.append((self.held, name, self.held.get(name)))
        self.held[name] = strength
        self.table.writers[self] = None
        if self.table.implicit:
            for each in self.table.implicit_besides(self, name[0]):
                each.on_locked(name)

    def record_new(self, locks: dict[Name, LockStrength]) -> None:
        """See `Holder.record_new`."""
        self._undo.extend(zip(repeat(self.held), locks, repeat(None)))
        self.held.update(locks)
        self.table.writers[self] = None
        for each in self.table.implicit_besides(self, next(iter(locks))[0]):
            for name in locks:
                each.on_locked(name)

    def record_table(self, table: int, mode: LockMode) -> None:
        """See `Holder.record_table`."""
        self._undo.append((self.tables, (table, mode), None))
        self.tables[table, mode] = None

    def remember(self, cache: dict[Any, Any], key: Any, value: Any) -> None:
        """Cache what was read under a lock, until `revert` releases that lock."""
        self._undo.append((cache, key, cache.get(key, _ABSENT)))
        cache[key] = value

    def remember_all(self, cache: dict[Any, Any], values: Mapping[Any, Any]) -> None:
        """Like `remember`, for many keys."""
        self._undo.extend(zip(repeat(cache), values, map(cache.get, values, repeat(_ABSENT))))
        cache.update(values)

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
        if self.table.implicit:
            with self.table.mutex:
                for each in chain.from_iterable(self.table.implicit.values()):
                    if each.holder is self:
                        each.examined = set()  # They can still cover a released name.
        self.weaken({name: before for cache, name, before in reversed(undone) if cache is self.held}, tables)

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

    def settle(self, name: Name, strength: LockStrength | None) -> None:
        """Like `weaken`, for a holder that never calls `revert`."""
        self._undo.clear()
        with self.table.mutex:
            self.table.writers.pop(self, None)
        self.weaken({name: strength})

    def close(self, position: int | None = None) -> None:
        """Release all locks and end a wait; any thread may call this.

        `position` is that of a commit which has validated all `rows`. They then pass to the next holders.
        """
        table, queues = self.table, self._queues
        if len(self.held) > RELEASED_MAX:
            with suppress(ClosedError):
                self._close_in_parts(position)
                return
        with table.mutex:
            self._is_closed, names = True, list(self.held)
            table.writers.pop(self, None)
            if table.logging:
                table.logging.pop(self, None)
            if table.implicit:
                table.drop_implicit(self, table.implicit)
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
            fail(each.context.done, self.error or ReadCancelledError(ROLLED_BACK))
        if (outcome := self._outcome) is not None and not outcome.done():
            table.uninterrupted(lambda: None if outcome.done() else outcome.set_result(position is not None))
        table.wake()

    def _close_in_parts(self, position: int | None) -> None:
        with self.table.mutex:
            self._is_closed, names = True, list(islice(self.held, RELEASED_MAX))
            self._queues.release(self, names)
            self._queues.grant(names)
        self.table.backend.call_later(0.0, lambda: self.close(position))
        self.table.wake()

    def _pass_rows(self, granted: Iterable[Wait], position: int) -> None:
        """Pass on the rows as the commit has left them, unless a borrower may have changed them."""
        for wait in granted:
            if not isinstance(wait, NameWait) or wait.name in self._lent:
                continue
            if wait.context.row is None and (row := self.rows.get(wait.name)) is not None:
                wait.context.row = replace(row, position=position)


def _gate_of(table: int) -> Name:
    return table, (), ()
