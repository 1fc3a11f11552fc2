"""Tests a protocol's declared guarantees in seeded runs with faults."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable
from functools import partial
from typing import Any

from crescando.testing.conformance import ConformanceError
from crescando_groups.contract import GroupMulticast
from crescando_groups.settings import Settings
from crescando_groups.testing.checkers import LIVENESS, SAFETY, Checker, History
from crescando_groups.testing.simulation import Network, Simulation
from crescando_groups.topology import Topology

SPAN_S, SETTLE_S = 1.0, 60.0
SIZES = ((3,), (3, 3), (3, 1, 1), (1, 1, 1), (3, 3, 1), (2, 3, 1), (1, 1, 1, 1), (3, 1, 3, 1), (5,))


def check_group(
    protocol: type[GroupMulticast], seeds: Iterable[int] = range(20), **options: Any
) -> Counter[str]:
    """Run seeds and return what they covered; raise `ConformanceError` at the first violation."""
    covered: Counter[str] = Counter()
    for seed in seeds:
        violations = run_seed(protocol, seed, covered, **options)
        if violations:
            raise ConformanceError(protocol.name, "; ".join(violations[:3]), f"seed {seed}")
    return covered


def run_seed(
    protocol: type[GroupMulticast], seed: int, covered: Counter[str] | None = None, **options: Any
) -> list[str]:
    """Run one seed and return its violations, each prefixed with the guarantee's name."""
    rng, covered = random.Random(f"{seed}/scenario"), Counter() if covered is None else covered
    sizes = zip("abcd", rng.choice(SIZES), strict=False)
    simulation = Simulation(
        Topology({group: [f"{group}{n}" for n in range(size)] for group, size in sizes}),
        partial(protocol, **options),
        seed=seed,
        network=Network(rng.choice((0.001, 0.02)), rng.choice((0.02, 0.1)), jitter=0.9),
        settings=Settings(window=rng.choice((4, 256))),
    )
    _schedule_messages(simulation, protocol, rng)
    _schedule_faults(simulation, protocol, rng, covered)
    simulation.run(SPAN_S)

    def violations(checkers: dict[str, Checker]) -> list[str]:
        served = protocol.serves(simulation.topology, simulation.alive)
        history = History(simulation, served)
        names = sorted(protocol.guarantees & checkers.keys())
        found = [f"{name}: {each}" for name in names for each in checkers[name](history)]
        blocked = [me for me in sorted(served) if simulation.unsent[me] and checkers is LIVENESS]
        return found + [f"validity: {me} cannot send" for me in blocked]

    unknown = protocol.guarantees - SAFETY.keys() - LIVENESS.keys()
    if unknown:
        raise ConformanceError(protocol.name, f"the guarantees {sorted(unknown)} have no checker")
    while (pending := violations(LIVENESS)) and simulation.now_s < SETTLE_S:
        simulation.run(simulation.now_s / 4)
    covered["deliveries"] += sum(not event.is_send for event in simulation.events)
    stopped = [f"stopped: {me}: {x.stopped}" for me, x in simulation.members.items() if x.stopped]
    return violations(SAFETY) + pending + stopped


def _schedule_messages(
    simulation: Simulation[Any], protocol: type[GroupMulticast], rng: random.Random
) -> None:
    groups = list(simulation.topology.groups)
    if not protocol.is_broadcast and len(groups) > 2 and rng.random() < 0.25:
        groups.remove(rng.choice(groups))  # A bystander, which a genuine protocol must leave alone.
    members = simulation.topology.members_of(groups)
    for number in range(rng.randint(5, 30)):
        to = None if protocol.is_broadcast else rng.sample(groups, rng.randint(1, len(groups)))
        simulation.at(
            rng.uniform(0, SPAN_S), partial(simulation.send, rng.choice(members), b"%d" % number, to)
        )


def _schedule_faults(
    simulation: Simulation[Any], protocol: type[GroupMulticast], rng: random.Random, covered: Counter[str]
) -> None:
    topology, alive = simulation.topology, set(simulation.topology.members)
    for _ in range(rng.randint(0, 4)):
        at_s, kind = (
            rng.uniform(0, SPAN_S),
            rng.choice(("crash", "crash", "disaster", "cut", "partition", "pause")),
        )
        one, group = rng.choice(topology.members), rng.choice(list(topology.groups.values()))
        length_s = rng.choice((0.0, 0.3, 1.8))
        if kind in ("crash", "disaster"):
            victims = [each for each in (group if kind == "disaster" else [one]) if each in alive]
            rest = alive.difference(victims)
            if not (victims and rest and protocol.survives(topology, rest)):
                continue
            alive, fence_s = rest, rng.uniform(0, 0.5) if protocol.needs_fencing else None
            for victim in victims:
                simulation.at(at_s, partial(simulation.crash, victim, fence_after_s=fence_s))
        elif kind == "pause":
            simulation.at(at_s, partial(simulation.pause_reader, one, length_s))
        else:
            some = [one] if kind == "cut" else group
            others = [x for x in topology.members if x not in some and (kind != "cut" or rng.random() < 0.6)]
            simulation.at(at_s, partial(simulation.cut, some, others, length_s))
        covered[kind] += 1
