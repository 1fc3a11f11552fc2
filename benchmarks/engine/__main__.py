"""Benchmark shared scans: ``python -m benchmarks.engine [--quick] [--json] [--out FILE]``.

Runs batches of reads and writes on a table of airline tickets (47 columns, 350 bytes per row).
Each system uses its fastest method. Systems alternate in one process and must return equal rows.
Prints a JSON object with the keys reads, mixed, updates, bandwidth and memory.
"""

import argparse
import gc
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

if __package__ in (None, ""):
    # Run as a file: the repository is not on the path yet.
    sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.engine import loading, reads, volume, writes
from benchmarks.engine.plan import QUICK, Plan, Stock, tiny
from benchmarks.report import machine, out_path, parser_of, progress, publish
from benchmarks.verdicts import Outcome, outcome
from crescando.composition.runtime.interpreter import COLLECTOR_THRESHOLDS, SWITCH_S, tune_interpreter
from crescando.compute import kernels
from crescando.compute.warming import warm_kernels

MEASURES: dict[str, Callable[[Stock], Outcome]] = {
    "reads": reads.measure_reads,
    "memory": loading.measure_memory,
    "mixed": writes.measure_mixed,
    "updates": writes.measure_updates,
    "bandwidth": volume.measure_bandwidth,
}
"""In the order in which they are taken: those that read before those that change rows."""


KEYS = ("reads", "mixed", "updates", "bandwidth", "memory")

FORMER_KEYS = dict(zip(("E2", "E4", "E5", "E8", "E9"), KEYS, strict=True))
"""`--only` still accepts these."""


def measure(plan: Plan, wanted: Sequence[str]) -> dict[str, Any]:
    """Take the wanted measures; one that fails is told as such and the others go on."""
    stock = Stock(plan)
    told: dict[str, Any] = {}
    # For rivals too: rows of any side are tuples, through which the collector walks.
    thresholds, switch_s = gc.get_threshold(), sys.getswitchinterval()
    tune_interpreter()
    try:
        for key, take in MEASURES.items():
            if key not in wanted:
                continue
            progress(key)
            begin_s = time.perf_counter()
            try:
                told[key] = take(stock)
            except Exception as error:  # noqa: BLE001  # The other measures are worth having.
                progress(f"{key} failed: {error!r}")
                told[key] = outcome(None, "to run without error", False, failed=repr(error)[:2000])
            told[key]["took_s"] = round(time.perf_counter() - begin_s, 1)
    finally:
        gc.set_threshold(*thresholds)
        gc.unfreeze()
        sys.setswitchinterval(switch_s)
        stock.close()
    return {key: told[key] for key in KEYS if key in told}


def setting(plan: Plan) -> dict[str, Any]:
    """Say on what and how the measures were taken."""
    return {
        **machine(),
        "kernels": kernels.active(),
        "durability": "none: everything is in memory",
        "tls": "none",
        "collector_thresholds": COLLECTOR_THRESHOLDS,
        "switch_interval_s": SWITCH_S,
        **asdict(plan),
    }


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark."""
    parser = parser_of("python -m benchmarks.engine", __doc__, KEYS, "NAME")
    parser.add_argument("--rows", type=int, help=argparse.SUPPRESS)
    given = sys.argv[1:] if arguments is None else arguments
    options = parser.parse_args([FORMER_KEYS.get(x, x) for x in given])
    plan = QUICK if options.quick else Plan()
    if options.rows:
        plan = (
            replace(plan, rows=options.rows, large_rows=options.rows) if options.quick else tiny(options.rows)
        )
    out = out_path(options.out, "engine.json")
    warming = warm_kernels() if options.quick or not options.rows else None
    if warming is not None:
        # A launcher warms them before it starts processes; once compiled they are kept.
        progress("kernels")
        warming.join()
    beginning = setting(plan)
    publish(measure(plan, options.only), beginning, out, only_json=options.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
