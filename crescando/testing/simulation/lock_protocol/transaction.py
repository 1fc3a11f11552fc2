"""Take locks through a real `Locker`, and record in the model what each request has promised."""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from crescando.client.futures.promise import Promise, Waitable
from crescando.client.futures.waiting import Steps
from crescando.client.locks.foreign import only_locked
from crescando.client.locks.state import LockedRow
from crescando.client.locks.statements.implicit import LargeLocks
from crescando.errors import DeadlockError, OperationError
from crescando.locking.messages import LoggedLock, NamedKey, TableState, TableTurn
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import Party
from crescando.testing.simulation.lock_protocol.client import LockClient, ModelLocker
from crescando.testing.simulation.lock_protocol.cluster import TABLES
from crescando.testing.simulation.lock_protocol.model import Actor, Claim, Listing, LockModel, Pending
from crescando.testing.simulation.lock_protocol.process import N_BALLAST, ballast
from crescando.testing.simulation.lock_protocol.rows import (
    SCHEMAS,
    InjectedError,
    ModelSession,
    Predicate,
    name_of,
)


class AbortError(Exception):
    """Ends a simulated transaction."""


class CancelledError(AbortError):
    """Ends a statement, after which its transaction can continue from a savepoint."""


ABORTS = AbortError, InjectedError, OperationError


class Savepoint(NamedTuple):
    """The state to which `Transaction.revert` returns."""

    mark: int
    n_claims: int
    forks: dict[int, int]


@dataclass(slots=True)
class _FailingKeys:
    """A `ClientHolder.written` whose lookups fail, to break the code that answers `only_locked`."""

    model: LockModel

    def __contains__(self, key: object) -> bool:
        self.model.counted["injected_error"] += 1
        raise InjectedError


class Transaction:
    """The locks of a transaction or, if it `is_lasting`, the advisory locks of a connection."""

    def __init__(
        self, client: LockClient, party: Party, *, is_weak: bool = False, is_lasting: bool = False
    ) -> None:
        self.client, self.cluster, self.model, self.rng = (
            client,
            client.cluster,
            client.model,
            client.cluster.rng,
        )
        self.locker = ModelLocker(client, party, is_weak=is_weak, is_lasting=is_lasting)
        self.actor = self.locker.actor
        self.is_patient = False
        """Whether its requests are never cancelled."""
        session = ModelSession(client.locks, client.threads.spawn, self._read)
        self._large = LargeLocks(cast("Any", session), self.locker)
        self._forks: dict[int, int] = {}
        self._neighbours: list[ModelLocker] = []
        if self.rng.random() < 0.2:
            self.locker.written = dict.fromkeys(TABLES, cast("Any", _FailingKeys(self.model)))

    def _read(self) -> Steps[None]:
        yield self.client.threads.timer(self.cluster.delay_s())
        if self.rng.random() < 0.01:
            self.model.counted["injected_error"] += 1
            raise InjectedError

    # Explicit locks.

    def lock(self, claim: Claim, *, borrows: bool = False) -> Steps[LockedRow | None]:
        """Wait for one lock."""
        locker, pending = self.locker, Pending(self.actor, self.model.now_s, claim)
        row = None
        if claim.row is None:
            pending.may_be_passed = is_courteous = claim.mode == LockMode.SHARE
            steps = locker.lock_table(claim.table, LockMode(claim.mode), is_courteous=is_courteous)
            yield from self._request(pending, steps)
        else:
            row = yield from self._request(
                pending, locker.acquire(name_of(claim), LockStrength(claim.mode), borrows=borrows)
            )
            self.actor.has_borrowed = bool(locker.lenders)
        if claim.row is None or name_of(claim) in locker.held:  # An advisory lock can have ended since.
            self.model.on_locked(self.actor, claim, pending.since_s)
        return row

    def attempt(self, claims: Sequence[Claim]) -> Steps[None]:
        """Request a table, or some rows of one table, with NOWAIT or SKIP LOCKED."""
        first, pending = claims[0], Pending(self.actor, self.model.now_s)
        n_wanted, is_final = self.rng.randint(1, len(claims)), self.rng.random() < 0.5
        if first.row is None:
            steps = self.locker.attempt_table(first.table, LockMode(first.mode), is_final=is_final)
            taken = [0] if (yield from self._request(pending, steps)) else []
        else:
            names, strength = list(map(name_of, claims)), LockStrength(first.mode)
            taken = yield from self._request(
                pending,
                self.locker.attempt(
                    names, strength, skips=n_wanted == 1, n_wanted=n_wanted, is_final=is_final
                ),
            )
        for each in taken:
            self.model.on_locked(self.actor, claims[each], pending.since_s)

    def ask_about(self, claims: Sequence[Claim]) -> Steps[None]:
        """Ask whether the holders of some rows have written them."""
        rows = [(name, name[2]) for name in map(name_of, claims)]
        yield from self._request(Pending(self.actor, self.model.now_s), only_locked(self.locker, rows))

    # Locks that the manager does not record.

    def write_large(self, claims: Sequence[Claim]) -> Steps[None]:
        """Lock some rows of one table implicitly. Its lock in the Config excludes other large writes."""
        table, strength = claims[0].table, LockStrength(claims[0].mode)
        while self.model.table_owners.get(table) is not self.actor:
            yield from self.lock_in_config(table, TableTurn(table))
        predicate = Predicate(SCHEMAS[table], strength, list(map(name_of, claims)))
        yield from self._lock_several(claims, self._large.acquire([cast("Any", predicate)]))
        self.model.counted["large_write"] += 1
        yield self.client.threads.timer(self.rng.uniform(0, 0.1))
        self._forks = self._forks | {table: self.model.counted["large_write"]}
        self._large.keep(replace(SCHEMAS[table], id=self._forks[table], origin=table), is_serializable=False)
        yield from self._large.end_statement(self._forks, ())

    def lock_together(self, claims: Sequence[Claim]) -> Steps[None]:
        """Lock some rows with so many others that the manager may record only a marker."""
        others = [(claims[0].table, (0, 1), (self.rng.getrandbits(48), 0)) for _ in range(8)]
        names = [*others, *map(name_of, claims)]
        yield from self._lock_several(claims, self.locker.acquire_all(names, LockStrength(claims[0].mode)))
        self.model.counted["locked_together"] += 1

    def _lock_several(self, claims: Sequence[Claim], steps: Steps[object]) -> Steps[None]:
        pending = Pending(self.actor, self.model.now_s, several=tuple(claims))
        self.model.hold_implicit(self.actor, claims[0].table)
        yield from self._request(pending, steps)
        for each in claims:
            self.model.on_locked(self.actor, each, pending.since_s)

    def take_ballast(self, table: int) -> None:
        """Lock a great many rows where the client grants those, alone or together with other holders."""
        if self.locker.is_central(table) or self._neighbours:
            return
        self.model.counted["ballast"] += 1
        self.model.hold_implicit(self.actor, table)
        self._neighbours = [ModelLocker(self.client, Party()) for _ in range(self.rng.choice((0, 7)))]
        holders = [self.locker, *self._neighbours]
        for number, name in enumerate(ballast(table, range(N_BALLAST))):
            holders[number % len(holders)].try_acquire(name, LockStrength.KEY_SHARE)

    # Locks in the Config.

    def watch(self, lock: LoggedLock) -> Steps[None]:
        """Wait for a lock in the Config."""
        table = None if isinstance(lock, NamedKey) else lock.table
        pending = Pending(self.actor, self.model.now_s, logged_table=table)
        yield from self._request(pending, self.locker.await_logged(lock))

    def lock_in_config(self, table: int, lock: TableState | TableTurn) -> Steps[None]:
        """Wait for a table's lock in the Config, and try once to take it."""
        self._check()
        self.locker.own_logged(_OwnTables(self.model, self.actor))
        if self.cluster.config.tables[table].locked_by is not None:
            yield from self.watch(lock)
        yield self.client.submit(self.actor, partial(self._log_table_lock, table))

    def _log_table_lock(self, table: int) -> None:
        if self.cluster.config.tables[table].locked_by is None:
            self.cluster.set_table_lock(table, self.client.identity)
            self.model.table_owners[table] = self.actor

    # Requests.

    def _check(self) -> None:
        if self.locker.is_lost:
            raise AbortError

    def _request[T](self, pending: Pending, steps: Steps[T]) -> Steps[T]:
        """Run a request, which is sometimes cancelled."""
        self._check()
        if not self.is_patient and self.rng.random() < 0.2:
            steps = _until(
                self.client.threads.timer(self.rng.choice((0.003, 0.03, 0.3)) * self.rng.random()), steps
            )
        self.model.begin(pending)
        try:
            result = yield from steps
        except ABORTS as error:
            self.model.counted["cancelled"] += isinstance(error, CancelledError)
            self.model.counted["deadlock"] += isinstance(error, DeadlockError)
            self.model.end(pending, is_victim=isinstance(error, DeadlockError))
            if type(error) is OperationError and InjectedError.__name__ not in str(error):
                self.model.fail(f"failed answer: {error}")
            raise
        self.model.end(pending)
        self._check()
        return result

    # Savepoints and the end.

    def savepoint(self) -> Savepoint:
        """Return the current state."""
        return Savepoint(self.locker.mark(), len(self.actor.claims), self._forks)

    def revert(self, savepoint: Savepoint) -> Steps[None]:
        """Roll back to a savepoint."""
        for each in list(self.actor.claims)[savepoint.n_claims :]:
            del self.actor.claims[each]
        self._forks = savepoint.forks
        self.locker.revert(savepoint.mark)
        if self.actor.implicit:  # Storage rolls the forks back.
            yield self.client.threads.timer(self.cluster.delay_s())
        yield from self._large.end_statement(self._forks, ())

    def commit(self) -> Steps[None]:
        """Commit with its locks."""
        self._check()
        listing = Listing(self.client.queues.doubt, self.client.queues.position)

        def apply() -> None:
            self.cluster.append()
            self.model.counted["commit"] += 1
            self.model.on_commit(self.actor, listing)

        self.model.counted["commit_held"] += self.client.queues.is_in_doubt
        yield self.client.submit(self.actor, apply)

    def increment(self, claim: Claim) -> Steps[None]:
        """Commit a blind update of one row, which can be borrowed, and lend that row meanwhile."""
        locker, model, name = self.locker, self.model, name_of(claim)
        passed = yield from self.lock(claim, borrows=True)
        value = (
            model.counters.get(claim[:2], (0, None))[0]
            if passed is None
            else cast("Any", passed.written[()])[0]
        )
        locker.rows[name] = LockedRow(None, (value,), {(): (value + 1,)}, model.position)
        yield self.client.threads.timer(self.rng.uniform(0, 0.03))
        self._check()
        self.actor.is_lending = True
        locker.offer()
        yield self.client.threads.timer(self.rng.uniform(0, 0.1))
        if not (yield from locker.await_lenders()) or self.rng.random() < 0.05:
            model.counted["lender_failed"] += locker.withdraw_offer()
            raise AbortError
        self._check()
        self.actor.claims[claim], stored = model.position, list[bool]()
        yield self.client.submit(self.actor, lambda: stored.append(model.increment(self.actor, claim, value)))
        locker.close(model.position if any(stored) else None)

    def end(self) -> Steps[None]:
        """Release all locks."""
        for table in TABLES:
            while self.model.table_owners.get(table) is self.actor:
                yield self.client.submit(self.actor, partial(self._log_table_unlock, table))
        for each in (self.locker, *self._neighbours):
            each.close()

    def _log_table_unlock(self, table: int) -> None:
        """The fork ends here, so the next large write need not wait until the client has heard of that."""
        self.cluster.set_table_lock(table, None)
        for each in [x for x in self.actor.claims if x.table == table and x.row is not None]:
            if name_of(each) not in self.locker.held:
                del self.actor.claims[each]


@dataclass(slots=True)
class _OwnTables:
    model: LockModel
    actor: Actor

    def __contains__(self, table: object) -> bool:
        return self.model.table_owners.get(cast("int", table)) is self.actor


def _until[T](alarm: Waitable, steps: Steps[T]) -> Steps[T]:
    """Run steps, and close them at an alarm, as a cancel request does."""
    with closing(steps):
        while True:
            try:
                awaited = next(steps)
            except StopIteration as stop:
                return cast("T", stop.value)
            woken = Promise[None]()
            for each in (awaited, alarm):
                each.add_done_callback(partial(_wake, woken))
            yield woken
            if not awaited.done():
                raise CancelledError


def _wake(promise: Promise[None], _done: object) -> None:
    if not promise.done():
        promise.set_result(None)
