"""Rate and p99 of the use case, by the number of clients and by the share that no index serves."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from benchmarks.paper.plan import Plan
from benchmarks.paper.statements import Statement, Statements
from benchmarks.paper.systems import SYSTEMS, Connect, Execute
from benchmarks.report import progress
from benchmarks.tickets.generate import tickets

_WEIGHTS = 1_009
_CHECKSUM = Statement(f"SELECT sum(miles * (ticket_id % {_WEIGHTS})) FROM tickets", (), False, [])


class Run(NamedTuple):
    """The figures of one system under one load."""

    system: str
    clients: int
    unindexed_share: float
    rate: float
    p99_s: float


class Clients:
    """Sends statements and checks every answer. Each client waits for one statement at a time."""

    def __init__(self, rows: pa.Table) -> None:
        self._checksum = int((rows["miles"].to_numpy() * (rows["ticket_id"].to_numpy() % _WEIGHTS)).sum())

    async def run(
        self, execute: Execute, stream: Iterator[Statement], n_clients: int, seconds: float
    ) -> tuple[float, float]:
        """Begin statements for some time, wait for all of them, and return their rate and p99."""
        latencies, began = list[float](), time.perf_counter()

        async def client() -> None:
            while (sent := time.perf_counter()) < began + seconds:
                result = await execute(statement := next(stream))
                latencies.append(time.perf_counter() - sent)
                if statement.is_update:
                    is_right = result == len(statement.ids)
                    self._checksum += sum(each % _WEIGHTS for each in statement.ids)
                else:
                    is_right = sorted([row[0] for row in result]) == statement.ids
                if not is_right:
                    raise AssertionError(f"{statement} returned {result!r:.300}")

        await asyncio.gather(*(client() for _ in range(n_clients)))
        rate = len(latencies) / (time.perf_counter() - began)
        if (found := (await execute(_CHECKSUM))[0][0]) != self._checksum:
            raise AssertionError(f"the checksum of the updated column is {found}, not {self._checksum}")
        return rate, float(np.percentile(latencies, 99))


async def _runs(system: str, connect: Connect, rows: pa.Table, plan: Plan) -> list[Run]:
    loads = [(each, plan.usual_share) for each in plan.clients]
    loads += [(plan.usual_clients, each) for each in plan.unindexed_shares]
    statements, clients, runs = Statements(rows), Clients(rows), []
    for n_clients, share in dict.fromkeys(loads):
        async with connect(n_clients) as execute:
            stream = statements.stream(share)
            await clients.run(execute, stream, min(n_clients, 16), plan.run_s / 6)
            figures = await clients.run(execute, stream, n_clients, plan.run_s)
        runs.append(Run(system, n_clients, share, *figures))
        progress(str(runs[-1]))
    return runs


def measure(plan: Plan) -> list[Run]:
    """Run every load on one system, and then on the other."""
    rows, runs = tickets(plan.use_case_rows), []
    for system, start in SYSTEMS.items():
        progress(f"loading {system}")
        with start(rows) as connect:
            runs += asyncio.run(_runs(system, connect, rows, plan))
    return runs
