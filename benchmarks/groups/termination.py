"""Commit latency of the certification protocols in message delays, against SC09 Table 6.1.

One transaction runs in an idle system of three groups of three members, in virtual time. It reads an item
that only its group holds and writes one that a second group also holds, so that group needs a vote. The
latency lasts from submission until the last replica commits, and is the worst over the group's members as
origins. For local steps every message takes one delay; for D only those between groups do.
"""

import json
from functools import partial
from pathlib import Path

from crescando_groups.certification import (
    BatchedCertification,
    GenuineCertification,
    Replica,
    SerialCertification,
)
from crescando_groups.testing import Network, Simulation
from crescando_groups.testing.certification import Workload
from crescando_groups.topology import Topology

TOPOLOGY = Topology({group: [f"{group}{n}" for n in range(3)] for group in "abc"})
LAN, WAN = Network(0.001, 0.001), Network(0.0, 0.1)

# An isolated request arrives everywhere in the same order, which is the table's optimistic case.
CASES: tuple[tuple[str, type[Replica], Network, str, int], ...] = (
    ("D1", SerialCertification, LAN, "local steps", 3),
    ("D2", BatchedCertification, LAN, "local steps", 3),
    ("D3", GenuineCertification, WAN, "D", 3),
)


def steps(protocol: type[Replica], network: Network, origin: str) -> float:
    """Return one transaction's latency in delays, or infinity if a replica does not commit it."""
    simulation = Simulation(
        TOPOLOGY, partial(protocol, placement={"x": "a", "y": ["a", "b"]}), network=network
    )
    workload = Workload(simulation)
    simulation.run(2.01)  # Leaders are elected first.
    start_s = simulation.now_s
    workload.start(origin, ["x"], ["y"])
    simulation.run(1.0)
    if workload.records[0].outcomes != dict.fromkeys(workload.replicas(["y"]), True):
        return float("inf")
    return round((simulation.events[-1].at_s - start_s) / network.remote_s, 3)


def run(out: Path) -> bool:
    """Print measured against expected steps, write them to a directory, and return whether all are met."""
    rows = []
    for label, protocol, network, unit, expected in CASES:
        measured = max(steps(protocol, network, origin) for origin in TOPOLOGY.groups["a"])
        is_met = measured == expected
        rows.append({"protocol": protocol.name, "unit": unit, "measured": measured, "expected": expected})
        verdict = "met" if is_met else "MISSED"
        print(f"Table 6.1  {label} {protocol.name:16} {measured:g} {unit}, expected {expected}: {verdict}")
    out.mkdir(parents=True, exist_ok=True)
    (out / "termination.json").write_text(json.dumps(rows, indent=2) + "\n")
    return all(row["measured"] == row["expected"] for row in rows)
