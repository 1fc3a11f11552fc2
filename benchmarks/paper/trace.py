"""Rate and latency over time, while a cluster grows, suffers failures and shrinks (RB13 §7.6 to §7.8)."""

import asyncio
import os
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import cycle
from typing import Any, NamedTuple

import numpy as np

from benchmarks.launched import TIMEOUT_S, Cluster
from benchmarks.paper.plan import Plan
from benchmarks.paper.scalability import USUAL_REPLICAS
from benchmarks.paper.workloads import WRITE, Tickets, Workload
from benchmarks.report import progress
from benchmarks.tickets.generate import tickets
from crescando.cluster.administration.status import ClusterStatus
from crescando.types import ProcessId

KINDS = WRITE, "snapshot"
CLIENTS_PER_KIND = 64

SETTINGS = "[storage]\nmemory_bytes = 4_000_000_000\n"
"""By default, the nodes would divide the machine's memory equally, but the first must hold all rows."""


class Event(NamedTuple):
    """A change or a failure, until the cluster is healthy, and the longest operation of each kind in it."""

    name: str
    began_s: float
    ended_s: float
    longest_s: dict[str, float]


class Trace(NamedTuple):
    """By kind, the operations that have ended in each second, and their p99 if there were any."""

    rates: dict[str, list[int]]
    p99_s: dict[str, list[float | None]]
    events: list[Event]


def _slow_down(cluster: Cluster, seconds: float) -> None:
    """Let a storage node and a router run a tenth of the time, as on an overloaded host."""
    status = cluster.store.cluster.status()
    pids = [cluster.pids[each.node] for each in (status.ring[0].process, _other_router(status))]
    for _ in range(round(2 * seconds)):
        for number, duration_s in (signal.SIGSTOP, 0.45), (signal.SIGCONT, 0.05):
            for pid in pids:
                with suppress(ProcessLookupError):  # An expelled node can exit.
                    os.kill(pid, number)
            time.sleep(duration_s)
    cluster.wait_until_healthy()


def _other_router(status: ClusterStatus) -> ProcessId:
    return next(each.process for each in status.routers if each.process != status.lead_router)


def _script(cluster: Cluster, plan: Plan) -> Iterator[tuple[str, Callable[[], object]]]:
    control, n_nodes = cluster.store.cluster, plan.trace_nodes

    def grow(size: int) -> None:
        control.expand(replication=min(size, USUAL_REPLICAS)).result(TIMEOUT_S)

    def shrink(size: int) -> None:
        leaving = control.status().ring[-1].process
        control.contract(leaving, replication=min(size, USUAL_REPLICAS)).result(TIMEOUT_S)

    def members() -> list[ProcessId]:
        return [each.process for each in control.status().ring]

    yield from ((f"grow to {size}", partial(grow, size)) for size in range(2, n_nodes + 1))
    yield "crash and restart a node", lambda: cluster.kill(members()[:1])
    yield "lose two with their disks", lambda: cluster.kill(members()[1:3], loses_files=True)
    yield "slow a host down", partial(_slow_down, cluster, plan.slow_s)
    yield "kill the lead router", lambda: cluster.kill([control.status().lead_router])
    yield "kill another router", lambda: cluster.kill([_other_router(control.status())])
    yield from ((f"shrink to {size}", partial(shrink, size)) for size in range(n_nodes - 1, 0, -1))


async def _record(cluster: Cluster, table: Tickets, plan: Plan) -> Trace:
    latencies = {kind: defaultdict[int, list[float]](list) for kind in KINDS}
    events, began = list[Event](), time.perf_counter()

    def operate() -> None:
        time.sleep(plan.pause_s)
        for name, act in _script(cluster, plan):
            progress(name)
            began_s = time.perf_counter() - began
            act()
            events.append(Event(name, began_s, time.perf_counter() - began, {}))
            time.sleep(plan.pause_s)

    async def client(kind: str, statement: Any, cases: Iterator[tuple[Any, int]]) -> None:
        while not operator.done():
            (parameters, expected), sent = next(cases), time.perf_counter()
            table.check(kind, await statement.many([parameters])[0], expected)
            now = time.perf_counter()
            latencies[kind][int(now - began)].append(now - sent)

    operator, clients = asyncio.create_task(asyncio.to_thread(operate)), []
    # A session's reads follow its writes, so each kind has a connection of its own.
    with cluster.connect() as writing, cluster.connect() as reading:
        for kind, store in zip(KINDS, (writing, reading), strict=True):
            statement, cases = table.prepare(Workload(kind), store)
            stream = cycle(cases)
            clients += [client(kind, statement, stream) for _ in range(CLIENTS_PER_KIND)]
        await asyncio.gather(operator, *clients)
    seconds, trace = range(int(time.perf_counter() - began)), Trace({}, {}, events)
    for kind, found in latencies.items():
        trace.rates[kind] = [len(found[each]) for each in seconds]
        trace.p99_s[kind] = [float(np.percentile(found[x], 99)) if found[x] else None for x in seconds]
        for event in events:
            during = range(int(event.began_s), int(event.ended_s) + 2)
            event.longest_s[kind] = max(max(found[each], default=0) for each in during)
    return trace


def measure(plan: Plan) -> Trace:
    """Run the script under load. Any failed operation or lost write ends the benchmark."""
    cluster = Cluster(1, 1, standbys=plan.trace_nodes - 1, restarts=True, is_durable=True, more_toml=SETTINGS)
    with closing(cluster):
        table = Tickets(cluster.store, tickets(plan.trace_rows))
        cluster.wait_until_quiet()
        trace = asyncio.run(_record(cluster, table, plan))
        table.verify()
    return trace
