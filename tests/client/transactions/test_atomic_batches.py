"""Pipelined reads, failing writes and write batches equal their serial execution on PostgreSQL."""

import random
from collections import Counter
from typing import NamedTuple

import psycopg
import pytest

import crescando
from crescando.engine.scan.write import rehearsal, splitting
from crescando.errors import ReadFailedError, RowsRejectedError
from crescando.roles.storage import speculation
from tests.query.composed.comparison import postgres
from tests.scale import scaled
from tests.system import require

pytestmark = pytest.mark.differential

COLUMNS = "g int NOT NULL, a int, b int NOT NULL, s varchar(12)"
TABLES = {
    "plain": f"id int PRIMARY KEY, {COLUMNS}",
    # Without the cast, only PostgreSQL would overflow, since the store's intermediate results have 64 bits.
    "checked": f"id int PRIMARY KEY, {COLUMNS}, CHECK (a > -40), CHECK (a < b::bigint + 1000000000)",
    "keyless": f"id int, {COLUMNS}",
}
N_KEYS, N_GROUPS, N_BATCHES = 60, 5, 50


class Write(NamedTuple):
    """An update, a delete, or with `rows` an insert."""

    table: str
    where: str = ""
    changes: str = ""
    rows: tuple = ()

    def sql(self):
        if self.rows:
            rows = (", ".join("NULL" if x is None else repr(x) for x in row) for row in self.rows)
            return f"INSERT INTO {self.table} VALUES ({'), ('.join(rows)})"
        verb = f"UPDATE {self.table} SET {self.changes}" if self.changes else f"DELETE FROM {self.table}"
        return f"{verb} WHERE {self.where}"

    def submit(self, source):
        table = source.table(self.table)
        if self.rows:
            return table.insert(list(self.rows))
        return table.update(self.where, self.changes) if self.changes else table.delete(self.where)


def draw_where(rng):
    key, group = rng.randrange(N_KEYS), rng.randrange(N_GROUPS)
    return rng.choice(
        [
            f"g = {group}",
            f"g = {group}",
            f"id = {key}",
            f"id IN ({key}, {key + 1}, {key + 7})",
            f"id BETWEEN {key} AND {key + 9}",
            f"a > {rng.randrange(200)} AND g <> {group}",
            f"CASE WHEN g = {group} THEN 100 % (b - {rng.randrange(12)}) >= 0 ELSE false END",
        ]
    )


def draw_write(rng, *, in_batch=False):
    table, n = rng.choice(["plain", "plain", "checked", "keyless"]), rng.randrange(30)
    kind = rng.choices(["update", "insert", "delete"], [14, 4, 1])[0]
    if kind == "delete":
        return Write(table, draw_where(rng))
    if kind == "insert":
        keys = [rng.randrange(N_KEYS) for _ in range(rng.choice([1, 2, 3]))]
        values = [None, 5, 17, 90] if in_batch else [None, 5, 17, 90, 5, 17, -50]
        return Write(table, rows=tuple((x, x % N_GROUPS, rng.choice(values), n, "x") for x in keys))
    changes = [
        f"a = a + {n}",
        f"a = a - {n}",
        f"a = a * {rng.choice([2, 1000, 50000])}",
        f"a = {n}",
        f"b = {n}, s = 'x'",
        "b = a",
        "a = b, b = a",
        f"a = 1000 % (b - {n})",
        "s = s || 'abc'",
        f"g = (g + 1) % {N_GROUPS}, a = a + 1000000000",
    ]
    return Write(table, draw_where(rng), rng.choice(changes))


def draw_operation(rng):
    """Return SQL, a write for the table API, or a list of writes for a batch."""
    form = rng.choices(["read", "sql", "returning", "api", "batch"], [4, 6, 1, 3, 2])[0]
    if form == "read":
        table, outputs = rng.choice(list(TABLES)), rng.choice(["*", "count(*), max(a), min(b)"])
        return f"SELECT {outputs} FROM {table} WHERE g <> {rng.randrange(N_GROUPS)}"
    if form == "batch":
        return [draw_write(rng, in_batch=True) for _ in range(rng.randint(2, 4))]
    write = draw_write(rng)
    return write if form == "api" else write.sql() + " RETURNING id, a" * (form == "returning")


def on_postgres(connection, operation):
    def run(statement):
        cursor = connection.execute(statement if isinstance(statement, str) else statement.sql())
        return Counter(cursor.fetchall()) if cursor.description else cursor.rowcount

    try:
        with connection.transaction():
            return list(map(run, operation)) if isinstance(operation, list) else run(operation)
    except psycopg.DataError, psycopg.IntegrityError:
        return "fails"


def submit(store, operation):
    if isinstance(operation, str):
        return store.sql_nowait(operation)
    if isinstance(operation, Write):
        return operation.submit(store)
    batch = store.write_batch()
    for each in operation:
        each.submit(batch)
    return batch._submit(())


def outcome_of(handle):
    try:
        result = handle.result()
    except (RowsRejectedError, ReadFailedError) as error:
        return "fails" if error.applied == "no" else error
    if isinstance(result, tuple):
        return [each.affected for each in result]
    is_count = isinstance(result, crescando.WriteResult) and result.returned is None
    return result.affected if is_count else Counter(result.rows())


@pytest.fixture(scope="module")
def oracle():
    require("postgres")
    with postgres() as found:
        yield found[0]


def differences(oracle, seed, storages, n_batches=N_BATCHES):
    """Yield the operations whose results differ."""
    rng, n_failed = random.Random(seed), 0
    with crescando.open(storages=storages, replication=1) as store:
        for name, definition in TABLES.items():
            oracle.execute(f"DROP TABLE IF EXISTS {name}")
            rows = tuple((x, x % N_GROUPS, x, x % 20, "x") for x in range(0, N_KEYS, 2))
            for statement in f"CREATE TABLE {name} ({definition})", Write(name, rows=rows).sql():
                oracle.execute(statement)
                store.sql(statement)
        for _ in range(n_batches):
            operations = [draw_operation(rng) for _ in range(rng.choice([3, 10, 40]))]
            operations += [f"SELECT * FROM {name}" for name in TABLES]
            outcomes = list(map(outcome_of, [submit(store, each) for each in operations]))
            n_failed += outcomes.count("fails")
            for operation, found in zip(operations, outcomes, strict=True):
                if found != (expected := on_postgres(oracle, operation)):
                    yield operation, found, expected
    assert n_failed >= n_batches


@pytest.mark.parametrize("storages", [1, 3])
@pytest.mark.parametrize("seed", scaled([0, 1], range(40)))
def test_batches_equal_their_serial_execution(oracle, monkeypatch, seed, storages):
    if seed % 4 == 1:  # Most writes are large, and a window is halved as soon as possible.
        monkeypatch.setattr(splitting, "LARGE_ROWS_MIN", 5)
        monkeypatch.setattr(rehearsal, "PASSES_MAX", 2)
    assert next(differences(oracle, seed, storages, scaled(20, N_BATCHES)), None) is None


def test_a_planted_bug_is_found_on_one_partition(oracle, monkeypatch):
    monkeypatch.setattr("crescando.engine.scan.cycle.rehearse", lambda *_: False)
    assert next(differences(oracle, 0, 1), None) is not None


def test_a_planted_bug_is_found_on_three_partitions(oracle, monkeypatch):
    monkeypatch.setattr(speculation.WrittenRanges, "overlap", lambda self, read: False)
    assert next(differences(oracle, 0, 3), None) is not None
