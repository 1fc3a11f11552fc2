"""The compiled row of a one-row INSERT stores what the general conversion of several rows does."""

import datetime as dt
from decimal import Decimal

import pytest

import crescando
from crescando.errors import CrescandoError
from tests.scale import quick_cases

VALUES = [
    *(None, True, 0, 1, -7, 1 << 31, 1 << 63, 1.5, 2.0, float("nan")),
    *(Decimal("1.005"), Decimal(3), Decimal("1e30"), "", "1", "abc  ", "abcdef", "é", "\ud800", "2020-02-03"),
    *(
        b"",
        b"\1",
        dt.date(2020, 2, 3),
        dt.datetime(2020, 2, 3, 4),
        dt.datetime(2020, 2, 3, tzinfo=dt.UTC),
        [1],
    ),
]
TYPES = ["INT NOT NULL", "BIGINT", "REAL", "DOUBLE", "DECIMAL(6, 2)", "BOOLEAN", "VARCHAR(4)", "DATE"]
TYPES += ["TIMESTAMP", "TIMESTAMPTZ", "BYTEA"]


@pytest.fixture(scope="module")
def shared():
    with crescando.open() as store:
        yield store


def outcome(store, text, params):
    try:
        return repr(store.sql(text, params).rows()[0])
    except CrescandoError as error:
        return type(error), error.sqlstate


@quick_cases(every=2)
@pytest.mark.parametrize("kind", TYPES)
def test_a_repeated_insert_converts_values_as_one_of_two_rows_does(shared, kind):
    shared.sql("DROP TABLE IF EXISTS t")
    shared.sql(f"CREATE TABLE t (v {kind})")
    for cell in (":v", ":v + 1", f"CAST(:v AS {kind.removesuffix(' NOT NULL')})"):
        one, two = (f"INSERT INTO t VALUES {', '.join([f'({cell})'] * n)} RETURNING v" for n in (1, 2))
        expected = [outcome(shared, two, {"v": value}) for value in VALUES]
        assert any(isinstance(each, str) for each in expected) or cell == ":v + 1"
        for _ in range(2):  # The first pass compiles the row for each type of value.
            assert [outcome(shared, one, {"v": value}) for value in VALUES] == expected, cell


def test_each_execution_reads_the_clock_once(shared):
    shared.sql(
        "CREATE TABLE log (id BIGINT PRIMARY KEY, a TIMESTAMPTZ DEFAULT now(), b TIMESTAMP, c TIMESTAMPTZ)"
    )
    for n in range(3):
        before = dt.datetime.now(dt.UTC)
        [(a, b)] = shared.sql("INSERT INTO log (id, b) VALUES (?, now()) RETURNING a, b", (n,)).rows()
        [(c,)] = shared.sql("UPDATE log SET c = now() WHERE id = ? RETURNING c", (n,)).rows()

        assert before <= a == b.replace(tzinfo=dt.UTC) <= c <= dt.datetime.now(dt.UTC)
