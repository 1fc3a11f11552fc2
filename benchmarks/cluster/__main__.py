"""The scale-out experiment of the Rubberband paper, as CPU time per operation by role.

The method is described in docs/distributed-benchmarks.md.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from statistics import fmean, median

from benchmarks.cluster.nodes import Cluster
from benchmarks.cluster.workloads import WORKLOADS, Tickets, Workload
from benchmarks.report import markdown, progress
from crescando.runtime.interpreter import tune_interpreter

REPLICATION = 3
CLIENT = "client"
HEADER = (
    "Operation",
    "Storage processes",
    "Leader (µs)",
    "Other routers (µs)",
    "Storage, mean (µs)",
    "Storage, busiest (µs)",
    "Client (µs)",
    "Measured per second",
    "Projected ceiling per second",
    "Limited by",
)


@dataclass(frozen=True)
class Plan:
    """The size of a run."""

    rows_per_process: int = 50_000
    trials: int = 3
    seconds: float = 1.0


QUICK = Plan(rows_per_process=5_000, trials=1, seconds=0.2)


def trial(
    cluster: Cluster, table: Tickets, workload: Workload, plan: Plan, idle: Mapping[str, float]
) -> tuple[float, dict[str, float]]:
    """Return the rate of one run, and each process's CPU seconds per operation, net of its idle use."""
    before, began = cluster.cpu_s() | {CLIENT: time.process_time()}, time.perf_counter()
    operations = table.run(workload, plan.seconds)
    after, took = cluster.cpu_s() | {CLIENT: time.process_time()}, time.perf_counter() - began
    costs = {name: max(0.0, after[name] - before[name] - idle[name] * took) / operations for name in after}
    return operations / took, costs


def summarize(rate: float, costs: Mapping[str, float], idle: Mapping[str, float], leader: str) -> list[str]:
    """Return the cells of one result: costs by role, the rate, and the ceiling with one core per server."""
    storages = [cost for node, cost in costs.items() if node.startswith("s")]
    followers = [cost for node, cost in costs.items() if node.startswith("r") and node != leader]
    by_role = (costs[leader], fmean(followers), fmean(storages), max(storages), costs[CLIENT])
    servers = {node: cost for node, cost in costs.items() if node != CLIENT}
    high, node = min(((1 - idle[node]) / cost, node) for node, cost in servers.items() if cost)
    # Traffic replaces some heartbeats, so subtracting all idle use understates the cost.
    low = min(1 / (cost + idle[node] / rate) for node, cost in servers.items() if cost)
    role = "leader" if node == leader else {"r": "other router", "s": "storage", "u": "supervisor"}[node[0]]
    return [
        *(f"{1e6 * cost:.1f}" for cost in by_role),
        _rounded(rate),
        f"{_rounded(low)}–{_rounded(high)}",
        role,
    ]


def _rounded(rate: float) -> str:
    return f"{float(f'{rate:.2g}'):,.0f}"


def measure(storages: int, plan: Plan, clusters: list[list[str]]) -> Iterator[list[str]]:
    """Start a cluster, yield one table row per workload, and add its size and footprint to `clusters`."""
    began = time.perf_counter()
    with closing(Cluster(storages, REPLICATION)) as cluster:
        ready_s = time.perf_counter() - began
        progress(f"{storages} storage processes are ready")
        empty = cluster.idle_cores(plan.seconds)
        table = Tickets(cluster.store, plan.rows_per_process * storages // REPLICATION)
        progress(f"loaded {table.rows:,} rows")
        leader = cluster.store.cluster.status().lead_router
        client_s, began = time.process_time(), time.perf_counter()
        # Either period can include the end of background work, which is not idle use.
        idle = {node: min(each, empty[node]) for node, each in cluster.idle_cores(2 * plan.seconds).items()}
        idle_total = sum(idle.values())
        idle[CLIENT] = (time.process_time() - client_s) / (time.perf_counter() - began)
        for name, workload in WORKLOADS.items():
            table.run(workload, plan.seconds / 4)
            rates, costs = zip(
                *(trial(cluster, table, workload, plan, idle) for _ in range(plan.trials)), strict=True
            )
            medians = {process: median(each[process] for each in costs) for process in idle}
            row = [name, str(storages), *summarize(median(rates), medians, idle, leader.node)]
            progress(" | ".join(row))
            yield row
        table.verify()
        status = cluster.store.cluster.status()
        if status.failed or status.lead_router != leader:
            raise AssertionError(f"a process failed or the leader changed during the run:\n{status}")
        memory = f"{cluster.memory_bytes() / 1e9:.1f}"
        clusters.append(
            [
                str(storages),
                f"{table.rows:,}",
                f"{ready_s:.0f}",
                memory,
                f"{idle_total:.2f}",
                f"{idle[leader.node]:.3f}",
            ]
        )


def main() -> None:
    """Run the benchmark and print its tables."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="use few rows and one short trial")
    parser.add_argument("--storages", type=int, nargs="+", default=[3, 12, 32], help="the cluster sizes")
    options = parser.parse_args()
    if min(options.storages) < REPLICATION:
        parser.error(f"--storages must be at least {REPLICATION}, the number of replicas")
    tune_interpreter()
    rows: list[list[str]] = []
    clusters: list[list[str]] = []
    for storages in options.storages:
        rows += measure(storages, QUICK if options.quick else Plan(), clusters)
    print(markdown(HEADER, sorted(rows, key=lambda row: list(WORKLOADS).index(row[0]))), end="\n\n")
    print(
        markdown(
            (
                "Storage processes",
                "Rows",
                "Start (s)",
                "Memory (GB)",
                "Idle, all (cores)",
                "Idle, leader (cores)",
            ),
            clusters,
        )
    )


if __name__ == "__main__":
    main()
