"""Connections, transactions and errors of the PEP 249 driver."""

import pickle
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

import crescando
from crescando import dbapi
from crescando.certificates import Authority


@pytest.fixture
def connection(store):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT NOT NULL)")
    store.sql("INSERT INTO t VALUES (1, 50)")
    opened = dbapi.connect(store)
    yield opened
    if not opened.closed:
        opened.close()


def committed(connection):
    return dict(connection.store.sql("SELECT * FROM t").rows())


@pytest.mark.parametrize(("end", "n"), [("commit", 51), ("rollback", 50), ("close", 50)])
def test_writes_are_private_until_the_commit(connection, end, n):
    assert connection.execute("UPDATE t SET n = n + 1").rowcount == 1
    assert list(connection.execute("SELECT n FROM t")) == [(51,)]
    assert committed(connection) == {1: 50}
    getattr(connection, end)()
    assert committed(connection) == {1: n}


def test_with_commits_or_rolls_back_and_closes(connection, store):
    with connection:
        connection.execute("UPDATE t SET n = 1")
    with pytest.raises(dbapi.DataError), dbapi.connect(store) as other:
        other.execute("DELETE FROM t").execute("SELECT 1 / 0")
    assert (connection.closed, other.closed, committed(connection)) == (True, True, {1: 1})


def test_each_statement_reads_the_latest_commits(connection, store):
    assert connection.execute("SELECT n FROM t").fetchall() == [(50,)]
    store.sql("UPDATE t SET n = 70")
    assert connection.execute("UPDATE t SET n = n + 1 RETURNING n").fetchall() == [(71,)]
    connection.commit()


@pytest.mark.parametrize("writer", ["store", "transaction", "autocommit"])
def test_a_writer_waits_for_a_locked_row(connection, store, writer):
    def increment():
        if writer == "store":
            return store.sql("UPDATE t SET n = n + 1")
        with dbapi.connect(store, autocommit=writer == "autocommit") as other:
            return other.execute("UPDATE t SET n = n + 1")

    [(n,)] = connection.execute("SELECT n FROM t FOR UPDATE")
    with dbapi.connect(store) as other, pytest.raises(dbapi.OperationalError) as caught:
        other.execute("SELECT n FROM t FOR UPDATE NOWAIT")
    assert caught.value.sqlstate == "55P03"
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(increment)
        has_waited = wait([waiting], 0.2).not_done
        connection.execute("UPDATE t SET n = ?", [2 * n])
        connection.commit()
        waiting.result()
    assert has_waited
    assert committed(connection) == {1: 101}


def test_a_program_with_one_thread_does_not_wait_for_its_own_connection():
    program = """
import pytest
from crescando import dbapi

first, second = dbapi.connect(":memory:a"), dbapi.connect(":memory:a", autocommit=True)
second.execute("CREATE TABLE t (id INT PRIMARY KEY)").execute("INSERT INTO t VALUES (1)")
for waiting in "DROP TABLE t", "UPDATE t SET id = 2":
    first.execute("DELETE FROM t")
    for run in second.execute, second.store.sql:
        with pytest.raises(Exception, match="another connection"):
            run(waiting)
    first.rollback()
first.execute("DELETE FROM t")
with pytest.raises(dbapi.OperationalError, match="lock timeout"):
    second.execute("SET lock_timeout = 20").execute("SELECT * FROM t FOR UPDATE")
assert second.execute("SELECT * FROM t FOR UPDATE SKIP LOCKED").fetchall() == []
first.rollback()
assert first.execute("SELECT * FROM t").fetchall() == [(1,)]
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


def test_a_lost_update_is_a_conflict_that_can_be_retried(connection, store):
    connection.isolation_level = "REPEATABLE READ"
    connection.execute("SELECT n FROM t")
    store.sql("UPDATE t SET n = 70")
    with pytest.raises(dbapi.ConflictError) as caught:
        connection.execute("UPDATE t SET n = 51").execute("COMMIT")
    connection.rollback()
    error = pickle.loads(pickle.dumps(caught.value))
    assert isinstance(error, crescando.errors.ConflictError)
    assert (error.applied, str(error)) == ("no", str(caught.value.__cause__))
    connection.execute("UPDATE t SET n = n + 1").execute("COMMIT")
    assert committed(connection) == {1: 71}


@pytest.mark.parametrize("query", ["SELECT n FROM t", "SELECT sum(n) FROM t"])
def test_a_single_read_never_conflicts(connection, store, query):
    cursor = connection.execute(query)
    store.sql("UPDATE t SET n = 70")
    connection.commit()
    assert cursor.fetchall() == [(50,)]


def test_begin_in_autocommit_affects_only_its_connection(connection, store):
    connection.autocommit = True
    connection.execute("/* by hand */ BEGIN TRANSACTION;").execute("DELETE FROM t")
    dbapi.connect(store, autocommit=True).execute("INSERT INTO t VALUES (2, 2)")
    with pytest.raises(dbapi.ProgrammingError, match="inside a transaction"):
        connection.autocommit = False
    with pytest.raises(dbapi.ProgrammingError, match="already open"):
        connection.execute("BEGIN")
    connection.execute("rollback").execute("INSERT INTO t VALUES (3, 3)")
    assert committed(connection) == {1: 50, 2: 2, 3: 3}


def test_settings_and_temporary_tables_belong_to_one_connection(connection, store):
    hour = "SELECT extract(hour FROM timestamptz '2024-01-01 12:00+00')"
    with dbapi.connect(store, autocommit=True) as other:
        other.execute("SET TIME ZONE 'Asia/Tokyo'").execute("CREATE TEMP TABLE t (id INT)")
        assert [each.execute(hour).fetchone() for each in (other, connection)] == [(21,), (12,)]
        assert [each.execute("SELECT id FROM t").fetchall() for each in (other, connection)] == [[], [(1,)]]


def test_ddl_is_rolled_back(connection):
    connection.execute("DROP TABLE t").execute("CREATE TABLE u (n INT)")
    connection.rollback()
    assert (connection.store.tables(), committed(connection)) == (("t",), {1: 50})


@pytest.mark.parametrize("autocommit", [False, True])
def test_errors_are_typed_and_leave_the_connection_usable(connection, autocommit):
    connection.autocommit = autocommit
    connection.execute("INSERT INTO t VALUES (2, 2)")
    for statement, kind in {
        "INSERT INTO t VALUES (1, 0)": dbapi.IntegrityError,
        "INSERT INTO t VALUES (3, NULL)": dbapi.IntegrityError,
        "INSERT INTO t (id) VALUES (3)": dbapi.IntegrityError,
        "UPDATE t SET n = NULL": dbapi.IntegrityError,
        "UPDATE t SET n = nullif(n, n)": dbapi.IntegrityError,
        "INSERT INTO t VALUES (3, 'x')": dbapi.DataError,
        "UPDATE t SET n = 1 / (n - n)": dbapi.DataError,
        "SELECT * FROM missing": dbapi.ProgrammingError,
        "SELECT ?": dbapi.ProgrammingError,
        "CREATE TABLE t (a INT)": dbapi.ProgrammingError,
        "": dbapi.ProgrammingError,
        None: dbapi.ProgrammingError,
        "ROLLBACK TO a": dbapi.ProgrammingError,
        "COMMIT AND CHAIN": dbapi.NotSupportedError,
    }.items():
        with pytest.raises(kind):
            connection.execute(statement)
    connection.commit()
    assert committed(connection) == {1: 50, 2: 2}


@pytest.mark.parametrize("autocommit", [False, True])
def test_executemany(connection, autocommit):
    connection.autocommit = autocommit
    many = connection.executemany
    assert many("INSERT INTO t VALUES (:i, :i)", ({"i": i} for i in range(2, 1000))).rowcount == 998
    assert many("INSERT INTO t VALUES (?, ?)", []).rowcount == 0
    with pytest.raises(dbapi.IntegrityError):
        many("INSERT INTO t VALUES (?, ?)", [(0, 0), (1, 1)])
    with pytest.raises(dbapi.ProgrammingError):
        many("INSERT INTO t VALUES (?, ?)", [(0, 0), (-1,)])
    with pytest.raises(dbapi.ProgrammingError):
        many("BEGIN", [()])
    assert many("UPDATE t SET n = n * 2 WHERE id = ?", [(1,), (1,), (0,)]).rowcount == 2
    assert many("DELETE FROM t WHERE id = ? RETURNING n", [(3,), (2,)]).fetchall() == [(3,), (2,)]
    connection.commit()
    assert committed(connection) == {1: 200} | {i: i for i in range(4, 1000)}


@pytest.mark.parametrize("autocommit", [False, True])
def test_executemany_with_subqueries_or_returning(connection, autocommit):
    connection.autocommit = autocommit
    many = connection.executemany
    assert many("INSERT INTO t SELECT ?, max(n) + 1 FROM t", iter([(2,), (3,)])).rowcount == 2
    assert many("UPDATE t SET n = (SELECT max(n) FROM t) + 1 WHERE id = ?", [(1,), (2,)]).rowcount == 2
    for other in ("SELECT ?", "CREATE TABLE u AS SELECT ? AS x"):
        with pytest.raises(dbapi.ProgrammingError):
            many(other, [(1,)])
    with pytest.raises(dbapi.IntegrityError):
        many("INSERT INTO t VALUES (?, 0) RETURNING id", [(4,), (1,), (5,)])
    connection.commit()
    assert committed(connection) == {1: 53, 2: 54, 3: 52} | ({} if autocommit else {4: 0})


def test_description(connection):
    price, day = connection.execute("SELECT 1::decimal(5,2) AS price, current_date").description
    assert price == ("price", dbapi.NUMBER, None, None, 5, 2, None)
    assert day.type_code == dbapi.DATETIME
    assert day.type_code != dbapi.NUMBER


def test_connections_to_a_directory_share_a_store_until_the_last_closes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    first, second = dbapi.connect("db", sync="os"), dbapi.connect(tmp_path / "db")
    assert first.store is second.store
    with pytest.raises(dbapi.ProgrammingError, match="already open"):
        dbapi.connect("db", sync="fsync")
    first.close()
    with second:
        second.execute("CREATE TABLE t (n INT)").execute("INSERT INTO t VALUES (7)")
    with crescando.open("db") as reopened:
        assert reopened.sql("SELECT n FROM t").rows() == [(7,)]
        with pytest.raises(dbapi.OperationalError):
            dbapi.connect("db")


def test_memory_is_private_unless_it_is_named():
    with dbapi.connect() as first, dbapi.connect() as second:
        assert first.store is not second.store
    with dbapi.connect(":memory:a") as first, dbapi.connect(":memory:a") as second:
        assert first.store is second.store
    assert first.store.is_closed


def test_a_discarded_connection_releases_its_store():
    store, end = dbapi.connect().store, time.monotonic() + 60
    while not store.is_closed:
        assert time.monotonic() < end
        time.sleep(0.01)


def test_a_url_reaches_a_served_store(connection, store, tmp_path):
    Authority.create(tmp_path / "certs", cluster="served")
    url = store.serve(tls=tmp_path / "certs")
    with pytest.raises(dbapi.ProgrammingError, match="tls"):
        dbapi.connect(url)
    with dbapi.connect(url, tls=tmp_path / "certs", connect_s=60, timeout_s=60) as remote:
        remote.execute("UPDATE t SET n = n + 1")
    assert committed(connection) == {1: 51}


@pytest.mark.parametrize(
    "arguments", [{"database": ""}, {"database": 7}, {"colour": 1}, {"storages": 0}, {"timeout_s": -1}]
)
def test_invalid_arguments(arguments):
    with pytest.raises(dbapi.ProgrammingError):
        dbapi.connect(**arguments)
