"""Errors for invalid values name their columns and types."""

import psycopg
import pytest

TIME = 'for column "t" of type time without time zone'
DECIMAL = 'assignment to column "d" of type numeric(19,4)'


@pytest.fixture(scope="module")
def connection(server):
    with psycopg.connect(server.conninfo, autocommit=True) as opened:
        opened.execute("""
            CREATE TYPE mood AS ENUM ('ok');
            CREATE TABLE e (k int PRIMARY KEY, n numeric, d numeric(19,4), t time, r int[], s text, j jsonb,
                m mood);
            CREATE VIEW v AS SELECT s::int AS i FROM e;
            INSERT INTO e (k, n, s, j) VALUES (1, 'NaN', '(', '{"k": "x"}'), (2, 1e50, '(', NULL)""")
        yield opened


def failure(connection, statement, parameters=None):
    with pytest.raises(psycopg.Error) as caught:
        connection.execute(statement, parameters)
    return caught.value.diag


@pytest.mark.parametrize(
    ("statement", "column", "context"),
    [
        ("INSERT INTO e (k, s, t) VALUES (3, '25:00', '25:00')", "t", f"value {TIME}"),
        ("INSERT INTO e (k, t) VALUES (3, '1:00'), (4, '2:00'), (5, '25:00')", "t", f"value {TIME}"),
        ("INSERT INTO e (k, t) SELECT 3, '25:00'::time", "t", f"value {TIME}"),
        ("INSERT INTO e VALUES (1) ON CONFLICT (k) DO UPDATE SET t = 'x'", "t", f"value {TIME}"),
        ("UPDATE e SET r = '{x}'", "r", 'value for column "r" of type integer[]'),
        ("UPDATE e SET j = '{'", "j", 'value for column "j" of type jsonb'),
        ("UPDATE e SET m = 'x'", "m", 'value for column "m" of type mood'),
        ("UPDATE e SET d = 1e30", "d", 'value for column "d" of type numeric(19,4)'),
        ("UPDATE e SET t = '1:00' WHERE t = '25:00'", None, None),
        ("UPDATE e SET d = n, s = k WHERE k = 1", "d", DECIMAL),
        ("UPDATE e SET d = n, t = '1:00' WHERE k = 2", "d", DECIMAL),
        ("INSERT INTO e (k, d) SELECT 3, n FROM e WHERE k = 2", "d", DECIMAL),
        ("UPDATE e SET d = n * 2 WHERE k = 2", None, f'operator * on column "n", or {DECIMAL}'),
        ("SELECT s::inet, k::int2 FROM e", None, 'cast on column "s" from text to inet'),
        ("SELECT s::inet, rank() OVER () FROM e", None, 'cast on column "s" from text to inet'),
        (
            "SELECT (j->>'k')::numeric FROM e",
            None,
            'cast on column "j" from text to numeric, or operator ->> on column "j"',
        ),
        ("SELECT s::mood FROM e", None, 'cast on column "s" from text to mood'),
        ("SELECT ln(k - 1) FROM e", None, 'function ln on column "k"'),
        ("DELETE FROM e WHERE 'a' ~ s", None, 'operator ~ on column "s"'),
        ("SELECT i FROM v", None, 'view "v"'),
    ],
)
def test_context_names_column_and_type(connection, statement, column, context):
    report = failure(connection, statement)
    assert (report.column_name, report.context) == (column, context), report.message_primary


@pytest.mark.parametrize("other", [None, "25:00"])
def test_invalid_parameter_keeps_its_message(connection, other):
    report = failure(connection, "INSERT INTO e (s, t, k) VALUES (%s, %s, %s)", [other, "25:00", 3])
    assert report.message_primary == 'date/time field value out of range: "25:00"'
    assert (report.table_name, report.column_name, report.context) == ("e", "t", f"parameter $2 {TIME}")


@pytest.mark.parametrize(("column", "value"), [("d", "1e30"), ("d", "NaN"), ("m", "x"), ("r", "{x}")])
@pytest.mark.parametrize("form", ["UPDATE e SET {} = %s", "INSERT INTO e (k, {}) VALUES (3, %s)"])
def test_parameter_names_its_column(connection, form, column, value):
    report = failure(connection, form.format(column), [value])
    assert report.column_name == column, report.message_primary
