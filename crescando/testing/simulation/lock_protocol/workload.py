"""The programs of the simulated connections. They request locks as `client.locks.locker` does."""

from __future__ import annotations

import random
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial

from crescando.locking.delegate import Trial
from crescando.locking.messages import LoggedLock, NamedKey, Space, TableState, TableTurn
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import ADVISORY, Courtesy, LoggedWait, Name, NameWait, Party, TableWait, Wait
from crescando.testing.simulation.lock_protocol.client import (
    LockClient,
    ModelHolder,
    Operation,
    Program,
    Resume,
)
from crescando.testing.simulation.lock_protocol.cluster import TABLES, Action
from crescando.testing.simulation.lock_protocol.model import GATE, Claim, Listing, Pending

ROWS = (0, 1, 2)
PHASE_S = 3.0
"""Longer than the time after which the manager delegates a space."""

_KINDS = ("alone", "apart", "shared", "shared", "weak", "hub", "queue")
"""Two kinds provoke rare situations. In ``hub``, each client locks rows in a table of its own and in a shared
one, so that cycles include local waits. In ``queue``, each transaction holds one table lock for long."""

_MODES, _STRENGTHS = tuple(LockMode), (*LockStrength, LockStrength.UPDATE)


@dataclass(frozen=True, slots=True)
class Phase:
    """The tables that each active client uses, by index, and one of `_KINDS`."""

    tables: dict[int, Sequence[int]]
    kind: str


def draw_phase(rng: random.Random, n_clients: int) -> Phase:
    """Draw the workload of some seconds."""
    kind = rng.choice(_KINDS)
    if kind == "alone":
        return Phase({rng.randrange(n_clients): TABLES}, kind)
    if kind == "apart":
        return Phase({x: (TABLES[x],) for x in range(n_clients)}, kind)
    if kind == "hub":
        return Phase({0: (TABLES[0], TABLES[2]), 1: TABLES[1:]}, kind)
    n_tables = 1 if kind == "queue" else rng.randint(1, 3)
    return Phase(dict.fromkeys(range(n_clients), TABLES[:n_tables]), kind)


class AbortError(Exception):
    """Ends a simulated transaction."""


def sleep(client: LockClient, seconds: float) -> Program:
    """Wait for some virtual time."""
    yield lambda resume: client.cluster.after(seconds, partial(resume, ""))


def submit(client: LockClient, holder: ModelHolder, apply: Action, table: int | None = None) -> Program:
    """Wait until the log has an entry, or has refused it."""
    yield lambda resume: client.operations.update({Operation(holder, apply, resume, table): None})


def commit(client: LockClient, holder: ModelHolder) -> Program:
    """Commit with the holder's locks."""
    listing = Listing(client.queues.doubt, client.queues.position)

    def apply() -> None:
        client.cluster.append()
        client.model.counted["commit"] += 1
        client.model.on_commit(holder.actor, listing)

    client.model.counted["commit_held"] += client.queues.is_in_doubt
    yield from submit(client, holder, apply)


def run_old_client(client: LockClient, end_s: float) -> Program:
    """Commit locks that the manager does not see, take advisory locks in the Config, and then leave."""
    cluster, rng = client.cluster, client.cluster.rng

    def take(name: bytes) -> None:
        cluster.set_named_lock(name, client.identity)

    while client.model.now_s < end_s:
        holder, name = client.open(Party()), bytes([rng.choice(ROWS)])
        holder.actor.is_exposed = True
        yield from submit(client, holder, partial(take, name))
        client.close(holder)
        claim = Claim(rng.choice(TABLES), rng.choice(ROWS), LockStrength.UPDATE)
        holder.actor.claims[claim] = client.model.position
        yield from commit(client, holder)
        yield from sleep(client, rng.uniform(0, 0.2))
        yield from submit(client, holder, partial(cluster.set_named_lock, name, None))
        yield from sleep(client, rng.uniform(0, 0.3))
    client.crash()
    if client.identity in cluster.config.clients:
        cluster.expel(client.identity)


class Application:
    """One connection, whose transactions and advisory locks form a party."""

    def __init__(self, client: LockClient, index: int, phases: Sequence[Phase]) -> None:
        self.client, self.cluster, self.model = client, client.cluster, client.model
        self.queues, self.rng = client.queues, client.cluster.rng
        self._index, self._phases, self._party = index, phases, Party()
        self._advisory = client.open(self._party, is_lasting=True)
        self._tables: Sequence[int] = TABLES
        self.is_done = False

    def run(self) -> Program:
        """Run transactions until the last phase has ended."""
        rng = self.rng
        while (number := int(self.model.now_s / PHASE_S)) < len(self._phases):
            phase = self._phases[number]
            if self._index in phase.tables:
                self._tables = phase.tables[self._index]
                yield from self._transact(phase.kind)
            yield from sleep(self.client, rng.uniform(0, 0.7))
        self.client.close(self._advisory)
        self.is_done = True

    def _transact(self, kind: str) -> Program:
        is_weak = kind == "weak" or self.rng.random() < 0.2
        holder = self.client.open(self._party, is_weak=is_weak)
        self._advisory.is_lost, self._advisory.actor.is_exposed = False, holder.actor.is_exposed
        try:
            if is_weak:
                yield from self._write(holder)
            elif kind in ("hub", "queue"):
                yield from self._contend(holder, is_for_table=kind == "queue")
            else:
                yield from self._statements(holder)
        except AbortError:
            self.model.counted["abort"] += 1
        for table in TABLES:
            while self.model.table_owners.get(table) is holder.actor:
                yield from submit(self.client, holder, partial(self.cluster.set_table_lock, table, None))
        self.client.close(holder)
        self._revert(self._advisory, 0)

    def _contend(self, holder: ModelHolder, *, is_for_table: bool) -> Program:
        rng = self.rng
        if is_for_table:
            claims = [Claim(self._tables[0], None, rng.choice(_MODES))]
        else:
            rows = [Claim(table, row, LockStrength.UPDATE) for table in self._tables for row in ROWS[:2]]
            claims = rng.sample(rows, 3)
        for claim in claims:
            yield from self._lock(holder, claim)
            yield from sleep(self.client, rng.uniform(0, 0.4 / len(claims)))
        if not holder.is_lost:
            yield from commit(self.client, holder)

    def _statements(self, holder: ModelHolder) -> Program:
        rng = self.rng
        for _ in range(rng.randint(1, 4)):
            n_claims = len(holder.actor.claims)
            yield from self._statement(holder, rng.choice(self._tables))
            yield from sleep(self.client, rng.choice((0.001, 0.03, 0.2)))
            if holder.is_lost:
                raise AbortError
            if rng.random() < 0.1:
                self.model.counted["savepoint"] += 1
                self._revert(holder, n_claims)
        yield from commit(self.client, holder)

    def _statement(self, holder: ModelHolder, table: int) -> Program:
        rng, choice = self.rng, self.rng.random()
        if choice < 0.5:
            yield from self._lock(holder, Claim(table, rng.choice(ROWS), rng.choice(_STRENGTHS)))
        elif choice < 0.65:
            yield from self._lock(holder, Claim(table, None, rng.choice(_MODES)))
        elif choice < 0.75:
            strength = rng.choice(_STRENGTHS)
            yield from self._try(holder, [Claim(table, row, strength) for row in rng.sample(ROWS, 3)])
        elif choice < 0.78:
            yield from self._try(holder, [Claim(table, None, rng.choice(_MODES))])
        elif choice < 0.82:
            yield from self._lock(holder, Claim(table, GATE, LockStrength.UPDATE))
        elif choice < 0.91:
            yield from self._lock_advisory()
        else:
            yield from self._meet_logged(holder, table)

    def _write(self, holder: ModelHolder) -> Program:
        """Run one statement, without locks if the client's rights allow that."""
        queues, table = self.queues, self.rng.choice(self._tables)
        if self.rng.random() < 0.5:
            for mode in (None, LockMode.ROW_EXCLUSIVE):
                trial = Trial(holder, table, [], mode=mode, n_wanted=0)
                if not queues.covers(trial):
                    yield from self._await(trial, Pending(holder.actor, self.model.now_s), [])
            has_rights = all(queues.may_write_unlocked(Space(table, x)) for x in (False, True))
            if has_rights and not (
                queues.counts.get(table) or queues.may_block(table, LockMode.ROW_EXCLUSIVE)
            ):
                yield from submit(self.client, holder, partial(self._log_write, holder, table), table)
                return
        yield from self._lock(holder, Claim(table, None, LockMode.ROW_EXCLUSIVE))
        for row in self.rng.sample(ROWS, 2):
            yield from self._lock(holder, Claim(table, row, LockStrength.NO_KEY_UPDATE))
        yield from commit(self.client, holder)

    def _log_write(self, holder: ModelHolder, table: int) -> None:
        self.cluster.append()
        self.model.counted["unlocked_write"] += 1
        self.model.on_unlocked_write(holder.actor, table)

    # Locks in the Config.

    def _lock_advisory(self) -> Program:
        row, strength = self.rng.choice(ROWS[:2]), self.rng.choice((LockStrength.SHARE, LockStrength.UPDATE))
        yield from self._lock(self._advisory, Claim(ADVISORY, row, strength))
        if bytes([row]) in self.cluster.config.named:
            yield from self._watch(self._advisory, NamedKey(bytes([row]), 0, is_exclusive=True))

    def _meet_logged(self, holder: ModelHolder, table: int) -> Program:
        """Wait for a table's lock in the Config as a writer does, or take that lock."""
        schema = self.cluster.config.tables[table]
        if self.model.table_owners.get(table) is holder.actor:
            return
        if schema.locked_by is not None:
            yield from self._watch(holder, self.rng.choice((TableState.of(schema), TableTurn(table))))
        yield from submit(self.client, holder, partial(self._log_table_lock, holder, table))

    def _log_table_lock(self, holder: ModelHolder, table: int) -> None:
        if self.cluster.config.tables[table].locked_by is None:
            self.cluster.set_table_lock(table, self.client.identity)
            self.model.table_owners[table] = holder.actor

    def _watch(self, holder: ModelHolder, lock: LoggedLock) -> Program:
        now_s, table = self.model.now_s, None if isinstance(lock, NamedKey) else lock.table
        pending = Pending(holder.actor, now_s, logged_table=table)
        yield from self._await(LoggedWait(holder, lock, since_s=now_s), pending, [])

    # Requests.

    def _lock(self, holder: ModelHolder, claim: Claim) -> Program:
        if holder.is_lost:
            raise AbortError
        if self._take_locally(holder, claim):
            return
        wait, pending = self._wait_for(holder, claim), Pending(holder.actor, self.model.now_s, claim)
        if isinstance(wait, TableWait) and claim.mode == LockMode.SHARE:
            wait.courtesy, pending.may_be_passed = Courtesy(set(self.queues.holders_for(wait))), True
        if self.queues.own_blockers(wait):
            self.model.counted["deadlock_in_client"] += 1
            self.model.begin(pending)
            self.model.end(pending, is_victim=True)
            raise AbortError
        yield from self._await(wait, pending, [claim])

    def _try(self, holder: ModelHolder, claims: list[Claim]) -> Program:
        """Request locks with NOWAIT or SKIP LOCKED."""
        first, n_wanted = claims[0], self.rng.randint(1, len(claims))
        if first.row is None:
            trial = Trial(holder, first.table, [], mode=LockMode(first.mode))
        else:
            names, strength = list(map(_name_of, claims)), LockStrength(first.mode)
            trial = Trial(holder, first.table, names, strength, n_wanted=n_wanted, skips=n_wanted == 1)
        if self.queues.covers(trial):
            for each in claims[:n_wanted]:
                self._take_locally(holder, each)
        else:
            yield from self._await(trial, Pending(holder.actor, self.model.now_s), claims)

    def _wait_for(self, holder: ModelHolder, claim: Claim) -> NameWait | TableWait:
        if claim.row is None:
            return TableWait(holder, claim.table, LockMode(claim.mode), since_s=self.model.now_s)
        return NameWait(holder, _name_of(claim), LockStrength(claim.mode), since_s=self.model.now_s)

    def _take_locally(self, holder: ModelHolder, claim: Claim) -> bool:
        if _has(holder, claim):
            return True
        wait = self._wait_for(holder, claim)
        if not (self.queues.covers(wait) and self.queues.can_grant(wait)):
            return False
        if isinstance(wait, NameWait):
            self.queues.take(holder, wait.name, wait.strength)
        else:
            self.queues.take_table(holder, wait.table, wait.mode)
        self.model.on_locked(holder.actor, claim, self.model.now_s)
        return True

    def _await(self, request: Wait | Trial, pending: Pending, claims: Sequence[Claim]) -> Program:
        """Make a request, which is sometimes cancelled, and record those of `claims` that it obtains."""
        holder = request.holder
        assert isinstance(holder, ModelHolder)
        if holder.is_lost:
            raise AbortError
        lacking = [each for each in claims if not _has(holder, each)]

        def on_end(resume: Resume, outcome: str) -> None:
            self.model.end(pending, is_victim=outcome == "deadlock")
            for each in lacking:
                if _has(holder, each) and not holder.is_lost:
                    self.model.on_locked(holder.actor, each, pending.since_s)
            resume(outcome)

        outcome = yield from self._begin(request, pending, on_end)
        if outcome == "cancelled":
            self.model.counted["cancelled"] += 1
        # After a timeout, a transaction can continue from a savepoint.
        if holder.is_lost or outcome == "deadlock" or (outcome == "cancelled" and self.rng.random() < 0.5):
            raise AbortError

    def _begin(
        self, request: Wait | Trial, pending: Pending, on_end: Callable[[Resume, str], None]
    ) -> Generator[Callable[[Resume], None], str, str]:
        def begin(resume: Resume) -> None:
            request.context = partial(on_end, resume)
            self.model.begin(pending)
            if isinstance(request, Trial):
                self.queues.begin_trial(request)
            else:
                self.queues.begin_wait(request, self.model.now_s)
                self.queues.grant()
            if self.rng.random() < 0.2:
                timeout_s = self.rng.choice((0.003, 0.03, 0.3)) * self.rng.random()
                self.client.later(timeout_s, partial(self.client.withdraw, request, "cancelled"))

        return (yield begin)

    def _revert(self, holder: ModelHolder, n_claims: int) -> None:
        """Keep only the first locks of a holder, as a rollback to a savepoint does."""
        queues, claims = self.queues, holder.actor.claims
        for each in list(claims)[n_claims:]:
            del claims[each]
        kept = {_name_of(x): LockStrength(x.mode) for x in claims if x.row is not None}
        names = [name for name, strength in holder.held.items() if kept.get(name) != strength]
        tables = [(table, mode) for table, mode in holder.tables if (table, None, mode) not in claims]
        for name in names:
            if name in kept:
                queues.weaken(holder, name, kept[name])
            else:
                queues.release(holder, [name])
        queues.release_tables(holder, tables)
        if holder.number in queues.known:
            queues.report_release(holder, names, tables)
        queues.grant(names)
        self.client.resume_granted()


def _name_of(claim: Claim) -> Name:
    return (claim.table, (), ()) if claim.row == GATE else (claim.table, (0,), (claim.row,))


def _has(holder: ModelHolder, claim: Claim) -> bool:
    if claim.row is None:
        return (claim.table, claim.mode) in holder.tables
    return holder.held.get(_name_of(claim), -1) >= claim.mode
