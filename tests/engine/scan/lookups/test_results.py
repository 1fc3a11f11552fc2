"""No result depends on an index: generated statements agree with their oracles whichever indexes exist."""

import sqlite3
from contextlib import closing
from random import Random

import numpy as np
import pytest

import crescando
from crescando.compute.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.compute.kernels.lookups import ANY, COMPUTED, NULLS, POINTS, RANGE
from crescando.engine.storage import indexes, segment_set
from crescando.engine.storage.indexes import SegmentIndex
from tests.compute.compiled import using
from tests.engine.differential import Play, Shares
from tests.indexing import all_indexed
from tests.scale import scaled

TABLES = (
    "CREATE TABLE t (id bigint PRIMARY KEY, a bigint, b integer, f double precision, s text)",
    "CREATE TABLE u (id bigint PRIMARY KEY, name text)",
)


class Statements:
    """Draws statements that SQLite and crescando both accept."""

    def __init__(self, seed):
        self.random, self.n_ids = Random(seed), 0

    def value(self, column, *, may_be_null=True):
        random = self.random
        if may_be_null and random.random() < 0.1:
            return None
        if column == "a":
            return (
                random.choice((KEY_MIN, KEY_MAX, 1 << 50))
                if random.random() < 0.05
                else random.randrange(150)
            )
        if column == "s":
            return random.choice(("Name ", "name ")) + str(random.randrange(100))
        return random.randrange(-8, 8) if column == "b" else random.randrange(-200, 200) / 4

    def insert(self, n_rows):
        ids, self.n_ids = range(self.n_ids, self.n_ids + n_rows), self.n_ids + n_rows
        values = [x for key in ids for x in (key, *map(self.value, "abfs"))]
        return f"INSERT INTO t VALUES {', '.join(['(?, ?, ?, ?, ?)'] * n_rows)}", values

    def condition(self):
        random, column = self.random, self.random.choice("aabfs")
        values = [self.value(column, may_be_null=False) for _ in range(3)]
        forms = [(f"{column} = ?", values[:1]), (f"{column} IN (?, ?, ?)", values), (f"{column} IS NULL", [])]
        if column == "s":
            forms += [("lower(s) = ?", [values[0].lower()]), ("s <> ?", values[:1])]
        else:
            forms += [(f"{column} {random.choice(('<', '<=', '>', '>='))} ?", values[:1])]
            forms += [(f"{column} BETWEEN ? AND ?", sorted(values)[:2]), (f"{column} IS NOT NULL", [])]
            forms += [(f"({column}, id) {random.choice('<>')} (?, ?)", [values[0], random.randrange(600)])]
        return random.choice(forms)

    def where(self, n_least=1):
        conditions = [self.condition() for _ in range(self.random.randint(n_least, 2))]
        text = " AND ".join(sql for sql, _ in conditions)
        return text and f"WHERE {text}", [x for _, values in conditions for x in values]

    def write(self):
        random, (where, values) = self.random, self.where()
        column, kind = random.choice("abfs"), random.random()
        if kind < 0.3:
            return self.insert(random.choice((1, 1, 5, 40)))
        if kind < 0.6:
            return f"UPDATE t SET {column} = ? WHERE id = ?", [
                self.value(column),
                random.randrange(self.n_ids),
            ]
        if kind < 0.9:
            return f"UPDATE t SET {column} = ? {where} AND b = ?", [
                self.value(column),
                *values,
                self.value("b"),
            ]
        return f"DELETE FROM t {where} AND a = ?", [*values, self.value("a")]

    def read(self):
        random, kind = self.random, self.random.random()
        where, values = self.where(0 if kind < 0.5 else 1)
        if kind < 0.5:
            directions = "ASC NULLS FIRST", "ASC NULLS LAST", "DESC NULLS FIRST", "DESC NULLS LAST"
            order = [f"{x} {random.choice(directions)}" for x in random.sample("abf", random.randint(1, 2))]
            limit = f"LIMIT {random.choice((0, 1, 3, 20))} OFFSET {random.choice((0, 0, 2))}"
            return f"SELECT id, a, s FROM t {where} ORDER BY {', '.join(order)}, id {limit}", values
        if kind < 0.7:
            return f"SELECT * FROM t {where} ORDER BY id", values
        if kind < 0.85:
            return f"SELECT count(*), min(f), max(id) FROM t {where}", values
        sql = "SELECT count(*), min(t.id) FROM u JOIN t ON t.a = u.id WHERE name IN (?, ?)"
        return sql, [f"u{random.randrange(150)}" for _ in range(2)]


def compare_with_sqlite(seed, n_steps, **options):
    draw = Statements(seed)
    with crescando.open(**options) as store, closing(sqlite3.connect(":memory:")) as oracle:
        users = [(f"INSERT INTO u VALUES {', '.join(f"({x}, 'u{x}')" for x in range(150))}", [])]
        for sql, values in [*((x, []) for x in TABLES), *users, *(draw.insert(200) for _ in range(3))]:
            store.sql(sql, values)
            oracle.execute(sql, values)
        for _ in range(n_steps):
            sql, values = draw.write() if draw.random.random() < 0.35 else draw.read()
            found, expected = store.sql(sql, values), oracle.execute(sql, values).fetchall()
            if sql.startswith("SELECT"):
                assert found.rows() == expected, (seed, sql, values)
        sql = "SELECT * FROM t ORDER BY id"
        assert store.sql(sql).rows() == oracle.execute(sql).fetchall()


@pytest.fixture(autouse=True)
def small_segments(monkeypatch):
    monkeypatch.setattr(segment_set, "SEGMENT_ROWS_MAX", 256)
    monkeypatch.setattr(segment_set, "SMALL_ROWS", 16)


@pytest.mark.parametrize("seed", range(scaled(1, 20)))
@pytest.mark.parametrize(("drops", "partitions"), [(False, 1), (True, 1), (True, 3)])
def test_statements_agree_with_sqlite(seed, drops, partitions):
    with using("numba"), all_indexed(drops=drops) as n_served:
        compare_with_sqlite(3 * seed + drops + partitions, scaled(400, 2_000), storages=partitions)
    assert all(n_served[each] for each in (POINTS, RANGE, NULLS, COMPUTED, ANY))


def test_statements_agree_with_sqlite_without_compiled_kernels(monkeypatch):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    with using("numpy"), all_indexed() as n_served:
        compare_with_sqlite(0, 300)
    assert all(n_served[each] for each in (POINTS, RANGE, NULLS, COMPUTED))


@pytest.mark.parametrize("seed", range(scaled(2, 40)))
def test_batches_agree_with_the_model(seed):
    with (
        all_indexed(drops=seed % 2) as n_served,
        closing(Play(seed, plain=seed % 3 == 0, others=(2,))) as game,
    ):
        for _ in range(10):
            game.next_batch(Shares(), 12)
    assert n_served


def _forgetting_updates(behind):
    return lambda self, n_rows: (rows := behind(self, n_rows))[rows >= self.n_covered]


def _forgetting_earlier_keys(caught_up):
    return lambda self, *rows: caught_up(SegmentIndex(self.columns, self.n_covered, self.main), *rows)


@pytest.mark.parametrize(
    ("name", "fault"), [("behind", _forgetting_updates), ("caught_up", _forgetting_earlier_keys)]
)
def test_a_planted_fault_in_catching_up_is_found(name, fault, monkeypatch):
    monkeypatch.setattr(SegmentIndex, name, fault(getattr(SegmentIndex, name)))
    with using("numba"), all_indexed(), pytest.raises(AssertionError):
        compare_with_sqlite(1, 3_000)


@pytest.mark.parametrize("n_bits", [3, 30, 50, 64])
def test_a_run_is_sorted_whatever_the_spread_of_its_keys(n_bits, monkeypatch):
    monkeypatch.setattr(indexes, "SORTED_ROWS", 100)
    monkeypatch.setattr(indexes, "CONVERTED_ROWS", 64)
    random = np.random.default_rng(n_bits)
    # Most keys differ only in the low bits, which the first pass drops because of the outliers.
    keys = random.integers(-4, 4, 1_000)
    keys[::50] = random.integers(-(1 << n_bits - 1), (1 << n_bits - 1) - 1, 20)
    steps, keyed = indexes.sort_run(keys, np.arange(1_000) >= 5, np.arange(5)), range(5, 1_000)
    with pytest.raises(StopIteration) as stop:  # noqa: PT012
        while True:
            next(steps)
    rows = (stop.value.value.entries & 0xFFFFF).tolist()
    assert rows == [*sorted(keyed, key=keys.item), *range(5)]
    assert stop.value.value.fences.tolist() == keys[rows[:995:16]].tolist()
