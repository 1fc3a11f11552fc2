"""Schemas, databases and temporary objects through the server."""

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.session import databases
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_two_servers import servers  # noqa: F401

import crescando
from crescando.catalog import names
from crescando.sql.postgres import resolver
from tests.scale import quick_cases


def connect(server, database="crescando", **options):
    return psycopg.connect(server.conninfo, dbname=database, autocommit=True, **options)


def outcome(connection, statement):
    try:
        cursor = connection.execute(statement.replace("{database}", connection.info.dbname))
    except psycopg.Error as error:
        x = error.diag
        fields = x.message_primary, x.schema_name, x.table_name, x.constraint_name
        return (x.sqlstate, *fields) if (x.sqlstate or "").startswith("23") else x.sqlstate
    return cursor.fetchall() if cursor.description else cursor.statusmessage


def eventually(condition):
    end_s = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.02)


@quick_cases(every=2)
@pytest.mark.parametrize("database", ["crescando", "postgres"])
def test_statements_have_the_same_outcomes(fresh_server, referee, database):  # noqa: F811
    referee.execute("DISCARD ALL")
    referee.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    with connect(fresh_server, database) as ours:
        ours.prepare_threshold = referee.prepare_threshold = None
        statements = Path(__file__).with_name("postgres_names.sql").read_text().splitlines()
        outcomes = [(each, outcome(ours, each), outcome(referee, each)) for each in statements]
    assert not (differences := [x for x in outcomes if x[1] != x[2]]), "\n".join(map(str, differences))


def test_sessions_with_other_paths_share_no_plan(server):
    with connect(server) as a, connect(server, options="-c search_path=b") as b:
        a.execute("CREATE SCHEMA b; CREATE TABLE p AS SELECT 1 AS n; CREATE TABLE b.p AS SELECT 2 AS n")

        def seen(each):
            prepared = each.execute("SELECT n FROM p WHERE n > %s", [0], prepare=True)
            return {*prepared, *(each.execute(f"SELECT n FROM p WHERE n < {n}").fetchone() for n in (8, 9))}

        assert (seen(a), seen(b)) == ({(1,)}, {(2,)})
        b.execute("CREATE SCHEMA AUTHORIZATION crescando; CREATE TABLE crescando.p AS SELECT 3 AS n")
        assert seen(a) == {(3,)}
        b.execute("DROP SCHEMA crescando CASCADE")
        assert seen(a) == {(1,)}


def test_another_server_shadows_a_table(servers):  # noqa: F811
    with connect(servers[0]) as a, connect(servers[1], options="-c search_path=tenant,public") as b:
        b.execute("CREATE TABLE shadowed (n int); INSERT INTO shadowed VALUES (1)")
        a.execute("CREATE SCHEMA tenant; CREATE TABLE tenant.shadowed (n int)")
        b.execute("INSERT INTO shadowed VALUES (2)")
        assert outcome(a, "TABLE tenant.shadowed") == [(2,)]


def test_copy_resolves_its_table(server):
    with connect(server, "postgres") as one, one.cursor() as cursor:
        one.execute("CREATE SCHEMA c; CREATE TABLE c.t (a int); CREATE TEMP TABLE t (a int)")
        for name, data in (("postgres.c.t", b"1\n"), ("t", b"2\n")):
            with cursor.copy(f"COPY {name} FROM STDIN") as copy:
                copy.write(data)
            with cursor.copy(f"COPY {name} TO STDOUT") as copy:
                assert b"".join(copy) == data


def test_databases_are_isolated(server):
    with connect(server) as a, connect(server, "postgres") as b:
        a.execute("CREATE TABLE mine (a int); CREATE INDEX ix ON mine (a); CREATE TYPE e AS ENUM ('a')")
        b.execute("CREATE TABLE theirs (a serial)")
        assert outcome(b, "TABLE mine") == outcome(b, "DROP TABLE public.mine") == "42P01"
        assert outcome(b, "DROP INDEX ix") == outcome(b, "SELECT 'a'::e") == "42704"
        for verb in ("TABLE", "DELETE FROM", "TRUNCATE", "DROP TABLE"):
            assert outcome(a, f'{verb} "postgres/public.theirs"') == "42P01"
        assert outcome(a, """SELECT nextval('"postgres/public.theirs_a_seq"')""") == "42P01"
        assert outcome(a, 'CREATE TABLE "postgres/public.new" (a int)') == "42939"
        assert outcome(a, "SELECT 1 FROM information_schema.tables WHERE table_name ~ 'theirs'") == []
        with connect(server, "postgres") as c:
            taken = [outcome(each, "SELECT pg_try_advisory_lock(1)") for each in (a, b, c)]
        assert taken == [[(True,)], [(True,)], [(False,)]]


def test_a_copy_of_a_template_is_independent_and_durable(tmp_path):
    with crescando.open(tmp_path / "db") as store, ServerThread(store) as server, connect(server) as admin:
        admin.execute("CREATE DATABASE model WITH OWNER = crescando ENCODING 'UTF8' TEMPLATE template0")
        with connect(server, "model") as model:
            model.execute(
                """CREATE SCHEMA s; CREATE TYPE s.e AS ENUM ('a', 'b'); CREATE SEQUENCE q START 10;
                CREATE DOMAIN d AS s.e DEFAULT 'b';
                CREATE TABLE s.p (id serial PRIMARY KEY, gone int, e d, n int NOT NULL DEFAULT nextval('q'));
                ALTER TABLE s.p DROP gone; CREATE TABLE c (p int UNIQUE REFERENCES s.p);
                CREATE VIEW v AS SELECT p.* FROM s.p JOIN c ON c.p = p.id WHERE e > 'a';
                INSERT INTO s.p DEFAULT VALUES; INSERT INTO c VALUES (1)"""
            )
        admin.execute("CREATE DATABASE draft TEMPLATE model")
        admin.execute("ALTER DATABASE draft SET search_path = s, public")
        admin.execute('ALTER DATABASE draft RENAME TO "a/copy"')
        admin.execute("DROP DATABASE model")
    with crescando.open(tmp_path / "db") as store, ServerThread(store) as server:
        assert store.tables() == ('"a/copy"/public.c', '"a/copy"/s.p')
        with connect(server, "a/copy") as copy:
            assert outcome(copy, "TABLE v") == [(1, "b", 10)]
            assert outcome(copy, "INSERT INTO p DEFAULT VALUES RETURNING *") == [(2, "b", 11)]
            assert [outcome(copy, f"INSERT INTO c VALUES ({n})")[-1] for n in (1, 9)] == [
                "c_p_key",
                "c_p_fkey",
            ]


def test_a_failed_copy_leaves_no_database(server, monkeypatch):
    def fail(*_):
        raise crescando.errors.PostgresError("53200", "out of memory")

    monkeypatch.setattr("crescando.query.ddl.databases.fill", fail)
    with connect(server) as admin:
        admin.execute("CREATE TABLE copied (a int)")
        assert outcome(admin, "CREATE DATABASE failed TEMPLATE crescando") == "53200"
        assert outcome(admin, "DROP DATABASE failed") == "3D000"


@pytest.mark.parametrize("where", [0, 1])
def test_a_database_in_use_needs_force(servers, where, monkeypatch):  # noqa: F811
    with connect(servers[0]) as admin:
        admin.execute("CREATE DATABASE busy")
        with connect(servers[where], "busy") as user:
            user.execute("CREATE TABLE t (a int)")
            user.execute("BEGIN; INSERT INTO t VALUES (1)")
            with monkeypatch.context() as patch:
                patch.setattr(databases, "WAIT_S", 0.05)
                for each in (
                    "DROP DATABASE busy",
                    "ALTER DATABASE busy RENAME TO x",
                    "CREATE DATABASE x TEMPLATE busy",
                ):
                    assert outcome(admin, each) == "55006"
            admin.execute("DROP DATABASE busy WITH (FORCE)")
            assert outcome(user, "COMMIT") != "COMMIT"
            assert outcome(user, "CREATE TABLE late (a int)") != "CREATE TABLE"
            eventually(lambda: outcome(user, "SELECT 1") != [(1,)])
    with pytest.raises(psycopg.OperationalError, match='"busy" does not exist'):
        connect(servers[where], "busy")


def test_a_session_does_not_enter_a_recreated_database(servers, monkeypatch):  # noqa: F811
    monkeypatch.setattr(databases.Databases, "end_orphans", lambda _: None)  # The timer has not fired yet.
    monkeypatch.setattr(databases.Peers, "_targets", lambda *_: [])  # The signal of FORCE is lost.
    with connect(servers[0]) as admin:
        admin.execute("CREATE DATABASE again")
        with connect(servers[1], "again") as old:
            for each in (statements := ("CREATE SCHEMA s", "CREATE TABLE t (a int)", "DELETE FROM t")):
                old.execute(each)
            admin.execute("DROP DATABASE again WITH (FORCE)")
            admin.execute("CREATE DATABASE again")
            with connect(servers[1], "again") as new:
                for each in statements:
                    assert outcome(old, each) == "57P01"
                    new.execute(each)


def test_temporary_tables_are_private_and_end_with_their_session():
    def work(n):
        with connect(server) as own:
            own.execute(f"CREATE TEMP TABLE t AS SELECT {n} AS n; CREATE VIEW v AS TABLE t")
            own.execute("BEGIN; ALTER TABLE t ADD m int")
            seen = outcome(own, "TABLE v")
            own.close()
            return seen

    with crescando.open() as store, ServerThread(store) as server, ThreadPoolExecutor(4) as pool:
        with connect(server) as a, connect(server) as b:
            a.execute("CREATE TEMP TABLE t (a int)")
            [name] = store.schemas()
            assert (outcome(b, "TABLE t"), outcome(b, f"TABLE {name}"), store.tables()) == (
                "42P01",
                "0A000",
                (),
            )
            assert list(pool.map(work, range(8))) == [[(n,)] for n in range(8)]
        eventually(lambda: not store.schemas_nowait().result())


def test_limits(fresh_server, monkeypatch):
    for module, limit in ((names, "DATABASES_MAX"), (names, "SCHEMAS_MAX"), (resolver, "TEMPORARY_MAX")):
        monkeypatch.setattr(module, limit, 2)
    with connect(fresh_server) as one:
        for statement in ("CREATE DATABASE {}", "CREATE SCHEMA {}", "CREATE TEMP TABLE {} (a int)"):
            assert [outcome(one, statement.format(x)) == "54000" for x in "abc"] == [False, False, True]


def test_the_read_only_login_creates_nothing(server):
    with psycopg.connect(server.read_only_conninfo, autocommit=True) as reader:
        for each in (
            "CREATE SCHEMA x",
            "DROP SCHEMA public CASCADE",
            "CREATE TEMP TABLE x (a int)",
            "SELECT 1 AS a INTO x",
            "CREATE DATABASE x",
            "DROP DATABASE postgres",
            "ALTER DATABASE crescando SET work_mem = 1",
        ):
            assert outcome(reader, each) == "25006", each
        reader.execute("DISCARD ALL")
