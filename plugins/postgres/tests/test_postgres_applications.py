"""Django, dbt and PgBouncer, unchanged. The first two must observe what they observe on PostgreSQL."""

import importlib.util
import json
import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from pathlib import Path

import psycopg
import pytest
from test_postgres_dialect import referee  # noqa: F401

from benchmarks.peers.processes import free_ports
from tests.scale import full_only
from tests.system import find_program, require

HERE = Path(__file__).parent
DBT = os.environ.get("CRESCANDO_DBT")


class Project:
    """A copy of a project's directory, with a new database and its owner on the server of `connection`."""

    def __init__(self, source, parent, connection):
        info, database = connection.info, parent.name.lower()
        connection.execute(f"CREATE USER {database} CREATEDB PASSWORD 'secret'")
        connection.execute(f"CREATE DATABASE {database} OWNER {database}")
        self.directory = shutil.copytree(HERE / source, parent / info.user)
        self._login = {"host": info.host, "port": info.port, "user": database, "password": "secret"}
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        self._environment |= {f"PG{name.upper()}": str(value) for name, value in self._login.items()}
        self._environment |= {"PGDATABASE": database, "DO_NOT_TRACK": "1"}
        self._login["dbname"] = database

    def run(self, *command):
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self._environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
            check=False,
        )
        assert done.returncode == 0, done.stdout
        return done.stdout

    def manage(self, *arguments):
        if not importlib.util.find_spec("django"):
            pytest.skip("Django is not installed")
        return self.run(sys.executable, "manage.py", *arguments)

    def connect(self):
        return psycopg.connect(**self._login)

    def rows(self, query):
        with self.connect() as connection:
            return connection.execute(query).fetchall()


@pytest.fixture
def ours(fresh_server):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        yield connection


@full_only
@pytest.mark.slow
def test_django_behaves_as_on_postgresql(ours, referee, tmp_path):  # noqa: F811
    def observed(connection):
        project = Project("django_site", tmp_path, connection)
        return project.manage("shell", "-c", "import scenario; scenario.main()").splitlines()

    expected = observed(referee)

    assert {"save 23505 one_unpaid", "1/change 302", "next key 6", "['django_migrations']"} <= set(expected)
    assert observed(ours) == expected


@pytest.mark.slow
def test_django_runs_tests_in_a_database_of_their_own(ours, tmp_path):
    project = Project("django_site", tmp_path, ours)
    databases = "SELECT datname FROM pg_database ORDER BY 1"
    before = project.rows(databases)

    # Each worker gets a copy of the test database.
    assert "Ran 5 tests" in project.manage("test", "--no-input", "--parallel=2")
    assert project.rows(databases) == before


def build_twice(project):
    """Return the outcomes of two dbt builds, then the resulting rows and dbt's catalog."""

    def dbt(artifact, *command):
        project.run(DBT, *command)
        return json.loads((project.directory / "target" / f"{artifact}.json").read_text())

    def build():
        results = dbt("run_results", "build")["results"]
        return {each["unique_id"]: (each["status"], each["message"]) for each in results}

    first = build()
    for name, old, new in [("orders", "open,2024-01", "lost,2024-03"), ("customers", "3,Chur", "4,Sion")]:
        seed = project.directory / "seeds" / f"{name}.csv"
        seed.write_bytes(seed.read_bytes().replace(old.encode(), new.encode()))
    second = build()
    catalog, rows = dbt("catalog", "docs", "generate")["nodes"], {}
    for node in catalog.values():
        table = node["metadata"]
        # A snapshot's own columns depend on the clock.
        columns = ", ".join(f"{x} IS NULL" if x.startswith("dbt_") else x for x in node["columns"])
        rows[table["name"]] = sorted(
            project.rows(f"SELECT {columns} FROM {table['schema']}.{table['name']}"), key=repr
        )
    grants = "SELECT table_name FROM information_schema.role_table_grants WHERE grantee = 'analyst'"
    granted = sorted(project.rows(grants))
    assert ("journal",) in granted
    return first, second, granted, catalog, rows


@pytest.mark.full
@pytest.mark.skipif(not DBT, reason="set CRESCANDO_DBT to the dbt program, as make test-full does")
def test_dbt_behaves_as_on_postgresql(ours, referee, tmp_path):  # noqa: F811
    for each in (ours, referee):
        each.execute("CREATE ROLE analyst")
    expected = build_twice(Project("dbt_project", tmp_path, referee))

    assert [len(expected[-1][each]) for each in ("journal", "latest", "order_history")] == [2, 3, 4]
    assert [len(expected[-1][each]) for each in ("merged", "yearly")] == [4, 3]
    assert build_twice(Project("dbt_project", tmp_path, ours)) == expected


@pytest.fixture(scope="module")
def pooled(server, tmp_path_factory):
    """Connects through PgBouncer. Each pooling mode is a database with one server connection."""
    require("pgbouncer")
    program = find_program("pgbouncer")
    directory, (port,) = tmp_path_factory.mktemp("pgbouncer"), free_ports(1)
    target = f"host={server.host} port={server.port} dbname=crescando pool_size=1"
    lines = [
        "[databases]",
        *(f"{mode} = {target} pool_mode={mode}" for mode in ("session", "transaction")),
        "[pgbouncer]",
        "listen_addr = 127.0.0.1",
        f"listen_port = {port}",
        "unix_socket_dir =",
        "auth_type = scram-sha-256",
        f"auth_file = {directory / 'users'}",
    ]
    (directory / "users").write_text(f'"crescando" "{server.password}"\n')
    (directory / "config").write_text("\n".join(lines))

    def connect(mode):
        return psycopg.connect(
            server.conninfo, port=port, dbname=mode, autocommit=True, prepare_threshold=None
        )

    unprivileged = ["-u", "nobody"] if os.geteuid() == 0 else []
    with subprocess.Popen([program, *unprivileged, directory / "config"]) as process:
        try:
            deadline = time.monotonic() + 60
            while psycopg.pq.PGconn.ping(f"{server.conninfo} port={port}".encode()) != psycopg.pq.Ping.OK:
                assert process.poll() is None
                assert time.monotonic() < deadline
                time.sleep(0.05)
            yield connect
        finally:
            process.kill()


def test_session_pooling_resets_the_session(pooled):
    state = "SELECT pg_backend_pid(), current_setting('TimeZone'), current_schema, to_regclass('scratch')"
    with pooled("session") as first:
        initial = first.execute(state).fetchone()
        first.execute("CREATE TEMP TABLE scratch (n int); SET search_path = pg_catalog")
        first.execute("SET TIME ZONE 'Asia/Tokyo'; PREPARE one AS SELECT 1")
        assert first.execute(state).fetchone()[1:] == ("Asia/Tokyo", "pg_catalog", "scratch")
    with pooled("session") as second:
        assert second.execute(state).fetchone() == initial
        second.execute("PREPARE one AS SELECT 1")


def test_transaction_pooling_keeps_the_zone_of_each_client(pooled):
    def record(zone):
        with pooled("transaction") as client:
            client.execute(f"SET TIME ZONE '{zone}'")
            for number in range(10):
                with client.transaction(force_rollback=number == 3):
                    client.execute("INSERT INTO days VALUES (%s, timestamptz '2024-03-02 01:30+00')", [zone])

    with pooled("transaction") as client, ThreadPoolExecutor() as threads:
        client.execute("CREATE TABLE days (zone text, day date)")
        list(threads.map(record, ["America/Lima", "Asia/Tokyo"]))
        found = client.execute("SELECT *, count(*) FROM days GROUP BY 1, 2 ORDER BY 1").fetchall()

    assert found == [("America/Lima", date(2024, 3, 1), 9), ("Asia/Tokyo", date(2024, 3, 2), 9)]
