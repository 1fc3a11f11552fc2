"""Run every system in a process of its own, verify that their answers are equal, and print the ratios."""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from benchmarks.application.workloads import WORKLOADS
from benchmarks.peers.databases.postgres_server import unavailable
from benchmarks.report import markdown, progress

ROOT = Path(__file__).parents[2]
RELEASE, RELEASE_COMMIT = "0.8.0", "eacb3e0b"
Results = dict[str, dict[str, dict[str, Any]]]

TRANSACTIONAL = [name for name in WORKLOADS if name.startswith(("key", "two", "mix"))]
SCALED = ["key-read", "two-columns", "group-by", "key-update", "key-insert"]
TARGETS = {
    **dict.fromkeys(("key-read", "key-update", "key-insert"), ("duckdb", 1.0)),
    "two-columns": ("duckdb", 2.0),
    "counts": ("duckdb", 20.0),
    "group-by": ("duckdb", 0.8),
    "top-10": ("duckdb", 0.8),
    "limit-5": ("duckdb", 0.5),
}


def python(*arguments: str, source: Path = ROOT, **variables: str) -> Any:
    """Run a module with the package in `source`, and return the JSON that it prints."""
    environment = os.environ | variables | {"PYTHONPATH": os.pathsep.join(map(str, (source, ROOT)))}
    return json.loads(
        subprocess.check_output([sys.executable, "-m", *arguments], cwd=source, env=environment)
    )


def released() -> Path | None:
    """Return a directory with the last release's package, or None outside a full Git clone."""
    # The release's kernel cache depends on this path, so one copy serves every checkout.
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    folder = cache / "crescando" / "releases" / RELEASE_COMMIT
    if not (folder / "crescando").exists():
        command = ["git", "archive", RELEASE_COMMIT, "crescando"]
        archive = subprocess.run(command, cwd=ROOT, capture_output=True)
        if archive.returncode:
            return None
        folder.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)
    return folder


def verify(results: Results) -> None:
    """Raise if a system's answers differ from those of the embedded store."""
    for system, workloads in results.items():
        for name, result in workloads.items():
            if result["digest"] != results["embedded"][name]["digest"]:
                raise AssertionError(f"{system} and the embedded store give different answers in {name}")


def rate(result: dict[str, Any]) -> float:
    """Return the median of the trials, in operations per second."""
    return float(statistics.median(result["rates"]))


def report(results: Results, large: dict[str, dict[str, Any]]) -> None:
    """Print the rates, the targets and the cost of ten times the rows."""
    ours = results["embedded"]
    print(f"\n{'operations/s':<12}", *(f"{system:>12}" for system in results))
    for name in ours:
        print(
            f"{name:<12}", *(f"{rate(x[name]):>12,.0f}" if name in x else " " * 12 for x in results.values())
        )
    print()
    for name, (peer, target) in TARGETS.items():
        if name in results.get(peer, ()):
            ratios = sorted(each / rate(results[peer][name]) for each in ours[name]["rates"])
            ratio = statistics.median(ratios)
            print(
                f"{name:<12} {ratio:6.2f}x {peer:<8} (trials {ratios[0]:.2f} to {ratios[-1]:.2f};",
                f"median latency {ours[name]['latency_s'] * 1e3:.2f} ms),",
                f"target {target:g}: {'met' if ratio >= target else 'MISSED'}",
            )
    slower = ", ".join(f"{name} {rate(ours[name]) / rate(large[name]):.1f}x" for name in SCALED)
    print(f"\ntime at ten times the rows: {slower}")
    for name, other in (("at ten times the rows", large), (f"of {RELEASE}", results.get(RELEASE))):
        if other:
            print(f"memory {name}: {other['key-insert']['bytes'] / ours['key-insert']['bytes']:.2f}x")


def compare_release(release: Path, size: list[str], pairs: int) -> None:
    """Run this tree and the release alternately, and print the ratios of their rates."""
    sources = {"embedded": ROOT, RELEASE: release}
    for source in sources.values():
        subprocess.run([sys.executable, "-m", "crescando.warming"], cwd=source, check=True)
    runs: list[Results] = []
    for pair in range(pairs):
        progress(f"pair {pair + 1} of {pairs}")
        order = list(sources.items())[:: -1 if pair % 2 else 1]
        arguments = ("benchmarks.application.systems", "embedded", *WORKLOADS, *size)
        runs.append({name: python(*arguments, source=source) for name, source in order})
        verify(runs[-1])
        kernels = {name: results["key-read"]["kernels"] for name, results in runs[-1].items()}
        if len(set(kernels.values())) > 1:
            raise AssertionError(f"the two sides use different kernels: {kernels}")
    rows, medians = [], []
    for name in WORKLOADS:
        rates = [f"{statistics.median(rate(run[side][name]) for run in runs):,.0f}" for side in sources]
        ratios = [rate(run["embedded"][name]) / rate(run[RELEASE][name]) for run in runs]
        medians.append(statistics.median(ratios))
        rows.append([name, *rates, f"{medians[-1]:.2f}", f"{min(ratios):.2f}–{max(ratios):.2f}"])
    rows.append(["Geometric mean", "", "", f"{statistics.geometric_mean(medians):.2f}", ""])
    print(markdown(("Workload", "Per second", f"Version {RELEASE}", "Ratio", "Range of pairs"), rows))


def draw(results: Results, path: Path) -> None:
    """Plot the mix's throughput against its median latency."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(7, 4.5), layout="constrained")
    axes = figure.subplots()
    for system, workloads in results.items():
        mixes = [result for name, result in workloads.items() if name.startswith("mix")]
        if system.startswith(("sqlite", "duckdb")):  # These execute one call at a time.
            mixes = mixes[-1:]
        axes.loglog([x["latency_s"] * 1e3 for x in mixes], list(map(rate, mixes)), "o-", label=system)
    axes.set(
        xlabel="Median latency (ms)",
        ylabel="Operations per second",
        title="Mix with 1, 32, 256 and 1,024 in flight",
    )
    figure.legend(loc="outside right center")
    path.parent.mkdir(exist_ok=True)
    figure.savefig(path)
    print(f"plot: {path}")


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="use few rows and calls")
    parser.add_argument("--release", action="store_true", help=f"compare only with release {RELEASE}")
    parsed = parser.parse_args()
    quick = parsed.quick
    size = ["--rows", "20000", "--share", "0.1"] if quick else []
    if parsed.release:
        if (release := released()) is None:
            parser.error(f"commit {RELEASE_COMMIT} is not in this clone; fetch the full history")
        # A trial can be as short as 50 ms, so one pause would decide the median of three.
        compare_release(release, size if quick else ["--trials", "15"], 1 if quick else 6)
        return

    def measure(system: str, *arguments: str, **options: Any) -> Any:
        began = time.monotonic()
        result = python("benchmarks.application.systems", system, *arguments, *size, **options)
        print(f"measured {system} in {time.monotonic() - began:.0f} s", *options.values(), flush=True)
        return result

    results = {system: measure(system, *WORKLOADS) for system in ("embedded", "duckdb")}
    large = measure("embedded", *SCALED, "--copies", "10")
    if release := released():
        results[RELEASE] = measure("embedded", *WORKLOADS, source=release)
    else:
        print(f"skipping {RELEASE}: it is not in this clone")
    results["portable"] = measure("embedded", *WORKLOADS, CRESCANDO_KERNELS="numpy")
    for system in ("sqlite", "sqlite-ideal", "tls", "postgresql"):
        if system == "postgresql" and (reason := unavailable()):
            print(f"skipping PostgreSQL: {reason}")
        else:
            results[system] = measure(system, *TRANSACTIONAL)
    verify(results)
    for system, source in (("embedded", ROOT), (RELEASE, release)):
        if source is not None:  # The demo verifies its own answers.
            demo = python("crescando", "demo", "--json", *["--quick"] * quick, source=source)
            results[system]["demo"] = {"rates": [demo["throughput_ops_s"]], "latency_s": demo["p50_ms"] / 1e3}
    report(results, large)
    draw(results, ROOT / "build" / "bench.png")


if __name__ == "__main__":
    main()
