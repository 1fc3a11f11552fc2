"""One seed of transactions with row locks on two clients, under faults, moves and restarts from disk.

No constraint protects what the applications rely on: that a room has one booking, and that transfers keep the
total. Only their locks do, or the validation of the serializable transactions that run with them.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from itertools import count
from typing import Any

from crescando.catalog.constraints import ForeignKey, Unique
from crescando.client.locks.table import LockTable
from crescando.cluster.session.store import Session
from crescando.errors import ConstraintError, DeadlockError, OperationError
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.testing.checks.checkers import Violations
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.applications import PAUSE_S, TIMEOUT_S
from crescando.testing.simulation.session_runs import APPLICATIONS, SessionRun
from crescando.testing.simulation.sessions import SimulatedBackend

LOCK_SITUATIONS = ("booked", "transferred", "incremented", "serialized", "deadlocks", "audits", "moves")

_N_ROWS = 3
_N_WRITERS = 3
_LOCKS = "SELECT k FROM rooms WHERE k = ? FOR UPDATE", "UPDATE rooms SET balance = balance WHERE k = ?"


def _table(name: str, *columns: str, **options: Any) -> TableSchema:
    key = ColumnDef("k", DataType.INT64, False)
    return TableSchema(name, (key, *(ColumnDef(x, DataType.INT64) for x in columns)), "k", ("k",), **options)


_SCHEMAS = (
    _table("rooms", "balance"),
    _table(
        "bookings", "room", "day", "code", constraints=(ForeignKey(("room",), "rooms"), Unique(("code",)))
    ),
)


class _Application:
    """The transactions of one client. Each room also serves as an account."""

    def __init__(self, connection: SimulatedBackend, run: _LockRun) -> None:
        self._run, self._count, self._loop = run, connection.world.count, connection.loop
        self._rng = random.Random(connection.rng.random())
        self.session: Session = connection.session(lambda _: None, TIMEOUT_S)

    async def _prepare(self) -> None:
        rooms = ", ".join(f"({key}, 0)" for key in range(_N_ROWS))
        while True:
            with suppress(OperationError):
                if len(await self.session.tables_nowait()) == len(_SCHEMAS):
                    statement = f"INSERT INTO rooms VALUES {rooms} ON CONFLICT DO NOTHING"
                    await self._loop.run_blocking(partial(self.session.sql, statement))
                    return
            await asyncio.sleep(PAUSE_S)

    async def write(self) -> None:
        """Run transactions until the run ends."""
        await self._prepare()
        while not self._run.is_ending:
            kind = self._rng.choice(("booked", "booked", "transferred", "incremented", "serialized"))
            with suppress(OperationError):
                await self._loop.run_blocking(partial(self._transaction, kind, next(self._run.keys)))
                self._count(kind)
            await asyncio.sleep(self._rng.expovariate(8 / PAUSE_S))

    def _transaction(self, kind: str, key: int) -> None:
        rooms = self._rng.sample(range(_N_ROWS), 2)
        try:
            with self.session.begin(locks=kind != "serialized") as transaction:
                if kind == "booked":
                    self._book(transaction, rooms[0], key)
                else:
                    self._transfer(transaction, rooms, is_blind=kind == "incremented")
        except DeadlockError:
            self._count("deadlocks")
            raise
        except ConstraintError:
            return
        if kind == "booked":
            self._run.acknowledged.add(key)

    def _book(self, transaction: Any, room: int, key: int) -> None:
        """Book the first free day of a room, under a lock that changes nothing."""
        transaction.sql(self._rng.choice(_LOCKS), (room,))
        [(day,)] = transaction.sql("SELECT count(*) FROM bookings WHERE room = ?", (room,))
        transaction.sql("INSERT INTO bookings VALUES (?, ?, ?, ?)", (key, room, day, key // 2))

    def _transfer(self, transaction: Any, rooms: Sequence[int], *, is_blind: bool) -> None:
        for room, amount in zip(rooms, (-1, 1), strict=True):
            if is_blind:
                transaction.sql("UPDATE rooms SET balance = balance + ? WHERE k = ?", (amount, room))
            else:
                [(balance,)] = transaction.sql("SELECT balance FROM rooms WHERE k = ? FOR UPDATE", (room,))
                transaction.sql("UPDATE rooms SET balance = ? WHERE k = ?", (balance + amount, room))

    async def audit(self) -> None:
        """Check snapshots until the run has ended and one more has been read."""
        await self._prepare()
        is_done = False
        while not is_done:
            is_last = self._run.is_ending
            with suppress(OperationError):
                await self._audit_snapshot()
                self._count("audits")
                is_done = is_last
            await asyncio.sleep(self._rng.uniform(0, 4 * PAUSE_S))

    async def _audit_snapshot(self) -> None:
        acknowledged, violations = set(self._run.acknowledged), self._run.violations
        async with self.session.begin(read_only=True) as snapshot:
            rooms, bookings = [(await snapshot.table(x.name).select_nowait()).rows() for x in _SCHEMAS]
        if total := sum(balance for _, balance in rooms):
            violations.append(f"total: the balances add up to {total}")
        for name, values in (("lock", [x[1:3] for x in bookings]), ("unique", [x[3] for x in bookings])):
            violations += (f"{name}: {x} was booked twice" for x, n in Counter(values).items() if n > 1)
        violations += (f"lost: booking {x}" for x in sorted(acknowledged - {row[0] for row in bookings}))


def run_lock_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run one seed, under its own fault schedule or the given one."""
    return _LockRun(seed).verdict(faults)


class _LockRun(SessionRun):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.keys, self.is_ending = count(), False
        self.acknowledged: set[int] = set()
        self.violations: list[str] = []
        self._applications: dict[str, _Application] = {}
        import_module("crescando.query.executor")  # `client_clock` covers only imported modules.

    def _launch(self, name: str) -> None:
        connection = self._running[name] = SimulatedBackend(self.world, name)
        application = self._applications[name] = _Application(connection, self)
        for program in (*(application.write() for _ in range(_N_WRITERS)), application.audit()):
            connection.loop.spawn(program)

    def execute(self, faults: Sequence[Fault]) -> Violations:
        for name in APPLICATIONS:
            self._launch(name)
        tables = list(map(self._running[APPLICATIONS[0]].ddl.create_table, _SCHEMAS))
        violations = self._wait(lambda: all(table.done() for table in tables), "the tables do not exist")
        self._endure(faults)
        self.is_ending = True
        violations += self._wait(lambda: self._is_finished(_N_WRITERS + 1), "a transaction is still pending")
        self._running[APPLICATIONS[0]].loop.spawn(self._applications[APPLICATIONS[0]].audit())
        violations += self._wait(lambda: self._is_finished(_N_WRITERS + 2), "the final state cannot be read")
        if any(LockTable.of(each.session._dispatcher).queues.holders for each in self._applications.values()):
            violations.append("leak: a row is still locked")
        self._end()
        return [*self.world.failures, *dict.fromkeys(self.violations), *violations]
