"""``lock_timeout`` and ``statement_timeout`` in embedded sessions, and the settings that SHOW reports."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import crescando
from crescando import dbapi
from crescando.errors import CrescandoError
from crescando.sql.postgres.settings import SERVER_VERSION
from tests.sql import differential
from tests.system import require

TIMEOUTS = [("lock_timeout", "55P03"), ("statement_timeout", "57014")]
VALUES = [
    "0", "90000", "'2min'", "'1.5s'", "' 3 h '", "'1d'", "1.5", "'1500us'", "'100us'", "+5", "'+5s'", "'.5s'",
    "1e3", '"7s"', "DEFAULT", "2147483647", "2147483648", "'25d'", "-1", "'-1s'", "soon", "''", "'1S'",
    "'1kB'", "1, 2", "", "1 2", "NULL",
]  # fmt: skip
SCOPES = [
    "SET @ TO 1000", "RESET @", "SET SESSION @ = 2000", "SET LOCAL @ = 3000",
    "BEGIN", "SET @ = 4000", "ROLLBACK",
    "BEGIN", "SET LOCAL @ = 5000", "COMMIT",
    "BEGIN", "SET @ = 6000", "SET LOCAL @ = 7000", "COMMIT",
    "BEGIN", "SET LOCAL @ = 8000", "SET @ = 9000", "SAVEPOINT a", "SET LOCAL @ = 0", "SAVEPOINT b", "RESET @",
    "ROLLBACK TO b", "ROLLBACK TO a", "COMMIT",
]  # fmt: skip
WRITE = "UPDATE t SET n = n + 1"


@pytest.fixture(scope="module")
def shared():
    with crescando.open(timeout_s=20) as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("DROP TABLE IF EXISTS t")
    shared.sql("CREATE TABLE t (id int PRIMARY KEY, n int)")
    shared.sql("INSERT INTO t VALUES (1, 0), (2, 0)")
    return shared


@pytest.fixture
def holder(store):
    """A transaction that has locked the second row."""
    transaction = store.begin(locks=True)
    transaction.sql("SELECT FROM t WHERE id = 2 FOR UPDATE")
    yield transaction
    transaction.rollback()


def outcome(run, *arguments):
    try:
        run(*arguments)
    except Exception as error:  # noqa: BLE001  # Each driver has its own classes.
        return error.sqlstate
    return None


def total(store):
    return store.sql("SELECT sum(n) FROM t").rows()[0][0]


def test_values_and_scopes_equal_those_of_postgresql(shared):
    require("postgres")

    def transcript(connection):
        return [
            (text, outcome(connection.execute, text), connection.execute(f"SHOW {name}").fetchall())
            for name, _ in TIMEOUTS
            for step in [*SCOPES, *(f"SET @ = {value}" for value in VALUES), "RESET @"]
            for text in [step.replace("@", name)]
        ]

    with differential.postgres() as oracle, dbapi.connect(shared, autocommit=True) as connection:
        oracle._connection.execute("SET statement_timeout = 0")
        assert transcript(connection) == transcript(oracle._connection)


@pytest.mark.parametrize(("name", "sqlstate"), TIMEOUTS)
@pytest.mark.parametrize("scope", ["autocommit", "SESSION", "LOCAL"])
@pytest.mark.parametrize(
    "statement",
    [WRITE, "DELETE FROM t WHERE id = 2", "ALTER TABLE t ADD x int", "many"],
)
def test_a_wait_ends_without_effect(store, holder, name, sqlstate, scope, statement):
    with dbapi.connect(store, autocommit=scope == "autocommit") as connection:
        connection.execute(f"SET {scope.replace('autocommit', '')} {name} = 30")
        if statement == "many":
            run = partial(connection.executemany, f"{WRITE} WHERE id = ?", [(1,), (2,)])
        else:
            run = partial(connection.execute, statement)
        with pytest.raises(dbapi.Error, match=name.replace("_", " ")) as raised:
            run()
        assert raised.value.sqlstate == sqlstate
        holder.rollback()
        connection.execute(f"RESET {name}")
        connection.execute(WRITE)
    assert store.sql("SELECT * FROM t ORDER BY id").rows() == [(1, 1), (2, 1)]


@pytest.mark.parametrize("name", dict(TIMEOUTS))
@pytest.mark.parametrize("statement", ["SELECT * FROM t FOR UPDATE", "TRUNCATE t", "DROP TABLE t"])
def test_a_local_timeout_applies_in_a_block_of_the_store(store, holder, name, statement):
    store.sql("BEGIN")
    try:
        store.sql(f"SET LOCAL {name} = 30")
        with pytest.raises(CrescandoError, match=name.replace("_", " ")):
            store.sql(statement)
    finally:
        store.sql("ROLLBACK")


@pytest.mark.parametrize(("name", "sqlstate"), TIMEOUTS)
@pytest.mark.parametrize("isolation_level", ["AUTOCOMMIT", "READ COMMITTED"])
def test_an_awaited_statement_times_out(store, holder, name, sqlstate, isolation_level):
    from sqlalchemy.exc import DBAPIError
    from sqlalchemy.ext.asyncio import create_async_engine

    async def main():
        options = {"connect_args": {"database": store}, "isolation_level": isolation_level}
        engine = create_async_engine("crescando://", **options)
        async with engine.begin() as connection:
            await connection.exec_driver_sql(f"SET {name} = 30")
            for statement in (WRITE, f"{WRITE} WHERE id = 2", "ALTER TABLE t ADD x int"):
                with pytest.raises(DBAPIError, match=name.replace("_", " ")) as raised:
                    await connection.exec_driver_sql(statement)
                assert raised.value.orig.sqlstate == sqlstate
            holder.rollback()
            await connection.exec_driver_sql(f"SET {name} = '10s'")
            assert (await connection.exec_driver_sql(WRITE)).rowcount == 2
        await engine.dispose()

    asyncio.run(main())
    assert total(store) == 2


@pytest.mark.parametrize("submits", [False, True])
def test_a_long_query_is_cancelled(store, submits):
    query = "SELECT sum(a * b % 7) FROM generate_series(1, 100000::int8) a, generate_series(1, 100000) b"
    with store.subsession() as session:
        session.sql("SET statement_timeout = 50")
        with pytest.raises(CrescandoError, match="statement timeout") as raised:
            session.sql_nowait(query).result() if submits else session.sql(query)
    assert (raised.value.sqlstate, raised.value.applied) == ("57014", "no")


@pytest.mark.parametrize("name", dict(TIMEOUTS))
def test_a_setting_affects_only_its_session_or_transaction(store, name):
    def shown(session):
        return session.sql(f"SHOW {name}").rows()[0][0]

    with store.subsession() as session, ThreadPoolExecutor(1) as pool:
        session.sql(f"SET {name} = '5s'")
        store.sql("BEGIN")
        store.sql(f"SET LOCAL {name} = '7s'")
        found = shown(session), shown(store), pool.submit(shown, store).result()
        store.sql("COMMIT")
    assert (*found, shown(store)) == ("5s", "7s", "0", "0")


def test_lock_timeout_is_the_attribute_of_the_session(store):
    with store.subsession() as session:
        session.locking.timeout_s = 1.5
        assert session.sql_nowait("SHOW lock_timeout").result().rows() == [("1500ms",)]
        session.sql("SET lock_timeout = '2s'")
        assert session.locking.timeout_s == 2


def test_the_version_is_that_of_the_server(shared):
    assert shared.sql("SHOW server_version").rows() == [(SERVER_VERSION,)]
    for text in ("SELECT version()", "SELECT pg_catalog.version()"):
        answer = shared.sql(text)
        assert list(answer.names) == ["version"]
        assert answer.rows() == [(f"PostgreSQL {SERVER_VERSION} (crescando {crescando.__version__})",)]


@pytest.mark.parametrize("name", ["transaction isolation level", "transaction_isolation"])
@pytest.mark.parametrize("level", [None, "REPEATABLE READ", "SERIALIZABLE"])
def test_show_reports_the_isolation_level(shared, name, level):
    with dbapi.connect(shared) as connection:
        connection.isolation_level = level
        cursor = connection.execute(f"SHOW {name}")
        assert cursor.description[0].name == "transaction_isolation"
        assert cursor.fetchall() == [((level or "read committed").lower(),)]
