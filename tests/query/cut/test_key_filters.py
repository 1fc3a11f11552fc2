"""A query reads only the rows and columns that it needs, and its rounds of reads see one state."""

from itertools import count
from unittest.mock import patch

import pytest

from crescando.errors import ConflictError
from crescando.query.cut import reading, schedule
from crescando.query.cut.restrictions import Restriction
from crescando.query.execute.analytic import extracts
from crescando.query.execute.interpreter import vectors
from tests.query.cut.interleaving import before_each_round
from tests.query.cut.test_cut import assert_same, fetched_columns, fetched_rows
from tests.scale import quick_cover
from tests.sql.paths import in_duckdb, in_storage, with_cut

TABLES = """
CREATE TABLE orders (id int PRIMARY KEY, buyer int, code uuid, day date, total numeric, note text);
INSERT INTO orders SELECT n, n % 50, md5(n::text)::uuid, DATE '2025-01-01' + n, n / 4.0, 'note ' || n
    FROM generate_series(0, 199) n;
CREATE TABLE lines (id int PRIMARY KEY, code uuid, day date, at timestamptz, total numeric, units int,
    note text);
INSERT INTO lines SELECT n, md5((n / 3)::text)::uuid, DATE '2025-01-01' + n / 3,
    TIMESTAMPTZ '2025-01-01Z' + n * interval '8 hours', n / 3 / 4.0, n % 7, 'line ' || n
    FROM generate_series(0, 599) n;
CREATE VIEW last_lines AS SELECT o.*, x.units FROM orders o
    LEFT JOIN LATERAL (SELECT * FROM lines WHERE code = o.code ORDER BY at DESC LIMIT 1) x ON true;
CREATE VIEW sizes AS SELECT code, max(at) AS at, rank() OVER (PARTITION BY code ORDER BY count(*)) AS place
    FROM (SELECT code, at FROM lines UNION ALL SELECT code, at FROM lines WHERE units = 0) u GROUP BY code
"""
NOTES = "(SELECT string_agg(note, '' ORDER BY id) FROM lines l WHERE {})"

# Each query has the most rows that it may fetch, of 200 orders and 600 lines.
REDUCED = {
    "a page of a view": ("SELECT id, units FROM last_lines ORDER BY day DESC LIMIT 5", 20),
    "a page with ties": (
        f"SELECT buyer, {NOTES.format('code = o.code')} FROM orders o ORDER BY buyer LIMIT 6",
        48,
    ),
    "an unused lateral join": ("SELECT count(note), rank() OVER () FROM last_lines", 1),
    **{
        f"keys of {name}": (
            f"SELECT {NOTES.format(f'l.{name} = o.{name}')} FROM orders o WHERE buyer = 7",
            16,
        )
        for name in ("code", "day", "total")
    },
    "keys of an expression": (
        f"SELECT {NOTES.format('l.id / 3 = o.id + 1')} FROM orders o WHERE buyer = 7",
        16,
    ),
    "no keys": (f"SELECT {NOTES.format('code = o.code')} FROM orders o WHERE buyer < 0", 0),
    "keys through windows, groups and unions": (
        "SELECT id, place FROM orders JOIN sizes USING (code) WHERE id < 4",
        12,
    ),
    "keys for the outer table": (
        "SELECT note FROM orders o WHERE EXISTS (SELECT FROM lines WHERE code = o.code AND id < 9 OFFSET 2)",
        12,
    ),
    "keys of a computed result": (
        "SELECT l.note FROM lines l JOIN (SELECT code, row_number() OVER (ORDER BY day DESC) AS n "
        "FROM orders) o ON o.code = l.code AND n < 3",
        20,
    ),
    "the elements of an array": (
        "SELECT (SELECT max(note || n) FROM lines WHERE code = ANY (codes)) "
        "FROM (SELECT array_agg(code) AS codes, count(*) AS n FROM orders WHERE buyer < 2 GROUP BY buyer) o",
        32,
    ),
    **{
        f"a bound with a default, for {name}": (
            "SELECT id, lag(units) OVER (ORDER BY id) FROM lines WHERE day >= coalesce("
            f"(SELECT day FROM orders WHERE id > {first} ORDER BY id LIMIT 1), DATE '2025-07-15')",
            30,
        )
        for name, first in {"a row": 190, "no row": 500}.items()
    },
    "a bound from several subqueries": (
        "SELECT id, lag(units) OVER (ORDER BY id) FROM lines "
        "WHERE id > 2 * (SELECT id FROM orders ORDER BY id DESC LIMIT 1) + (SELECT count(*) - 9 FROM orders)",
        12,
    ),
    "one row with several readers": (
        "WITH latest AS (SELECT * FROM orders ORDER BY id DESC LIMIT 1) "
        "SELECT id, (SELECT note FROM latest), (SELECT total FROM latest) FROM lines "
        "WHERE code = (SELECT code FROM latest)",
        4,
    ),
    "keys that are aggregates": (
        f"SELECT buyer, {NOTES.format('id = max(o.id)')} FROM orders o WHERE buyer < 3 GROUP BY buyer",
        6,
    ),
    "the next row": (
        f"SELECT {NOTES.format('id = (SELECT min(id) FROM lines WHERE id > o.id)')} "
        "FROM orders o WHERE buyer = 7",
        28,
    ),
    "a constant in a key": (
        "WITH unit AS (SELECT CASE WHEN 2 > 1 THEN 'month' END) "
        "SELECT date_trunc((SELECT * FROM unit), at) AS period, count(*) FROM lines GROUP BY period",
        7,
    ),
    "a calendar": (
        "SELECT d, count(id) FROM generate_series(TIMESTAMPTZ '2025-02-01Z', '2025-02-04Z', '1 day') d "
        "LEFT JOIN lines ON at >= d AND at < d + interval '1 day' GROUP BY d",
        12,
    ),
    "groups below a calendar": (
        "SELECT n, count(l.id), sum(l.total) FROM generate_series(0, 9) n "
        "LEFT JOIN (lines l JOIN orders USING (code)) ON units = n AND buyer > 3 GROUP BY n",
        7,
    ),
    "constants in a WITH query": (
        "WITH given AS (SELECT 3 AS wanted, DATE '2025-03-01' AS since) "
        "SELECT count(DISTINCT note) FROM lines, given WHERE units = wanted "
        "AND day > (SELECT since FROM given)",
        1,
    ),
    "an array that contains a key": (
        "SELECT note FROM lines JOIN (SELECT array_agg(code) AS codes FROM orders WHERE buyer = 2) o "
        "ON codes @> ARRAY[code]",
        16,
    ),
    **{
        test: (f"SELECT note FROM lines l WHERE {test.format('FROM orders o WHERE buyer = 2')}", 24)
        for test in (
            "code = ANY (ARRAY(SELECT code {}))",
            "code = ANY ((SELECT array_agg(code) {})::uuid[])",
            "(code IN (SELECT code {})) IS TRUE",
            "EXISTS (SELECT {} AND array_append(ARRAY[o.id], buyer) @> ARRAY[l.id])",
        )
    },
    "correlated groups": (
        "SELECT (SELECT sum(total) FROM lines WHERE units < o.id) FROM orders o WHERE id < 9",
        16,
    ),
    "the first row for each outer row": (
        "SELECT (SELECT note FROM lines WHERE units = o.id ORDER BY at DESC LIMIT 1) "
        "FROM orders o WHERE id < 3",
        60,
    ),
    "a page of a union": (
        "SELECT * FROM (SELECT day, note FROM orders UNION ALL SELECT day, note FROM lines) u "
        "ORDER BY 1, 2 LIMIT 4",
        8,
    ),
}


@pytest.fixture(scope="module")
def shop(store):
    for statement in TABLES.split(";"):
        store.sql(statement)
    return store


@pytest.fixture(autouse=True)
def keys_restrict_small_reads(monkeypatch):
    monkeypatch.setattr(schedule, "SMALL_ROWS", 0)


@quick_cover
@pytest.mark.parametrize("name", REDUCED)
def test_a_query_reads_what_it_needs(shop, name):
    query, rows_max = REDUCED[name]

    assert_same(with_cut(shop, query), in_duckdb(shop, query))
    assert fetched_rows(shop, query) <= rows_max


def test_storage_resolves_a_computed_name_of_a_time_zone(shop):
    query = "SELECT extract(hour FROM at AT TIME ZONE ('Asia/' || 'Tokyo')), count(*) FROM lines GROUP BY 1"

    assert_same(in_storage(shop, query), in_duckdb(shop, query))


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_keys_restrict_the_reads_of_a_transaction_that_has_written(shop, level):
    query = "SELECT v.id, v.units, o.note FROM last_lines v JOIN orders o ON o.id = v.buyer WHERE v.id = 7"
    with shop.subsession() as session:
        session.sql(f"BEGIN ISOLATION LEVEL {level}")
        session.sql("UPDATE lines SET units = 99 WHERE id = 23")
        session.sql("UPDATE orders SET buyer = 8 WHERE id = 7")

        assert with_cut(session, query).rows() == [(7, 99, "note 8")]
        assert fetched_rows(session, query) <= 5
        session.sql("ROLLBACK")


def test_keys_do_not_restrict_the_outer_rows_that_a_subquery_passes_on(shop):
    passed = "SELECT min(own) FROM LATERAL (SELECT o.id AS own) x WHERE own = l.units"
    query = f"SELECT ({passed}) FROM orders o, lines l WHERE l.id < 3"

    assert_same(with_cut(shop, query), in_duckdb(shop, query))


def test_a_view_is_read_without_its_other_columns(shop):
    assert "note" not in fetched_columns(shop, "SELECT sum(total * units) FROM last_lines")
    latest = "SELECT * FROM lines WHERE code = o.code AND at > o.day ORDER BY at DESC LIMIT 1"
    query = f"SELECT sum(x.units) FROM (SELECT * FROM orders) o LEFT JOIN LATERAL ({latest}) x ON true"
    assert "note" not in fetched_columns(shop, query)


def test_a_random_sample_is_drawn_from_the_joined_rows(shop):
    query = "SELECT l.id, random() AS r FROM lines l JOIN orders USING (code) WHERE buyer = 7 ORDER BY r"
    ids, draws = zip(*with_cut(shop, query).rows(), strict=True)

    assert sorted(ids) == [3 * order + line for order in (7, 57, 107, 157) for line in range(3)]
    assert list(draws) == sorted(set(draws))
    assert fetched_rows(shop, query) == 12


def test_strings_are_fetched_only_for_a_page(shop):
    query = "SELECT count(*) OVER (), id, note FROM lines ORDER BY units, at LIMIT 3"
    lines = shop.sql(f"EXPLAIN ANALYZE {query}").column("QUERY PLAN")

    assert_same(with_cut(shop, query), in_duckdb(shop, query))
    assert any(each.endswith("(3 keys)") for each in lines)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT a.id, b.place FROM orders a, sizes b, last_lines v WHERE v.id = a.buyer AND v.code = b.code",
        f"SELECT id, {NOTES.format('id < o.id')} FROM orders o WHERE buyer < 49",
        "SELECT id, buyer IN (SELECT max(units) FROM lines WHERE id < o.id GROUP BY id / 50) FROM orders o",
        *(
            f"SELECT a.id, x.id FROM lines a LEFT JOIN LATERAL (SELECT id FROM lines WHERE {condition} "
            f"ORDER BY {order}) x ON true WHERE a.units < 6"
            for condition, order in [
                ("day < a.day", "day DESC, id LIMIT 2 OFFSET 2"),
                ("day >= a.day AND units = a.units % 2", "day, id DESC LIMIT 1"),
            ]
        ),
    ],
    ids=["a product that a later join avoids", "a correlated value", "a correlated IN", "before", "after"],
)
@pytest.mark.real_thresholds
def test_the_interpreter_keeps_its_intermediate_results_small(shop, monkeypatch, query):
    monkeypatch.setattr(vectors, "ROWS_MAX", 4_000)
    lines = shop.sql(f"EXPLAIN ANALYZE {query}").column("QUERY PLAN")

    assert_same(with_cut(shop, query), in_duckdb(shop, query))
    assert any(each.startswith("Remainder") and each.endswith("the interpreter") for each in lines)


def test_a_plan_for_a_limit_of_one_does_not_serve_other_limits(shop):
    lines = "(SELECT 1 FROM lines WHERE code = o.code LIMIT {})"
    query = f"SELECT count(*) FROM orders o LEFT JOIN LATERAL {lines} x ON true"

    assert [shop.sql(query.format(n)).rows() for n in (1, 1, 2, 1, 3)] == [
        [(200 * n,)] for n in (1, 1, 2, 1, 3)
    ]


def test_small_reads_do_not_wait_for_keys(shop, monkeypatch):
    monkeypatch.setattr(schedule, "SMALL_ROWS", 600)
    query = f"SELECT id, {NOTES.format('code = o.code')} FROM orders o WHERE buyer = 7"

    assert fetched_rows(shop, query) == 604


def test_a_large_copy_has_a_warning_with_its_cause(shop, monkeypatch):
    monkeypatch.setattr(extracts, "WARNED_ROWS", 500)
    windowed = "SELECT lag(units) OVER (ORDER BY id) FROM lines WHERE id > {}"

    assert shop.sql(windowed.format(500)).warnings == ()
    for query, cause in {
        windowed.format(9): "lag",
        "SELECT * FROM lines FULL JOIN orders USING (id)": "full",
    }.items():
        (warning,) = shop.sql(query).warnings
        assert "rows of 'lines'" in warning
        assert cause in warning


NEWEST = f"SELECT {NOTES.format('code = o.code')} FROM orders o ORDER BY id DESC LIMIT 1"


@pytest.fixture
def ordering(shop):
    """A function that adds an order with one line, atomically."""
    numbers = count(1000)
    with shop.subsession() as writer:

        def order():
            n = next(numbers)
            writer.sql("BEGIN")
            writer.sql(f"INSERT INTO orders (id, code) VALUES ({n}, md5('{n}')::uuid)")
            writer.sql(f"INSERT INTO lines (id, code, note) VALUES ({n}, md5('{n}')::uuid, 'new')")
            writer.sql(f"DELETE FROM lines WHERE id = {n - 1}")
            writer.sql("COMMIT")

        order()
        yield order
        for table in ("orders", "lines"):
            writer.sql(f"DELETE FROM {table} WHERE id >= 1000")


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_snapshot_serves_and_records_several_joins(shop, ordering, level):
    first = "SELECT id FROM lines WHERE units = o.buyer ORDER BY id DESC LIMIT 1"
    query = f"SELECT ({first}), (SELECT count(*) FROM lines JOIN orders USING (code)) FROM orders o"
    query += " WHERE id = 3"
    with shop.subsession() as session:
        session.sql(f"BEGIN ISOLATION LEVEL {level}")
        with before_each_round(ordering):
            assert with_cut(session, query).rows() == [(598, 601)]
        assert fetched_rows(session, query) <= 10
        with pytest.raises(ConflictError):  # noqa: PT012
            session.sql("UPDATE orders SET note = note || '' WHERE id = 0")
            session.sql("COMMIT")


def test_rounds_of_reads_see_one_state(shop, ordering):
    with before_each_round(ordering):
        assert with_cut(shop, NEWEST).rows() == [("new",)]

        with patch.object(Restriction, "covers", return_value=True):
            assert with_cut(shop, NEWEST).rows() == [(None,)], "the planted bug went unnoticed"
        with patch.object(reading, "_are_unchanged", return_value=True):
            assert with_cut(shop, NEWEST).rows() == [(None,)], "the planted bug went unnoticed"
