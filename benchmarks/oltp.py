"""Short transactions from unchanged pgbench and sysbench, against PostgreSQL.

Both servers are processes of their own, durable, on loopback and with default settings. All files are in the
temporary directory; set TMPDIR to measure another disk.
"""

import argparse
import os
import re
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import psycopg

from benchmarks.kernels import wait_for_kernels
from benchmarks.peers.databases.postgres_server import PostgresServer, program_folder
from benchmarks.peers.processes import HOST, Group, free_ports
from benchmarks.report import markdown, progress, save
from benchmarks.reuse import no_reuse_flag

ON_DISK = 1 << 60
"""A size that no memory file system has."""

PASSWORD = "benchmark"

PGBENCH = {"select-only": (1, 8, 64), "simple-update": (1, 64), "tpcb-like": (1, 8, 64)}
"""The numbers of clients for each built-in script."""
SYSBENCH = ("oltp_read_only", "oltp_read_write", "oltp_insert")
SYSBENCH_THREADS = 16


class Size(NamedTuple):
    """pgbench's scale, sysbench's rows, and the seconds of one run."""

    scale: int = 10
    n_rows: int = 100_000
    seconds: int = 5


class Server(NamedTuple):
    """How clients reach a server. `pid` is that of crescando's main process."""

    port: int
    user: str
    database: str
    pid: int = 0

    @property
    def url(self) -> str:
        """The connection string of libpq."""
        return f"postgresql://{self.user}:{PASSWORD}@{HOST}:{self.port}/{self.database}"

    def answers(self) -> bool:
        """Return whether it accepts a connection."""
        try:
            psycopg.connect(self.url).close()
        except psycopg.OperationalError:
            return False
        return True


@contextmanager
def crescando_server(*arguments: str) -> Iterator[Server]:
    """Run the PostgreSQL plug-in on an empty directory."""
    server = Server(free_ports(1)[0], "crescando", "crescando")
    with closing(Group("crescando", ON_DISK)) as group:
        options = "--db", str(group.folder / "db"), "--listen", f"{HOST}:{server.port}"
        command = [sys.executable, "-m", "crescando_postgres", no_reuse_flag(), *options, *arguments]
        process = group.start("server", command, environment={"CRESCANDO_PASSWORD": PASSWORD})
        group.wait_until(server.answers, "answer of the server", 120)
        yield server._replace(pid=process.pid)


@contextmanager
def postgres_server() -> Iterator[Server]:
    """Run PostgreSQL on an empty directory."""
    (port,) = free_ports(1)
    with closing(PostgresServer(ON_DISK, port=port, settings={})):
        yield Server(port, "bench", "postgres")


def _run(*command: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=300, check=False)
    if done.returncode:
        raise RuntimeError(f"{command[0]} failed: {done.stderr[-1000:]}{done.stdout[-1000:]}")
    return done.stdout


def _number(pattern: str, output: str) -> float:
    found = re.search(pattern, output)
    assert found is not None, output
    return float(found[1])


def pgbench(server: Server, *options: object) -> str:
    """Run pgbench against a server, and return its output."""
    return _run(Path(program_folder() or "", "pgbench"), *options, server.url)


def _sysbench(server: Server, size: Size, *options: object) -> str:
    login = {
        "host": HOST,
        "port": server.port,
        "user": server.user,
        "password": PASSWORD,
        "db": server.database,
    }
    settings = (f"--pgsql-{name}={value}" for name, value in login.items())
    return _run("sysbench", "--db-driver=pgsql", *settings, f"--table-size={size.n_rows}", *options)


def load(server: Server, size: Size) -> None:
    """Create and fill the tables of both programs."""
    pgbench(server, "-i", "-q", "-s", size.scale)
    _sysbench(server, size, "oltp_read_write", "prepare")


def _balances(server: Server) -> list[int]:
    sums = {"accounts": "abalance", "tellers": "tbalance", "branches": "bbalance", "history": "delta"}
    with psycopg.connect(server.url, autocommit=True) as connection:
        queries = (
            f"SELECT coalesce(sum({column}), 0) FROM pgbench_{table}" for table, column in sums.items()
        )
        return [total for query in queries for (total,) in connection.execute(query)]


def pgbench_rate(server: Server, script: str, n_clients: int, size: Size) -> tuple[float, int]:
    """Return the committed transactions per second and the failed ones; raise if the balances disagree."""
    before, n_threads = _balances(server), min(n_clients, os.cpu_count() or 1)
    options = "-n", "-M", "prepared", "-b", script, "-c", n_clients, "-j", n_threads, "-T", size.seconds
    output = pgbench(server, *options)
    accounts, tellers, branches, history = (x - y for x, y in zip(_balances(server), before, strict=True))
    if accounts != history or not tellers == branches == (history if script == "tpcb-like" else 0):
        raise RuntimeError(
            f"{script} changed the balances by {accounts}, {tellers}, {branches} and {history}"
        )
    return _number(r"tps = ([0-9.]+)", output), int(_number(r"failed transactions: (\d+)", output))


def sysbench_rate(server: Server, script: str, size: Size) -> tuple[float, int]:
    """Return the transactions per second, and the errors after which sysbench has restarted one."""
    output = _sysbench(server, size, f"--threads={SYSBENCH_THREADS}", f"--time={size.seconds}", script, "run")
    return _number(r"transactions:.*\(([0-9.]+) per", output), int(_number(r"ignored errors: +(\d+)", output))


def compare(size: Size) -> list[list[str]]:
    """Return the rows of the table of all rates."""
    with ExitStack() as stack:
        servers = [stack.enter_context(each()) for each in (crescando_server, postgres_server)]
        progress("loading")
        for each in servers:
            load(each, size)
        results = {}
        for script, counts in PGBENCH.items():
            for n in counts:
                progress(f"{script} with {n} clients")
                results[f"pgbench `{script}`", n] = [pgbench_rate(each, script, n, size) for each in servers]
        for script in SYSBENCH:
            progress(script)
            results[f"sysbench `{script}`", SYSBENCH_THREADS] = [
                sysbench_rate(x, script, size) for x in servers
            ]
    rows, ratios = [], []
    for (name, n), ((ours, n_ours), (theirs, n_theirs)) in results.items():
        ratios.append(ours / theirs)
        rows.append(
            [name, str(n), f"{ours:,.0f}", f"{theirs:,.0f}", f"{ratios[-1]:.2f}", f"{n_ours}; {n_theirs}"]
        )
    rows.append(["Geometric mean", "", "", "", f"{statistics.geometric_mean(ratios):.2f}", ""])
    return rows


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.oltp", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="use small tables and runs of one second")
    parser.add_argument("--out", type=Path, help="write the rows of the table to this JSON file")
    options = parser.parse_args()
    if not (program_folder() and shutil.which("sysbench")):
        parser.error("PostgreSQL and sysbench are required; run apt-get install postgresql sysbench")
    wait_for_kernels()
    rows = compare(Size(1, 1000, 1) if options.quick else Size())
    print(markdown(["Script", "Clients", "crescando", "PostgreSQL", "Ratio", "Failed in each"], rows))
    save(options.out, "oltp.json", rows)


if __name__ == "__main__":
    main()
