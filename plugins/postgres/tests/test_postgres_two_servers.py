"""A server whose cached schemas lack another server's DDL, or whose statements race with it."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from datetime import datetime
from decimal import Decimal

import pytest
from crescando_postgres import ServerThread

import crescando
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.locks.table import LockTable
from tests.cluster.nodes.clusters import until
from tests.scale import quick_cover

psycopg = pytest.importorskip("psycopg")


@pytest.fixture(scope="module")
def servers():
    with (
        crescando.open(atomic_statements=True) as store,
        store.session("second") as other,
        ServerThread(store) as first,
        ServerThread(other) as second,
    ):
        yield first, second


@pytest.fixture
def pair(servers):
    with (
        psycopg.connect(servers[0].url, autocommit=True) as first,
        psycopg.connect(servers[1].url, autocommit=True, cursor_factory=psycopg.RawCursor) as second,
    ):
        first.execute("DROP TABLE IF EXISTS t, u CASCADE")
        yield first, second


def outdate(pair, before, change):
    """Let the second server cache the tables that `before` creates, and change them through the first."""
    first, second = pair
    first.execute(before)
    second.execute("SELECT * FROM t", prepare=True)
    second.execute("DEALLOCATE ALL")
    first.execute(change)


# The setup, the other server's change, a statement with a placeholder, its value, and the rows afterwards.
STALE = {
    "wider numeric": (
        "CREATE TABLE t (id int PRIMARY KEY, v numeric(8,1))",
        "ALTER TABLE t ALTER v TYPE numeric(10,3)",
        "INSERT INTO t VALUES (1, {})",
        "1.234",
        [(1, Decimal("1.234"))],
    ),
    "wider numeric without a key": (
        "CREATE TABLE t (v numeric(8,1))",
        "ALTER TABLE t ALTER v TYPE numeric(10,3)",
        "INSERT INTO t VALUES ({})",
        "1.234",
        [(Decimal("1.234"),)],
    ),
    "other column order": (
        "CREATE TABLE t (a text, b text)",
        "DROP TABLE t; CREATE TABLE t (b text, a text DEFAULT 'a')",
        "INSERT INTO t VALUES ({})",
        "b",
        [("b", "a")],
    ),
    "date to timestamp": (
        "CREATE TABLE t (v date)",
        "ALTER TABLE t ALTER v TYPE timestamp; INSERT INTO t VALUES ('2024-01-02 05:00'), ('2024-01-03')",
        "DELETE FROM t WHERE v > {}",
        "2024-01-02 12:00",
        [(datetime(2024, 1, 2, 5),)],
    ),
    "integer to string": (
        "CREATE TABLE t (v int)",
        "ALTER TABLE t ALTER v TYPE text",
        "INSERT INTO t VALUES ({})",
        "seven",
        [("seven",)],
    ),
    "leading zeros": (
        "CREATE TABLE t (v int)",
        "ALTER TABLE t ALTER v TYPE text",
        "INSERT INTO t VALUES ({})",
        "007",
        [("007",)],
    ),
    "length lifted": (
        "CREATE TABLE t (id int PRIMARY KEY, v varchar(3))",
        "ALTER TABLE t ALTER v TYPE text",
        "INSERT INTO t VALUES (1, {})",
        "abcdef",
        [(1, "abcdef")],
    ),
    "check dropped": (
        "CREATE TABLE t (v int CONSTRAINT positive CHECK (v > 0))",
        "ALTER TABLE t DROP CONSTRAINT positive",
        "INSERT INTO t VALUES ({})",
        "-1",
        [(-1,)],
    ),
    "NOT NULL dropped": (
        "CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL)",
        "ALTER TABLE t ALTER v DROP NOT NULL",
        "INSERT INTO t VALUES ({}, NULL)",
        "1",
        [(1, None)],
    ),
    "default dropped": (
        "CREATE TABLE t (id int PRIMARY KEY, v int DEFAULT 5); INSERT INTO t VALUES (1, 1)",
        "ALTER TABLE t ALTER v DROP DEFAULT",
        "UPDATE t SET v = DEFAULT WHERE id = {}",
        "1",
        [(1, None)],
    ),
    "uuid to string": (
        "CREATE TABLE t (id int PRIMARY KEY, v uuid); INSERT INTO t VALUES (1)",
        "ALTER TABLE t ALTER v TYPE text",
        "UPDATE t SET v = {}",
        "A" * 32,
        [(1, "A" * 32)],
    ),
    "source of a subquery": (
        "CREATE TABLE t (v numeric(4,1)); CREATE TABLE u (n int); INSERT INTO u VALUES (5)",
        "ALTER TABLE u ALTER n TYPE numeric(4,1)",
        "INSERT INTO t SELECT n / 2 FROM u WHERE n > {}",
        "1",
        [(Decimal("2.5"),)],
    ),
    "joined write": (
        "CREATE TABLE t (id int, v numeric(4,1)); CREATE TABLE u (id int, n int);"
        "INSERT INTO t VALUES (1, 0); INSERT INTO u VALUES (1, 5)",
        "ALTER TABLE u ALTER n TYPE numeric(4,1)",
        "UPDATE t SET v = n / 2 FROM u WHERE u.id = t.id AND n > {}",
        "1",
        [(1, Decimal("2.5"))],
    ),
}


@quick_cover
@pytest.mark.parametrize("level", ["", "READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize("has_parameter", [False, True])
@pytest.mark.parametrize("case", STALE)
def test_write_has_the_meaning_of_the_current_schema(pair, case, has_parameter, level):
    (first, second), (before, change, statement, value, rows) = pair, STALE[case]
    outdate(pair, before, change)

    with second.transaction() if level else nullcontext():
        if level:
            second.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
        if has_parameter:
            second.execute(statement.format("$1"), [value])
        else:
            second.execute(statement.format(f"'{value}'"))

    assert first.execute("SELECT * FROM t").fetchall() == rows


@pytest.mark.parametrize(
    "query",
    [
        "SELECT v / 2 FROM t WHERE id = $1",
        "SELECT t.v / 2 FROM t JOIN t u USING (id) WHERE id = $1",
        "SELECT max(v) OVER () / 2 FROM t WHERE id = $1",
        "UPDATE t SET id = id WHERE id = $1 RETURNING v / 2",
        "INSERT INTO t VALUES ($1 + 1, 5) RETURNING v / 2",
    ],
)
def test_unnamed_statement_is_described_with_the_current_types(pair, query):
    setup = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 5)"
    outdate(pair, setup, "ALTER TABLE t ALTER v TYPE float8")

    cursor = pair[1].execute(query, [1], binary=True)

    assert (cursor.description[0].type_display, cursor.fetchall()) == ("float8", [(2.5,)])


def test_parameters_are_described_with_the_current_types(pair, servers):
    asyncpg = pytest.importorskip("asyncpg")
    outdate(pair, "CREATE TABLE t (v date)", "ALTER TABLE t ALTER v TYPE timestamp")

    async def insert():
        connection = await asyncpg.connect(servers[1].url, statement_cache_size=0)
        await connection.execute("INSERT INTO t VALUES ($1)", datetime(2024, 1, 2, 5))
        await connection.close()

    asyncio.run(insert())
    assert pair[0].execute("SELECT v FROM t").fetchall() == [(datetime(2024, 1, 2, 5),)]


def test_ddl_is_translated_for_the_current_schema(pair):
    outdate(pair, "CREATE TABLE t (v text)", "ALTER TABLE t ALTER v TYPE varchar(3)")

    pair[1].execute("ALTER TABLE t ALTER v TYPE text")

    assert pair[0].execute("INSERT INTO t VALUES ('abcdef')").rowcount == 1


@pytest.mark.parametrize("server", [0, 1])
@pytest.mark.parametrize(
    "change",
    [
        "TRUNCATE t; INSERT INTO t VALUES (1, 'a')",
        "ALTER TABLE t ADD n int NOT NULL DEFAULT 0",
        "DROP TABLE t; CREATE TABLE t (v text, id int); INSERT INTO t VALUES ('a', 1)",
    ],
)
def test_prepared_statement_survives_ddl_that_keeps_its_types(pair, change, server):
    pair[0].execute("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a')")
    statements = ["SELECT v FROM t WHERE id = $1", "UPDATE t SET v = v WHERE id = $1 RETURNING v"]
    for each in statements:
        pair[1].execute(each, [1], prepare=True)

    pair[server].execute(change, prepare=False)

    assert [pair[1].execute(each, [1], prepare=True).fetchall() for each in statements] == [[("a",)]] * 2


def test_prepared_write_whose_result_type_has_changed_has_no_effect(pair):
    first, second = pair
    first.execute("CREATE TABLE t (id int PRIMARY KEY)")
    second.execute("INSERT INTO t VALUES ($1) RETURNING *", [1], prepare=True)
    first.execute("ALTER TABLE t ADD v int")

    with pytest.raises(psycopg.errors.FeatureNotSupported, match="cached plan must not change result type"):
        second.execute("INSERT INTO t VALUES ($1) RETURNING *", [2], prepare=True)

    assert first.execute("SELECT id FROM t").fetchall() == [(1,)]


def test_statements_that_race_with_ddl_succeed_or_ask_for_a_retry(pair):
    first, second = pair
    first.execute("CREATE TABLE t (id serial PRIMARY KEY, v varchar(5)); CREATE TABLE u (v text)")
    changes = [
        "TRUNCATE u",
        "ALTER TABLE t ADD n int NOT NULL DEFAULT 1",
        "ALTER TABLE t ALTER v TYPE text",
        "ALTER TABLE t DROP n, ALTER v TYPE varchar(5)",
    ]
    statements = [
        "INSERT INTO t (v) VALUES ('a') RETURNING *",
        "INSERT INTO u SELECT v FROM t LIMIT 1; INSERT INTO t (v) VALUES ('a')",
        "SELECT count(*) FROM t JOIN u USING (v)",
        "SELECT rank() OVER (ORDER BY id) FROM t, u LIMIT 1",
    ]
    is_over, n_inserted, failures = threading.Event(), 0, set()

    def alter():
        try:
            for each in changes * 4:
                first.execute(each, prepare=False)
        finally:
            is_over.set()

    with ThreadPoolExecutor(1) as pool:
        altering = pool.submit(alter)
        while not is_over.is_set():
            for each in statements:
                try:
                    second.execute(each, prepare=False)
                    n_inserted += "INTO t" in each
                except psycopg.Error as error:
                    failures.add((";" in each, error.sqlstate, "~" in str(error) or "(id " in str(error)))
        altering.result()

    assert failures <= {(True, "40001", False)}  # Only a transaction of several statements can fail.
    assert first.execute("SELECT count(*) FROM t").fetchone() == (n_inserted,)


def test_alter_that_waited_for_a_lock_is_translated_again(servers, pair, monkeypatch):
    first, second = pair
    first.execute("CREATE TABLE t (v text); INSERT INTO t VALUES ('a')")
    is_locked, pin = threading.Event(), SchemaChange.pin
    waiter = LockTable.of(servers[1].store._dispatcher)

    def paused_pin(*arguments):
        if not is_locked.is_set():
            is_locked.set()
            until(waiter.all_waits, "the second statement waits")
        return pin(*arguments)

    monkeypatch.setattr(SchemaChange, "pin", paused_pin)
    with ThreadPoolExecutor(1) as pool:
        limiting = pool.submit(first.execute, "ALTER TABLE t ALTER v TYPE varchar(3)")
        is_locked.wait(60)
        second.execute("ALTER TABLE t ALTER v TYPE text")
        limiting.result()

    assert first.execute("INSERT INTO t VALUES ('abcdef')").rowcount == 1


@pytest.mark.parametrize("n_rows", [1, 3000])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_copy_does_not_store_values_that_it_read_for_an_earlier_type(pair, n_rows, in_transaction):
    first, second = pair
    first.execute("CREATE TABLE t (v numeric(8,1))")

    def copy_beside_ddl():
        with (
            second.transaction() if in_transaction else nullcontext(),
            second.cursor().copy("COPY t FROM STDIN") as copy,
        ):
            first.execute("ALTER TABLE t ALTER v TYPE numeric(10,3)")
            copy.write("1.234\n" * n_rows)

    with pytest.raises(psycopg.errors.SerializationFailure):
        copy_beside_ddl()

    assert first.execute("SELECT v FROM t").fetchall() == []


@pytest.mark.parametrize("n_servers", [1, 2])
@pytest.mark.parametrize("is_trusted", [True, False])
def test_a_deadlock_names_the_statements_that_the_role_may_see(servers, pair, n_servers, is_trusted):
    first = pair[0]
    first.execute("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0), (2, 0)")
    first.execute("DROP ROLE IF EXISTS clerk; CREATE ROLE clerk; GRANT ALL ON t TO clerk")
    with psycopg.connect(servers[n_servers - 1].url, autocommit=True) as victim, ThreadPoolExecutor() as pool:
        if not is_trusted:
            victim.execute("SET ROLE clerk")
        first.execute("BEGIN; UPDATE t SET n = 1 WHERE id = 1")
        victim.execute("BEGIN; UPDATE t SET n = 1 WHERE id = 2")
        running = pool.submit(first.execute, statement := "DELETE FROM t WHERE id = 2")
        blockers = f"SELECT pg_blocking_pids({first.info.backend_pid})"
        until(lambda: pair[1].execute(blockers).fetchone() == ([victim.info.backend_pid],), "a wait")
        with pytest.raises(psycopg.errors.DeadlockDetected) as raised:
            victim.execute("UPDATE t SET n = 2 WHERE id = 1")
        running.result(30)
        first.execute("ROLLBACK")
        assert raised.value.diag.message_detail.splitlines()[1:] == [
            f"Process {victim.info.backend_pid}: UPDATE t SET n = 2 WHERE id = 1",
            f"Process {first.info.backend_pid}: {statement if is_trusted else '<insufficient privilege>'}",
        ]
