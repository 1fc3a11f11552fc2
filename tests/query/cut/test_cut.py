"""Fragments reduce the rows in storage, read one state, and leave the result unchanged."""

import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from unittest.mock import patch

import pytest

from crescando.errors import CrescandoError
from crescando.query.cut import schedule
from crescando.query.cut.fragments import Fragment
from crescando.query.cut.reading import Reading
from crescando.query.cut.remainder import Remainder
from crescando.query.execute.analytic.compiler import QueryCompiler
from crescando.query.runner.queue import READERS
from tests.composition.direct_scans import through_the_log
from tests.query.cut.interleaving import before_each_read, reading_in_turn
from tests.scale import quick_cover, scaled
from tests.sql.paths import in_duckdb, with_cut

TOP = "(SELECT shop AS best FROM sales WHERE shop >= 0 GROUP BY 1 ORDER BY sum(price) DESC LIMIT 2) t"
RANKED = "(SELECT id, shop, rank() OVER (PARTITION BY shop ORDER BY id) AS r FROM sales) q"

# Each query has the most rows that it may fetch, of 200 sales.
REDUCED = {
    "operands of a union": ("SELECT 'all', count(*) FROM sales UNION SELECT NULL, count(*) FROM refunds", 2),
    "scalar subqueries": ("SELECT (SELECT max(price) FROM sales), (SELECT count(*) FROM refunds)", 2),
    "a WITH query": (
        "WITH g AS (SELECT shop, count(*) n FROM sales GROUP BY 1) SELECT * FROM g FULL JOIN g h USING (n)",
        6,
    ),
    "groups below a window": (
        "SELECT shop / 2, avg(price) - lag(avg(price)) OVER (ORDER BY shop / 2), sum(weight) FROM sales "
        "GROUP BY 1 HAVING count(*) > 1",
        4,
    ),
    "groups below DISTINCT ON": (
        "SELECT DISTINCT ON (region) region, kind FROM sales JOIN shops s ON s.id = shop GROUP BY 1, 2 "
        "ORDER BY 1, sum(price)",
        12,
    ),
    "grouping sets": (
        "SELECT upper(kind), grouping(kind), shop, avg(price), count(price), min(weight), "
        "count(DISTINCT shop) FROM sales GROUP BY CUBE (kind, shop)",
        24,
    ),
    "grouping sets of no rows": (
        "SELECT count(*), avg(id) FROM sales WHERE id < 0 GROUP BY ROLLUP (kind)",
        0,
    ),
    "distinct values": ("SELECT string_agg(DISTINCT kind, '' ORDER BY kind), sum(price) FROM sales", 4),
    "groups below a union": (
        "SELECT kind, avg(price) FROM (SELECT kind, price FROM sales "
        "UNION ALL SELECT kind, price FROM refunds) u WHERE kind > 'a' GROUP BY 1",
        4,
    ),
    "a join below a union": (
        "SELECT region, count(*) FROM shops, (SELECT shop FROM sales UNION ALL SELECT shop FROM refunds) u "
        "WHERE shop = id GROUP BY 1",
        6,
    ),
    "the key of a scalar subquery": (
        "SELECT kind, count(*) FROM sales WHERE shop = (SELECT id FROM shops WHERE region = 'south') "
        "GROUP BY 1",
        5,
    ),
    "groups below a join": (
        "SELECT sum(n), avg(n), count(n) FILTER (WHERE n > 1), sum(price) FROM sales "
        "LEFT JOIN generate_series(1, 3) n ON shop < n",
        6,
    ),
    "no group below a join": (
        "SELECT n, count(*) FROM sales, generate_series(1, 3) n WHERE id < 0 GROUP BY n",
        0,
    ),
    "keys of a top N": (f"SELECT kind, count(*) FROM sales JOIN {TOP} ON shop = best GROUP BY 1", 10),
    "keys of a top N with NULL": (
        "SELECT shop, count(*) FROM sales JOIN (SELECT shop AS best FROM sales GROUP BY 1 ORDER BY 1 DESC "
        "LIMIT 2) t ON shop IS NOT DISTINCT FROM best GROUP BY 1",
        4,
    ),
    "a page below its subqueries": (
        "SELECT upper(kind) AS k, (SELECT price FROM refunds r WHERE s.kind = r.kind AND price < s.price "
        "ORDER BY 1 DESC LIMIT 1), (SELECT count(*) FROM sales WHERE id = s.shop) FROM sales s "
        "WHERE weight > 0.2 ORDER BY k, id DESC LIMIT 9 OFFSET 3",
        45,
    ),
    "a merged subquery": (f"SELECT sum(p) FROM (SELECT price p FROM sales JOIN {TOP} ON shop = best) q", 4),
    "joined rows": (
        "SELECT mode() WITHIN GROUP (ORDER BY price) FROM sales JOIN shops s ON s.id = shop "
        "WHERE region = 'south'",
        40,
    ),
    "the first row of each key": ("SELECT DISTINCT ON (kind) id FROM sales ORDER BY kind, weight DESC", 12),
    "a filtered rank": (
        "WITH r AS (SELECT id, rank() OVER (PARTITION BY kind ORDER BY weight) n FROM sales) "
        "SELECT * FROM r WHERE n <= 2",
        24,
    ),
    "a pushed filter": (f"SELECT * FROM {RANKED} WHERE shop = 1 AND id > 100", 40),
    "EXISTS": ("SELECT EXISTS (SELECT * FROM sales JOIN refunds USING (shop))", 1),
    "IN": ("SELECT n IN (SELECT shop FROM sales) FROM generate_series(3, 6) n", 6),
    "the start of a recursion": (
        "WITH RECURSIVE r (n) AS (SELECT max(shop) FROM sales UNION ALL SELECT n - 1 FROM r WHERE n > 0) "
        "SELECT count(*) FROM r",
        1,
    ),
}


@pytest.fixture(autouse=True)
def keys_restrict_small_reads(monkeypatch):
    monkeypatch.setattr(schedule, "SMALL_ROWS", 0)


def fetched_rows(store, query):
    lines = [line for (line,) in store.sql(f"EXPLAIN ANALYZE {query}")]
    assert [line.partition(":")[0] for line in lines[-2:]] == ["Remainder", "Total"]
    reads = [line for line in lines if re.match(r"  t\d+: (?!Compute)", line)]
    return sum(int(re.search(r"(\d+) rows? in", line)[1]) for line in reads)


def fetched_columns(store, query):
    with patch.object(Fragment, "conformed", autospec=True, side_effect=Fragment.conformed) as conformed:
        with_cut(store, query)
    return {name for call in conformed.call_args_list for name in call.args[1].names}


def assert_same(found, expected):
    assert (found.names, found.types) == (expected.names, expected.types)
    assert Counter(map(repr, found)) == Counter(map(repr, expected))


@quick_cover
@pytest.mark.parametrize("name", REDUCED)
def test_storage_reduces_the_rows(store, name):
    query, rows_max = REDUCED[name]

    assert_same(with_cut(store, query), in_duckdb(store, query))
    assert fetched_rows(store, query) <= rows_max


def test_an_unused_column_is_not_fetched(store):
    query = f"SELECT count(*) FROM (SELECT * FROM sales) a FULL JOIN {TOP} ON best = shop"

    assert fetched_columns(store, query) == {"best", "shop"}


def test_sums_of_floats_are_not_rounded_twice(store):
    query = "SELECT shop, sum(weight) FROM sales WHERE id > 0 GROUP BY ROLLUP (shop)"

    assert_same(with_cut(store, query), in_duckdb(store, query))
    assert fetched_rows(store, query) == 199


def test_a_filter_reaches_only_its_own_use_of_a_view(store):
    store.sql(f"CREATE VIEW firsts AS SELECT DISTINCT * FROM {RANKED} WHERE r < 3")
    query = "SELECT * FROM firsts WHERE shop = 1 UNION ALL SELECT * FROM firsts WHERE shop = 2"

    assert Counter(with_cut(store, query).column("shop")) == {1: 2, 2: 2}


def test_an_error_in_a_row_that_the_remainder_skips_is_not_reported(store):
    query = "SELECT CASE WHEN rank() OVER (ORDER BY id) > 1 THEN 9 / id END FROM shops ORDER BY id"

    assert [n for (n,) in store.sql(query)] == [None, 9, 4, 3, 1]


def test_the_program_is_kept_until_a_constant_of_the_remainder_changes(store, monkeypatch):
    monkeypatch.setattr(Remainder, "interpreted", lambda *_, **__: None)  # The interpreter needs no program.
    query = "SELECT sum(count(*)) OVER () FROM sales WHERE id < {} GROUP BY id % 2 LIMIT {}"
    for bound in range(10, 13):
        with_cut(store, query.format(bound, 1))
    with patch.object(QueryCompiler, "program", side_effect=AssertionError):
        assert with_cut(store, query.format(20, 1)).rows() == [(20,)]
    assert with_cut(store, query.format(30, 2)).rows() == [(30,), (30,)]


def test_clocks_and_draws_are_new_in_each_execution(store):
    query = "SELECT now(), random(), (SELECT max(now()) FROM sales)"
    (first,), (second,) = with_cut(store, query), with_cut(store, query)

    assert first[0] == first[2] < second[0] == second[2]
    assert first[1] != second[1]


def test_another_sessions_ddl_is_seen(store):
    store.sql("CREATE VIEW target AS SELECT 1 AS n")
    query = "SELECT n, (SELECT count(*) FROM shops) FROM target"
    assert with_cut(store, query).rows() == [(1, 5)]
    with store.session("ddl") as other:
        other.sql("CREATE OR REPLACE VIEW target AS SELECT 2 AS n")
    assert store.sql(query).rows() == [(2, 5)]


@pytest.mark.parametrize("rest", ["", f"JOIN {TOP} ON best = n"])
def test_fragments_reveal_a_replaced_table(store, rest):
    query = f"SELECT sum(count(*)) OVER () FROM swapped {rest} GROUP BY n LIMIT 1"
    store.sql("CREATE TABLE swapped AS SELECT id AS n FROM shops")
    ((before,),) = with_cut(store, query)
    with store.session("swap") as other:
        other.sql("ALTER TABLE swapped RENAME TO retired")
        other.sql("CREATE TABLE swapped AS SELECT n FROM retired UNION ALL SELECT n FROM retired")
    assert store.sql(query).rows() == [(2 * before,)]
    store.sql("DROP TABLE swapped, retired")


def test_a_query_does_not_queue_behind_those_that_wait_for_fragments(store, monkeypatch):
    query = "SELECT sum(count(*)) OVER () FROM sales WHERE id < $1 GROUP BY id % 2 LIMIT 1"
    store.sql(query, [50])
    released, read = Event(), Reading.read

    def slow(reading):
        if reading._values[0] == 50:
            released.wait(60)
        read(reading)

    monkeypatch.setattr(Reading, "read", slow)
    waiting = [store.sql_nowait(query, [50]) for _ in range(2 * READERS)]
    try:
        assert store.sql_nowait(query, [5]).result().rows() == [(5,)]
        assert not any(each.done() for each in waiting)
    finally:
        released.set()
    assert all(each.result().rows() == [(50,)] for each in waiting)


BALANCES = [
    "SELECT (SELECT sum(price) FROM sales WHERE id = 1000) + (SELECT sum(price) FROM sales WHERE id > 1000)",
    "SELECT (SELECT sum(price) FROM sales WHERE id = 1000) "
    "+ (SELECT sum(price) FROM sales a JOIN shops s ON s.id = shop WHERE a.id > 1000)",
]
TRANSFER = "UPDATE sales SET price = price + 2001 - 2 * id WHERE id >= 1000"


@pytest.fixture
def writer(store):
    with store.subsession() as session:
        session.sql("INSERT INTO sales (id, shop, price) VALUES (1000, 0, 0), (1001, 1, 0)")
        yield session
        session.sql("DELETE FROM sales WHERE id >= 1000")


@quick_cover
@pytest.mark.parametrize("query", BALANCES)
def test_fragments_read_one_state(store, writer, query):
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(lambda: [writer.sql(TRANSFER) for _ in range(scaled(30, 1000))])
        while not writing.done():
            assert with_cut(store, query).rows() == [(0,)]
        writing.result()
    with through_the_log(), before_each_read(lambda: writer.sql(TRANSFER)):
        assert with_cut(store, query).rows() == [(0,)]
        with reading_in_turn():
            assert with_cut(store, query).rows() != [(0,)], "the planted bug went unnoticed"


@pytest.mark.parametrize("query", BALANCES)
@pytest.mark.parametrize(("level", "expected"), [("READ COMMITTED", 2), ("REPEATABLE READ READ ONLY", 0)])
def test_a_transaction_reads_its_own_state(store, writer, query, level, expected):
    with store.subsession() as reader:
        reader.sql(f"BEGIN ISOLATION LEVEL {level}")
        assert with_cut(reader, query).rows() == [(0,)]
        writer.sql("UPDATE sales SET price = 1 WHERE id >= 1000")
        assert with_cut(reader, query).rows() == [(expected,)]


@pytest.mark.parametrize("query", BALANCES)
def test_a_transaction_sees_its_writes_and_validates_its_reads(store, writer, query):
    with store.subsession() as session:
        session.sql("BEGIN ISOLATION LEVEL SERIALIZABLE")
        session.sql("UPDATE sales SET price = 5 WHERE id = 1000")
        assert session.sql(query).rows() == [(5,)]
        writer.sql("UPDATE sales SET price = 1 WHERE id = 1001")
        with pytest.raises(CrescandoError) as raised:
            session.sql("COMMIT")
    assert raised.value.sqlstate == "40001"


def test_explain_analyze_runs_only_queries(store):
    for query in ("SELECT id FROM shops", "SELECT id FROM shops JOIN sales USING (id)"):
        assert store.sql(f"EXPLAIN ANALYZE {query}").rows()[-1][0].startswith("Total: 5 rows in ")
    with pytest.raises(CrescandoError, match="not supported for writes"):
        store.sql("EXPLAIN ANALYZE DELETE FROM shops")


def test_a_sorted_set_operation_keeps_its_outer_columns_in_an_unused_with_query(store):
    query = """
        WITH unused AS (
            SELECT (VALUES (t.shop) EXCEPT SELECT id FROM shops WHERE id = t.id ORDER BY 1 LIMIT 1) AS other,
                (SELECT region FROM shops GROUP BY id LIMIT 1) AS region
            FROM sales t WHERE price > 3)
        SELECT count(*) FROM sales WHERE id BETWEEN 3 AND 9"""

    assert store.sql(query).rows() == [(7,)]
