"""Delays and packets between groups for one isolated message (SC09 Tables 3.1, 4.1 and 4.2)."""

from functools import partial
from pathlib import Path
from typing import Any

from crescando_groups.catalog import CATALOG
from crescando_groups.testing import Network, Simulation
from crescando_groups.topology import Topology

from benchmarks.plotting import figure

D = 0.1
PHASES = 20
RUNNING = {"idle_rounds": 1_000}

CASES: list[tuple[str, dict[str, Any], int]] = [
    ("fifo", {}, 2),
    ("causal", {}, 2),
    ("timestamps", {}, 2),
    ("timestamps-local", {}, 2),
    ("round-broadcast", {}, 2),
    ("round-broadcast", RUNNING, 1),
    ("rounds", {}, 2),
    ("rounds", RUNNING, 1),
    ("fenced", {}, 6),
    ("tolerant", RUNNING, 2),
    ("tolerant", RUNNING | {"steps": 3}, 3),
    ("tolerant-majority", RUNNING, 2),
]
"""A protocol, its options, and the delays that the thesis gives for it."""


def sites(n_groups: int) -> Topology:
    """Return groups of three members."""
    return Topology({f"g{g}": [f"g{g}m{m}" for m in range(3)] for g in range(n_groups)})


def measure(name: str, options: dict[str, Any], n_messages: int) -> tuple[list[float], float]:
    """Return the delays until the last addressee has each message, and the packets per message.

    Messages address two of four groups, or all in a broadcast, and meet running rounds in every phase.
    """
    protocol, topology = CATALOG[name], sites(4)
    simulation = Simulation(topology, partial(protocol, **options), network=Network(1e-6, D))
    to = None if protocol.is_broadcast else ("g0", "g1")
    simulation.run(1)
    for group in topology.groups:  # The thesis assumes that all groups begin their rounds together.
        simulation.send(f"{group}m1")
    simulation.run(3 + D / PHASES / 2)
    simulation.packets.clear()
    delays = []
    for _ in range(n_messages):
        began_s, simulation.events = simulation.now_s, []
        simulation.send("g0m1", to=to)
        simulation.run((18 if options.get("steps") == 3 else 12) * D + options.get("steps", 2) * D / PHASES)
        delivered = [event.at_s for event in simulation.events if not event.is_send]
        assert len(delivered) == (12 if to is None else 6), f"{name} did not deliver the message"
        delays.append((max(delivered) - began_s) / D)
    reliable = {x.name for x in simulation.members["g0m1"].context.channels if x.is_reliable}
    n_packets = sum(
        n
        for (a, b, channel), n in simulation.packets.items()
        if channel in reliable and topology.group_of[a] != topology.group_of[b]
    )
    return delays, n_packets / n_messages


def run(out: Path) -> bool:
    """Print and plot the best and worst delays; return whether the best match those of the thesis."""
    print("One message, four groups of three: delays (best to worst), thesis, packets between groups")
    labels, best, is_met = [], [], True
    for name, options, expected in CASES:
        is_running = "idle_rounds" in options
        delays, n_packets = measure(name, options, PHASES if is_running else 1)
        # Running rounds are sampled in phases, and their periodic acknowledgements can save a step.
        is_equal = min(delays) < expected + 0.2 if is_running else abs(min(delays) - expected) < 0.001
        labels.append(name + ", running" * is_running + ", 3 steps" * ("steps" in options))
        best.append(min(delays))
        is_met &= is_equal
        print(
            f"  {labels[-1]:28}{min(delays):5.2f} to {max(delays):4.2f}{expected:4}",
            f"{'continuous' if is_running else f'{n_packets:.0f}':>12}  {'met' if is_equal else 'MISSED'}",
        )
    with figure(out / "delays.png") as (axes,):
        axes.barh(labels, best, label="measured")
        axes.plot([case[2] for case in CASES], labels, "k|", markersize=16, label="SC09")
        axes.set(xlabel="delays between groups")
        axes.invert_yaxis()
    return is_met
