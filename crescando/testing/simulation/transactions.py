"""One seed of transactions and change feeds under faults, ring changes and restarts from disk."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

import msgspec

from crescando.engine.base import Engine
from crescando.engine.kv import KvEngine
from crescando.engine.scan.engine import ScanEngine
from crescando.errors import ReadCancelledError
from crescando.spec import ClusterSpec, Durability, StorageLimits
from crescando.testing.checks.checkers import Violations
from crescando.testing.checks.samples import read_rows
from crescando.testing.checks.serial import Attempt, Point, TableView, check_serial
from crescando.testing.checks.workload import SCHEMA, Row, Workload
from crescando.testing.harness.faults import Fault, draw_faults
from crescando.testing.harness.loop import client_clock
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.applications import (
    GROUPS,
    KEYS,
    TABLES,
    TIMEOUT_S,
    Mirror,
    Observations,
    WriterApplication,
)
from crescando.testing.simulation.elastic import ELASTIC_KINDS, draw_elastic_spec
from crescando.testing.simulation.run import EVENTS_MAX, LIVENESS_S
from crescando.testing.simulation.sessions import SessionCluster, SimulatedBackend
from crescando.types import ProcessId, Scope

SPAN_S = 2.0
APPLICATIONS = ("c1", "c2")
CRASHES = ("crash_router", "crash_storage", "crash_client", "power_failure")
TRANSACTION_KINDS = (*(kind for kind in ELASTIC_KINDS if kind != "crash_super"), "power_failure")
TRANSACTION_SITUATIONS = ("commits", "aborts", "snapshots", "savepoints", "batches", "resyncs", "moves")


def is_disjoint(seed: int) -> bool:
    """Return whether a seed has no faults and gives each writer its own rows, so that nothing may abort."""
    return seed % 20 == 19


def draw_transaction_faults(seed: int) -> list[Fault]:
    """Return a seed's fault schedule."""
    if is_disjoint(seed):
        return []
    rng = random.Random(f"{seed}/faults")
    draw = partial(draw_faults, rng, span_s=SPAN_S, lengths_s=(0.05, 0.3, 1.0), n_max=3)
    return sorted(draw(kinds=CRASHES) + draw(kinds=TRANSACTION_KINDS), key=lambda fault: fault.when_s)


def _draw_spec(seed: int, rng: random.Random) -> ClusterSpec:
    spec = draw_elastic_spec(rng)
    return replace(
        spec,
        routers=3,
        supers=1,
        storages=rng.choice((3, 3, 4)),
        paxos=replace(spec.paxos, election_s=0.4),
        super_=replace(spec.super_, suspicion_s=rng.choice((0.5, 1.0)), ping_s=0.15),
        healing=replace(spec.healing, delay_s=0.2, shrink_after_s=0.5),
        storage=replace(
            spec.storage,
            copy_patience_s=1.0,
            vote_s=rng.choice((0.01, 0.3, 3.0)) if not is_disjoint(seed) else 3.0,
            feed_purge_bytes=rng.choice((1, 1, 4 << 20)),
            feed_bytes=rng.choice((8_000, 64 << 20, 64 << 20)),
        ),
        router=replace(spec.router, credit_bytes=rng.choice((500, 32 << 20))),
        durability=Durability(checkpoint_bytes=rng.choice((3_000, 1 << 30)), checkpoint_s=1e6),
    )


def run_transaction_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run one seed, under its own fault schedule or the given one."""
    faults = draw_transaction_faults(seed) if faults is None else list(faults)
    run = _TransactionRun(seed)
    world = run.world
    with client_clock(world.time):
        try:
            violations = run.execute(faults)
        finally:
            for connection in dict.fromkeys(world.connections.values()):
                connection.loop.close()
    counted = {**world.counted, "appended": sum(len(log.entries) for log in world.logs)}
    return Verdict(seed, violations, faults, counted, world.trace.digest(), world.time.now_s())


class _TransactionRun:
    def __init__(self, seed: int) -> None:
        self._rng = rng = random.Random(f"{seed}/transactions")
        engine: Callable[[], Engine] = partial(ScanEngine, block_rows=8) if seed % 3 == 0 else KvEngine
        restarts = any(fault.kind == "power_failure" for fault in draw_transaction_faults(seed))
        self.world = world = SessionCluster(
            seed, engine=engine, spec=_draw_spec(seed, rng), is_durable=rng.random() < 0.2 or restarts
        )
        world.on_client_crash = lambda name: world.later(0.1, partial(self._launch, name))
        self._history = Observations()
        self._running: dict[str, SimulatedBackend] = {}
        self._mirrors = {
            name: [Mirror(world, self._history, rng) for _ in range(1 + n)]
            for n, name in enumerate(APPLICATIONS)
        }

    def _launch(self, name: str) -> None:
        connection = self._running[name] = SimulatedBackend(self.world, name)
        for n in range(2):
            own = (
                slice(2 * APPLICATIONS.index(name) + n, None, 4)
                if is_disjoint(self.world.seed)
                else slice(None)
            )
            connection.loop.spawn(WriterApplication(connection, self._history, KEYS[own], GROUPS[own]).run())
        session = connection.session(lambda _: None, TIMEOUT_S)
        for mirror in self._mirrors[name]:
            connection.loop.spawn(mirror.run(connection, session))

    def _wait(self, condition: Callable[[], bool], what: str) -> Violations:
        clock = self.world.time
        end_s = clock.now_s() + LIVENESS_S
        while not (condition() or self.world.failures):
            if clock.now_s() > end_s or clock.n_events >= EVENTS_MAX:
                return [f"liveness: {what} after {clock.now_s():.1f} s and {clock.n_events} events"]
            clock.run_until(clock.now_s() + 0.1, events_max=EVENTS_MAX)
        return []

    def execute(self, faults: Sequence[Fault]) -> Violations:
        world, history = self.world, self._history
        for name in APPLICATIONS:
            self._launch(name)
        create = self._running[APPLICATIONS[0]].create_table
        tables = [create(msgspec.structs.replace(SCHEMA, name=name)) for name in TABLES]
        violations = self._wait(lambda: all(table.done() for table in tables), "the tables do not exist")
        for fault in faults:
            world.later(fault.when_s, partial(world.inject, fault))
        for _ in range(2):
            world.later(self._rng.uniform(0.1, 0.8 * SPAN_S), world.administer)
        world.time.run_until(world.time.now_s() + SPAN_S, events_max=EVENTS_MAX)
        world.heal()
        # A vote timeout below the cycle time is a fault too: it aborts every commit that needs votes.
        for storage in world.storages().values():
            storage.certifier.vote_s = StorageLimits().vote_s
        history.is_ending = True
        violations += self._wait(self._is_finished, "a transaction or a ring change is still pending")
        if not violations:
            violations += self._wait(self._have_converged, "mirrors and replicas still differ")
            history.views += self._final_views()
        world.end_generation()
        for connection in dict.fromkeys(world.connections.values()):
            for task in connection.loop.tasks:
                if task.done():
                    task.result()
        if is_disjoint(world.seed) and not faults:
            world.count("disjoint_runs")
            if world.counted.keys() & {"aborts", "failed_transactions", "unknown_outcomes"}:
                violations.append("disjoint: a transaction failed without a conflict or a fault")
        return [
            *world.failures,
            *check_serial(self._located(), history.views),
            *history.violations,
            *violations,
        ]

    def _is_finished(self) -> bool:
        loops = [each.loop for each in self._running.values()]
        is_done = all(task.done() and not loop.is_stopped for loop in loops for task in loop.tasks[:2])
        config = self.world.newest()
        return is_done and not config.changes and config.storages <= self.world.storages().keys()

    def _final_views(self) -> list[TableView]:
        world, config = self.world, self.world.newest()
        end = (len(world.logs) + 1, 0)
        views = [mirror.view(end) for mirrors in self._mirrors.values() for mirror in mirrors]
        for workload in map(Workload, config.tables):
            for me in sorted(config.storages & world.storages().keys()):
                if ranges := config.owned_arcs(me):
                    rows = list(read_rows(world.nodes[me].engine, workload, ranges))
                    where = partial(_is_in, workload, ranges)
                    views.append(TableView(f"replica: {me}", end, workload.schema.name, where, rows))
        return views

    def _have_converged(self) -> bool:
        views = self._final_views()
        rows = {name: {row for view in views if view.table == name for row in view.rows} for name in TABLES}
        return self._is_finished() and all(v.rows == sorted(filter(v.where, rows[v.table])) for v in views)

    def _located(self) -> list[Attempt]:
        """Return the attempts with their log positions."""
        points: dict[tuple[ProcessId, int] | None, Point] = {
            (each.message.sender, each.message.number): (generation, each.position)
            for generation, log in enumerate(self.world.logs)
            for each in log.entries
            if each.destinations is not None
        }
        for attempt, connection, submitted in self._history.attempts:
            sent = [x for x in submitted if not (x.done() and isinstance(x.exception(), ReadCancelledError))]
            located = [
                points.get(connection.messages.get(each.number)) or connection.reported.get(each.number)
                for each in sent
            ]
            if sent:
                attempt.point = located[-1]
            if sent and sent[-1].number in connection.reported and len(attempt.results) > 1:
                attempt.read_points = [each for each in located if each is not None]
                attempt.point = None
        return [attempt for attempt, _, _ in self._history.attempts]


def _is_in(workload: Workload, ranges: Scope, row: Row) -> bool:
    return any(low <= workload.ring_position(row[0]) <= high for low, high in ranges)
