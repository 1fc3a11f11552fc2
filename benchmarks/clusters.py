"""Measure each process's CPU time per statement, while a launched cluster grows to four nodes and shrinks.

One server follows the source, and 64 clients query it beside writes. They also keep running during each
change, in which no statement may fail.
"""

import argparse
import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from itertools import chain, count, islice, takewhile
from pathlib import Path
from typing import Any

import duckdb

from benchmarks.dashboards import answers, load
from benchmarks.dashboards.clients import Run, run, server_client
from benchmarks.dashboards.measure import Figures
from benchmarks.dashboards.processes import cpu_seconds, memory, reset_peak
from benchmarks.dashboards.shop import copy_tables
from benchmarks.dashboards.workload import Workload, for_peers
from benchmarks.dashboards.writes import writing
from benchmarks.follow.systems import TIMEOUT_S, Served, Source, running_source, server_in
from benchmarks.kernels import wait_for_kernels
from benchmarks.launched import wait_until_quiet
from benchmarks.mixes import whole_decks
from benchmarks.oltp import ON_DISK
from benchmarks.peers.processes import HOST, Group, free_ports
from benchmarks.report import machine, markdown, out_path, progress
from benchmarks.reuse import no_reuse_setting
from benchmarks.tenants import load as tenants
from crescando.cluster.nodes.launch.run_directory import RUN_ROOT, find_running

WORKLOADS = {"dashboards": load.workload, "tenants": tenants.workload}

STAGES = {
    "1, 1": [],
    "4, 4": ["add-node --as replica"] * 3,
    "4, 3": ["replicate 3"],
    "4, 1": ["replicate 1"],
    "1, 1 again": ["contract s4", "contract s3", "contract s2"],
}
"""The nodes and replicas of each measurement, and the commands that lead to it."""

STATEMENT_TIMEOUT_S = 120

_ENVIRONMENT = {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
_COMMAND = [sys.executable, "-m", "crescando"]


class Cluster:
    """A durable cluster that begins with one node of each role, in the folder of a group."""

    def __init__(self, group: Group) -> None:
        self.group = group
        addresses = {
            node: f"{HOST}:{port}" for node, port in zip(("r1", "s1", "u1"), free_ports(3), strict=True)
        }
        self.url = f"crescando://{addresses['r1']}"
        lines = ["[cluster]", "replication = 1", "data_dir = 'data'"]
        lines += [f"[{role}]\ncount = 1" for role in ("routers", "supers")]
        lines += ["[storages]", "count = 1", no_reuse_setting()]
        # With more busy processes than cores, a pause is no sign of a failure.
        lines += ["[supervision]", "suspicion_s = 60.0", "[addresses]"]
        lines += [f"{node} = '{address}'" for node, address in addresses.items()]
        (group.folder / "cluster.toml").write_text("\n".join(lines))
        self.command("certs init")
        group.start("launcher", [*_COMMAND, "up"], environment=_ENVIRONMENT)
        group.wait_until(lambda: "is ready" in group.log("launcher").read_text(), "cluster", TIMEOUT_S)

    def command(self, line: str) -> None:
        """Run an administrative command."""
        words = line.split() + ["--address", f"{HOST}:{free_ports(1)[0]}"] * line.startswith("add-node")
        done = subprocess.run(
            [*_COMMAND, *words],
            cwd=self.group.folder,
            env=os.environ | _ENVIRONMENT,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise AssertionError(f"crescando {line} failed: {done.stderr[-1000:]}")

    def pids(self) -> dict[str, int]:
        """Return the process of each node."""
        running = find_running(folder=self.group.folder / RUN_ROOT)
        assert running is not None
        return running.nodes


@contextmanager
def loaded(workload: Workload, options: Sequence[str]) -> Iterator[tuple[Source, Cluster, Served]]:
    """Start the source with its rows, a cluster, and a server that follows the one into the other."""
    progress(f"loading {sum(workload.tables.sizes.values()):,} rows")
    with running_source() as source, closing(Group("cluster", ON_DISK)) as group:
        with duckdb.connect() as link:
            workload.tables.generate(link)
            copy_tables(link, source.link, workload.columns)
        for index in workload.indexes:  # The follower chooses partition keys by them.
            source.link.execute(f"CREATE INDEX ON {index}")
        source.link.execute("VACUUM ANALYZE")
        cluster = Cluster(group)
        with server_in(group, "server", ["crescando_postgres", *options], source, cluster.url) as server:
            server.catch_up(source)
            yield source, cluster, server


class Stages:
    """Takes a cluster through the `STAGES`."""

    def __init__(self, workload: Workload, source: Source, cluster: Cluster, server: Served) -> None:
        self._workload, self._source, self._cluster, self._server = workload, source, cluster, server
        self._seeds = count(1)

    def _run(self, statements: Any, n_clients: int) -> Run:
        found = run(partial(server_client, self._server.url, STATEMENT_TIMEOUT_S), statements, n_clients)
        if failed := [each for each in found.executions if each.has_failed]:
            raise AssertionError(f"{len(failed)} statements failed, such as: {failed[0]}")
        return found

    def change(self, commands: Sequence[str], n_clients: int) -> int:
        """Run commands under load, and return the number of statements meanwhile."""
        has_ended = threading.Event()
        statements = chain.from_iterable(self._workload.decks(next(self._seeds)))
        with writing(self._workload.tables, self._source, self._server), ThreadPoolExecutor(1) as pool:
            clients = pool.submit(
                self._run, takewhile(lambda _: not has_ended.is_set(), statements), n_clients
            )
            try:
                for each in commands:
                    progress(each)
                    self._cluster.command(each)
            finally:
                has_ended.set()
            return len(clients.result().executions)

    def compare(self) -> int:
        """Compare a deck and the checksums with the source; return the number of statements."""
        self._server.catch_up(self._source)
        for query in self._workload.checksums:
            self._server.verify(self._source, query)
        deck = list(chain.from_iterable(islice(self._workload.decks(0), 1)))
        expected = run(partial(server_client, self._source.url, STATEMENT_TIMEOUT_S), map(for_peers, deck), 2)
        return answers.compare("crescando", self._run(deck, 8), expected)

    def measure(self, seconds: float, n_clients: int) -> Figures:
        """Return the rate, and the milliseconds of CPU time that each process takes per statement."""
        pids = {"server": self._server.pid, **self._cluster.pids()}
        decks, n_statements = self._workload.decks(next(self._seeds)), 5 * len(self._workload.deck)
        wait_until_quiet(self._cluster.group, pids.values())  # A move is followed by checkpoints.
        self._run(whole_decks(decks, seconds / 3, n_statements), n_clients)
        reset_peak(self._server.pid)
        with writing(self._workload.tables, self._source, self._server) as lag:
            before = {name: cpu_seconds(pid) for name, pid in pids.items()}
            found = self._run(whole_decks(decks, seconds, n_statements), n_clients)
            spent = {name: cpu_seconds(pid) - before[name] for name, pid in pids.items()}
        cpu_ms = {name: 1e3 * each / len(found.executions) for name, each in spent.items()}
        return {**found.figures(), **lag, **memory(self._server.pid), "cpu_ms": cpu_ms}


def table(stages: dict[str, Figures]) -> str:
    """Return the figures as Markdown, with ratios to the first stage."""

    def costs(figures: Figures) -> tuple[float, float]:
        cpu_ms = figures["cpu_ms"]
        return sum(cpu_ms.values()), max(y for x, y in cpu_ms.items() if x[0] == "s" and x != "server")

    bases, rows = costs(next(iter(stages.values()))), []
    for name, figures in stages.items():
        times = [f"{x:.1f} ({x / base:.2f}x)" for x, base in zip(costs(figures), bases, strict=True)]
        server = f"{figures['cpu_ms']['server']:.1f}", f"{figures['peak_mb']:.0f}"
        rows.append([name, f"{figures['rate']:.0f}", *times, *server, f"{figures['lag_p99_s']:.1f}"])
    titles = "All processes, ms", "Busiest storage, ms", "Server, ms", "Server's peak, MiB", "Lag p99, s"
    return markdown(["Nodes, replicas", "Per second", *titles], rows)


def main(arguments: Sequence[str] | None = None) -> dict[str, Figures]:
    """Run the benchmark, and print and return its results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.clusters", description=__doc__)
    parser.add_argument("workload", nargs="?", choices=WORKLOADS, default="dashboards")
    parser.add_argument("--scale", type=float, default=1.0, help="the size of the tables")
    parser.add_argument("--seconds", type=float, default=15.0, help="how long a run begins new decks")
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--stages", type=int, help="end after this many layouts")
    parser.add_argument("--partition-by", help="passed to the follower")
    parser.add_argument("--out", type=Path, help="write the JSON object to this file")
    options = parser.parse_args(arguments)
    wait_for_kernels()
    workload, results = WORKLOADS[options.workload](options.scale), {}
    with loaded(workload, [f"--partition-by={options.partition_by}"] * bool(options.partition_by)) as systems:
        stages = Stages(workload, *systems)
        for name, commands in islice(STAGES.items(), options.stages):
            figures = {"during_change": stages.change(commands, options.clients) if commands else 0}
            figures["compared"] = stages.compare()
            results[name] = figures | stages.measure(options.seconds, options.clients)
            progress(f"{name}: {json.dumps(results[name])}")
    path = out_path(options.out, f"clusters-{options.workload}.json")
    path.write_text(json.dumps({"machine": machine(), "stages": results}, indent=1))
    print(table(results))
    return results


if __name__ == "__main__":
    main()
