"""Queries that run in DuckDB, against SQLite, the storage engine and known results."""

import datetime as dt
import math
import random
import sqlite3
from collections import Counter
from contextlib import closing
from decimal import Decimal

import pytest

import crescando
from crescando.errors import (
    NotSupportedError,
    ReadFailedError,
    SqlError,
    StatementError,
    TypeMismatchError,
    UnknownColumnError,
    UnknownTableError,
)
from tests.scale import scaled
from tests.sql.paths import BOTH_PATHS, in_duckdb

SETUP = [
    *(f"CREATE TABLE {name} (id INT PRIMARY KEY, x INT, s TEXT)" for name in "abc"),
    "INSERT INTO a VALUES (1, 1, 'p'), (2, NULL, 'q'), (3, 0, NULL), (4, 3, 'p')",
    "INSERT INTO b VALUES (1, 2, 'p'), (2, 2, NULL), (4, NULL, 'r'), (5, 0, 'q')",
    "INSERT INTO c VALUES (0, 1, 'q'), (2, 4, 'q'), (3, NULL, 'p')",
]
VALUES = {
    "id INT PRIMARY KEY": [0, 1, 2, 3, 4, 5],
    "i INT": [-7, 0, 2**31 - 1, 25, 2, None],
    "n BIGINT": [2, -3, 2**53 + 1, 4, 1, None],
    "f DOUBLE": [-2.5, -0.0, 2.0**53, 0.29, 0.1, None],
    "g REAL": [math.nan, math.inf, 0.1, -0.0, 2.0, None],
    "m DECIMAL(9,2)": [*map(Decimal, ["-2.50", "9.99", "9999999.99", "0.29", "0.10"]), None],
    "s TEXT": ["Straße", " a\\_%\xa0 ", "İe\u0301", "", "x\0y\n", None],
    "y BYTES": [b"\xff\0", b"", b"a", b"ab", b"\\x41", None],
    "d DATE": [
        *map(dt.date.fromisoformat, ["2024-01-31", "1969-12-31", "2021-01-03", "0002-03-01", "9998-12-31"]),
        None,
    ],
    "t TIMESTAMPTZ": [dt.datetime(1969 + 11 * n, 12, 31, 23, 30, 5, 250 * n + 1, dt.UTC) for n in range(5)]
    + [None],
}


@pytest.fixture(scope="module")
def store():
    with crescando.open(storages=2, timeout_s=120) as opened:
        for statement in SETUP:
            opened.sql(statement)
        opened.sql(f"CREATE TABLE v ({', '.join(VALUES)})")
        opened.table("v").insert(list(zip(*VALUES.values(), strict=True))).result()
        yield opened


@pytest.fixture(scope="module")
def sqlite():
    if sqlite3.sqlite_version_info < (3, 39):
        pytest.skip("RIGHT and FULL joins need SQLite 3.39")
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(";".join(SETUP))
        yield connection


@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM a FULL JOIN b USING (id) LEFT JOIN c USING (id) ORDER BY 1",
        "SELECT id, c.* FROM (SELECT id FROM a) q NATURAL RIGHT JOIN c ORDER BY c.x DESC NULLS LAST",
        "SELECT a.id, c.id FROM a LEFT JOIN (b JOIN c ON b.x = c.id) ON a.id = b.id "
        "ORDER BY 2 NULLS FIRST, 1",
        "SELECT count(*) FROM a, b JOIN c ON a.id = c.id",
        "SELECT A.ID, a.s, count(b.id) n FROM a LEFT JOIN b ON b.x = a.id "
        "GROUP BY a.id HAVING n < 2 ORDER BY 1",
        "SELECT (a.x + 1) * 2, sum(DISTINCT b.x) FILTER (WHERE b.id > 1) FROM a, b "
        "GROUP BY a.x + 1 ORDER BY 1 NULLS FIRST",
        "SELECT upper(a.s) || 'x', CAST(avg(b.x) AS float8), total(b.x) FROM a, b "
        "GROUP BY upper(a.s) ORDER BY max(a.id)",
        "SELECT -a.id AS id FROM a, c WHERE c.id = 0 ORDER BY id LIMIT 2 OFFSET 1",
        "SELECT (SELECT max(x) FROM b WHERE b.id < a.id), x NOT IN (SELECT x FROM c) FROM a ORDER BY id",
        "SELECT id FROM a WHERE (id, s) IN (SELECT id, s FROM b) OR id IN (VALUES (3)) ORDER BY 1",
        "SELECT s FROM a UNION SELECT NULL UNION ALL SELECT 'z' EXCEPT SELECT s FROM c "
        "ORDER BY s DESC NULLS LAST",
        "SELECT x FROM a INTERSECT SELECT x FROM b ORDER BY 1 NULLS LAST",
        "WITH a(k) AS (SELECT id FROM b), d AS (SELECT k + 1 k FROM a) SELECT * "
        "FROM a JOIN d USING (k) ORDER BY 1",
        "WITH RECURSIVE r(n, s) AS (SELECT CAST(id AS bigint), NULL FROM a WHERE id = 4 UNION ALL "
        "SELECT n * 1000, 'x' FROM r WHERE n < 1e12) SELECT * FROM r ORDER BY 1",
        "WITH RECURSIVE r(n) AS (VALUES (1) UNION SELECT b.x FROM r JOIN b ON b.id = n) "
        "SELECT * FROM r ORDER BY 1",
        "SELECT rank() OVER w, lag(s, 1, '-') OVER w, ntile(2) OVER w, sum(id) OVER (w ROWS 1 PRECEDING) "
        "FROM a WINDOW w AS (ORDER BY x NULLS FIRST) ORDER BY id",
        "SELECT count(*) OVER (PARTITION BY s ORDER BY id RANGE BETWEEN 3 PRECEDING AND UNBOUNDED FOLLOWING "
        "EXCLUDE CURRENT ROW) FROM a ORDER BY id",
        "SELECT s, 100 * sum(id) / sum(sum(id)) OVER () FROM a GROUP BY s ORDER BY s NULLS LAST",
        "SELECT * FROM (SELECT id, row_number() OVER (ORDER BY id) FROM a LIMIT 9) WHERE id = 3",
        "SELECT a.id, b.id FROM a, b WHERE a.id / b.x > 1 AND b.x <> 0 ORDER BY 1, 2",
        "SELECT id FROM (SELECT * FROM b) WHERE id / x > 0 AND x <> 0",
        "SELECT * FROM (VALUES (1, NULL), (2.5, 'x')) ORDER BY column1",
        "SELECT 1, 'x' FROM a, b WHERE a.id > 9 GROUP BY 1 ORDER BY 2",
    ],
)
def test_queries_agree_with_sqlite(store, sqlite, query):
    assert store.sql(query).rows() == in_duckdb(store, query).rows() == sqlite.execute(query).fetchall()


def random_query(rng):
    def column(names):
        return f"{rng.choice(names)}.{rng.choice(['id', 'x'])}"

    def condition(names, may_nest=True):
        x, y, n = column(names), column(names), rng.randrange(4)
        if may_nest and rng.random() < 0.3:
            inner = (
                f"FROM {rng.choice('abc')} z WHERE {column('z')} = {y} AND {condition(names + 'zz', False)}"
            )
            return rng.choice(
                [
                    f"NOT EXISTS (SELECT * {inner})",
                    f"(SELECT count(*) {inner}) = 1",
                    f"{x} NOT IN (SELECT z.x {inner})",
                ]
            )
        tests = [f"> {n}", f"<> {n}", "IS NULL", "IS NOT NULL", f"IN (2, {n})", f"= {y}"]
        either = [f"({x} IS NULL OR {y} > {n})", f"coalesce({x}, 9) > {n}"]
        return rng.choice([f"{x} {test}" for test in tests] + either)

    tables = rng.sample("abc", 3) if rng.random() < 0.7 else rng.choices("abc", k=3)
    sql, names = f"{tables[0]} p", "p"
    for name, table in zip(rng.choice(["q", "qr"]), tables[1:], strict=False):
        side = rng.choice(["INNER", "LEFT", "RIGHT", "FULL"])
        sql += f" {side} JOIN {table} {name} ON {column(names)} = {column(name)}"
        names += name
        sql += f" AND {condition(names, False)}" * rng.randrange(2)
    where = " AND ".join(condition(names) for _ in range(rng.randint(1, 2)))
    return f"SELECT {', '.join(name + '.id' for name in names)} FROM {sql} WHERE {where}"


def test_pushdown_does_not_change_random_joins(store, sqlite):
    for seed in range(scaled(30, 2000)):
        query = random_query(random.Random(seed))
        assert Counter(in_duckdb(store, query)) == Counter(sqlite.execute(query)), query


@pytest.mark.parametrize(
    ("query", "scans"),
    [
        (
            "a JOIN b ON b.x = a.id WHERE a.id = 2",
            ["a (id) where id = 2", "b (x) where x = 2"],
        ),
        ("a LEFT JOIN b ON a.x = 1 AND b.x = 2 WHERE b.s IS NULL", ["a (x)", "b (x, s) where x = 2"]),
        ("a, a z WHERE a.x = 1 AND z.id = 2", ["a (id, x) where x = 1 OR id = 2"]),
        ("a, a z WHERE a.x = 1", ["a (x)"]),
        ("a, b WHERE 1 / a.x = 1", ["a (x)", "b (id)"]),
        (
            "a WHERE NOT EXISTS (SELECT * FROM b WHERE a.x = 1 AND x = 2)",
            ["a (x)", "b (x) where x = 2"],
        ),
    ],
)
def test_explain_shows_what_is_pushed_down(store, query, scans):
    with store.subsession(execution="duckdb") as forced:
        lines = [row[-1] for row in forced.sql(f"EXPLAIN SELECT 1 FROM {query}")]

    assert [line.split(": scan ")[1] for line in lines if ": scan " in line] == scans


@pytest.mark.parametrize(
    "items",
    [
        "*",
        "i / n, i % n, i::bigint + i, i::bigint * i, -i, abs(i), i * 0.1, f / n, f % 2, g * g, -g, abs(f), "
        "f * 1e290, NULL / i",
        "m + i, m * m, m - 0.005, m / 3, m % 0.7, -m, m * f, 0.1 + 0.2, abs(m), g / 2, g % 2, sign(g)",
        "round(f), round(m, 1), round(n, -1), trunc(f, 2), floor(m), ceil(i), sqrt(abs(f)), power(i, 2)",
        "n = f, n > f, m = f, m < n, g = 0.1, g > f, g = g, i = g, m = 9.99, n > 9007199254740992e0, f = 0",
        "f::bigint, m::int, f::real, m::decimal(9,1), m::text, i::text, t::text, d::text, "
        "n::real, (i > 0)::int",
        "t::date, d::timestamptz, t::timestamp_ntz, '12'::int, i::decimal(18,2), m::double, NULL::date",
        "upper(s), lower(s), length(s), reverse(s), substr(s, -1, 4), left(s, -1), lpad(s, 4, ''), "
        "s || s, s < 'a'",
        "trim(s), rtrim(s, 'e\u0301'), ltrim(s, ''), replace(s, '', 'x'), strpos(s, 'e'), "
        "strpos(s, ''), ends_with(s, '')",
        r"s LIKE 's%', s LIKE '%\_%', s LIKE '___', s LIKE 'x_y_', s ILIKE 'STRA_E', "
        r"s LIKE '%!%%' ESCAPE '!'",
        "length(y), y || y, substr(y, 2), y > x'61', y IN (x'ff00', x'5c783431')",
        "d + 1, d - DATE '2000-01-01', d + INTERVAL 1 MONTH, t - INTERVAL '2 hours', "
        "t > '1981-01-01 01:00+02', d < t",
        "hour(t), second(t), dow(d), isodow(t), week(d), isoyear(d), doy(t), epoch(t), d < current_date",
        "date_trunc('week', d), date_trunc('second', t), date_trunc('quarter', t), date_trunc('day', t)",
        "coalesce(i, m), greatest(f, g, 1), least(s, 'b'), nullif(i, 2), CASE WHEN i <> 0 THEN 9 / i END",
        "9 / i > 1 AND i <> 0, 9 / i > 1 OR i = 0, (i > 0) IS FALSE, i IS DISTINCT FROM 2",
        f"i IN (), i NOT IN (2, NULL), g IN (0, 0.1), m IN (0.1, 3), "
        f"i IN (NULL, {str(list(range(50)))[1:-1]})",
    ],
)
def test_expressions_agree_with_the_storage_engine(store, items):
    native, analytic = (run(store, f"SELECT {items} FROM v ORDER BY id") for run in BOTH_PATHS)

    assert (analytic.names, analytic.types) == (native.names, native.types)
    assert list(map(repr, analytic)) == list(map(repr, native))


def test_aggregates_have_the_types_of_the_storage_engine(store):
    query = "SELECT sum(i), sum(m), sum(g), avg(i), min(i), max(g), max(t), min(y), count(DISTINCT s) FROM v"
    native, analytic = (run(store, query) for run in BOTH_PATHS)

    assert (analytic.types, repr(analytic.rows())) == (native.types, repr(native.rows()))


@pytest.mark.parametrize("name", "infgmsydt")
def test_values_of_every_type_are_parameters_and_join_keys(store, name):
    ids = [0, 1, 2, 3] if name == "s" else [0, 1, 2, 3, 4]  # A string parameter cannot contain NUL.
    values = store.sql(f"SELECT {name} FROM v WHERE id IN ? ORDER BY id", (ids,)).column(name)
    query = f"SELECT q.id FROM v p JOIN v q USING ({name}) WHERE p.{name} "

    assert store.sql(query + "= :v", {"v": values[0]}).rows() == [(0,)]
    assert store.sql(query + "IN ? ORDER BY 1 LIMIT ?", (values * 9, 9)).column("id") == ids


@pytest.mark.parametrize(
    ("query", "rows"),
    [
        ("SELECT DISTINCT ON (s) id FROM a ORDER BY s, id DESC", [(4,), (2,), (3,)]),
        (
            "SELECT s, grouping(s), count(*) FROM c GROUP BY ROLLUP (s) ORDER BY 3",
            [("p", 0, 1), ("q", 0, 2), (None, 1, 3)],
        ),
        ("SELECT c.s, count(*) FROM c, a GROUP BY ALL ORDER BY 1", [("p", 4), ("q", 8)]),
        ("SELECT id FROM a QUALIFY row_number() OVER (ORDER BY x DESC NULLS LAST) = 1", [(4,)]),
        ("SELECT id FROM a WHERE id > ALL (SELECT id FROM c) AND id = ANY (SELECT id FROM b)", [(4,)]),
        (
            "SELECT n FROM c, LATERAL (SELECT count(*) n FROM a WHERE id < c.id) q ORDER BY 1",
            [(0,), (1,), (2,)],
        ),
        ("SELECT string_agg(id, '-' ORDER BY x), median(id), arg_max(s, id) FROM a", [("3-1-4-2", 2.5, "p")]),
        (
            "SELECT percentile_disc(0.25) WITHIN GROUP (ORDER BY id DESC), var_pop(id), every(x > 0) FROM a",
            [(4, 1.25, False)],
        ),
        (
            "SELECT lag(x IGNORE NULLS) OVER (ORDER BY id) FROM a ORDER BY id OFFSET 2 FETCH FIRST ROW ONLY",
            [(1,)],
        ),
        (
            "SELECT count(*) OVER (ORDER BY d RANGE INTERVAL 4 YEAR PRECEDING) FROM v ORDER BY id LIMIT 1",
            [(2,)],
        ),
        ("SELECT 1 UNION SELECT 2 INTERSECT SELECT 3", [(1,)]),
        ("(SELECT id FROM a ORDER BY 1 LIMIT 1) UNION ALL (SELECT 7) ORDER BY id", [(1,), (7,)]),
        ("SELECT sum(n) FROM generate_series(1, 5, 2) n", [(9,)]),
        (
            "SELECT '2024-01-31' IN (SELECT d FROM v), 9.99 IN (SELECT m FROM v), now() = (SELECT now())",
            [(True,) * 3],
        ),
    ],
)
def test_queries_beyond_sqlite(store, query, rows):
    assert store.sql(query).rows() == rows


@pytest.mark.parametrize(
    ("query", "error", "message"),
    [
        *(
            (f"SELECT {x} FROM v, a", ReadFailedError, "division by zero")
            for x in ("1 / i", "1 % i", "1 / f", "1 % f", "m / i")
        ),
        *(
            (f"SELECT {x} FROM v, a", ReadFailedError, "overflow")
            for x in ("n * n", "sum(n * 2000)", "i * i", "n::int")
        ),
        ("SELECT v.s::int FROM v, a", ReadFailedError, "invalid conversion"),
        ("SELECT (SELECT id FROM a)", ReadFailedError, "more than one row"),
        ("SELECT b.s, count(*) FROM a, b GROUP BY a.id", StatementError, '"s" must appear in the GROUP BY'),
        ("SELECT 1 FROM a, b WHERE count(*) > 1", StatementError, "aggregate"),
        ("SELECT x FROM a, b", SqlError, '"x" is ambiguous'),
        ("SELECT z.x FROM a, b", SqlError, 'FROM-clause entry for table "z"'),
        ("SELECT a.idd FROM a, b", UnknownColumnError, "Did you mean 'id'"),
        ("SELECT 1 FROM a, missing", UnknownTableError, "missing"),
        ("SELECT 1 FROM a JOIN b ON a.x = b.s", TypeMismatchError, "does not exist: integer = text"),
        ("SELECT x FROM a UNION SELECT s FROM b", TypeMismatchError, "UNION types integer and text"),
        ("SELECT 1 IN (SELECT * FROM a)", SqlError, "too many columns"),
        ("SELECT rank() FROM a", SqlError, "OVER"),
        ("SELECT 1 FROM a, b LIMIT -1", SqlError, "non-negative"),
        ("SELECT 1 FROM a ASOF JOIN b ON a.x > b.x", NotSupportedError, "ASOF"),
        ("SELECT x FROM a UNION BY NAME SELECT x FROM b", SqlError, "BY"),
    ],
)
def test_errors_are_typed(store, query, error, message):
    with pytest.raises(error, match=message):
        store.sql(query)


def test_repeated_output_names_lose_no_column(store):
    answer = store.sql("SELECT a.x, b.x, 7 AS x_1 FROM a JOIN b USING (id) WHERE id = 1")

    assert answer.names == ("x", "x", "x_1")
    assert answer.dicts() == answer.to_polars().to_dicts() == [{"x": 1, "x_2": 2, "x_1": 7}]
    assert list(answer.to_numpy()) == ["x", "x_2", "x_1"]
