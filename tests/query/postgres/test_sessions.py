"""Parameters, translations and results of SQL in sessions, transactions, snapshots and the DB-API."""

import asyncio
import datetime as dt
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import numpy as np
import pytest

import crescando
from crescando import DataType, dbapi
from crescando.errors import (
    ConstraintError,
    CrescandoError,
    NotSupportedError,
    PostgresError,
    SqlError,
    StatementError,
    TableChangedError,
)
from crescando.tools.cli.main import main
from tests.client.backend import AlteredCatalog
from tests.sql import differential
from tests.stored_sql import stored_sql
from tests.system import require

SETUP = (
    "CREATE TABLE Items (Id int8 PRIMARY KEY, code char(4), price numeric(6,2), day date, at timestamp, "
    "ok boolean, tag uuid, name varchar(5) CHECK (name <> 'no'))",
    "INSERT INTO items VALUES (1, 'ab', 3.75, '2024-01-31', '2024-01-31 10:00', 't', NULL, 'a_c'), "
    "(2, NULL, 2.5, NULL, NULL, 'f', '00000000-0000-0000-0000-000000000007', 'abc'), "
    "(5000000000, 'abcd', NULL, 'Jan 8 1999', NULL, NULL, NULL, NULL)",
)
ROUNDED = "SELECT CAST(3.75 AS integer)"

CASES = [
    ("SELECT Id, price::int, code, length(code), 7 / 2, 2 ^ 3 FROM ITEMS ORDER BY price", ()),
    ("SELECT count(*), max(id), 1 AS a, 2 AS a FROM items", ()),
    ("/* a /* nested */ comment */ SELECT $$it's$$, E'a\\tb'", ()),
    ("SELECT id FROM items WHERE id = $1", ("5000000000",)),
    ("SELECT id FROM items WHERE id = $1", (5000000000,)),
    ("SELECT id FROM items WHERE id = $1", ("x",)),
    ("SELECT id FROM items WHERE id = $1", (None,)),
    ("SELECT id FROM items WHERE code = $1", ("ab  ",)),
    ("SELECT id FROM items WHERE name = $1", (1,)),
    ("SELECT id FROM items WHERE day = $1 OR ok = $2 ORDER BY 1", ("1/8/1999", "yes")),
    ("SELECT id FROM items WHERE day = $1 AND at < $2", (dt.date(2024, 1, 31), dt.datetime(2025, 1, 1))),
    ("SELECT id FROM items WHERE at = $1", (dt.datetime(2024, 1, 31, 10, tzinfo=dt.UTC),)),
    ("SELECT id FROM items WHERE tag = $1", (uuid.UUID(int=7),)),
    ("SELECT id FROM items WHERE id = ANY($1) ORDER BY 1", ([1, None, 5000000000],)),
    ("SELECT id FROM items WHERE id = ANY($1) ORDER BY 1", (["1", "2"],)),
    ("SELECT id FROM items WHERE id = ANY($1)", ([],)),
    ("SELECT id FROM items WHERE name LIKE $1 ORDER BY 1", ("a\\_c",)),
    ("SELECT $1 / 2, $2 / 2, $3::int, $4::int, $5, $6", (7, 7.0, Decimal("2.5"), 2.5, b"\0", True)),
    ("SELECT $2, $1 LIMIT $3", ("a", 1, 1)),
    ("SELECT nothing FROM items", ()),
    ("SELECT * FROM nothing", ()),
    ("SELECT 1 / $1", (0,)),
    ("INSERT INTO items VALUES ($1, $2, $3) RETURNING -id, code, price", (3.5, "x", "1.005")),
    ("INSERT INTO items (id, name) VALUES ($1, $2) RETURNING id", (9, "too long")),
    ("INSERT INTO items (id) VALUES (9), (1) RETURNING id", ()),
    ("UPDATE items SET price = price * $1 WHERE id = $2 RETURNING price::int", (2, 1)),
]  # fmt: skip


@pytest.fixture(scope="module")
def shared():
    with crescando.open(timeout_s=50) as store:
        yield store


@pytest.fixture
def store(shared):
    for statement in ("DROP TABLE IF EXISTS items, t CASCADE", *SETUP):
        shared.sql(statement)
    return shared


def outcome(run, *arguments):
    try:
        result = run(*arguments)
    except CrescandoError as error:
        return error.sqlstate
    answer = getattr(result, "returned", result)
    return list(answer.names), answer.rows()


def test_results_equal_those_of_postgresql(store):
    require("postgres")
    import psycopg

    def expected(statement, parameters):
        try:
            with oracle._connection.transaction(force_rollback=True):
                cursor = psycopg.RawCursor(oracle._connection).execute(statement, parameters or None)
                return [each.name for each in cursor.description], cursor.fetchall()
        except psycopg.Error as error:
            return error.sqlstate

    with differential.postgres() as oracle:
        for statement in ("SET TIME ZONE 'UTC'", "SET client_encoding = 'UTF8'", *SETUP):
            oracle._connection.execute(statement)
        wanted = [expected(*case) for case in CASES]
    for run in (store.sql, lambda *case: store.sql_nowait(*case).result()):
        store.sql("BEGIN")
        found = [outcome(run, *case) for case in CASES]
        store.sql("ROLLBACK")
        assert found == wanted
    assert [outcome(lambda *x: store.sql_nowait(*x).result(), *case) for case in CASES] == wanted


def test_every_kind_of_session_translates_its_statements(store):
    with store.pin("items") as pinned, store.begin() as tx, store.subsession() as sub:
        for each in (store, store.session("a"), sub, tx):
            assert each.sql(ROUNDED).rows() == [(4,)]
        assert pinned.sql("SELECT price::int FROM ITEMS WHERE id = $1", ["1"]).rows() == [(4,)]
    assert store.run_transaction(lambda tx: tx.sql(ROUNDED).rows()) == [(4,)]


@pytest.mark.parametrize(
    ("statement", "parameters", "sqlstate", "message"),
    [
        ("SELECT * FROM pg_class", (), "0A000", "only through the PostgreSQL server"),
        ("SELECT pg_backend_pid()", (), "0A000", "only through the PostgreSQL server"),
        ("SELECT $1, $2", (1,), "42P02", r"no value for parameter \$2"),
        ("SELECT $1", (1, 2), "42P02", r"no parameter \$2"),
        ("SELECT $1", ("\0",), "22021", "invalid byte sequence"),
        ("SELECT 1 = $1", (["1"],), "42804", "a list"),
        ("SELECT 1 = ANY($1)", ([1, "a"],), "42804", "different types"),
    ],
)
def test_refusals(shared, statement, parameters, sqlstate, message):
    with pytest.raises(PostgresError, match=message) as caught:
        shared.sql(statement, parameters)
    assert caught.value.sqlstate == sqlstate


def test_numpy_parameters(store):
    values = np.array([1, 2]), np.datetime64("2024-01-31T10:00"), np.float32(3)
    query = "SELECT id FROM items WHERE id = ANY($1) AND at = $2 AND price > $3"
    assert store.sql(query, values).rows() == [(1,)]


def test_describe_and_explain(store):
    described = store.describe("SELECT ID + 1, code FROM items WHERE day = $1 AND id > $2 AND price = $3")
    assert described.parameters[:2] == (DataType.DATE, DataType.INT64)
    assert described.parameters[2] is DataType("vardecimal")
    assert [each.name for each in described.columns] == ["?column?", "code"]
    assert store.describe("SELECT $1", [DataType.DATE]).columns[0].type is DataType.DATE
    assert store.describe("BEGIN").columns == store.describe("DROP TABLE items").columns == ()
    plan = store.sql("EXPLAIN SELECT * FROM items")
    assert plan.names == ("QUERY PLAN",)
    assert "items" in repr(plan)


def test_many_sets_of_mixed_types_are_all_or_nothing(store):
    insert, count = "INSERT INTO items (id, price) VALUES ($1, $2)", "SELECT count(*) FROM items"
    sets = [(10, 1), ("11", "2.5"), (12.5, None), (Decimal("12.5"), 0.25)]
    store.sql("BEGIN")
    with pytest.raises(CrescandoError) as caught:
        store.sql_many(insert, [*sets, (1, None)])
    assert caught.value.sqlstate == "23505"
    store.sql("COMMIT")
    assert store.sql(count).rows() == [(3,)]
    assert (store.sql_many(insert, []), store.sql_many(insert, sets)) == (0, 4)
    found = store.sql("SELECT id, price FROM items WHERE id BETWEEN 10 AND 20 ORDER BY id").rows()
    assert found == [(10, 1), (11, 2.5), (12, None), (13, 0.25)]


def test_transactions(store):
    for statement in (
        "/* /* */ */ BEGIN",
        "DELETE FROM items WHERE id = 1",
        "SAVEPOINT /* /* */ */ S;",
        "DELETE FROM items",
    ):
        store.sql_nowait(statement)
    store.sql("ROLLBACK TO s")
    with pytest.raises(ConstraintError):
        store.sql("UPDATE items SET name = 'no'")
    store.sql("END AND NO CHAIN")
    assert store.sql("SELECT count(*) FROM items").rows() == [(2,)]


def test_submitted_statements_follow_submitted_ddl(store):
    async def submit():
        handles = [
            store.sql_nowait(*each)
            for each in (
                ("CREATE TABLE t (a int)",),
                ("INSERT INTO t VALUES ($1)", ["7"]),
                ("SELECT a / 2 FROM t",),
            )
        ]
        return [await each for each in handles][-1].rows()

    assert asyncio.run(submit()) == [(3,)]


@pytest.mark.parametrize("how", ["sql", "sql_nowait", "sql_many", "unread"])
def test_a_statement_is_translated_again_after_ddl_of_another_session(store, how, monkeypatch):
    store.sql("CREATE TABLE t (a int)")
    with store.session("stale") as session:
        old = dict(session.schemas_nowait().result())
        store.sql("ALTER TABLE t ALTER a TYPE numeric(4,1)")
        # The session learns of the change only after it has translated the statement.
        backend, outdated = session._dispatcher.backend, [old] * 2
        stale = AlteredCatalog(backend.catalog, lambda current: outdated.pop() if outdated else current)
        monkeypatch.setattr(backend, "catalog", stale)
        insert = "INSERT INTO t VALUES ($1)"
        if how == "sql_many":
            session.sql_many(insert, [[Decimal("2.5")]])
        else:
            result = (session.sql if how == "sql" else session.sql_nowait)(insert, [Decimal("2.5")])
            if how == "sql_nowait":
                result.result()
        end_s = time.monotonic() + 30 * (how == "unread")
        while not (rows := store.sql("SELECT a FROM t").rows()):
            assert time.monotonic() < end_s
        assert rows == [(Decimal("2.5"),)]
        with pytest.raises(TableChangedError):
            session.sql_nowait("SELECT a FROM t", planned_for={"t": old["t"]}).result()


def test_threads_write_while_columns_change(store):
    store.sql("CREATE TABLE t (id int PRIMARY KEY, a int)")

    def write(start):
        with store.session(f"writer {start}") as session:
            for n in range(start, start + 40):
                if n % 2:
                    session.sql("INSERT INTO t (id, a) VALUES ($1, $2)", (n, "1"))
                else:
                    session.sql_nowait("INSERT INTO t (id, a) VALUES ($1, $2)", (n, 1)).result()
                assert session.sql_nowait("SELECT a FROM t WHERE id = $1", [n]).result().rows() == [(1,)]

    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write, start) for start in (0, 100, 200)]
        for n in range(8):
            store.sql(f"ALTER TABLE t ADD c{n} text")
        for each in writers:
            each.result()
    assert store.sql("SELECT count(*), sum(a) FROM t").rows() == [(120, 120)]


def test_dbapi(store):
    with dbapi.connect(store) as connection:
        cursor = connection.execute(
            "-- why?\nSELECT price::int, '?', 2 ^ ? FROM items WHERE id=? LIMIT?", (2, 1, 1)
        )
        assert cursor.fetchall() == [(4, "?", 4.0)]
        assert [each.name for each in cursor.description] == ["price", "?column?", "?column?"]
        assert connection.executemany("INSERT INTO items (id) VALUES (?)", [(7,), ("8",)]).rowcount == 2
        returned = connection.executemany("DELETE FROM items WHERE id = $1 RETURNING id ^ 2", [(7,), (8,)])
        assert returned.fetchall() == [(49,), (64,)]
        connection.execute("DELETE FROM items")
        connection.execute("ROLLBACK")
        for statement, kind in {
            "SELECT ?, $1": dbapi.ProgrammingError,
            "SELECT 'x'::int": dbapi.DataError,
            "SELECT * FROM pg_class": dbapi.NotSupportedError,
        }.items():
            with pytest.raises(kind):
                connection.execute(statement)
    assert store.sql("SELECT count(*) FROM items").rows() == [(3,)]


def test_the_server_does_not_translate_twice(store):
    psycopg, plugin = pytest.importorskip("psycopg"), pytest.importorskip("crescando_postgres")
    with plugin.ServerThread(store) as server, psycopg.connect(server.conninfo) as connection:
        assert connection.execute("SELECT price::int FROM items WHERE id = 1").fetchall() == [(4,)]


def test_a_client_of_a_served_store(store, tmp_path):
    assert main(["certs", "init", "--dir", str(tmp_path)]) == 0
    with crescando.connect(store.serve(tls=tmp_path), tls=tmp_path) as client:
        assert client.sql(ROUNDED).rows() == [(4,)]


def test_a_statement_must_be_a_string(shared):
    with pytest.raises(StatementError, match="must be a str"):
        shared.sql(b"SELECT 1")


def test_the_runner_of_a_server_translates_a_string(store):
    runner = store.sql_runner()
    runner.run_or_submit("CREATE TABLE ran (id int PRIMARY KEY, n int8)", (), {}).result()
    assert runner.run_or_submit("INSERT INTO ran VALUES (?, 300)", (1,), {}).result().affected == 1
    assert store.sql("SELECT id, n FROM ran").rows() == [(1, 300)]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("SHOW TABLES", r"store\.tables\(\)"),
        ("COPY t TO STDOUT", "crescando export"),
        ("RESET work_mem", "RESET is not supported"),
        ("SET transaction_timeout = 5", "pass timeout_s"),
        ("SET LOCAL crescando.reuse = off", "use SET and RESET"),
    ],
)
def test_an_unsupported_command_is_refused_with_its_alternative(store, text, message):
    with pytest.raises(NotSupportedError, match=f"(?i){message}"):
        store.sql(text)


def test_a_generated_statement_can_only_be_a_query(store):
    for text in ("DELETE FROM t", "DROP TABLE t", "BEGIN", "WITH d AS (DELETE FROM t) SELECT 1"):
        with pytest.raises(SqlError, match="expected SELECT"):
            stored_sql(store, text)


def test_an_index_expression_keeps_a_keyword_that_is_also_a_column(store):
    store.sql('CREATE TABLE spans (id int PRIMARY KEY, "end" int)')
    store.sql('CREATE UNIQUE INDEX ON spans ((CASE WHEN "end" > 0 THEN "end" END))')
    store.sql("INSERT INTO spans VALUES (1, 0), (2, 0), (3, 1)")
    with pytest.raises(CrescandoError) as raised:
        store.sql("INSERT INTO spans VALUES (4, 1)")
    assert raised.value.sqlstate == "23505"
