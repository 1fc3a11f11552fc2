"""A function plug-in receives only the rows that its guard selects."""

import numpy as np
import pytest

import crescando
from crescando.errors import ReadFailedError
from tests.client.test_scalar_functions import own_functions, positive
from tests.scale import full_only

GUARDED = [
    "sum(CASE WHEN x > 0 THEN pos(x) END)",
    "sum(CASE WHEN x <= 0 THEN 1 ELSE pos(x) + pos(x * 2) END)",
    "sum(CASE WHEN x <= 0 THEN 1 WHEN pos(x) > 9 THEN 2 ELSE 3 END)",
    "sum(CASE WHEN x > -9 THEN CASE WHEN x > 0 THEN pos(x) ELSE 2 END END)",
    "sum(CASE WHEN x > 1e9 THEN pos(x) ELSE 1 END)",
    "sum(CASE WHEN x > 0 THEN CAST(pos(x) AS decimal(30,2)) END)",
    "max(CASE WHEN x > 0 THEN CAST(whole(n) AS text) ELSE '' END)",
    "sum(CASE WHEN n > 0 THEN whole(n) ELSE 0 END)",
    "sum(CASE WHEN x > 0 THEN whole(n) ELSE 0 END)",
    "sum(pos(x)) FILTER (WHERE x > 0)",
    "count(DISTINCT pos(x)) FILTER (WHERE x > 0)",
    "sum(coalesce(fallback, pos(x)))",
    "count(*) FILTER (WHERE pos(x) > 9 AND x > 0)",
    "count(*) FILTER (WHERE x <= 0 OR pos(x) > 9)",
]
SOURCES = [
    "t WHERE id = 2",
    "t GROUP BY id % 3 ORDER BY id % 3",
    "t JOIN (SELECT id FROM t) u USING (id)",
    "(SELECT *, rank() OVER (ORDER BY id) r FROM t) u WHERE r > 1",
]
COMBINATIONS = [f"SELECT {output} FROM {source}" for output in GUARDED for source in SOURCES]
QUERIES = [
    *(f"SELECT {output} FROM t" for output in GUARDED),
    *(f"SELECT sum(pos(x)) FILTER (WHERE x > 0) FROM {source}" for source in SOURCES),
    "SELECT pos(x) > 9 AND x > 0 FROM t WHERE id = 2",
    "SELECT count(*) FROM t WHERE x <= 0 OR pos(x) > 9",
    "SELECT count(*) FROM t WHERE pos(x) > 9 AND x > 0",
    "SELECT count(*) FROM t WHERE n <= 0 OR whole(n) > 9",
    "SELECT count(*) FROM t WHERE x <= 0 OR whole(n) > 9",
    "SELECT count(*) FROM t WHERE whole(n) > 9 AND n > 0",
    "SELECT sum(pos(x)) FROM t WHERE x > 0",
    "SELECT id FROM t WHERE NOT (x > 0 AND pos(x) > 9) ORDER BY id",
    "SELECT coalesce(fallback, pos(x)) FROM t WHERE id = 2",
    "SELECT fallback > 0 OR (x > 0 AND pos(x) > 9) FROM t ORDER BY id",
]


@pytest.mark.parametrize("n_rows", [600, 40_000])
@pytest.mark.parametrize(
    "queries", [QUERIES, pytest.param(COMBINATIONS, marks=full_only)], ids=["plain", "combined"]
)
def test_guards_keep_rows_from_a_function(n_rows, queries):
    smallest = []

    def recording(x):
        smallest.append(x.min())
        return x

    with own_functions(), crescando.open() as store:
        crescando.create_function("pos", recording, ["float64"], "float64")
        crescando.create_function("whole", recording, ["int64"], "int64")
        store.sql("CREATE TABLE t (id bigint PRIMARY KEY, n bigint, x float8, fallback float8)")
        keys = np.arange(n_rows)
        n = np.where(keys % 2, 1, -1) * (keys % 500)
        store.table("t").insert({"id": keys, "n": n, "x": n / 1}).result()
        store.sql("UPDATE t SET fallback = 7 WHERE x <= 0")
        unguarded = []
        for sql in queries:
            smallest.clear()
            built_in = sql.replace("pos(", "(").replace("whole(", "(")
            assert store.sql(sql).rows() == store.sql(built_in).rows(), sql
            if min(smallest, default=1) <= 0:
                unguarded.append(sql)
        assert not unguarded, "\n".join(unguarded)


def test_a_scan_cycle_applies_the_condition_first():
    smallest = []
    with own_functions(), crescando.open() as store:
        crescando.create_function("pos", lambda x: smallest.append(x.min()) or x, ["float64"], "float64")
        store.sql("CREATE TABLE t (id bigint PRIMARY KEY, x float8)")
        x = np.random.default_rng(1).normal(size=336_000)
        store.table("t").insert({"id": np.arange(len(x)), "x": x}).result()
        for sql in (
            "SELECT sum(pos(x)) FROM t WHERE x > 0",
            "SELECT count(*) FROM t WHERE pos(x) > 1 AND x > 0",
            "SELECT count(*) FROM t WHERE x <= 0 OR pos(x) > 1",
        ):
            store.sql(sql)
            assert min(smallest) > 0, sql


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_a_failure_belongs_to_a_selected_row(engine):
    with own_functions(), crescando.open(engine=engine) as store:
        crescando.create_function("positive", positive, ["int64"], "int64")
        table = store.create_table("t", like={"k": [1]}, primary_key="k")
        table.insert({"k": np.arange(300)}).result()
        assert table.count("coalesce(nullif(k, 9), positive(k)) = k") == 300
        for condition in (
            "CASE WHEN k = 9 THEN positive(-k) END > 0",
            "coalesce(nullif(k, 9), positive(-k)) > 0",
            "k <> 9 OR positive(-k) > 0",
        ):
            with pytest.raises(ReadFailedError, match=r"-9 is not positive \(key \(9,\)\)"):
                table.count(condition)
        # The failure of the plug-in ends the scan, whichever error is reported.
        with pytest.raises(ReadFailedError, match=r"division by zero \(key \(0,\)\)"):
            table.count("1 / k + positive(9 - k) > 0")
        with pytest.raises(ReadFailedError, match=r"division by zero \(smallest key \(0,\)\)"):
            table.count("1 / k > 0")
