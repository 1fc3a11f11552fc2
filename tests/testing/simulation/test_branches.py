"""Prepared writes, merges and column changes beside small writes to the same rows, under faults and moves.

Each write appends its number to the ``trail`` of its rows, and mixes it into ``n``. Every replica must have
the rows that running their trails serially gives, with each acknowledged write exactly once. Further
rows are inserted one by one, and removed by large deletes.
"""

import os
import sys
import time
from collections import Counter
from functools import partial, reduce
from importlib import import_module
from itertools import count

import pytest

from crescando.compute.statement.partition import position_of
from crescando.engine.scan.branches.writes import WriteBranch
from crescando.engine.storage.stale_rows import StaleRows
from crescando.errors import OperationError, SpecError, StatementError
from crescando.testing.harness import blocking
from crescando.testing.simulation.applications import PAUSE_S, TIMEOUT_S
from crescando.testing.simulation.session_runs import APPLICATIONS, SessionRun
from crescando.testing.simulation.sessions import SimulatedBackend
from tests.branches import all_large
from tests.scale import scaled

pytestmark = pytest.mark.simulation

N_ROWS, MODULUS = 12, 1_000_003
UPDATE = f"UPDATE t SET n = (3 * n + ?) % {MODULUS}, trail = trail || ? WHERE id < {N_ROWS}"
MERGES = (
    f"UPDATE t SET n = (3 * t.n + ?) % {MODULUS}, trail = t.trail || ? FROM u WHERE u.id = t.id",
    f"""INSERT INTO t SELECT id, 0, '' FROM u
        ON CONFLICT (id) DO UPDATE SET n = (3 * t.n + ?) % {MODULUS}, trail = t.trail || ?""",
)
KEYED = "(id INT PRIMARY KEY, n INTEGER, trail TEXT)"
KEYLESS = {
    1: "(id INT UNIQUE, n INTEGER, trail TEXT)",
    4: "(id INT UNIQUE, n INTEGER, trail TEXT) WITH (partition_key = 'id')",
}
"""The other definitions of the table, by the seed modulo 8."""


@pytest.fixture(autouse=True)
def without_duckdb(monkeypatch):
    """A join that storage fails would otherwise run in a thread outside the simulator."""
    monkeypatch.setitem(sys.modules, "duckdb", None)


class BranchRun(SessionRun):
    def __init__(self, seed):
        super().__init__(3 * seed)  # These seeds have the scan engine.
        self._numbers, self._is_filled, self._is_ending = count(1), False, False
        # A merge makes writes to its rows wait, which leaves other branches less to catch up with.
        self._large_updates = [UPDATE, UPDATE, *MERGES] if seed % 4 < 2 else [UPDATE]
        self._definition = KEYLESS.get(seed % 8, KEYED)
        self._keys, self._acknowledged = {}, set()
        self._inserted, self._deleted, self._deleted_below = set(), set(), 0
        for name in (
            "query.executor",
            "query.ddl.statements",
            "client.alteration.changes",
            "query.writes.staged_insert",
        ):
            import_module(f"crescando.{name}")  # The simulated clock covers only imported modules.

    def _launch(self, name):
        connection = self._running[name] = SimulatedBackend(self.world, name)

        async def run():
            await connection.loop.run_blocking(partial(self._write, connection))

        connection.loop.spawn(run())

    def _write(self, connection):
        session, random = connection.session(lambda _: None, TIMEOUT_S), connection.rng
        while not self._is_ending:
            try:
                if not self._is_filled:
                    session.sql(f"CREATE TABLE IF NOT EXISTS t {self._definition}")
                    rows = ", ".join(f"({key}, 0, '')" for key in range(N_ROWS))
                    session.sql(f"INSERT INTO t VALUES {rows} ON CONFLICT DO NOTHING")
                    session.sql("CREATE TABLE IF NOT EXISTS u (id INT PRIMARY KEY)")
                    keys = ", ".join(f"({key})" for key in range(N_ROWS))
                    session.sql(f"INSERT INTO u VALUES {keys} ON CONFLICT DO NOTHING")
                    self._is_filled = True
                elif random.random() < 0.1:
                    session.sql(f"ALTER TABLE t ALTER n TYPE {random.choice(['BIGINT', 'INTEGER'])}")
                elif random.random() < 0.3:
                    random.choice([self._insert, self._insert, self._delete])(session)
                else:
                    self._update(session, random.choice([None, random.randrange(N_ROWS)]), random)
            except OperationError, SpecError, StatementError:
                pass
            blocking.sleep(time.sleep, PAUSE_S * random.random())

    def _update(self, session, key, random):
        number = next(self._numbers)
        self._keys[number] = key
        statement = random.choice(self._large_updates) if key is None else f"{UPDATE} AND id = {key}"
        result = session.sql(statement, [number, f" {number}"])
        assert result.affected == (N_ROWS if key is None else 1)
        self._acknowledged.add(number)

    def _insert(self, session):
        key = N_ROWS + next(self._numbers)
        session.sql("INSERT INTO t VALUES (?, 0, '')", [key])
        self._inserted.add(key)

    def _delete(self, session):
        present, self._deleted_below = set(self._inserted), N_ROWS + next(self._numbers)
        session.sql("DELETE FROM t WHERE id >= ? AND id < ?", [N_ROWS, self._deleted_below])
        self._deleted |= present

    def _stored_rows(self):
        """Return the distinct rows of all replicas, and whether one lacks a row of a range that it owns."""
        config, rows, positions = self.world.newest(), set(), {}
        table = config.catalog.table("t")
        for process in config.storages:
            for key_range in config.owned_arcs(process):
                columns = self.world.nodes[process].engine.export(table.id, key_range)
                rows.update(zip(*(each.to_list() for each in columns), strict=True))
                keys = columns[0].to_list() if table.partition_key else ()  # Else positions are random.
                positions[process, key_range] = {position_of(table, key) for key in keys}
        known = set().union(*positions.values())
        lacks = any(
            own != {x for x in known if low <= x <= high} for (_, (low, high)), own in positions.items()
        )
        return sorted(rows), lacks

    def _wrong_rows(self):
        (stored, lacks_rows), orders = self._stored_rows(), set()
        rows = [row for row in stored if row[0] < N_ROWS]
        further = {key for key, _, _ in stored if key >= N_ROWS}
        spared = {key for key in self._inserted if key >= self._deleted_below}
        if lacks_rows or further & self._deleted or spared - further:
            yield f"rows: a replica has lost an insert or a delete: {further}"
        if [key for key, _, _ in rows] != list(range(N_ROWS)):
            yield f"rows: replicas differ or lack keys: {rows}"
        for key, n, trail in rows:
            numbers = list(map(int, trail.split()))
            possible = {number for number, own in self._keys.items() if own in (None, key)}
            if not Counter(possible & self._acknowledged) <= Counter(numbers) <= Counter(possible):
                yield f"rows: {key} has lost or repeated a write: {trail}"
            if n != reduce(lambda total, number: (3 * total + number) % MODULUS, numbers, 0):
                yield f"rows: {key} has the wrong value for {trail}"
            orders.add(tuple(number for number in numbers if self._keys[number] is None))
        if len(orders) > 1:
            yield f"rows: they disagree on the large writes: {orders}"

    def _is_at_rest(self):
        storages = self.world.storages().values()
        return self._is_finished() and all(x.is_idle and not x.preparations.is_active for x in storages)

    def execute(self, faults):
        for name in APPLICATIONS:
            self._launch(name)
        violations = self._wait(lambda: bool(self._acknowledged), "nothing was written")
        self._endure(faults)
        self._is_ending = True
        violations += self._wait(self._is_at_rest, "a statement, a branch or a ring change remains")
        self._end()
        return [*self.world.failures, *violations] or list(self._wrong_rows())


@pytest.mark.parametrize("seed", range(int(os.environ.get("CRESCANDO_BRANCH_SEEDS", scaled(3, 100)))))
def test_every_replica_has_the_serial_rows(seed):
    with all_large(drops=seed % 2 == 1):
        verdict = BranchRun(seed).verdict(None)
    assert verdict.is_correct, verdict.violations[:3]


def test_a_run_commits_branches(monkeypatch):
    commits, commit = [], WriteBranch.commit
    monkeypatch.setattr(WriteBranch, "commit", lambda *arguments: commits.append(1) or commit(*arguments))
    with all_large():
        BranchRun(0).verdict(None)
    assert commits


def test_a_fault_in_the_catch_up_is_found(monkeypatch):
    monkeypatch.setattr(StaleRows, "_on_update", lambda *_: None)
    with all_large():
        # About one in four of the seeds without merges finds it.
        verdicts = (BranchRun(seed).verdict(None) for seed in range(100) if seed % 4 >= 2)
        assert any(each.startswith("rows:") for verdict in verdicts for each in verdict.violations)
