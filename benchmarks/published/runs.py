"""The commands whose figures are published, and the file that keeps their results."""

import json
import os
import platform
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from importlib.metadata import version
from pathlib import Path
from typing import Any, NamedTuple

import crescando
from benchmarks.peers.databases.postgres_server import program_folder
from benchmarks.published import figures
from benchmarks.published.figures import Figures
from benchmarks.report import ROOT

RESULTS = Path(__file__).with_name("results.json")
OUTPUT = ROOT / "benchmarks" / "results" / "published"


class Run(NamedTuple):
    """A benchmark with its options. `image` is the name of its plot in the manual."""

    benchmark: str
    options: str
    select: Callable[[Any], Figures]
    image: str = ""

    @property
    def command(self) -> str:
        return f"make bench-{self.benchmark}" + (f' BENCH="{self.options}"' if self.options else "")


RUNS = {
    "use_case": Run("paper", "--only use-case", figures.use_case, "paper-use-case.png"),
    "scalability": Run("paper", "--only scalability", figures.scalability, "paper-scalability.png"),
    "scalability_32": Run("paper", "--only scalability --nodes 32", figures.scalability),
    "trace": Run("paper", "--only trace", figures.trace, "paper-trace.png"),
    "planning": Run("planning", "", figures.planning),
    "flights": Run("shared", "--tables flights --sections shuffled", figures.flights),
    "joins": Run("joins", "--seconds 0.5 --only star tpch shuffled", figures.joins),
    "random_joins": Run("joins", "--only shuffled random", figures.random_joins),
    "dashboards": Run("dashboards", "--only written --clients 1 8 64 --no-calls", figures.dashboards),
    "refresh": Run("refresh", "", figures.refresh, "refreshes.png"),
    "tenants": Run("tenants", "--only written --seconds 4 --clients 1 8 64 --no-calls", figures.dashboards),
    "apps": Run("apps", "", figures.apps),
    "oltp": Run("oltp", "", figures.oltp),
    "processes": Run("processes", "", figures.unchanged),
    "functions": Run("functions", "--only few many events", figures.functions),
    "changes": Run("changes", "", figures.unchanged, "changes.png"),
    "loading": Run("loading", "", figures.unchanged),
    "web": Run("web", "", figures.web),
    "orm": Run("orm", "", figures.orm),
    "by_tenant": Run("clusters", "tenants --stages 3", figures.clusters),
    "by_id": Run("clusters", "tenants --stages 3 --partition-by id", figures.clusters),
    "partitions": Run("partitions", "", figures.unchanged),
    "round_trips": Run("round_trips", "", figures.unchanged),
    "upgrade": Run("upgrade", "", figures.unchanged),
    "spark": Run("spark", "", figures.spark),
    "order": Run("order", "--only tls etcd nats", figures.order),
}


def read_results() -> dict[str, Any]:
    """Return the command, the setting and the figures of each run."""
    return dict(json.loads(RESULTS.read_text(encoding="utf-8")))


def _setting() -> dict[str, Any]:
    programs = program_folder()
    postgres = subprocess.check_output([programs / "postgres", "--version"], text=True) if programs else ""
    processors = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "crescando": crescando.__version__,
        "python": platform.python_version(),
        "postgresql": next(iter(re.findall(r"\d+\.\d+", postgres)), None),
        "duckdb": version("duckdb"),
        "processor": next(iter(processors), None),
        "cores": os.cpu_count(),
    }


def execute(name: str) -> None:
    """Run a benchmark in a new process, with its output in a folder of its own."""
    run, folder = RUNS[name], OUTPUT / name
    folder.mkdir(parents=True, exist_ok=True)
    out = folder if run.benchmark == "paper" else folder / "output.json"
    command = [sys.executable, "-m", f"benchmarks.{run.benchmark}", *run.options.split(), "--out", str(out)]
    subprocess.run(command, cwd=ROOT, check=True)


def _flattened(found: Figures, prefix: str = "") -> Iterator[tuple[str, float]]:
    for key, value in found.items():
        if isinstance(value, dict):
            yield from _flattened(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value if isinstance(value, int) else float(f"{value:.4g}")


def record(name: str) -> None:
    """Copy the figures of an executed run to the results, and its plot to the manual."""
    run = RUNS[name]
    (output,) = (OUTPUT / name).glob("*.json")
    selected = dict(_flattened(run.select(json.loads(output.read_text(encoding="utf-8")))))
    results = read_results() | {name: {"command": run.command, "setting": _setting(), "figures": selected}}
    ordered = {each: results[each] for each in RUNS if each in results}
    RESULTS.write_text(json.dumps(ordered, indent=1) + "\n", encoding="utf-8")
    if run.image:
        (ROOT / "docs/developers/benchmarks" / run.image).write_bytes(output.with_suffix(".png").read_bytes())
