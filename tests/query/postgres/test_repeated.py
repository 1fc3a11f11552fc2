"""A pipelined statement that repeats skips its translation, and still follows every change around it."""

import datetime as dt
from collections import Counter

import pytest

import crescando
from crescando.errors import RowsRejectedError
from crescando.sql.postgres.translator import PostgresTranslator

READ, INSERT = "SELECT * FROM t WHERE id = $1", "INSERT INTO t (id, at) VALUES ($1, $2)"


@pytest.fixture(params=[1, 3])
def store(request):
    with crescando.open(storages=request.param, replication=1) as opened:
        opened.sql("CREATE TABLE t (id int PRIMARY KEY, at timestamptz)")
        for key in range(3):
            opened.sql_nowait(INSERT, (key, "2024-01-01 00:00")).result()
            opened.sql_nowait(READ, (key,)).result()
        yield opened


def read(store, key):
    return store.sql_nowait(READ, (key,)).result().rows()


def at(hour):
    return dt.datetime(2024, 1, 1, hour, tzinfo=dt.UTC)


def test_it_is_not_translated_again(store, monkeypatch):
    monkeypatch.delattr(PostgresTranslator, "translate")
    assert store.sql_nowait(INSERT, (7, "2024-01-01 05:00")).result().affected == 1
    assert read(store, 7) == [(7, at(5))]
    with pytest.raises(RowsRejectedError):
        store.sql_nowait(INSERT, (7, None)).result()


def test_it_follows_the_time_zone_and_the_search_path(store):
    store.sql("SET TIME ZONE 'America/New_York'")
    store.sql_nowait(INSERT, (7, "2024-01-01 00:00")).result()
    assert read(store, 7) == [(7, at(5))]
    store.sql("CREATE TEMPORARY TABLE t (id int)")
    assert read(store, 7) == []


def test_it_takes_part_in_a_transaction(store):
    store.sql("BEGIN")
    store.sql_nowait(INSERT, (7, None)).result()
    assert read(store, 7) == [(7, None)]
    store.sql("ROLLBACK")
    assert read(store, 7) == []


def test_an_unread_write_follows_the_ddl_of_another_session(store):
    with store.session("other") as other:
        other.sql("ALTER TABLE t ADD n int DEFAULT 4")
    handles = [store.sql_nowait(INSERT, (key, None)) for key in range(10, 20)]
    assert handles[-1].result().affected == 1
    assert store.sql("SELECT sum(n) FROM t WHERE id >= 10").rows() == [(40,)]
    assert read(store, 10) == [(10, None, 4)]


def test_a_blocking_read_follows_the_same_changes(store):
    assert [store.sql(READ, (1,)).rows() for _ in range(3)] == [[(1, at(0))]] * 3
    pending = store.sql_nowait("UPDATE t SET at = NULL WHERE id = $1", (1,))
    assert store.sql(READ, (1,)).rows() == [(1, None)]
    pending.result()
    store.sql("ALTER TABLE t DROP at")
    assert store.sql(READ, (1,)).rows() == [(1,)]


def test_sets_with_nulls_and_large_integers_share_one_translation(store, monkeypatch):
    store.sql("CREATE TABLE u (a bigint, b float8, c text, d date)")
    day, translate, texts = dt.date(2024, 1, 1), PostgresTranslator.translate, []
    monkeypatch.setattr(
        PostgresTranslator,
        "translate",
        lambda self, text, *rest: texts.append(text) or translate(self, text, *rest),
    )
    rows = [(1, None, "x", day), (None, 0.5, None, None), (2**40, None, "", day)] * 10
    assert store.sql_many("INSERT INTO u VALUES (?, ?, ?, ?)", rows) == len(rows)
    assert len(texts) == 1
    assert Counter(store.sql("SELECT * FROM u").rows()) == Counter(rows)
    assert store.sql_many("INSERT INTO u (a, b) VALUES (?, ?)", [(1, 2), ("3", 4.5)]) == 2


@pytest.mark.parametrize("values", ["($1, now(), now())", "($1, now(), DEFAULT)", "($1, DEFAULT, DEFAULT)"])
def test_each_execution_has_one_time_of_its_own(store, values):
    default = "DEFAULT now()" if "DEFAULT" in values else ""
    store.sql(f"CREATE TABLE stamps (id int PRIMARY KEY, a timestamptz {default}, b timestamptz {default})")
    for key in range(5):
        store.sql_nowait(f"INSERT INTO stamps VALUES {values}", (key,)).result()
    assert store.sql("SELECT count(DISTINCT a), bool_and(a = b) FROM stamps").rows() == [(5, True)]
