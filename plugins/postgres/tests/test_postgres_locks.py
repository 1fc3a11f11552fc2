"""Row locks and READ COMMITTED: common patterns, and holders that fail."""

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait

import asyncpg
import psycopg
import pytest
from psycopg import errors

from tests.scale import quick_cases

TABLES = """
DROP TABLE IF EXISTS child, parent;
CREATE TABLE parent (id int PRIMARY KEY, code int UNIQUE, n int NOT NULL CHECK (n >= 0));
CREATE TABLE child (id int, part int, parent int REFERENCES parent ON DELETE CASCADE, PRIMARY KEY (id, part))
"""
RESET = """
DELETE FROM child; DELETE FROM parent;
INSERT INTO parent VALUES (1, 1, 2), (2, 2, 1), (3, 3, 0); INSERT INTO child VALUES (1, 1, 1)
"""


def outcome(connection, statement):
    try:
        cursor = connection.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate
    return cursor.fetchall() if cursor.description else cursor.statusmessage


def connect(conninfo):
    return psycopg.connect(conninfo, autocommit=True, prepare_threshold=None)


def read_modify_write(connection, number):
    [(n,)] = connection.execute("SELECT n FROM parent WHERE code = 1 FOR UPDATE")
    connection.execute("UPDATE parent SET n = %s WHERE id = 1", [n + 1])


def get_or_create(connection, number):
    try:
        with connection.transaction():
            connection.execute("INSERT INTO parent VALUES (%s, 7, 0)", [100 + number])
    except errors.UniqueViolation:
        pass
    connection.execute("UPDATE parent SET n = n + 1 WHERE code = 7")


def upsert(connection, number):
    statement = "INSERT INTO parent VALUES (%s, 7, 1) ON CONFLICT (code) DO UPDATE SET n = parent.n + 1"
    connection.execute(statement, [100 + number])


def order(connection, number):
    connection.execute("INSERT INTO child VALUES (2, %s, 3)", [number])
    connection.execute("UPDATE parent SET n = n + 1 WHERE id = 3 AND n < 1000 RETURNING n")


def mixed_with_autocommit(connection, number):
    if number % 2:
        read_modify_write(connection, number)
    else:
        connection.execute("COMMIT")
        connection.execute("UPDATE parent SET n = n + 1 WHERE id = 1")


@quick_cases(every=3)
@pytest.mark.parametrize("pattern", [read_modify_write, get_or_create, upsert, order, mixed_with_autocommit])
def test_eight_connections_wait_instead_of_failing(server, pattern):
    def work(first):
        with connect(server.conninfo) as connection:
            for number in range(first, first + 6):
                connection.execute("BEGIN")
                pattern(connection, number)
                connection.execute("COMMIT")

    with connect(server.conninfo) as admin, ThreadPoolExecutor(8) as pool:
        admin.execute(TABLES)
        admin.execute(RESET)
        list(pool.map(work, range(0, 48, 6)))
        assert admin.execute("SELECT sum(n) FROM parent").fetchone() == (3 + 48,)


NEXT = "SELECT id FROM parent WHERE n < 1 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"


@quick_cases(every=3)
@pytest.mark.parametrize(
    "claim",
    [
        f"DELETE FROM parent WHERE id = ({NEXT}) RETURNING id",
        f"WITH j AS ({NEXT}) UPDATE parent SET n = n + 1 FROM j WHERE parent.id = j.id RETURNING parent.id",
        f"DELETE FROM parent p USING ({NEXT}) j WHERE p.id = j.id RETURNING j.id",
    ],
)
def test_workers_take_each_job_once(server, claim):
    def work(_):
        with connect(server.conninfo) as connection:
            return [row[0] for row in iter(lambda: connection.execute(claim).fetchone(), None)]

    with connect(server.conninfo) as admin, ThreadPoolExecutor(4) as pool:
        admin.execute(TABLES)
        admin.execute("INSERT INTO parent SELECT n, n, 0 FROM generate_series(1, 24) n")
        assert sorted(sum(pool.map(work, range(4)), [])) == list(range(1, 25))  # noqa: RUF017


@pytest.fixture
def holder(server):
    with connect(server.conninfo) as connection:
        connection.execute(TABLES)
        connection.execute(RESET)
        connection.execute("BEGIN")
        connection.execute("UPDATE parent SET n = 9 WHERE id = 1")
        yield connection


TAKE = "UPDATE parent SET n = n + 1 WHERE id = 1 RETURNING n"


@pytest.mark.parametrize("block", ["", "BEGIN; "])
@pytest.mark.parametrize(("setting", "sqlstate"), [("lock_timeout", "55P03"), ("statement_timeout", "57014")])
def test_a_wait_ends_without_effect(server, holder, block, setting, sqlstate):
    with connect(server.conninfo) as waiter:
        waiter.execute(f"{block}SET {setting} = 100")
        assert outcome(waiter, TAKE) == sqlstate
        holder.execute("COMMIT")
    assert outcome(holder, TAKE) == [(10,)]


def test_an_update_with_a_join_waits_and_sees_the_new_row(server, holder):
    update = "UPDATE parent SET n = n + c.part FROM child c WHERE parent.id = c.parent RETURNING n"
    with connect(server.conninfo) as other, ThreadPoolExecutor(1) as pool:
        other.execute("BEGIN")
        waiting = pool.submit(outcome, other, update)
        assert not wait([waiting], 1).done
        holder.execute("COMMIT")
        assert (waiting.result(), outcome(other, "COMMIT")) == ([(10,)], "COMMIT")


def test_a_holder_that_disconnects_frees_its_locks(server, holder):
    with connect(server.conninfo) as waiter, ThreadPoolExecutor(1) as pool:
        taken = pool.submit(outcome, waiter, TAKE)
        assert not wait([taken], 0.2).done
        holder.close()
        assert taken.result(60) == [(3,)]


def test_locks_have_no_idle_timeout_of_their_own(holder):
    assert outcome(holder, "SET crescando.lock_idle_timeout = 100") == "42704"


@pytest.mark.parametrize(("strength", "result"), [("UPDATE", "40001"), ("KEY SHARE", [(2,)])])
def test_a_snapshot_cannot_lock_a_row_that_has_changed(server, holder, strength, result):
    with connect(server.conninfo) as other:
        other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM child")
        holder.execute("COMMIT")
        assert outcome(other, "SELECT n FROM parent WHERE id = 2 FOR UPDATE") == [(1,)]
        assert outcome(other, f"SELECT n FROM parent WHERE id = 1 FOR {strength}") == result


def test_a_join_locks_the_tables_that_it_names(server, holder):
    query = "SELECT c.id FROM child c JOIN parent p ON p.id = c.parent FOR UPDATE {} NOWAIT"
    with connect(server.conninfo) as other:
        assert [outcome(other, query.format(each)) for each in ("", "OF c", "OF p")] == [
            "55P03",
            [(1,)],
            "55P03",
        ]
        assert outcome(other, "SELECT count(*) FROM parent FOR UPDATE SKIP LOCKED") == "0A000"


def test_a_portal_reads_as_of_its_bind_and_any_query_fixes_a_snapshot(server, holder):
    async def read():
        info = psycopg.conninfo.conninfo_to_dict(server.conninfo)
        connection = await asyncpg.connect(
            database=info.pop("dbname"), **{x: info[x] for x in ("host", "port", "user", "password")}
        )
        async with connection.transaction():
            cursor = await connection.cursor("SELECT id FROM child")
            await connection.execute("DELETE FROM child")
            rows = await cursor.fetch(5)
        async with connection.transaction(isolation="repeatable_read"):
            await connection.execute("SELECT 1")
            holder.execute("COMMIT")
            n = await connection.fetchval("SELECT n FROM parent WHERE id = 1")
        await connection.close()
        return len(rows), n

    assert asyncio.run(read()) == (1, 2)
