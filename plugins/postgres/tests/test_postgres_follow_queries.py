"""Composite values, unavailable collations and primary keys in the queries of a follower."""

import psycopg
import pytest
from crescando_postgres.follow.schema import collations, mapping
from postgres_pair import refusal_of, rows, served

from tests.scale import quick_cases

SITES = r"""
    CREATE TYPE point2 AS (x int, y int); CREATE TYPE address AS (city text, zip int, spot point2);
    CREATE DOMAIN home AS address; CREATE TYPE single AS (s text); CREATE TYPE nothing AS ();
    CREATE TYPE span AS RANGE (subtype = int);
    CREATE TABLE sites (id int PRIMARY KEY, a address, h home, one single, no nothing, r span,
        many address[]);
    INSERT INTO sites (id, a) VALUES (1, ('Zug', 1, (1, 2))), (2, ('Zug', NULL, (1, 2))), (3, NULL),
        (4, (NULL, NULL, NULL)), (5, ('', 0, (NULL, NULL))), (6, (NULL, NULL, (NULL, NULL))),
        (7, ('a,,b)', 2, (1, NULL))), (8, ('",,\', 3, NULL)), (9, ('(,)', NULL, NULL)),
        (10, ('"', 1, (0, 0))), (11, (NULL, 1, (0, 0)));
    UPDATE sites SET h = a, one = ROW((a).city), no = '()', r = '(,)', many = ARRAY[a] WHERE id <> 3;
    CREATE VIEW complete AS SELECT id, h FROM sites WHERE a IS NOT NULL OR h IS NULL
"""
NULL_TESTS = "{0} IS NULL, {0} IS NOT NULL, NOT {0} IS NULL, NOT ({0} NOTNULL), {0} ISNULL, num_nulls({0})"


def assert_same(pair, *queries):
    for query in queries:
        assert rows(pair.server.url, query) == rows(pair.source.url, query), query


def assert_refused(pair, message, *queries):
    for query in queries:
        rows(pair.source.url, query)
        with pytest.raises(psycopg.NotSupportedError, match=message):
            rows(pair.server.url, query)


def test_a_null_test_of_a_composite_value_tests_its_fields(pair):
    pair.start(SITES)
    pair.check("complete")
    operands = [
        *("a", "h", "one", "no", "r", "many", "a::text", "coalesce(a, h)", "lag(a) OVER (ORDER BY id::text)"),
        *("CASE WHEN id > 1 THEN a END", "(SELECT a FROM sites WHERE id = s.id + 1)"),
    ]
    assert_same(
        pair,
        *(f"SELECT id, {NULL_TESTS.format(each)} FROM sites s" for each in operands),
        f"SELECT id, {NULL_TESTS.format('h')} FROM complete",
        f"SELECT {NULL_TESTS.format('a')} FROM (SELECT a FROM sites UNION SELECT NULL) s",
        f"SELECT {NULL_TESTS.format('x')} FROM (SELECT unnest(array_agg(a)) x FROM sites) s",
        f"SELECT {NULL_TESTS.format('array_agg(a)')}, cardinality(array_agg(a)) FROM sites",
        f"SELECT {NULL_TESTS.format('(array_agg(a))[1]')} FROM sites GROUP BY id",
        "SELECT id, a IS DISTINCT FROM NULL, a IS NOT DISTINCT FROM NULL, a = h FROM sites",
        "SELECT count(a), count(DISTINCT a), count(*) FILTER (WHERE a IS NOT NULL) FROM sites",
        "SELECT s.id FROM sites s LEFT JOIN sites t ON t.id = s.id + 1 WHERE t.a IS NULL",
        "SELECT a, count(*) FROM sites GROUP BY a HAVING a IS NOT NULL",
        "SELECT to_jsonb(s) FROM (SELECT id, r FROM sites) s",
    )
    assert_refused(
        pair,
        "for type address",
        "SELECT (a).city FROM sites",
        "SELECT coalesce(a, '(x, 01,)') FROM sites",
        "SELECT a FROM sites UNION SELECT '(x, 01,)'",
        "SELECT to_jsonb(s) FROM sites s",
        "SELECT json_agg(s) FROM (SELECT many FROM sites) s",
        "SELECT row_to_json(ROW(id, h)) FROM sites",
        "SELECT to_json(array_agg(a)) FROM sites",
    )


def test_an_older_copy_learns_which_types_are_composite(pair, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(mapping, "_traits", lambda _: "")
        pair.start(SITES)
        pair.check()
        served(pair, "CREATE VIEW mine AS SELECT id, a FROM sites")
        pair.stop()
    pair.start()
    pair.check("complete", mine="SELECT id, a FROM sites")
    query = "SELECT id FROM {} WHERE a IS NOT NULL".format
    assert_same(pair, query("sites"))
    assert rows(pair.server.url, query("mine")) == rows(pair.source.url, query("sites"))
    assert pair.follower.status.copied_rows == 0


def test_values_whose_equal_fields_can_differ_as_strings_are_not_compared(pair):
    loose = ["numeric", "float8", "interval", "jsonb[]", "citext", "text COLLATE loose", "amount", "numrange"]
    exact = ["numeric(8, 2)", "cents", "text", "int4range"]
    kinds = [*loose, *exact]
    pair.start(f"""CREATE EXTENSION citext; CREATE TYPE amount AS (n numeric);
        CREATE DOMAIN cents numeric(8, 2);
        CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TYPE prices AS RANGE (subtype = numeric);
        {"".join(f"CREATE TYPE t{n} AS (f {each});" for n, each in enumerate(kinds))}
        CREATE TABLE t ({"".join(f"c{n} t{n}, " for n in range(len(kinds)))} p prices, s citext[], u t0[]);
        INSERT INTO t (c0, c8) VALUES (ROW(1.0), ROW(1.0)), (ROW(1.00), ROW(1.00))""")
    pair.check("t")
    columns = [f"c{n}" for n in range(len(kinds))]
    grouped = "SELECT count(*) FROM t GROUP BY {}".format
    assert_same(pair, *map(grouped, columns[len(loose) :]), "SELECT count(c0), c0 IS NULL FROM t GROUP BY 2")
    assert_refused(
        pair,
        "comparison is not supported",
        *map(grouped, [*columns[: len(loose)], "p", "s", "u"]),
        "SELECT count(*) FROM t a JOIN t b USING (c0)",
        "SELECT DISTINCT * FROM (SELECT c0 FROM t) s",
    )


def test_every_comparison_under_an_unavailable_collation_fails(pair, monkeypatch):
    name = collations._name
    monkeypatch.setattr(
        collations,
        "_name",
        lambda x, *rest: name(x, *rest) + "?" * (x.provider == "i" and x.sql != '"default"'),
    )
    pair.start("""CREATE EXTENSION citext;
        CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE a (id int, login text COLLATE loose); CREATE TABLE b (login text COLLATE loose);
        CREATE TABLE c (id int, town text COLLATE "sv-x-icu", mail citext COLLATE "sv-x-icu");
        CREATE VIEW matched AS SELECT id FROM a JOIN b USING (login);
        CREATE VIEW counted AS SELECT count(*) FROM matched; CREATE VIEW ids AS SELECT id FROM a;
        CREATE VIEW first AS SELECT id FROM c ORDER BY town LIMIT 1;
        CREATE VIEW towns AS SELECT id, town FROM c WHERE town = 'a'""")
    pair.check()
    served(pair, "CREATE VIEW own AS SELECT town FROM towns WHERE id > 1")
    dependent = [
        *(f"SELECT count(*) FROM a {x} JOIN b USING (login)" for x in ("", "LEFT", "FULL")),
        "SELECT count(*) FROM a NATURAL JOIN b",
        "SELECT count(*) FROM a JOIN b ON a.login = b.login",
        "SELECT count(*) FROM b x JOIN b y ON x = y",
        "SELECT 1 WHERE 'x' IN (TABLE b)",
        "SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.login = a.login)",
        "SELECT DISTINCT * FROM b",
        "SELECT DISTINCT ON (1) b.* FROM b",
        "SELECT * FROM b GROUP BY 1",
        *(f"TABLE b {x} TABLE b" for x in ("UNION", "INTERSECT", "EXCEPT ALL")),
        "SELECT count(DISTINCT b) FROM b",
        "SELECT count(*) OVER (PARTITION BY login) FROM b",
        "SELECT id FROM c WHERE (town, id) > ('a', 1)",
        "SELECT id FROM c WHERE mail = 'A'",
        *(f"TABLE {x}" for x in ("matched", "counted", "first")),
    ]
    independent = [
        "SELECT count(*) FROM a JOIN c USING (id)",
        "SELECT count(*) FROM c x JOIN c y USING (town)",
        *(f"TABLE {x}" for x in ("ids", "towns", "own")),
        'SELECT id FROM c ORDER BY town COLLATE "C"',
    ]
    assert [x for x in dependent + independent if "unavailable" in refusal_of(pair, x)] == dependent


@quick_cases(every=2)
@pytest.mark.parametrize("identity", ["USING INDEX by_code", "FULL"])
def test_the_primary_key_of_the_source_determines_the_other_columns(pair, identity):
    by_key = "SELECT i.*, count(s.n) FROM items i LEFT JOIN sales s ON item = i.id GROUP BY i.id"
    pair.start(f"""
        CREATE TABLE items (id int PRIMARY KEY, code text NOT NULL, size int, doc jsonb);
        CREATE TABLE sales (item int, n int, code int NOT NULL, PRIMARY KEY (item, n),
            twice int GENERATED ALWAYS AS (2 * code) STORED);
        CREATE UNIQUE INDEX by_code ON items (code); ALTER TABLE items REPLICA IDENTITY {identity};
        CREATE UNIQUE INDEX own ON sales (code); ALTER TABLE sales REPLICA IDENTITY USING INDEX own;
        INSERT INTO items VALUES (1, 'a', 5, '1.0'), (2, 'b', 5, '1'), (3, 'c', NULL, NULL);
        INSERT INTO sales VALUES (1, 1, 7), (1, 2, 8), (2, 1, 9);
        CREATE VIEW sold AS {by_key}; CREATE VIEW doubled AS SELECT twice FROM sales GROUP BY n, item""")
    pair.check("sold", "doubled")
    queries = [
        by_key,
        "SELECT code, doc FROM items GROUP BY id HAVING size > 0 ORDER BY size",
        "SELECT c, rank() OVER (ORDER BY size) FROM items x (k, c) GROUP BY k",
        "SELECT to_jsonb(i), (SELECT count(*) FROM sales WHERE n < size) FROM items i GROUP BY id",
        "SELECT code, size, count(*) FROM items GROUP BY id, ROLLUP (size)",
        "SELECT code, size FROM items GROUP BY GROUPING SETS ((id), (id, size))",
        "SELECT code, count(random()) FROM items GROUP BY id",
        "SELECT code, twice, (SELECT twice) FROM sales GROUP BY item, n",
    ]
    assert_same(pair, *queries)
    for query in ("SELECT code FROM sales GROUP BY item", "SELECT code FROM items GROUP BY ROLLUP (id)"):
        with pytest.raises(psycopg.errors.GroupingError):
            rows(pair.server.url, query)
    served(pair, f"CREATE VIEW mine AS {by_key}")
    assert pair.change("ALTER TABLE items ADD z int DEFAULT random() * 0", "sold", mine="TABLE sold")
    assert_same(pair, *queries)
