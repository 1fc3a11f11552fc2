"""Simulate moves and failures under a placement, and report where the engines store each row.

The caller's checker sees rows read from the engines and the labels that the nodes were started with. It
depends neither on the plug-in's verdicts nor on the ring's idea of ownership.
"""

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from crescando.composition.assembly import Assembly
from crescando.engine.scan.engine import ScanEngine
from crescando.process import ProcessCore
from crescando.registry import Choice
from crescando.roles.storage.core import Storage
from crescando.roles.supervisor.balancing import BalancingPolicy
from crescando.roles.supervisor.core import SuperTiming
from crescando.routing.rubberband.config import Rubberband
from crescando.spec import ClusterSpec
from crescando.testing.checks.judge import ConfigJudge
from crescando.testing.checks.samples import read_rows
from crescando.testing.checks.workload import KEYS
from crescando.testing.harness.faults import Fault, draw_faults
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.elastic import (
    QUEUED_MAX,
    ElasticCluster,
    check_elastic,
    draw_elastic_spec,
    draw_transformation,
)
from crescando.testing.simulation.run import EVENTS_MAX, LIVENESS_S, schedule_load
from crescando.testing.simulation.stages import WatchedEngine
from crescando.types import ProcessId

# The wait after the probe rows are stable, and the duration of the workload and faults that follow.
_LOADED_S, _SPAN_S = 0.2, 1.5
# A party is a storage process in a ring change; "crash_at_step" crashes a process at a chosen step of one.
_KINDS = (
    "crash_storage",
    "crash_party",
    "crash_at_step",
    "crash_router",
    "pause_party",
    "drop_change",
    "reset",
)
_PROBES = range(KEYS, KEYS + 32)
"""Keys that the workload updates but never deletes, so that a missing replica is always a violation."""

_SPARES = 30
"""Number of further node names that get labels, for standbys and for expelled nodes' replacements."""


@dataclass(frozen=True, slots=True)
class StoredRow:
    """The copies of one row at one instant.

    Attributes
    ----------
    position : int
        The row's ring position.
    holders : tuple of mapping
        The labels of each running node whose engine returns the row. A move adds holders temporarily.
    down : tuple of mapping
        The labels of the failed nodes that have not been replaced; their copies can be missing.
    """

    position: int
    holders: tuple[Mapping[str, str], ...]
    down: tuple[Mapping[str, str], ...]


class _PlacedCluster(ElasticCluster):
    def __init__(
        self, seed: int, spec: ClusterSpec, is_valid: Callable[[StoredRow], bool], standbys: int
    ) -> None:
        self._is_valid = is_valid
        self._seen: dict[ProcessId, object] = {}  # Each engine's key ranges at its last inspection.
        self._keys: dict[ProcessId, set[int]] = {}  # The keys that it held then.
        self.is_loaded = False
        self.violations: dict[int, str] = {}
        super().__init__(seed, engine=ScanEngine, spec=spec, n_standbys=standbys)

    def _genesis(self) -> Rubberband:
        config = Assembly(self.spec).config
        assert isinstance(config, Rubberband)
        return config

    def _labels(self, processes: Iterable[ProcessId]) -> tuple[Mapping[str, str], ...]:
        return tuple(self.spec.labels.get(process.node, {}) for process in processes)

    def repairable(self, config: Rubberband) -> frozenset[ProcessId]:
        # Healing must replace a failed process if a standby has the same labels, since any rule accepts that.
        spare = self._labels(set(config.standbys).intersection(self.alive("storage")))
        return frozenset(each for each in super().repairable(config) if self._labels([each])[0] in spare)

    def administer(self) -> None:
        """Submit up to four random ring changes until one is permitted; the Config must refuse the rest."""
        for _ in range(4):
            config, admins = self.newest(), self.alive("client")
            change = draw_transformation(self._admin_rng, config)
            if change is None or len(config.changes) >= QUEUED_MAX:
                return
            expected = self.begin(self.clients[admins[0]], config, change)
            if config.permits(change):
                return
            if expected is not None:
                self.count("forbidden_moves")

    def after_turn(self, core: ProcessCore) -> None:
        super().after_turn(core)
        if (
            self.is_loaded
            and isinstance(core, Storage)
            and self._seen.get(core.me) != self.ranges_of(core.me)
        ):
            self.inspect([core.me])

    def crash(self, victim: ProcessId, kind: str) -> None:
        super().crash(victim, kind)
        self.count(f"{victim.role}_crashes")
        self.inspect(self.alive("storage"))

    def settle(self) -> None:
        """Run until failures have been detected and the cluster has been idle for a second."""
        idle = 0
        for _ in range(int(LIVENESS_S * 2)):
            self.time.run_until(self.time.now_s() + 0.5, events_max=EVENTS_MAX)
            is_known = self.newest().storages == set(self.alive("storage"))
            is_stable = self.leader() and not any(
                self.router(each).n_pending for each in self.alive("router")
            )
            idle = idle + 1 if is_known and is_stable and self.is_at_rest else 0
            if idle > 2:
                return

    def inspect(self, changed: Iterable[ProcessId]) -> None:
        """Read the given engines again and check every probe row."""
        self.count("inspections")
        when = f"placement: at {self.time.now_s():.3f} s"
        for process in changed:
            engine = self.nodes[process].engine
            assert isinstance(engine, WatchedEngine)
            rows = read_rows(engine.inner, self.workload, engine.ranges) if engine.ranges else ()
            if len(rows) != engine.statistics()["rows"]:
                self.violations.setdefault(-1, f"{when}, {process} stores rows outside its key ranges")
            self._seen[process], self._keys[process] = engine.ranges, {row[0] for row in rows}
        alive, config = self.alive("storage"), self.newest()
        down = self._labels(
            each for each in config.ring.processes if each not in alive or each in config.failed
        )
        for key in _PROBES:
            holders = self._labels(each for each in alive if key in self._keys.get(each, ()))
            row = StoredRow(self.workload.ring_position(key), holders, down)
            if not holders or not self._is_valid(row):
                self.violations.setdefault(key, f"{when}, {row}")


def run_placement_seed(
    seed: int,
    placement: Choice,
    labels: Sequence[Mapping[str, str]],
    replication: int,
    is_valid: Callable[[StoredRow], bool],
) -> Verdict:
    """Simulate load, random moves, crashes, healing and balancing, with all the usual cluster checks.

    Parameters
    ----------
    seed : int
    placement : str, callable or `crescando.plugin`
    labels : sequence of mapping
        The labels of each initial storage node. Standbys have the labels of one of them, or none.
    replication : int
    is_valid : callable
        Receives a `StoredRow` for each of 32 rows whenever an engine gains or loses a range, after each
        crash and at the end. It should state the rule without using the plug-in's code.
    """
    rng = random.Random(f"{seed}/placement")
    nodes = [*labels, *rng.choices([*labels, {}], k=_SPARES)]
    spec = replace(
        draw_elastic_spec(rng),
        routers=rng.choice((1, 1, 1, 3)),
        supers=1,
        storages=len(labels),
        replication=replication,
        placement=placement,
        labels={f"s{number}": each for number, each in enumerate(nodes, 1)},
        super_=SuperTiming(suspicion_s=1.5, ping_s=0.5),
        balancing=BalancingPolicy(is_on=rng.random() < 0.3, every_s=1.5, gain=0.1, rows_min=1),
    )
    world = _PlacedCluster(seed, spec, is_valid, standbys=rng.randint(2, 3))
    client = world.add_client("c1")
    token = world.submit(client, world.workload._put("insert", list(_PROBES), list(_PROBES), 0))
    while (client.core.me, token) not in world.stable and world.time.n_events < EVENTS_MAX:
        world.time.run_until(world.time.now_s() + 0.1, events_max=EVENTS_MAX)
    start_s = world.time.now_s() + _LOADED_S
    world.time.run_until(start_s, events_max=EVENTS_MAX)
    world.is_loaded = True
    world.inspect(world.alive("storage"))

    faults = [
        replace(fault, when_s=start_s + fault.when_s)
        for fault in (
            Fault(when_s=rng.uniform(0, _SPAN_S), kind="crash_storage", length_s=0.0, choice=seed),
            *draw_faults(rng, span_s=_SPAN_S, kinds=_KINDS, n_max=4),
        )
    ]
    for fault in faults:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    for _ in range(4):
        world.later(rng.uniform(0, _SPAN_S), world.administer)
    schedule_load(world, start_s, start_s + _SPAN_S)
    world.time.run_until(start_s + _SPAN_S, events_max=EVENTS_MAX)
    world.crash_points.clear()
    world.heal()
    world.settle()
    world.inspect(world.alive("storage"))
    return check_elastic(
        world, faults, ConfigJudge(), lambda config: config, [lambda *_: list(world.violations.values())]
    )
