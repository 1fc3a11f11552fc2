"""The option ``query`` has PostgreSQL's meaning, and types that Spark can use."""

from datetime import datetime
from decimal import Decimal

import pytest

from crescando.errors import SpecError, StatementError
from crescando.spark.options import read_options
from crescando.spark.query_source import QuerySource
from crescando.spark.selection import Selection
from crescando.spark.snapshots import fetch_schema, take_snapshot
from crescando.spark.types import spark_schema
from tests.spark.tables import fresh


@pytest.fixture(scope="module")
def table(store):
    name = fresh("queried")
    store.sql(
        f'CREATE TABLE {name} (id bigint PRIMARY KEY, k int, price numeric(7,2), free numeric, "Note" text)'
    )
    store.sql(
        f"INSERT INTO {name} VALUES (1, 2, 1.5, 1.125, 'a'), (2, NULL, NULL, 2, NULL), (4, 1, 2.25, 3, 'b')"
    )
    return name


def read(at, where=None, **options):
    """Return Spark's type of each column, the rows, and whether the read allows pushdown."""
    options = read_options({**at, **options})
    snapshot = take_snapshot(options)
    try:
        assert snapshot.schema.columns == fetch_schema(options).columns
        source = QuerySource(snapshot, where)
        answer, _ = source.rows(Selection(columns=snapshot.schema.column_names))
        assert [each.type for each in answer._columns] == [each.type for each in snapshot.schema.columns]
        types = {each.name: each.dataType.simpleString() for each in spark_schema(snapshot.schema)}
        return types, answer.rows(), source.accepts_pushdown
    finally:
        snapshot.release()


@pytest.mark.parametrize(
    ("value", "kind", "expected"),
    [
        ("avg(k)", "double", 1.5),
        ("round(avg(price), 2)", "double", 1.88),
        ("sum(price) / 3", "double", 1.25),
        ("sum(id)", "bigint", 7),
        ("sum(id)::numeric(38)", "decimal(38,0)", 7),
        ("avg(price)::numeric(6,3)", "decimal(6,3)", Decimal("1.875")),
        ("coalesce(sum(price), 0)", "decimal(38,2)", Decimal("3.75")),
        ("sum(CASE WHEN k = 1 THEN price * 1.19 ELSE 0 END)", "decimal(38,4)", Decimal("2.6775")),
        ("sum(CASE WHEN k = 1 THEN -price ELSE 0.001 END) * count(*)", "decimal(38,3)", Decimal("-6.744")),
        ("max((SELECT min(x) FROM (SELECT price UNION SELECT 9) u (x)))", "decimal(38,2)", 9),
        ("sum(coalesce(price, free))", "string", Decimal("5.75")),
        ("coalesce(avg(price)::numeric, 0)", "string", Decimal("1.875")),
        ("max(price::float8)::int + max(2.5::int)", "int", 5),
        ("min(concat(note, `Note`, k))", "string", ""),
        ("max('2024-01-01 10:00+02'::timestamp)", "timestamp_ntz", datetime(2024, 1, 1, 10)),
    ],
)
def test_types_and_values(at, table, value, kind, expected):
    types, rows, _ = read(at, query=f"SELECT {value} AS V FROM {table}")
    assert (types, rows) == ({"v": kind}, [(expected,)])


def test_a_recursive_product_keeps_its_digits(at, table):
    query = f"""
        WITH RECURSIVE grown (n, x) AS (
            SELECT 0, max(price)::numeric FROM {table} UNION ALL SELECT n + 1, x * 1.1 FROM grown WHERE n < 3)
        SELECT max(x) FROM grown"""
    assert read(at, query=query)[:2] == ({"max": "string"}, [(Decimal("2.99475"),)])


def test_a_view_has_the_means_and_sums_of_its_query(store, at, table):
    query = f"SELECT k, avg(id), sum(id), count(*) FROM {table} GROUP BY k ORDER BY 2 DESC"
    store.sql(f"CREATE VIEW {table}_means AS {query}")
    types = {"k": "int", "avg": "double", "sum": "bigint", "count": "bigint"}
    expected = types, [(1, 4.0, 4, 1), (None, 2.0, 2, 1)], True
    assert read(at, "avg > 1.5", table=f"{table}_means") == expected
    assert read(at, "avg > 1.5", query=query) == expected


@pytest.mark.parametrize(
    ("query", "expected", "is_pushed"),
    [
        ("SELECT k FROM {} ORDER BY k", [1, 2, None], True),
        ("SELECT k + 1 FROM {} ORDER BY 1 DESC", [None, 3, 2], True),
        ("SELECT k, id FROM (SELECT id, k FROM {} ORDER BY id DESC) s", [1, None, 2], True),
        ("SELECT n::text FROM (SELECT id * 3 AS n FROM {} ORDER BY 1) s", ["3", "6", "12"], False),
    ],
)
def test_a_query_keeps_its_order(at, table, query, expected, is_pushed):
    _, rows, accepts_pushdown = read(at, query=query.format(table))
    assert ([row[0] for row in rows], accepts_pushdown) == (expected, is_pushed)


def test_a_query_can_read_a_table_named_query(store, at):
    store.sql("CREATE TABLE query AS SELECT 7 AS n")
    assert read(at, query="SELECT n + 1 FROM query")[1] == [(8,)]
    store.sql("DROP TABLE query")


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("DELETE FROM {}", "must be one SELECT"),
        ("WITH gone AS (DELETE FROM {} RETURNING id) SELECT * FROM gone", "data-modifying"),
        ("SELECT id FROM {} WHERE id = ?", "without parameters"),
        ("SELECT id FROM {} FOR UPDATE", "row locks"),
        ("SELECT count(*), count(k) FROM {}", "two columns named 'count'"),
        ("SELECT idd FROM {}", "(?s)LINE 1: SELECT idd.*Did you mean 'id'"),
        ("SELECT 1", "reads no table"),
    ],
)
def test_a_bad_query_is_refused(store, at, table, query, problem):
    with pytest.raises((StatementError, SpecError), match=problem):
        take_snapshot(read_options({**at, "query": query.format(table)}))
    assert store.table(table).count() == 3
