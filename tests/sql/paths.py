"""Runs a query on a chosen execution path, and asserts that this path ran."""

from contextlib import contextmanager
from unittest.mock import Mock, patch

from crescando.query.analytic import AnalyticQuery


@contextmanager
def duckdb_runs():
    """Yield a mock that counts the queries that reach DuckDB."""
    run = Mock(side_effect=AnalyticQuery.run)
    with patch.object(AnalyticQuery, "run", lambda *args, **options: run(*args, **options)):
        yield run


def in_duckdb(session, sql, params=None):
    """Return the result of a query that DuckDB computes from the rows of its tables."""
    with session.subsession(execution="duckdb") as forced, duckdb_runs() as run:
        answer = forced.sql(sql, params)
    assert run.called, f"DuckDB did not run {sql}"
    return answer


def in_storage(session, sql, params=None):
    """Return the result of a query that must not need DuckDB."""
    with duckdb_runs() as run:
        answer = session.sql(sql, params)
    assert not run.called, f"DuckDB ran {sql}"
    return answer


BOTH_PATHS = in_storage, in_duckdb
