"""Runs a query on a chosen execution path, and asserts that this path ran."""

from contextlib import contextmanager
from unittest.mock import Mock, patch

from crescando.query.cut import plan as cut
from crescando.query.cut.shared_join import SharedJoin
from crescando.query.execute.analytic.query import AnalyticQuery


@contextmanager
def duckdb_runs():
    """Yield a mock that counts the queries that reach DuckDB. Meanwhile, no placement makes a join do so."""
    run = Mock()
    with (
        _counting(AnalyticQuery, "run", run),
        _counting(cut, "_remainder", run),
        patch.object(SharedJoin, "prefers_cut", return_value=False),
    ):
        yield run


def _counting(owner, name, counter):
    function = getattr(owner, name)

    def counted(*args, **options):
        counter()
        return function(*args, **options)

    return patch.object(owner, name, counted)


def with_cut(session, sql, params=None):
    """Return the result of a query that must run as fragments and a remainder."""
    uncut, remainder = Mock(), Mock()
    with _counting(AnalyticQuery, "run", uncut), _counting(cut, "_remainder", remainder):
        answer = session.sql(sql, params)
    assert (remainder.called, uncut.called) == (True, False), f"not cut: {sql}"
    return answer


def in_duckdb(session, sql, params=None):
    """Return the result of a query that DuckDB computes from the rows of its tables."""
    with session.subsession(execution="duckdb") as forced, _counting(AnalyticQuery, "run", run := Mock()):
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
