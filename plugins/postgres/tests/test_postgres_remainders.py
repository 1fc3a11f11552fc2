"""Implied row orders, guarded subqueries and keys with several spellings have PostgreSQL's results."""

from itertools import product

import psycopg
import pytest

import crescando
from crescando.errors import ReadFailedError
from tests.scale import quick_cases, scaled

SETUP = (
    "CREATE TABLE bins (id int PRIMARY KEY, sizes int[], doc jsonb, n numeric, span interval)",
    "INSERT INTO bins SELECT g, ARRAY[90, g, 17, 4, 55, 2], "
    "(CASE WHEN g % 3 = 0 THEN g::text ELSE '[8, ' || g || ', 3]' END)::jsonb, "
    "round(nullif(g % 7, 2) * 4.5 - 9, 1 + g % 3), "
    "(ARRAY['1 day', '24 hours', '-3 hours', '2 days'])[1 + g % 5]::interval FROM generate_series(1, 150) g",
    "CREATE VIEW shuffled AS SELECT id AS x FROM bins ORDER BY id * 37 % 151 DESC",
    "CREATE VIEW above AS SELECT x FROM shuffled WHERE x > 3",
)

SOURCES = (
    "shuffled",
    "above",
    "unnest(ARRAY[31, 8, 77, 2, 40, 13]) x",
    "generate_series(60, 1, -7) x",
    "(VALUES (41), (5), (70), (8)) v (x)",
    "(SELECT id % 20 AS x FROM bins GROUP BY 1 ORDER BY sum(id) DESC, 1 LIMIT 9) s",
    "(WITH w AS (SELECT id FROM bins ORDER BY -id) SELECT id + (SELECT 1) AS x FROM w) s",
    "(SELECT sizes FROM bins ORDER BY id DESC LIMIT 4) s, unnest(s.sizes) x",
)
CORRELATED_SOURCES = (
    "unnest(b.sizes) x",
    "generate_series(b.id + 9, b.id, -2) x",
    "(VALUES (b.id + 5), (b.id), (b.id + 2)) v (x)",
    "(SELECT id AS x FROM bins i WHERE i.id % 9 = b.id % 9 ORDER BY -id) s",
    "(SELECT e + 1 AS x FROM unnest(b.sizes) e OFFSET 1) s",
    "(SELECT b.id AS x UNION SELECT 8 UNION SELECT 70 ORDER BY 1 DESC) s",
    "unnest(b.sizes) WITH ORDINALITY u (x, position)",
)
FILTERS = (
    "",
    f"WHERE x IN {tuple(n for n in range(150) if n % 3)}",
    "WHERE x <> (SELECT min(id) + 7 FROM bins)",
)
VALUES = (
    "(SELECT x FROM {} LIMIT 1)",
    "(SELECT x FROM {} LIMIT 1 OFFSET 2)",
    "ARRAY(SELECT x FROM {})",
    "(SELECT string_agg(x::text, ' ') FROM {})",
    "(SELECT sum(x * r) FROM (SELECT x, row_number() OVER () AS r FROM {}) numbered)",
)
READERS = (
    *(f"SELECT {each}" for each in VALUES),
    "SELECT x, (SELECT count(*) FROM bins) FROM {} LIMIT 3",
    "SELECT x, (SELECT max(id) FROM bins WHERE id < x) FROM {}",
)


def per_bin(value):
    return f"SELECT id, {value} FROM bins b ORDER BY id"


ORDERED = [
    *(form.format(f"{rows} {where}") for form, rows, where in product(READERS, SOURCES, FILTERS)),
    *(per_bin(form.format(f"{rows} {x}")) for form, rows, x in product(VALUES, CORRELATED_SOURCES, FILTERS)),
]

ELEMENTS = "FROM jsonb_array_elements(doc) e"
OTHERS = (
    per_bin("(SELECT unnest(sizes) LIMIT 1), ARRAY(SELECT unnest(sizes))"),
    per_bin("(SELECT x FROM shuffled WHERE x > id LIMIT 1)"),
    "SELECT id, x FROM bins, LATERAL (SELECT x FROM unnest(sizes) x LIMIT 2) l ORDER BY 1, 2",
    "SELECT unnest(sizes) FROM bins ORDER BY id LIMIT 8",
    "SELECT x, total FROM shuffled, (SELECT count(*) AS total FROM bins) t LIMIT 4",
    "SELECT (SELECT max(x)) FROM shuffled",
    per_bin(f"CASE jsonb_typeof(doc) WHEN 'array' THEN (SELECT sum(e::int) {ELEMENTS}) ELSE -1 END"),
    per_bin(f"CASE WHEN id % 3 = 0 THEN NULL ELSE ARRAY(SELECT e::int {ELEMENTS}) END"),
    per_bin(f"CASE WHEN id % 3 = 0 THEN 0 WHEN '9' IN (SELECT e::text {ELEMENTS}) THEN 1 END"),
    per_bin(f"coalesce(nullif(id % 3 = 0, false), (SELECT count(*) {ELEMENTS}) BETWEEN 1 AND 2)"),
    per_bin("CASE WHEN id < 3 THEN (SELECT id FROM bins i WHERE i.id < b.id) END"),
    per_bin("CASE WHEN id < 0 THEN (SELECT id FROM bins) END"),
    per_bin("CASE WHEN id < 0 THEN (SELECT max(1 / (id - 5)) FROM bins) END"),
    per_bin(
        "CASE WHEN EXISTS (SELECT 1 FROM bins i WHERE i.id < b.id) "
        "THEN (SELECT 900 / count(*) FROM bins i WHERE i.id < b.id) END"
    ),
    f"SELECT count(*) FROM bins WHERE id % 3 = 0 OR EXISTS (SELECT 1 {ELEMENTS} WHERE e::int > 99)",
    f"SELECT sum(CASE WHEN id % 3 > 0 THEN (SELECT count(*) {ELEMENTS}) END) FROM bins",
    f"SELECT sum((SELECT count(*) {ELEMENTS})) FILTER (WHERE id % 3 > 0) FROM bins",
    "SELECT CASE WHEN min(id) > 1 THEN (SELECT 9 / (b.id - 1)) END FROM bins b GROUP BY id ORDER BY id",
    "SELECT CASE WHEN (SELECT count(*) FROM bins) = 1 THEN (SELECT id FROM bins) END",
    *(
        f"SELECT {derived}, {key}, grouping({derived}, {key}), count(DISTINCT n), array_agg(id ORDER BY id) "
        f"FROM bins GROUP BY {group} HAVING ({derived}) IS NOT NULL OR count(*) > 30 ORDER BY 1, 2, 3"
        for key, derived in (("n", "ceil(n / 10)"), ("n", "n > 1"), ("span", "span * 2"), ("n", "n::int"))
        for group in ("1, 2", "CUBE (1, 2)")
    ),
    "SELECT count(c), sum(v) FROM (SELECT 5 AS c, id + 5 AS v FROM bins GROUP BY CUBE (1, id)) s",
    "SELECT 'a'::text, grouping('a'::text), count(*) FROM bins GROUP BY ROLLUP (1) ORDER BY 2",
    per_bin("rank() OVER (PARTITION BY n::float8 * 2 ORDER BY id::float4 * n::float4)"),
    "SELECT rank() OVER (ORDER BY sum(id::real), n::float8 * 2) FROM bins GROUP BY n::float8 * 2 ORDER BY 1",
    *(
        "SELECT concat_ws(' ', abs(n - avg(n) OVER w) / id, round(n::numeric(30, 9), 2), n::int, "
        "(n / 7)::numeric(9, 3) % 0.4, 100 * id / sum(id::numeric(9, 2)) OVER w) "
        f"FROM bins WINDOW w AS ({partition}) ORDER BY id"
        for partition in ("", "PARTITION BY id % 11")
    ),
    "SELECT count(*) FROM bins a FULL JOIN bins b ON a.n = b.n AND a.span < b.span",
    "SELECT count(*) FROM bins a JOIN bins b ON nullif(a.id % 9, 1) IS NOT DISTINCT FROM nullif(b.id, 3)",
    "WITH RECURSIVE r (v) AS (SELECT n FROM bins UNION SELECT (v + 9) % 27 * 1.0 FROM r) TABLE r ORDER BY 1",
    "WITH RECURSIVE r (v, w) AS (SELECT span, ARRAY[1.0] FROM bins "
    "UNION SELECT justify_hours(v), ARRAY[1.00] FROM r) SELECT count(*) FROM r",
    "WITH RECURSIVE r (v) AS (SELECT 1.0 UNION SELECT v + 1 FROM r) SELECT v FROM r LIMIT 3",
    per_bin("(WITH RECURSIVE r (v) AS (SELECT n UNION SELECT round(-v, 5) FROM r) SELECT count(*) FROM r)"),
)


@pytest.fixture(scope="module")
def sessions(source_server):
    with (
        source_server.database() as source,
        source.connect() as theirs,
        crescando.open(timeout_s=30) as store,
    ):
        for statement in SETUP:
            theirs.execute(statement)
            store.sql(statement)
        with store.subsession(execution="duckdb") as uncut:
            yield theirs, store, uncut


@quick_cases(every=3)
@pytest.mark.parametrize("query", [*ORDERED[:: scaled(5, 1)], *OTHERS], ids=lambda _: "query")
def test_both_paths_agree_with_postgres(sessions, query):
    theirs, *ours = sessions
    expected = theirs.execute(query).fetchall()
    for session in ours:
        assert session.sql(query).rows() == expected, query


@pytest.mark.parametrize(
    "value",
    [
        f"CASE WHEN id < 4 THEN (SELECT count(*) {ELEMENTS}) END",
        "rank() OVER (ORDER BY id * 1e308::float8)",
        "1 / sum(n - 9) OVER (PARTITION BY n)",
    ],
)
def test_the_errors_of_rows_remain(sessions, value):
    theirs, *ours = sessions
    query = per_bin(value)
    with pytest.raises(psycopg.DataError) as expected:
        theirs.execute(query)
    for session in ours:
        with pytest.raises(ReadFailedError) as raised:
            session.sql(query)
        assert raised.value.sqlstate == expected.value.sqlstate
