"""Rate and p99 of the use case, by the number of clients and by the share that no index serves."""

import asyncio
import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from benchmarks.paper.plan import Plan
from benchmarks.paper.statements import Statement, Statements
from benchmarks.paper.systems import SYSTEMS, Connect, Execute
from benchmarks.report import progress
from benchmarks.tickets.generate import tickets

POSTGRES_SCANS_MAX = 64
"""It skips loads with more unindexed statements at once, whose queue alone would take minutes."""

_WEIGHTS = 1_009
_CHECKSUM = Statement(f"SELECT sum(miles * (ticket_id % {_WEIGHTS})) FROM tickets", (), False, [])


class Run(NamedTuple):
    """The figures of one system under one load."""

    system: str
    rows: int
    clients: int
    unindexed_share: float
    rate: float
    p99_s: float
    cpu_s: float
    """Per statement, of all processes on the machine."""


def _machine_cpu_s() -> float:
    user, nice, system, _, _, hard, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + hard + soft) / os.sysconf("SC_CLK_TCK")


class Clients:
    """Sends statements and checks every answer. Each client waits for one statement at a time."""

    def __init__(self, rows: pa.Table) -> None:
        self._checksum = int((rows["miles"].to_numpy() * (rows["ticket_id"].to_numpy() % _WEIGHTS)).sum())

    async def run(
        self, execute: Execute, stream: Iterator[Statement], n_clients: int, seconds: float
    ) -> tuple[float, float, float]:
        """Begin statements for some time, wait for all of them, and return their rate, p99 and CPU time."""
        latencies, began, cpu_before_s = list[float](), time.perf_counter(), _machine_cpu_s()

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
        cpu_s = (_machine_cpu_s() - cpu_before_s) / len(latencies)
        if (found := (await execute(_CHECKSUM))[0][0]) != self._checksum:
            raise AssertionError(f"the checksum of the updated column is {found}, not {self._checksum}")
        return rate, float(np.percentile(latencies, 99)), cpu_s


async def _runs(
    system: str, connect: Connect, rows: pa.Table, statements: Statements, plan: Plan
) -> list[Run]:
    loads = [(each, plan.usual_share) for each in plan.clients]
    loads += [(plan.usual_clients, each) for each in plan.unindexed_shares]
    clients, runs = Clients(rows), []
    for n_clients, share in dict.fromkeys(loads):
        if system == "PostgreSQL" and n_clients * share > POSTGRES_SCANS_MAX:
            continue
        async with connect(n_clients) as execute:
            stream = statements.stream(share)
            if not runs:  # The first use of a column can build a dictionary, or read it from the disk.
                await asyncio.gather(*map(execute, statements.first_reads))
            await clients.run(execute, stream, min(n_clients, 16), plan.run_s / 4)
            figures = await clients.run(execute, stream, n_clients, plan.run_s)
        runs.append(Run(system, len(rows), n_clients, share, *figures))
        progress(str(runs[-1]))
    return runs


def measure_systems(systems: Iterable[str], n_rows: int, plan: Plan) -> list[Run]:
    """Run every load on one system after another."""
    rows, runs = tickets(n_rows), []
    statements = Statements(rows)
    for system in systems:
        progress(f"loading {system} with {n_rows:,} tickets")
        with SYSTEMS[system](rows) as connect:
            runs += asyncio.run(_runs(system, connect, rows, statements, plan))
    return runs


def measure(plan: Plan) -> list[Run]:
    """Measure crescando on the smaller table, and then all systems on the whole one."""
    usual = replace(plan, clients=(plan.usual_clients,), unindexed_shares=())
    baseline = measure_systems(["crescando"], plan.baseline_rows, usual)
    return baseline + measure_systems(SYSTEMS, plan.use_case_rows, plan)
