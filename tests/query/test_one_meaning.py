"""Known results of statements that the scan, DuckDB and writes could each understand differently."""

import datetime as dt
import random
import subprocess
import sys
from decimal import Decimal

import pytest

import crescando
from crescando.errors import SqlError, TypeMismatchError
from tests.sql.paths import BOTH_PATHS, in_duckdb
from tests.stored_sql import stored_sql


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=120) as opened:
        opened.sql(
            "CREATE TABLE t (id INT PRIMARY KEY, n INT, price DECIMAL(6,2), long DECIMAL(18,8), f DOUBLE, "
            "ok BOOL, s TEXT)"
        )
        opened.sql(
            "INSERT INTO t VALUES (1, 4, 0.70, 1234567890.12345678, 0.1, TRUE, 'a'), "
            "(2, 0, 0.80, 1234567890.12345678, 0.1, FALSE, 'b'), "
            "(3, NULL, 0.90, 1234567890.12345678, 0.1, NULL, NULL)"
        )
        yield opened


def deleted(store, table, where):
    transaction = store.begin()
    try:
        return sorted(
            key for (key,) in transaction.sql(f"DELETE FROM {table} WHERE {where} RETURNING id").rows()
        )
    finally:
        transaction.rollback()


@pytest.mark.parametrize(
    ("where", "ids"),
    [
        ("price = (SELECT avg(price) FROM t)", [2]),
        ("price IN (SELECT avg(price) FROM t GROUP BY id)", [1, 2, 3]),
        ("nullif(price, (SELECT avg(price) FROM t)) IS NULL", [2]),
        ("long = (SELECT avg(long) FROM t)", [1, 2, 3]),
        ("f = (SELECT sum(f + (id - 2) * 1e17) FROM t)", [1, 2, 3]),
        ("price = price / 1", [1, 2, 3]),
        ("price + (SELECT 0.1) = 0.8", [1]),
        ("price = (SELECT count(*) FROM t) * 0.3", [3]),
        ("price >= ALL (SELECT price FROM t)", [3]),
        ("id <> ANY (SELECT 1 FROM t)", [2, 3]),
        ("id > ALL (SELECT n FROM t WHERE id > 1) IS UNKNOWN", [1, 2, 3]),
        ("(id, s) IN (SELECT id, s FROM t)", [1, 2]),
        ("(n, s) NOT IN (SELECT 4, NULL)", [2]),
        ("(id, price) IN (VALUES (1, 0.7), (2, 0.7))", [1]),
    ],
)
def test_queries_and_writes_choose_the_same_rows(store, where, ids):
    assert store.sql(f"SELECT id FROM t WHERE {where} ORDER BY id").column("id") == ids
    assert deleted(store, "t", where) == ids


@pytest.mark.parametrize(
    ("where", "ids"),
    [
        ("ok = TRUE IS NOT TRUE", [2, 3]),
        ("n > 0 IS NOT TRUE", [2, 3]),
        ("NOT n > 0 IS FALSE", [1, 3]),
        ("ok = FALSE IS NULL = FALSE IS TRUE", [1, 2]),
        ("n BETWEEN 1 AND 5 IS FALSE AND id > 0", [2]),
        ("ok IS DISTINCT FROM id < 3 AND id < 3", [2]),
        ("ok = TRUE IS NOT DISTINCT FROM id IN (1, 2)", [1]),
        ("s || n || price || ok = 'a40.70true'", [1]),
        ("id || '-' || 1.50 = '2-1.50'", [2]),
    ],
)
def test_predicates_mean_the_same_in_the_table_api(store, where, ids):
    assert store.table("t").select("id", where, order_by="id").column("id") == ids
    for run in BOTH_PATHS:
        assert run(store, f"SELECT id FROM t WHERE {where} ORDER BY id").column("id") == ids
    assert deleted(store, "t", where) == ids


@pytest.mark.parametrize(
    ("query", "rows"),
    [
        ("SELECT id FROM t JOIN (VALUES (0.7), (0.9)) v(p) ON price = p ORDER BY 1", [(1,), (3,)]),
        ("SELECT price + p FROM t, (SELECT 0.1 AS p) v WHERE id = 1", [(Decimal("0.80"),)]),
        ("SELECT count(*) OVER (ORDER BY price RANGE 0.1 PRECEDING) FROM t ORDER BY id", [(1,), (2,), (2,)]),
        (
            "SELECT count(*) OVER (ORDER BY p RANGE 0.1 PRECEDING) n "
            "FROM (VALUES (0.7), (0.8)) v(p) ORDER BY n",
            [(1,), (2,)],
        ),
        (
            "SELECT sum(8 / n) FILTER (WHERE n <> 0), sum(1 / 0) FILTER (WHERE id > 9) FROM t",
            [(2, None)],
        ),
        ("SELECT string_agg(s, ',' ORDER BY 8 / n) FILTER (WHERE n <> 0) FROM t", [("a",)]),
        (
            "SELECT s FROM t WHERE id = 1 UNION ALL SELECT * FROM (VALUES (NULL)) v ORDER BY 1",
            [("a",), (None,)],
        ),
        (
            "WITH g AS (SELECT NULL AS x) SELECT coalesce(x, 'none'), x = 'a' FROM g",
            [("none", None)],
        ),
        (
            "SELECT corr(f, id), corr(id, f), regr_slope(id, f), regr_slope(f, id) FROM t",
            [(None, None, None, 0)],
        ),
        ("SELECT (1 - r) * sum(price) FROM t, (VALUES (0.9)) v(r) GROUP BY 1 - r", [(Decimal("0.24"),)]),
        (
            "SELECT (id, 1) >= ALL (SELECT 2, NULL::int), (id, n) <> ANY (SELECT 3, 0), "
            "(id, n) = ALL (SELECT 2, 0) FROM t ORDER BY id",
            [(False, True, False), (None, True, True), (True, None, False)],
        ),
        ("SELECT sum(x), avg(x) FROM (VALUES (1e17::float8), (1.5), (-1e17)) v(x)", [(1.5, 0.5)]),
        ("SELECT sum(x), avg(x) FROM (VALUES (1e300::float8), (1e-300)) v(x)", [(1e300, 5e299)]),
        (
            "SELECT ok = TRUE NOTNULL, ok = TRUE NOT NULL, n > 0 ISNULL x FROM t WHERE id = 3",
            [(False, False, True)],
        ),
    ],
)
def test_results(store, query, rows):
    assert store.sql(query).rows() == in_duckdb(store, query).rows() == rows


@pytest.mark.parametrize(
    ("query", "rows"),
    [
        ("WITH g AS (SELECT NULL AS x) SELECT x = 'a', NOT x FROM g", [(None, None)]),
        (
            "WITH RECURSIVE r(n, k) AS (SELECT 1, NULL UNION ALL SELECT n + 1, coalesce(k, 0) + 1 FROM r "
            "WHERE n < 3) SELECT max(k) FROM r",
            [(2,)],
        ),
    ],
)
def test_a_null_column_of_a_stored_view_takes_the_type_of_its_use(store, query, rows):
    assert stored_sql(store, query).rows() == rows


def test_decimal_parameter_equals_the_float_that_it_rounds_to(store):
    query = "SELECT count(*) FROM t WHERE f = :x AND f IN (:x) HAVING avg(price) = :mean"

    assert store.sql(query, {"x": Decimal("0.1"), "mean": Decimal("0.8")}).rows() == [(3,)]


@pytest.mark.parametrize(
    ("statement", "error", "message"),
    [
        ("SELECT 1 FROM t a JOIN t b USING (a.id)", SqlError, "syntax error"),
        ("SELECT 1 FROM t a JOIN t b USING (id, id)", SqlError, "more than once"),
        ("DELETE FROM t WHERE (id, s) IN (SELECT id FROM t)", SqlError, "too few columns"),
        ("SELECT s + f FROM t", TypeMismatchError, "operator does not exist"),
    ],
)
def test_errors(store, statement, error, message):
    with pytest.raises(error, match=message):
        store.sql(statement)


def test_write_with_many_rows_in_a_subquery_agrees_with_the_query(store):
    rng = random.Random(0)

    def row(key):
        k = rng.randrange(150)
        moment = dt.datetime(1969, 12, 31, 23, 59, tzinfo=dt.UTC) + dt.timedelta(seconds=k / 2)
        values = [k, Decimal(k - 70) / 4, f"{k},", moment, moment.date() + dt.timedelta(k), k / 8]
        return key, *(None if rng.random() < 0.02 else each for each in values)

    for name, scale in (("wide", 2), ("listed", 3)):
        store.sql(
            f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT, m DECIMAL(9,{scale}), s TEXT, ts TIMESTAMPTZ, "
            "d DATE, f DOUBLE)"
        )
        store.table(name).insert(list(map(row, range(100)))).result()
    for left, right in [("n, m",) * 2, ("s, ts, d",) * 2, ("f, n, s",) * 2, ("n, s", "m * 4 + 70, s")]:
        for test in ("", "IS FALSE"):
            where = f"({left}) IN (SELECT {right} FROM listed) {test}"
            expected = store.sql(f"SELECT id FROM wide WHERE {where} ORDER BY id").column("id")
            assert 0 < len(expected) < 100
            assert deleted(store, "wide", where) == expected


@pytest.mark.slow
def test_first_parses_of_a_process_can_be_concurrent():
    program = """
import threading, time
from crescando.expressions.parser import parse_where
from crescando.sql.parser import parse

calls = [(parse, "SELECT 1"), (parse_where, "a = 1")] * 4
threads = [threading.Thread(target=f, args=(x,)) for f, x in calls]
for thread in threads:
    thread.start()
    time.sleep(0.01)
for thread in threads:
    thread.join()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120)

    assert (done.returncode, done.stderr) == (0, "")
