"""The programs of the simulated connections."""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.locking.messages import NamedKey, TableState, TableTurn
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import ADVISORY, Party
from crescando.testing.simulation.lock_protocol.client import LockClient
from crescando.testing.simulation.lock_protocol.cluster import TABLES
from crescando.testing.simulation.lock_protocol.model import GATE, Claim
from crescando.testing.simulation.lock_protocol.rows import ROWS
from crescando.testing.simulation.lock_protocol.transaction import ABORTS, CancelledError, Transaction

PHASE_S = 3.0
"""Longer than the time after which the manager delegates a space."""

_KINDS = ("alone", "apart", "shared", "shared", "weak", "hub", "queue", "batch", "counter", "ballast")
"""The last five provoke rare situations.

- ``hub``: Each client locks rows in its own table and in a shared one, so that cycles include local waits.
- ``queue``: Each transaction holds one table lock for long.
- ``batch``: Large writes follow each other without a pause, and small ones want their rows.
- ``counter``: One client increments a row without a pause, and the others begin to do so later.
- ``ballast``: One client locks very many rows, and the others begin a ``batch`` once it has the right.
"""

_UPDATES = ("batch", "counter", "ballast")
_HEAD_START_S = {"counter": 1.5, "ballast": 2.5}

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
    if kind == "batch" and rng.random() < 0.3:
        return Phase({0: TABLES[:1]}, kind)
    n_tables = 1 if kind == "queue" or kind in _UPDATES else rng.randint(1, 3)
    return Phase(dict.fromkeys(range(n_clients), TABLES[:n_tables]), kind)


def hold_named_locks(client: LockClient, end_s: float) -> Steps[None]:
    """Hold advisory locks in the Config alone, as a client does until its release is logged; then leave."""
    cluster, rng = client.cluster, client.cluster.rng

    def take(name: bytes) -> None:
        cluster.set_named_lock(name, client.identity)

    while client.model.now_s < end_s:
        transaction, name = Transaction(client, Party()), bytes([rng.choice(ROWS)])
        actor = transaction.actor
        yield client.submit(actor, partial(take, name))
        transaction.locker.close()
        yield client.threads.timer(rng.uniform(0, 0.2))
        yield client.submit(actor, partial(cluster.set_named_lock, name, None))
        yield client.threads.timer(rng.uniform(0, 0.3))
    client.crash()
    if client.identity in cluster.config.clients:
        cluster.expel(client.identity)


class Application:
    """One connection, whose transactions and advisory locks form a party."""

    def __init__(self, client: LockClient, index: int, phases: Sequence[Phase]) -> None:
        self.client, self.cluster, self.model = client, client.cluster, client.model
        self.rng, self._sleep = client.cluster.rng, client.threads.timer
        self._index, self._phases, self._party = index, phases, Party()
        self._advisory = Transaction(client, self._party, is_lasting=True)
        self._tables: Sequence[int] = TABLES
        self._writes_large = self.rng.random() < 0.4
        self.is_done = False

    def run(self) -> Steps[None]:
        """Run transactions until the last phase has ended."""
        while (number := int(self.model.now_s / PHASE_S)) < len(self._phases):
            phase, pause_s = self._phases[number], 0.7
            if self._index and (left_s := _HEAD_START_S.get(phase.kind, 0) - self.model.now_s % PHASE_S) > 0:
                yield self._sleep(left_s)
            if self._index in phase.tables:
                self._tables = phase.tables[self._index]
                yield from self._transact(phase.kind)
            if {"batch": self._writes_large, "counter": not self._index}.get(phase.kind):
                pause_s = 0.05
            yield self._sleep(self.rng.uniform(0, pause_s))
        yield from self._advisory.end()
        self.is_done = True

    def _transact(self, kind: str) -> Steps[None]:
        is_weak = kind == "weak" or (kind not in _UPDATES and self.rng.random() < 0.2)
        transaction, advisory = Transaction(self.client, self._party, is_weak=is_weak), self._advisory
        advisory.locker.is_lost, advisory.actor.is_exposed = False, transaction.actor.is_exposed
        start = advisory.savepoint()
        try:
            if is_weak:
                yield from self._write(transaction)
            elif kind in ("hub", "queue"):
                yield from self._contend(transaction, is_for_table=kind == "queue")
            elif kind == "ballast" and not self._index:
                yield from self._hoard(transaction)
            elif kind in _UPDATES:
                yield from self._update(transaction, is_blind=kind == "counter")
            else:
                yield from self._statements(transaction)
        except ABORTS:
            self.model.counted["abort"] += 1
        yield from transaction.end()
        yield from advisory.revert(start)

    def _contend(self, transaction: Transaction, *, is_for_table: bool) -> Steps[None]:
        rng = self.rng
        if is_for_table:
            claims = [Claim(self._tables[0], None, rng.choice(_MODES))]
        else:
            rows = [Claim(table, row, LockStrength.UPDATE) for table in self._tables for row in ROWS[:2]]
            claims = rng.sample(rows, 3)
        for claim in claims:
            yield from transaction.lock(claim)
            yield self._sleep(rng.uniform(0, 0.4 / len(claims)))
        yield from transaction.commit()

    def _update(self, transaction: Transaction, *, is_blind: bool) -> Steps[None]:
        """Run one update that waits as long as it must, so that overtaking shows."""
        table, transaction.is_patient = self._tables[0], True
        rows = [Claim(table, row, LockStrength.NO_KEY_UPDATE) for row in ROWS]
        yield from transaction.lock(Claim(table, None, LockMode.ROW_EXCLUSIVE))
        if is_blind:
            yield from transaction.increment(rows[1])
            return
        if self._writes_large:
            yield from transaction.write_large(rows)
        savepoint = transaction.savepoint()
        yield from transaction.lock(self.rng.choice(rows))
        yield self._sleep(self.rng.uniform(0, 0.15))
        if self.rng.random() < 0.3:
            yield from transaction.revert(savepoint)
        yield from transaction.commit()

    def _hoard(self, transaction: Transaction) -> Steps[None]:
        yield from transaction.lock(Claim(self._tables[0], self.rng.choice(ROWS), LockStrength.SHARE))
        savepoint = transaction.savepoint()
        transaction.take_ballast(self._tables[0])
        yield self._sleep(self.rng.uniform(0, 1.0))
        if self.rng.random() < 0.3:
            yield from transaction.revert(savepoint)
        yield from transaction.commit()

    def _statements(self, transaction: Transaction) -> Steps[None]:
        rng = self.rng
        if rng.random() < 0.1:
            transaction.take_ballast(rng.choice(self._tables))
        for _ in range(rng.randint(1, 4)):
            savepoint, advisory = transaction.savepoint(), self._advisory.savepoint()
            try:
                yield from self._statement(transaction, rng.choice(self._tables))
            except CancelledError:
                if rng.random() < 0.5:
                    raise
                yield from self._advisory.revert(advisory)
                yield from transaction.revert(savepoint)
            yield self._sleep(rng.choice((0.001, 0.03, 0.2)))
            if rng.random() < 0.1:
                self.model.counted["savepoint"] += 1
                yield from transaction.revert(savepoint)
        yield from transaction.commit()

    def _statement(self, transaction: Transaction, table: int) -> Steps[None]:
        rng, choice = self.rng, self.rng.random()
        strength = rng.choice(_STRENGTHS)
        rows = [Claim(table, row, strength) for row in rng.sample(ROWS, 3)]
        if choice < 0.4:
            yield from transaction.lock(rows[0])
        elif choice < 0.45:
            yield from transaction.write_large(rows[:2])
        elif choice < 0.48:
            yield from transaction.lock_together(rows[:2])
        elif choice < 0.51:
            yield from transaction.ask_about(rows)
        elif choice < 0.65:
            yield from transaction.lock(Claim(table, None, rng.choice(_MODES)))
        elif choice < 0.75:
            yield from transaction.attempt(rows)
        elif choice < 0.78:
            yield from transaction.attempt([Claim(table, None, rng.choice(_MODES))])
        elif choice < 0.82:
            yield from transaction.lock(Claim(table, GATE, LockStrength.UPDATE))
        elif choice < 0.91:
            yield from self._lock_advisory()
        elif self.model.table_owners.get(table) is not transaction.actor:
            state = TableState.of(self.cluster.config.tables[table])
            yield from transaction.lock_in_config(table, rng.choice((state, TableTurn(table))))

    def _write(self, transaction: Transaction) -> Steps[None]:
        """Run one statement, without locks if the client's rights allow that."""
        locks, actor, table = self.client.locks, transaction.actor, self.rng.choice(self._tables)
        sent: list[Promise[bool]] = []

        def apply() -> None:
            self.cluster.append()
            self.model.counted["unlocked_write"] += 1
            self.model.on_unlocked_write(actor, table)

        if self.rng.random() < 0.5:
            yield from locks.request_rights([table])
            if locks.unless_locked([table], lambda: sent.append(self.client.submit(actor, apply, table))):
                yield from sent
                return
        yield from transaction.lock(Claim(table, None, LockMode.ROW_EXCLUSIVE))
        for row in self.rng.sample(ROWS, 2):
            yield from transaction.lock(Claim(table, row, LockStrength.NO_KEY_UPDATE))
        yield from transaction.commit()

    def _lock_advisory(self) -> Steps[None]:
        row, strength = self.rng.choice(ROWS[:2]), self.rng.choice((LockStrength.SHARE, LockStrength.UPDATE))
        yield from self._advisory.lock(Claim(ADVISORY, row, strength))
        if bytes([row]) in self.cluster.config.named:
            yield from self._advisory.watch(NamedKey(bytes([row]), 0, is_exclusive=True))
