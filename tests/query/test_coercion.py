"""Strings, numbers and naive datetimes that SQL converts to a column's type."""

import datetime as dt
from decimal import Decimal

import pytest

import crescando
from crescando import errors

NAIVE = dt.datetime(2006, 2, 15, 4, 34, 33)
AWARE = NAIVE.replace(tzinfo=dt.UTC)


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql(
            "CREATE TABLE t (id INT PRIMARY KEY, b BOOLEAN, i INT, f DOUBLE, m DECIMAL(5,2), s TEXT, "
            "raw BYTEA, d DATE, at TIMESTAMPTZ, ntz DATETIME)"
        )
        yield opened


@pytest.mark.parametrize(
    ("column", "value", "stored"),
    [
        ("b", "t", True),
        ("b", " FALSE ", False),
        ("i", "-42", -42),
        ("f", "1.5e3", 1500.0),
        ("f", "-Infinity", float("-inf")),
        ("m", "1.005", Decimal("1.01")),
        ("m", -2.675, Decimal("-2.68")),
        ("m", Decimal("0.994"), Decimal("0.99")),
        ("s", 12209, "12209"),
        ("raw", "\\x00fF", b"\0\xff"),
        ("raw", "\\x", b""),
        ("raw", "a\\000\\\\", b"a\0\\"),
        ("d", "1962/2/18", dt.date(1962, 2, 18)),
        ("d", "2/3/2020", dt.date(2020, 2, 3)),
        ("d", "1996-07-04 23:00:00.000-05", dt.date(1996, 7, 4)),
        ("at", "1962/2/18", dt.datetime(1962, 2, 18, tzinfo=dt.UTC)),
        ("at", "2006-02-15 05:34:33+01", AWARE),
        ("at", "2006-2-15 4:34:33.0000000 UTC", AWARE),
        ("at", NAIVE, AWARE),
        ("ntz", "2006-02-15 04:34:33+01", NAIVE),
    ],
)
def test_stored_values(store, column, value, stored):
    literal = f"'{value}'" if isinstance(value, (str, dt.datetime)) else value
    store.sql("DELETE FROM t")
    store.sql("INSERT INTO t (id) VALUES (1), (2), (3)")
    store.sql(f"UPDATE t SET {column} = {literal} WHERE id = 1")
    store.sql(f"UPDATE t SET {column} = ? WHERE id = 2", (value,))
    store.sql_many(f"UPDATE t SET {column} = ? WHERE id = ?", [(value, 3), (value, 0)])
    store.sql(f"INSERT INTO t (id, {column}) VALUES (4, {literal})")
    store.sql(f"INSERT INTO t (id, {column}) VALUES (?, ?)", (5, value))
    store.sql_many(f"INSERT INTO t (id, {column}) VALUES (?, ?)", [(6, value), (7, value)])

    assert store.sql(f"SELECT {column} FROM t").rows() == [(stored,)] * 7


@pytest.mark.parametrize(
    ("column", "value"),
    [
        ("b", "maybe"),
        ("i", "1.5"),
        ("i", ""),
        ("i", "1_000"),
        ("i", "9e99"),
        ("f", "1e999"),
        ("m", "999.995"),
        ("m", "NaN"),
        ("raw", "\\x0"),
        ("raw", "a\\b"),
        ("d", "2021/2/29"),
    ],
)
def test_refused_strings(store, column, value):
    insert = f"INSERT INTO t (id, {column}) VALUES (99, ?)"
    for write in (
        lambda: store.sql(insert.replace("?", f"'{value}'")),
        lambda: store.sql(insert, (value,)),
        lambda: store.sql_nowait(insert, (value,)).result(),
        lambda: store.sql_many(insert, [(None,), (value,)]),
        lambda: store.sql(f"UPDATE t SET {column} = :value", {"value": value}),
    ):
        with pytest.raises(errors.TypeMismatchError, match=f"column .{column}.") as caught:
            write()
        assert caught.value.column == column


@pytest.mark.parametrize(
    "where", ["at = ?", "? >= at", "at IN (?, NULL)", "at BETWEEN ? AND now()", "coalesce(at, ?) = at"]
)
def test_a_naive_datetime_is_compared_as_utc(store, where):
    store.sql("DELETE FROM t")
    store.sql("INSERT INTO t (id, at) VALUES (1, ?)", (AWARE,))

    for value in (NAIVE, AWARE, NAIVE):
        assert store.table("t").count(where, (value,)) == 1
        assert store.sql(f"SELECT id FROM t WHERE {where}", (value,)).rows() == [(1,)]
        assert store.sql(f"WITH c AS (SELECT 1) SELECT id FROM t, c WHERE {where}", (value,)).rows() == [(1,)]


def test_casts_of_constants(store):
    found = store.sql("SELECT 't'::boolean, '\\x01'::bytea, '1962/2/18'::date").rows()

    assert found == [(True, b"\1", dt.date(1962, 2, 18))]


def test_set_default(store):
    store.sql("CREATE TABLE tasks (id INT PRIMARY KEY, state TEXT DEFAULT 'open', n INT)")
    store.sql("INSERT INTO tasks VALUES (1, 'done', 1), (2, 'done', 2)")
    store.sql("UPDATE tasks SET state = DEFAULT, n = DEFAULT WHERE id = 1")
    store.sql("UPDATE tasks SET state = DEFAULT FROM (SELECT 2 AS k) v WHERE k = id")

    assert store.sql("SELECT * FROM tasks ORDER BY id").rows() == [(1, "open", None), (2, "open", 2)]
