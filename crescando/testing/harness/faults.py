"""Random fault schedules.

A schedule is a plain list of timed faults, so that a failing one can be printed and shrunk.
"""

import random
from dataclasses import dataclass

KINDS = (
    "crash_router",
    "crash_storage",
    "crash_super",
    "crash_client",
    "pause",
    "partition",
    "one_way",
    "reset",
    "slow",
    "usurp",
    "part_routers",
    "isolate",
)
"""Kinds of fault in a cluster. Crashes are permanent; the others end after `Fault.length_s`.

- ``usurp`` cuts the leader off from the other routers but not from its clients, and crashes its successor
  soon after that has decided something. The old leader's proposals may then still be decided, although
  earlier ones were not.
- ``part_routers`` resets the connection of two routers and partitions them.
- ``isolate`` cuts off the leader together with a storage process and a client, which do not notice at once.
  In half of the cases, also counted as ``forsake``, all other processes notice immediately.
"""


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault that starts at `when_s` and lasts `length_s`. `choice` seeds the choice of its victims."""

    kind: str
    when_s: float
    length_s: float
    choice: int


def draw_faults(
    rng: random.Random,
    *,
    span_s: float,
    kinds: tuple[str, ...] = KINDS,
    lengths_s: tuple[float, ...] = (0.05, 0.3, 1.5, 4.0),
    n_max: int = 8,
) -> list[Fault]:
    """Draw a schedule from a random subset of `kinds` (swarm testing)."""
    chosen = [kind for kind in kinds if rng.random() < 0.5] or [rng.choice(kinds)]
    faults = []
    for _ in range(rng.randint(1, n_max)):
        kind = rng.choice(chosen)
        length_s = rng.choice(lengths_s) * rng.uniform(0.5, 1.5)
        faults.append(Fault(kind, rng.uniform(0.1, span_s), length_s, rng.randrange(1 << 30)))
    return sorted(faults, key=lambda fault: fault.when_s)
