"""The server accepts the forms of writes that only the store has, and checks their privileges."""

import pytest
from test_postgres_roles import connect, outcome


@pytest.fixture
def main(fresh_server):
    with connect(fresh_server.conninfo) as connection:
        connection.execute("CREATE TABLE t (id serial PRIMARY KEY, flag boolean)")
        yield connection


def test_they_run_with_parameters_and_as_prepared_statements(main):
    assert main.execute("REPLACE INTO t VALUES (%s, %s)", [None, 0]).statusmessage == "INSERT 0 1"
    main.execute("PREPARE p (int, int) AS REPLACE INTO t VALUES ($1, $2)")
    with main.transaction():
        main.execute("EXECUTE p (1, 1)")
        main.cursor().executemany("INSERT OR IGNORE INTO t VALUES (%s, %s)", [(1, 0), (2, 0), (None, 1)])
        main.execute("INSERT INTO t VALUES (3, 0) ON CONFLICT DO UPDATE SET flag = %s", [0])
    assert outcome(main, "TABLE t") == [(1, True), (2, False), (3, False)]
    assert outcome(main, "EXECUTE p (1, 2)") == "42804"


@pytest.mark.parametrize("missing", ["INSERT", "UPDATE", "DELETE"])
def test_replacing_needs_the_privileges_of_all_its_effects(fresh_server, main, missing):
    main.execute(f"CREATE USER ann PASSWORD 'ann'; GRANT ALL ON t TO ann; REVOKE {missing} ON t FROM ann")
    with connect(fresh_server.conninfo, "ann") as ann:
        for verb in ("REPLACE", "INSERT OR REPLACE"):
            assert outcome(ann, f"{verb} INTO t VALUES (1, true)") == "42501"
        main.execute(f"GRANT {missing} ON t TO ann")
        assert outcome(ann, "REPLACE INTO t VALUES (1, true)") == "INSERT 0 1"


def test_a_read_only_role_cannot_replace(fresh_server, main):
    with connect(fresh_server.read_only_conninfo) as reader:
        assert outcome(reader, "REPLACE INTO t VALUES (1, true)") in ("25006", "42501")
    assert outcome(main, "TABLE t") == []
