"""Repeat the experiments of the Crescando/RB paper with real processes, and draw their plots."""

import argparse
import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks.paper import plots, scalability, trace, use_case
from benchmarks.paper.plan import QUICK, Plan
from benchmarks.report import ROOT, machine, progress
from crescando.composition.runtime.interpreter import tune_interpreter

EXPERIMENTS: dict[str, Any] = {
    "scalability": (scalability.measure, plots.scalability),
    "trace": (trace.measure, plots.trace),
    "use-case": (use_case.measure, plots.use_case),
}


def _named(value: Any) -> Any:
    """Convert named tuples to objects for JSON."""
    if hasattr(value, "_asdict"):
        return {name: _named(each) for name, each in value._asdict().items()}
    return list(map(_named, value)) if isinstance(value, list) else value


def main(arguments: Sequence[str] | None = None) -> None:
    """Write the figures and the plot of each experiment."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.paper", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="only check that it works, with few rows")
    parser.add_argument("--only", nargs="+", choices=EXPERIMENTS, default=list(EXPERIMENTS))
    parser.add_argument("--out", type=Path, default=ROOT / "benchmarks" / "results", help="a directory")
    parser.add_argument("--nodes", nargs="+", type=int, help="the cluster sizes for scalability")
    options = parser.parse_args(arguments)
    plan = QUICK if options.quick else Plan()
    if options.nodes:
        plan = replace(plan, nodes=tuple(sorted(options.nodes)))
    options.out.mkdir(parents=True, exist_ok=True)
    for name in options.only:
        (measure, draw), path = EXPERIMENTS[name], options.out / f"paper-{name}.png"
        setting, results = machine(), measure(plan)
        path.with_suffix(".json").write_text(json.dumps({"machine": setting, "results": _named(results)}))
        draw(path, plan, results)
        progress(f"wrote {path}")


if __name__ == "__main__":
    tune_interpreter()
    main()
