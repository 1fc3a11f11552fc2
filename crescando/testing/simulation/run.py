"""Run one seed of the cluster simulation: inject faults, recover, and check the invariants."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from crescando.engine.base import Engine
from crescando.process import DRAINED
from crescando.roles.protocol.requests import Isolation, ReadOutcome
from crescando.routing.ecast.router import Router
from crescando.routing.rubberband.config import Rubberband
from crescando.testing.checks.checkers import (
    Violations,
    check_acknowledgements,
    check_agreement,
    check_delivery,
    check_liveness,
    check_order,
    check_outcomes,
    check_scopes,
    check_verdicts,
)
from crescando.testing.checks.isolation import Key, ReadBounds, check_direct_reads
from crescando.testing.checks.judge import ConfigJudge, Judge, ReferenceLog, build_log
from crescando.testing.checks.samples import check_samples, read_rows, rows_in
from crescando.testing.checks.session_order import check_session_order
from crescando.testing.checks.timeline import ConfigTimeline, build_timeline
from crescando.testing.checks.workload import TableModel
from crescando.testing.harness.factories import Factories
from crescando.testing.harness.faults import KINDS, Fault, draw_faults
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.cluster import SimulatedCluster
from crescando.types import ProcessId

SPAN_S = 6.0
"""The virtual duration of load and faults."""

LIVENESS_S = 60.0
"""The virtual time after healing within which every operation must reach an outcome."""


EVENTS_MAX = 200_000
"""A run that reaches this number of events, ten times that of a busy run, is considered livelocked."""


def run_seed(
    seed: int,
    *,
    engine: Callable[[], Engine],
    judge: Judge | None = None,
    view: Callable[[Any], Any] = lambda config: config,
    factories: Factories | None = None,
    faults: list[Fault] | None = None,
    kinds: tuple[str, ...] = KINDS,
) -> Verdict:
    """Simulate a whole cluster for one seed and return the verdict.

    Parameters
    ----------
    seed : int
    engine : callable
        Creates each storage process's engine.
    judge : Judge, optional
        Computes the expected destinations. The default uses the Config itself.
    view : callable, optional
        Converts the initial Config to the representation that `judge` uses.
    factories : Factories, optional
        Replacement components, for example with a planted bug.
    faults : list of Fault, optional
        Replaces the seed's fault schedule, to replay or shrink a failure.
    kinds : tuple of str, optional
        The kinds of fault to draw from.
    """
    world = SimulatedCluster(seed, engine=engine, factories=factories)
    # Always drawn, so that a replacement schedule leaves the later random choices unchanged.
    drawn = draw_faults(world.rng, span_s=SPAN_S, kinds=kinds)
    drawn = drawn if faults is None else faults
    for number in range(1, world.rng.randint(3, 4)):
        world.add_client(f"c{number}")
    for fault in drawn:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    schedule_load(world, 0.05, SPAN_S)
    world.time.run_until(SPAN_S, events_max=EVENTS_MAX)
    world.heal()
    run_to_rest(world)
    return check_cluster(world, drawn, judge or ConfigJudge(), view)


def schedule_load(world: SimulatedCluster, from_s: float, until_s: float) -> None:
    """Schedule random bursts of operations for each client."""
    for script in world.clients.values():
        when_s = from_s
        while when_s < until_s:
            when_s += script.rng.expovariate(3.0)
            size = script.rng.choice((1, 1, 3, 12))
            world.time.call_at(when_s, partial(world.burst, script, size))


def run_to_rest(world: SimulatedCluster) -> None:
    """Run a healed cluster until it is quiescent or `LIVENESS_S` has passed, and two seconds longer."""
    begin_s = now_s = world.time.now_s()
    while now_s < begin_s + LIVENESS_S:
        now_s += 1.0
        world.time.run_until(now_s, events_max=EVENTS_MAX)
        if now_s > begin_s + 8.0 and world.is_at_rest:
            break
    world.time.run_until(now_s + 2.0, events_max=EVENTS_MAX)


@dataclass(frozen=True, slots=True)
class Reference:
    """The reference results that checkers compare a cluster with.

    Attributes
    ----------
    model : TableModel
        The table after the whole log.
    correct : set of ProcessId
        The processes that are alive and were never declared failed.
    """

    log: ReferenceLog
    timeline: ConfigTimeline
    model: TableModel
    correct: set[ProcessId]


Check = Callable[[Any, Reference], Violations]
"""An additional checker for one kind of world, which it receives as its first argument."""


def check_cluster(
    world: SimulatedCluster,
    faults: list[Fault],
    judge: Judge,
    view: Callable[[Any], Any],
    further: Sequence[Check] = (),
) -> Verdict:
    """Run all cluster checkers, and those in `further`, on a finished world."""
    trace = world.trace
    # Merge all routers' decisions, since snapshots skip instances. Agreement is checked separately.
    learned = sorted(
        {instance: batch for known in trace.learned.values() for instance, batch in known}.items()
    )
    log = build_log(learned, view(world.assembly.config), judge)
    world.before_checks(log)
    timeline = build_timeline(log, world.first_config)
    correct = {
        process for process, node in world.nodes.items() if node.is_alive and process not in log.suspected
    }
    violations = [
        *check_agreement(trace),
        *check_order(trace, log),
        *check_delivery(trace, log, correct=correct),
        *check_scopes(log),
        *check_verdicts(trace, log),
    ]
    if world.time.n_events >= EVENTS_MAX:
        # The remaining checks do not apply to a truncated run.
        livelock = (
            f"rest: the simulation did not finish within {EVENTS_MAX} events ({world.time.now_s():.1f} s)"
        )
        return Verdict(world.seed, [*violations, livelock], faults, dict(world.counted))
    violations += check_liveness(trace, log, correct=correct)
    steps = {
        (process, token): step
        for process, script in world.clients.items()
        for token, step in script.steps.items()
    }
    numbers = {
        (process, token): number
        for process, script in world.clients.items()
        for token, number in script.numbers.items()
    }
    bounds = {
        (process, token): known
        for process, script in world.clients.items()
        for token, known in script.read_bounds.items()
    }
    violations += check_acknowledgements(
        trace,
        log,
        numbers=numbers,
        stable=world.stable,
        outcomes=world.outcomes,
        held=timeline.held,
    )
    violations += [
        f"memory: {process} retains {node.core.n_pending} stable batches"
        for process, node in world.nodes.items()
        if node.is_alive and isinstance(node.core, Router) and node.core.n_pending
    ]
    ordered = {key: outcome for key, outcome in world.outcomes.items() if key not in bounds}
    mismatches, model = check_outcomes(log, world.workload, ordered, steps)
    violations += mismatches
    violations += check_session_order(log, world.workload, ordered, steps, numbers)
    violations += check_direct_reads(
        log, world.workload, outcomes=world.outcomes, steps=steps, bounds=bounds, numbers=numbers
    )
    violations += [
        f"{process} failed: {node.stopped}"
        for process, node in world.nodes.items()
        if node.stopped and not node.stopped.startswith(("expelled", DRAINED, "removed from the routers"))
    ]
    violations += _check_completion(world, correct)
    violations += _check_replicas(world, model, log, timeline.last)
    violations += check_samples(log, world.workload, timeline, world.samples)
    reference = Reference(log, timeline, model, correct)
    for check in further:
        violations += check(world, reference)
    counted = {
        **world.counted,
        "mixed_batches": log.mixed_batches,
        "void": log.void,
        "gaps": log.gaps,
        "duplicates": log.duplicates,
        "suspected": len(log.suspected),
        "snapshots": sum(map(len, trace.installed.values())),
        "events": world.time.n_events,
        "appended": len(log.entries),
        "outcomes": len(world.outcomes),
        "errors": sum(isinstance(outcome, Exception) for outcome in world.outcomes.values()),
        "snapshot_reads": _n_reads(world, bounds, "snapshot"),
        "basic_reads": _n_reads(world, bounds, "basic"),
        "resubmitted": sum(script.core.resubmitted for script in world.clients.values()),
    }
    return Verdict(world.seed, violations, faults, counted, trace.digest(), world.time.now_s())


def _n_reads(world: SimulatedCluster, bounds: Mapping[Key, ReadBounds], isolation: Isolation) -> int:
    """Count the successful reads at an isolation level."""
    return sum(
        known.isolation == isolation and isinstance(world.outcomes.get(key), ReadOutcome)
        for key, known in bounds.items()
    )


def _check_completion(world: SimulatedCluster, correct: set[ProcessId]) -> Violations:
    """Check that every operation of a correct client has an outcome."""
    violations: Violations = []
    for process, script in world.clients.items():
        if process not in correct:
            continue
        for token, step in script.steps.items():
            if (process, token) not in world.outcomes:
                violations.append(f"answered: {process} never receives the outcome of token {token}, {step}")
    return violations


def _check_replicas(
    world: SimulatedCluster, model: TableModel, log: ReferenceLog, config: Rubberband
) -> Violations:
    """Check that the live replicas of each range hold the model's rows and have equal digests."""
    violations: Violations = []
    workload = world.workload
    for key_range in sorted({each for owner in config.ring.processes for each in config.owned_arcs(owner)}):
        digests: dict[bytes, list[ProcessId]] = {}
        for process in sorted(world.storages()):
            engine = world.nodes[process].engine
            if process in log.suspected or engine is None or key_range not in config.owned_arcs(process):
                continue
            digests.setdefault(engine.digest(workload.schema.id, key_range), []).append(process)
            held, expected = read_rows(engine, workload, (key_range,)), rows_in(model, workload, (key_range,))
            if held != expected:
                violations.append(f"replica: {process} returns {held} for {key_range}, not {expected}")
        if len(digests) > 1:
            violations.append(f"replica: digests of {key_range} differ: {digests}")
    return violations
