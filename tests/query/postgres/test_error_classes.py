"""An error of a translation is a `PostgresError`, and also has the class of its condition."""

import pickle
from contextlib import closing
from datetime import datetime, timedelta, timezone

import pytest

import crescando
from crescando import dbapi
from crescando.errors import (
    NotSupportedError,
    PostgresError,
    PredicateError,
    SqlError,
    TypeMismatchError,
    UnknownColumnError,
    UnknownTableError,
)


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE orders (id int PRIMARY KEY, cents int, name text)")
        yield opened


def in_transaction(store, sql, params):
    with store.begin() as transaction:
        transaction.sql(sql, params)


WAYS = {
    "sql": lambda store, *statement: store.sql(*statement),
    "sql_nowait": lambda store, *statement: store.sql_nowait(*statement).result(),
    "sql_many": lambda store, sql, params: store.sql_many(sql, [params]),
    "transaction": in_transaction,
}

CASES = [
    ("DELETE FROM ordrs", (), UnknownTableError, "42P01"),
    ("DELETE FROM orders WHERE cens = 1", (), UnknownColumnError, "42703"),
    ("UPDATE orders SET cens = 1", (), UnknownColumnError, "42703"),
    ("DELETE FROM orders WHERE x.id = 1", (), SqlError, "42P01"),
    ("DELETE orders", (), SqlError, "42601"),
    ("DELETE FROM orders WHERE id = ?", (1, 2), PredicateError, "42P02"),
    ("DELETE FROM orders WHERE id = ?", ("x",), TypeMismatchError, "22P02"),
    ("DELETE FROM orders WHERE cents", (), TypeMismatchError, "42804"),
    ("DELETE FROM orders WHERE name = ?", (1,), TypeMismatchError, "42883"),
    ("DELETE FROM orders WHERE uper(name) = ''", (), SqlError, "42883"),
    ("GRANT ALL ON orders TO other", (), NotSupportedError, "0A000"),
]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(("sql", "params", "kind", "sqlstate"), CASES)
def test_an_error_has_both_classes(store, way, sql, params, kind, sqlstate):
    with pytest.raises(kind) as caught:
        WAYS[way](store, sql, params)
    copy = pickle.loads(pickle.dumps(error := caught.value))
    assert isinstance(error, PostgresError)
    assert (type(copy), copy.sqlstate, str(copy)) == (type(error), sqlstate, str(error))


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT cens FROM orders",
        "SELECT orders.cens FROM orders",
        "INSERT INTO orders (id, cens) VALUES (1, 1)",
        "ALTER TABLE orders DROP cens",
    ],
)
def test_an_unknown_column_has_a_suggestion(store, sql):
    with pytest.raises(UnknownColumnError, match="id you mean 'cents'") as caught:
        store.sql(sql)
    assert (caught.value.table, caught.value.column, caught.value.nearest) == ("orders", "cens", "cents")


def test_an_unknown_table_is_shown_in_its_line(store):
    with pytest.raises(UnknownTableError) as caught:
        store.describe("SELECT ?\nFROM ordrs")
    error = caught.value
    assert (error.table, error.nearest, error.position) == ("ordrs", "orders", 15)
    assert str(error).splitlines() == [
        'relation "ordrs" does not exist',
        "LINE 2: FROM ordrs",
        "             ^",
        "HINT: Did you mean 'orders'?",
    ]


@pytest.mark.parametrize(
    ("sql", "kinds"),
    [
        ("SELECT * FROM ordrs", {dbapi.ProgrammingError}),
        ("SELECT * FROM orders WHERE id = 'x'", {dbapi.DataError}),
        ("SELECT id + name FROM orders", {dbapi.ProgrammingError, dbapi.DataError}),
        ("GRANT ALL ON orders TO other", {dbapi.NotSupportedError}),
    ],
)
def test_classes_of_the_dbapi(store, sql, kinds):
    with closing(dbapi.connect(store)) as connection, pytest.raises(dbapi.Error) as caught:
        connection.cursor().execute(sql)
    known = dbapi.ProgrammingError, dbapi.DataError, dbapi.NotSupportedError
    assert {each for each in known if isinstance(caught.value, each)} == kinds


@pytest.mark.parametrize("n_rows", [1, 1000])
@pytest.mark.parametrize(("limit", "hours"), [(datetime.max, -5), (datetime.min, 5)])
def test_a_parameter_beyond_the_range_in_utc_is_a_bound_but_not_a_result(store, limit, hours, n_rows):
    moment = limit.replace(tzinfo=timezone(timedelta(hours=hours)))
    assert store.sql("SELECT now() < ?", [moment]).rows() == [(hours < 0,)]
    with pytest.raises(TypeMismatchError) as caught:
        store.sql(f"SELECT ?::timestamp FROM generate_series(1, {n_rows})", [moment]).rows()
    assert caught.value.sqlstate == "22008"
