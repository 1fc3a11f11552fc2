"""Benchmark a cluster over TLS: ``python -m benchmarks.cluster [--quick] [--json] [--out FILE]``.

The launcher starts one process per node on this machine. Tickets are held in memory, hash partitioned
by rloc, with three replicas. Each operation has one equality predicate on rloc and completes when every
affected process has executed it, as in sections 7.3 and 7.4 of the Rubberband paper.
Keys: C1 throughput, C2 latency, C3 CPU cost, C4 other systems, C5 a larger table;
M1 to M6 are those of ``python -m benchmarks.order``.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

if __package__ in (None, ""):
    # Run as a file: the repository is not on the path yet.
    sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.cluster.plan import QUICK, Plan
from benchmarks.cluster.rates import measured
from benchmarks.cluster.rivals import c4
from benchmarks.cluster.world import SUSPICION_S, World
from benchmarks.order import __main__ as order
from benchmarks.order import measures
from benchmarks.order.event_loop import loop_name, run
from benchmarks.report import machine, out_path, parser_of, progress, publish

OWN = ("C1", "C2", "C3", "C4", "C5")
ORDERING = ("M1", "M2", "M3", "M4", "M5", "M6")
KEYS = (*OWN, *ORDERING)


def measure(plan: Plan, wanted: Sequence[str], told: dict[str, Any]) -> None:
    """Take the wanted measures of a cluster, and tell each as soon as it is there."""
    with World(plan) as world:
        if set(wanted) & {"C1", "C2", "C3", "C4"}:
            table = measured(world, "tickets", plan.rows, waits="C2" in wanted)
            told["C1"], told["C3"] = table.c1(), table.c3()
            if "C2" in wanted:
                told["C2"] = table.c2()
            if "C4" in wanted:
                # The cluster is idle meanwhile.
                told["C4"] = c4(table)
        if "C5" in wanted and plan.large_rows:
            told["C5"] = measured(world, "many_tickets", plan.large_rows, waits=False).c1()


def setting(plan: Plan) -> dict[str, Any]:
    """Say on what and how the measures were taken."""
    return {
        **machine(),
        "loop": loop_name(),
        "trials": plan.trials,
        "seconds": plan.seconds,
        "processes": {
            "routers": plan.routers,
            "storage": plan.storages,
            "supers": plan.supers,
            "clients": plan.clients,
        },
        "copies": plan.replication,
        "partition": "hash of rloc",
        "tls": "1.3, mutual",
        "operations": "rloc = ?; reads return five columns as row tuples, writes increment one column",
        "calls": f"{plan.block} operations each, {plan.at_once} in flight per client",
        "durability": "none: everything is in memory",
        "suspicion_s": SUSPICION_S,
    }


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark."""
    options = parser_of("python -m benchmarks.cluster", __doc__, KEYS, "KEY").parse_args(arguments)
    plan = QUICK if options.quick else Plan()
    out = out_path(options.out, "cluster.json")
    beginning = setting(plan)
    told: dict[str, Any] = {}
    try:
        if set(OWN) & set(options.only):
            measure(plan, options.only, told)
        ordering = [key for key in ORDERING if key in options.only]
        if ordering:
            progress("ordering layer")
            told |= run(
                order.measure(
                    measures.QUICK if options.quick else measures.Plan(),
                    ordering,
                    out.with_name(out.stem + "-failover.png"),
                )
            )
    finally:
        # What was measured is told, also if a later measure fails.
        told = {key: told[key] for key in KEYS if key in told and key in options.only}
        publish(told, beginning, out, only_json=options.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
