"""The CPU time and the traffic of TPC-H's queries on four partitions, against the same store on one node.

The nodes share the machine's cores, so elapsed time would not show the cost. The traffic is that of the
loopback interface, so nothing else may use it.
"""

import argparse
import time
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import geometric_mean
from typing import Any, NamedTuple

import duckdb

from benchmarks.joins import tpch
from benchmarks.joins.__main__ import check
from benchmarks.joins.data import Schema, generate
from benchmarks.kernels import wait_for_kernels
from benchmarks.launched import Cluster
from benchmarks.report import markdown, out_path, progress, save

NODES = 4

LARGE_TABLES = "orders", "lineitem"
"""The others become reference tables in the second layout."""

WRITTEN_TABLES = {"lineitem": "l", "orders": "o", "customer": "c", "part": "p", "partsupp": "ps"}
"""A row of each changes before every query, so that no cached copy serves it. The values are prefixes."""


class Cost(NamedTuple):
    """The CPU time of the client and all nodes, and the bytes that they have sent."""

    cpu_s: float
    n_bytes: int


def _totals(cluster: Cluster) -> Cost:
    n_bytes = int(Path("/sys/class/net/lo/statistics/tx_bytes").read_text())
    return Cost(time.process_time() + sum(cluster.cpu_s().values()), n_bytes)


def measure(cluster: Cluster, schema: Schema, link: Any, scale: float) -> dict[str, Cost]:
    """Return the cost of the second execution of each query, and compare its rows with DuckDB's."""
    cluster.wait_until_quiet()
    found = {}
    for name, query in tpch.QUERIES.items():
        for seed in 1, 2:
            for table, prefix in WRITTEN_TABLES.items():
                key = schema.keys[table][0]
                cluster.store.sql(f"UPDATE {table} SET {prefix}_comment = {prefix}_comment WHERE {key} = 1")
            sql, before = query(Random(seed), scale), _totals(cluster)
            rows = cluster.store.sql(sql).rows()
            after = _totals(cluster)
        check(sql, rows, link.execute(sql).fetchall())
        found[name] = Cost(after.cpu_s - before.cpu_s, after.n_bytes - before.n_bytes)
    return found


def compare(folder: Path, scale: float) -> dict[str, dict[str, float]]:
    """Return the figures of each layout. Ratios are of the CPU time on one node to that in the layout."""
    schema, costs = generate(folder, scale)["tpch"], {}
    with duckdb.connect() as link:
        link.execute("SET enable_progress_bar = false")
        schema.load_duckdb(link)
        for name, n_nodes in ("one", 1), ("default", NODES):
            progress(f"{n_nodes} storage nodes")
            with closing(Cluster(n_nodes, 1)) as cluster:
                schema.load(cluster.store, link)
                costs[name] = measure(cluster, schema, link, scale)
                if n_nodes > 1:
                    for table in sorted(schema.keys.keys() - LARGE_TABLES):
                        cluster.store.sql(f"ALTER TABLE {table} SET (placement = reference)")
                    costs["reference"] = measure(cluster, schema, link, scale)
    found = {}
    for name, layout in costs.items():
        ratios = [costs["one"][query].cpu_s / cost.cpu_s for query, cost in layout.items()]
        found[name] = {
            "cpu_s": sum(each.cpu_s for each in layout.values()),
            "mean": geometric_mean(ratios),
            "worst": min(ratios),
            "sent_mb": sum(each.n_bytes for each in layout.values()) / 1e6,
        }
    return found


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.partitions", description=__doc__)
    parser.add_argument("--scale", type=float, default=1.0, help="TPC-H's scale factor")
    parser.add_argument("--out", type=Path, help="the JSON file; the data is kept beside it")
    options = parser.parse_args()
    wait_for_kernels()
    found = compare(out_path(options.out, "partitions.json").parent, options.scale)
    rows = [[name, *(f"{each:.3g}" for each in figures.values())] for name, figures in found.items()]
    print(markdown(["Layout", *found["one"]], rows))
    save(options.out, "partitions.json", found)


if __name__ == "__main__":
    main()
