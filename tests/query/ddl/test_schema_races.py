"""Statements and transactions beside another session's DDL."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from operator import methodcaller

import pytest

import crescando
from crescando.client.alteration import changes
from crescando.errors import TableChangedError
from tests.scale import quick_cover


@pytest.fixture(scope="module")
def sessions():
    with crescando.open() as store, store.session("other") as other:
        yield store, other


@pytest.fixture
def store(sessions):
    sessions[0].sql("DROP TABLE IF EXISTS t, u")
    return sessions[0]


@pytest.fixture
def other(sessions):
    return sessions[1]


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO t (id, n) VALUES (2, 2)",
        "UPDATE t SET n = 5",
        "DELETE FROM t WHERE n IN (SELECT n FROM t)",
        "SELECT n FROM t",
        "SELECT a.n FROM t a JOIN t b USING (id)",
        "SELECT rank() OVER (ORDER BY n) FROM t",
        "ALTER TABLE t DROP n",
    ],
)
def test_statement_runs_only_on_the_definitions_that_it_was_planned_for(store, other, statement):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    store.sql("INSERT INTO t VALUES (1, 1)")
    planned_for = {"t": store.schemas()["t"]}
    other.sql("ALTER TABLE t ADD unrelated INT")

    with pytest.raises(TableChangedError):
        store.sql_nowait(statement, planned_for=planned_for).result()

    assert other.sql("SELECT * FROM t").rows() == [(1, 1, None)]
    store.sql_nowait(statement, planned_for={"t": store.schemas()["t"]}).result()


@pytest.mark.parametrize("key", ["", "PRIMARY KEY"])
@pytest.mark.parametrize("way", ["sql", "table", "transaction"])
def test_check_that_another_session_dropped_rejects_no_row(store, other, way, key):
    store.sql(f"CREATE TABLE t (id INT {key}, n INT CONSTRAINT positive CHECK (n > 0))")
    table = store.table("t")
    other.sql("ALTER TABLE t DROP CONSTRAINT positive")

    if way == "sql":
        store.sql("INSERT INTO t VALUES (1, -1)")
    elif way == "table":
        table.insert({"id": 1, "n": -1}).result()
    else:
        with store.begin() as transaction:
            transaction.sql("INSERT INTO t VALUES (1, -1)")

    assert other.sql("SELECT n FROM t").rows() == [(-1,)]


def test_default_that_another_session_dropped_is_not_assigned(store, other):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT DEFAULT 5)")
    store.sql("INSERT INTO t VALUES (1, 1)")
    other.sql("ALTER TABLE t ALTER n DROP DEFAULT")

    store.sql("UPDATE t SET n = DEFAULT")

    assert other.sql("SELECT n FROM t").rows() == [(None,)]


@quick_cover
@pytest.mark.parametrize("isolation", [None, "read committed", "serializable"])
@pytest.mark.parametrize("second", ["SELECT count(*) FROM u", "INSERT INTO u VALUES (1)", "DELETE FROM t"])
@pytest.mark.parametrize("truncated", ["t", "t, u"])
def test_run_transaction_is_repeated_after_a_truncate(store, other, truncated, second, isolation):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY)")
    store.sql("CREATE TABLE u (id INT)")
    store.sql("INSERT INTO t VALUES (1)")
    attempts = itertools.count()

    def function(transaction):
        transaction.sql("SELECT count(*) FROM t")
        if not next(attempts):
            other.sql(f"TRUNCATE {truncated}")
        transaction.sql(second)
        transaction.sql("INSERT INTO t VALUES (2)")

    store.run_transaction(function, isolation=isolation)

    assert other.sql("SELECT id FROM t").rows() == [(2,)]


def test_run_transaction_is_repeated_when_its_returned_columns_change(store, other):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY)")
    table = store.table("t")
    other.sql("ALTER TABLE t ADD n INT")

    returned = store.run_transaction(
        lambda tx: tx.table(table.name).insert({"id": 1}, returning="*").result().returned.rows()
    )

    assert returned == [(1, None)]


@quick_cover
@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("n_rewriters", [1, 2])
def test_repeated_rewrites_leave_a_writer_its_turn(store, monkeypatch, n_rewriters, in_transaction):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    is_locked, is_written, create_copy = threading.Event(), threading.Event(), changes.create_copy

    def slow_copy(*arguments):
        is_locked.set()
        is_written.wait(0.2)
        return create_copy(*arguments)

    def rewrite(number):
        with store.session(f"rewriter{number}") as session:
            for _ in range(60):
                if is_written.is_set():
                    return True
                session.sql("ALTER TABLE t ALTER n TYPE INT USING n + 0")
        return False

    monkeypatch.setattr(changes, "create_copy", slow_copy)
    with ThreadPoolExecutor(n_rewriters) as pool:
        rewriters = [pool.submit(rewrite, number) for number in range(n_rewriters)]
        is_locked.wait(60)
        try:
            for key in range(6):
                insert = methodcaller("sql", "INSERT INTO t VALUES (?, 0)", (key,), timeout_s=60)
                store.run_transaction(insert, timeout_s=60) if in_transaction else insert(store)
        finally:
            is_written.set()

    assert all(each.result() for each in rewriters)
