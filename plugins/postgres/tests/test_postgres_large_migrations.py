"""Alembic, Django and dbt change a large table in their transactions, and leave PostgreSQL's rows."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest
from test_postgres_applications import DBT, Project

from benchmarks.peers.databases import postgres_server
from benchmarks.peers.processes import HOST, free_ports
from crescando.tools.demo.flights import N_FLIGHTS, load_flights
from tests.scale import scaled
from tests.system import require

N_REAL, N_COPIES = scaled((20_000, 4), (N_FLIGHTS, 15))
COLUMNS = "month", "origin", "dest", "distance", "dep_delay"
CHECKS = (
    "SELECT status, route, count(*), sum(id), sum(id % 1000 * delay) FROM flights GROUP BY 1, 2",
    "SELECT month, sum(distance), max(pg_typeof(distance)::text) FROM flights GROUP BY 1",
    "SELECT route, count(*), sum(id) FROM archive GROUP BY 1",
)
DBT_CHECKS = (
    "SELECT status, route, count(*), sum(id), sum(id % 1000 * delay) FROM analytics.trips GROUP BY 1, 2",
    "SELECT month, count(*), sum(id), sum(id % 1000 * delay) FROM analytics.delays GROUP BY 1",
    "SELECT dbt_valid_to IS NULL, status, count(*), sum(id), sum(id % 1000 * delay), "
    "count(DISTINCT dbt_valid_from) FROM analytics.trip_history GROUP BY 1, 2",
)


@pytest.fixture
def ours(tmp_path):
    """A connection to a durable server with default settings."""
    command = [sys.executable, "-m", "crescando_postgres", "--listen=127.0.0.1:0", f"--db={tmp_path}/db"]
    environment = os.environ | {"CRESCANDO_PASSWORD": "secret"}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            url = process.stdout.readline().split()[-1]
            with psycopg.connect(url, password="secret", autocommit=True) as connection:
                yield connection
        finally:
            process.kill()


@pytest.fixture
def theirs():
    require("postgres")
    (port,) = free_ports(1)
    settings = {**postgres_server.SETTINGS, "max_wal_size": "1GB"}
    with (
        closing(postgres_server.PostgresServer(N_REAL * N_COPIES * 2_000, port=port, settings=settings)),
        psycopg.connect(f"postgresql://bench@{HOST}:{port}/postgres", autocommit=True) as connection,
    ):
        yield connection


def load(project):
    flights = load_flights(N_FLIGHTS).columns
    rows = list(zip(*(flights[name] for name in COLUMNS), strict=True))[:: N_FLIGHTS // N_REAL][:N_REAL]
    columns = "month int, origin text, dest text, distance int, delay int"
    with project.connect() as connection:
        connection.execute(f"CREATE TABLE sample (n bigint, {columns})")
        with connection.cursor().copy("COPY sample FROM STDIN") as copy:
            for number, row in enumerate(rows):
                copy.write_row((number, *row))
        connection.execute(f"CREATE TABLE flights (id bigint PRIMARY KEY, {columns})")
        connection.execute(
            f"INSERT INTO flights SELECT copy * {N_REAL} + n, month, origin, dest, distance, delay "
            f"FROM sample, generate_series(0, {N_COPIES - 1}) AS copy"
        )


def migrated(project):
    load(project)
    project.run(sys.executable, "-m", "alembic", "upgrade", "head")
    project.run(sys.executable, "-m", "django", "migrate", "--settings=settings")
    if DBT:
        project.run(DBT, "build")
        with project.connect() as connection:
            connection.execute("UPDATE flights SET delay = delay + 1 WHERE month = 12")
            connection.execute("ANALYZE")
        project.run(DBT, "build")
    return [sorted(project.rows(each)) for each in (*CHECKS, *(DBT_CHECKS if DBT else ()))]


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_tools_leave_the_rows_of_postgresql(ours, theirs, tmp_path):
    projects = [Project("large_project", tmp_path, each) for each in (ours, theirs)]
    with ThreadPoolExecutor(2) as pool:
        found, expected = pool.map(migrated, projects)

    assert {row[0] for row in expected[0]} == {"cancelled", "late", "punctual"}
    assert all(expected)
    assert found == expected
