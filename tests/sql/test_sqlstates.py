"""Errors carry their SQLSTATE from where they arise, whatever names and values their messages quote."""

import pickle
import re
from contextlib import closing, nullcontext, suppress
from string import Formatter

import pytest

import crescando
from crescando import dbapi, errors
from crescando.compute.statement import row_errors
from crescando.compute.statement.functions import Cause
from crescando.query.bind.expansion import opened
from tests.scale import quick_cases

MISLEADING = [
    "plain",
    "division by zero",
    "not supported",
    "it's a duplicate key' is NOT NULL",
    "x' already exists",
    'x" does not exist\\',
    errors.LOCKED,
]

# {t} is a table with the column {c}, and {s} a string; all three have the misleading name.
FAILURES = {
    "SELECT * FROM {t} WHERE": "42601",
    "SELECT {c} FROM other": "42703",
    "SELECT {c}.k FROM other": "42P01",
    "SELECT {c} FROM {t} a, {t} b": "42702",
    "SELECT {c}, count(*) FROM {t}": "42803",
    "SELECT nothing({c}) FROM {t}": "42883",
    "SELECT {c} FROM {t} ORDER BY 2": "42P10",
    "SELECT 1 / ({c} - 1) FROM {t}": "22012",
    "SELECT 1 / (a.{c} - 1), rank() OVER (ORDER BY a.k) FROM {t} a": "22012",
    "SELECT CAST(s AS int) FROM {t}": "22P02",
    "SELECT CAST(max(s) OVER () AS int) FROM {t}": "22P02",
    "SELECT (SELECT k FROM {t} b WHERE b.k >= a.k) FROM {t} a": "21000",
    "SELECT sum(rank() OVER ()) FROM {t}": "42803",
    "SELECT k FROM other WHERE day = {s}": "22007",
    "SELECT k FROM other WHERE k = {s}": "22P02",
    "SELECT k FROM other WHERE k = CAST({s} AS text)": "42883",
    "INSERT INTO {t} VALUES (1, 1, {s})": "23505",
    "INSERT INTO {t} VALUES (3, NULL, {s})": "23502",
    "INSERT INTO {t} (k) VALUES (3)": "23502",
    "INSERT INTO {t} VALUES (3, 3000000000, {s})": "22003",
    "INSERT INTO {t} (k, {c}, {c}) VALUES (3, 1, 1)": "42701",
    "INSERT INTO other (k) VALUES (9)": "23503",
    "INSERT INTO seen VALUES (1)": "0A000",
    "UPDATE {t} SET {c} = {c} + 2147483647": "22003",
    "UPDATE {t} SET {c} = (SELECT k FROM {t})": "21000",
    "CREATE TABLE {t} (k int)": "42P07",
    "CREATE TABLE new ({c} int, {c} int)": "42701",
    "CREATE TABLE new (k int REFERENCES {t} ({c}))": "42830",
    "CREATE TABLE new ({c} text REFERENCES {t})": "42804",
    "CREATE VIEW new AS SELECT {c}, count(*) FROM {t}": "42803",
    "ALTER TABLE {t} ADD {c} int": "42701",
    "ALTER TABLE {t} DROP CONSTRAINT {c}": "42704",
    "ALTER TABLE {t} DROP {c}": "2BP01",
    "ALTER TABLE {t} ALTER {c} TYPE bigint": "0A000",
    "ALTER TABLE {t} ALTER s TYPE int USING CAST(s AS int)": "22P02",
    "ALTER TABLE {t} ADD CHECK (s <> {s})": "23514",
    "ALTER TABLE {t} ADD CHECK (1 / ({c} - 1) > 0)": "22012",
    "ALTER TABLE seen ADD {c} int": "42809",
    "DROP INDEX {c}": "42704",
    "DROP TABLE {t}": "2BP01",
    "DROP VIEW {t}": "42809",
    "TRUNCATE {t}": "0A000",
}


@pytest.fixture
def store():
    with crescando.open() as found:
        yield found


def failure(run, sql):
    with pytest.raises(errors.CrescandoError) as caught:
        run(sql)
    return caught.value


@quick_cases(every=3)
@pytest.mark.parametrize("name", MISLEADING)
def test_names_and_values_do_not_select_the_code(store, name):
    quoted = '"' + name.replace('"', '""') + '"'
    names = {"t": quoted, "c": quoted, "s": "'" + name.replace("'", "''") + "'"}
    for sql in (
        "CREATE TABLE {t} (k int PRIMARY KEY, {c} int NOT NULL, s text)",
        "CREATE TABLE other (k int PRIMARY KEY REFERENCES {t}, day date)",
        "CREATE VIEW seen AS SELECT {c} FROM {t}",
        "INSERT INTO {t} VALUES (1, 1, {s}), (2, 2, {s})",
    ):
        store.sql(sql.format(**names))

    found = {sql: failure(store.sql, sql.format(**names)) for sql in FAILURES}

    assert {sql: error.sqlstate for sql, error in found.items()} == FAILURES
    for error in found.values():
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), copy.sqlstate, str(copy)) == (type(error), error.sqlstate, str(error))
        assert error.sqlstate == "0A000" or not isinstance(error, errors.NotSupportedError)


def test_every_class_but_those_of_bugs_has_a_code():
    classes = [each for module in (errors, dbapi) for each in vars(module).values() if isinstance(each, type)]
    codes = {each.__name__: each.sqlstate for each in classes if issubclass(each, errors.CrescandoError)}

    assert all(re.fullmatch("[0-9A-Z]{5}", each) for each in codes.values())
    assert {name for name, code in codes.items() if code == "XX000"} == {
        *("CrescandoError", "ConfigError", "InvariantError"),
        *("Error", "DatabaseError", "InternalError"),
    }


def test_every_row_error_has_a_code():
    assert [row_errors.sqlstate_of(each.message) for each in Cause] == [each.sqlstate for each in Cause]


@pytest.mark.parametrize("template", errors.Refused)
def test_a_refusal_is_recognised_whatever_it_quotes(template):
    fields = {field for _, field, _, _ in Formatter().parse(template.template) if field}
    for name in [*MISLEADING, *(each.template for each in errors.Refused), "a\nb"]:
        reason = template(**dict.fromkeys(fields, name) | {"kind": "view"})

        assert errors.Refused.of(reason) is template
        assert errors.refusal_error(reason).sqlstate == template.sqlstate
        assert errors.refusal_error(f"table {reason!r} is unavailable").sqlstate == "55000"


def test_the_error_of_a_view_keeps_its_code(store):
    store.sql("CREATE TABLE t (k int PRIMARY KEY)")
    store.sql("CREATE VIEW v AS SELECT k FROM t")

    catalog = store._dispatcher.backend.catalog.tables
    with pytest.raises(errors.StatementError, match="in view 'v'") as caught, opened(catalog["v"], catalog):
        raise errors.UnknownColumnError("x", "t")

    assert caught.value.sqlstate == "42703"


@pytest.mark.parametrize(
    ("sql", "kind", "sqlstate"),
    [
        ("INSERT INTO t VALUES (1, 1)", dbapi.IntegrityError, "23505"),
        ("INSERT INTO t VALUES (2, NULL)", dbapi.IntegrityError, "23502"),
        ("INSERT INTO t VALUES (2, '\" is NOT NULL')", dbapi.DataError, "22P02"),
        ("SELECT 1 / (n - 1) FROM t", dbapi.DataError, "22012"),
        ("CREATE TABLE t (k int)", dbapi.ProgrammingError, "42P07"),
        ("SELECT * FROM missing", dbapi.ProgrammingError, "42P01"),
        ("ALTER TABLE t ADD n int", dbapi.OperationalError, "42701"),
    ],
)
def test_a_dbapi_error_has_the_code_of_its_cause(store, sql, kind, sqlstate):
    store.sql("CREATE TABLE t (k int PRIMARY KEY, n int NOT NULL)")
    store.sql("INSERT INTO t VALUES (1, 1)")
    with closing(dbapi.connect(store)) as connection:
        error = failure(connection.cursor().execute, sql)

    assert (type(error), pickle.loads(pickle.dumps(error)).sqlstate) == (kind, sqlstate)


def test_a_failed_change_of_type_names_the_column_and_the_value(store):
    store.sql("CREATE TABLE t (a text, s text)")
    store.sql("INSERT INTO t VALUES ('1', ''), ('2', 'abc'), ('3', '4')")
    using = "CASE WHEN s = '' THEN NULL ELSE CAST(s AS int) END + 1"

    error = failure(
        store.sql, f"ALTER TABLE t ALTER a TYPE int USING CAST(a AS int), ALTER s TYPE int USING {using}"
    )

    assert (error.table, error.column, error.type, error.value) == ("t", "s", "int32", "abc")
    assert "column 's' of table 't' cannot be converted: 'abc' is not a valid int32" in str(error)


@pytest.mark.parametrize("last", ["COMMIT", "SELECT * FROM t", "UPDATE t SET n = 5"])
@pytest.mark.parametrize("limit", [0, 9])
def test_a_transaction_conflicts_with_a_change_but_not_with_a_lock(store, last, limit):
    store.sql("CREATE TABLE t (k int PRIMARY KEY, n int)")
    store.sql("INSERT INTO t VALUES (1, 1)")
    session = store.session("other").begin()
    session.sql("UPDATE t SET n = 2")
    with suppress(errors.ConstraintError):
        store.sql(f"ALTER TABLE t ADD CHECK (n < {limit})")

    conflict = pytest.raises(errors.ConflictError, match="table 't', which the transaction uses, was altered")
    with conflict if limit else nullcontext():
        session.commit() if last == "COMMIT" else (session.sql(last), session.commit())
    assert (store.sql("SELECT n FROM t").rows() == [(1,)]) == bool(limit)
