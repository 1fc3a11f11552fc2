"""The types that data frames give to computed numerics."""

from decimal import Decimal

import numpy as np
import pytest

import crescando
from crescando.engine import paging

pd, pl, pa = map(pytest.importorskip, ("pandas", "polars", "pyarrow"))

MEANS = "SELECT g, avg(i) AS m, sum(b) AS s, max(price) AS p FROM t GROUP BY g"

FLOATS = [
    *(
        f"SELECT {name}({x}) FROM t"
        for name in ("avg", "stddev", "var_pop")
        for x in ("i", "b", "price", "v")
    ),
    "SELECT price / 3 FROM t",
    "SELECT i / 2.0 FROM t",
    "SELECT sum(b) / count(*) FROM t",
    "SELECT sqrt(price) FROM t",
    "SELECT price ^ 2 FROM t",
    "SELECT extract(second FROM timestamp '2020-01-01 10:00:01.5')",
    "SELECT round(avg(i), 2) FROM t",
    "SELECT round(price / 3, 1) FROM t",
    "SELECT -(avg(i) * 2 + 0.5) FROM t",
    "SELECT coalesce(avg(i), 0) FROM t",
    "SELECT CASE WHEN g = 1 THEN avg(i) END FROM t GROUP BY g",
    "SELECT price - avg(price) OVER (PARTITION BY g) FROM t",
    "SELECT (SELECT avg(i) FROM t)",
    "SELECT avg(i) FROM t WHERE false",
    "SELECT avg(i) FROM t WHERE false GROUP BY g",
    "SELECT avg(i) FROM t UNION SELECT 1 ORDER BY 1",
    "SELECT 1e30 / 3 UNION ALL SELECT 'NaN'::numeric / 1",
    f"SELECT m FROM ({MEANS}) AS q",
    f"SELECT x FROM ({MEANS}) AS q (g, x) ORDER BY 1 LIMIT 1",
    f"WITH q AS ({MEANS}) SELECT lag(m) OVER (ORDER BY g) FROM q",
    f"WITH q AS ({MEANS}) SELECT mode() WITHIN GROUP (ORDER BY m) FROM q",
    "SELECT m FROM means",
    "SELECT * FROM nested",
]
INTEGERS = [
    "SELECT sum(b) FROM t",
    "SELECT sum(-b) FILTER (WHERE g = 1) FROM t GROUP BY g",
    "SELECT coalesce(sum(b), 0) * 2 FROM t",
    "SELECT sum(count(*)) OVER () FROM t GROUP BY g",
    "SELECT extract(year FROM date '2020-01-01')",
    "SELECT sum(s) FROM means",
]
EXACT = [
    *(f"SELECT {name}({x}) FROM t" for name in ("", "sum", "min", "max") for x in ("price", "v")),
    "SELECT round(price * i, 1) FROM t",
    "SELECT avg(i)::numeric FROM t",
    "SELECT sum(b) + sum(price) FROM t",
    "SELECT sum(b) * 10000000000 * 10000000000 FROM t",
    "SELECT sum(x) FROM (VALUES (9223372036854775807), (1)) AS q (x)",
    "SELECT sum(price) OVER (ORDER BY price / 3) FROM t",
    "SELECT CASE price / 2 WHEN 1 THEN 0 ELSE price END FROM t",
    "SELECT (SELECT max(price) FROM t WHERE price > (SELECT avg(price) FROM t))",
    "SELECT arg_max(p, m) FROM means",
    "SELECT p FROM means",
    "SELECT m FROM copied",
]


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE t (i int PRIMARY KEY, g int, b bigint, price numeric(8, 2), v numeric)")
        opened.sql("INSERT INTO t VALUES (1, 1, 10, 0.1, 0.5), (2, 1, 21, 2, 1e-25), (4, 2, 5, 9.99, 7)")
        opened.sql(f"CREATE VIEW means AS {MEANS}")
        opened.sql("CREATE VIEW nested (twice) AS SELECT 2 * m FROM means")
        opened.sql(f"CREATE TABLE copied AS {MEANS}")
        yield opened


def check_frames(answer, dtype):
    """Compare each conversion of a result of one column with its rows."""
    exact = answer.column(name := answer.names[0])
    assert all(isinstance(each, Decimal | None) for each in exact)
    expected = [x if x is None else pytest.approx(dtype(x), rel=1e-15, abs=0, nan_ok=True) for x in exact]
    array, series = answer.to_numpy()[name], answer.to_pandas()[name]
    assert (array.dtype, array.tolist()) == (dtype, expected)
    assert str(series.dtype).lower() == dtype.__name__
    assert [None if each is pd.NA else each for each in series] == expected
    assert answer.to_arrow().schema.types == [pa.from_numpy_dtype(dtype)]
    assert answer.to_polars()[name].to_list() == expected


@pytest.mark.parametrize("query", FLOATS)
def test_an_inexact_numeric_becomes_a_float(store, query):
    check_frames(store.sql(query), np.float64)


@pytest.mark.parametrize("query", INTEGERS)
def test_a_whole_numeric_becomes_an_integer(store, query):
    check_frames(store.sql(query), np.int64)


@pytest.mark.parametrize("query", EXACT)
def test_other_numerics_stay_exact(store, query):
    answer = store.sql(query)
    values = answer.to_pandas().iloc[:, 0].tolist()
    assert values == answer.column(answer.names[0])
    assert {type(each) for each in values} == {Decimal}


def test_repeated_statements_and_other_literals_keep_the_types(store):
    for key in (1, 1, 1, 2, 4):
        check_frames(store.sql("SELECT price / 3 FROM t WHERE i = $1", [key]), np.float64)
        check_frames(store.sql(f"SELECT price / 3 FROM t WHERE i = {key}"), np.float64)
        check_frames(store.sql_nowait("SELECT price / 3 FROM t WHERE i = $1", [key]).result(), np.float64)


def test_parts_of_a_result_keep_the_types(store):
    answer = store.sql(MEANS)
    assert answer.slice(1).to_pandas().dtypes.tolist() == [np.int32, np.float64, np.int64, object]
    check_frames(answer.by_column()[1], np.float64)
    check_frames(store.sql("UPDATE t SET g = g RETURNING price / 3").returned, np.float64)


def test_streams_keep_the_types(store):
    n_rows = paging.PAGE_ROWS + 10
    query = f"SELECT x / 4.0 AS q FROM generate_series(1, {n_rows}) AS x ORDER BY x"
    expected = np.arange(1, n_rows + 1) / 4
    pages = [page.to_numpy()["q"] for page in store.stream(query)]
    assert [each.dtype for each in pages] == [np.float64] * 2
    assert np.array_equal(np.concatenate(pages), expected)
    assert np.array_equal(store.stream(query).read_all().to_pandas()["q"], expected)
    assert pl.DataFrame(store.stream(query))["q"].dtype == pl.Float64
    assert store.arrow_reader(MEANS).read_all().schema.types[1:3] == [pa.float64(), pa.decimal128(38, 0)]


def test_a_replaced_view_has_the_types_of_its_new_query(store):
    store.sql("CREATE VIEW changing AS SELECT avg(v) AS x FROM t")
    store.sql("CREATE OR REPLACE VIEW changing AS SELECT max(v) AS x, 1 AS y FROM t")
    assert store.sql("SELECT x FROM changing").to_numpy()["x"].dtype == object


def test_partitions_and_transactions_keep_the_types():
    with crescando.open(storages=3, replication=1) as store:
        store.sql("CREATE TABLE t (i int PRIMARY KEY)")
        store.sql("INSERT INTO t SELECT generate_series(1, 30)")
        check_frames(store.stream("SELECT i / 7.0 FROM t").read_all(), np.float64)
        store.sql("BEGIN")
        store.sql("DELETE FROM t WHERE i = 1")
        check_frames(store.sql("SELECT avg(i) FROM t"), np.float64)
        store.sql("ROLLBACK")
