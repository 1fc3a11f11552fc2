"""Crash each kind of participant at each step of each kind of ring change.

A round simulates a cluster under load, begins a ring change, and crashes one process as soon as the change
reaches a given step (see `stages`). One client only reads, to measure how long any row is unavailable.

Usage: ``python -m tests.testing.simulation.crash_matrix ROUNDS``
"""

import logging
import random
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, field
from functools import partial
from typing import TextIO

from crescando.engine.base import Engine
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.requests import Isolation, ReadOutcome
from crescando.roles.supervisor.core import SuperTiming
from crescando.roles.supervisor.repair import HealingPolicy
from crescando.spec import ClusterSpec
from crescando.testing.checks.checkers import Violations
from crescando.testing.checks.judge import ConfigJudge
from crescando.testing.checks.workload import KEYS
from crescando.testing.runs import small_engine
from crescando.testing.simulation.cluster import ClientScript
from crescando.testing.simulation.elastic import (
    TRANSFORMATIONS,
    VICTIMS,
    CrashPoint,
    ElasticCluster,
    check_elastic,
)
from crescando.testing.simulation.references import REPLICA_CHANGES, LateSharingCluster, PartitionedCluster
from crescando.testing.simulation.run import EVENTS_MAX, run_to_rest, schedule_load
from crescando.testing.simulation.stages import STEPS

SUSPICION_S = 1.0

OUTAGE_MAX_S = SUSPICION_S + 1.0
"""A round fails if a range with a live replica is unreadable for longer."""

SPEC = ClusterSpec(
    routers=3,
    storages=5,
    supers=3,
    replication=2,
    storage=StorageLimits(copy_window_bytes=200),
    healing=HealingPolicy("replace", delay_s=0.3),
    super_=SuperTiming(suspicion_s=SUSPICION_S, ping_s=0.2),
)

LOADED_S = 1.0
"""The time at which the table is filled and the first change begins."""

SPAN_S = 8.0
"""The duration of the load. Until the crash, a change is attempted every second."""

LEVELS: tuple[Isolation, ...] = ("sequential", "snapshot", "basic")

PROBE_S = 0.05
WRITE_EVERY_S = 0.01

TASK_ROUNDS = 4

KINDS = (*TRANSFORMATIONS, *REPLICA_CHANGES)

_CLUSTERS = {"replicate": PartitionedCluster, "sharereferences": LateSharingCluster}


@dataclass(frozen=True, slots=True)
class MatrixRound:
    """The result of one round.

    Attributes
    ----------
    crashed : bool
        Whether the step was reached and the victim crashed.
    outcome : str
        How many ring changes ended and how many were dropped.
    outage_s : float
        The longest time for which a row could not be read.
    """

    number: int
    point: CrashPoint
    crashed: bool
    outcome: str
    outage_s: float
    violations: Violations


def crash_points(n: int) -> list[CrashPoint]:
    """Return the crash points of `n` rounds, covering every change and step before repeating any."""
    pairs = [(kind, step) for step in STEPS for kind in KINDS]
    found = []
    for number in range(n):
        turn, index = divmod(number, len(pairs))
        kind, step = pairs[index]
        found.append(CrashPoint(step, VICTIMS[(turn + index) % len(VICTIMS)], kind))
    return found


def run_round(number: int, point: CrashPoint, *, engine: Callable[[], Engine]) -> MatrixRound:
    """Run one round, with `number` as its seed."""
    world = _CLUSTERS.get(point.kind, ElasticCluster)(number, engine=engine, spec=SPEC, n_standbys=2)
    rng = random.Random(f"{number}/matrix")
    for name in ("c1", "c2"):
        world.add_client(name)
    prober = world.add_client("p1")
    prober.only_reads = True
    probes: dict[int, tuple[int, float]] = {}
    world.time.run_until(0.3)
    _fill(world)
    schedule_load(world, 0.4, SPAN_S)
    when_s = 0.5
    while when_s < SPAN_S:
        world.time.call_at(when_s, partial(_probe, world, prober, probes, rng))
        when_s += PROBE_S
    _keep_writing(world)
    world.crash_points.append(point)
    for at_s in range(int(LOADED_S), int(SPAN_S)):
        world.time.call_at(float(at_s), partial(_begin_change, world, point, rng))
    world.time.run_until(SPAN_S, events_max=EVENTS_MAX)
    world.crash_points.clear()
    world.heal()
    world.later(2.0, world.administer)
    run_to_rest(world)
    verdict = check_elastic(world, [], ConfigJudge(), lambda config: config)
    outage_s = longest_outage_s(world, prober, probes)
    if outage_s > OUTAGE_MAX_S:
        verdict.violations.append(f"availability: a row could not be read for {outage_s:.2f} s")
    ended, dropped = (verdict.counted.get(f"changes_{fate}", 0) for fate in ("ended", "dropped"))
    crashed = any(name.startswith("crash_") and "_at_" in name for name in world.counted)
    return MatrixRound(
        number, point, crashed, f"{ended} ended, {dropped} dropped", outage_s, verdict.violations
    )


def _fill(world: ElasticCluster) -> None:
    script = next(iter(world.clients.values()))
    for key in range(KEYS):
        world.submit(script, world.workload._put("upsert", [key], [key], key % 4))


def _keep_writing(world: ElasticCluster) -> None:
    """Write continuously until the crash, so that a receiver has writes to catch up with."""
    writer = next(iter(world.clients.values()))
    if world.time.now_s() < SPAN_S and (world.crash_points or world.time.now_s() < LOADED_S):
        world.submit(writer, world.workload._where("add_by_group", (1, 1)))
        world.later(WRITE_EVERY_S, partial(_keep_writing, world))


def _begin_change(world: ElasticCluster, point: CrashPoint, rng: random.Random) -> None:
    """Begin the ring change, unless the crash has happened or a change is in progress."""
    config = world.newest()
    if point in world.crash_points and not config.changes:
        transformation = world.draw_change(rng, config, point.kind)
        if transformation is not None:
            writers = [client for client in world.alive("client") if not world.clients[client].only_reads]
            world.begin(world.clients[rng.choice(writers)], config, transformation)


def _probe(
    world: ElasticCluster, prober: ClientScript, probes: dict[int, tuple[int, float]], rng: random.Random
) -> None:
    """Read a random row at a random isolation level."""
    key = rng.randrange(KEYS)
    token = world.submit(prober, world.workload._where("read_by_key", (key,)), rng.choice(LEVELS))
    probes[token] = key, world.time.now_s()


def longest_outage_s(
    world: ElasticCluster, prober: ClientScript, probes: dict[int, tuple[int, float]]
) -> float:
    """Return the longest time from a probe until it, or a later probe of the same row, succeeded."""
    answered: dict[int, list[tuple[float, float]]] = defaultdict(list)
    for token, (key, sent_s) in probes.items():
        if isinstance(world.outcomes.get((prober.core.me, token)), ReadOutcome):
            answered[key].append((sent_s, world.completed_s[prober.core.me, token]))
    longest_s = 0.0
    for key, sent_s in probes.values():
        answers_s = [done_s for since_s, done_s in answered[key] if since_s >= sent_s]
        # Ignore failures at the very end, which have no later probe.
        if answers_s or sent_s < SPAN_S - OUTAGE_MAX_S:
            longest_s = max(longest_s, min(answers_s, default=float("inf")) - sent_s)
    return longest_s


@dataclass(slots=True)
class Matrix:
    """The results of many rounds."""

    rounds: list[MatrixRound] = field(default_factory=list)

    @property
    def failing(self) -> list[MatrixRound]:
        """The rounds with a violation."""
        return [each for each in self.rounds if each.violations]

    @property
    def uncovered(self) -> list[str]:
        """The combinations of change and step at which no process crashed."""
        crashed = {(each.point.kind, each.point.step) for each in self.rounds if each.crashed}
        crashed |= {(kind, "deleted") for kind in REPLICA_CHANGES}  # These delete no rows.
        return [f"{kind} at {step}" for kind in KINDS for step in STEPS if (kind, step) not in crashed]

    def table(self) -> str:
        """Format the crashes by change, step and victim, followed by the violations."""
        crashed = Counter((r.point.kind, r.point.step, r.point.victim) for r in self.rounds if r.crashed)
        lines = [f"{'transformation':15} {'step':12} " + " ".join(f"{victim:>9}" for victim in VICTIMS)]
        for kind in KINDS:
            for step in STEPS:
                cells = " ".join(f"{crashed[kind, step, victim]:9}" for victim in VICTIMS)
                lines.append(f"{kind:15} {step:12} {cells}")
        longest_s = max((each.outage_s for each in self.rounds), default=0.0)
        lines.append(f"{len(self.rounds)} rounds, {sum(crashed.values())} crashes")
        lines.append(f"without a crash: {', '.join(self.uncovered) or 'none'}")
        lines.append(f"longest read outage of any row: {longest_s:.2f} s")
        lines.append(f"rounds with a violation, such as a lost write: {len(self.failing)}")
        for each in self.failing:
            lines.append(f"  round {each.number}, {each.point}: {'; '.join(each.violations)[:400]}")
        return "\n".join(lines)


def run_rounds(numbered: Sequence[tuple[int, CrashPoint]], engine: Callable[[], Engine]) -> list[MatrixRound]:
    """Run rounds sequentially in this process."""
    return [run_round(number, point, engine=engine) for number, point in numbered]


def soak_matrix(
    n: int, *, engine: Callable[[], Engine], workers: int = 2, progress: TextIO | None = None
) -> Matrix:
    """Run rounds in worker processes, reporting progress on standard error."""
    progress = progress or sys.stderr
    matrix, begun_s = Matrix(), time.monotonic()
    numbered = list(enumerate(crash_points(n)))
    parts = [numbered[first : first + TASK_ROUNDS] for first in range(0, n, TASK_ROUNDS)]
    with ProcessPoolExecutor(max_workers=workers) as pool:
        pending = [pool.submit(run_rounds, part, engine) for part in parts]
        for done in as_completed(pending):
            matrix.rounds += done.result()
            took_s = time.monotonic() - begun_s
            print(
                f"\r{len(matrix.rounds)}/{n} rounds, {took_s:.0f} s, {len(matrix.failing)} failing",
                end="",
                file=progress,
                flush=True,
            )
    print(file=progress)
    matrix.rounds.sort(key=lambda each: each.number)
    return matrix


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # Injected faults make the simulated processes log warnings.
    result = soak_matrix(int(sys.argv[1]), engine=small_engine)
    print(result.table())
    # A stage at which no process crashed is untested, so too few rounds also fail.
    sys.exit(bool(result.failing or result.uncovered))
