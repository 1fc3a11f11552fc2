"""What PostgreSQL's transcripts cannot show: conflicts, DDL, interrupts, limits and errors."""

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait

import asyncpg
import psycopg
import pytest
from crescando_postgres.errors import from_exception
from crescando_postgres.server import ServerThread
from crescando_postgres.session import executor, statements

import crescando
from crescando import errors

SLOW = "SELECT count(*) FROM numbers a, numbers b, numbers c WHERE a.n + b.n + c.n = 7"


@pytest.fixture(scope="module")
def tables(server):
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.execute("""
            CREATE TABLE parent (id int PRIMARY KEY, n int NOT NULL CHECK (n >= 0), name varchar(3) UNIQUE);
            CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent);
            CREATE TABLE counter (id int PRIMARY KEY, n int);
            CREATE TABLE numbers (n int PRIMARY KEY);
            INSERT INTO parent VALUES (1, 0, 'a'); INSERT INTO child VALUES (1, 1);
            INSERT INTO counter VALUES (1, 0)
        """)
    server.store.table("numbers").insert([{"n": n} for n in range(5000)]).result()


@pytest.fixture
def db(server, tables):
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.warnings = []
        connection.add_notice_handler(lambda notice: connection.warnings.append(notice.message_primary))
        yield connection


def failure(connection, statement, *parameters):
    with pytest.raises(psycopg.Error) as raised:
        connection.execute(statement, parameters or None)
    return raised.value


def value(connection, query):
    return connection.execute(query).fetchone()[0]


def test_errors_have_their_sqlstate(db):
    expected = {
        "INSERT INTO parent VALUES (1, 0, 'b')": "23505",
        "INSERT INTO counter VALUES (1, 0)": "23505",
        "INSERT INTO parent VALUES (2, -1, 'b')": "23514",
        "INSERT INTO parent VALUES (2, NULL, 'b')": "23502",
        "INSERT INTO parent (id) VALUES (2)": "23502",
        "UPDATE parent SET n = NULL": "23502",
        "UPDATE parent SET n = nullif(n, n)": "23502",
        "INSERT INTO parent VALUES (2, 0, 'long')": "22001",
        "INSERT INTO child VALUES (2, 9)": "23503",
        "DELETE FROM parent": "23503",
        "SELECT 1 / n FROM parent": "22012",
        "UPDATE parent SET n = 1 / n": "22012",
        "UPDATE parent SET n = id + 2147483647": "22003",
        "INSERT INTO counter VALUES (3000000000, 0)": "22003",
        "SELECT name::int FROM parent": "22P02",
        "SELECT name::int FROM parent, child": "22P02",
        "SELECT (SELECT n FROM numbers) FROM child": "21000",
        "SELECT id FROM parent, child": "42702",
        "SELECT id, count(*) FROM parent": "42803",
        "SELECT nothing FROM parent": "42703",
        "SELECT * FROM nothing": "42P01",
        "DROP TABLE nothing": "42P01",
        "SELECT 1 +": "42601",
        "CREATE TABLE parent (id int)": "42P07",
        "CREATE TABLE twice (a int, a int)": "42701",
        "ALTER TABLE parent ADD n int": "42701",
        "ALTER TABLE parent DROP CONSTRAINT nothing": "42704",
        "ALTER TABLE parent ADD CHECK (n > 5)": "23514",
        "DROP TABLE parent": "2BP01",
        "LISTEN channel": "0A000",
        "SET TimeZone = 'Europe/Atlantis'": "22023",
        "SET client_encoding = latin1": "0A000",
        "SET DateStyle = German": "0A000",
    }

    assert {statement: failure(db, statement).sqlstate for statement in expected} == expected


@pytest.mark.parametrize(
    "statement",
    [
        "  SELECT 'é'; SELECT nothing FROM child; SELECT nothing FROM child",
        "SELECT 1; PREPARE p (int) AS SELECT nothing",
        "BEGIN; DECLARE c CURSOR FOR SELECT nothing",
        "SELECT 1; COPY (SELECT nothing) TO STDOUT",
        "SELECT 1; SET work_mem nothing",
        " ; SELECT nothing, %s",
    ],
)
def test_the_position_of_an_error_counts_from_the_start_of_the_message(db, statement):
    error = failure(db, statement, *[1] * statement.count("%s"))

    assert int(error.diag.statement_position) == statement.index("nothing") + 1


def test_a_violation_names_its_constraint(db):
    unique = failure(db, "INSERT INTO parent VALUES (2, 0, 'a')").diag
    key = failure(db, "INSERT INTO counter VALUES (1, 0)").diag
    null = failure(db, "INSERT INTO parent VALUES (%s, %s, 'b')", 2, None).diag

    assert (unique.table_name, unique.constraint_name) == ("parent", "parent_name_key")
    assert unique.message_detail == "Key (name)=(a) already exists."
    assert (key.table_name, key.constraint_name) == ("counter", "counter_pkey")
    assert key.message_detail == "Key (id)=(1) already exists."
    assert (null.sqlstate, null.table_name, null.column_name) == ("23502", "parent", "n")


@pytest.mark.parametrize(
    ("error", "sqlstate"),
    [
        (errors.LostError("lost"), "40003"),
        (errors.NoQuorumError("no quorum", "unknown"), "40003"),
        (errors.NoQuorumError("no quorum", "no"), "57P03"),
        (errors.MemoryFullError("full"), "53200"),
        (errors.SnapshotExpiredError("expired", True), "40001"),
        (errors.TypeMismatchError("'division by zero' is a string, not bool"), "42804"),
    ],
)
def test_errors_of_the_cluster_have_their_sqlstate(error, sqlstate):
    assert from_exception(error).sqlstate == sqlstate


def test_an_internal_error_is_logged_and_keeps_the_connection(db, monkeypatch, caplog):
    monkeypatch.setattr(executor.Executor, "_show", lambda *_: 1 / 0)

    assert failure(db, "SHOW ALL").sqlstate == "XX000"
    assert "ZeroDivisionError" in caplog.text
    assert value(db, "SELECT count(*) FROM child") == 1


def test_a_serializable_transaction_keeps_its_snapshot_and_conflicts(db, server):
    db.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
    before = value(db, "SELECT n FROM counter")
    server.store.sql("UPDATE counter SET n = n + 1")

    assert value(db, "SELECT n FROM counter") == before
    assert failure(db, "UPDATE counter SET n = n + 10; COMMIT").sqlstate == "40001"
    assert db.info.transaction_status == psycopg.pq.TransactionStatus.IDLE
    assert value(db, "SELECT n FROM counter") == before + 1


@pytest.mark.parametrize("query", ["{} FOR UPDATE", "SELECT * FROM ({} FOR SHARE) AS locked"])
def test_a_locking_query_is_validated_under_read_committed(db, server, query):
    db.execute("BEGIN; " + query.format("SELECT n FROM counter WHERE id = 1"))
    server.store.sql("UPDATE counter SET n = n + 1")

    assert failure(db, "UPDATE counter SET n = 0 WHERE id = 1; COMMIT").sqlstate == "40001"


def test_lone_writes_never_conflict(db, server):
    def add(_):
        with psycopg.connect(server.conninfo, autocommit=True) as connection:
            for _ in range(15):
                connection.execute("UPDATE counter SET n = n + %s WHERE n >= 0", [1])

    before = value(db, "SELECT n FROM counter")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add, range(4)))

    assert value(db, "SELECT n FROM counter") == before + 60


@pytest.mark.parametrize(
    "ddl",
    [
        "ALTER TABLE counter ADD CONSTRAINT k CHECK (n < 5)",
        "CREATE INDEX ON counter (n)",
        "CREATE TABLE referring (id int REFERENCES counter)",
        "DROP TABLE numbers, counter",
    ],
)
def test_ddl_commits_no_earlier_writes(db, ddl):
    db.execute(f"BEGIN; UPDATE counter SET n = -7; {ddl}; ROLLBACK")

    assert value(db, "SELECT count(*) FROM counter WHERE n = -7") == 0
    assert value(db, "SELECT count(*) FROM numbers") == 5000
    assert db.warnings == []


def test_ddl_commits_is_a_boolean_startup_option(db, server):
    assert failure(db, "SET crescando.ddl_commits = maybe").sqlstate == "22023"
    db.execute("CREATE TABLE early (n int)")

    with psycopg.connect(server.conninfo, options="-c crescando.ddl_commits=true") as other:
        other.execute("INSERT INTO early VALUES (1)")
        assert failure(other, "ALTER TABLE early ADD CHECK (n > 5)").sqlstate == "23514"
        other.rollback()

    assert value(db, "SELECT count(*) FROM early") == 0


def test_a_migration_mixes_ddl_and_writes(db):
    db.execute("""
        CREATE TABLE a (id int PRIMARY KEY); INSERT INTO a VALUES (1);
        CREATE TABLE b (id int REFERENCES a); INSERT INTO b VALUES (1);
        CREATE TABLE c AS SELECT id FROM a; CREATE VIEW d AS SELECT id FROM a;
        ALTER TABLE c ADD FOREIGN KEY (id) REFERENCES a; INSERT INTO a VALUES (2);
        CREATE UNIQUE INDEX ON a (id); INSERT INTO a VALUES (3); ALTER TABLE a ADD n int; UPDATE a SET n = id
    """)

    assert db.execute("SELECT sum(n) FROM a, b, c").fetchall() == [(6,)]
    assert db.execute("CREATE TABLE e AS SELECT * FROM a").statusmessage == "SELECT 3"


def test_the_ddl_of_another_connection_to_the_cluster_is_noticed(db, server):
    with server.store.session("other") as other:
        other.sql("CREATE TABLE moving (id INTEGER PRIMARY KEY)")
        db.execute("INSERT INTO moving VALUES (1)")
        db.execute("SELECT * FROM moving", prepare=True)
        other.sql("ALTER TABLE moving ADD n INTEGER DEFAULT 7")
        assert db.execute("SELECT * FROM moving ").fetchall() == [(1, 7)]
        assert "cached plan must not change result type" in str(failure(db, "SELECT * FROM moving"))
        other.sql("ALTER TABLE moving DROP n")
        assert db.execute("SELECT * FROM moving WHERE id = %s", [1]).fetchall() == [(1,)]
        other.sql("DROP TABLE moving")
        assert failure(db, "SELECT * FROM moving WHERE id = %s", 1).sqlstate == "42P01"


def test_a_statement_ends_on_timeout_or_cancellation(db):
    db.execute("SET statement_timeout = 100")
    assert "statement timeout" in str(failure(db, SLOW))
    assert "statement timeout" in str(failure(db, "SELECT pg_sleep(%s)", 60))
    db.execute("RESET statement_timeout")

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(failure, db, SLOW)
        while wait([running], 0.1).not_done:
            db.cancel_safe()  # Unlike cancel, it releases the GIL, which the server needs.
    error = running.result()
    assert (error.sqlstate, "user request" in str(error)) == ("57014", True)
    db.cancel_safe()
    assert value(db, "SELECT count(*) FROM child") == 1


@pytest.mark.full
def test_the_timeout_of_the_store_does_not_end_a_statement():
    with (
        crescando.open(timeout_s=2) as store,
        ServerThread(store) as server,
        psycopg.connect(server.conninfo, autocommit=True) as db,
    ):
        db.execute("CREATE TABLE numbers AS SELECT n FROM generate_series(1, 5000) AS s (n)")
        db.execute("BEGIN; DELETE FROM numbers WHERE n = 1; SET statement_timeout = 2500")
        assert "statement timeout" in str(failure(db, SLOW))


def test_the_read_only_login_changes_nothing(server, tables):
    preludes = [
        "",
        "SET default_transaction_read_only = off; COMMIT;",
        "BEGIN READ WRITE;",
        "SET transaction_read_only = off;",
        "SELECT set_config('transaction_read_only', 'off', false);",
        "RESET ALL; COMMIT;",
    ]
    writes = [
        "DELETE FROM child",
        "TRUNCATE child",
        "DROP TABLE child",
        "CREATE VIEW v AS SELECT 1 AS a",
        "COPY child FROM STDIN",
        "DEALLOCATE ALL; PREPARE p AS DELETE FROM child; EXECUTE p",
    ]
    with psycopg.connect(server.read_only_conninfo, autocommit=True) as db:
        for statement in (prelude + write for prelude in preludes for write in writes):
            assert failure(db, statement).sqlstate == "25006", statement
            db.execute("ROLLBACK")
        assert value(db, "SELECT 'not FOR UPDATE'") == "not FOR UPDATE"
        assert failure(db, "SET ROLE crescando").sqlstate == "42501"
        assert failure(db, "SET SESSION AUTHORIZATION crescando").sqlstate == "42501"
        assert value(db, "SELECT count(*) FROM child") == 1


def test_startup_options_and_the_time_zone_apply(server, monkeypatch):
    monkeypatch.setenv("PGTZ", "Europe/Berlin")
    with psycopg.connect(server.conninfo, options=r"-c statement-timeout=5s --my.name=a\ b") as db:
        db.execute("SET statement_timeout = 0; RESET ALL")
        shown = [value(db, f"SHOW {name}") for name in ("statement_timeout", "my.name", "TimeZone")]
    assert shown == ["5s", "a b", "Europe/Berlin"]
    with pytest.raises(psycopg.OperationalError, match="DateStyle"):
        psycopg.connect(server.conninfo, options="-c DateStyle=German")


def test_large_results_arrive_in_order_in_both_directions(db):
    with db.transaction(), db.cursor("named", scrollable=True) as cursor:
        cursor.execute("SELECT n FROM numbers WHERE n >= %s ORDER BY n", [0])
        assert [n for (n,) in cursor] == list(range(5000))
        assert [n for (n,) in db.execute("FETCH BACKWARD ALL named")] == list(range(5000))[::-1]


def test_statements_and_cursors_are_limited(server, tables, monkeypatch):
    monkeypatch.setattr(statements, "STATEMENT_BYTES_MAX", 100)
    monkeypatch.setattr(statements, "PORTALS_MAX", 1)
    long = f"SELECT '{'x' * 60}'"
    with psycopg.connect(server.conninfo, autocommit=True) as db:
        db.execute(f"PREPARE a AS {long}; DECLARE a CURSOR WITH HOLD FOR SELECT 1")
        assert failure(db, f"PREPARE b AS {long}").sqlstate == "54000"
        assert failure(db, "DECLARE b CURSOR WITH HOLD FOR SELECT 1").sqlstate == "54000"
        db.execute(f"DISCARD ALL; PREPARE b AS {long}; DECLARE b CURSOR WITH HOLD FOR SELECT 1")


def test_asyncpg_resets_its_pool_and_prepares_again_after_ddl(server):
    async def main():
        async with asyncpg.create_pool(server.url, min_size=1, max_size=1) as pool:
            await pool.execute("CREATE TABLE pooled (id int PRIMARY KEY); SET application_name = 'used'")
            await pool.executemany("INSERT INTO pooled VALUES ($1)", [(1,), (2,)])
            with pytest.raises(asyncpg.UniqueViolationError):
                await pool.executemany("INSERT INTO pooled VALUES ($1)", [(3,), (1,)])
            before = await pool.fetch("SELECT * FROM pooled ORDER BY id")
            await pool.execute("ALTER TABLE pooled ADD n int")
            after = await pool.fetch("SELECT * FROM pooled ORDER BY id")
            return [*map(tuple, before + after)], await pool.fetchval("SHOW application_name")

    assert asyncio.run(main()) == ([(1,), (2,), (1, None), (2, None)], "")


def test_a_query_of_a_table_that_the_transaction_emptied_does_not_disturb_the_store(db, caplog):
    db.execute("BEGIN; TRUNCATE child")
    assert value(db, "SELECT count(*) FROM child") == 0
    db.execute("ROLLBACK")

    assert value(db, "SELECT count(*) FROM child") == 1
    assert caplog.text == ""
