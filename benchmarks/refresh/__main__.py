"""Refresh a dashboard on a live follower, against new questions, DuckDB and the indexed source."""

import argparse
import json
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

import duckdb

from benchmarks.kernels import wait_for_kernels
from benchmarks.peers.databases.postgres_server import unavailable
from benchmarks.refresh import report
from benchmarks.refresh.measure import measure
from benchmarks.report import machine, out_path, progress
from benchmarks.shared.pgbench import pgbench_unavailable


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.refresh", description=__doc__)
    add = parser.add_argument
    add("--rows", type=int, nargs="+", default=[2_000_000, 16_000_000], help="the sizes of the history")
    add("--seconds", type=int, default=8, help="how long a run begins new refreshes")
    add("--viewers", type=int, nargs="+", default=[1, 64])
    add("--quick", action="store_true", help="default to 200,000 and 800,000 rows, and 2 seconds")
    add("--out", type=Path, help="the JSON file; the plot has the same name with .png")
    if parser.parse_args(arguments).quick:
        parser.set_defaults(rows=[200_000, 800_000], seconds=2)
    if reason := unavailable() or pgbench_unavailable():
        parser.error(reason)
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print and save its results."""
    options = _options(arguments)
    wait_for_kernels()
    setting = {"machine": machine(), "duckdb": duckdb.__version__, "seconds": options.seconds}
    sizes = [measure(n_rows, options.seconds, options.viewers) for n_rows in options.rows]
    out = out_path(options.out, "refresh.json")
    out.with_suffix(".json").write_text(json.dumps({**setting, "sizes": sizes}, indent=1), encoding="utf-8")
    print(*map(report.panels, sizes), report.rates(sizes), report.costs(sizes), sep="\n\n")
    if find_spec("matplotlib"):
        report.plot(sizes, out.with_suffix(".png"))
    else:
        progress("no plot is written, since matplotlib is not installed")


if __name__ == "__main__":
    main()
