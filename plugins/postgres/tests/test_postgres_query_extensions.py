"""Compares queries without columns, WITH TIES, parameters in keys and the added clauses with PostgreSQL.

A query with syntax that PostgreSQL lacks is compared with its standard form.
"""

# ruff: noqa: E501

from io import BytesIO
from random import Random

import psycopg
import pytest
from test_postgres_dialect import ours, referee  # noqa: F401
from test_postgres_query_forms import differences, result

import crescando
from crescando.client.data.answer import CHECKED_ROWS
from crescando.errors import FileError
from crescando.files import write_answer
from tests.query.composed.comparison import canonical_rows
from tests.scale import scaled

SETUP = (
    "CREATE TABLE visits (no int PRIMARY KEY, site int, page text, cents numeric(6, 2), at timestamptz, tags text[], doc jsonb)",
    """INSERT INTO visits SELECT x, nullif(x % 4, 0), chr(97 + x * 3 % 5), nullif(x * 7 % 6, 0) / 4.0,
        timestamptz '2026-03-01 20:00Z' + x * interval '50 minutes', ARRAY[chr(97 + x % 3)], to_jsonb(x % 3)
        FROM generate_series(1, 20) x""",
    "CREATE TABLE sites AS SELECT x AS site, x % 2 AS qualify FROM generate_series(1, 3) x",
)

WITHOUT_COLUMNS = """
SELECT
SELECT FROM visits
SELECT ALL FROM visits WHERE no > 20
SELECT FROM visits WHERE no = 1 FOR UPDATE
SELECT FROM visits ORDER BY page LIMIT 3 OFFSET 1
SELECT FROM visits GROUP BY site HAVING count(*) > 1
SELECT FROM visits, generate_series(1, 400)
SELECT WHERE false
SELECT FROM visits UNION SELECT FROM sites
SELECT FROM visits EXCEPT ALL SELECT FROM sites
SELECT FROM visits ORDER BY site FETCH FIRST ROW WITH TIES
(SELECT FROM visits LIMIT 2) ORDER BY random()
SELECT * FROM (SELECT FROM sites) s
SELECT * FROM (SELECT FROM sites) s, sites ORDER BY 1
SELECT s.*, 1 AS one FROM (SELECT FROM sites) s
SELECT count(*) FROM (SELECT FROM sites) s NATURAL JOIN visits
SELECT site FROM sites s, LATERAL (SELECT FROM visits WHERE site = s.site AND no < 3) v ORDER BY 1
WITH few AS (SELECT FROM sites) SELECT count(*) FROM few a, few b
WITH few AS (SELECT FROM sites) SELECT * FROM few
SELECT count(s) FROM sites LEFT JOIN (SELECT) s ON site = 1
SELECT EXISTS (SELECT), EXISTS (SELECT FROM sites EXCEPT SELECT FROM visits) AS other
SELECT (SELECT FROM sites)
SELECT 1 IN (SELECT FROM sites)
SELECT ARRAY(SELECT FROM sites)
SELECT DISTINCT FROM sites
SELECT FROM sites ORDER BY 1
SELECT FROM sites UNION SELECT 1
SELECT *
"""

TIES = """
SELECT site FROM visits ORDER BY site FETCH FIRST ROW WITH TIES
SELECT site FROM visits ORDER BY site DESC OFFSET 4 FETCH NEXT 2 ROWS WITH TIES
SELECT site FROM visits ORDER BY site OFFSET 1 FETCH FIRST 0 ROWS WITH TIES
SELECT count(*), sum(no) FROM (SELECT * FROM visits ORDER BY cents + 1, page FETCH FIRST 5 ROWS WITH TIES) v
SELECT page FROM visits GROUP BY page ORDER BY page > 'b', page FETCH FIRST 2 ROWS WITH TIES
SELECT count(*) FROM visits GROUP BY doc ORDER BY count(*) DESC FETCH FIRST ROW WITH TIES
SELECT doc FROM visits ORDER BY doc FETCH FIRST ROW WITH TIES
SELECT DISTINCT tags FROM visits ORDER BY tags DESC FETCH FIRST 2 ROWS WITH TIES
SELECT DISTINCT ON (site) site, no FROM visits ORDER BY site, no DESC FETCH FIRST 2 ROWS WITH TIES
SELECT rank() OVER (ORDER BY page) FROM visits ORDER BY 1 FETCH FIRST 5 ROWS WITH TIES
SELECT unnest(tags) AS tag FROM visits ORDER BY tag FETCH FIRST ROW WITH TIES
SELECT site FROM visits UNION ALL SELECT site FROM sites ORDER BY site FETCH FIRST 2 ROWS WITH TIES
(SELECT site FROM visits) ORDER BY site FETCH FIRST ROW WITH TIES
VALUES (2), (1), (1) ORDER BY 1 FETCH FIRST ROW WITH TIES
WITH n AS (SELECT 2 AS n) SELECT page FROM visits ORDER BY page FETCH FIRST (SELECT n FROM n) ROWS WITH TIES
SELECT s.site, no FROM sites s, LATERAL (SELECT no FROM visits WHERE site = s.site ORDER BY no / 8 FETCH FIRST (s.site) ROWS WITH TIES) v ORDER BY 1, 2
SELECT no FROM visits WHERE no IN (SELECT no FROM visits ORDER BY page FETCH FIRST ROW WITH TIES) ORDER BY 1
SELECT site FROM visits FETCH FIRST ROW WITH TIES
SELECT site FROM visits ORDER BY 1 FETCH FIRST NULL ROWS WITH TIES
SELECT site FROM visits ORDER BY 1 FETCH FIRST -1 ROWS WITH TIES
SELECT DISTINCT site FROM visits ORDER BY page FETCH FIRST ROW WITH TIES
"""

NAMES = """
SELECT qualify FROM sites qualify WHERE qualify.qualify = 1
SELECT a FROM sites qualify (a, b) ORDER BY 1
SELECT a FROM sites qualify (a) LEFT JOIN visits ON a = no ORDER BY 1
SELECT count(*) FROM sites qualify, sites s
SELECT count(*) FROM sites qualify LEFT JOIN visits USING (site)
SELECT a FROM jsonb_to_record('{"a": 1}') qualify (a int)
SELECT 1 qualify, 2 qualify FROM sites
SELECT count(*) FROM sites GROUP BY ALL qualify ORDER BY 1
SELECT count(*) FROM sites GROUP BY ALL qualify - 1, qualify NOT IN (1) ORDER BY 1
SELECT count(*) FROM sites GROUP BY ALL -site, CASE WHEN true THEN 1 END ORDER BY 1
SELECT count(*) FROM visits GROUP BY ALL left(page, 1) ORDER BY 1
SELECT -no AS no FROM visits WHERE no < 3 ORDER BY no + 0
SELECT no, (SELECT 5 AS no FROM sites WHERE no = site) FROM visits WHERE no < 5 ORDER BY 1
SELECT 1 AS sites FROM sites WHERE sites IS NOT NULL
SELECT x + 1, no AS x FROM visits
SELECT count(*) FROM visits HAVING count > 1
"""

LATEST = "row_number() OVER (PARTITION BY site ORDER BY no DESC)"
EXTENSIONS = {
    "SELECT no * 2 AS d, d + 1 AS e, e FROM visits WHERE e > 38 ORDER BY -d": "SELECT no * 2 AS d, no * 2 + 1 AS e, no * 2 + 1 AS e FROM visits WHERE no > 18 ORDER BY 1 DESC",
    "SELECT site, sum(cents) AS total, total / 2 AS half FROM visits GROUP BY 1 HAVING total > 3 ORDER BY 1": "SELECT site, sum(cents) AS total, sum(cents) / 2 AS half FROM visits GROUP BY 1 HAVING sum(cents) > 3 ORDER BY 1",
    "SELECT no / 7 AS week, sum(week) FROM visits GROUP BY week, week + 1 ORDER BY 1": "SELECT no / 7 AS week, sum(no / 7) FROM visits GROUP BY 1 ORDER BY 1",
    "SELECT 'day' AS unit, date_trunc(unit, at) AS day, count(*) FROM visits GROUP BY ALL ORDER BY day": "SELECT 'day' AS unit, date_trunc('day', at) AS day, count(*) FROM visits GROUP BY 2 ORDER BY day",
    "SELECT site, (SELECT max(no) FROM visits WHERE site = s.site) AS last FROM sites s WHERE last > 17 ORDER BY 1": "SELECT site, max(no) AS last FROM visits WHERE site > 1 GROUP BY 1 ORDER BY 1",
    "SELECT *, count(*) FROM sites GROUP BY ALL ORDER BY 1": "SELECT *, count(*) FROM sites GROUP BY 1, 2 ORDER BY 1",
    "SELECT count(*) FROM visits WHERE false GROUP BY ALL": "SELECT count(*) FROM visits WHERE false",
    "SELECT 1 AS one, count(*) FROM visits WHERE false GROUP BY ALL": "SELECT 1 AS one, count(*) FROM visits WHERE false GROUP BY 1",
    "SELECT doc, ARRAY[site] AS sites, count(*) FROM visits GROUP BY ALL ORDER BY 1, 2": "SELECT doc, ARRAY[site] AS sites, count(*) FROM visits GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT unnest(tags) AS tag, count(*) FROM visits GROUP BY ALL ORDER BY 1": "SELECT unnest(tags) AS tag, count(*) FROM visits GROUP BY 1 ORDER BY 1",
    "SELECT doc, count(*) FROM visits GROUP BY ALL QUALIFY rank() OVER (ORDER BY doc DESC) = 1": "SELECT doc, count(*) FROM visits WHERE doc = '2' GROUP BY 1",
    f"SELECT no FROM visits QUALIFY {LATEST} = 1 ORDER BY 1": "SELECT max(no) AS no FROM visits GROUP BY site ORDER BY 1",
    f"SELECT no FROM visits QUALIFY ({LATEST} = 1) ORDER BY 1": "SELECT max(no) AS no FROM visits GROUP BY site ORDER BY 1",
    f"SELECT {LATEST} AS n FROM visits QUALIFY (n) = 1": "SELECT 1::int8 AS n FROM visits GROUP BY site",
    "SELECT no FROM visits WINDOW w AS (ORDER BY site DESC) QUALIFY rank() OVER w = 1 ORDER BY 1": "SELECT no FROM visits WHERE site IS NULL ORDER BY 1",
    f"SELECT DISTINCT page FROM visits v QUALIFY NOT {LATEST} > 1 ORDER BY 1 LIMIT 3": "SELECT DISTINCT page FROM visits WHERE no > 16 ORDER BY 1 LIMIT 3",
    "SELECT lag(site IGNORE NULLS) OVER (ORDER BY no) FROM visits WHERE no IN (3, 4, 5) ORDER BY no": "SELECT lag FROM (VALUES (NULL), (3), (3)) v (lag)",
    "SELECT no AS x, site AS x FROM visits WHERE x = 1": "SELECT site FROM visits, sites",
    "SELECT count(*) AS n FROM visits WHERE n > 1": "SELECT 1 FROM visits WHERE count(*) > 1",
    "SELECT no FROM visits QUALIFY rank() OVER ()": "SELECT 1 WHERE 1",
}  # fmt: skip


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    for each in (ours, referee):
        each.execute(";".join(SETUP))
    return ours, referee


def through_view(both, query):
    """Yield the results of a view and of its printed definition, which is standard SQL where that exists."""
    server, _ = both
    server.execute(f"CREATE VIEW stored AS {query}")
    try:
        [definition] = server.execute("SELECT pg_get_viewdef('stored'::regclass)").fetchone()
        yield result(server, "SELECT * FROM stored")
        is_standard = "QUALIFY" not in query and "IGNORE NULLS" not in query
        yield from (result(each, definition.strip()) for each in both[: 1 + is_standard])
    finally:
        server.execute("DROP VIEW stored")


def compared(both, query, standard):
    expected = result(both[1], standard)
    if found := differences(query, result(both[0], query), expected):
        return found
    columns = [] if isinstance(expected[0], str) else expected[0]
    if not columns or len(dict(columns)) < len(columns):
        return []
    return [x for rows in through_view(both, query) for x in differences(f"view of {query}", rows, expected)]


@pytest.mark.parametrize("queries", [WITHOUT_COLUMNS, TIES, NAMES], ids=["without columns", "ties", "names"])
def test_standard_queries_have_postgresqls_results(both, queries):
    found = [x for query in queries.strip().splitlines() for x in compared(both, query, query)]
    assert not found, "\n".join(found)


def test_added_clauses_mean_their_standard_forms(both):
    found = [x for query, standard in EXTENSIONS.items() for x in compared(both, query, standard)]
    assert not found, "\n".join(found)


def test_rows_without_columns_pass_through_the_protocol(both):
    def read(connection):
        prepared = connection.execute("SELECT FROM visits WHERE no < %s", [3], prepare=True, binary=True)
        with connection.transaction(), connection.cursor("named") as cursor:
            fetched = cursor.execute("SELECT FROM sites").fetchmany(2)
        # The cached description of a command must not be taken for that of such a query, nor vice versa.
        statements = ["SELECT FROM sites", "DELETE FROM sites WHERE false"]
        statuses = [connection.execute(x, prepare=True).pgresult.status for x in statements]
        return prepared.fetchall(), prepared.description, prepared.statusmessage, fetched, statuses

    assert read(both[0]) == read(both[1])


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        ("CREATE TABLE nothing AS SELECT FROM sites", "0A000"),
        ("CREATE VIEW nothing AS SELECT FROM sites", "0A000"),
        ("COPY (SELECT FROM sites) TO STDOUT", "0A000"),
        ("INSERT INTO sites SELECT FROM sites", "0A000"),
        ("SELECT no FROM visits ORDER BY site FETCH FIRST ROW WITH TIES FOR UPDATE", "0A000"),
        ("SELECT no AS xmin FROM visits WHERE xmin = 1", "42703"),
    ],
)
def test_other_forms_are_refused(both, statement, sqlstate):
    assert result(both[0], statement)[0] == sqlstate


@pytest.mark.parametrize(
    ("key", "arguments"),
    [
        ("date_trunc('day', at AT TIME ZONE $1)", ["Europe/Berlin", "Asia/Tokyo", None]),
        ("at + $1::varchar::interval > '2026-03-02 05:00Z'", ["1 hour", "2 hours"]),
        ("tags && $1", ["{a}", "{b,c}"]),
        ("doc = $1::text::jsonb", ["1", "2"]),
        ("no % $1", ["2", "3"]),
        ("page || $1", ["x"]),
        ("CASE WHEN $1 <> '' THEN at AT TIME ZONE $1 END::date", ["", "Asia/Tokyo"]),
    ],
)
def test_equal_keys_with_a_parameter_are_recognized(both, key, arguments):
    queries = (
        f"SELECT {key} AS k, count(*) FROM visits GROUP BY {key} HAVING ({key}) IS NOT NULL ORDER BY {key}",
        f"SELECT CASE WHEN count(*) > 1 THEN {key} END AS k FROM visits GROUP BY ROLLUP ({key}) ORDER BY 1",
        f"SELECT DISTINCT {key} AS k FROM visits ORDER BY {key}",
        f"SELECT DISTINCT ON ({key}) no FROM visits ORDER BY {key}, no",
    )
    cases = [(query, [each]) for query in queries for each in arguments]
    found = [x for case in cases for x in differences(case, *(result(each, *case) for each in both))]
    assert not found, "\n".join(found)


def test_a_shared_parameter_is_skipped_only_with_all_its_uses(both):
    guarded = "CASE WHEN $1 THEN at AT TIME ZONE $2 END"
    for outputs in (
        f"{guarded}, at AT TIME ZONE $2",
        f"at AT TIME ZONE $2, {guarded}",
        f"{guarded}, {guarded}",
    ):
        for values in (["false", "Asia/Tokyo"], ["true", "Asia/Tokyo"], ["false", "Nowhere"]):
            query = f"SELECT {outputs} FROM visits WHERE no = 1"
            assert not differences(query, *(result(each, query, values) for each in both))


def test_an_alias_has_one_value_for_each_row(both):
    server, _ = both
    server.execute("CREATE SEQUENCE tickets")
    for query in (
        "SELECT random() AS r, r AS s, r < 0.5 AS is_kept FROM visits WHERE r < 0.5",
        "SELECT nextval('tickets') AS r, r AS s, r % 2 = 0 AS is_kept FROM visits WHERE r % 2 = 0",
        "SELECT floor(random() * 9) AS r, r AS s, r > 2 AS is_kept FROM visits GROUP BY r HAVING r > 2",
        "SELECT floor(random() * 9) AS r, min(r) AS s, r > 2 AS is_kept FROM visits GROUP BY ALL HAVING r > 2",
        "SELECT (SELECT random() + no - no) AS r, r AS s, true AS is_kept FROM visits",
    ):
        for _, rows in (result(server, query), *through_view(both[:1] * 2, query)):
            assert rows, query
            assert all(r == s and is_kept == b"t" for r, s, is_kept in rows), query


def generated(rng):
    """Return a query that combines the added clauses and WITH TIES, and its standard form."""
    key = rng.choice(
        ["site", "page", f"no % {rng.randint(2, 5)}", "cents > 0.5", "upper(page)", "tags", "at::date"]
    )
    is_grouped = rng.random() < 0.5
    value = rng.choice(
        ["count(*)", "sum(cents)", "max(no) - 10"] if is_grouped else ["no", "cents", "site * 2"]
    )
    source = rng.choice(
        ["visits", "visits LEFT JOIN sites USING (site)", "(SELECT * FROM visits WHERE no > 2) later"]
    )
    rank = f"{rng.choice(['rank', 'dense_rank'])}() OVER (ORDER BY {{v}} {rng.choice(['ASC', 'DESC'])})"
    body = f"SELECT {key} AS k, {value} AS v, {{v}} + 1 AS w, {rank} AS r FROM {source}"
    body += rng.choice(["", " WHERE {k} IS NOT NULL"])
    if is_grouped:
        body += " GROUP BY {group}" + rng.choice(["", f" HAVING {{v}} > {rng.randint(0, 4)}"])
    added = body.format(k="k", v="v", group=rng.choice(["ALL", "k"]))
    standard = f"SELECT * FROM ({body.format(k=f'({key})', v=f'({value})', group=1)}) s"
    if rng.random() < 0.6:
        most = rng.randint(1, 9)
        added += f" QUALIFY {rng.choice(['r', rank.format(v='v')])} <= {most}"
        standard += f" WHERE r <= {most}"
    order = rng.choice(["k", "v DESC", "-w, k", "r NULLS FIRST"])
    tail = rng.choice(["", f" ORDER BY {order} FETCH FIRST {rng.randint(0, 4)} ROWS WITH TIES"])
    return added + tail, standard + tail


def test_generated_queries_agree_on_three_partitions(both):
    with crescando.open(storages=3, replication=1) as store:
        for each in SETUP:
            store.sql(each)
        for seed in range(scaled(40, 400)):
            query, standard = generated(Random(seed))
            with both[1].transaction(force_rollback=True), store.begin() as transaction:
                if seed % 4 == 0:
                    for run in (psycopg.RawCursor(both[1]).execute, transaction.sql):
                        run("DELETE FROM visits WHERE no = 7")
                expected = canonical_rows(both[1].execute(standard))
                assert canonical_rows(transaction.sql(query).rows()) == expected, query
                transaction.rollback()


@pytest.mark.parametrize("n_rows", [0, 2, CHECKED_ROWS + 1])
def test_an_answer_can_have_no_columns(n_rows):
    query = "SELECT FROM generate_series(1, ?)"
    with crescando.open() as store:
        answer = store.sql(query, [n_rows])
        assert store.describe(query).columns == answer.names == ()
    assert answer.rows() == list(answer) == [()] * n_rows
    assert f"[{n_rows} rows" in repr(answer)
    with pytest.raises(FileError, match="without columns"):
        write_answer(answer, BytesIO(), "csv")
