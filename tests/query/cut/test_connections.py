"""A remainder reuses its connection to DuckDB, but nothing of an earlier execution."""

from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest

from crescando.errors import DeadlineError, ReadFailedError
from crescando.query.execute.analytic import connections, database
from tests.scale import quick_cases
from tests.sql.paths import in_duckdb, with_cut

RANKED = """SELECT kind, sum(price), 60 / (rank() OVER (ORDER BY kind) + $2)
FROM sales WHERE id < $1 GROUP BY 1 ORDER BY 1"""


@pytest.fixture(autouse=True)
def without_the_interpreter(monkeypatch):
    monkeypatch.setattr("crescando.query.execute.interpreter.vectors.ROWS_MAX", -1)


@pytest.fixture
def opened(monkeypatch):
    """Count the connections of a new instance."""
    monkeypatch.setattr(database, "_instances", {})
    with patch.object(connections, "Connection", wraps=connections.Connection) as counted:
        yield counted


@pytest.mark.real_thresholds
def test_rows_and_parameters_change_on_one_connection(store, opened):
    cases = [(50, 1), (0, 1), (120, 1), (120, 2), (50, 1)]
    found = [with_cut(store, RANKED, each).rows() for each in cases]
    assert opened.call_count == 1
    assert found == [in_duckdb(store, RANKED, each).rows() for each in cases]


@quick_cases(every=2)
def test_concurrent_executions_have_their_own_rows(store):
    cases = [(7 * n, n % 3) for n in range(24)]
    with ThreadPoolExecutor(4) as pool:
        found = list(pool.map(lambda each: store.sql(RANKED, each).rows(), cases))
    assert found == [in_duckdb(store, RANKED, each).rows() for each in cases]


def test_a_failure_or_timeout_does_not_affect_the_next_execution(store):
    query = """SELECT count(*) / $2 FROM (SELECT DISTINCT id FROM shops) s, generate_series(1, $1::int8) n
    WHERE (n + id) % 2 = 0"""
    assert with_cut(store, query, (2, 1)).rows() == [(5,)]
    with pytest.raises(ReadFailedError):
        store.sql(query, (2, 0))
    assert with_cut(store, query, (4, 1)).rows() == [(10,)]
    with pytest.raises(DeadlineError):
        store.sql(query, (10**15, 1), timeout_s=0.2)
    assert with_cut(store, query, (6, 1)).rows() == [(15,)]


def test_idle_connections_are_bounded_and_hold_no_rows(store, opened, monkeypatch):
    monkeypatch.setattr(connections, "IDLE_MAX", 2)
    for function in ("rank", "dense_rank", "row_number", "rank"):
        with_cut(store, RANKED.replace("rank", function), (50, 1))
    assert opened.call_count == 4
    instance = database.database()
    assert [slot.table for each in instance._connections._idle for slot in each._slots] == [None, None]
    assert instance.root.sql("SELECT sum(memory_usage_bytes) FROM duckdb_memory()").fetchall() == [(0,)]
