"""``old`` and ``new`` in RETURNING. The expected results are those of PostgreSQL 18."""

import psycopg
import pytest

SETUP = """
    CREATE TABLE t (id int PRIMARY KEY, n numeric(4, 1) NOT NULL, s text);
    INSERT INTO t VALUES (1, 10, 'a'), (2, 20, NULL);
    CREATE TABLE bag (old int, s char(2)); INSERT INTO bag VALUES (NULL, NULL), (5, 'x')
"""
MERGE_AS = """MERGE INTO t USING (VALUES (1), (2), (3)) AS {0} (id) ON t.id = {0}.id
    WHEN MATCHED AND t.id = 1 THEN UPDATE SET n = n + 1 WHEN MATCHED THEN DELETE
    WHEN NOT MATCHED THEN INSERT VALUES ({0}.id, 30) RETURNING """
MERGE = MERGE_AS.format("v")
BAG = """MERGE INTO bag USING (VALUES (5), (6)) AS v (n) ON bag.old = v.n
    WHEN NOT MATCHED THEN INSERT DEFAULT VALUES WHEN MATCHED THEN UPDATE SET s = 'y'
    WHEN NOT MATCHED BY SOURCE THEN DELETE RETURNING """
UPSERT = "INSERT INTO t VALUES (1, 5), (3, 6) ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n RETURNING "

CASES = [
    (MERGE + "old.n, new.n, t.n", "10.0|11.0|11.0;20.0||20.0;|30.0|30.0"),
    (MERGE + "old.*, new.*", "1|10.0|a|1|11.0|a;2|20.0||||;|||3|30.0|"),
    (
        MERGE + "new.n - old.n, old.id IS NULL, coalesce(new.id, -1), old.s IS DISTINCT FROM new.s",
        "1.0|f|1|f;|f|-1|f;|t|3|f",
    ),
    (
        MERGE + "to_jsonb(old), new IS NULL",
        '{"n": 10.0, "s": "a", "id": 1}|f;{"n": 20.0, "s": null, "id": 2}|t;|f',
    ),
    (MERGE + "WITH (OLD AS o, NEW AS n) o.n, n.n, n", "10.0|11.0|11.0;20.0||20.0;|30.0|30.0"),
    (MERGE + "WITH (OLD AS new, NEW AS old) old.n, new.n", "11.0|10.0;30.0|;|20.0"),
    (MERGE + "WITH (OLD AS new) new.n", ";10.0;20.0"),
    (MERGE + "WITH (OLD AS o) old.n", "42P01"),
    (MERGE + "WITH (OLD AS v) v.id", "42712"),
    (MERGE + "WITH (OLD AS o, NEW AS o) 1", "42712"),
    (MERGE + "WITH (OLD AS o, OLD AS p) 1", "42601"),
    (MERGE + "old.missing", "42703"),
    (MERGE_AS.format("old") + "old.*, new.n", "1|11.0;2|;3|30.0"),
    (MERGE_AS.format('"OLD"') + '"OLD".id, old.id', "1|1;2|2;3|"),
    (
        BAG + "merge_action(), old, old.s, row_to_json(new)",
        'DELETE|||;INSERT|||{"old":null,"s":null};UPDATE|5|x |{"old":5,"s":"y "}',
    ),
    (UPSERT + "old.n, new.n, old.id IS NULL, to_json(old)", '10.0|15.0|f|{"id":1,"n":10.0,"s":"a"};|6.0|t|'),
    (
        "INSERT INTO t VALUES (3, 6) RETURNING old.*, new.id, to_json(old), to_json(new)",
        '|||3||{"id":3,"n":6.0,"s":null}',
    ),
    ("INSERT INTO t SELECT id + 2, n FROM t RETURNING old.n, new.id", "|3;|4"),
    ("UPDATE t SET n = n / 3 RETURNING old.n, new.n, *", "10.0|3.3|1|3.3|a;20.0|6.7|2|6.7|"),
    (
        "UPDATE t SET id = id + 10 WHERE id = 1 RETURNING old.id, new.id, to_jsonb(old)",
        '1|11|{"n": 10.0, "s": "a", "id": 1}',
    ),
    (
        "UPDATE t SET n = v.n FROM (VALUES (1, 2)) AS v (id, n) WHERE t.id = v.id RETURNING old.n, v.n",
        "10.0|2",
    ),
    ("UPDATE t AS new SET n = 1 RETURNING old.n, new.n", "10.0|1.0;20.0|1.0"),
    ("UPDATE t AS old SET n = 1 RETURNING old.n, new.n", "1.0|1.0;1.0|1.0"),
    ("UPDATE t SET n = old.n", "42P01"),
    ("DELETE FROM t RETURNING old.id, new.id, new.n IS NULL, to_json(new)", "1||t|;2||t|"),
    ("DELETE FROM t USING bag WHERE id = 1 AND old = 5 RETURNING old, old.n, new.*", "5|10.0|||"),
    ("UPDATE t SET s = 'b' WHERE id = 2 RETURNING old::text, old = new", "(2,20.0,)|f"),
    (MERGE + "old, new", "(1,10.0,a)|(1,11.0,a);(2,20.0,)|;|(3,30.0,)"),
]


def outcome(connection, statement):
    """Return the SQLSTATE, or the rows in the text format, with the separators | and ;."""
    try:
        with connection.transaction(force_rollback=True):
            result = connection.execute(statement).pgresult
    except psycopg.Error as error:
        return error.sqlstate
    columns = range(result.nfields)
    rows = ([result.get_value(row, at) or b"" for at in columns] for row in range(result.ntuples))
    return ";".join(sorted(b"|".join(row).decode() for row in rows))


@pytest.fixture(scope="module")
def db(server):
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.execute(SETUP)
        yield connection


@pytest.mark.parametrize(("statement", "expected"), CASES, ids=range(len(CASES)))
def test_a_write_returns_both_versions(db, statement, expected):
    assert outcome(db, statement) == expected


def test_postgresql_has_the_expected_results(source):
    with source.connect() as connection:
        if connection.info.server_version < 180_000:
            pytest.skip("needs PostgreSQL 18")
        connection.execute(SETUP)
        assert [(each, outcome(connection, each)) for each, _ in CASES] == CASES


def test_an_alias_cannot_reach_a_version_that_a_table_hides(db):
    assert outcome(db, MERGE_AS.format("old") + "WITH (OLD AS o) o.id") == "0A000"


def test_reading_a_version_needs_the_privilege_to_select(db):
    db.execute("CREATE ROLE writer; GRANT INSERT, UPDATE, DELETE ON t TO writer; SET ROLE writer")
    try:
        assert outcome(db, "UPDATE t SET n = 1 RETURNING 1") == "1;1"
        assert outcome(db, "UPDATE t SET n = 1 RETURNING old.s") == "42501"
        assert outcome(db, "DELETE FROM t RETURNING WITH (OLD AS o) to_json(o)") == "42501"
    finally:
        db.execute("RESET ROLE")
