"""The options, the sequence of runs and the output of the dashboards' and the tenants' benchmarks."""

import argparse
import json
from collections.abc import Callable, Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path

import duckdb

from benchmarks.dashboards import report
from benchmarks.dashboards.measure import Figures, loaded
from benchmarks.dashboards.processes import PERF, PY_SPY
from benchmarks.dashboards.workload import Workload
from benchmarks.kernels import wait_for_kernels
from benchmarks.peers.databases.postgres_server import unavailable
from benchmarks.report import machine, out_path, progress
from benchmarks.shared.pgbench import pgbench_unavailable

Clients = Mapping[str, Sequence[int]]
"""The runs of each setting: quiet, written or shuffled. Shuffled rows are written too."""

_SAMPLED_CLIENTS = 64


def _options(name: str, description: str | None, settings: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=f"python -m benchmarks.{name}", description=description)
    add = parser.add_argument
    add("--scale", type=float, default=1.0, help="the size of the tables, relative to the default")
    add("--quick", dest="scale", action="store_const", const=0.1, help="use scale 0.1")
    add("--seconds", type=float, default=8.0, help="how long a run begins new decks")
    add("--decks", type=int, default=5, help="the least number of decks in a run")
    add("--storages", type=int, default=1, help="the follower's storage processes")
    add("--locale", default="C", help="the source's locale, such as en_US.UTF-8")
    add("--lock", action="store_true", help="also sample the interpreter lock, with py-spy")
    add("--kernels", action="store_true", help="also sample the kernels' share of the CPU time, with perf")
    add("--no-calls", action="store_true", help="omit the run that counts the interpreter's calls")
    add("--clients", type=int, nargs="+", help="the numbers of clients, for every setting")
    add("--only", nargs="+", choices=settings, default=settings)
    add("--out", type=Path, help="the JSON file; the plot is written beside it")
    args = parser.parse_args()
    if reason := unavailable() or pgbench_unavailable():
        parser.error(reason)
    if args.lock and PY_SPY is None:
        parser.error("--lock needs py-spy; install it with pip")
    if args.kernels and PERF is None:
        parser.error("--kernels needs perf; apt-get install linux-perf")
    return args


def main(
    name: str, description: str | None, clients: Clients, workload_of: Callable[[float, bool], Workload]
) -> None:
    """Run a benchmark. `workload_of` takes the scale, and whether the rows are shuffled."""
    args = _options(name, description, list(clients))
    wait_for_kernels()
    runs: dict[str, list[Figures]] = {}
    results: Figures = {"machine": machine(), "duckdb": duckdb.__version__, "scale": args.scale, "runs": runs}
    out = out_path(args.out, f"{name}.json")
    for is_shuffled, settings in ((False, ["quiet", "written"]), (True, ["shuffled"])):
        selected = [each for each in settings if each in args.only]
        if not selected:
            continue
        with loaded(workload_of(args.scale, is_shuffled), args.storages, args.locale) as systems:
            systems.wait_for_kernels()
            if not is_shuffled:
                results["check"] = systems.check()
            elif "check" in results:
                systems.duckdb_connections = results["check"]["duckdb_connections"]
            for setting in selected:
                runs[setting] = [
                    systems.measure(
                        n_clients, args.seconds, has_writes=setting != "quiet", n_decks=args.decks
                    )
                    for n_clients in args.clients or clients[setting]
                ]
            if args.lock and not is_shuffled:
                results["lock_share"] = systems.lock_share(_SAMPLED_CLIENTS, args.seconds)
            if args.kernels and not is_shuffled:
                results["kernel_share"] = systems.kernel_share(_SAMPLED_CLIENTS, args.seconds)
            systems.check_writes()
            if not args.no_calls and not is_shuffled and args.storages == 1:
                results["calls"] = systems.count_calls()
    out.write_text(json.dumps(results, indent=1), encoding="utf-8")
    print("\n\n".join(_parts(results)))
    if find_spec("matplotlib"):
        report.plot(runs, out.with_suffix(".png"))
    else:
        progress("no plot is written, since matplotlib is not installed")


def _parts(results: Figures) -> list[str]:
    runs = results["runs"]
    parts = [report.alone(setting, run) for setting in runs for run in runs[setting] if run["clients"] == 1]
    if "calls" in results:
        parts.append(report.calls(results["calls"]))
    parts.append(report.mixes(runs))
    for setting, (first, *others) in runs.items():
        if first["clients"] == 1:
            parts += [report.cheapest_quarter(setting, first, each) for each in others]
    for key, what in (("lock_share", "holds the interpreter lock"), ("kernel_share", "is in the kernels")):
        if key in results:
            parts.append(f"With {_SAMPLED_CLIENTS} clients, {results[key]:.0%} of the CPU time {what}.")
    if "check" in results:
        parts.append(report.summary(results["check"]))
    return parts
