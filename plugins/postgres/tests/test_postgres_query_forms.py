"""Compares less common clauses with PostgreSQL: directly, after a write of the transaction, and in views."""

# ruff: noqa: E501

import pytest
from postgres_everyday import outcome
from test_postgres_dialect import ours, referee  # noqa: F401

from tests.scale import scaled

SETUP = """
CREATE TABLE shops (id int PRIMARY KEY, name text, seats int, share numeric, tags text[]);
INSERT INTO shops VALUES (1, 'north', 1, 0.25, '{b,a,c}'), (2, 'south', 3, 0.50, '{c}'), (3, NULL, NULL, NULL, NULL),
    (10, 'a "b", c', 0, 1, '{}');
CREATE TABLE sales (no int PRIMARY KEY, shop int, day int, cents numeric(6, 2), weight float8, page text);
INSERT INTO sales SELECT x, nullif(x % 4, 0), nullif(x % 5, 0), x * 7 % 11 / 4.0, x % 7 / 4.0, chr(97 + x * 3 % 8)
    FROM generate_series(1, 24) x;
CREATE TABLE links (source int, target int, label text, cost numeric, at timestamptz);
INSERT INTO links VALUES (1, 2, 'a b', 1.0, '2024-01-01'), (1, 10, '', 1.00, '2024-01-02'), (2, 3, NULL, -2, NULL),
    (3, 1, 'x"\\', 10, '2023-01-01 10:00:00.5'), (10, 9, 'a', 9, '2024-01-01'), (10, 11, '(', 1, '2024-01-01')
"""
WRITES = "UPDATE shops SET seats = seats + 1 WHERE id = 1; DELETE FROM sales WHERE no = 7; DELETE FROM links WHERE target = 11"

WALK = "WITH RECURSIVE w (n) AS (SELECT 1 UNION ALL SELECT target FROM links JOIN w ON source = n)"
EDGES = "WITH RECURSIVE w AS (SELECT * FROM links WHERE source = 1 UNION ALL SELECT l.* FROM links l, w WHERE l.source = w.target)"
TREE = "WITH RECURSIVE w AS (SELECT * FROM links WHERE source = 1 UNION ALL SELECT l.* FROM links l, w WHERE l.source = w.target AND l.target > 1)"

QUERIES = {
    "distinct aggregates": """
SELECT shop, string_agg(DISTINCT page, ''), string_agg(DISTINCT upper(page), NULL) FILTER (WHERE no > 9) AS b FROM sales GROUP BY ROLLUP (shop) ORDER BY 1, 2
SELECT string_agg(DISTINCT (SELECT name FROM shops WHERE id = shop), '-') AS a, string_agg(DISTINCT NULL, ',') AS b FROM sales
SELECT string_agg(DISTINCT page, ',') FROM sales WHERE no < 0
SELECT array_agg(DISTINCT cents), json_agg(DISTINCT no % 12)::text, jsonb_agg(DISTINCT page) FROM sales
SELECT jsonb_agg(DISTINCT s) FROM (SELECT no % 12 AS n, day > 2 AS late FROM sales) s
SELECT jsonb_agg(DISTINCT jsonb_build_object('n', no % 12)) FROM sales
SELECT json_object_agg(DISTINCT page, no % 12)::text, jsonb_object_agg(DISTINCT page, no % 12) FROM sales
""",
    "frames": """
SELECT no, count(*) OVER (ORDER BY cents RANGE 1.0 / 3 PRECEDING) FROM sales ORDER BY no
SELECT no, count(*) OVER (ORDER BY cents / 2 DESC RANGE BETWEEN 1 / 8.0 PRECEDING AND sqrt(2.0) FOLLOWING) FROM sales ORDER BY no
SELECT no, count(*) OVER (ORDER BY weight RANGE BETWEEN 2.0 / 3 PRECEDING AND '0.25' FOLLOWING) FROM sales ORDER BY no
SELECT no, count(*) OVER (ORDER BY cents RANGE (SELECT avg(share) FROM shops) PRECEDING) FROM sales ORDER BY no
SELECT no, count(*) OVER (w RANGE '0.5' PRECEDING) FROM sales WINDOW w AS (ORDER BY cents) ORDER BY no
SELECT no, count(*) OVER (ORDER BY weight::real RANGE 1.0 / 3 PRECEDING) FROM sales ORDER BY no
SELECT no, count(*) OVER (w RANGE '2 days' PRECEDING) FROM sales WINDOW w AS (ORDER BY date '2024-01-01' + no) ORDER BY no
SELECT no, count(*) OVER (ORDER BY no ROWS 3.0 / 2 PRECEDING) FROM sales ORDER BY no
SELECT count(*) OVER (ORDER BY cents RANGE -1.0 / 3 PRECEDING) FROM sales
SELECT count(*) OVER (ORDER BY cents RANGE NULL PRECEDING) FROM sales
""",
    "grouping sets": """
SELECT grouping(label), label, count(*) FROM (SELECT NULL::text AS label, no FROM sales) s GROUP BY ROLLUP (label) ORDER BY 1
SELECT grouping(a, b), a + 1 AS a, b || 'x' AS b, count(*) FROM (SELECT 1.5 AS a, 'b' AS b, no FROM sales) s GROUP BY CUBE (a, b) ORDER BY 1
SELECT name, share, day, sum(cents) FROM shops JOIN sales ON shop = id GROUP BY id, ROLLUP (day) ORDER BY id, day, 4
SELECT s.*, day, count(*) FROM shops s JOIN sales ON shop = id GROUP BY GROUPING SETS ((id, day), (id)) HAVING seats > 0 ORDER BY name, day, count
SELECT name, seats, count(*) FROM shops GROUP BY id, ROLLUP (name) ORDER BY id, name
SELECT name, upper(name), count(*) FROM shops GROUP BY id, CUBE (upper(name)) ORDER BY id, 2
SELECT upper(name), max(seats), seats FROM shops GROUP BY id, ROLLUP (upper(name), seats + 1) ORDER BY id, 1
SELECT (SELECT count(*) FROM sales WHERE day = seats) FROM shops GROUP BY (id, name), ROLLUP (share) ORDER BY id
SELECT name FROM shops GROUP BY ROLLUP (id)
SELECT name FROM shops GROUP BY GROUPING SETS ((id), (seats))
""",
    "rows and subqueries": """
SELECT no FROM sales p WHERE (shop, day) IN (SELECT shop, day FROM sales q WHERE q.no <> p.no) ORDER BY no
SELECT no FROM sales p WHERE (shop, day) NOT IN (SELECT shop, day FROM sales q WHERE q.no > p.no + 9) ORDER BY no
SELECT no, (shop, day) IN (SELECT shop, day FROM sales q WHERE q.no > p.no + 9) AS a, (shop, cents) <> ALL (SELECT id, share FROM shops WHERE id <= day) AS b FROM sales p ORDER BY no
SELECT no, (shop, day) IN (SELECT shop, day FROM sales WHERE no > 19) AS a, (shop, day) = ALL (SELECT id, seats FROM shops WHERE id = 3) AS b FROM sales ORDER BY no
SELECT shop, (shop, count(*) - 5) IN (SELECT id, seats FROM shops WHERE id >= shop) AS a, (count(*), max(day)) > ALL (SELECT 6, seats FROM shops WHERE id < 3) AS b FROM sales GROUP BY shop ORDER BY shop
SELECT no % 3 AS k, (no % 3, 1) > ANY (SELECT id, seats FROM shops) AS a FROM sales GROUP BY no % 3 ORDER BY 1
SELECT no, (row_number() OVER (ORDER BY no), day) <= ANY (SELECT id, seats FROM shops) AS a FROM sales ORDER BY no
SELECT no FROM sales WHERE (day, no) > (SELECT day, no FROM sales WHERE no = 12) ORDER BY day, no
SELECT no, (shop, day) = (SELECT id, seats FROM shops WHERE id = shop) AS a, (shop, day) <> (SELECT 2, 3) AS b, ROW(shop, day) <= (SELECT id, seats FROM shops WHERE id = 3) AS c FROM sales ORDER BY no
SELECT no, (shop, day) = (SELECT id, seats FROM shops WHERE id = 1) AS a, (shop, day) = (SELECT id, seats FROM shops WHERE id = 3) AS b FROM sales ORDER BY no
SELECT (1, 2) < (SELECT id, seats FROM shops WHERE false) AS a, ROW(1) = (SELECT 1) AS b, (1, 'north') = ((SELECT id, name FROM shops ORDER BY id LIMIT 1)) AS c
SELECT shop FROM sales GROUP BY shop HAVING (count(*), sum(cents)) >= (SELECT count(*), sum(cents) FROM sales WHERE shop = 2) ORDER BY shop
SELECT no FROM sales WHERE (day, no) BETWEEN (SELECT 1, 2) AND (3, 4) ORDER BY no
SELECT CASE WHEN id > 100 THEN (1, 2) = (SELECT id, seats FROM shops) END FROM shops
SELECT (1, 2) = (SELECT id, seats FROM shops)
SELECT (1, 2) = (SELECT id FROM shops)
SELECT (1, 2) = (SELECT id, name FROM shops)
""",
    "lateral joins": """
SELECT id, tag FROM shops LEFT JOIN unnest(tags) tag ON tag IN (SELECT page FROM sales WHERE no < 4) ORDER BY 1, 2
SELECT * FROM shops JOIN LATERAL (SELECT no FROM sales WHERE shop = id) s ON EXISTS (SELECT 1 FROM links WHERE target = no AND source <= seats) ORDER BY id, no
SELECT id, n FROM shops LEFT JOIN generate_series(1, seats) n ON n > (SELECT min(day) FROM sales) AND id < 5 ORDER BY 1, 2
SELECT id, tag, at FROM shops LEFT JOIN unnest(tags) WITH ORDINALITY t (tag, at) ON tag LIKE 'a%' OR at = id ORDER BY 1, 2
SELECT id, no FROM shops LEFT JOIN LATERAL (SELECT no FROM sales WHERE shop = id) s ON no + id > 20 ORDER BY 1, 2
SELECT id, no FROM shops LEFT JOIN sales ON no = (SELECT max(no) FROM sales WHERE shop = id) ORDER BY 1, 2
SELECT id, no FROM shops LEFT JOIN sales ON EXISTS (SELECT 1 FROM links WHERE source = id AND target = no) ORDER BY 1, 2
SELECT id, (SELECT count(t) FROM sales LEFT JOIN unnest(tags) t ON t IN (SELECT page) WHERE shop = id) FROM shops ORDER BY 1
""",
    "correlated limits": """
SELECT id, no FROM shops, LATERAL (SELECT no FROM sales WHERE shop = id ORDER BY no LIMIT seats) s ORDER BY 1, 2
SELECT id, no FROM shops LEFT JOIN LATERAL (SELECT no FROM sales ORDER BY cents DESC, no LIMIT 2 OFFSET seats) s ON true ORDER BY 1, 2
SELECT id, s.* FROM shops, LATERAL (SELECT DISTINCT day FROM sales ORDER BY day OFFSET id) s ORDER BY 1, 2
SELECT id, s.* FROM shops, LATERAL (SELECT DISTINCT ON (day) no FROM sales ORDER BY day, no DESC FETCH FIRST (seats + 1) ROWS ONLY) s ORDER BY 1, 2
SELECT id, s.* FROM shops, LATERAL (SELECT day, rank() OVER (ORDER BY day) FROM sales GROUP BY day ORDER BY sum(cents), day LIMIT (SELECT id)) s ORDER BY 1, 2
SELECT id, s.* FROM shops, LATERAL (SELECT source FROM links UNION SELECT day FROM sales ORDER BY 1 DESC LIMIT id) s ORDER BY 1, 2
SELECT id, tag FROM shops, LATERAL (SELECT * FROM unnest(tags) tag LIMIT seats) s ORDER BY 1, 2
SELECT id, tag FROM shops, LATERAL (SELECT unnest(tags) AS tag LIMIT seats) s ORDER BY 1, 2
SELECT id, ARRAY(WITH c AS (SELECT * FROM sales) SELECT no FROM c ORDER BY no DESC LIMIT seats) AS a, (SELECT no FROM sales ORDER BY no LIMIT 1 OFFSET id) FROM shops ORDER BY 1
SELECT id, EXISTS (SELECT 1 FROM links OFFSET id), 2 IN (SELECT no FROM sales ORDER BY no LIMIT seats) AS a FROM shops ORDER BY 1
SELECT id, s.* FROM shops, LATERAL (SELECT 10 / (3 - n) AS q FROM generate_series(1, 5) n LIMIT least(id, 2)) s ORDER BY 1, 2
SELECT id, s.* FROM shops, LATERAL (SELECT sum(cents) FROM sales GROUP BY day HAVING day > 1 ORDER BY 1 LIMIT seats) s ORDER BY 1, 2
SELECT id FROM shops, LATERAL (SELECT no FROM sales LIMIT seats - 1) s
SELECT id FROM shops, LATERAL (SELECT no FROM sales OFFSET -id) s
SELECT no FROM sales LIMIT day
""",
    "percentiles": """
SELECT k, percentile_disc(k) WITHIN GROUP (ORDER BY no), percentile_cont(k) WITHIN GROUP (ORDER BY day DESC) FROM sales, generate_series(0, 1, 0.125) k GROUP BY k ORDER BY k
SELECT id, percentile_disc(share) WITHIN GROUP (ORDER BY page DESC) FILTER (WHERE no > 8), percentile_cont(1 - share) WITHIN GROUP (ORDER BY cents) FROM shops LEFT JOIN sales ON shop = id GROUP BY id ORDER BY id
SELECT share, percentile_cont(share) WITHIN GROUP (ORDER BY no * interval '1 hour'), percentile_disc(share) WITHIN GROUP (ORDER BY cents / 3) FROM shops, sales GROUP BY ROLLUP (share) ORDER BY 1, 2
SELECT day, percentile_disc(ARRAY[day / 5.0, 0.5]) WITHIN GROUP (ORDER BY no) FROM sales GROUP BY day ORDER BY day
SELECT percentile_cont((SELECT min(share) FROM shops)) WITHIN GROUP (ORDER BY weight) FROM sales
SELECT id, (SELECT percentile_disc(share) WITHIN GROUP (ORDER BY no) FROM sales) FROM shops ORDER BY id
SELECT percentile_disc(day) WITHIN GROUP (ORDER BY no) FROM sales GROUP BY day
SELECT percentile_disc(weight) WITHIN GROUP (ORDER BY no) FROM sales
""",
    "search and cycle": f"""
{WALK} CYCLE n SET seen USING path SELECT n, seen, path::text FROM w ORDER BY w.path
{WALK} CYCLE n SET seen TO 'Y' DEFAULT 'N' USING path SELECT n, seen, cardinality(path) FROM w ORDER BY path DESC
{WALK} CYCLE n SET seen TO 1 DEFAULT 0.5 USING path SELECT n, seen FROM w ORDER BY 1, 2
{WALK} CYCLE n SET seen TO date '2024-01-01' DEFAULT date '2000-01-01' USING path SELECT n, seen FROM w ORDER BY 1, 2
{WALK} SEARCH BREADTH FIRST BY n SET place CYCLE n SET seen USING path SELECT n, place::text AS shown FROM (SELECT n, place FROM w) s ORDER BY place
{EDGES} SEARCH DEPTH FIRST BY label, target SET place CYCLE source, label SET seen USING path SELECT target, seen, place::text AS shown FROM w ORDER BY place
{EDGES} CYCLE cost SET seen USING path SELECT target, seen, path::text AS shown FROM w ORDER BY path, target
{TREE} SEARCH DEPTH FIRST BY at, cost SET place SELECT target, row_number() OVER (ORDER BY place), place::text AS shown FROM w ORDER BY 2
{TREE} SEARCH BREADTH FIRST BY cost, target SET place SELECT target FROM w ORDER BY place DESC LIMIT 4
WITH RECURSIVE w (n, odd) AS (SELECT 1, true UNION SELECT * FROM w) CYCLE n, odd SET seen USING path SELECT n, seen, path::text FROM w ORDER BY seen
WITH RECURSIVE w (n) AS (VALUES (1), (2) UNION ALL (SELECT x.m + 1 FROM w x (m) WHERE cardinality(path) < 3)) CYCLE n SET seen USING path SELECT n, path::text AS shown FROM w ORDER BY path
{TREE} SEARCH DEPTH FIRST BY target SET place SELECT target FROM w ORDER BY place[1], target
WITH w (n) AS (SELECT 1) CYCLE n SET seen USING path SELECT n FROM w
{WALK} CYCLE m SET seen USING path SELECT n FROM w
{WALK} CYCLE n, n SET seen USING path SELECT n FROM w
{WALK} CYCLE n SET path USING path SELECT n FROM w
{WALK} CYCLE n SET seen TO true DEFAULT 5 USING path SELECT n FROM w
WITH RECURSIVE w (n) AS (SELECT 1 UNION ALL SELECT n FROM (SELECT n FROM w) s) CYCLE n SET seen USING path SELECT n FROM w
""",
}


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    for each in (ours, referee):
        each.execute(SETUP)
    return ours, referee


def result(connection, statement, parameters=()):
    found = outcome(connection, statement, parameters, is_kept=True)
    return (found.sqlstate, str(found)) if isinstance(found, Exception) else found


def differences(statement, found, expected):
    is_error = isinstance(expected[0], str)
    is_same = found[0] == expected[0] if is_error else found == expected
    return [] if is_same else [f"{statement}\n  {found!s:.600}\n  {expected!s:.600}"]


def after_writes(connection, statement):
    with connection.transaction(force_rollback=True):
        connection.execute(WRITES)
        return result(connection, statement)


def through_view(both, query):
    """Yield the results of a view, and of its printed definition on both servers."""
    server, _ = both
    server.execute(f"CREATE VIEW stored AS {query}")
    try:
        [definition] = server.execute("SELECT pg_get_viewdef('stored'::regclass)").fetchone()
        yield "the view", result(server, "SELECT * FROM stored")
        yield from (("the definition", result(each, definition.strip())) for each in both)
    finally:
        server.execute("DROP VIEW stored")


@pytest.mark.parametrize("kind", QUERIES)
def test_queries_have_postgresqls_results(both, kind):
    server, postgres = both
    found = []
    for number, query in enumerate(QUERIES[kind].strip().splitlines()):
        expected = result(postgres, query)
        if wrong := differences(query, result(server, query), expected):
            found += wrong
        elif not isinstance(expected[0], str) and number % scaled(12, 1) == 0:
            found += differences(f"after writes: {query}", *(after_writes(x, query) for x in both))
            for statement, rows in through_view(both, query):
                found += differences(f"{statement} of {query}", rows, expected)
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("query", "arguments"),
    [
        ("SELECT count(*) OVER (ORDER BY cents RANGE $1 PRECEDING) FROM sales ORDER BY no", ["0.5", "1", "0.125", "-1", None]),
        ("SELECT count(*) OVER (ORDER BY weight RANGE $1 PRECEDING) FROM sales ORDER BY no", ["0.5", "2"]),
        ("SELECT count(*) OVER (ORDER BY cents RANGE $1::numeric / 3 PRECEDING) FROM sales ORDER BY no", ["1", "2"]),
        ("SELECT grouping(a), a, count(*) FROM (SELECT $1::text AS a FROM sales) s GROUP BY ROLLUP (a) ORDER BY 1", [None, "a"]),
        ("SELECT grouping(a), a, count(*) FROM (SELECT $1::numeric AS a FROM sales) s GROUP BY CUBE (a) ORDER BY 1", ["1.5", None]),
        ("SELECT string_agg(DISTINCT page, $1) FROM sales", ["-", None]),
        ("SELECT no FROM sales WHERE (day, no) > (SELECT day, no FROM sales WHERE no = $1) ORDER BY 1", ["3", "4", None]),
        ("SELECT id FROM shops WHERE (id, $1) = (SELECT 2, 'x')", ["x", "y"]),
        ("SELECT id, no FROM shops, LATERAL (SELECT no FROM sales ORDER BY no LIMIT seats + $1) s ORDER BY 1, 2", ["1", "0"]),
        ("SELECT percentile_disc(share * $1) WITHIN GROUP (ORDER BY no) FROM shops, sales GROUP BY share ORDER BY 1", ["0.5", "1"]),
        (WALK.replace("SELECT 1", "SELECT $1::int") + " CYCLE n SET seen USING path SELECT n, seen FROM w ORDER BY path", ["1", "10", None]),
    ],
)  # fmt: skip
def test_parameters_have_postgresqls_results(both, query, arguments):
    found = [x for each in arguments for x in differences(each, *(result(y, query, [each]) for y in both))]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "write",
    [
        "DELETE FROM sales WHERE (day, no) > (SELECT day, no FROM sales WHERE no = 12)",
        "UPDATE sales SET page = 'z' WHERE (shop, day) = (SELECT id, seats FROM shops WHERE id = shop)",
        "DELETE FROM sales p WHERE (shop, day) IN (SELECT shop, day FROM sales q WHERE q.no < p.no)",
        "DELETE FROM sales USING shops WHERE no IN (SELECT no FROM sales WHERE shop = id ORDER BY no LIMIT seats)",
        f"{WALK} CYCLE n SET seen USING path DELETE FROM sales WHERE no IN (SELECT n FROM w)",
    ],
)
def test_writes_change_the_same_rows(both, write):
    def changed(connection):
        with connection.transaction(force_rollback=True):
            connection.execute(write)
            return connection.execute("SELECT no, page FROM sales ORDER BY no").fetchall()

    assert changed(both[0]) == changed(both[1])


def test_a_session_without_the_server_has_the_same_forms(both, server):
    rows = server.store.sql(
        "SELECT group_concat(DISTINCT page), string_agg(DISTINCT page, NULL) FROM sales"
    ).rows()
    assert rows == [("a,b,c,d,e,f,g,h", "abcdefgh")]
    limited = "SELECT id, no FROM shops, LATERAL (SELECT no FROM sales ORDER BY no LIMIT seats) s WHERE id < 3 ORDER BY 1, 2"
    assert server.store.sql(limited).rows() == both[1].execute(limited).fetchall()


def test_the_added_columns_have_postgresqls_text_form(both):
    query = f"{EDGES} SEARCH BREADTH FIRST BY label SET place CYCLE target SET seen USING path SELECT * FROM w ORDER BY path"
    (_, found), (_, expected) = (result(each, query) for each in both)
    assert found == expected


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        (f"CREATE VIEW paths AS {WALK} CYCLE n SET seen USING path SELECT * FROM w", "42P16"),
        ("WITH RECURSIVE w (n) AS (SELECT interval '1 day' UNION ALL SELECT n FROM w) CYCLE n SET seen USING path SELECT n FROM w", "0A000"),
        ("WITH RECURSIVE w (n) AS (SELECT inet '::1' UNION ALL SELECT n FROM w) CYCLE n SET seen USING path SELECT n FROM w ORDER BY path", "0A000"),
        (f"{WALK} CYCLE n SET seen USING path SELECT min(path) FROM w", "0A000"),
        (f"{WALK} CYCLE n SET seen USING path SELECT to_json(path) FROM w", "0A000"),
        ("SELECT no FROM shops, LATERAL (SELECT no FROM sales LIMIT seats FOR UPDATE) s", "0A000"),
    ],
)  # fmt: skip
def test_other_forms_are_refused(both, statement, sqlstate):
    assert result(both[0], statement)[0] == sqlstate
