"""Writes, reads and ranges by the number of nodes (RB13 §7.3 to §7.5), on one cluster that grows."""

import math
import time
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

import pyarrow as pa

from benchmarks.launched import TIMEOUT_S, Cluster
from benchmarks.paper.plan import Plan
from benchmarks.paper.workloads import LEVELS, WRITE, Tickets, Workload
from benchmarks.report import progress
from benchmarks.tickets.generate import tickets

REPLICAS = 1, 3, 5
USUAL_REPLICAS = 3

BATCH = 512
"""The operations of a call that each storage node executes, on average, in a cluster of any size."""


class Point(NamedTuple):
    """One trial. `projected` is the rate at which the `busiest` node would fill one core."""

    nodes: int
    replicas: int
    partitioning: str
    kind: str
    coverage: float | None
    measured: float
    projected: float
    busiest: str


def call_size(workload: Workload, partitioning: str, n_nodes: int, n_replicas: int) -> int:
    """Return the number of operations that gives each storage node a `BATCH`."""
    coverage = 1.0 if partitioning == "random" else workload.coverage or 0.0
    if workload.kind == WRITE:
        n_executing = min(n_replicas + coverage * n_nodes, n_nodes)
    else:
        n_executing = min(1 + coverage * n_nodes / n_replicas, math.ceil(n_nodes / n_replicas))
    return round(BATCH * n_nodes / n_executing)


def _trial(cluster: Cluster, table: Tickets, workload: Workload, seconds: float) -> tuple[float, float, str]:
    table.run(workload, 0.0)
    before, began = cluster.cpu_s(), time.perf_counter()
    n_operations = table.run(workload, seconds)
    took_s = time.perf_counter() - began
    cpu_s, busiest = max((after - before[node], node) for node, after in cluster.cpu_s().items())
    return n_operations / took_s, n_operations / cpu_s, busiest


def _workloads(plan: Plan, n_nodes: int, n_replicas: int) -> dict[str, list[Workload]]:
    """Return what runs on one layout, by partitioning."""
    if n_replicas != min(USUAL_REPLICAS, n_nodes):
        return {"hash": [Workload(WRITE)]}
    found = {"hash": list(map(Workload, (WRITE, *LEVELS))), "random": list(map(Workload, LEVELS))}
    if n_nodes == max(plan.nodes):
        found["range"] = [Workload(kind, each) for kind in (WRITE, *LEVELS) for each in plan.coverages]
    return found


def _layout(cluster: Cluster, plan: Plan, rows: pa.Table, n_nodes: int, n_replicas: int) -> Iterator[Point]:
    if cluster.store.cluster.status().replication != n_replicas:
        cluster.store.cluster.replicate(n_replicas).result(TIMEOUT_S)
    for partitioning, workloads in _workloads(plan, n_nodes, n_replicas).items():
        table = Tickets(cluster.store, rows[: plan.rows_per_node * n_nodes // n_replicas], partitioning)
        for each in workloads:
            size = call_size(each, partitioning, n_nodes, n_replicas)
            figures = _trial(cluster, table, each._replace(call_size=size), plan.trial_s)
            yield Point(n_nodes, n_replicas, partitioning, each.kind, each.coverage, *figures)
        table.verify()
    cluster.store.drop_table("tickets")


def measure(plan: Plan) -> list[Point]:
    """Run every trial, with the same number of rows on each node."""
    rows, points = tickets(plan.rows_per_node * max(plan.nodes)), []
    n_first = min(plan.nodes)
    with closing(Cluster(n_first, n_first, standbys=max(plan.nodes) - n_first)) as cluster:
        cluster.wait_until_quiet()
        control = cluster.store.cluster
        for n_nodes in plan.nodes:
            while len(control.status().ring) < n_nodes:
                control.expand().result(TIMEOUT_S)
            for n_replicas in sorted({min(each, n_nodes) for each in (*REPLICAS, n_nodes)}, reverse=True):
                for point in _layout(cluster, plan, rows, n_nodes, n_replicas):
                    progress(str(point))
                    points.append(point)
        if (status := control.status()).failed:
            raise AssertionError(f"a process failed during the run:\n{status}")
    return points
