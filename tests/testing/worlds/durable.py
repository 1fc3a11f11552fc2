"""A simulated cluster with disks, under loads, ring changes and faults.

At random moments, also inside disk operations, the run saves what a power failure would leave. Each
such image is recovered into a cluster of random size, with further failures during recovery. Its rows
must equal the model after all acknowledged and all committed writes, plus a prefix of any commit that
was in progress.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product
from typing import Any

from crescando.composition.durability.directory import DataDirectory
from crescando.composition.durable import LocalStore
from crescando.compute.statement.load_steps import LoadStep
from crescando.compute.statement.operations import Entry, singles
from crescando.engine.base import Engine, Results
from crescando.errors import DiskError
from crescando.roles.protocol.requests import WriteOutcome
from crescando.roles.storage.bulk.migration_worker import writes_of
from crescando.roles.storage.persistence import Journal, JournalStatus, JournalStep, LogConfig
from crescando.spec import ClusterSpec, Durability
from crescando.testing.checks.checkers import Violations, step_of
from crescando.testing.checks.judge import ConfigJudge, ReferenceLog, build_log
from crescando.testing.checks.samples import read_rows
from crescando.testing.checks.workload import Row, TableModel
from crescando.testing.harness.disk import SimulatedDisk
from crescando.testing.harness.node import SimulatedNode
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.elastic import ELASTIC_KINDS, check_elastic, draw_elastic_faults
from crescando.testing.simulation.run import EVENTS_MAX, run_to_rest, schedule_load
from crescando.types import ProcessId, Scope
from tests.testing.worlds.loading import LoadingCluster, check_loads

SPAN_S = 2.5
OUTAGES = 4


@dataclass(frozen=True, slots=True)
class Outage:
    """The files left by a power failure, and the writes that had to be durable by then."""

    time_s: float
    files: dict[str, bytes]
    required: frozenset[int]
    stable: frozenset[tuple[ProcessId, int]]
    in_progress: tuple[tuple[int, ...], ...]
    shown: int


class _ObservedJournal:
    """A journal that records the positions written to it, and when their commit returns."""

    is_waiting = False

    def __init__(self, inner: Journal, world: DurableCluster, *, is_founder: bool) -> None:
        self.pending: list[int] = []
        self.committed: list[int] = []
        self.is_founder = is_founder
        self._inner, self._world = inner, world

    def take(self, step: JournalStep, engine: Engine, held: Scope) -> None:
        if isinstance(step, LogConfig):
            self.pending.append(step.position)
        else:
            self._world.count(type(step).__name__.lower())
        self._inner.take(step, engine, held)

    def record(self, entries: Sequence[Entry], results: Sequence[Results]) -> None:
        plain = (entry for entry in writes_of(entries) if not isinstance(entry, LoadStep))
        self.pending += (operation.position for operation in singles(plain))
        self._inner.record(entries, results)

    def advance(self, budget: Any) -> None:
        self._inner.advance(budget)

    def acknowledge(self, client: ProcessId, upto: int) -> None:
        self._inner.acknowledge(client, upto)

    def note_prepared(self, took_s: float) -> None:
        self._inner.note_prepared(took_s)

    def commit(self, took_s: float) -> JournalStatus:
        status = self._inner.commit(took_s)
        self.committed += self.pending
        self.pending = []
        return status


class DurableCluster(LoadingCluster):
    """A `LoadingCluster` in which every storage process has a disk."""

    def __init__(self, seed: int, *, engine: Callable[[], Engine], **options: Any) -> None:
        self.disk_rng = rng = random.Random(f"{seed}/disks")
        self.shown = -1
        """The last position that a read without the log has shown."""
        self.outages: list[Outage] = []
        self._settings = Durability(checkpoint_bytes=rng.choice((1, 3_000, 1 << 30)))
        self._disks: list[SimulatedDisk] = []
        self._journals: dict[ProcessId, _ObservedJournal] = {}
        self._outage_in = self._failure_in = 0
        super().__init__(seed, engine=engine, **options)

    def start(self, me: ProcessId) -> None:
        if me.role != "storage":
            super().start(me)
            return
        disk, config, engine = SimulatedDisk(), self.assembly.config, self.make_engine(me)
        directory = DataDirectory(disk, self._settings)
        directory.commit("simulated", 1)
        journal = directory.journal(me)
        engine.set_ranges(config.owned_arcs(me))
        if config.is_member(me):
            for schema in config.tables:
                engine.create_table(schema)
            list(journal.initialize(config, -1, engine, None))
        disk.interrupt = partial(self._interrupt, me)
        self._disks.append(disk)
        self._journals[me] = _ObservedJournal(journal, self, is_founder=config.is_member(me))
        self.add(self.assembly.storage(me, journal=self._journals[me]), engine)

    def after_stop(self, node: SimulatedNode) -> None:
        if node.stopped.startswith(DiskError.__name__):
            node.stopped = ""  # An injected fault, like a crash.
        super().after_stop(node)

    def plan_outage(self) -> None:
        """Save an outage now, or within one of the next disk operations."""
        self._outage_in = self.disk_rng.choice((0, self.disk_rng.randint(1, 12)))
        if not self._outage_in:
            self.save_outage()

    def plan_failure(self) -> None:
        """Make one of the next disk operations fail."""
        self._failure_in = self.disk_rng.randint(1, 12)

    def _interrupt(self, me: ProcessId) -> None:
        self._outage_in -= 1
        self._failure_in -= 1
        if self._outage_in == 0:
            self.save_outage()
        if self._failure_in == 0 and self.is_expendable(me):
            self.count("disk_failures")
            raise DiskError(str(me), "simulated failure")

    def _committed(self) -> set[int]:
        """Return the positions in the logs that recovery reads.

        It ignores a process whose joining no earlier one has logged, since its writes were never visible.
        """
        positions, last = set[int](), -1
        for each in self._journals.values():
            if each.is_founder or (each.committed and each.committed[0] <= last):
                positions.update(each.committed)
                last = max([last, *each.committed, *each.pending])
        return positions

    def save_outage(self) -> None:
        """Save what a power failure would leave now."""
        files = {k: v for disk in self._disks for k, v in disk.after_power_failure(self.disk_rng).items()}
        outcomes = (*self.outcomes.values(), *self.outcomes_of_loads.values())
        required = self._committed() | {each.position for each in outcomes if isinstance(each, WriteOutcome)}
        stable = frozenset((me, self.clients[me].numbers.get(token, 0)) for me, token in self.stable)
        pending = tuple(tuple(each.pending) for each in self._journals.values() if each.pending)
        self.outages.append(
            Outage(self.time.now_s(), files, frozenset(required), stable, pending, self.shown)
        )
        self.count("outages")


def run_durable_seed(seed: int, *, engine: Callable[[], Engine], to_rest: bool = False) -> Verdict:
    """Run one seed. With `to_rest`, the cluster then heals and every other checker runs too."""
    world = DurableCluster(seed, engine=engine)
    faults = draw_elastic_faults(world.rng, span_s=SPAN_S, kinds=ELASTIC_KINDS)
    for number in range(1, 4):
        world.add_client(f"c{number}")
    for fault in faults:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    schedule_load(world, 0.05, SPAN_S)
    rng = world.disk_rng
    for action, n in ((world.plan, 3), (world.administer, 2), (world.plan_failure, rng.randint(0, 1))):
        for _ in range(n):
            world.time.call_at(rng.uniform(0.2, 0.6 * SPAN_S), action)
    for _ in range(OUTAGES):
        world.time.call_at(rng.uniform(0.3, SPAN_S), world.plan_outage)
    world.time.run_until(SPAN_S, events_max=EVENTS_MAX)
    violations: Violations = []
    if to_rest:
        world.crash_points.clear()
        world.heal()
        run_to_rest(world)
        violations += check_elastic(
            world, faults, ConfigJudge(), lambda config: config, (check_loads,)
        ).violations
    violations += check_outages(world, engine)
    return Verdict(seed, violations, faults, dict(world.counted))


def check_outages(world: DurableCluster, engine: Callable[[], Engine]) -> Violations:
    """Recover from each saved power failure, and from one now."""
    world.save_outage()
    log = reference_log(world)
    violations = [
        f"{me} failed: {node.stopped}"
        for me, node in world.nodes.items()
        if node.stopped and not node.stopped.startswith(("expelled", "removed"))
    ]
    for outage in world.outages:
        try:
            if _recovered(world, outage, engine) not in _allowed(world, outage, log):
                violations.append(f"durability: wrong rows after a power failure at {outage.time_s:.3f} s")
        except DiskError as error:
            violations.append(
                f"durability: no recovery from a power failure at {outage.time_s:.3f} s: {error}"
            )
    return violations


def reference_log(world: DurableCluster) -> ReferenceLog:
    """Return everything that the routers have ordered so far."""
    learned = {instance: batch for known in world.trace.learned.values() for instance, batch in known}
    log = build_log(sorted(learned.items()), world.assembly.config, ConfigJudge())
    world.before_checks(log)
    return log


def _allowed(world: DurableCluster, outage: Outage, log: ReferenceLog) -> list[set[Row]]:
    writes = [(x, step) for x in log.entries if (step := step_of(world.workload, x)) and not step.is_read]
    prefixes = [[each[:n] for n in range(len(each) + 1)] for each in outage.in_progress]
    allowed = []
    for positions in {outage.required.union(*choice) for choice in product(*prefixes)}:
        model = TableModel()
        for each, step in writes:
            is_stable = (each.message.sender, each.message.number) in outage.stable
            if each.position in positions or each.position <= outage.shown or is_stable:
                model.write(step)
        allowed.append({(key, *values) for key, values in model.rows.items()})
    return allowed


def _recovered(world: DurableCluster, outage: Outage, engine: Callable[[], Engine]) -> set[Row] | None:
    """Return the recovered rows, or None if a row is not stored exactly once per replica."""
    rng = world.disk_rng
    files: dict[str, bytes] | None = outage.files
    for may_fail in (rng.random() < 0.3, False):
        if files is None:
            break
        crash_states: list[dict[str, bytes]] = []
        disk = SimulatedDisk()
        disk.durable = dict(files)
        if may_fail:
            disk.interrupt = partial(_save, disk, rng, crash_states)
        storages = rng.choice((1, 1, 2))
        spec = ClusterSpec(storages=storages, replication=rng.randint(1, storages))
        store = LocalStore(disk, spec, lambda _: engine(), "")
        files = rng.choice(crash_states) if crash_states else None
    config = store.assembly.config
    rows = [
        row
        for me in store.assembly.names.storages
        for row in read_rows(store.storage(me)[0], world.workload, config.owned_arcs(me))
    ]
    return set(rows) if len(rows) == spec.replication * len(set(rows)) else None


def _save(disk: SimulatedDisk, rng: random.Random, crash_states: list[dict[str, bytes]]) -> None:
    crash_states.append(disk.after_power_failure(rng))
