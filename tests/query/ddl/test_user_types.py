"""Enums and domains in the catalog, and their enforcement in every kind of write."""

from functools import partial
from uuid import uuid4

import pyarrow as pa
import pytest

import crescando
from crescando import backup, col, restore
from crescando.client.alteration.attempts import SchemaChange
from crescando.errors import CrescandoError, RefusedError

SCHEMA = (
    "CREATE TYPE mood AS ENUM ('sad', 'ok')",
    "CREATE DOMAIN score AS integer DEFAULT 1 NOT NULL CHECK (VALUE > 0)",
    "CREATE TABLE t (id integer PRIMARY KEY, m mood, s text, ms mood[])",
    "CREATE TABLE d (id integer PRIMARY KEY, n score)",
    "CREATE VIEW v AS SELECT id FROM t WHERE m > 'sad'",
    "INSERT INTO t VALUES (1, 'ok', 'sad'), (2, 'sad', 'no')",
)


def sql(store, *statements):
    return [store.sql(each) for each in statements][-1]


def sqlstate(action):
    with pytest.raises(CrescandoError) as caught:
        action()
    return caught.value.sqlstate


def load(store, rows):
    with store.begin_load("t", job=uuid4().hex) as job, store.stage(job.ticket, 0, 0) as part:
        part.write(rows)
        job.commit([part.finish()])


@pytest.fixture
def store():
    with crescando.open() as opened:
        sql(opened, *SCHEMA)
        yield opened


def test_every_kind_of_write_checks_the_labels(store):
    t = store.table("t")
    writes = [
        lambda x: t.insert({"id": 3, "m": x}).result(),
        lambda x: t.insert([(4, x, None, None), (5, None, None, None)]).result(),
        lambda x: t.upsert({"id": 3, "m": x}).result(),
        lambda x: load(store, pa.table({"id": [7], "m": [x]})),
        lambda x: t.update(col("id") == 3, {"m": x}).result(),
        lambda x: store.sql("INSERT INTO t (id, m) VALUES (8, ?)", [x]),
        lambda x: store.sql("INSERT INTO t (id, m) SELECT 9, ?", [x]),
        lambda x: store.sql("INSERT INTO t (id) VALUES (3) ON CONFLICT (id) DO UPDATE SET m = ?", [x]),
        lambda x: store.sql(
            "UPDATE t SET m = u.x FROM (SELECT 3 AS id, ?::mood AS x) u WHERE u.id = t.id", [x]
        ),
        lambda x: store.sql_many("UPDATE t SET m = ? WHERE id = ?", [("ok", 3), (x, 4)]),
        lambda x: t.insert([(6, None, None, [x, None])]).result(),
        lambda x: store.sql("UPDATE t SET ms = ? WHERE id = 3", [[x]]),
    ]
    for number, write in enumerate(writes):
        assert sqlstate(partial(write, "no")) == "22P02", number
        write("ok")
        assert sqlstate(partial(write, "no")) == "22P02", number  # Now with a cached plan.
    assert sqlstate(lambda: t.update(col("id") < 3, {"m": col("s")}).result()) == "22P02"
    assert list(store.sql("SELECT m FROM t WHERE id < 3 ORDER BY id")) == [("ok",), ("sad",)]
    with pytest.raises(CrescandoError, match="enum mood: \"no\", in column 'm' of table 't'"):
        writes[0]("no")
    assert not t.schema.has_rules  # Such a table keeps the fastest write paths.


def test_a_session_with_an_old_definition_follows_changes(store):
    with store.session("other") as other:
        t, d = other.table("t"), other.table("d")
        d.insert({"id": 1}).result()
        sql(store, "ALTER TYPE mood ADD VALUE 'no'")
        t.update(col("id") < 3, {"m": col("s")}).result()
        sql(store, "ALTER TYPE mood ADD VALUE 'new'")
        t.insert({"id": 3, "m": "new"}).result()
        sql(store, "ALTER TYPE mood RENAME VALUE 'new' TO 'newer'")
        assert sqlstate(lambda: t.insert({"id": 4, "m": "new"}).result()) == "22P02"
        sql(store, "ALTER DOMAIN score ADD CHECK (VALUE < 9)")
        assert sqlstate(lambda: d.insert({"id": 2, "n": 9}).result()) == "23514"


def test_types_survive_a_restart_and_a_restore(tmp_path):
    def check(store):
        assert (store.tables(), store.views()) == (("d", "t"), ("v",))
        assert len(store.sql("SELECT * FROM information_schema.tables")) == 3
        assert sqlstate(lambda: store.table("d").insert({"id": 1, "n": 0}).result()) == "23514"
        sql(store, "ALTER TYPE mood RENAME VALUE 'sad' TO 'low'", "ALTER DOMAIN score SET DEFAULT 2")
        assert list(sql(store, "INSERT INTO d VALUES (1)", "SELECT n FROM d")) == [(2,)]
        assert list(sql(store, "SELECT min(m), (SELECT id FROM v) FROM t")) == [("low", 1)]

    with crescando.open(path=tmp_path / "data") as store:
        sql(store, *SCHEMA)
        backup(store, tmp_path / "backup")
    with crescando.open(path=tmp_path / "data") as store:
        check(store)
    with crescando.open() as store:
        restore(store, tmp_path / "backup")
        check(store)


@pytest.mark.parametrize(
    ("change", "expected"),
    [("ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'", (1, "fine")), ("DROP TYPE mood CASCADE", (1,))],
)
def test_a_change_includes_a_table_that_is_created_meanwhile(store, monkeypatch, change, expected):
    def commit(*arguments):
        monkeypatch.undo()
        sql(other, "CREATE TABLE late (id integer, m mood)", "INSERT INTO late VALUES (1, 'ok')")
        return SchemaChange.commit(*arguments)

    with store.session("other") as other:
        monkeypatch.setattr(SchemaChange, "commit", commit)
        sql(store, change)
    assert list(store.sql("SELECT * FROM late")) == [expected]


def test_the_catalog_refuses_an_outdated_copy(store):
    schema = store.table("t").schema
    sql(store, "DROP TABLE t CASCADE", "ALTER TYPE mood ADD VALUE 'new'")
    with pytest.raises(RefusedError, match="uses type 'mood'"):
        store.create_table(schema)
