"""Measure lookups against PostgreSQL with its indexes, and what indexes cost where they cannot help."""

import argparse
from collections.abc import Sequence
from pathlib import Path
from statistics import geometric_mean
from typing import Any

from benchmarks.kernels import wait_for_kernels
from benchmarks.lookups import help_desk, unsuitable
from benchmarks.report import markdown, save


def main(arguments: Sequence[str] | None = None) -> dict[str, Any]:
    """Print and save the figures of each section."""
    sections = "statements", "unsuitable"
    parser = argparse.ArgumentParser(prog="python -m benchmarks.lookups", description=__doc__)
    parser.add_argument("--rows", type=int, default=4_000_000, help="the size of the largest table")
    parser.add_argument("--decks", type=int, default=150, help="how often each statement runs")
    parser.add_argument("--only", nargs="+", choices=sections, default=sections)
    parser.add_argument("--out", type=Path, help="write the figures to this JSON file")
    options, results = parser.parse_args(arguments), dict[str, Any]()
    wait_for_kernels()
    if "statements" in options.only:
        times = results["statements"] = help_desk.compare(options.rows, options.decks)
        results["mean"] = geometric_mean(theirs / ours for ours, theirs in times.values())
        rows = [[name, f"{x:.2f}", f"{y:.2f}", f"{y / x:.2f}"] for name, (x, y) in times.items()]
        rows.append(["Geometric mean", "", "", f"{results['mean']:.2f}"])
        print(markdown(["Statement", "crescando, ms", "PostgreSQL, ms", "Ratio"], rows))
    if "unsuitable" in options.only:
        results["unsuitable"] = unsuitable.compare(options.rows // 4, options.decks)
        rows = [[name, f"{ratio:.2f}"] for name, ratio in results["unsuitable"].items()]
        print(markdown(["Workload", "CPU time with indexes over that without"], rows))
    save(options.out, "lookups.json", results)
    return results


if __name__ == "__main__":
    main()
