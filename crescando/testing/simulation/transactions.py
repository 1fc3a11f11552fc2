"""One seed of transactions and change feeds under faults, ring changes and restarts from disk."""

from collections.abc import Sequence
from functools import partial
from typing import Any

import msgspec

from crescando.errors import ReadCancelledError
from crescando.testing.checks.checkers import Violations
from crescando.testing.checks.samples import read_rows
from crescando.testing.checks.serial import Attempt, Point, TableView, check_serial
from crescando.testing.checks.workload import SCHEMA, Row, Workload
from crescando.testing.harness.faults import Fault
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
from crescando.testing.simulation.references import as_reference, has_references
from crescando.testing.simulation.session_runs import APPLICATIONS, SessionRun, is_disjoint
from crescando.testing.simulation.sessions import SimulatedBackend
from crescando.types import ProcessId, Scope

TRANSACTION_SITUATIONS = ("commits", "aborts", "snapshots", "savepoints", "batches", "resyncs", "moves")


def run_transaction_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run one seed, under its own fault schedule or the given one."""
    return TransactionRun(seed).verdict(faults)


class TransactionRun(SessionRun):
    """Writers and mirrors on the `TABLES`, whose observations are compared with a serial replay."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._history = Observations()
        self._mirrors = {
            name: [Mirror(self.world, self._history, self._rng) for _ in range(1 + n)]
            for n, name in enumerate(APPLICATIONS)
        }

    def _launch(self, name: str) -> None:
        connection = self._running[name] = SimulatedBackend(
            self.world, name, takes_locks=self.world.seed % 5 == 1
        )
        for n in range(2):
            own = (
                slice(2 * APPLICATIONS.index(name) + n, None, 4)
                if is_disjoint(self.world.seed)
                else slice(None)
            )
            connection.loop.spawn(self._writer(connection, KEYS[own], GROUPS[own]))
        session = connection.session(lambda _: None, TIMEOUT_S)
        for mirror in self._mirrors[name]:
            connection.loop.spawn(mirror.run(connection, session))

    def _writer(self, connection: SimulatedBackend, keys: Sequence[int], groups: Sequence[int]) -> Any:
        return WriterApplication(connection, self._history, keys, groups).run()

    def execute(self, faults: Sequence[Fault]) -> Violations:
        world, history = self.world, self._history
        for name in APPLICATIONS:
            self._launch(name)
        create = self._running[APPLICATIONS[0]].ddl.create_table
        first, *others = (msgspec.structs.replace(SCHEMA, name=name) for name in TABLES)
        tables = list(map(create, (as_reference(first) if has_references(world.seed) else first, *others)))
        violations = self._wait(lambda: all(table.done() for table in tables), "the tables do not exist")
        self._endure(faults)
        history.is_ending = True
        violations += self._wait(self._is_finished, "a transaction or a ring change is still pending")
        if not violations:
            violations += self._wait(self._have_converged, "mirrors and replicas still differ")
            history.views += self._final_views()
        self._end()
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
