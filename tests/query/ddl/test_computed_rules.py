"""Computed unique keys and generated columns on every write path, against SQLite; and SET CONSTRAINTS."""

import random
import sqlite3
from contextlib import closing, nullcontext
from itertools import count

import pytest

import crescando
from crescando import col, errors
from crescando.client.integrity.keys import ComputedKey
from crescando.expressions.binder import generated
from crescando.query.ddl.rendering import create_table_statement
from tests.scale import quick_cases, scaled

SCHEMA = (
    "CREATE TABLE t (id INT NOT NULL {}, s TEXT, a INT, b INT, g INT GENERATED ALWAYS AS (a * 3 + b) STORED "
    "UNIQUE CHECK (g <> 7))",
    "CREATE UNIQUE INDEX folded ON t (lower(s), b % 2)",
    "CREATE UNIQUE INDEX partial ON t (a) WHERE b > 2",
)
JOBS = count()
NAMES = "id", "s", "a", "b"
INSERT = "INSERT INTO t (id, s, a, b) VALUES (:id, :s, :a, :b)"
UPSERT = f"{INSERT} ON CONFLICT (id) DO UPDATE SET "


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=2, timeout_s=60) as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("DROP TABLE IF EXISTS t CASCADE")
    return shared


def load(store, rows, write="insert"):
    with store.begin_load("t", job=f"job {next(JOBS)}", write=write, columns=list(rows[0])) as begun:
        part = store.stage(begun.ticket, 0, 0)
        part.write(rows)
        begun.commit([part.finish()])


def only(row, *names):
    return {name: row[name] for name in names}


# A statement for SQLite, and its equivalent if that is not the same statement.
ANY_TABLE = [
    (INSERT, None),
    (INSERT, lambda store, row: store.table("t").insert(row).result()),
    (INSERT, lambda store, row: store.table("t").insert([(*row.values(), None)]).result()),
    (INSERT, lambda store, row: load(store, [row])),
    (f"{INSERT}, (:id + 50, upper(:s), :b, :a)", None),
    (f"{INSERT} ON CONFLICT DO NOTHING", None),
    (INSERT.replace("INSERT", "REPLACE"), None),
    (f"{INSERT} ON CONFLICT (a) WHERE b > 2 DO UPDATE SET b = excluded.b - 1", None),
    (f"{INSERT} ON CONFLICT (lower(s), b % 2) DO UPDATE SET a = excluded.a", None),
    (f"{INSERT} ON CONFLICT (g) DO UPDATE SET s = excluded.s", None),
    ("UPDATE t SET s = :s, b = :b WHERE g = :id", None),
    ("DELETE FROM t WHERE a = :a OR id = :id", None),
]
WITH_KEY = [
    ("UPDATE t SET a = b, b = :b WHERE id = :id", None),
    ("UPDATE t SET a = o.b + 1, b = :b FROM t o WHERE o.id = t.id AND t.id = :id", None),
    (
        "UPDATE t SET b = :b WHERE id = :id",
        lambda store, row: (
            store.table("t").update(set={"b": row["b"]}, where=col("id") == row["id"]).result()
        ),
    ),
    (
        "UPDATE t SET a = :a, b = :b WHERE id = :id",
        lambda store, row: load(store, [only(row, "id", "a", "b")], "update"),
    ),
    (UPSERT + "s = :s, a = :a, b = :b", lambda store, row: load(store, [row], "upsert")),
    (UPSERT + "s = :s, a = :a, b = :b", lambda store, row: store.table("t").upsert(row).result()),
    (
        "INSERT INTO t (id, b) VALUES (:id, :b) ON CONFLICT (id) DO UPDATE SET b = :b",
        lambda store, row: store.table("t").upsert(only(row, "id", "b")).result(),
    ),
]


def compare(store, key, n_statements):
    generator = random.Random(1)
    with closing(sqlite3.connect(":memory:")) as peer:
        for each in SCHEMA:
            store.sql(each.format(key))
            peer.execute(each.format(key))
        for _ in range(n_statements):
            text, equivalent = generator.choice(ANY_TABLE + WITH_KEY * bool(key))
            choices = range(16), [None, *"abcABC"], [None, *range(6)], [None, *range(6)]
            row = dict(zip(NAMES, map(generator.choice, choices), strict=True))
            params, outcomes = {name: row[name] for name in NAMES if f":{name}" in text}, []
            try:
                peer.execute(text, params)
            except sqlite3.IntegrityError:
                outcomes.append("SQLite rejects it")
            try:
                if equivalent:
                    equivalent(store, row)
                else:
                    with store.begin() if generator.random() < 0.5 else nullcontext(store) as session:
                        session.sql(text, params)
            except (errors.RowsRejectedError, errors.LoadConflictError) as error:
                outcomes.append(error)
            assert len(outcomes) != 1, (text, row, outcomes)
            stored = store.sql("SELECT * FROM t").rows()
            assert sorted(stored, key=repr) == sorted(peer.execute("SELECT * FROM t"), key=repr), (text, row)


@quick_cases(every=2)
@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_random_writes_equal_sqlite(store, key):
    compare(store, key, scaled(60, 2000))


@pytest.mark.parametrize(
    "bug", [(ComputedKey, "of_row", lambda *_: (None,)), (generated, "generated_from", lambda *_: [])]
)
def test_the_comparison_finds_planted_bugs(store, monkeypatch, bug):
    monkeypatch.setattr(*bug)
    with pytest.raises(AssertionError, match=":b"):
        compare(store, "PRIMARY KEY", 150)


def test_generated_columns_in_the_table_api(store):
    store.sql(
        "CREATE TABLE t (id SERIAL PRIMARY KEY, a INT, b INT, g INT GENERATED ALWAYS AS (id + a / b) STORED)"
    )
    table = store.table("t")
    table.insert([{"a": 4, "b": 2}, {"a": 1}]).result()
    load(store, [{"id": 100, "a": 9, "b": 3, "g": 0}])
    store.sql_many("UPDATE t SET b = ? WHERE id = ?", [(1, 1), (1, 2)])
    for sqlstate, refused in [
        ("428C9", lambda: table.insert({"g": 1})),
        ("428C9", lambda: table.update(set={"g": 1}, where="id = 1")),
        ("22012", lambda: table.insert({"a": 1, "b": 0}).result()),
        ("22012", lambda: load(store, [{"a": 1, "b": 0}])),
        ("0A000", lambda: load(store, [{"id": 1, "a": 1}], "update")),
        ("42P16", lambda: table.drop_column("a")),
    ]:
        with pytest.raises(errors.CrescandoError) as raised:
            refused()
        assert raised.value.sqlstate == sqlstate
    table.rename_column("a", "c")
    table.upsert({"id": 2, "c": 5}).result()
    assert store.sql("SELECT g FROM t ORDER BY id").rows() == [(5,), (7,), (103,)]


def test_a_session_with_an_outdated_definition(store):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY, a INT)")
    with store.session("other") as other:
        table = other.table("t")
        table.insert({"id": 1, "a": 1}).result()
        store.sql("ALTER TABLE t ADD g INT GENERATED ALWAYS AS (-a) STORED")
        table.insert({"id": 2, "a": 2}).result()
        store.sql("CREATE UNIQUE INDEX ON t (abs(g))")
        with pytest.raises(errors.ConstraintError):
            table.insert((3, -2, None)).result()
        store.sql("ALTER TABLE t ALTER g DROP EXPRESSION")
        table.update(set={"a": 5}, where="id = 1").result()
    assert store.sql("SELECT * FROM t ORDER BY id").rows() == [(1, 5, -1), (2, 2, -2)]


def test_loads_treat_null_as_a_value(store):
    store.sql("CREATE TABLE t (a INT, b TEXT, UNIQUE NULLS NOT DISTINCT (a, b))")
    store.sql("CREATE UNIQUE INDEX ON t (10 / a) WHERE b = 'z'")
    load(store, [{"a": 0}, {"a": None}])
    for rows in (
        [{"a": None}],
        [{"b": "x"}] * 2,
        [{"a": 0, "b": "z"}],
        [{"a": 4, "b": "z"}, {"a": 5, "b": "z"}],
    ):
        with pytest.raises(errors.ConstraintError):
            load(store, rows)


def test_definitions_survive_restarts_backups_and_rendering(store, tmp_path):
    with crescando.open(tmp_path / "db") as first:
        for each in (
            *SCHEMA,
            "ALTER TABLE t ADD UNIQUE NULLS NOT DISTINCT (s) DEFERRABLE",
            "ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES t MATCH FULL ON DELETE SET DEFAULT (a) DEFERRABLE",
            "CREATE INDEX ON t USING brin (a)",
            "INSERT INTO t (id, a, b) VALUES (1, 1, 1)",
        ):
            first.sql(each.format("PRIMARY KEY"))
        schema = first.table("t").schema
    with crescando.open(tmp_path / "db") as second:
        assert second.table("t").schema == schema
        crescando.backup(second, tmp_path / "backup")
    crescando.restore(store, tmp_path / "backup")
    assert store.sql("SELECT g FROM t").rows() == [(4,)]
    restored = store.table("t").schema
    for each in ("DROP TABLE t", *create_table_statement(schema).split(";")):
        store.sql(each)
    for each in (restored, store.table("t").schema):
        assert (each.columns, {*each.constraints}, each.indexes) == (
            schema.columns,
            {*schema.constraints},
            schema.indexes,
        )


def test_set_constraints(store):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY, up INT CONSTRAINT link REFERENCES t DEFERRABLE)")
    with store.session("other") as session, session.begin() as tx:
        tx.sql_nowait("SET CONSTRAINTS Link DEFERRED")
        tx.sql("INSERT INTO t VALUES (1, 2)")
        with pytest.raises(errors.ConstraintError, match="link"):
            tx.sql("SET CONSTRAINTS ALL IMMEDIATE")
        tx.sql("INSERT INTO t VALUES (2, 3)")  # The failure has not changed the mode.
        tx.sql("INSERT INTO t VALUES (3, 1)")
        tx.sql("SET CONSTRAINTS ALL IMMEDIATE")
        with pytest.raises(errors.ConstraintError, match="link"):
            tx.sql("DELETE FROM t WHERE id = 1")
    assert len(store.sql("SELECT * FROM t")) == 3
