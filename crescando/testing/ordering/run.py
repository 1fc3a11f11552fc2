"""Run one seed of the ordering simulation: inject faults, recover, and check the invariants."""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import partial
from typing import Any

from crescando.routing.ecast.messages import Batch
from crescando.routing.ecast.router import Router
from crescando.testing.checks.checkers import (
    Violations,
    check_agreement,
    check_delivery,
    check_liveness,
    check_order,
    check_scopes,
    check_verdicts,
)
from crescando.testing.checks.judge import Judgement, judge_order
from crescando.testing.harness.factories import Factories
from crescando.testing.harness.faults import Fault, draw_faults
from crescando.testing.harness.scenario import Scenario
from crescando.testing.harness.verdict import Verdict
from crescando.testing.ordering.faults import ORDER_KINDS
from crescando.testing.ordering.groups import GroupsScenario
from crescando.testing.ordering.situations import odd_duplicates
from crescando.testing.ordering.world import OrderWorld
from crescando.types import ProcessId

ORDER_SPAN_S = 2.5
"""The virtual duration of load and faults."""

ORDER_LIVENESS_S = 30.0
"""The virtual time after healing within which every message must reach an outcome."""

ORDER_EVENTS_MAX = 60_000
"""A run that reaches this number of events is considered livelocked."""

LENGTHS_S = (0.02, 0.1, 0.5, 1.2)


def draw_order_faults(seed: int, kinds: tuple[str, ...] = ORDER_KINDS) -> list[Fault]:
    """Return a seed's fault schedule."""
    rng = random.Random(f"{seed}/faults")
    return draw_faults(rng, span_s=ORDER_SPAN_S, kinds=kinds, lengths_s=LENGTHS_S, n_max=9)


def run_order_seed(
    seed: int,
    *,
    scenario: Scenario | None = None,
    factories: Factories | None = None,
    faults: Sequence[Fault] | None = None,
    kinds: tuple[str, ...] = ORDER_KINDS,
) -> Verdict:
    """Simulate the ordering layer for one seed and return the verdict.

    Parameters
    ----------
    seed : int
        Determines the whole run.
    scenario : Scenario, optional
        The Config under test and its messages. The default routes to groups of processes.
    factories : Factories, optional
        Replacement components, for example with a planted bug.
    faults : sequence of Fault, optional
        Replaces the seed's fault schedule, to replay or shrink a failure.
    kinds : tuple of str, optional
        The kinds of fault to draw from.
    """
    drawn = draw_order_faults(seed, kinds) if faults is None else list(faults)
    world = OrderWorld(seed, scenario=scenario or GroupsScenario(), factories=factories)
    run_order(world, drawn)
    return judge_world(world, drawn)


def run_order(world: OrderWorld, faults: Sequence[Fault]) -> None:
    """Run a world under a fault schedule, then heal it and run it until it is quiescent."""
    for fault in faults:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    world.time.run_until(ORDER_SPAN_S, events_max=ORDER_EVENTS_MAX)
    world.heal()
    now_s, rested = ORDER_SPAN_S, 0
    while now_s < ORDER_SPAN_S + ORDER_LIVENESS_S and rested < 3:
        world.look_after()
        now_s += 0.25
        world.time.run_until(now_s, events_max=ORDER_EVENTS_MAX)
        rested = rested + 1 if world.is_at_rest() else 0


def judge_world(world: OrderWorld, faults: Sequence[Fault]) -> Verdict:
    """Run the checkers on a finished world and collect its counters."""
    trace = world.trace
    # Merge all routers' decisions, since snapshots skip instances. Agreement is checked separately.
    by_instance = {instance: batch for known in trace.learned.values() for instance, batch in known}
    learned = sorted(by_instance.items())
    q = judge_order(learned, world.scenario.view(world.genesis), world.scenario.judge)
    alive = {process for process, node in world.nodes.items() if node.is_alive}
    correct = {process for process in alive if process not in q.suspected}
    violations = [
        *check_agreement(trace),
        *check_order(trace, q),
        *check_delivery(trace, q, correct=correct),
        *check_scopes(q),
        *check_verdicts(trace, q),
        *(
            f"{process} failed: {node.stopped}"
            for process, node in world.nodes.items()
            if node.stopped and not node.stopped.startswith(("expelled", "removed from the routers"))
        ),
    ]
    if world.time.n_events >= ORDER_EVENTS_MAX:
        # Liveness cannot be checked on a truncated run.
        violations.append(
            f"rest: the simulation did not finish within {ORDER_EVENTS_MAX} events "
            f"({world.time.now_s():.1f} s)"
        )
    else:
        violations += check_liveness(trace, q, correct=correct)
        violations += _check_rest(world)
    counted = {**world.counted, **_facts(world, q, learned)}
    return Verdict(
        world.seed, violations, list(faults), counted, trace.digest(), virtual_s=world.time.now_s()
    )


def _check_rest(world: OrderWorld) -> Violations:
    """Check that the membership is complete, routers retain no stable batches, and their Configs agree."""
    found: Violations = []
    configs: dict[bytes, list[ProcessId]] = {}
    leader = world.leader()
    if world.is_healed_whole and not world.group.is_whole():
        found.append(f"membership: {world.group.newest()} is not the intended membership")
    for router in world.group.members():
        process = router.me
        if router.n_pending:
            found.append(f"memory: {process} retains {router.n_pending} stable batches")
        if leader is not None and router.mseq.position == world.router(leader).mseq.position:
            configs.setdefault(router.mseq.config.digest(), []).append(process)
    if len(configs) > 1:
        found.append(f"config: routers differ: {sorted(configs.values())}")
    return found


def _facts(world: OrderWorld, q: Judgement, learned: list[tuple[int, Batch | None]]) -> dict[str, int]:
    routers: list[Router[Any]] = [n.core for n in world.nodes.values() if isinstance(n.core, Router)]
    return {
        "hole_at_takeover": len(q.gap_instances),
        "config_inside_batch": q.mixed_batches,
        "duplicate_at_other_borders": odd_duplicates(learned),
        "void": q.void,
        "gaps": q.gaps,
        "duplicates": q.duplicates,
        "suspected": len(q.suspected),
        "snapshots": sum(map(len, world.trace.installed.values())),
        "refused": sum(appended.destinations is None for appended in q.appended),
        "lost": sum(len(numbers) for router in routers for numbers in router.window.lost.values()),
        "appended": len(q.appended),
        "events": world.time.n_events,
    }
