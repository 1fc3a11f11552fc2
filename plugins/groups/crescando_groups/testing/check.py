"""Test a protocol in seeded runs with faults, using the checker named after each declared guarantee."""

import random
from collections import Counter
from collections.abc import Collection, Iterable
from functools import partial
from typing import Any, cast

from crescando.testing.conformance import ConformanceError
from crescando_groups.contract import GroupMulticast, View
from crescando_groups.semantic import Enumeration, ItemAnnotator, OperationAnnotator, SemanticMulticast
from crescando_groups.settings import Settings
from crescando_groups.testing import checkers, semantic_checkers
from crescando_groups.testing.checkers import Checker, History
from crescando_groups.testing.simulation import Network, Simulation
from crescando_groups.topology import Topology

SAFETY = checkers.SAFETY | semantic_checkers.SAFETY
LIVENESS = checkers.LIVENESS | semantic_checkers.LIVENESS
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
    if issubclass(protocol, SemanticMulticast):
        options.setdefault("buffer", rng.choice((1, 4, 8, 20)))
    simulation = Simulation(
        Topology({group: [f"{group}{n}" for n in range(size)] for group, size in sizes}),
        partial(protocol, **options),
        seed=seed,
        network=Network(rng.choice((0.001, 0.02)), rng.choice((0.02, 0.1)), jitter=0.9),
        settings=Settings(window=rng.choice((4, 256))),
    )
    if is_semantic := "semantic_validity" in protocol.guarantees:
        _schedule_annotated_messages(simulation, rng)
    else:
        _schedule_messages(simulation, protocol, rng)
    _schedule_faults(simulation, protocol, rng, covered)
    simulation.run(SPAN_S)

    def violations(table: dict[str, Checker]) -> list[str]:
        served, stale = protocol.serves(simulation.topology, simulation.alive), False
        if "view_synchrony" in protocol.guarantees:
            served, stale = _in_last_view(simulation, served)
        history = History(simulation, served)
        names = sorted(protocol.guarantees & table.keys())
        found = [f"{name}: {each}" for name in names for each in table[name](history)]
        blocked = [me for me in sorted(served) if simulation.unsent[me] and table is LIVENESS]
        if stale and table is LIVENESS:
            found.append(
                "view_synchrony: the last view has a crashed member, or a member has not installed it"
            )
        return found + [f"validity: {me} cannot send" for me in blocked]

    unknown = protocol.guarantees - SAFETY.keys() - LIVENESS.keys()
    if unknown:
        raise ConformanceError(protocol.name, f"the guarantees {sorted(unknown)} have no checker")
    while (pending := violations(LIVENESS)) and simulation.now_s < SETTLE_S:
        simulation.run(simulation.now_s / 4)
    covered["deliveries"] += sum(not event.is_send for event in simulation.events)
    if is_semantic:
        history = History(simulation, simulation.alive)
        covered["skipped"] += sum(len(history.sent) - len(history.ids[me]) for me in history.correct)
        covered["views"] += sum(isinstance(event.item, View) for event in simulation.events)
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


def _schedule_annotated_messages(simulation: Simulation[Any], rng: random.Random) -> None:
    """Send bursts in every encoding, to some slow readers."""
    members = simulation.topology.members
    items = {me: ItemAnnotator(8) for me in members}
    operations = {me: OperationAnnotator(8) for me in members}

    def send(me: str, style: str, item: str) -> None:
        member, obsoletes = simulation.members[me], cast("object", None)
        number = member.n_sent + len(simulation.unsent[me]) + 1
        if style == "tag":
            obsoletes = item
        elif style == "bitmap":
            obsoletes = items[me].update(item)
        elif style == "operation":
            obsoletes = operations[me].commit() if item == "x" else operations[me].update(item)
        elif style == "list":
            known = [(me, n) for n in range(1, number)][-4:]
            if getattr(member.protocol, "relates_senders", False):
                known += [message.id for message in simulation.delivered(me)[-4:]]
            obsoletes = Enumeration(tuple(each for each in known if rng.random() < 0.3))
        annotation = member.protocol.annotate(number, obsoletes) if obsoletes else b""
        simulation.send(me, b"%d" % number, annotation=annotation)

    for me in members:
        simulation.read_s[me] = rng.choice((0.0, 0.0, 0.01, 0.08))
    for _ in range(rng.randint(2, 5)):
        me, at_s, gap_s = rng.choice(members), rng.uniform(0, SPAN_S), rng.choice((0.001, 0.01, 0.04))
        style = rng.choice(("tag", "tag", "bitmap", "operation", "list"))
        for n in range(rng.randint(1, 16)):
            action = partial(send, me, style if rng.random() < 0.7 else "plain", rng.choice("xxyz"))
            simulation.at(min(at_s + n * gap_s, SPAN_S), action)


def _in_last_view(simulation: Simulation[Any], alive: Collection[str]) -> tuple[list[str], bool]:
    """Return the live members of the latest view, and whether the membership has yet to settle."""
    installed = dict.fromkeys(simulation.topology.members, View(0, simulation.topology.members))
    installed |= {event.member: event.item for event in simulation.events if isinstance(event.item, View)}
    last = max(installed.values(), key=lambda view: view.number)
    served = [me for me in last.members if me in alive]
    return served, bool(served) and any(me not in alive or installed[me] != last for me in last.members)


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
            isolated = [one] if kind == "cut" else group
            others = [
                x for x in topology.members if x not in isolated and (kind != "cut" or rng.random() < 0.6)
            ]
            simulation.at(at_s, partial(simulation.cut, isolated, others, length_s))
        covered[kind] += 1
