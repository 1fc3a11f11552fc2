"""A simulated cluster loses power, and the files of some hosts are shortened before it restarts.

A restart must give all replicas the same rows, with every write up to the end of any remaining log. A refusal
must name a damaged directory and change nothing. If the other hosts own every range, there must be none, or
the remedy that it offers must work.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from crescando.composition.durability.recovery import Recovery
from crescando.engine.kv import KvEngine
from crescando.errors import DiskError
from crescando.testing.checks.judge import ReferenceLog
from crescando.testing.checks.timeline import build_timeline
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.elastic import ELASTIC_KINDS, draw_elastic_faults
from crescando.testing.simulation.run import EVENTS_MAX, schedule_load
from tests.composition.durability.accidents import ACCIDENTS, after_accident, folders_of
from tests.testing.worlds.durable import Outage, reference_log
from tests.testing.worlds.restarts import (
    SPAN_S,
    Disks,
    ResizedCluster,
    disk_of,
    expected_rows,
    hosts_of,
    restart,
    stored_rows,
)

OUTAGES = 3
TRIALS = 3
"""The damaged copies of each power failure's files."""


def run_short_log_seed(seed: int) -> Verdict:
    """Run one seed."""
    world = ResizedCluster(seed, engine=KvEngine)
    rng = world.disk_rng
    faults = draw_elastic_faults(world.rng, span_s=SPAN_S, kinds=ELASTIC_KINDS) if seed % 2 else []
    world.add_client("c1")
    for fault in faults:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    schedule_load(world, 0.05, SPAN_S)
    for action in (world.plan, world.plan, *[world.administer] * 4):
        world.time.call_at(rng.uniform(0.2, 0.8 * SPAN_S), action)
    for _ in range(OUTAGES):
        world.time.call_at(rng.uniform(0.3, SPAN_S), world.plan_outage)
    world.time.run_until(SPAN_S, events_max=EVENTS_MAX)
    world.save_outage()
    log, violations = reference_log(world), []
    for index, outage in enumerate(world.outages):
        # This raises if the power failure alone prevents a start.
        position = Recovery(list(_disks(world, outage).values()), 1).position
        ranges = build_timeline(log, world.first_config).at(position).replica_sets()
        snapshots, folders = [each.files for each in world.outages[:index]], folders_of(outage.files)
        for _ in range(TRIALS):
            files, accidents = outage.files, {}
            for folder in rng.sample(folders, rng.choice((1, rng.randint(1, len(folders))))):
                accident = accidents[folder.split("/")[1].removesuffix(".1")] = rng.choice(ACCIDENTS)
                files = after_accident(files, folder, accident, snapshots, rng)
            is_covered = all(any(x.node not in accidents for x in each.owners) for each in ranges)
            disks = _disks(world, replace(outage, files=files))
            for problem in _check(world, log, disks, set(accidents), is_covered=is_covered):
                violations.append(f"{problem}, after {accidents} at {outage.time_s:.3f} s")
    return Verdict(seed, violations, faults, dict(world.counted))


def _disks(world: ResizedCluster, outage: Outage) -> Disks:
    return {host: disk_of(world.spec, host, outage) for host in hosts_of(outage)}


def _check(
    world: ResizedCluster, log: ReferenceLog, disks: Disks, victims: set[str], *, is_covered: bool
) -> Iterator[str]:
    before = {host: dict(disk.durable) for host, disk in disks.items()}
    try:
        position = Recovery(list(disks.values()), 1).position
        config = build_timeline(log, world.first_config).at(position)
        expected = expected_rows(world, log, disks, config, position)
        after = restart(world.spec, disks, "second", KvEngine)
    except DiskError as error:
        world.count("refused_with_remedy" if is_covered else "refused")
        if not any(f"{host}.1/" in str(error) for host in victims) or "backup" not in str(error):
            yield f"refusal: no file or remedy in '{error}'"
        if before != {host: disk.durable for host, disk in disks.items()}:
            yield "refusal: the files have changed"
        if is_covered:
            moved = {host for host in victims if f"/{host}.1 " in str(error).partition(" only in ")[2]}
            others = {host: disk for host, disk in disks.items() if host not in moved}
            if moved:
                yield from _check(world, log, others, victims, is_covered=True)
            else:
                yield f"refusal: every range has an intact owner, but '{error}'"
        return
    world.count("started")
    copies = Counter(row for disk in disks.values() for row in stored_rows(world, disk, KvEngine))
    if set(copies.values()) - {after.ring.replication}:
        yield "durability: the replicas differ"
    elif set(copies) != expected:
        yield "durability: wrong rows"
