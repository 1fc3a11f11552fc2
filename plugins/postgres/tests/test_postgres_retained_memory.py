"""Ended transactions are freed, and windows and large writes stay within the memory limit."""

import gc
import sys
from contextlib import suppress

import pytest
from postgres_long_values import PEAK_BYTES_MAX, limited_server

from crescando.client.transactions.workspace import Workspace

psycopg = pytest.importorskip("psycopg")

needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


@pytest.fixture(scope="module")
def connection(server):
    with psycopg.connect(server.conninfo, autocommit=True) as opened:
        opened.execute("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0), (2, 0)")
        opened.execute("CREATE TABLE u (id int REFERENCES t, v int)")
        yield opened


def count_transactions():
    gc.collect()
    return sum(type(each) is Workspace for each in gc.get_objects())


@pytest.mark.parametrize(
    "script",
    [
        "INSERT INTO t VALUES (1, 1)",
        "UPDATE t SET v = 1 / v",
        "SELECT 1 / v FROM t",
        "SELECT * FROM t JOIN u USING (id) FOR UPDATE",
        "INSERT INTO u SELECT * FROM t",
        "INSERT INTO u SELECT id + 1 FROM t",
        "DELETE FROM u WHERE id IN (SELECT id FROM t)",
        "SAVEPOINT a; INSERT INTO u SELECT * FROM t; ROLLBACK TO a",
        "UPDATE t SET v = 0; SELECT 1 / a.v FROM t a JOIN t b USING (id)",
    ],
)
def test_an_ended_transaction_is_freed(connection, script):
    before = count_transactions()
    for begin in ["BEGIN;", "BEGIN ISOLATION LEVEL SERIALIZABLE;", ""] * 8:
        with suppress(psycopg.DataError, psycopg.IntegrityError, psycopg.InternalError):
            connection.execute(begin + script)
        connection.execute("COMMIT")
    assert count_transactions() - before < 4


@pytest.fixture(scope="module")
def limited():
    setup = (
        "CREATE TABLE lines AS SELECT id, repeat(md5(id::text), 30) body FROM generate_series(1, 10000) id"
    )
    with limited_server([setup]) as running, psycopg.connect(running.url, autocommit=True) as opened:
        yield running, opened


@pytest.mark.slow
@needs_proc
@pytest.mark.parametrize(
    ("value", "length"),
    [
        ("upper(string_agg(body, '') OVER ()) || 'a'", 9_600_001),
        ("string_agg(body, '') OVER (PARTITION BY id % 2)", 4_800_000),
        ("string_agg(body, '') FILTER (WHERE id <= 20) OVER (PARTITION BY id % 10)", 1_920),
        (
            """(SELECT string_agg(repeat(md5(n::text), 30), '') OVER (PARTITION BY n % 10)
                FROM generate_series(1, 10000) n LIMIT 1)""",
            960_000,
        ),
        ("upper(string_agg(body, '') OVER ()) || id", None),
        ("substr(string_agg(body, '') OVER (), id)", None),
        ("greatest(string_agg(body, '') OVER (), body)", None),
        ("(SELECT string_agg(body, '') FROM lines) || id", None),
        ("(array_agg(body) OVER ())[id]", None),
        ("string_agg(body, '') OVER (PARTITION BY id % 10)", None),
        ("jsonb_agg(body) OVER (PARTITION BY id % 10) ->> 0", None),
    ],
)
def test_a_repeated_long_value_stays_within_the_limit(limited, value, length):
    running, opened = limited
    query = f"SELECT max(length(v)) FROM (SELECT {value} AS v FROM lines) x"
    if length is None:
        with pytest.raises(psycopg.errors.OutOfMemory):
            opened.execute(query)
    else:
        assert opened.execute(query).fetchone() == (length,)
    assert running.take_peak() < PEAK_BYTES_MAX


@pytest.mark.slow
@needs_proc
def test_a_rollback_to_a_savepoint_frees_a_large_write(limited):
    running, opened = limited
    opened.execute("CREATE TABLE orders (id bigint PRIMARY KEY, v bigint)")
    opened.execute("INSERT INTO orders SELECT n, n FROM generate_series(1, 1000000) n")
    with opened.transaction():
        for statement in ["DELETE FROM orders", "UPDATE orders SET v = 0"] * 3:
            with opened.transaction(force_rollback=True):
                assert opened.execute(statement).rowcount == 1_000_000
        opened.execute("DELETE FROM orders WHERE id <= 20000")
    assert opened.execute("SELECT count(*) FROM orders").fetchone() == (980_000,)
    assert running.take_peak() < PEAK_BYTES_MAX
