"""`Session.describe`: inferred parameter types, and columns that equal those of the result."""

import datetime as dt
from decimal import Decimal

import pytest

import crescando
from crescando import DataType
from crescando.errors import (
    SqlError,
    StatementError,
    TypeMismatchError,
    UnknownColumnError,
    UnknownTableError,
)

VALUES = {"bool": True, "string": "a", "date": dt.date(2020, 1, 1), "vardecimal": Decimal("1.25")}
VALUES |= {"timestamp": dt.datetime(2020, 1, 1, tzinfo=dt.UTC), "float64": 2.5}
VALUES["int16"] = "1"  # An int would be an int32.


@pytest.fixture(scope="module")
def store():
    with crescando.open() as store:
        store.sql(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n SMALLINT, big BIGINT, name VARCHAR(20), "
            "price DECIMAL(9,2), day DATE, at TIMESTAMPTZ, ok BOOLEAN)"
        )
        store.sql("CREATE TABLE u (id BIGINT PRIMARY KEY, t_id INTEGER, weight DOUBLE)")
        store.sql("CREATE VIEW v AS SELECT id, name FROM t")
        yield store


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("SELECT * FROM t WHERE id = $1 AND $2 < day", "int32 date"),
        ("SELECT n + $1 FROM t WHERE n IN ($2, 3) AND at BETWEEN $3 AND $3", "int16 int32 timestamp"),
        ("SELECT name FROM v WHERE name LIKE $1 ORDER BY id LIMIT $2 OFFSET $3", "string int64 int64"),
        ("SELECT $1::bigint, CAST($2 AS date), $3 + 1, $4", "int64 date int32 string"),
        ("SELECT substr(name, $1), coalesce($2, big), $3 || name FROM t", "int32 int64 string"),
        ("SELECT CASE WHEN $1 THEN $2 ELSE n END FROM t WHERE $3 OR NOT $4", "bool int16 bool bool"),
        ("SELECT id FROM t WHERE id = $1 + $2::int AND length(name) > $3", "int32 int32 int32"),
        ("SELECT id FROM t WHERE $1 IS NULL OR price = $1", "vardecimal"),
        ("SELECT id FROM t WHERE day + $1::int > $2 AND at - INTERVAL '1 day' > $3", "int32 date timestamp"),
        ("SELECT t.id FROM t JOIN u ON u.t_id = t.id AND weight > $1 WHERE u.id = $2", "float64 int64"),
        ("SELECT n, sum(price), avg(big) FROM t GROUP BY n HAVING count(*) > $1", "int64"),
        ("SELECT id FROM t WHERE $1 IN (SELECT t_id FROM u WHERE u.id = big + $2)", "int32 int64"),
        ("WITH w AS (SELECT n AS m FROM t) SELECT m FROM w WHERE m = $1 UNION SELECT $2", "int16 int16"),
        ("SELECT lag(n, $1) OVER (ORDER BY id) FROM t WHERE (id, name) > ($2, $3)", "int32 int32 string"),
        ("INSERT INTO u VALUES ($1, $2, $3), (1 + $4, NULL, DEFAULT)", "int64 int32 float64 int32"),
        ("INSERT INTO t (name, id) VALUES (upper($1), $2) RETURNING name, id + $3", "string int32 int32"),
        ("INSERT INTO u (id, weight) SELECT big, $1 FROM t WHERE n = $2", "float64 int16"),
        (
            "INSERT INTO t (id, n) VALUES ($1, $2) "
            "ON CONFLICT (id) DO UPDATE SET day = $3, n = excluded.n + $4 WHERE t.ok = $5",
            "int32 int16 date int16 bool",
        ),
        ("UPDATE t SET n = n + $1, (ok, name) = ($2, $3) WHERE id = $4", "int16 bool string int32"),
        ("UPDATE t SET n = $1 FROM u WHERE t.id = t_id AND weight < $2 RETURNING u.id", "int16 float64"),
        ("DELETE FROM t WHERE id IN (SELECT t_id FROM u WHERE id = ?) AND day = ? RETURNING *", "int64 date"),
        ("EXPLAIN SELECT 1 FROM t WHERE n = $1", "int16"),
    ],
)
def test_parameters_are_inferred_and_columns_match_the_result(store, text, expected):
    described = store.describe(text)
    names = [each.value for each in described.parameters]
    assert " ".join(names) == expected
    with store.subsession() as session:
        session.sql("BEGIN")
        result = session.sql(text, [VALUES.get(each, 1) for each in names])
    answer = result if isinstance(result, crescando.Answer) else result.returned
    columns = [] if answer is None else list(zip(answer.names, answer.types, strict=True))
    assert [(each.name, each.type) for each in described.columns] == columns


def test_given_types_take_precedence(store):
    described = store.describe("SELECT $1 FROM t WHERE id = $2 AND n = $3", [DataType.DATE, DataType.INT64])
    assert described.parameters == (DataType.DATE, DataType.INT64, DataType.INT16)
    assert described.columns[0].type is DataType.DATE
    named = store.describe("SELECT :a FROM t WHERE id IN :b", {"a": DataType.BOOL})
    assert named.parameters == (DataType.BOOL, DataType.INT32)
    with pytest.raises(StatementError, match="must be a DataType"):
        store.describe("SELECT $1", ["int32"])


@pytest.mark.parametrize("text", ["SELECT a FROM lists WHERE a = ?", "INSERT INTO lists VALUES (?)"])
def test_an_array_parameter_has_the_type_of_its_column(store, text):
    store.sql("CREATE TABLE lists (a int[])")
    described = store.describe(text)
    store.sql("DROP TABLE lists")
    assert [each.value for each in described.parameters] == ["int32[]"]


def test_plain_columns_keep_their_declared_type(store):
    columns = store.describe("SELECT name, upper(name), x FROM t, (SELECT name AS x FROM v) AS w").columns
    assert [each.declared for each in columns] == ["varchar(20)", "", "varchar(20)"]


@pytest.mark.parametrize("text", ["BEGIN", "CREATE TABLE other (id INTEGER)", "DELETE FROM u"])
def test_nothing_is_executed(store, text):
    assert store.describe(text) == crescando.Description((), ())
    assert not store.in_transaction
    assert store.tables() == ("t", "u")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("SELECT nothing FROM t WHERE id = $1", UnknownColumnError),
        ("UPDATE t SET nothing = $1", UnknownColumnError),
        ("UPDATE t SET n = day WHERE id = $1", TypeMismatchError),
        ("DELETE FROM nowhere", UnknownTableError),
        ("INSERT INTO u VALUES ($1, 2, 3, 4)", SqlError),
    ],
)
def test_an_invalid_statement_raises_its_error(store, text, error):
    with pytest.raises(error):
        store.describe(text)
