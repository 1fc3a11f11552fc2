"""Load, open, refill and restart a large table, against DuckDB and PostgreSQL with two standbys."""

import argparse
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import duckdb

import crescando
from benchmarks import flights
from benchmarks.kernels import wait_for_kernels
from benchmarks.launched import Cluster
from benchmarks.oltp import ON_DISK
from benchmarks.peers.databases.postgres_server import BULK_SETTINGS, PostgresServer
from benchmarks.peers.processes import free_ports
from benchmarks.report import markdown, progress, save

QUERIES_IN_A_NEW_PROCESS = {
    "crescando": "import crescando\nwith crescando.open(path) as store: print(*store.sql(sql).rows()[0])",
    "peer": "import duckdb\nwith duckdb.connect(path) as link: print(*link.execute(sql).fetchone())",
}


class Trial:
    """The file, and the seconds of each operation in crescando and in its peer."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.seconds: dict[str, dict[str, float]] = {}
        with duckdb.connect() as link:
            link.read_parquet(str(file)).create_view("flights")
            (self._checksum,) = link.execute(flights.CHECKSUM).fetchall()

    @contextmanager
    def timing(self, operation: str, system: str) -> Iterator[None]:
        """Record the duration of a block."""
        began = time.perf_counter()
        yield
        self.seconds.setdefault(operation, {})[system] = took_s = time.perf_counter() - began
        progress(f"{operation}, {system}: {took_s:.1f} s")

    def check(self, row: Sequence[Any]) -> None:
        """Raise an error unless a result of `flights.CHECKSUM` is that of the file."""
        if tuple(map(int, row)) != self._checksum:
            raise AssertionError(f"the checksum of the flights is {row}, not {self._checksum}")


def embedded(trial: Trial) -> None:
    """Load a directory and a DuckDB file, and query each from a new process."""
    wait_for_kernels()
    with TemporaryDirectory() as folder:
        with trial.timing("load", "crescando"), crescando.open(f"{folder}/crescando") as store:
            store.sql(flights.create_table(trial.file))
            crescando.load_file(store, trial.file, "flights")
        with trial.timing("load", "peer"), duckdb.connect(f"{folder}/peer") as link:
            flights.load_duckdb(link, trial.file)
        for system, code in QUERIES_IN_A_NEW_PROCESS.items():
            program = f"import sys\npath, sql = sys.argv[1:]\n{code}"
            command = [sys.executable, "-c", program, f"{folder}/{system}", flights.CHECKSUM]
            with trial.timing("open", system):
                output = subprocess.check_output(command)
            trial.check(output.split())


@contextmanager
def _three_replicas(trial: Trial) -> Iterator[Cluster]:
    """Yield a cluster with an empty table, and check its rows afterwards."""
    with closing(Cluster(3, 3, restarts=True, is_durable=True)) as cluster:
        cluster.store.sql(flights.create_table(trial.file))
        cluster.wait_until_quiet()
        yield cluster
        trial.check(cluster.store.sql(flights.CHECKSUM).rows()[0])


@contextmanager
def _two_standbys(trial: Trial) -> Iterator[PostgresServer]:
    """Yield a primary whose commits wait for two standbys, and check its rows afterwards."""
    port, *others = free_ports(3)
    with closing(PostgresServer(ON_DISK, port=port, settings=BULK_SETTINGS)) as server:
        for each in others:
            server.add_standby(each)
        with server.connect() as link:
            link.execute("ALTER SYSTEM SET synchronous_standby_names = 'ANY 2 (*)'")
            link.execute("SELECT pg_reload_conf()")
        yield server
        with server.connect() as link:
            trial.check(link.execute(flights.CHECKSUM).fetchone())


def replicated(trial: Trial) -> None:
    """Load three replicas, replace one that has lost its disk, and start again after a crash."""
    with _three_replicas(trial) as cluster:
        with trial.timing("replicas", "crescando"):
            crescando.load_file(cluster.store, trial.file, "flights")
        cluster.wait_until_quiet()
        with trial.timing("refill", "crescando"):
            cluster.kill([cluster.store.cluster.status().ring[0].process], loses_files=True)
        cluster.wait_until_quiet()
        cluster.crash()
        with trial.timing("restart", "crescando"):
            cluster.launch()
    with _two_standbys(trial) as server:
        with server.connect() as link:
            with trial.timing("replicas", "peer"):
                flights.load_postgres(link, trial.file)
            link.execute("CHECKPOINT")
        server.remove_standby()
        with trial.timing("refill", "peer"):
            server.add_standby(*free_ports(1))
        for _ in range(2):
            server.remove_standby()
        server.kill()
        with trial.timing("restart", "peer"):
            server.restart()


def spark(trial: Trial) -> None:
    """Load three replicas from Spark. PostgreSQL receives ``COPY`` from the tasks."""
    from benchmarks.spark.postgres_side import copy_frame
    from benchmarks.spark.session import spark_session

    with spark_session("bench-loading") as session:
        frame = session.read.parquet(str(trial.file))
        with _three_replicas(trial) as cluster, trial.timing("spark", "crescando"):
            target = {"url": cluster.url, "tls": str(cluster.certificate), "table": "flights"}
            frame.write.format("crescando").options(**target).mode("append").save()
        with _two_standbys(trial) as server, server.connect() as link:
            link.execute(flights.create_table(trial.file, has_key=False))
            with trial.timing("spark", "peer"):
                copy_frame(frame, server.conninfo, "flights")
                link.execute("ALTER TABLE flights ADD PRIMARY KEY (id)")


PARTS = {"embedded": embedded, "replicated": replicated, "spark": spark}


def main(arguments: Sequence[str] | None = None) -> dict[str, dict[str, float]]:
    """Run the benchmark, and print, save and return its results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.loading", description=__doc__)
    parser.add_argument("--rows", type=int, default=flights.ROWS)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--out", type=Path, help="write the JSON object to this file")
    options = parser.parse_args(arguments)
    with TemporaryDirectory() as folder:
        flights.write_file(file := Path(folder, "flights.parquet"), options.rows)
        trial = Trial(file)
        for name in options.only:
            PARTS[name](trial)
    results = {
        name: each | {"ratio": each["peer"] / each["crescando"]} for name, each in trial.seconds.items()
    }
    rows = [[name, *(f"{figure:.3g}" for figure in each.values())] for name, each in results.items()]
    print(markdown(["Operation", "crescando, s", "Peer, s", "Ratio"], rows))
    save(options.out, "loading.json", results)
    return results


if __name__ == "__main__":
    main()
