"""A simulated cluster grows and shrinks, loses power, and restarts with each host missing in turn.

The settings stay those with which it began. After a restart, the disks are read one by one: each row must be
on as many as the ring promised, or on all that are present. The missing host may then return for a second
restart. A restart may be refused only if that host had the last replica of a key range.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from crescando.common.scopes import subtract
from crescando.composition.durability.directory import DataDirectory, read_marker
from crescando.composition.durability.manifest import MANIFEST
from crescando.composition.durability.recovery import MissingReplicaError, Recovery, generation_path
from crescando.composition.durability.stored_replica import StoredReplica
from crescando.composition.durable import resume_assembly
from crescando.engine.base import Engine
from crescando.routing.moves import Contract, Expand, Replicate, Transformation
from crescando.routing.rubberband.config import Rubberband
from crescando.spec import ClusterSpec
from crescando.testing.checks.checkers import step_of
from crescando.testing.checks.judge import ReferenceLog
from crescando.testing.checks.samples import read_rows, rows_in
from crescando.testing.checks.timeline import build_timeline
from crescando.testing.checks.workload import Row, TableModel
from crescando.testing.harness.disk import SimulatedDisk
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.elastic import ELASTIC_KINDS, draw_elastic_faults, draw_elastic_spec
from crescando.testing.simulation.run import EVENTS_MAX, schedule_load
from crescando.types import FULL_RING, ProcessId, Scope
from tests.testing.worlds.durable import DurableCluster, Outage, reference_log

SPAN_S = 2.5
CHANGES = 8

SITUATIONS = (
    "more_replicas",
    "fewer_replicas",
    "more_members",
    "fewer_members",
    "under_replicated",
    "refused",
)
"""What a sample of seeds must include; the first four compare the stored ring with the settings."""

Disks = dict[str, SimulatedDisk]
"""The data directories of the hosts that are present, by node name."""


class ResizedCluster(DurableCluster):
    """A cluster whose moves also change the number of replicas; a seed mostly grows or mostly shrinks it."""

    def __init__(self, seed: int, *, engine: Callable[[], Engine]) -> None:
        rng = random.Random(f"{seed}/sizes")
        self._growth = rng.choice((0.9, 0.25))
        storages = rng.randint(1, 2) if self._growth > 0.5 else rng.randint(3, 4)
        spec = replace(draw_elastic_spec(rng), storages=storages, replication=rng.randint(1, storages))
        super().__init__(seed, engine=engine, spec=spec, n_standbys=rng.randint(0, 3))

    def draw_change(self, rng: random.Random, config: Rubberband, kind: str = "") -> Transformation | None:
        ring = config.target
        if rng.random() < 0.2:
            return super().draw_change(rng, config, kind)
        if rng.random() < 0.2:
            return Replicate(rng.randint(1, len(ring.processes)))
        if rng.random() < self._growth:
            change = super().draw_change(rng, config, "expand")
            if isinstance(change, Expand) and rng.random() < 0.6:
                return Expand(change.process, change.at, ring.replication + 1)
            return change
        process = rng.choice(ring.processes)
        fewer = Contract(process, replication=max(1, ring.replication - 1))
        return rng.choice((Contract(process), Contract(process, force=True), fewer))

    def logged_by(self, host: str) -> list[int]:
        """Return every position that a host has begun to log."""
        journal = self._journals[ProcessId("storage", host, 1)]
        return [*journal.committed, *journal.pending]


def run_restart_seed(seed: int, *, engine: Callable[[], Engine]) -> Verdict:
    """Run one seed."""
    world = ResizedCluster(seed, engine=engine)
    rng = world.disk_rng
    faults = draw_elastic_faults(world.rng, span_s=SPAN_S, kinds=ELASTIC_KINDS) if seed % 2 else []
    for number in range(1, 3):
        world.add_client(f"c{number}")
    for fault in faults:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    schedule_load(world, 0.05, SPAN_S)
    for action in (world.plan, *[world.administer] * CHANGES):
        world.time.call_at(rng.uniform(0.2, 0.8 * SPAN_S), action)
    world.time.call_at(rng.uniform(0.5, SPAN_S), world.plan_outage)
    world.time.run_until(SPAN_S, events_max=EVENTS_MAX)
    world.save_outage()
    log, violations = reference_log(world), []
    for outage in world.outages:
        for absent in hosts_of(outage):
            subject = f"after a power failure at {outage.time_s:.3f} s, without {absent}"
            violations += [f"{x}, {subject}" for x in _check_absence(world, log, outage, absent, engine)]
    return Verdict(seed, violations, faults, dict(world.counted))


def _check_absence(
    world: ResizedCluster, log: ReferenceLog, outage: Outage, absent: str, engine: Callable[[], Engine]
) -> Iterator[str]:
    disks = {host: disk_of(world.spec, host, outage) for host in hosts_of(outage)}
    present = {host: disk for host, disk in disks.items() if host != absent}
    if not present:
        return
    position = Recovery(list(present.values()), 1, partial=True).position
    before = build_timeline(log, world.first_config).at(position)
    expected = expected_rows(world, log, present, before, position)
    try:
        after = restart(world.spec, present, "second", engine)
    except MissingReplicaError:
        world.count("refused")
        if all(any(owner.node != absent for owner in each.owners) for each in before.replica_sets()):
            yield "copies: the start is refused although every key range has a replica"
        return
    _count(world, before, after)
    yield from _problems(world, before, after, present, expected, engine)
    if after.ring.replication < before.ring.promised or world.disk_rng.random() < 0.2:
        world.count("returns")
        again = restart(world.spec, disks, "third", engine)
        for problem in _problems(world, after, again, disks, expected, engine):
            yield f"{problem} once the host is back"


def hosts_of(outage: Outage) -> list[str]:
    return sorted({path.split("/")[1].removesuffix(".1") for path in outage.files if "/" in path})


def expected_rows(
    world: ResizedCluster, log: ReferenceLog, disks: Disks, config: Rubberband, position: int
) -> set[Row]:
    """Return each row as its most advanced replica has it, with the later writes that any host has logged."""
    folders = {host: f"{generation_path(1)}/{host}.1" for host in disks}
    replicas = {
        host: StoredReplica.read(disks[host], folder)
        for host, folder in folders.items()
        if MANIFEST in disks[host].names(folder)
    }
    logged = {
        p for host, x in replicas.items() for p in world.logged_by(host) if p <= min(x.position, position)
    }
    members = [each for host, each in replicas.items() if ProcessId("storage", host, 1) in config.storages]
    writes = [
        (x.position, step) for x in log.entries if (step := step_of(world.workload, x)) and not step.is_read
    ]
    rows: set[Row] = set()
    covered: Scope = ()
    for replica in sorted(members, key=lambda each: -each.position):
        model = TableModel()
        for at, step in writes:
            if at <= replica.position or at in logged:
                model.write(step)
        rows.update(rows_in(model, world.workload, subtract(replica.scope, covered)))
        covered += replica.scope
    return rows


def disk_of(spec: ClusterSpec, host: str, outage: Outage) -> SimulatedDisk:
    disk = SimulatedDisk()
    DataDirectory(disk, spec.durability, "node").commit("simulated", 1, "first")
    disk.durable |= {path: data for path, data in outage.files.items() if f"/{host}.1/" in path}
    return disk


def restart(spec: ClusterSpec, disks: Disks, start: str, engine: Callable[[], Engine]) -> Rubberband:
    """Take the steps of `cluster.nodes.recovery.startup` on every host, and return the first Config."""
    directories = {host: DataDirectory(disk, spec.durability, "node") for host, disk in disks.items()}
    generation = max(each.marker.generation for each in directories.values())
    recovery = Recovery(
        [x.disk for x in directories.values() if x.marker.generation == generation], generation
    )
    config = resume_assembly(spec, recovery.state, recovery.position, list(disks)).config
    assert isinstance(config, Rubberband)
    for host, directory in directories.items():
        directory.begin(recovery)
        if config.is_member(me := ProcessId("storage", host, 1)):
            directory.recover(me, config, recovery, engine)
        directory.prepare(recovery, start)
    for directory in directories.values():
        directory.commit("simulated", generation + 1, start)
    return config


def _problems(
    world: ResizedCluster,
    before: Rubberband,
    after: Rubberband,
    disks: Disks,
    expected: set[Row],
    engine: Callable[[], Engine],
) -> Iterator[str]:
    """Compare what the disks hold after a restart with what the previous ring promised."""
    promised, n_members = before.ring.promised, len(before.ring.processes)
    copies = Counter(row for disk in disks.values() for row in stored_rows(world, disk, engine))
    if set(copies) != expected:
        yield "durability: wrong rows"
    if wrong := set(copies.values()) - {min(promised, len(disks))}:
        yield f"copies: rows have {min(wrong)} of {promised} replicas on {len(disks)} hosts"
    if after.ring.promised != promised:
        yield f"copies: health is judged by {after.ring.promised} replicas instead of {promised}"
    if len(after.ring.processes) != min(max(n_members, promised), len(disks)):
        yield f"members: {n_members} became {len(after.ring.processes)} on {len(disks)} hosts"


def stored_rows(world: ResizedCluster, disk: SimulatedDisk, engine: Callable[[], Engine]) -> tuple[Row, ...]:
    marker = read_marker(disk)
    assert marker is not None
    recovery, target = Recovery([disk], marker.generation, partial=True), engine()
    if not recovery.state.tables:
        return ()
    recovery.restore(ProcessId("storage", "reader", 1), (FULL_RING,), target, engine)
    return read_rows(target, world.workload, (FULL_RING,))


def _count(world: ResizedCluster, before: Rubberband, after: Rubberband) -> None:
    ring, spec = before.ring, world.spec
    situations = {
        "restarts": True,
        "more_replicas": ring.promised > spec.replication,
        "fewer_replicas": ring.promised < spec.replication,
        "more_members": len(ring.processes) > spec.storages,
        "fewer_members": len(ring.processes) < spec.storages,
        "under_replicated": after.ring.replication < ring.promised,
    }
    for name, has_occurred in situations.items():
        if has_occurred:
            world.count(name)
