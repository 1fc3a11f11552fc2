"""The server of ``plugins/postgres``: its rates, its answers and the memory of idle connections."""

import os
import re
import resource
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path
from typing import Any

import psycopg

from benchmarks.peers.processes import HOST, Group
from benchmarks.report import markdown
from benchmarks.reuse import no_reuse_flag
from benchmarks.shared.pgbench import STATEMENTS, inline, pgbench_rate
from benchmarks.shared.workloads import Call, Dataset, check

IDLE_CONNECTIONS = 1000

_CHECKING_CONNECTIONS = 32


def verify_served(conninfo: str, kind: str, answers: Sequence[tuple[Call, Any]]) -> None:
    """Run statements concurrently through the server, which must return the embedded store's answers."""

    def client(number: int) -> None:
        with psycopg.connect(conninfo, autocommit=True, prepare_threshold=None) as link:
            for call, rows in answers[number::_CHECKING_CONNECTIONS]:
                check(kind, call, rows, link.execute(inline(call)).fetchall(), "its server")

    with ThreadPoolExecutor(_CHECKING_CONNECTIONS) as pool:
        list(pool.map(client, range(min(_CHECKING_CONNECTIONS, len(answers)))))


def served_rate(conninfo: str, data: Dataset, kind: str, clients: int, total: float) -> float:
    """Return the statements per second of pgbench, over about `total` statements."""
    return pgbench_rate(conninfo, list(islice(data.calls(kind), STATEMENTS)), clients, total)


def idle_megabytes(n_connections: int) -> float:
    """Return the growth of a server's resident memory with connections that have each run one query."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 2 * n_connections)), hard))
    command = [
        sys.executable,
        "-m",
        "crescando_postgres",
        "--db=:memory:",
        f"--listen={HOST}:0",
        no_reuse_flag(),
    ]
    # Loading the compiled kernels in the background would count as growth.
    environment = {
        "CRESCANDO_KERNELS": "numpy",
        "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)),
    }
    with closing(Group("server")) as group, ExitStack() as links:
        process = group.start(
            "server", [*command, f"--max-connections={n_connections + 1}"], environment=environment
        )
        group.wait_until(lambda: "listening on" in group.log("server").read_text(), "address of the server")
        url = re.findall(r"listening on (\S+)", group.log("server").read_text())[0]

        def resident() -> int:
            return int(Path(f"/proc/{process.pid}/statm").read_text().split()[1]) * resource.getpagesize()

        def connect() -> Any:
            return links.enter_context(psycopg.connect(url, autocommit=True))

        query = "SELECT id FROM t WHERE id = %s"
        first = connect()
        first.execute("CREATE TABLE t (id integer PRIMARY KEY)")
        first.execute(query, [0])
        before = resident()
        for number in range(n_connections):
            connect().execute(query, [number])
        return (resident() - before) / 1e6


def report(results: dict[str, Any], megabytes: float) -> str:
    """Return the rates of each table, with their targets."""
    rows, lines = [], []
    for name, found in results.items():
        for kind, x in found["server"].items():
            rates = (f"{x[key]:,.0f}" if key in x else "" for key in ("server", "embedded", "postgresql"))
            ratios = (f"{x[key]:,.2f}" if key in x else "" for key in ("ratio_embedded", "ratio_postgresql"))
            rows.append([name, kind, *rates, x.get("postgresql_best", ""), *ratios])
        mean = found["server"]["geometric mean"]
        lines.append(f"{name}: {mean['ratio_embedded']:.2f}× the embedded rate (target 0.5×)")
        if "postgresql" in mean:
            lost = [k for k, x in found["server"].items() if x is not mean and x["ratio_postgresql"] < 1]
            lines.append(f"{name}: {mean['ratio_postgresql']:.1f}× PostgreSQL (target 8×, goal 30×)")
            lines.append(f"{name}: PostgreSQL wins {', '.join(lost) or 'no kind'}")
    lines.append(f"{IDLE_CONNECTIONS:,} idle connections take {megabytes:.0f} MB (target: at most 100 MB)")
    header = ["Table", "Kind", "Server", "Embedded", "PostgreSQL", "Its connections, protocol"]
    return "\n".join([markdown([*header, "Ratio, embedded", "Ratio, PostgreSQL"], rows), "", *lines])
