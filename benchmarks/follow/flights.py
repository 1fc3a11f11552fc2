"""The first copy of the flights, and the statements of `benchmarks.shared` while the flights are updated."""

import subprocess
import time
from collections.abc import Sequence
from contextlib import closing
from itertools import islice
from tempfile import TemporaryDirectory
from typing import Any

from benchmarks.follow.systems import Pgbench, Served, Source, running_source, serving
from benchmarks.follow.transactions import RATE
from benchmarks.report import progress
from benchmarks.shared.pgbench import inline
from benchmarks.shared.postgres import best_pgbench_rate, load
from benchmarks.shared.server import served_rate, verify_served
from benchmarks.shared.workloads import JOINS, Dataset

_CHECKSUM = "SELECT count(*), count(tailnum), sum(id::bigint * sched_dep_time), sum(distance) FROM flights"
_VERIFIED = 3
"""The statements of each kind whose results are compared."""


def _copy_s(source: Source, data: Dataset) -> float:
    """Return the time that psql takes to load the tables from files into a new server."""

    def psql(url: str, command: str) -> None:
        subprocess.run(["psql", "-Xq", "-c", command, url], cwd=folder, check=True)

    with TemporaryDirectory() as folder:
        for name, _, _ in data.definitions():
            psql(source.url, f"\\copy {name} TO {name}")
        with serving() as server:
            began = time.perf_counter()
            for name, columns, rows in data.definitions():
                server.link.execute(f"CREATE TABLE {name} ({columns}, PRIMARY KEY ({rows.column_names[0]}))")
                psql(server.url, f"\\copy {name} FROM {name}")
            took = time.perf_counter() - began
            server.verify(source, _CHECKSUM)
    return took


def _updating(source: Source, data: Dataset) -> closing[Pgbench]:
    update = "UPDATE flights SET sched_dep_time = sched_dep_time + 1 WHERE id = :id"
    script = f"\\set id random(0, {len(data.large) - 1})\n{update};\n"
    return closing(Pgbench(source, "-c4", f"-R{RATE}", "-T3600", script=script))


def _follower_rate(follower: Served, data: Dataset, kind: str, clients: int, seconds: float) -> float:
    clients = min(clients, 64) if kind in JOINS else clients
    estimate = served_rate(follower.url, data, kind, min(clients, 64), 0)
    return served_rate(follower.url, data, kind, clients, estimate * seconds)


def _verify(source: Source, follower: Served, data: Dataset, kinds: Sequence[str]) -> None:
    follower.catch_up(source)
    follower.verify(source, _CHECKSUM)
    for kind in kinds:
        calls = islice(data.calls(kind), _VERIFIED)
        verify_served(follower.url, kind, [(x, source.link.execute(inline(x)).fetchall()) for x in calls])


def measure(data: Dataset, kinds: Sequence[str], clients: int, seconds: float) -> dict[str, Any]:
    """Return the rates of the copies, of each kind on both systems, and of the concurrent updates."""
    n_rows = len(data.large) + len(data.small)
    found: dict[str, Any] = {"rows": n_rows, "follower": {}, "source": {}, "behind_s": 0.0}
    with running_source() as source:
        progress("flights: loading")
        load(source.link, data, is_logged=True)
        source.link.execute("CHECKPOINT")
        progress("flights: COPY")
        found["copy"] = n_rows / _copy_s(source, data)
        progress("flights: first copy")
        with serving(source) as follower:
            follower.catch_up(source)
            found["first_copy"] = n_rows / (time.perf_counter() - follower.opened_at)
            with _updating(source, data) as writer:
                for kind in kinds:
                    progress(f"flights: {kind}, follower")
                    found["follower"][kind] = _follower_rate(follower, data, kind, clients, 2 * seconds)
                    found["behind_s"] = max(found["behind_s"], follower.catch_up(source))
                writer.stop()
                found["follower_updates"] = writer.rate()
            _verify(source, follower, data, kinds)
        # The source gets the machine to itself, and a visibility map that allows index-only scans.
        source.link.execute("VACUUM flights")
        with _updating(source, data) as writer:
            for kind in kinds:
                progress(f"flights: {kind}, source")
                found["source"][kind] = best_pgbench_rate(source.server, data, kind, seconds)[0]
            writer.stop()
            found["source_updates"] = writer.rate()
    return found
