"""Totals from zones and shared sums give the answers of a cycle."""

from unittest.mock import patch

import pytest

import crescando
from crescando.engine.scan.programs import zone_totals
from crescando.engine.scan.programs.scans import ProgramScan
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import in_cycles, spy
from tests.sql.paths import in_duckdb

pytestmark = pytest.mark.differential

EXTREMES = ", ".join(f"min({x}), max({x})" for x in ("id", "n", "total", "rate", "narrow", "seen", "absent"))


@pytest.fixture
def store():
    with using("numba"), crescando.open(timeout_s=120) as opened:
        opened.sql(
            "CREATE TABLE t (id int PRIMARY KEY, k bigint, n int, total numeric(9, 2), rate float8, "
            "narrow real, seen timestamp, absent int, name text)"
        )
        opened.sql(
            "INSERT INTO t SELECT x, nullif(x * 7919::bigint % 9001, 5), nullif(x * 31 % 5003, 7) - 90, "
            "x % 7001 / 100.0 - 9, (x % 911) / 8.0::float8 - 50, x % 77 - 3.5, "
            "timestamp '2024-01-01' + x * interval '1 minute', NULL, 'n' || x % 6000 "
            "FROM generate_series(1, 40000) x"
        )
        yield opened


def compared(store, sql):
    """Compare the second execution, which skips the log, with a cycle; return its scans."""
    with in_cycles():
        expected = (in_duckdb(store, sql) if " JOIN " in sql else store.sql(sql)).rows()
    store.sql(sql)
    with spy(ProgramScan, "__init__") as scans:
        assert repr(store.sql(sql).rows()) == repr(expected), sql
    return [each.args[0] for each in scans.call_args_list]


def check_totals_under_writes(store):
    for write in (
        "SELECT 1",
        "UPDATE t SET n = -5000, rate = 'NaN' WHERE id = 20000",
        "UPDATE t SET n = NULL, rate = 0 WHERE id = 20000",
        "DELETE FROM t WHERE id IN (1, 40000) OR n > 4909 OR narrow = -3.5",
        "DELETE FROM t WHERE id < 9000",
        "INSERT INTO t (id, total, absent) VALUES (-1, 9999, 4)",
        "DELETE FROM t",
    ):
        store.sql(write)
        assert compared(store, f"SELECT count(*), {EXTREMES} FROM t") == []


def test_totals_without_a_filter_need_no_scan(store):
    check_totals_under_writes(store)


def test_a_planted_bug_in_deleted_rows_is_found(store):
    with (
        patch.object(zone_totals.Layout, "liveness", lambda _, places: places * 0 + 1),
        pytest.raises(AssertionError),
    ):
        check_totals_under_writes(store)


def test_sums_that_differ_in_a_constant_share_a_word(store):
    sums = ", ".join(f"sum(n * {1 + x % 3} + {x}), avg({x} - total)" for x in range(20))
    (scan,) = compared(store, f"SELECT {sums} FROM t")

    assert len(scan.code.output.initial_group) <= 4


@pytest.mark.parametrize("bounds", ["0, 60, 30", "-5.5, 50, 3", "60, 0, 30", "0, 10, 7"])
def test_buckets_of_a_numeric(store, bounds):
    compared(store, f"SELECT width_bucket(total, {bounds}), count(*) FROM t GROUP BY 1 ORDER BY 1")
