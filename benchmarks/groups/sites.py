"""FP00's Table 1 in virtual time: messages and steps between the primary and each backup site.

One batch is proposed in an idle cluster. Messages are those between sites that carry or acknowledge it;
heartbeats, which also carry the commit watermark, are excluded. Steps are the leader's time from proposal
to learning, divided by the delay between sites.
"""

import json
from pathlib import Path
from typing import Any

from crescando_sites import Sites
from crescando_sites.messages import Append, Stored
from crescando_sites.simulation import Factory, World

from crescando.consensus import ConsensusContext, MultiPaxos
from crescando.types import ProcessId

DELAY_S = 0.1


def flat(context: ConsensusContext, *_: object, **__: object) -> MultiPaxos:
    """Return a member of one Multi-Paxos group that spans all sites."""
    return MultiPaxos(context)


def measure(factory: Factory, n_sites: int, size: int) -> tuple[float, int]:
    """Return the messages per backup site and the steps for one batch."""
    world = World(n_sites, size, factory=factory, delay_s=DELAY_S)
    world.run(3.0)
    counted: list[object] = []
    acknowledged: set[tuple[ProcessId, int]] = set()

    def count(sender: ProcessId, receiver: ProcessId, message: Any) -> None:
        if world.homes[sender.node] == world.homes[receiver.node]:
            return
        if isinstance(message, Stored):
            # Replies to later heartbeats repeat the position.
            if message.end and (sender, message.end) not in acknowledged:
                acknowledged.add((sender, message.end))
                counted.append(message)
        elif message.values if isinstance(message, Append) else type(message).__name__.startswith("Accept"):
            counted.append(message)

    world.on_send, began_s = count, world.now_s
    world.propose()
    while not world.decided and world.now_s < began_s + 5:
        world.run(0.001)
    steps = round((world.now_s - began_s) / DELAY_S)
    world.run(2.0)
    return len(counted) / (n_sites - 1), steps


def run(out: Path) -> bool:
    """Print the table, write it to ``sites.json`` in `out`, and return whether the targets are met."""
    rows = []
    print("Messages / steps per backup site. CT and OPT are FP00's formulas, not measurements.")
    print(f"{'sites':>5} {'m':>2} {'hierarchical':>13} {'Multi-Paxos':>12} {'CT':>8} {'OPT':>8}")
    for n_sites in (2, 3):
        for m in range(1, 8):
            ours, paxos = measure(Sites, n_sites, m), measure(flat, n_sites, m)
            rows.append({"sites": n_sites, "size": m, "hierarchical": ours, "multipaxos": paxos})
            cells = [f"{n:g} / {steps}" for n, steps in (ours, paxos, (3 * m, 3), (2 * m * m + m, 2))]
            print(f"{n_sites:>5} {m:>2} {cells[0]:>13} {cells[1]:>12} {cells[2]:>8} {cells[3]:>8}")
    out.mkdir(parents=True, exist_ok=True)
    (out / "sites.json").write_text(json.dumps(rows) + "\n")
    return all(row["hierarchical"] == (2, 2) for row in rows)
