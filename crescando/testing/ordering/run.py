"""Run one seed of the ordering simulation: inject faults, recover, and check the invariants."""

import random
from collections.abc import Sequence
from functools import partial
from typing import Any

from crescando.routing.ecast.messages import InstanceBatch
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
from crescando.testing.checks.judge import ReferenceLog, build_log
from crescando.testing.harness.factories import Factories
from crescando.testing.harness.faults import Fault, draw_faults
from crescando.testing.harness.scenario import Scenario
from crescando.testing.harness.verdict import Verdict
from crescando.testing.ordering.faults import ORDER_KINDS
from crescando.testing.ordering.groups import GroupsScenario
from crescando.testing.ordering.situations import count_misaligned_duplicates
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
    return check_world(world, drawn)


def run_order(world: OrderWorld, faults: Sequence[Fault]) -> None:
    """Run a world under a fault schedule, heal it, and run it until quiescent or for `ORDER_LIVENESS_S`."""
    for fault in faults:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    world.time.run_until(ORDER_SPAN_S, events_max=ORDER_EVENTS_MAX)
    world.heal()
    now_s, n_quiet = ORDER_SPAN_S, 0
    while now_s < ORDER_SPAN_S + ORDER_LIVENESS_S and n_quiet < 3:
        world.accuse_dead()
        now_s += 0.25
        world.time.run_until(now_s, events_max=ORDER_EVENTS_MAX)
        n_quiet = n_quiet + 1 if world.is_at_rest() else 0


def check_world(world: OrderWorld, faults: Sequence[Fault]) -> Verdict:
    """Run the checkers on a finished world and collect its counters."""
    trace = world.trace
    # Merge all routers' decisions, since snapshots skip instances. Agreement is checked separately.
    by_instance = {instance: batch for known in trace.learned.values() for instance, batch in known}
    learned = sorted(by_instance.items())
    log = build_log(learned, world.scenario.view(world.genesis), world.scenario.judge)
    alive = {process for process, node in world.nodes.items() if node.is_alive}
    correct = {process for process in alive if process not in log.suspected}
    violations = [
        *check_agreement(trace),
        *check_order(trace, log),
        *check_delivery(trace, log, correct=correct),
        *check_scopes(log),
        *check_verdicts(trace, log),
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
        violations += check_liveness(trace, log, correct=correct)
        violations += _check_rest(world)
    counted = {**world.counted, **_counters(world, log, learned)}
    return Verdict(
        world.seed, violations, list(faults), counted, trace.digest(), virtual_s=world.time.now_s()
    )


def _check_rest(world: OrderWorld) -> Violations:
    """Check that the membership is complete, routers retain no stable batches, and their Configs agree."""
    violations: Violations = []
    configs: dict[bytes, list[ProcessId]] = {}
    leader = world.leader()
    if world.restarts_all and not world.group.is_complete():
        violations.append(f"membership: {world.group.newest()} is not the intended membership")
    for router in world.group.members():
        process = router.me
        if router.n_pending:
            violations.append(f"memory: {process} retains {router.n_pending} stable batches")
        if leader is not None and router.mseq.position == world.router(leader).mseq.position:
            configs.setdefault(router.mseq.config.digest(), []).append(process)
    if len(configs) > 1:
        violations.append(f"config: routers differ: {sorted(configs.values())}")
    return violations


def _counters(
    world: OrderWorld, log: ReferenceLog, learned: list[tuple[int, InstanceBatch | None]]
) -> dict[str, int]:
    routers: list[Router[Any]] = [n.core for n in world.nodes.values() if isinstance(n.core, Router)]
    return {
        "hole_at_takeover": len(log.gap_instances),
        "config_inside_batch": log.mixed_batches,
        "duplicate_at_other_borders": count_misaligned_duplicates(learned),
        "void": log.void,
        "gaps": log.gaps,
        "duplicates": log.duplicates,
        "suspected": len(log.suspected),
        "snapshots": sum(map(len, world.trace.installed.values())),
        "refused": sum(entry.destinations is None for entry in log.entries),
        "lost": sum(len(numbers) for router in routers for numbers in router.window.lost.values()),
        "appended": len(log.entries),
        "events": world.time.n_events,
    }
