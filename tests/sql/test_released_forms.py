"""Statements on definitions as earlier releases stored them, and the limits of concatenation."""

from decimal import Decimal

import pytest

import crescando
from crescando.errors import ConstraintError, ReadFailedError, StatementError


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE t (w numeric(18,4) PRIMARY KEY, i int)")
        opened.sql("INSERT INTO t VALUES (7, 1)")
        yield opened


@pytest.mark.parametrize(
    ("call", "sqlstate"), [("concat_ws(0, i)", "42883"), (f"concat({', '.join('i' * 101)})", "54023")]
)
def test_concat_has_the_limits_of_postgresql(store, call, sqlstate):
    with pytest.raises(StatementError) as caught:
        store.sql(f"SELECT {call} FROM t")
    assert caught.value.sqlstate == sqlstate


def test_a_json_array_can_have_more_members_than_a_call(store):
    values = ", ".join(["NULL"] * 100 + ["i"] * 100 + ["NULL"] * 50 + ["2"])
    assert store.sql(f"SELECT json_array({values})::text FROM t").rows() == [(str([1] * 100 + [2]),)]


def test_view_can_be_replaced_by_its_original_query(store):
    store.sql("CREATE VIEW v (q, r, n) AS SELECT w::float8 / 2, (w / 3)::numeric(18,2), i::int8 + 1 FROM t")
    for _ in range(2):
        store.sql("CREATE OR REPLACE VIEW v (q, r, n) AS SELECT w / 2, round(w / 3, 2), i + 1 FROM t")
        assert store.sql("SELECT * FROM v").rows() == [(3.5, Decimal("2.33"), 2)]


@pytest.mark.parametrize(("key", "column"), [(20, 9), (9, 20), (20, 30)])
def test_foreign_key_of_another_precision_can_be_added(store, key, column):
    store.sql(f"CREATE TABLE a{column} (k numeric({key}) PRIMARY KEY)")
    store.sql(f"CREATE TABLE b{column} (k numeric({column}))")
    for table in "ab":
        store.sql(f"INSERT INTO {table}{column} VALUES (7)")
    store.sql(f"ALTER TABLE b{column} ADD FOREIGN KEY (k) REFERENCES a{column} ON UPDATE CASCADE")
    store.sql(f"UPDATE a{column} SET k = 8")
    assert store.sql(f"SELECT k FROM b{column}").rows() == [(8,)]
    with pytest.raises(ConstraintError):
        store.sql(f"INSERT INTO b{column} VALUES (7)")


def test_wide_numeric_references_a_narrow_one(store):
    store.sql("CREATE TABLE child (w numeric(30,4) REFERENCES t)")
    store.sql("INSERT INTO child VALUES (7)")
    with pytest.raises(ConstraintError):
        store.sql("INSERT INTO child VALUES (8)")


def test_view_under_another_keeps_its_digits_and_never_rounds(store):
    store.sql("CREATE VIEW total AS SELECT sum(w)::numeric(18,4) AS s FROM t")
    store.sql("CREATE VIEW report AS SELECT s FROM total")
    store.sql("CREATE OR REPLACE VIEW total AS SELECT sum(w) AS s FROM t")
    assert store.sql("SELECT s FROM report").rows() == [(7,)]
    store.sql("CREATE OR REPLACE VIEW total AS SELECT sum(w) / 3 AS s FROM t")
    with pytest.raises(ReadFailedError, match="out of range"):
        store.sql("SELECT s FROM report").rows()
