"""Rate and latency over time, while a cluster grows, loses nodes and shrinks (RB13 §7.6 to §7.8)."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import cycle
from typing import Any, NamedTuple

import numpy as np

from benchmarks.launched import ROUTERS, TIMEOUT_S, Cluster
from benchmarks.paper.plan import Plan
from benchmarks.paper.scalability import USUAL_REPLICAS
from benchmarks.paper.workloads import WRITE, Tickets, Workload
from benchmarks.report import progress
from benchmarks.tickets.generate import tickets

KINDS = WRITE, "snapshot"
CLIENTS_PER_KIND = 64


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


def _kill(cluster: Cluster, choose: Callable[[Any], list[Any]]) -> None:
    """Kill processes, and wait until the launcher has replaced them and the cluster has healed."""
    control = cluster.store.cluster
    before = control.status()
    victims = choose(before)
    for each in victims:
        os.kill(cluster.pids[each.node], signal.SIGKILL)

    def has_healed() -> bool:
        time.sleep(0.25)
        status = control.status()
        present = [each.process for each in (*status.routers, *status.storages)]
        is_whole = len(present) == ROUTERS + len(before.storages) and not set(victims) & set(present)
        return is_whole and not (status.failed or status.changes or status.degraded)

    cluster.wait_until(has_healed, "repair")


def _script(cluster: Cluster, n_nodes: int) -> Iterator[tuple[str, Callable[[], object]]]:
    control = cluster.store.cluster

    def grow(size: int) -> None:
        control.expand(replication=min(size, USUAL_REPLICAS)).result(TIMEOUT_S)

    def shrink(size: int) -> None:
        leaving = control.status().ring[-1].process
        control.contract(leaving, replication=min(size, USUAL_REPLICAS)).result(TIMEOUT_S)

    victims: dict[str, Callable[[Any], list[Any]]] = {
        "kill a storage node": lambda status: [status.ring[0].process],
        "kill two": lambda status: [each.process for each in status.ring[1:3]],
        "kill the lead router": lambda status: [status.lead_router],
        "kill another router": lambda x: [y.process for y in x.routers if y.process != x.lead_router][:1],
    }
    yield from ((f"grow to {size}", partial(grow, size)) for size in range(2, n_nodes + 1))
    yield from ((name, partial(_kill, cluster, choose)) for name, choose in victims.items())
    yield from ((f"shrink to {size}", partial(shrink, size)) for size in range(n_nodes - 1, 0, -1))


async def _record(cluster: Cluster, table: Tickets, plan: Plan) -> Trace:
    latencies = {kind: defaultdict[int, list[float]](list) for kind in KINDS}
    events, began = list[Event](), time.perf_counter()

    def operate() -> None:
        time.sleep(plan.pause_s)
        for name, act in _script(cluster, plan.trace_nodes):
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
    with closing(Cluster(1, 1, standbys=plan.trace_nodes - 1, restarts=True)) as cluster:
        table = Tickets(cluster.store, tickets(plan.trace_rows))
        cluster.wait_until_quiet()
        trace = asyncio.run(_record(cluster, table, plan))
        table.verify()
    return trace
