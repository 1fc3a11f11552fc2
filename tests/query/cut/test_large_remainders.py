"""Remainders that need no DuckDB, whatever the size of their tables."""

import pytest

import crescando
from crescando.query.cut import remainder
from crescando.query.execute.analytic import database
from crescando.query.execute.interpreter import vectors
from tests.sql.paths import in_duckdb, with_cut


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE t (id bigint PRIMARY KEY, n integer, s text)")
        rows = [{"id": n, "n": n % 7, "s": f"s{n}" if n % 5 else None} for n in range(300)]
        opened.table("t").insert(rows).result()
        yield opened


@pytest.mark.parametrize(
    ("query", "needs_duckdb"),
    [
        ("SELECT id, s FROM t UNION ALL SELECT -id, upper(s) FROM t WHERE n = 1", False),
        (
            "SELECT s, id, id FROM t UNION ALL SELECT s, id, id FROM t",
            False,
        ),
        ("SELECT id FROM t UNION ALL SELECT n FROM t", True),
        ("SELECT * FROM t QUALIFY row_number() OVER (PARTITION BY n ORDER BY id DESC) = 1", False),
    ],
)
def test_duckdb_starts_only_if_it_is_needed(store, monkeypatch, query, needs_duckdb):
    expected = sorted(in_duckdb(store, query).rows(), key=repr)
    monkeypatch.setattr(remainder, "_RESERVING_ROWS_MIN", 10)
    monkeypatch.setattr(vectors, "ROWS_MAX", 100)
    monkeypatch.setattr(database, "_instances", instances := {})
    assert sorted(with_cut(store, query).rows(), key=repr) == expected
    assert bool(instances) == needs_duckdb
