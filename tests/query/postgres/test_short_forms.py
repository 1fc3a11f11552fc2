"""Short forms that PostgreSQL lacks, and the places where a parameter is refused."""

import datetime as dt
from decimal import Decimal

import pytest

import crescando
from crescando.errors import SqlError, TypeMismatchError


@pytest.fixture(scope="module")
def store():
    with crescando.open(storages=3, replication=1) as opened:
        opened.sql("CREATE TABLE t (id int PRIMARY KEY, n int, a int[])")
        opened.sql("INSERT INTO t VALUES (1, 5, '{5,6}'), (2, NULL, '{7,NULL}'), (3, 1, NULL)")
        yield opened


@pytest.mark.parametrize(
    ("call", "values"),
    [
        ("array_get(a, 2)", [6, None, None]),
        ("array_get(a, id - 1)", [None, 7, None]),
        ("array_has(a, 5)", [True, None, None]),
        ("array_has(a, n)", [True, None, None]),
        ("array_of(id, n)", [[1, 5], [2, None], [3, 1]]),
        ("array_get(array_of(n, 9), id)", [5, 9, None]),
    ],
)
def test_array_functions(store, call, values):
    query, expected = f"SELECT id, {call} AS x FROM t", list(enumerate(values, 1))
    assert sorted(store.sql(query).rows()) == expected
    store.sql("DROP VIEW IF EXISTS v")
    store.sql(f"CREATE VIEW v AS {query}")
    assert sorted(store.sql("SELECT * FROM v").rows()) == expected


def test_array_functions_take_parameters(store):
    assert store.sql("SELECT array_get(a, ?) FROM t WHERE array_has(a, ?)", [1, 6]).rows() == [(5,)]


def test_an_unqualified_column_of_do_update_is_the_stored_one(store):
    store.sql("CREATE TABLE hits (id int PRIMARY KEY, n int)")
    upsert = "INSERT INTO hits VALUES (1, ?) ON CONFLICT DO UPDATE SET n = n + excluded.n WHERE n < 10"
    for n in (3, 20, 1):
        store.sql(upsert, [n])
    assert store.sql("SELECT n FROM hits").rows() == [(23,)]


def test_clock_timestamp_is_the_start_of_the_statement(store):
    query = "SELECT clock_timestamp(), statement_timestamp()"
    with store.begin() as transaction:
        [first], [second] = (transaction.sql(query).rows() for _ in range(2))
    assert first[0] == first[1] < second[0]


@pytest.mark.parametrize("params", [(), (1,)])
@pytest.mark.parametrize(
    "sql",
    [
        "CREATE VIEW w AS SELECT id FROM t WHERE id = ?",
        "CREATE TABLE w (a int CHECK (a > ?))",
        "CREATE TABLE w (a int DEFAULT $1)",
        "CREATE INDEX ON t (n) WHERE n > ?",
    ],
)
def test_a_definition_cannot_have_parameters(store, sql, params):
    with pytest.raises(SqlError, match="write the value"):
        store.sql(sql, params)


def test_a_table_can_be_filled_by_a_query_with_parameters(store):
    store.sql("CREATE TABLE chosen AS SELECT id FROM t WHERE id > ?", [2])
    assert store.sql("SELECT * FROM chosen").rows() == [(3,)]


def test_a_parameter_beyond_the_last_year_is_refused(store):
    store.sql("CREATE TABLE events (at timestamp)")
    late = dt.datetime.max.replace(tzinfo=dt.timezone(dt.timedelta(hours=-5)))
    with pytest.raises(TypeMismatchError) as caught:
        store.sql("INSERT INTO events VALUES (?)", [late])
    assert caught.value.sqlstate == "22008"


@pytest.mark.parametrize("values", [[1, 2.5], [2.5, None, Decimal(1)]])
def test_a_list_can_mix_floats_with_other_numbers(store, values):
    assert store.sql("SELECT id FROM t WHERE n IN ?", [values]).rows() == [(3,)]
