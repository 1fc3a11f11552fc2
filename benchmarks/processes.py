"""The CPU time of each process of a server with ``--processes``, and the rate that it projects.

The main process holds the store, so its CPU time limits the rate however many workers there are.
"""

import argparse
import os
import re
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks import oltp
from benchmarks.dashboards.processes import cpu_seconds
from benchmarks.kernels import wait_for_kernels
from benchmarks.peers.databases.postgres_server import program_folder
from benchmarks.report import markdown, progress, save

CLIENTS = 64
WORKERS = 2

PANELS = (
    "SELECT count(*), sum(abalance) FROM pgbench_accounts WHERE {period}",
    "SELECT aid / 10000, avg(abalance) FROM pgbench_accounts WHERE {period} GROUP BY 1 ORDER BY 1",
    "SELECT aid, abalance FROM pgbench_accounts WHERE {period} ORDER BY abalance DESC, aid LIMIT 10",
    "SELECT bbalance, count(*) FROM pgbench_accounts JOIN pgbench_branches USING (bid)"
    " WHERE {period} GROUP BY 1",
)
"""A dashboard of pgbench's accounts. Each panel reads a random range of 50,000 of them."""


class Workload(NamedTuple):
    """pgbench's options, and the statements of one of its transactions."""

    options: tuple[str, ...]
    n_statements: int


def workloads(folder: Path) -> dict[str, Workload]:
    """Return the workloads by name, and write the dashboard's script to a folder."""
    draw = "\\set first random(1, 100000 * :scale - 50000)\n"
    period = "aid >= :first AND aid < :first + 50000"
    script = folder / "dashboard.sql"
    script.write_text("".join(f"{draw}{each.format(period=period)};\n" for each in PANELS))
    return {
        "key": Workload(("-b", "select-only"), 1),
        "tpcb": Workload(("-b", "tpcb-like"), 7),
        "dashboard": Workload(("-f", str(script)), len(PANELS)),
    }


def _children(pid: int) -> list[int]:
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    return [int(child) for each in lists for child in each.read_text().split()]


def measure(server: oltp.Server, workload: Workload, size: oltp.Size) -> dict[str, float]:
    """Return the statements per second, and the CPU time of one in the main process and in the workers."""
    options = "-n", "-M", "prepared", "-s", size.scale, "-c", CLIENTS, "-j", os.cpu_count() or 1
    oltp.pgbench(server, *options, "-T", 1, *workload.options)
    pids = [server.pid, *_children(server.pid)]
    before = list(map(cpu_seconds, pids))
    output = oltp.pgbench(server, *options, "-T", size.seconds, *workload.options)
    main_s, *workers_s = (cpu_seconds(pid) - each for pid, each in zip(pids, before, strict=True))
    ((n_done, n_failed, rate),) = re.findall(
        r"processed: (\d+).*?failed transactions: (\d+).*?tps = ([\d.]+)", output, re.DOTALL
    )
    if int(n_failed):
        raise RuntimeError(f"{n_failed} transactions failed:\n{output}")
    n_statements = int(n_done) * workload.n_statements
    return {
        "rate": float(rate) * workload.n_statements,
        "main_us": 1e6 * main_s / n_statements,
        "workers_us": 1e6 * sum(workers_s) / n_statements,
    }


def compare(size: oltp.Size) -> dict[str, dict[str, float]]:
    """Return the figures of each workload, with one process and with workers."""
    found = {}
    with (
        TemporaryDirectory() as folder,
        oltp.crescando_server() as single,
        oltp.crescando_server("--processes", str(WORKERS)) as several,
    ):
        for server in single, several:
            oltp.pgbench(server, "-i", "-q", "-s", size.scale)
        for name, workload in workloads(Path(folder)).items():
            progress(name)
            alone, shared = (measure(server, workload, size) for server in (single, several))
            found[name] = {
                "single_rate": alone["rate"],
                "single_us": alone["main_us"],
                **shared,
                "ceiling": 1e6 / shared["main_us"],
                "gain": alone["main_us"] / shared["main_us"],
            }
    return found


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.processes", description=__doc__)
    parser.add_argument("--out", type=Path, help="write the figures to this JSON file")
    options = parser.parse_args()
    if not program_folder():
        parser.error("pgbench is required; run apt-get install postgresql")
    wait_for_kernels()
    found = compare(oltp.Size())
    rows = [[name, *(f"{each:,.1f}" for each in figures.values())] for name, figures in found.items()]
    print(markdown(["Workload", *found["key"]], rows))
    save(options.out, "processes.json", found)


if __name__ == "__main__":
    main()
