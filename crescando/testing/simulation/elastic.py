"""Simulate a cluster whose ring changes continually, under load and faults.

This extends `SimulatedCluster` with standbys, ring changes and faults that target those changes. Any client
can act as administrator, and may plan from an outdated Config. A targeted fault chooses its victim when it
takes effect.

No fault removes the last replica of a range, in the current ring or in one that a pending change leads to, or
the majority of the supervisors.
"""

import gc
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, cast

from crescando.engine.base import Engine
from crescando.errors import SpecError
from crescando.process import ProcessCore
from crescando.roles.storage.core import Storage
from crescando.roles.supervisor.core import SuperTiming
from crescando.roles.supervisor.repair import HealingPolicy
from crescando.routing.batch import Message
from crescando.routing.control import DropChange, encode_message
from crescando.routing.ecast.router import Router
from crescando.routing.rubberband.changes import RingChange
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import (
    Contract,
    Expand,
    Rebalance,
    Replace,
    Transformation,
    transformed,
)
from crescando.routing.rubberband.messages import Reconfigure
from crescando.routing.rubberband.planner import make_plan
from crescando.routing.rubberband.ring import Ring
from crescando.spec import ClusterSpec
from crescando.testing.checks.checkers import Violations
from crescando.testing.checks.judge import ConfigJudge, Judge
from crescando.testing.checks.timeline import subtract_ranges
from crescando.testing.harness.factories import Factories
from crescando.testing.harness.faults import KINDS, Fault, draw_faults
from crescando.testing.harness.node import SimulatedNode
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.cluster import ClientScript, SimulatedCluster, draw_spec
from crescando.testing.simulation.run import (
    EVENTS_MAX,
    SPAN_S,
    Check,
    Reference,
    check_cluster,
    run_to_rest,
    schedule_load,
)
from crescando.testing.simulation.stages import STEPS, StepTracker, WatchedEngine
from crescando.types import KeyRange, MessageKind, ProcessId

TRANSFORMATIONS = ("expand", "contract", "replace", "rebalance")

VICTIMS = ("sender", "receiver", "bystander", "leader", "super", "admin")
"""The roles in a ring change. A ``bystander`` is a ring member that neither sends nor receives, ``super``
the acting supervisor, and ``admin`` the client or supervisor that submitted the change.
"""

CHANGE_FAULTS = (
    "crash_party",
    "pause_party",
    "part_parties",
    "drop_change",
    "crash_at_step",
    "another_standby",
)
"""The kinds of fault that concern ring changes, in addition to `KINDS`."""

ELASTIC_KINDS = (*KINDS, *CHANGE_FAULTS)

QUEUED_MAX = 4
"""No change is begun while this many are pending."""

RING_MAX_SIZE = 7
"""A ring of this size is not expanded."""


@dataclass(frozen=True, slots=True)
class CrashPoint:
    """A crash that is triggered when a ring change reaches a step.

    Attributes
    ----------
    step : str
        One of `STEPS`.
    victim : str
        One of `VICTIMS`.
    kind : str
        The name of a transformation in lower case, or empty for any change.
    """

    step: str
    victim: str
    kind: str = ""


class ElasticCluster(SimulatedCluster):
    """A cluster that grows, shrinks and heals under load and faults.

    `spec.storages` is the size of the initial ring. `n_standbys`, drawn by default, is the number of initial
    standbys. `crash_points` holds the crashes that have not been triggered yet.
    """

    def __init__(
        self,
        seed: int,
        *,
        engine: Callable[[], Engine],
        factories: Factories | None = None,
        spec: ClusterSpec | None = None,
        codec: bool | None = None,
        n_standbys: int | None = None,
    ) -> None:
        self.stages = StepTracker()
        self.stages.on_step = self._on_step
        self.crash_points: list[CrashPoint] = []
        self._admin_rng = random.Random(f"{seed}/administration")
        drawn = self._admin_rng.randint(1, 3)
        self._n_standbys = drawn if n_standbys is None else n_standbys
        if spec is None:
            spec = draw_elastic_spec(random.Random(f"{seed}/elastic"))
        super().__init__(seed, engine=engine, factories=factories, spec=spec, codec=codec)

    def _start(self) -> None:
        super()._start()
        for _ in range(self._n_standbys):
            self.start_standby()

    def start_standby(self) -> ProcessId:
        """Start a standby storage process under a new name."""
        number = 1 + sum(process.role == "storage" for process in self.nodes)
        me = ProcessId("storage", f"s{number}", 1)
        self.start(me)
        return me

    def make_engine(self, me: ProcessId) -> Engine:
        # The wrapper forwards the methods that it does not observe.
        return cast("Engine", WatchedEngine(super().make_engine(me), me, self.stages))

    def ranges_of(self, process: ProcessId) -> tuple[KeyRange, ...]:
        engine = self.nodes[process].engine
        return engine.ranges if isinstance(engine, WatchedEngine) else ()

    def after_turn(self, core: ProcessCore) -> None:
        super().after_turn(core)
        self.stages.after_turn(core)

    def after_stop(self, node: SimulatedNode) -> None:
        # Replace an expelled process with a new standby after a while.
        if isinstance(node.core, Storage) and node.stopped.startswith("expelled"):
            self.later(self._admin_rng.uniform(0.1, 3.0), self._replenish)

    def _replenish(self) -> None:
        self.count("replenished")
        self.start_standby()

    def newest(self) -> Rubberband:
        """Return the Config of the live router that has learned the most."""
        routers = [self.nodes[router].core for router in self.alive("router")]
        known = [router for router in routers if isinstance(router, Router)]
        if not known:
            return self.first_config
        furthest = max(known, key=lambda router: router.broadcast.learned)
        config = furthest.mseq.config
        assert isinstance(config, Rubberband)
        return config

    def repairable(self, config: Rubberband) -> frozenset[ProcessId]:
        """Return the failed ring members, or nothing if the supervisors have no means of repair."""
        healing = self.spec.healing.action
        supers = config.supers.intersection(self.alive("super"))
        standbys = config.storages.intersection(self.alive("storage")).difference(config.ring.processes)
        may_shrink = healing == "shrink" and len(config.ring.processes) > config.ring.promised
        if healing == "wait" or not supers or not (standbys or may_shrink):
            return frozenset()
        return config.failed

    @property
    def is_at_rest(self) -> bool:
        config = self.newest()
        return super().is_at_rest and not config.changes and not self.repairable(config)

    def rings(self) -> tuple[Ring, ...]:
        config = self.newest()
        rings = [config.ring]
        for change in config.changes:
            rings.append(transformed(rings[-1], change.transformation))
        return tuple(rings)

    # Administration.

    def administer(self) -> None:
        """Make a random client submit up to three random ring changes."""
        rng = self._admin_rng
        admins = [client for client in self.alive("client") if not self.clients[client].only_reads]
        if not admins:
            return
        admin = self.clients[rng.choice(admins)]
        config: Rubberband | None = self._planning_config(rng)
        for _ in range(rng.choice((1, 1, 2, 3))):
            if config is None or len(config.changes) >= QUEUED_MAX:
                return
            transformation = self.draw_change(rng, config)
            if transformation is not None:
                config = self.begin(admin, config, transformation)

    def draw_change(self, rng: random.Random, config: Rubberband, kind: str = "") -> Transformation | None:
        """See `draw_transformation`."""
        return draw_transformation(rng, config, kind)

    def begin(
        self, admin: ClientScript, config: Rubberband, transformation: Transformation
    ) -> Rubberband | None:
        """Make a client plan a ring change against `config` and submit it.

        Returns the Config that the client expects afterwards, or None if nothing was submitted.
        """
        target = config.target
        out = frozenset(target.processes) - config.storages | config.pending
        try:
            plan = make_plan(target, transformation, failed=out)
        except SpecError:
            self.count("unplannable")
            return None
        body = Reconfigure(transformation, plan.copies, config.layout)
        number = self.configure(admin, body)
        if number is None:
            return None
        self.count("reconfigures")
        me, payload = admin.core.me, encode_message(body)
        return config.apply(Message(me, number, MessageKind.CONFIG, -1, (), 0, payload))

    def _planning_config(self, rng: random.Random) -> Rubberband:
        """Return the newest Config, or occasionally a storage process's, which may be outdated."""
        storages = {me: core for me, core in self.storages().items() if core.follower.is_joined}
        if rng.random() < 0.8 or not storages:
            return self.newest()
        config = storages[rng.choice(sorted(storages))].config
        return config if isinstance(config, Rubberband) else self.newest()

    # Faults.

    def inject(self, fault: Fault) -> None:
        """Inject a fault. One that targets a participant is skipped if no change is in progress."""
        rng = random.Random(fault.choice)
        if fault.kind not in CHANGE_FAULTS:
            super().inject(fault)
        elif fault.kind == "another_standby":
            self.start_standby()
            self.count(fault.kind)
        elif fault.kind == "crash_at_step":
            self.crash_points.append(CrashPoint(rng.choice(STEPS), rng.choice(VICTIMS)))
            self.count(fault.kind)
        else:
            changes = self.newest().changes
            if changes:
                self._inject_into_change(fault, rng.choice(changes), rng)

    def _inject_into_change(self, fault: Fault, change: RingChange, rng: random.Random) -> None:
        parties = [p for p in sorted(change.participants()) if p in self.nodes and self.nodes[p].is_alive]
        match fault.kind:
            case "crash_party":
                victims = [party for party in parties if self.is_expendable(party)]
                if victims:
                    self.crash(rng.choice(victims), fault.kind)
            case "pause_party":
                if parties:
                    self.pause(rng.choice(parties), fault)
            case "part_parties":
                if change.copies:
                    transfer = rng.choice(change.copies)
                    pairs = {(transfer.sender, transfer.receiver), (transfer.receiver, transfer.sender)}
                    self.cut(pairs, fault, resets=rng.random() < 0.5)
                    self.network.reset(transfer.sender, transfer.receiver)
            case "drop_change":
                if self.alive("client"):
                    script = self.clients[rng.choice(self.alive("client"))]
                    self.configure(script, DropChange(change.id, "the administrator thinks better of it"))
                    self.count(fault.kind)

    def _on_step(self, step: str, change: RingChange, process: ProcessId) -> None:
        kind = type(change.transformation).__name__.lower()
        for point in self.crash_points:
            if point.step == step and point.kind in ("", kind):
                self.crash_points.remove(point)
                # Crash after the current turn, but before virtual time advances.
                self.time.call_soon(lambda point=point: self._crash_at(point, change, process))  # type: ignore[misc]
                return

    def _crash_at(self, point: CrashPoint, change: RingChange, seen_at: ProcessId) -> None:
        victim = self._victim(point.victim, change, seen_at)
        if victim is not None:
            self.crash(victim, f"crash_{point.victim}_at_{point.step}")

    def _victim(self, role: str, change: RingChange, seen_at: ProcessId) -> ProcessId | None:
        """Return a live, expendable process with the given role in a change, preferring `seen_at`."""
        senders = {transfer.sender for transfer in change.copies}
        receivers = {transfer.receiver for transfer in change.copies}
        match role:
            case "sender":
                candidates = senders
            case "receiver":
                candidates = receivers
            case "bystander":
                candidates = set(self.newest().ring.processes) - senders - receivers
            case "leader":
                leader = self.leader()
                return leader if leader is not None and self.may_lose_router(leader) else None
            case "super":
                candidates = set(self.alive("super")[:1])
            case _:
                candidates = {change.id.sender}
        expendable = [
            process
            for process in sorted(candidates, key=lambda each: (each != seen_at, each))
            if process in self.nodes and self.nodes[process].is_alive and self._may_lose(process)
        ]
        return expendable[0] if expendable else None

    def _may_lose(self, process: ProcessId) -> bool:
        """Return whether enough processes of its role would remain."""
        match process.role:
            case "storage":
                return self.is_expendable(process)
            case "super":
                return self.may_lose_super(process)
            case _:
                return len(self.alive("client")) > 1


def draw_transformation(rng: random.Random, config: Rubberband, kind: str = "") -> Transformation | None:
    """Draw a plausible ring change, of the given kind if any; None if there is none."""
    target = config.target
    standbys = sorted(config.storages - {*target.processes, *config.ring.processes} - config.pending)
    placed = sorted(target.processes)
    failed = sorted(set(placed) - config.storages)
    options: list[Callable[[], Transformation]] = []
    if standbys and len(placed) < RING_MAX_SIZE:
        options.append(lambda: Expand(rng.choice(standbys), _free_position(rng, target)))
    if standbys:
        options.append(lambda: Replace(rng.choice(failed or placed), rng.choice(standbys)))
    if len(placed) > target.promised:
        options.append(lambda: Contract(rng.choice(failed or placed)))
    options.append(lambda: Rebalance(rng.choice(placed), _free_position(rng, target)))
    if kind:
        options = [make for make in options if _kind_of(make()) == kind]
    return rng.choice(options)() if options else None


def _kind_of(transformation: Transformation) -> str:
    return type(transformation).__name__.lower()


def _free_position(rng: random.Random, ring: Ring) -> int:
    """Draw an unused ring position: the middle of a key range, or anywhere."""
    if rng.random() < 0.5:
        low, high = rng.choice(ring.key_ranges)
        at = (low + high) // 2
    else:
        at = rng.getrandbits(64)
    return at if at not in ring.ids else (at + 1) % (1 << 64)


def draw_elastic_spec(rng: random.Random) -> ClusterSpec:
    """Draw a spec with short suspicion timeouts, so that repairs happen within a run."""
    spec = draw_spec(rng)
    # Small windows prolong transfers, so that faults hit them; small budgets abort them.
    storage = replace(
        spec.storage,
        copy_window_bytes=rng.choice((1, 1, 200, 8 << 20)),
        copy_bytes=rng.choice((2_000, 1 << 30, 1 << 30)),
        copy_patience_s=rng.choice((1.0, 30.0)),
    )
    return replace(
        spec,
        storages=rng.randint(3, 5),
        supers=rng.choice((1, 3, 3)),
        replication=rng.choice((1, 2, 2, 3)),
        storage=storage,
        super_=SuperTiming(suspicion_s=rng.choice((0.8, 1.5, 3.0)), ping_s=rng.choice((0.1, 0.3))),
        healing=HealingPolicy(
            action=rng.choice(("replace", "replace", "shrink", "wait")),
            delay_s=rng.choice((0.2, 1.0)),
            shrink_after_s=rng.choice((0.5, 10.0)),
        ),
    )


def draw_elastic_faults(rng: random.Random, *, span_s: float, kinds: tuple[str, ...]) -> list[Fault]:
    """Draw a schedule with about as many faults that concern ring changes as others."""
    parts = [
        tuple(kind for kind in kinds if (kind in CHANGE_FAULTS) == targets_change)
        for targets_change in (False, True)
    ]
    drawn = [draw_faults(rng, span_s=span_s, kinds=part, n_max=6) for part in parts if part]
    return sorted((fault for schedule in drawn for fault in schedule), key=lambda fault: fault.when_s)


CHANGES_MIN = 3
"""A run is extended until this many changes have begun under load."""

LONGER_S = 6.0
"""The maximum length of such an extension."""


def run_elastic_seed(
    seed: int,
    *,
    engine: Callable[[], Engine],
    judge: Judge | None = None,
    view: Callable[[Any], Any] = lambda config: config,
    factories: Factories | None = None,
    faults: Sequence[Fault] | None = None,
    kinds: tuple[str, ...] = ELASTIC_KINDS,
    cluster: Callable[..., ElasticCluster] = ElasticCluster,
    further: Sequence[Check] = (),
) -> Verdict:
    """Run one seed; see `simulation.run_seed` for the other parameters.

    `cluster` creates the world, and `further` lists additional checkers.
    """
    world = cluster(seed, engine=engine, factories=factories)
    drawn = draw_elastic_faults(world.rng, span_s=SPAN_S, kinds=kinds)
    drawn = drawn if faults is None else list(faults)
    for number in range(1, 4):
        world.add_client(f"c{number}")
    for fault in drawn:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    schedule_load(world, 0.05, SPAN_S)
    _schedule_changes(world, SPAN_S)
    world.time.run_until(SPAN_S, events_max=EVENTS_MAX)
    _run_longer(world, SPAN_S + LONGER_S)
    world.counted["under_faults"] = len(world.stages.known)
    world.crash_points.clear()
    world.heal()
    # The faults may have prevented enough changes from beginning.
    _run_longer(world, world.time.now_s() + LONGER_S)
    world.counted["begun_under_load"] = len(world.stages.known)
    # One last change without faults, which must complete.
    world.later(2.0, world.administer)
    run_to_rest(world)
    return check_elastic(world, drawn, judge or ConfigJudge(), view, further)


def _schedule_changes(world: ElasticCluster, until_s: float) -> None:
    """Schedule ring changes at random times."""
    rng = random.Random(f"{world.seed}/begins")
    when_s = rng.uniform(0.2, 1.0)
    while when_s < until_s:
        world.time.call_at(when_s, world.administer)
        when_s += rng.expovariate(1.0)


def _run_longer(world: ElasticCluster, end_s: float) -> None:
    """Continue the load until `CHANGES_MIN` changes have begun, or until `end_s`."""
    while len(world.stages.known) < CHANGES_MIN and world.time.now_s() < end_s:
        now_s = world.time.now_s()
        if not any(map(world.newest().is_member, world.alive("client"))):
            # All clients were partitioned for so long that they were expelled.
            world.add_client(f"c{len(world.clients) + 1}")
        schedule_load(world, now_s, now_s + 0.5)
        world.administer()
        world.time.run_until(now_s + 0.5, events_max=EVENTS_MAX)


def check_elastic(
    world: ElasticCluster,
    faults: list[Fault],
    judge: Judge,
    view: Callable[[Any], Any],
    further: Sequence[Check] = (),
) -> Verdict:
    """Run the cluster checkers and those for ring changes on a finished world."""
    verdict = check_cluster(world, faults, judge, view, further=(check_changes, check_rest, *further))
    verdict.counted.update({f"step_{step}": n for step, n in world.stages.counted.items()})
    return verdict


def check_changes(world: ElasticCluster, facts: Reference) -> Violations:
    """Check that every change has ended or was dropped after healing, and count the outcomes."""
    violations: Violations = []
    for record in facts.timeline.changes:
        world.count("changes")
        status = "open" if record.is_open else "ended" if record.ended is not None else "dropped"
        world.count(f"{status}_{record.kind}")
        world.count(f"changes_{status}")
        if record.is_open:
            ready = next(each.ready for each in facts.timeline.last.changes if each.id == record.change.id)
            violations.append(
                f"moves: the {record.kind} that began at {record.began} never completes; of its transfers "
                f"{record.change.copies}, {ready} are ready"
            )
    return violations


def check_rest(world: ElasticCluster, facts: Reference) -> Violations:
    """Check that engines hold exactly their final ranges, and that no change leaked a resource."""
    config = facts.timeline.last
    violations = [f"healing: {process} is still on the ring" for process in sorted(world.repairable(config))]
    gc.collect()
    for process in sorted(world.storages()):
        engine = world.nodes[process].engine
        if process not in facts.correct or not isinstance(engine, WatchedEngine) or config.changes:
            continue
        owned = config.owned_arcs(process)
        wrong = [*subtract_ranges(engine.ranges, owned), *subtract_ranges(owned, engine.ranges)]
        if wrong:
            violations.append(f"rest: {process} holds {engine.ranges}, not {owned}")
        if engine.snapshots:
            violations.append(f"rest: {process} has {len(engine.snapshots)} range snapshots open")
        if len(engine.shadows):
            violations.append(f"rest: {process} still has {len(engine.shadows)} shadow engines")
        if not owned and engine.statistics()["rows"]:
            violations.append(f"rest: {process} owns no range but has {engine.statistics()['rows']} rows")
    for process, peer in world.network.connections():
        # The chunks of an open load may still be fetched from a peer.
        if process.role == peer.role == "storage" and not (config.changes or config.loads.open):
            violations.append(f"rest: {process} and {peer} are still connected")
    return violations
