"""The functions and operators that PostgreSQL lacks. The expected values are those of release 0.8.0."""

from datetime import date, datetime
from decimal import Decimal

import pytest

import crescando
from crescando.errors import ConstraintError, PostgresError

SETUP = """
CREATE TABLE t (id int PRIMARY KEY, n int, f float8, m numeric, s text, b boolean, d date, y bytea);
INSERT INTO t VALUES
    (1, 10, 2.675, 1.50, 'ab', true, '2024-01-31', '\\x00ff'),
    (2, NULL, -0.5, 2.25, 'c', false, '2023-12-31', '\\x01'),
    (3, 40, NULL, NULL, NULL, NULL, NULL, NULL),
    (4, 40, 8, 4, 'c', true, '2020-02-29', '')
"""

QUERIES = {
    "SELECT round(f, 2), f % 2, len(s), year(d) FROM t WHERE id == 1": [(2.67, 2.675 - 2, 2, 2024)],
    "SELECT id FROM t WHERE n NOT NULL AND b = 1 ORDER BY id": [(1,), (4,)],
    "SELECT if(n = 10, 0, 30 / (n - 10)), ifnull(id, 1 / (id - id)) FROM t WHERE id = 1": [(0, 1)],
    "SELECT add_months(d, 1), d + INTERVAL id HOUR FROM t WHERE id = 1": [
        (date(2024, 2, 29), datetime(2024, 1, 31, 1))
    ],
    "SELECT median(n), median(m), total(m), mode(n), arg_max(s, f), min(b) FROM t": [
        (40.0, 2.25, 7.75, 40, "c", False)
    ],
    "SELECT group_concat(DISTINCT s ORDER BY s), quantile_disc(m, 0.5) FROM t": [("ab,c", Decimal("2.25"))],
    "SELECT year(d) > 2023, count(*) FROM t WHERE id <> 3 GROUP BY year(d) > 2023 ORDER BY 1": [
        (False, 2),
        (True, 1),
    ],
    "SELECT lag(n) IGNORE NULLS OVER w, median(n) OVER w FROM t WINDOW w AS (ORDER BY id) ORDER BY id": [
        (None, 10.0),
        (10, 10.0),
        (10, 25.0),
        (40, 40.0),
    ],
    "SELECT count(*) OVER (ORDER BY d RANGE INTERVAL 40 DAY PRECEDING) FROM t WHERE id < 3 ORDER BY id": [
        (2,),
        (1,),
    ],
    "SELECT y || x'0A', x'01'::bytea FROM t WHERE y = x'00ff'": [(b"\x00\xff\n", b"\x01")],
    "SELECT ifnull(y, x'') FROM t WHERE id = 3": [(b"",)],
}

ERRORS = {
    "SELECT year(n) FROM t": ("42883", r"function year\(integer\) does not exist"),
    "SELECT ifnull(n) FROM t": ("42883", "function ifnull does not exist"),
    "SELECT median(s) FROM t": ("42883", r"function median\(text\) does not exist"),
    "SELECT string_agg(y, y) FROM t": ("42883", r"function string_agg\(bytea, bytea\)"),
    "SELECT bitand('101', '110')": ("42883", r"function bitand\(unknown, unknown\)"),
    "SELECT first_mode(n) FROM t": ("42883", "function first_mode does not exist"),
    "SELECT year(d) OVER () FROM t": ("42809", "year is not an aggregate function"),
    "SELECT sum(n) IGNORE NULLS OVER () FROM t": ("42809", "sum cannot have IGNORE NULLS"),
    "SELECT INTERVAL s DAY FROM t": ("42804", "argument of INTERVAL must be type double precision"),
    "SELECT b = 2 FROM t": ("42883", "operator does not exist: boolean = integer"),
    "SELECT b = n FROM t": ("42883", "operator does not exist: boolean = integer"),
    "SELECT x'00ff'": ("0A000", "bit"),
    "SELECT x'ff'::int": ("0A000", "bit string"),
    "SELECT length(x'ff')": ("42883", r"function length\(bit\)"),
    "SELECT 'a' || x'00ff'": ("0A000", "bit"),
    "SELECT y = x'0g' FROM t": ("22P02", '"g" is not a valid hexadecimal digit'),
}


@pytest.fixture(scope="module", params=[1, 3], ids=["one partition", "three partitions"])
def store(request):
    with crescando.open(storages=request.param, replication=1) as store:
        for statement in SETUP.split(";"):
            store.sql(statement)
        yield store


@pytest.mark.parametrize("query", QUERIES)
def test_a_query_has_one_result_directly_in_a_transaction_and_as_a_view(store, query):
    expected = QUERIES[query]
    assert store.sql(query).rows() == expected
    with store.begin() as transaction:
        transaction.sql("UPDATE t SET n = ifnull(n, NULL) WHERE id == 2")
        assert transaction.sql(query).rows() == expected
    store.sql(f"CREATE VIEW v ({', '.join(f'c{n}' for n in range(len(expected[0])))}) AS {query}")
    try:
        assert store.sql("TABLE v").rows() == expected
    finally:
        store.sql("DROP VIEW v")


@pytest.mark.parametrize(
    ("condition", "parameters", "ids"),
    [
        ("id IN $1", [[1, 3]], [1, 3]),
        ("id IN $1", [[]], []),
        ("n NOT IN $1", [[10]], [3, 4]),
        ("n NOT IN $1", [[10, None]], []),
        ("d IN $1 AND s IN $2", [["2023-12-31", "2024-01-31"], ("c",)], [2]),
        ("b = $1", [0], [2]),
        ("d + INTERVAL $1 DAY > '2024-01-01'", [2], [1, 2]),
        ("d + INTERVAL $1 HOUR > '2024-01-01'", ["24.5"], [1, 2]),
        ("date_sub(d, $1) = $2", [1, date(2020, 2, 28)], [4]),
        ("year($1) = year(d) AND contains(s, $2)", [date(2024, 5, 5), "b"], [1]),
        ("ifnull(month($1), id) = 2", [None], [2]),
        ("round(f, $1) = $2", [1, 2.7], [1]),
        ("n = (SELECT quantile_disc(n, $1) FROM t)", [0.1], [1]),
        ("(SELECT group_concat(id, $1 ORDER BY id) FROM t) = '1-2-3-' || id", ["-"], [4]),
    ],
)
def test_parameters(store, condition, parameters, ids):
    found = store.sql(f"SELECT id FROM t WHERE {condition} ORDER BY id", parameters)
    assert [each for (each,) in found.rows()] == ids


@pytest.mark.parametrize(
    ("query", "results"),
    [
        ("SELECT count(*) FROM t WHERE b = {}", {1: 2, 0: 1}),
        ("SELECT count(*) FROM t WHERE y = x'{}'", {"01": 1, "02": 0, "00ff": 1}),
        ("SELECT day(d + INTERVAL {} DAY) FROM t WHERE id = 1", {1: 1, 2: 2, 30: 1}),
        ("SELECT quantile_cont(id, {}) FROM t", {0.5: 2.5, 1.0: 4.0, 0.0: 1.0}),
        ("SELECT group_concat(n, '{}' ORDER BY id) FROM t", {"-": "10-40-40", "+": "10+40+40"}),
    ],
)
def test_a_cached_translation_serves_other_literals(store, query, results):
    for literal, expected in [*results.items()] * 2:
        assert store.sql(query.format(literal)).rows() == [(expected,)]


def test_only_one_and_zero_are_booleans(store):
    for literal in (1, 0):
        store.sql(f"SELECT id FROM t WHERE b = {literal}")
    with pytest.raises(PostgresError, match="operator does not exist: boolean = integer"):
        store.sql("SELECT id FROM t WHERE b = 2")
    with pytest.raises(PostgresError, match=r"parameter \$1 is 2, but must be a boolean"):
        store.sql("SELECT id FROM t WHERE b = $1", [2])


def test_definitions_can_use_them(store):
    store.sql("""CREATE TABLE defined (
        id int DEFAULT 1 NOT NULL, d date CHECK (d NOT NULL AND d + INTERVAL 1 YEAR > '2001-01-01'),
        y int GENERATED ALWAYS AS (year(d)) STORED)""")
    assert store.sql("INSERT INTO defined (d) VALUES ('2024-01-31') RETURNING id, y").rows() == [(1, 2024)]
    with pytest.raises(ConstraintError):
        store.sql("INSERT INTO defined (d) VALUES ('1999-01-31')")


@pytest.mark.parametrize("query", ERRORS)
def test_bad_input(store, query):
    sqlstate, message = ERRORS[query]
    with pytest.raises(PostgresError, match=message) as raised:
        store.sql(query)
    assert raised.value.sqlstate == sqlstate


def test_a_unit_that_is_only_an_alias_causes_a_warning(store, caplog):
    result = store.sql("SELECT INTERVAL '2' HOURS, INTERVAL '3' HOUR, INTERVAL '4 days' days")
    assert [each.total_seconds() for each in result.rows()[0]] == [2, 3 * 3600, 4 * 86400]
    (warning,) = result.warnings
    assert "INTERVAL '2' is a number of seconds" in warning
    store.sql("INSERT INTO t (id, d) SELECT 9, date '2024-01-01' + INTERVAL '1' WEEK WHERE false")
    assert "WEEK is only an alias" in caplog.text
    assert not store.sql("SELECT INTERVAL '2' AS hours").warnings
