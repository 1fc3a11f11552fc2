"""Prepared programs behind the server: PostgreSQL's types, and the interpreter calls of a known shape."""

import hashlib
import statistics
import sys
import threading
import uuid
from collections import Counter
from functools import partialmethod

import pytest
from crescando_postgres import ServerThread

import crescando
from crescando import Store
from tests.compute.compiled import using
from tests.engine.scan.programs import test_against_cycles as generator
from tests.engine.scan.programs.harness import in_cycles
from tests.sql.paths import duckdb_runs

psycopg = pytest.importorskip("psycopg")

MEAN_CALLS_MAX, CALLS_MAX = 1_000, 1_500

TABLES = """
CREATE TABLE shops AS SELECT md5(x::text)::uuid AS id, 'region ' || x % 7 AS region
    FROM generate_series(0, 199) x;
CREATE TABLE goods AS SELECT x AS id, 'item ' || x AS name, 'line ' || x % 12 AS line
    FROM generate_series(0, 9999) x;
CREATE TABLE sales AS SELECT x AS id, md5((x * 79 % 200)::text)::uuid AS shop, x * 1049 % 10000 AS good,
    x % 5003 AS buyer, timestamptz '2025-01-01' + x * interval '300 seconds' AS sold,
    (x % 9000 / 100.0)::numeric(8, 2) AS total FROM generate_series(1, 100000) x;
ALTER TABLE shops ADD PRIMARY KEY (id);
ALTER TABLE goods ADD PRIMARY KEY (id);
ALTER TABLE sales ADD PRIMARY KEY (id)
"""
SHAPES = (
    "SELECT count(*), sum(total) FROM sales WHERE {}",
    "SELECT date_trunc('month', sold), count(DISTINCT buyer), avg(total) FROM sales WHERE {} "
    "GROUP BY 1 ORDER BY 1",
    "SELECT id, sold, total FROM sales WHERE {} ORDER BY sold DESC LIMIT 10",
    "SELECT g.name, sum(total) FROM sales JOIN goods g ON g.id = good WHERE {} "
    "GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    "SELECT region, line, sum(total) FROM sales JOIN goods g ON g.id = good JOIN shops s ON s.id = shop "
    "WHERE {} GROUP BY 1, 2",
    "SELECT date_trunc('month', sold), sum(sum(total)) OVER (ORDER BY date_trunc('month', sold)) FROM sales "
    "WHERE {} GROUP BY 1",
)
WRITE = "INSERT INTO sales VALUES ({}, md5('1')::uuid, 1, 1, '2025-12-20', 1)"


@pytest.mark.differential
def test_programs_equal_the_reference(fresh_server, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(Store, "subsession", partialmethod(Store.subsession, execution="duckdb"))
        forced = psycopg.connect(fresh_server.url, autocommit=True)
    with using("numba"), forced, psycopg.connect(fresh_server.url, autocommit=True) as connection:

        def run(statement, connection=connection):
            try:
                cursor = connection.execute(statement)
            except psycopg.Error as error:
                return error.sqlstate
            return cursor.description and Counter(map(repr, cursor.fetchall()))

        def reference(query):
            with in_cycles(), duckdb_runs() as duckdb:
                found = run(query, forced if generator.is_join(query) else connection)
            assert duckdb.called or not generator.is_join(query)
            return found

        connection.execute("; ".join(generator.TABLES).replace("sold timestamp", "sold timestamptz"))
        for each in connection, forced:
            each.execute("SET timezone = 'America/New_York'")

        assert (
            generator.play(run, reference, monkeypatch, range(5_000, 5_000 + generator.N_SHAPES // 2)) > 0.4
        )


@pytest.fixture
def calls():
    """Counts the calls in the threads that start from now on."""
    counted = [0]

    def count(frame, event, _):
        counted[0] += event in ("call", "c_call")

    with using("numba"):
        threading.setprofile(count)
        yield counted
        threading.setprofile(None)


@pytest.mark.skipif(sys.gettrace() is not None, reason="a tracer adds calls")
def test_a_known_shape_needs_few_calls_after_a_write(calls):
    with (
        crescando.open(timeout_s=120) as store,
        ServerThread(store, "127.0.0.1:0") as server,
        psycopg.connect(server.url, autocommit=True, prepare_threshold=None) as connection,
    ):
        for each in TABLES.split(";"):
            connection.execute(each)
        ids = iter(range(10**6, 10**7))

        def cost(*queries):
            calls[0] = 0
            for each in (WRITE.format(next(ids)), *queries):
                connection.execute(each)
            return calls[0]

        def typical(costs):
            """The lower quartile, since timers add calls in proportion to the time."""
            return sorted(costs)[len(costs) // 4]

        def where(n):
            shop = uuid.UUID(hashlib.md5(str(n).encode()).hexdigest())
            return f"shop = '{shop}' AND sold >= '2025-{n % 6 + 4:02}-{n % 28 + 1:02} 10:{n:02}'"

        write = typical([cost() for _ in range(40)])
        costs = [typical([cost(shape.format(where(n))) for n in range(40)][20:]) - write for shape in SHAPES]

    assert min(costs) > 100
    assert statistics.mean(costs) <= MEAN_CALLS_MAX, costs
    assert max(costs) <= CALLS_MAX, costs
