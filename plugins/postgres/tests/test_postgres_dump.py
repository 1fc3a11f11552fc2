"""pg_dump and pg_restore, unchanged, between PostgreSQL and the server."""

import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from threading import Event

import postgres_cases as cases
import psycopg
import pytest
from crescando_postgres import ServerThread
from postgres_everyday import agree, outcome
from test_postgres_dialect import referee  # noqa: F401

import crescando
from tests.scale import full_only
from tests.system import needs

pytestmark = needs("pg_dump", "pg_restore", "psql")

SCRIPT = Path(__file__).with_name("postgres_dumped.sql").read_text()
PROBES = """
SELECT id, "e-mail", "Full Name", tier, tags, profile, photo, address, score, referrer FROM people ORDER BY 1
TABLE sales.orders | TABLE sales.details | TABLE balances | TABLE "a report" | TABLE log | TABLE nets
INSERT INTO people ("e-mail") VALUES ('new@x') RETURNING id, "Full Name", tier, tags, profile
INSERT INTO sales.orders (customer) VALUES (2) RETURNING * | SELECT nextval('unused')
INSERT INTO people ("e-mail") VALUES ('A@X') | UPDATE people SET tier = 'c' | INSERT INTO log (n) VALUES (0)
UPDATE sales.orders SET state = 'paid' | UPDATE sales.orders SET "order" = -1 | DELETE FROM people
SELECT description FROM pg_description WHERE objoid > 16383 ORDER BY 1
"""
_numbers = count()


def run(*command, script=None):
    done = subprocess.run(command, input=script, capture_output=True, text=True, timeout=300, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return done.stdout


def psql(conninfo, script, *options):
    return run("psql", "-XqAt", "-vON_ERROR_STOP=1", *options, "-f-", conninfo, script=script)


def new_database(conninfo, script=""):
    psql(conninfo, f"CREATE DATABASE {(name := f'dumped{next(_numbers)}')}")
    psql(own := f"{conninfo} dbname={name}", script)
    return own


def behavior(conninfo):
    """Return the rows, next keys, violations and comments of a database. This changes it."""
    with psycopg.connect(conninfo, autocommit=True) as connection:
        connection.execute("SET TIME ZONE 'UTC'")
        found = {each: outcome(connection, each, is_kept=True) for each in cases.cases(PROBES)}
    return {probe: getattr(each, "sqlstate", each) for probe, each in found.items()}


def statements(conninfo):
    """Return the DDL of a dump, except for views, whose aliases can differ."""
    script = re.sub(r"(?m)^(--|\\).*\n", "", run("pg_dump", "-sO", f"{conninfo} options=-cTimeZone=UTC"))
    return sorted(x.strip() for x in script.split(";\n") if not re.search("CREATE (OR REPLACE )?VIEW", x))


@pytest.fixture(scope="module")
def postgres(referee):  # noqa: F811
    referee.execute("CREATE ROLE crescando")
    return f"host={referee.info.host} port={referee.info.port} user={referee.info.user} dbname=postgres"


@pytest.fixture(scope="module")
def expected(postgres):
    return behavior(new_database(postgres, SCRIPT))


@pytest.fixture(scope="module")
def theirs(postgres):
    return new_database(postgres, SCRIPT)


@pytest.fixture(scope="module")
def ours(server):
    return new_database(server.conninfo, SCRIPT)


@pytest.fixture(scope="module")
def archive(ours, server, tmp_path_factory):
    """A dump in the custom format, by the read-only login."""
    path = tmp_path_factory.mktemp("dump") / "archive"
    run("pg_dump", "-Fc", "-f", path, f"{server.read_only_conninfo} {ours.split()[-1]}")
    return path


@pytest.fixture(scope="module")
def their_owner(server):
    """Create the role that owns the objects in PostgreSQL's dumps."""
    psql(server.conninfo, "CREATE ROLE bench SUPERUSER")


def test_postgresql_restores_a_dump(archive, postgres, theirs, expected):
    run("pg_restore", "-d", target := new_database(postgres), archive)
    assert statements(target) == statements(theirs)
    assert behavior(target) == expected
    assert behavior(target) != expected  # The comparison notices other rows and keys.


@pytest.mark.usefixtures("their_owner")
def test_a_dump_of_postgresql_is_restored(server, theirs, expected):
    assert behavior(new_database(server.conninfo, run("pg_dump", theirs))) == expected


@pytest.mark.parametrize("option", ["-1", pytest.param("-j4", marks=full_only)])
def test_the_server_restores_its_own_dump(archive, server, expected, option):
    run("pg_restore", option, "-d", target := new_database(server.conninfo), archive)
    assert behavior(target) == expected


@full_only
@pytest.mark.parametrize("options", [["-e"], ["-1", "--if-exists"]])
@pytest.mark.usefixtures("their_owner")
def test_clean_replaces_existing_objects(server, theirs, expected, tmp_path, options):
    run("pg_dump", "-Fc", "-f", tmp_path / "archive", theirs)
    target = new_database(server.conninfo, SCRIPT)
    for _ in range(2):
        run("pg_restore", "--clean", *options, "-d", target, tmp_path / "archive")
        assert behavior(target) == expected


@full_only
@pytest.mark.usefixtures("their_owner")
def test_create_makes_the_database(server, postgres, ours, theirs, expected):
    for source, target in ((ours, postgres), (theirs, server.conninfo)):
        psql(source, f"COMMENT ON DATABASE {(name := source.rpartition('=')[2])} IS 'shop'")
        psql(target, run("pg_dump", "--create", "--clean", "--if-exists", "--inserts", source))
        assert behavior(f"{target} dbname={name}") == expected
        query = f"SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = '{name}'"
        assert psql(target, query) == "shop\n"


@full_only
@pytest.mark.parametrize("options", [["-n", "sales"], ["-t", "peo*"], ["-a", "-t", "sales.orders"]])
def test_patterns_select_the_same_objects(ours, theirs, options):
    first, second = (re.findall("Name: .*", run("pg_dump", "-O", *options, x)) for x in (ours, theirs))
    assert sorted(first) == sorted(second) != []


@full_only
def test_the_command_line_loads_a_dump_durably(theirs, postgres, expected, tmp_path):
    run(sys.executable, "-m", "crescando", "sql", "--db", tmp_path / "store", script=run("pg_dump", theirs))
    with crescando.open(tmp_path / "store") as store, ServerThread(store) as server:
        assert behavior(new_database(postgres, run("pg_dump", server.conninfo))) == expected


def test_a_dump_is_consistent_under_writes(server):
    conninfo, is_over = (
        new_database(server.conninfo, "CREATE TABLE a (n int); CREATE TABLE b (n int)"),
        Event(),
    )
    psql(conninfo, "INSERT INTO a VALUES (0); INSERT INTO b VALUES (0)")

    def write():
        with psycopg.connect(conninfo, autocommit=True) as connection:
            while not is_over.is_set():
                connection.execute("UPDATE a SET n = n + 1; UPDATE b SET n = n + 1")

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            first, second = re.findall(r"(?m)^\d+$", run("pg_dump", "-a", conninfo))
        finally:
            is_over.set()
    writer.result()
    assert int(first) == int(second) < int(psql(conninfo, "TABLE a"))


@full_only
def test_postgresql_restores_a_parallel_dump(ours, postgres, expected, tmp_path):
    run("pg_dump", "-Fd", "-j2", "-f", tmp_path / "dump", ours)
    run("pg_restore", "-d", target := new_database(postgres), tmp_path / "dump")
    assert behavior(target) == expected


def test_comments_on_the_wrong_objects_fail_as_in_postgresql(server, ours, theirs):
    targets = """
        TABLE gone | TABLE balances | VIEW people | COLUMN people.none | COLUMN id | INDEX people | INDEX gone
        TABLE emails | SEQUENCE people | CONSTRAINT emails ON people | CONSTRAINT none ON DOMAIN price
        DOMAIN sales.stage | TYPE stage | SCHEMA gone | TABLE gone.people | DATABASE gone | TABLE a.b.c"""
    with psycopg.connect(ours, autocommit=True) as a, psycopg.connect(theirs, autocommit=True) as b:
        for each in cases.cases(targets):
            assert agree("", *(outcome(x, f"COMMENT ON {each} IS 'x'") for x in (a, b))), each
        assert outcome(a, f"COMMENT ON TABLE log IS '{'x' * (1 << 20)}x'").sqlstate == "54000"
        assert outcome(a, "COMMENT ON TABLE log IS 'rolled back'") == ([], [])
        assert a.execute("SELECT obj_description('log'::regclass)").fetchall() == [(None,)]
    with psycopg.connect(server.read_only_conninfo, autocommit=True) as reader:
        assert outcome(reader, "COMMENT ON SCHEMA public IS 'x'").sqlstate == "25006"
