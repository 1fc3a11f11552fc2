"""One seed of pipelined reads, failing writes and write batches, under faults, ring changes and restarts.

It differs from the world of `transactions` only in its applications, and in always using the scan engine.
"""

import asyncio
import random
from collections.abc import Awaitable, Sequence
from typing import Any

from crescando.client.futures.pending import Pending
from crescando.errors import OperationError, RowsRejectedError
from crescando.expressions.expression import col
from crescando.testing.checks.serial import UNSEEN, Attempt, ModelStatement
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.applications import (
    PAUSE_S,
    TABLES,
    TIMEOUT_S,
    Observations,
    wait_for_tables,
)
from crescando.testing.simulation.sessions import SimulatedBackend
from crescando.testing.simulation.transactions import TransactionRun

ATOMIC_SITUATIONS = ("applied_writes", "rejected_writes", "rejected_batches", "moves")

_VERBS = ("scale", "scale", "scale", "add", "add", "set", "move", "delete", "upsert", "insert")
"""Kinds of write, weighted by repetition."""

_FACTOR = 1 << 22
"""A value overflows when it is multiplied by this for the third time."""


def run_atomic_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run one seed, under its own fault schedule or the given one."""
    return _AtomicRun(seed).verdict(faults)


class _AtomicRun(TransactionRun):
    needs_scan_engine = True

    def _writer(self, connection: SimulatedBackend, keys: Sequence[int], groups: Sequence[int]) -> Any:
        return _Pipeliner(connection, self._history, keys, groups).run()


class _Pipeliner:
    """Submits bursts of operations, and only then waits for their results."""

    def __init__(
        self, connection: SimulatedBackend, history: Observations, keys: Sequence[int], groups: Sequence[int]
    ) -> None:
        self._connection, self._history, self._keys, self._groups = connection, history, keys, groups
        self._rng = random.Random(connection.rng.random())
        self._count = connection.world.count
        self._sent: list[Pending] = []
        self._session = connection.session(lambda pending: self._sent.append(pending), TIMEOUT_S)
        self._session.locking.is_default = False  # A write that takes locks may need several messages.

    async def run(self) -> None:
        await wait_for_tables(self._session)
        while not self._history.is_ending:
            for attempt, handle in [self._submit() for _ in range(self._rng.randint(1, 8))]:
                await self._settle(attempt, handle)
            await asyncio.sleep(self._rng.expovariate(1 / PAUSE_S))

    def _statement(self, verb: str, table: str) -> ModelStatement:
        rng = self._rng
        is_by_key = verb in ("insert", "upsert", "delete") or rng.random() < 0.2
        column, equals = ("k", rng.choice(self._keys)) if is_by_key else ("g", rng.choice(self._groups))
        v = _FACTOR if verb == "scale" else rng.randrange(10_000)
        return ModelStatement(verb, table, column, equals, v, rng.choice(self._groups))

    def _submit(self) -> tuple[Attempt, Awaitable[Any]]:
        rng, session = self._rng, self._session
        form = rng.choices(("read", "write", "rows", "batch"), (2, 6, 2, 2))[0]
        attempt = Attempt(f"{form} {len(self._history.attempts)} of {self._connection.core.me}")
        attempt.applied, attempt.is_atomic, self._sent = "unknown", True, []
        self._history.attempts.append((attempt, self._connection, self._sent))
        table = TABLES[rng.random() < 0.15]
        handle: Awaitable[Any]
        if form == "read":
            statements = [self._statement("select", table)]
            handle = session.table(table).select_nowait(where=_where(statements[0]))
        elif form == "write":
            statements = [self._statement(rng.choice(_VERBS), table)]
            handle = _write(session, statements[0])
        elif form == "rows":
            verb = rng.choice(("insert", "upsert"))
            statements = [self._statement(verb, table) for _ in range(rng.randint(2, 3))]
            handle = getattr(session.table(table), verb)([(x.equals, x.v, x.g) for x in statements])
        else:
            tables = rng.choices(TABLES, (3, 1), k=rng.randint(2, 3))
            statements = [self._statement(rng.choice(_VERBS), each) for each in tables]
            batch = session.write_batch()
            for each in statements:
                _write(batch, each)
            handle = batch._submit(())
        attempt.results = [(each, UNSEEN) for each in statements]
        return attempt, handle

    async def _settle(self, attempt: Attempt, handle: Awaitable[Any]) -> None:
        statements = [each for each, _ in attempt.results]
        try:
            result = await handle
        except RowsRejectedError as error:
            attempt.applied, attempt.is_rejected = "yes", True
            self._count("rejected_batches" if attempt.name.startswith("batch") else "rejected_writes")
            if error.applied != "no":
                self._history.violations.append(f"outcome: {attempt.name} failed in part: {error}")
        except OperationError as error:
            attempt.applied = error.applied
            self._count("unknown_outcomes" if error.applied == "unknown" else "failed_transactions")
        else:
            attempt.applied, attempt.is_rejected = "yes", False
            if attempt.is_read_only:
                attempt.results = [(statements[0], sorted(result.rows()))]
                return
            self._count("applied_writes")
            counts = [each.affected for each in (result if type(result) is tuple else [result])]
            if len(counts) == len(statements):
                attempt.results = list(zip(statements, counts, strict=True))


def _where(statement: ModelStatement) -> Any:
    return col(statement.column) == statement.equals


def _write(source: Any, statement: ModelStatement) -> Any:
    verb, name, _, key, v, g = statement
    table = source.table(name)
    if verb in ("insert", "upsert"):
        return getattr(table, verb)([(key, v, g)])
    if verb == "delete":
        return table.delete(_where(statement))
    values: dict[str, Any] = {"set": v, "add": col("v") + v, "scale": col("v") * v}
    return table.update(_where(statement), {"v": values[verb]} if verb in values else {"g": g})
