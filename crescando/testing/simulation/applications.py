"""Simulated applications that run transactions, single statements and feeds through the public API.

They record what they observe in an `Observations`, which `testing.checks.serial` checks for serializability.
Each table has a key ``k``, a value ``v`` and a group ``g``.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from crescando.client import agg
from crescando.client.futures.pending import Pending
from crescando.client.table import Table
from crescando.cluster.session.store import Session
from crescando.errors import ConflictError, OperationError, RowsRejectedError
from crescando.expressions.expression import col
from crescando.testing.checks.serial import DUPLICATE, READS, UNSEEN, Attempt, ModelStatement, TableView
from crescando.testing.checks.workload import Row
from crescando.testing.simulation.sessions import SessionCluster, SimulatedBackend

TABLES = ("accounts", "others")
KEYS, GROUPS = range(12), range(4)
TIMEOUT_S = 30.0
PAUSE_S = 0.1

FILTERS: dict[str | None, Callable[[Row], bool]] = {
    None: lambda row: True,
    "g < 2": lambda row: row[2] < 2,
    "v % 2 = 0": lambda row: row[1] % 2 == 0,
    "k IN (1, 2, 3)": lambda row: row[0] in (1, 2, 3),
}


@dataclass(slots=True)
class Observations:
    """What the applications of one run observed."""

    attempts: list[tuple[Attempt, SimulatedBackend, list[Pending]]] = field(default_factory=list)
    """Each attempt with its connection and operations; the last operation determines its log position."""
    views: list[TableView] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    is_ending: bool = False


class _RollbackError(Exception):
    """Raised by a transaction's function to force a rollback."""


class WriterApplication:
    """Runs one transaction or ordinary statement at a time, on some keys and groups."""

    def __init__(
        self, connection: SimulatedBackend, history: Observations, keys: Sequence[int], groups: Sequence[int]
    ) -> None:
        self._connection, self._history = connection, history
        self._keys, self._groups = keys, groups
        self._rng = random.Random(connection.rng.random())
        self._count = connection.world.count
        self._sent: list[Pending] = []
        self._last_write: Attempt | None = None
        self._session = connection.session(lambda pending: self._sent.append(pending), TIMEOUT_S)

    async def run(self) -> None:
        """Work until the run ends and one more transaction has committed."""
        await wait_for_tables(self._session)
        while not self._history.is_ending:
            await self._rng.choices([self._transaction, self._report, self._single_statement], (5, 2, 3))[0]()
            await asyncio.sleep(self._rng.choice((0.0, self._rng.expovariate(0.5 / PAUSE_S))))
        while not await self._transaction():
            await asyncio.sleep(PAUSE_S)

    def _random_statement(self, kinds: Sequence[str], key: int | None = None) -> ModelStatement:
        rng = self._rng
        kind, table = rng.choice(kinds), TABLES[rng.random() < 0.15]
        column, equals = "k", rng.choice(self._keys) if key is None else key
        if kind == "page" and len(self._keys) < len(KEYS):
            kind = "top"  # A page would depend on the rows of other writers.
        if key is None and kind not in ("insert", "upsert", "delete") and rng.random() < 0.35:
            column, equals = "g", rng.choice(self._groups)
        return ModelStatement(kind, table, column, equals, rng.randrange(10_000), rng.choice(self._groups))

    def _begin(self, kind: str) -> Attempt:
        attempt = Attempt(f"{kind} {len(self._history.attempts)} of {self._connection.core.me}")
        attempt.follows = self._last_write
        self._sent = []
        self._history.attempts.append((attempt, self._connection, self._sent))
        return attempt

    async def _single_statement(self) -> None:
        attempt, statement = self._begin("statement"), self._random_statement((*WRITES, "select", "select"))
        attempt.results, attempt.applied = [(statement, UNSEEN)], "unknown"
        try:
            result = await _execute(self._session, statement, self._rng.choice(("sequential", "snapshot")))
            attempt.results, attempt.applied = [(statement, result)], "yes"
            self._count("ordinary_statements")
            if statement.verb in WRITES:
                self._last_write = attempt
        except OperationError as error:
            attempt.applied = error.applied

    async def _report(self) -> None:
        """Run several queries with pauses between them, on a snapshot or without a level."""
        rng = self._rng
        is_snapshot, attempt = rng.random() < 0.7, self._begin("report")
        try:
            async with self._session.begin(read_only=is_snapshot) as tx:
                for _ in range(rng.randint(2, 6)):
                    statement = self._random_statement(READS)
                    attempt.results.append((statement, await _execute(tx, statement)))
                    await asyncio.sleep(rng.expovariate(1 / PAUSE_S) * rng.choice((0, 0, 1)))
        except OperationError as error:
            self._count("failed_reports")
            if is_snapshot and isinstance(error, ConflictError):
                self._history.violations.append(f"snapshot: {attempt.name} conflicted: {error}")
            # What a snapshot has returned is valid even if it is lost later.
            attempt.applied = "yes" if is_snapshot and len(attempt.results) > 1 else "no"
            del self._sent[len(attempt.results) :]
        else:
            attempt.applied = "yes"
            self._count("snapshots" if is_snapshot else "reports")

    async def _transaction(self) -> bool:
        rng = self._rng
        key = rng.choice(self._keys) if rng.random() < 0.3 else None
        statements = [
            self._random_statement(("select", *READS), key) for _ in range(rng.choice((0, 1, 1, 2)))
        ]
        statements += [self._random_statement(WRITES, key) for _ in range(rng.choice((0, 1, 1, 2, 2)))]
        if not statements or rng.random() < 0.3:
            statements.append(self._random_statement(READS, key))
        raises, attempts = rng.random() < 0.05, list[Attempt]()
        level = rng.choice((None, None, None, "repeatable read", "read committed"))
        searches = any(each.verb in WRITES and each.column != "k" for each in statements)
        if level == "read committed" and searches and self._session.locking.is_default:
            level = (
                None  # With row locks, such a write ignores the rows that come to match before the commit.
            )
        undone = (
            [self._random_statement(WRITES, key)] if level != "read committed" and rng.random() < 0.2 else []
        )

        async def function(tx: Any) -> None:
            if attempts:
                attempts[-1].applied = "no"
                self._count("aborts")
            attempts.append(attempt := self._begin("transaction"))
            for statement in statements:
                result = await _execute(tx, statement)
                if (
                    level == "read committed"
                    and self._session.locking.is_default
                    and result in (0, DUPLICATE)
                ):
                    continue  # A write that changes no row keeps no lock, as in PostgreSQL.
                is_exempt = level == "read committed" and statement.verb in READS
                attempt.results.append((statement, UNSEEN if is_exempt else result))
                for write in undone if statement is statements[0] else ():
                    await self._undone(tx, attempt, write)
            if level == "read committed" and not any(isinstance(x, int) and x for _, x in attempt.results):
                attempt.results = [(each, UNSEEN) for each, _ in attempt.results if each.verb in READS]
            if raises:
                raise _RollbackError
            attempt.applied = "unknown"

        applied = "yes"
        try:
            await self._session.run_transaction_async(function, isolation=level)
        except _RollbackError:
            self._count("rollbacks")
            return False
        except OperationError as error:
            applied = error.applied
        self._count({"yes": "commits", "no": "failed_transactions", "unknown": "unknown_outcomes"}[applied])
        if attempts and attempts[-1].applied == "unknown":
            attempts[-1].applied = applied
        return applied == "yes"

    async def _undone(self, tx: Any, attempt: Attempt, write: ModelStatement) -> None:
        """Execute a write, and roll back to a savepoint before it."""
        with suppress(_RollbackError):
            async with tx.savepoint():
                result = await _execute(tx, write)
                raise _RollbackError
        savepoint, rollback = (write._replace(verb=verb) for verb in ("savepoint", "rollback"))
        attempt.results += [(savepoint, UNSEEN), (write, result), (rollback, UNSEEN)]
        self._count("savepoints")


WRITES = ("insert", "upsert", "upsert", "set", "add", "add", "move", "delete")
"""Kinds of write, weighted by repetition. ``set`` and ``add`` change ``v``; ``move`` changes ``g``."""


async def wait_for_tables(session: Session) -> None:
    """Wait until the `TABLES` exist."""
    while True:
        with suppress(OperationError):
            if await session.tables_nowait() == TABLES:
                return
        await asyncio.sleep(PAUSE_S)


async def _execute(source: Any, statement: ModelStatement, isolation: Any = "sequential") -> object:
    kind, name, column, equals, v, g = statement
    table: Table = source.table(name)
    where = col(column) == equals
    match kind:
        case "select":
            return sorted((await table.select_nowait(where=where, isolation=isolation)).rows())
        case "count":
            return await table.count_nowait(where)
        case "sum":
            return (await table.aggregate_nowait(where, total=agg.sum("v"))).rows()
        case "top":
            return (await table.select_nowait(where=where, order_by=["v", "k"], limit=1)).rows()
        case "page":
            return (await table.select_nowait(where=~where, order_by=[col("v").desc(), "k"], limit=2)).rows()
        case "delete":
            return (await table.delete(where)).affected
        case "insert" | "upsert":
            try:
                return (await getattr(table, kind)([{"k": equals, "v": v, "g": g}])).affected
            except RowsRejectedError:
                return DUPLICATE
    changes: dict[str, Any] = {"set": {"v": v}, "add": {"v": col("v") + v}, "move": {"g": g}}
    return (await table.update(where, changes[kind])).affected


class Mirror:
    """A copy of some rows, maintained from a change feed (`Table.subscribe`).

    It survives a crash of its process, and resumes from the last batch's token in the next one.
    """

    def __init__(self, world: SessionCluster, history: Observations, rng: random.Random) -> None:
        self._world, self._history, self._rng = world, history, rng
        self._table = TABLES[rng.random() < 0.15]
        self._where = rng.choice((None, *FILTERS))
        self._keep: Any = rng.choice(("latest", "latest", "all"))
        self._pause_s = rng.choice((0.02, 0.2, 0.5))
        self._rows: dict[int, Row] = {}
        self._token: Any = None

    def view(self, point: tuple[int, int]) -> TableView:
        """Return the current rows, to be compared with the table at `point`: (restarts, log position)."""
        name = f"mirror: {self._table} where {self._where} (keep={self._keep})"
        return TableView(name, point, self._table, FILTERS[self._where], sorted(self._rows.values()))

    async def run(self, connection: SimulatedBackend, session: Session) -> None:
        """Follow the table for as long as the process lives."""
        await wait_for_tables(session)
        table = session.table(self._table)
        async for batch in table.subscribe(self._where, keep=self._keep, after=self._token):
            if batch.is_snapshot:
                self._world.count("snapshots" if self._token is None else "resyncs")
                self._rows.clear()
            for (key,) in batch.removed.rows():
                self._rows.pop(key, None)
            self._rows.update((row[0], row) for row in batch.upserts.rows())
            self._token = batch.token
            self._history.views.append(self.view(connection.point_of(batch)))
            self._world.count("batches")
            if not self._history.is_ending:
                await asyncio.sleep(self._rng.uniform(0, 2 * self._pause_s))
