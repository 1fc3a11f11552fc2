"""Statements that differ only in literals share a plan and keep their meaning."""

from unittest.mock import Mock

import pytest

import crescando
from crescando.errors import CrescandoError, StatementError
from crescando.query import executor
from crescando.query.literals import lift
from tests.scale import scaled
from tests.sql import differential, generator

LITERALS = ["1", "-2", "0.1", "1e-1", "9223372036854775808", "'it''s'", "DATE '2020-01-02'"]
LITERALS += ["TIMESTAMP '2020-01-02 00:00:00'", "'2020-01-02'"]
FORMS = [
    "SELECT id FROM t WHERE {0} >= {1}",
    "SELECT id FROM t WHERE {0} IN ({1}, {1})",
    "UPDATE t SET {0} = {1} WHERE id = 1 RETURNING {0}",
]


def outcomes(columns):
    found = []
    with crescando.open(storages=1) as store:
        store.sql("CREATE TABLE t (id INT, a INT, f REAL, m DECIMAL(9, 2), s TEXT, d DATE, z TIMESTAMP)")
        store.sql("INSERT INTO t VALUES (1, 1, 0.1, 0.1, 'x', DATE '2020-01-02', '2020-01-02 00:00:00')")
        for sql in (form.format(c, x) for form in FORMS for c in columns for x in LITERALS):
            try:
                result = store.sql(sql)
                found.append((sql, repr(getattr(result, "returned", result).rows())))
            except StatementError as error:
                found.append((sql, repr(error)))
    return found


def test_lifting_changes_no_result_or_error(monkeypatch):
    lifted = outcomes("afmsdz")
    monkeypatch.setattr(executor, "lift", lambda text: None)

    assert lifted == outcomes("afmsdz")


def test_new_constants_are_not_parsed(monkeypatch):
    monkeypatch.setattr(executor, "parsed_from", parse := Mock(wraps=executor.parsed_from))
    with crescando.open(storages=1) as store:
        store.sql("CREATE TABLE t (a INT)")
        store.sql("INSERT INTO t VALUES (7)")
        parse.reset_mock()

        assert [n for n in range(20) if len(store.sql(f"SELECT a FROM t WHERE a = {n}"))] == [7]
        assert parse.call_count == 2


def test_output_names_and_ordinals_stay():
    sql = "SELECT t.where, a AS set, a = 1, b FROM t WHERE s = 'a = 2' ORDER BY 1"

    assert lift(sql) == (sql.replace("'a = 2'", " ? "), ("a = 2",))


def test_literals_of_joins_and_subqueries_are_lifted():
    sql = "SELECT a = 1 FROM t JOIN u ON b = {} JOIN v WHERE k IN (SELECT c = 1 FROM w) AND d > {}"

    assert lift(sql.format(2, 3)) == (sql.format(" ? ", " ? "), (2, 3))


@pytest.mark.parametrize(
    "sql",
    [
        "WITH w AS (SELECT a = 1, b FROM t WHERE b = {0} GROUP BY 1, 2) SELECT * FROM w WHERE b > {0}",
        "SELECT count(*) FILTER (WHERE a = 1), CASE WHEN a IN (1) THEN 1 END FROM t WHERE (b = {0})",
        "SELECT rank() OVER (ORDER BY a = 1), (SELECT a FROM u WHERE a = 1) FROM t WHERE b = {0}",
        "SELECT a IS DISTINCT FROM (SELECT a FROM u WHERE a = 1) FROM (t JOIN u ON b = {0})",
        "SELECT extract(day FROM (SELECT d FROM u WHERE a = 1)) FROM t WHERE b = {0} LIMIT 1 FOR UPDATE",
        "SELECT a FROM t GROUP BY a HAVING a = 1 OR a IN (SELECT a FROM u WHERE b = {0})",
        "SELECT a FROM t GROUP BY a UNION SELECT a = 1, b FROM t WHERE b = {0} ORDER BY (a = 1)",
        "DELETE FROM t WHERE b = {0} RETURNING set, a = 1, b",
    ],
)
def test_conditions_are_lifted_at_any_depth_outside_the_outputs(sql):
    assert lift(sql.format(7)) == (sql.format(" ? "), (7,) * sql.count("{0}"))


def test_generated_statements_agree_with_the_analytic_path(monkeypatch):
    lookup, shared = executor.Executor._lifted, []

    def at_first_sight(*arguments):
        shared.append(lookup(*arguments) or lookup(*arguments))
        return shared[-1]

    monkeypatch.setattr(executor.Executor, "_lifted", at_first_sight)
    seeds = [n for n in range(1500) if lift(generator.statement(n).sql)][: scaled(20, 100)]
    with differential.own_paths() as paths:
        assert not differential.compare(paths, [], seeds).differences
    assert sum(map(bool, shared)) > len(seeds) // 5


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        (
            'UPDATE t SET "a1" = "a1" + -5 WHERE k = 2',
            ('UPDATE t SET "a1" = "a1" +  ?  WHERE k =  ? ', (-5, 2)),
        ),
        ("UPDATE t SET a = a --5", None),
        ("WITH w AS (SELECT 1) UPDATE t SET a = 5 WHERE b = 2", None),
        ("UPDATE t SET a = a + 5 * b, b = b + 0.5", None),
        (
            "INSERT INTO t (a, b) VALUES (-1, 'x'', 2)', NULL, CAST(now() AS date)) RETURNING a;",
            ("INSERT INTO t (a, b) VALUES (?, ?, NULL, CAST(now() AS date)) RETURNING a;", (-1, "x', 2)")),
        ),
        ("INSERT INTO t VALUES (1,)", None),
        ("INSERT INTO t VALUES (1 2)", None),
        ("INSERT INTO t VALUES (1), (2)", None),
        ("INSERT INTO t VALUES (1 + 2, 3)", None),
        ("INSERT INTO t VALUES (1, E'a')", None),
        ("INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING", None),
    ],
)
def test_increments_and_single_rows_are_lifted(sql, expected):
    assert lift(sql) == expected


def test_lifted_writes_store_what_they_would_as_written(monkeypatch):
    kinds = "SMALLINT", "DECIMAL(9,2)", "REAL", "TEXT", "DATE", "TIMESTAMP", "BOOLEAN"
    literals = "1", "-40000", "2.675", "1e2", "'7'", "'2020-01-02'", "'true'", "DATE '2020-01-02'"

    def outcomes(store):
        for n in range(len(kinds)):
            inserts = [f"INSERT INTO t (c{n}) VALUES ({each}) RETURNING c{n}" for each in literals]
            for sql in (*inserts, *(f"UPDATE t SET c{n} = c{n} - {each}" for each in (1, 2, -32767))):
                try:
                    result = store.sql(sql)
                    yield result.returned.rows() if result.returned else result.affected
                except CrescandoError as error:
                    yield type(error)
        yield sorted(map(repr, store.sql("DELETE FROM t RETURNING *").rows()))

    found = []
    for _ in range(2):
        with crescando.open(atomic_statements=True) as store:
            store.sql(f"CREATE TABLE t (k INTEGER, {', '.join(f'c{n} {x}' for n, x in enumerate(kinds))})")
            found.append(list(outcomes(store)))
        monkeypatch.setattr("crescando.query.executor.lift", lambda _: None)
    assert found[0] == found[1]
