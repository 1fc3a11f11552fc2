"""What the binder has resolved keeps its meaning in a query and in a stored view, compared with PostgreSQL."""

# ruff: noqa: E501

from itertools import product

import pytest
from test_postgres_dialect import _differences, _outcome, ours, referee  # noqa: F401

from tests.scale import scaled

TABLES = """
CREATE TABLE p (id int PRIMARY KEY, i int, h int2, m numeric(6,2), s text, c char(3), a int[], j jsonb, d date);
INSERT INTO p VALUES (1, 14, 1, 1.5, 'x', 'a', '{30,4}', '[[1,2],[3]]', '2024-01-05'), (2, 17, 1, 2.5, 'y', 'b', '{9,8,7}', '[[5],[4]]', '2024-01-09'),
    (3, 42, 2, 2.5, 'x', NULL, '{100}', '[[7,6]]', '2024-03-01'), (4, NULL, 3, NULL, NULL, 'a', '{}', '[]', NULL);
CREATE TABLE l (k int NOT NULL, v text); CREATE TABLE r (k int, v text);
INSERT INTO l VALUES (1, NULL), (2, 'b'), (3, NULL), (4, 'd');
INSERT INTO r VALUES (1, 'a'), (2, 'b'), (3, NULL), (5, NULL)
"""

QUERIES = {
    "an output captures no column": """
SELECT a AS whole, a::text AS a FROM p ORDER BY whole
SELECT DISTINCT ON (whole) a AS whole, 0 AS a FROM p ORDER BY 1
SELECT -k AS k FROM l JOIN r USING (k) ORDER BY +k
SELECT a AS whole, a::text AS a FROM p JOIN p o USING (a) ORDER BY 1
SELECT a AS column2, -id AS column1 FROM p UNION ALL SELECT '{50}', 0 ORDER BY 1
(SELECT -id AS id FROM p) ORDER BY id + 0
((SELECT s FROM p)) ORDER BY i DESC LIMIT 2
VALUES (1), (2) ORDER BY -column1
""",
    "an inner item captures no column": """
SELECT (SELECT max(k + i) FROM l t) AS x FROM p t ORDER BY id
SELECT (SELECT (SELECT z + k + i FROM (SELECT 1 AS z) t) FROM l t WHERE k = id) AS x FROM p t ORDER BY id
SELECT id FROM p l WHERE EXISTS (SELECT l.* FROM l WHERE k = id + 2) ORDER BY 1
SELECT x FROM p t, LATERAL (SELECT i + k AS x FROM r t WHERE k = id) u ORDER BY 1
SELECT (SELECT k + id FROM p l WHERE id = 1) AS x FROM l FULL JOIN r USING (k) ORDER BY 1
SELECT * FROM l NATURAL FULL JOIN r LEFT JOIN (SELECT id AS k, s FROM p) u USING (k) ORDER BY 1, 2
""",
    "keys": """
SELECT DISTINCT ARRAY[h, 1] AS x FROM p ORDER BY 1
SELECT DISTINCT ARRAY[h, 1] AS x FROM p ORDER BY ARRAY[h, 1]
SELECT DISTINCT ARRAY[h] AS x FROM p UNION ALL SELECT ARRAY[1.5] ORDER BY 1
SELECT DISTINCT ARRAY[h] AS x, '1'::jsonb AS j FROM p ORDER BY 1
SELECT DISTINCT (SELECT v FROM r WHERE k = h) AS x FROM p ORDER BY (SELECT v FROM r WHERE k = h)
SELECT (SELECT v FROM r WHERE k = h) AS x, count(*) FROM p GROUP BY (SELECT v FROM r WHERE k = h) ORDER BY 1
SELECT i / 10 * 10 AS low, i / 10 * 10 + 9 AS high, rank() OVER (ORDER BY i / 10 * 10) FROM p GROUP BY low ORDER BY 1
SELECT ARRAY[h, h] AS x, 1 = ANY (ARRAY[h, h]) AS y, ARRAY[h, h]::int8[] IS NULL AS z FROM p GROUP BY 1, 3 ORDER BY 1
SELECT (CASE WHEN j IS NULL THEN m ELSE m * id END)::int AS x, j FROM p GROUP BY CASE WHEN j IS NULL THEN m ELSE m * id END, j ORDER BY 1
SELECT d::timestamp - '2024-01-01' AS x, grouping(d::timestamp - '2024-01-01') FROM p GROUP BY ROLLUP (1) ORDER BY 2, 1
SELECT 'all' AS x, 7 AS y, count(*) FROM p GROUP BY 1, 2
""",
    "sets and DISTINCT ON": """
SELECT DISTINCT ON (h) h, unnest(a) + id AS x FROM p ORDER BY 1, id DESC
SELECT DISTINCT ON (h) unnest(a), generate_series(1, 2) FROM p ORDER BY h DESC, id DESC LIMIT 4 OFFSET 1
SELECT DISTINCT ON (h) *, unnest(a) FROM p ORDER BY 3, 1
SELECT DISTINCT ON (h) h, unnest(a) FROM p ORDER BY 1, 2
SELECT DISTINCT ON (h) id, jsonb_array_elements(jsonb_array_elements(j)) AS x FROM p ORDER BY h, id
SELECT DISTINCT ON (count(*)) h + 1 AS x, unnest(array_agg(id ORDER BY id)) FROM p GROUP BY 1 ORDER BY count(*), 1
WITH w AS (TABLE p) SELECT DISTINCT ON (h) unnest(a), (SELECT count(*) FROM w o WHERE o.id < w.id) FROM w ORDER BY h, id
""",
    "rows": """
SELECT l = r AS a, l <> r AS b, l < r AS c, l <= r AS d, l > r AS e, l >= r AS f FROM l, r ORDER BY l.k, r.k
SELECT l = r AS a, l.* > r.* AS b, l IS DISTINCT FROM r AS c, r IS NOT DISTINCT FROM NULL AS d FROM l FULL JOIN r USING (k) ORDER BY k
SELECT l.k, r.k AS o FROM l LEFT JOIN r ON l = r ORDER BY 1
SELECT ROW(l.*) = ROW(r.*) AS a, l = (3, NULL::text) AS b, l IN (r, r) AS c, l BETWEEN r AND r AS d FROM l JOIN r USING (k) ORDER BY k
SELECT (k, v) IS DISTINCT FROM (1, NULL) AS a, (k, v) IS NOT DISTINCT FROM (2.0, 'b') AS b, (k, v) BETWEEN (1, 'a') AND (3, 'a') AS c FROM l ORDER BY k
SELECT x = y AS a, x < y AS b FROM p x, p y ORDER BY x.id, y.id
""",
    "one draw for each row": """
SELECT var_pop((random() * 9)::int + 100000) BETWEEN 5 AND 9 AS x FROM generate_series(1, 2000)
SELECT avg(CASE WHEN random() < 0.5 THEN 3 END) = 3 AS x, avg(2) FILTER (WHERE random() < 0.5) = 2 AS y FROM generate_series(1, 2000)
SELECT id, s, (SELECT v FROM l WHERE k = id), var_pop((random() * 1000)::int) = 0 AS x FROM p WHERE id > 1 GROUP BY id ORDER BY 1
SELECT *, var_pop((random() * 1000)::int) OVER (PARTITION BY k) = 0 AS x FROM l ORDER BY k
SELECT true AS x UNION SELECT var_pop(random()::numeric) = 0
SELECT (random() * 3)::int + 1 AS x FROM generate_series(1, 500) GROUP BY 1 HAVING (random() * 3)::int + 1 > 2 ORDER BY 1
SELECT sum(random()) <> sum(random()) AS x FROM p
SELECT count(DISTINCT x) FROM (SELECT (SELECT sum(random() + 0 * k * id) FROM l) AS x FROM p) u
""",
    "materialization": """
WITH w AS MATERIALIZED (SELECT id FROM p WHERE id - 1 <> 0) SELECT id FROM w WHERE 6 / (id - 1) > 2 ORDER BY 1
WITH w AS MATERIALIZED (SELECT j::text AS x, id FROM p WHERE 10 / id < 6) SELECT id FROM w WHERE 6 / (id - 1) > 2 ORDER BY 1
WITH w AS NOT MATERIALIZED (SELECT random() AS x) SELECT a.x = b.x AS x FROM w a, w b
WITH RECURSIVE w (x) AS MATERIALIZED (SELECT 1 UNION ALL SELECT x + 1 FROM w WHERE x < 3) TABLE w ORDER BY 1
""",
}

KEYS = ("i / 10 * 10", "h + h", "m * 2", "i / 4.0", "round(m)", "(SELECT max(k) FROM l WHERE k < h) + 1", "s || '!'", "ARRAY[h, 1]", "d + 1",
    "i > 15 AND h = 1", "j -> 0", "CASE WHEN i > 15 THEN i + 1 ELSE 0 END", "h IN (SELECT k + 1 FROM l)", "i * 0.5::float8")  # fmt: skip
GROUPED = (
    "SELECT {0} AS x, count(*) FROM p GROUP BY 1 HAVING ({0}) = ({0}) ORDER BY {0}",
    "SELECT {0} AS x, ({0})::text AS y, rank() OVER (ORDER BY {0}) FROM p GROUP BY x ORDER BY 1",
    "SELECT {0} AS x, grouping({0}) FROM p GROUP BY ROLLUP (1) ORDER BY 2, 1",
    "SELECT {0} AS x, to_jsonb({0}) FROM p GROUP BY {0} HAVING ({0}) IS NOT NULL AND count(*) > 0 ORDER BY 1",
)


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    for each in (ours, referee):
        each.execute(TABLES)
    return ours, referee


def _compare(both, queries):
    found = []
    for query in queries:
        assert not isinstance(_outcome(both[1], query), str), query
        if different := _differences(*both, [(query,)]):
            found += different
            continue
        for each in both:
            each.execute("DROP VIEW IF EXISTS stored")
            each.execute(f"CREATE VIEW stored AS {query}")
        found += _differences(*both, [(f"TABLE stored -- {query}",)])
        [(definition,)] = both[0].execute("SELECT pg_get_viewdef('stored')")
        if _outcome(both[1], definition) != _outcome(both[1], query):
            found.append(f"{query} is dumped as {definition}")
    assert not found, "\n".join(found)


@pytest.mark.parametrize("kind", QUERIES)
def test_queries_and_their_views(both, kind):
    _compare(both, QUERIES[kind].strip().splitlines())


def test_each_use_of_a_grouped_expression_matches_its_key(both):
    _compare(both, [form.format(key) for key, form in product(KEYS, GROUPED)][:: scaled(3, 1)])


def test_writes_and_locks(both):
    statements = (
        "UPDATE p t SET s = (SELECT v FROM r t WHERE k = id) RETURNING id, s",
        "DELETE FROM p WHERE id IN (SELECT id FROM p ORDER BY id LIMIT 1 FOR UPDATE OF p) RETURNING id",
        "WITH w AS MATERIALIZED (SELECT id FROM p ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED) UPDATE p SET i = 0 FROM w WHERE p.id = w.id RETURNING p.id",
        "UPDATE l SET v = r.v FROM r WHERE l.k = r.k AND l <> r RETURNING l.k",
        "INSERT INTO p (id, h) VALUES (1, 1), (4, 3) ON CONFLICT (id) DO UPDATE SET i = 0 WHERE (p.i, p.h) IS DISTINCT FROM (excluded.i, excluded.h) RETURNING id",
        "INSERT INTO p (id, h, c, a, j) VALUES (4, 3, 'a', '{}', '[]'), (1, 1, 'a', '{}', '[]') ON CONFLICT (id) DO UPDATE SET i = 0 WHERE p IS DISTINCT FROM excluded RETURNING id",
    )
    assert not (found := _differences(*both, [(each,) for each in statements])), "\n".join(found)
