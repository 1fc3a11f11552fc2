"""Names mean the same on every execution path, because one binder resolves them."""

from unittest.mock import patch

import pytest

import crescando
from crescando.errors import SpecError, StatementError
from crescando.query.bind.binder import QueryBinder
from tests.sql.paths import in_duckdb, in_storage

PATHS = {
    "(native, shared scan)": ("auto", "t"),
    "Shared join": ("auto", "t JOIN u ON t.id = u.k"),
    "DuckDB": ("duckdb", "t"),
}


@pytest.fixture(scope="module")
def store():
    with crescando.open() as store:
        store.sql('CREATE TABLE t (id INT PRIMARY KEY, n INT, d DATE, "Ab" INT, "aB" INT)')
        store.sql("INSERT INTO t VALUES (1, 20, '2020-02-03', 5, 6), (2, 10, '2021-04-05', 7, 8)")
        store.sql("CREATE TABLE u (k INT PRIMARY KEY)")
        store.sql("INSERT INTO u VALUES (1), (2)")
        yield store


def on_path(store, path, query, params=None):
    execution, source = PATHS[path]
    with store.subsession(execution=execution) as session:
        return session.sql(query.replace("@", source), params)


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT n + 1 AS m, m * 2 FROM @ ORDER BY id", [21, 11]),
        ("SELECT id AS n FROM @ ORDER BY n", [1, 2]),
        ("SELECT id AS n FROM @ ORDER BY n + 0", [2, 1]),
        ("SELECT id AS n FROM @ WHERE n = 10", [2]),
        ("SELECT sum(n) AS s, sum(t.n) AS s FROM @ GROUP BY id ORDER BY s", [10, 20]),
        ("SELECT id, 'year' AS unit FROM @ WHERE date_part(unit, d) = 2021", [2]),
        ("SELECT aB FROM @ WHERE ID = (SELECT 1)", [6]),
        ("SELECT x FROM (SELECT id, id FROM @) q (x) ORDER BY id DESC", [2, 1]),
    ],
)
def test_a_name_has_one_meaning(store, path, query, expected):
    assert [row[0] for row in on_path(store, path, query)] == expected
    assert path in on_path(store, path, f"EXPLAIN {query}").rows()[0][0]


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize(
    ("query", "sqlstate", "message"),
    [
        ("SELECT ab FROM @", "42702", 'can mean "Ab" or "aB"'),
        ("SELECT id AS x, n AS x FROM @ ORDER BY x", "42702", 'ORDER BY "x" is ambiguous'),
        ("WITH w AS (SELECT n FROM @) SELECT 1 FROM w a, w b ORDER BY n", "42702", '"n" is ambiguous'),
        ("SELECT id FROM @ GROUP BY 2", "42P10", "GROUP BY position 2"),
        ("SELECT min(id, n) FROM @", "42883", "Use least"),
        ("SELECT sum(*) FROM @", "42883", "Only count"),
        ("SELECT count() FROM @", "42883", r"Use count\(\*\)"),
    ],
)
def test_a_mistake_has_one_error(store, path, query, sqlstate, message):
    with pytest.raises(StatementError, match=message) as raised:
        on_path(store, path, query)

    assert raised.value.sqlstate == sqlstate


@pytest.mark.parametrize("clause", ["ORDER BY -1", "GROUP BY -1", "LIMIT id", "OFFSET count(*)"])
def test_a_scan_refuses_a_clause_without_meaning(store, clause):
    with pytest.raises(StatementError) as raised:
        store.sql(f"SELECT 1 FROM t {clause}")

    assert raised.value.sqlstate == "42P10"


@pytest.mark.parametrize("path", PATHS)
def test_a_repeated_statement_is_bound_once(store, path):
    with patch.object(QueryBinder, "plan", autospec=True, side_effect=QueryBinder.plan) as plan:
        found = [on_path(store, path, "SELECT n FROM @ WHERE id = ?", (n,)).rows()[0][0] for n in (1, 2, 1)]

    assert (found, plan.call_count) == ([20, 10, 20], 1)


@pytest.mark.parametrize("path", PATHS)
def test_a_view_in_another_sessions_new_schema_has_its_local_name(store, path):
    schema = f"s{list(PATHS).index(path)}"
    with store.session(schema) as other:
        other.sql(f"CREATE SCHEMA {schema}")
        other.sql(f"CREATE VIEW {schema}.t AS SELECT id, -n AS n FROM t")

    assert on_path(store, path, f"SELECT t.n FROM {schema}.@ WHERE id = 1").rows()[0][0] == -20


def test_rows_in_a_schema_can_be_locked(store):
    store.sql("CREATE SCHEMA stock")
    store.sql("CREATE TABLE stock.items (id INT PRIMARY KEY)")

    assert store.sql("SELECT id FROM stock.items FOR UPDATE").rows() == []


@pytest.mark.parametrize(
    ("subquery", "is_correlated"),
    [
        ("SELECT k FROM u WHERE k = n", True),
        ("SELECT k AS n FROM u GROUP BY n ORDER BY n", False),
        ("SELECT k AS n FROM u GROUP BY n ORDER BY n + 1", True),
        ("SELECT n FROM (SELECT k, k AS n FROM u) q (first)", False),
        ("WITH w AS (SELECT k + n AS x FROM u) SELECT x FROM w", True),
    ],
)
def test_only_a_correlated_write_becomes_a_join(store, subquery, is_correlated):
    [(first,), *_] = store.sql(f"EXPLAIN DELETE FROM t WHERE id IN ({subquery})")

    assert ("with its query" in first) == is_correlated


@pytest.mark.parametrize("path", PATHS)
def test_an_alias_does_not_hide_a_clock(store, path):
    assert len(on_path(store, path, "SELECT d AS current_date FROM @ WHERE d < current_date")) == 2


def test_a_test_on_the_wrong_path_fails(store):
    with pytest.raises(AssertionError, match="DuckDB ran"):
        in_storage(store, "SELECT rank() OVER () FROM t")
    with (
        patch.object(store, "subsession", return_value=store.subsession()),
        pytest.raises(AssertionError, match="did not run"),
    ):
        in_duckdb(store, "SELECT n FROM t")


def test_an_unknown_path_is_refused(store):
    with pytest.raises(SpecError, match="execution must be 'auto' or 'duckdb', not 'scan'"):
        store.subsession(execution="scan")
