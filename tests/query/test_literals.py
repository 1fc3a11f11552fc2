"""Statements that differ only in literals share a plan and keep their meaning."""

from contextlib import nullcontext
from unittest.mock import patch

import pytest

import crescando
from crescando.errors import CrescandoError
from crescando.query.runner import plan_cache
from crescando.sql.postgres import translator

LITERALS = ["1", "-2", "0.1", "1e-1", "9223372036854775808", "'it''s'", "DATE '2020-01-02'"]
LITERALS += ["TIMESTAMP '2020-01-02 00:00:00'", "'2020-01-02'"]
FORMS = [
    "SELECT id FROM t WHERE {0} >= {1}",
    "SELECT id FROM t WHERE {0} IN ({1}, {1})",
    "UPDATE t SET {0} = {1} WHERE id = 1 RETURNING {0}",
]


def unshared():
    """Translate each statement as it is written."""
    return patch.object(translator, "_splits", lambda _: [])


def outcomes(columns):
    found = []
    with crescando.open(storages=1) as store:
        store.sql("CREATE TABLE t (id INT, a INT, f REAL, m DECIMAL(9, 2), s TEXT, d DATE, z TIMESTAMP)")
        store.sql("INSERT INTO t VALUES (1, 1, 0.1, 0.1, 'x', DATE '2020-01-02', '2020-01-02 00:00:00')")
        for sql in (form.format(c, x) for form in FORMS for c in columns for x in LITERALS):
            try:
                result = store.sql(sql)
                found.append((sql, repr(getattr(result, "returned", result).rows())))
            except CrescandoError as error:
                found.append((sql, repr(error)))
    return found


def test_sharing_changes_no_result_or_error():
    shared = outcomes("afmsdz")
    with unshared():
        assert shared == outcomes("afmsdz")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT a FROM t WHERE a = {0}",
        "SELECT t.a FROM t JOIN t u ON u.b = {0} WHERE t.a IN (SELECT a FROM t WHERE b > {0})",
        "WITH w AS (SELECT a, b FROM t WHERE b = {0} GROUP BY 1, 2) SELECT * FROM w WHERE b > {0}",
        "SELECT a FROM t GROUP BY a UNION SELECT b FROM t WHERE b = {0} ORDER BY 1",
        "INSERT INTO t VALUES (-{0}, {0}) RETURNING a",
        "UPDATE t SET a = a + {0} WHERE b = {0}",
        "DELETE FROM t WHERE b = {0} RETURNING a",
    ],
)
def test_new_constants_are_not_planned(sql):
    with crescando.open(storages=1) as store:
        store.sql("CREATE TABLE t (a INT, b INT)")
        for n in range(10, 13):
            store.sql(sql.format(n))
        with patch.object(plan_cache, "plan_statement", wraps=plan_cache.plan_statement) as plan:
            for n in range(20, 30):
                store.sql(sql.format(n))

        assert not plan.called


def test_shared_writes_store_what_they_would_as_written():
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
    for mode in (nullcontext, unshared):
        with mode(), crescando.open() as store:
            store.sql(f"CREATE TABLE t (k INTEGER, {', '.join(f'c{n} {x}' for n, x in enumerate(kinds))})")
            found.append(list(outcomes(store)))
    assert found[0] == found[1]
