"""Measure a follower's first copy, lag, backlog and statements against its source.

All files are in the temporary directory; set TMPDIR to measure another disk.
"""

import argparse
from statistics import geometric_mean
from typing import Any

from benchmarks.follow import flights, transactions
from benchmarks.kernels import wait_for_kernels
from benchmarks.peers.databases.postgres_server import unavailable
from benchmarks.report import markdown
from benchmarks.shared.pgbench import pgbench_unavailable
from benchmarks.shared.workloads import JOINS, SINGLE, dataset

SECTIONS = ("flights", "pgbench")


def _rates(name: str, ours: float, theirs: float, target: str = "") -> list[str]:
    rates = (f"{x:,.{int(x < 100)}f}/s" for x in (ours, theirs))
    return [name, *rates, f"{ours / theirs:,.2f}", target]


def _lag(name: str, seconds: float, target: str = "") -> list[str]:
    return [name, f"{seconds * 1e3:,.0f} ms", "", "", target]


def report(x: dict[str, Any]) -> str:
    """Return the table of the sections that have run."""
    rows = []
    if "backlog" in x:
        backlog = f"Backlog of {x['backlog']:,} transactions, against the source's fastest writes"
        rows += [
            _lag(f"Median lag at {x['lag_rate']:.0f} transactions/s", x["lag_median_s"]),
            _lag("Its 99th percentile", x["lag_p99_s"], "under 1 s"),
            _rates(backlog, x["applied"], x["fastest"], "1 (goal 5)"),
            _rates("The same, against its synchronous commits", x["applied"], x["durable"]),
        ]
    if "copy" in x:
        ours, theirs = (geometric_mean(x[system].values()) for system in ("follower", "source"))
        rows += [
            _rates(f"First copy of {x['rows']:,} rows, against `COPY`", x["first_copy"], x["copy"], "0.5"),
            _rates("Statements, geometric mean, against the source", ours, theirs, "10 (goal 30)"),
            *(_rates(f"`{kind}`", rate, x["source"][kind]) for kind, rate in x["follower"].items()),
            _rates("Updates during the statements", x["follower_updates"], x["source_updates"]),
            _lag("Longest lag after a kind of statement", x["behind_s"]),
        ]
    return markdown(["Measurement", "Follower", "Baseline", "Ratio", "Target"], rows)


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.follow", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a tenth of the rows, and shorter runs")
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=SECTIONS)
    args = parser.parse_args()
    if reason := unavailable() or pgbench_unavailable():
        parser.error(reason)
    wait_for_kernels()
    scale, lag_s, write_s, read_s = (1, 3, 1, 0.2) if args.quick else (10, 15, 2, 1.0)
    found: dict[str, Any] = {}
    if "pgbench" in args.only:
        found |= transactions.measure(scale, lag_s, write_s)
    if "flights" in args.only:
        found |= flights.measure(dataset("flights", scale), SINGLE + JOINS, 256, read_s)
    print(report(found))


if __name__ == "__main__":
    main()
