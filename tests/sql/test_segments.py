"""A sample of the differential test on differing segments, proof that it works, and regression tests."""

import datetime as dt
from collections import Counter
from contextlib import closing

import numpy as np
import pytest

import crescando
from crescando.engine.scan import executors
from crescando.engine.scan.programs import totals
from tests.compute.compiled import using
from tests.scale import scaled

pytest.importorskip("duckdb")

from tests.scale import full_only, quick_cases
from tests.sql import segments


@quick_cases("1")
@pytest.mark.parametrize("seed", range(scaled(2, 20)))
def test_queries_agree_with_duckdb(seed):
    counts = Counter()
    with using("numba" if seed % 2 else "numpy"), closing(segments.Tables(seed)) as tables:
        assert list(segments.differences(tables, scaled(8, 40), counts)) == []
    assert counts.total() >= 8


@full_only
def test_a_filler_that_loses_only_against_narrow_values_is_found(monkeypatch):
    def first_difference(seed):
        with closing(segments.Tables(seed)) as tables:
            return next(segments.differences(tables, 10, Counter(), "aggregate"), None)

    monkeypatch.setattr(totals, "KEY_MAX", np.iinfo(np.int32).max)
    monkeypatch.setattr(executors, "PROGRAM_ROWS_MIN", 0)

    with using("numba"):
        assert " instead of " in next(filter(None, map(first_difference, range(4))), "")


def test_extremes_ignore_a_segment_from_before_the_column_was_added():
    with crescando.open(timeout_s=120) as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n INT)")
        store.table("t").insert({"id": np.arange(1 << 16), "n": np.arange(1 << 16) % 10}).result()
        store.sql("ALTER TABLE t ADD COLUMN moment DATETIME")
        store.sql("ALTER TABLE t ADD COLUMN debt BIGINT")
        store.sql("INSERT INTO t VALUES (-1, 1, '2024-03-01', -5000000000)")

        found = store.sql("SELECT min(moment), max(debt) FROM t WHERE n > 0")
        assert found.rows() == [(dt.datetime(2024, 3, 1), -5_000_000_000)]


@pytest.mark.parametrize(
    ("outer", "inner", "value"),
    [
        ("INT", "DECIMAL(3,1)", "41.5"),
        ("DECIMAL(4,1)", "DECIMAL(4,2)", "41.25"),
        ("DECIMAL(4,1)", "BIGINT", 2**62),
    ],
)
def test_null_is_not_outside_a_subquery_whose_values_its_type_cannot_hold(outer, inner, value):
    with crescando.open(timeout_s=120) as store:
        store.sql(f"CREATE TABLE t (id INT PRIMARY KEY, x {outer})")
        store.sql(f"CREATE TABLE d (y {inner} PRIMARY KEY)")
        store.sql("INSERT INTO t VALUES (1, 41), (2, NULL)")
        query = "SELECT id FROM t WHERE x NOT IN (SELECT y FROM d) ORDER BY id"
        assert store.sql(query).rows() == [(1,), (2,)]

        store.sql(f"INSERT INTO d VALUES ({value})")
        assert store.sql(query).rows() == [(1,)]
        assert store.sql("DELETE FROM t WHERE x NOT IN (SELECT y FROM d) RETURNING id").rows() == [(1,)]
