"""Old snapshots stay exact while writes of every kind change the bounds, counts and indexes that they share.

DuckDB applies the same writes, and its own transactions give the expected results.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import duckdb
import pyarrow as pa
import pytest

import crescando
from crescando.engine.scan.match.sampling import ZONED_ROWS_MIN
from crescando.engine.storage.segment import Segment
from tests.compute.compiled import using
from tests.scale import scaled

N_EVENTS, N_USERS = ZONED_ROWS_MIN + 4_000, 3_000

COLUMNS = {
    "events": "id BIGINT, ts BIGINT, owner INT, kind INT, price DOUBLE, tag TEXT, code TEXT, n INT",
    "users": "id BIGINT, badge INT, name TEXT, team INT",
}

QUERIES = [
    "SELECT count(*), min(id), max(id) FROM events",
    "SELECT min(ts), max(ts), min(price), max(price), min(n), max(n) FROM events",
    "SELECT count(*), min(badge), max(badge), max(id) FROM users",
    "SELECT count(n), sum(n), min(tag), max(tag), max(code), count(DISTINCT tag) FROM events",
    "SELECT count(*), max(id) FROM events WHERE id > {key}",
    "SELECT count(*), sum(n) FROM events WHERE ts BETWEEN {key} * 10 AND {key} * 10 + 90000",
    "SELECT count(*) FROM events WHERE ts IS NULL OR n IS NULL",
    "SELECT id, ts FROM events ORDER BY id DESC LIMIT 3",
    "SELECT id FROM events WHERE ts IS NOT NULL ORDER BY ts DESC, id LIMIT 3",
    "SELECT id FROM events WHERE kind = {small} ORDER BY id LIMIT 3",
    "SELECT * FROM events WHERE id = {key}",
    "SELECT id, tag FROM events WHERE id IN ({key}, {key} + 1, {last}, {last} - 1, {last} + 1)",
    "SELECT id FROM events WHERE ts = {key} * 10",
    "SELECT id FROM events WHERE code = 'c{key}'",
    "SELECT count(*) FROM events WHERE code >= 'c{key}'",
    "SELECT kind, count(*), max(id) FROM events GROUP BY kind",
    "SELECT upper(tag), count(*) FROM events WHERE tag LIKE '%{small}%' GROUP BY 1",
    "SELECT count(*) FROM events WHERE abs(kind - 3) * kind > {small}",
    "SELECT team, count(*), sum(n) FROM events e JOIN users u ON u.id = owner GROUP BY 1",
    "SELECT count(*), sum(u.id) FROM events e JOIN users u ON badge = owner WHERE e.id > {last} - 2000",
    "SELECT count(*), sum(team) FROM events JOIN users ON name = tag",
    "SELECT count(*), sum(u.id) FROM events JOIN users u ON name = tag AND team = kind",
    "SELECT count(*) FROM users u WHERE NOT EXISTS (SELECT 1 FROM events WHERE tag = name)",
    "SELECT count(e.id), sum(e.n) FROM users u LEFT JOIN events e ON e.id = {last} - u.id + 50",
    "SELECT count(*), sum(e.id) FROM users u JOIN events e ON e.ts = 10 * ({last} - u.id + 50)",
    "SELECT count(*), sum(e.id) FROM users u JOIN events e ON e.code = u.name",
    "SELECT count(*), sum(b.n) FROM events a JOIN events b ON b.code = a.code WHERE a.id > {last} - 300",
    "SELECT count(*) FROM events WHERE id >= (SELECT max(id) FROM events) - 5",
]


@dataclass
class State:
    """One state of the tables in both systems."""

    ours: Any
    theirs: Any
    close: Callable[[], object]
    last: int
    """The highest id that `events` had been given."""


class History:
    """Applies random writes to a store and to DuckDB, and compares their snapshots."""

    def __init__(self, store: crescando.Store[Any], oracle: Any, seed: int) -> None:
        self.store, self.oracle, self.random = store, oracle, random.Random(seed)
        self.last = {"events": 0, "users": 0}
        self.snapshots: list[State] = []
        for table, columns in COLUMNS.items():
            store.sql(f"CREATE TABLE {table} ({columns}, PRIMARY KEY (id))")
            oracle.execute(f"CREATE TABLE {table} ({columns})")
        self.insert("events", N_EVENTS)
        self.insert("users", N_USERS)

    def rows(self, table: str, ids: range) -> pa.Table:
        """Return rows whose strings, extremes and NULLs tend to be new."""
        shift = self.random.randrange(40)
        if table == "users":
            names = [f"t{x}" if x % 3 else f"c{x + N_EVENTS - N_USERS}" for x in ids]
            return pa.table({"id": ids, "badge": ids, "name": names, "team": [(x + shift) % 7 for x in ids]})
        n_tags = ids.stop // 40
        return pa.table(
            {
                "id": ids,
                "ts": [10 * x for x in ids],
                "owner": [(x + shift) % (self.last["users"] + N_USERS // 50 or N_USERS) for x in ids],
                "kind": [x % (7 + (x > N_EVENTS) * shift) for x in ids],
                "price": [(x + shift) / 4 for x in ids],
                "tag": [f"t{(x * 31 + shift) % (n_tags + 1)}" for x in ids],
                "code": [f"c{x}" for x in ids],
                "n": pa.array([None if x > N_EVENTS and x % 5 == 0 else shift - x for x in ids], pa.int32()),
            }
        )

    def new_ids(self, table: str, n_rows: int, n_old: int = 0) -> range:
        first, self.last[table] = self.last[table] + 1, self.last[table] + n_rows
        return range(first - n_old, first + n_rows)

    def mirror(self, table: str, rows: pa.Table) -> None:
        """Upsert rows in DuckDB."""
        self.oracle.register("new", rows)
        self.oracle.execute(f"DELETE FROM {table} WHERE id IN (SELECT id FROM new)")
        self.oracle.execute(f"INSERT INTO {table} SELECT * FROM new")

    def insert(self, table: str, n_rows: int) -> None:
        rows = self.rows(table, self.new_ids(table, n_rows))
        self.store.table(table).insert(rows).result()
        self.mirror(table, rows)

    def upsert(self, table: str, n_rows: int) -> None:
        rows = self.rows(table, self.new_ids(table, n_rows, n_old=n_rows))
        self.store.table(table).upsert(rows).result()
        self.mirror(table, rows)

    def load(self, write: str, ids: range) -> None:
        rows = self.rows("events", ids)
        load = self.store.begin_load("events", job=f"job {self.random.random()}", write=write)
        part = self.store.stage(load.ticket, 0, 0)
        part.write(rows)
        load.commit([part.finish()])
        if write == "overwrite":
            self.oracle.execute("DELETE FROM events")
        self.mirror("events", rows)

    def sql(self, *statements: str) -> None:
        """Run one statement alone, or several in a transaction."""
        if len(statements) == 1:
            self.store.sql(statements[0])
        else:
            self.store.run_transaction(lambda tx: [tx.sql(each) for each in statements])
        for each in statements:
            self.oracle.execute(each)

    def key(self, table: str = "events", last: int | None = None) -> int:
        """Return an id, usually near an end of the table."""
        last = last or self.last[table]
        return self.random.choice([1, last, last - self.random.randrange(50), self.random.randint(1, last)])

    def reinsert(self, table: str) -> None:
        key = self.key(table)
        self.sql(f"DELETE FROM {table} WHERE id = {key}")
        rows = self.rows(table, range(key, key + 1))
        self.store.table(table).insert(rows).result()
        self.mirror(table, rows)

    def refill_users(self) -> None:
        self.store.sql("TRUNCATE users")
        self.oracle.execute("DELETE FROM users")
        self.last["users"] = 0
        self.insert("users", N_USERS + self.random.randrange(-50, 50))

    def alter(self) -> None:
        self.store.sql("ALTER TABLE events ADD COLUMN extra INT")
        self.store.sql("ALTER TABLE events DROP COLUMN extra")

    def writes(self) -> list[Callable[[], None]]:
        """Return one write of every kind."""
        key, sql, ids = self.key, self.sql, self.new_ids
        return [
            lambda: self.insert("events", 1),
            lambda: self.insert("events", 5_000),
            lambda: self.insert("users", 40),
            lambda: self.upsert("events", 30),
            lambda: self.upsert("users", 2),
            lambda: self.reinsert("events"),
            lambda: self.reinsert("users"),
            lambda: self.load("insert", ids("events", 200)),
            lambda: self.load("upsert", ids("events", 200, n_old=200)),
            lambda: self.load("overwrite", range(20, ids("events", 20).stop)),
            lambda: sql(f"UPDATE events SET ts = -ts, price = -price, n = n * 3 WHERE id = {key()}"),
            lambda: sql(f"UPDATE events SET ts = ts + 9000000001, kind = 99 WHERE id = {key()}"),
            lambda: sql(f"UPDATE events SET ts = NULL, tag = NULL, price = NULL WHERE id >= {key()} + 1"),
            lambda: sql(f"UPDATE events SET tag = tag || 'x', n = 1 WHERE kind = {key() % 7}"),
            lambda: sql(f"UPDATE events SET code = 'c' || CAST(id + {key()} AS TEXT)"),
            lambda: sql(f"UPDATE events SET id = {ids('events', 1)[0]} WHERE id = {key() - 1}"),
            lambda: sql(f"UPDATE users SET badge = {2 * key('users')} - badge"),
            lambda: sql(f"UPDATE users SET badge = 7, name = 't7' WHERE id = {key('users')}"),
            lambda: sql(f"DELETE FROM events WHERE id = {key()}"),
            lambda: sql(f"DELETE FROM events WHERE id > {self.last['events'] - 100} OR id < 9"),
            lambda: sql(f"DELETE FROM events WHERE id % 3 = {key() % 3} AND id > {N_EVENTS - 9_000}"),
            lambda: sql(f"DELETE FROM users WHERE team IN (1, 2, {key() % 7})"),
            lambda: sql(f"DELETE FROM users WHERE id = {key('users')}", "UPDATE events SET n = n + 1"),
            self.refill_users,
            self.alter,
        ]

    def take_snapshot(self) -> None:
        theirs = self.oracle.cursor()
        theirs.execute("BEGIN; SELECT count(*) FROM events")
        if self.random.random() < 0.5:
            pinned = self.store.pin(*COLUMNS, lease_s=600)
            self.snapshots.append(State(pinned, theirs, pinned.close, self.last["events"]))
        else:
            tx = self.store.begin(isolation="repeatable read", read_only=True)
            tx.sql("SELECT id FROM users WHERE id = 1")
            self.snapshots.append(State(tx, theirs, tx.rollback, self.last["events"]))
        if len(self.snapshots) > 2:
            self.snapshots.pop(self.random.randrange(2)).close()

    def compare(self, query: str) -> None:
        """Run a query on every state. Whichever comes first fills what the others share."""
        states = [*self.snapshots, State(self.store, self.oracle, self.store.close, self.last["events"])]
        last = self.random.choice(states).last
        text = query.format(key=self.key(last=last), last=last, small=self.random.randrange(8))
        self.random.shuffle(states)
        for state in states:
            expected = state.theirs.execute(text).fetchall()
            assert Counter(state.ours.sql(text).rows()) == Counter(expected), text

    def run(self, n_queries: int) -> None:
        writes = self.writes()
        self.random.shuffle(writes)
        for write in writes:
            self.take_snapshot()
            write()
            for query in self.random.sample(QUERIES, n_queries):
                self.compare(query)


@contextmanager
def history(seed: int, kernel_set: Any, n_storages: int = 1) -> Iterator[History]:
    with (
        using(kernel_set),
        crescando.open(storages=n_storages, timeout_s=300) as store,
        duckdb.connect(config={"threads": 1}) as oracle,
    ):
        yield History(store, oracle, seed)


@pytest.mark.parametrize("seed", range(scaled(1, 6)))
def test_every_state_agrees_with_duckdb(seed: int) -> None:
    kernel_set = "numpy" if seed % 4 == 3 else "numba"
    with history(seed, kernel_set, n_storages=2 if seed % 3 == 2 else 1) as found:
        found.run(scaled(6, len(QUERIES)))


def test_the_extremes_of_a_snapshot_exclude_later_rows_of_its_last_zone() -> None:
    with history(0, "numba") as found:
        found.take_snapshot()
        found.insert("events", 1)
        extremes = "SELECT max(id), max(price), count(*) FROM events"
        [(newest, _, _)] = found.store.sql(extremes).rows()
        [(old, old_price, n_rows)] = found.snapshots[0].ours.sql(extremes).rows()
        assert (newest, old, n_rows) == (N_EVENTS + 1, N_EVENTS, N_EVENTS)
        assert [(old, old_price, n_rows)] == found.snapshots[0].theirs.execute(extremes).fetchall()


def test_the_comparison_finds_an_update_that_the_zones_miss(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Segment, "note_update", lambda *_: None)
    with history(0, "numba") as found:
        found.take_snapshot()
        found.compare(QUERIES[1])
        found.sql("UPDATE events SET ts = -5 WHERE id = 9")
        with pytest.raises(AssertionError, match="min"):
            found.compare(QUERIES[1])
