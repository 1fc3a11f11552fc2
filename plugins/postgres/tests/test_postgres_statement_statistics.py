"""The view pg_stat_statements and its reset function."""

import pytest
from crescando_postgres.activity import statements

psycopg = pytest.importorskip("psycopg")


@pytest.fixture
def admin(fresh_server):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        yield connection


def listed(connection, columns="calls, rows"):
    rows = connection.execute(f"SELECT query, {columns} FROM pg_stat_statements")
    return {row[0]: row[1:] for row in rows}


@pytest.mark.parametrize(
    ("statement", "shape"),
    [
        ("SELECT a1, \"b 2\", 'it''s', 1.5e-3, $1 -- c", 'SELECT a1, "b 2", $1, $2, $3'),
        ("/* id 7 */ SELECT\n E'\\'x', $a$ ' $a$, 'cut", "SELECT $1, $2, $3"),
        ("SELECT a IN (1, -2), b GROUP BY 1, 2", "SELECT a IN ($1 /*, ... */), b GROUP BY 1, 2"),
        ("INSERT INTO t VALUES (1, 'a'), (2, NULL), (3", "INSERT INTO t VALUES ($1, $2) /*, ... */"),
        ("SELECT a ORDER BY 1 DESC,\n  2 LIMIT 3", "SELECT a ORDER BY 1 DESC, 2 LIMIT $1"),
        ("ALTER ROLE a PASSWORD 'secret'", "ALTER ROLE a PASSWORD <redacted>"),
    ],
)
def test_a_shape_has_no_constants(statement, shape):
    assert statements.shape_of(statement) == shape


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT /* a /* 77 */ isn't 77 */ 'x77'",
        "SELECT -- 77\r 'a\nx77', 77",
        "SELECT E'a\\' x77', e'\\\\', 'x77', N'x77', 'a'\n -- x77'\n 'x77'",
        "SELECT $€$ x77 $€$, $a$ $A$ x77 $a$, $$x77$$",
        "SELECT U&'x77!0077' UESCAPE '!', a$b$, \"a'\"\"\", 'x77', .77e77",
        "SELECT a ORDER BY  (77), 77 + a",
    ],
)
def test_no_constant_remains_wherever_a_statement_is_truncated(statement):
    for length in range(len(statement) + 1):
        assert "7" not in statements.shape_of(statement[:length])


@pytest.mark.parametrize(
    "statement",
    ["SELECT a ORDER BY 77 - a", "SELECT a ORDER BY 77 IN (a)", "CREATE SEQUENCE s INCREMENT BY 77"],
)
def test_only_a_column_number_remains_after_by(statement):
    assert statements.shape_of(statement) == statement.replace("77", "$1")


def test_every_protocol_counts_towards_one_shape(admin):
    admin.execute("CREATE TABLE s (id int PRIMARY KEY); INSERT INTO s VALUES (1), (2), (3)")
    for n in (1, 2, 3):
        admin.execute(f"SELECT id FROM s WHERE id <= {n}")
        admin.execute("SELECT id FROM s WHERE id <= %s", [n])
    with admin.pipeline():
        admin.execute("SELECT id FROM s WHERE id <= %s", [1])
        admin.execute("DELETE FROM s WHERE id > %s", [1])
    with pytest.raises(psycopg.errors.UniqueViolation):
        admin.execute("INSERT INTO s VALUES (1), (2)")
    found = listed(admin)
    assert found["SELECT id FROM s WHERE id <= $1"] == (7, 13)
    assert found["INSERT INTO s VALUES ($1) /*, ... */"] == (1, 3)
    assert found["DELETE FROM s WHERE id > $1"] == (1, 2)


def test_an_expensive_shape_outlasts_cheap_ones(admin, monkeypatch):
    monkeypatch.setattr(statements, "ENTRIES_MAX", 10)
    admin.execute("SELECT pg_sleep(0.1); SELECT pg_sleep(0.3)")
    for n in range(30):
        admin.execute(f"SELECT 1 AS c{n}")
    found = listed(admin, ", ".join(f"{x}_exec_time" for x in ("min", "max", "total", "mean", "stddev")))
    low, high, *others = found["SELECT pg_sleep($1)"]
    assert len(found) == 10
    assert low > 90
    assert others == pytest.approx([low + high, (low + high) / 2, (high - low) / 2])


def test_only_a_privileged_role_sees_and_resets_the_statements_of_others(admin, fresh_server):
    admin.execute("SELECT 1 AS a; SELECT 1 AS b")
    login = {"user": "crescando_readonly", "password": "only-reading"}
    with psycopg.connect(fresh_server.conninfo, autocommit=True, **login) as reader:
        assert listed(reader, "queryid") == {"<insufficient privilege>": (None,)}
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            reader.execute("SELECT pg_stat_statements_reset()")
    admin.execute("SELECT pg_stat_statements_reset(0, 0, %s)", listed(admin, "queryid")["SELECT $1 AS a"])
    assert listed(admin).keys() & {"SELECT $1 AS a", "SELECT $1 AS b"} == {"SELECT $1 AS b"}
    admin.execute("SELECT pg_stat_statements_reset()")
    assert list(listed(admin)) == ["SELECT pg_stat_statements_reset()"]
