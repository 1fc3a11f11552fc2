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
        ("ALTER ROLE a PASSWORD 'secret'", "ALTER ROLE a PASSWORD <redacted>"),
    ],
)
def test_a_shape_has_no_constants(statement, shape):
    assert statements.shape_of(statement) == shape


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
