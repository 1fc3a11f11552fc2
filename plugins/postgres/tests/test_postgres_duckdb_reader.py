"""The statements of DuckDB's PostgreSQL reader: ranges of ``ctid``, read in an exported snapshot."""

from contextlib import ExitStack
from itertools import pairwise

import pytest

psycopg = pytest.importorskip("psycopg")

LAST_PAGE = 4294967295
BEGIN = "BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY"
EXPORT = "SELECT pg_is_in_recovery(), pg_export_snapshot(), (select count(*) from pg_stat_wal_receiver)"
EVERY_PAGE = f"ctid BETWEEN '(0,0)'::tid AND '({LAST_PAGE},0)'::tid"


@pytest.fixture
def connect(server):
    with ExitStack() as stack:

        def connected():
            return stack.enter_context(psycopg.connect(server.conninfo, autocommit=True))

        connected().execute(
            "DROP TABLE IF EXISTS stock CASCADE; CREATE TABLE stock (id int PRIMARY KEY);"
            "INSERT INTO stock SELECT generate_series(1, 5); CREATE VIEW listed AS SELECT id FROM stock"
        )
        yield connected


def read_range(connection, first, end, condition=""):
    where = f"ctid BETWEEN '({first},0)'::tid AND '({end},0)'::tid {condition}"
    statement = f'COPY (SELECT "id" FROM "public"."stock" WHERE {where}) TO STDOUT (FORMAT "binary");'
    with connection.cursor().copy(statement) as copy:
        copy.set_types(["int4"])
        return [key for (key,) in copy.rows()]


def ids(connection):
    return [key for (key,) in connection.execute("SELECT id FROM stock ORDER BY id")]


def sqlstate(connection, statement):
    with pytest.raises(psycopg.Error) as caught:
        connection.execute(statement)
    connection.execute("ROLLBACK")
    return caught.value.sqlstate


@pytest.mark.parametrize("cuts", [[], [1], [1000, 2000]])
def test_ranges_that_cover_a_table_have_each_row_once(connect, cuts):
    connection, ranges = connect(), list(pairwise([0, *cuts, LAST_PAGE]))
    assert sorted(key for each in ranges for key in read_range(connection, *each)) == [1, 2, 3, 4, 5]
    filtered = [key for each in ranges for key in read_range(connection, *each, """AND "id" > '3'""")]
    assert sorted(filtered) == [4, 5]


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT ctid FROM stock",
        "SELECT s.ctid::text FROM stock s",
        "SELECT id FROM stock WHERE ctid = '(0,1)'::tid",
        "SELECT id FROM stock WHERE ctid BETWEEN '(0,0)' AND '(0,3)'",
        f"SELECT id FROM stock WHERE id = 1 OR {EVERY_PAGE}",
        f"SELECT 1 FROM listed LEFT JOIN stock ON false WHERE {EVERY_PAGE}",
        "SELECT '(0,1)'::tid",
        f"DELETE FROM stock WHERE {EVERY_PAGE}",
        "DELETE FROM stock WHERE ctid IN (SELECT min(ctid) FROM stock)",
        "UPDATE stock SET id = -id RETURNING ctid",
        f"CREATE VIEW paged AS SELECT id FROM stock WHERE {EVERY_PAGE}",
    ],
)
def test_other_uses_of_ctid_are_refused(connect, statement):
    connection = connect()
    assert sqlstate(connection, statement) == "0A000"
    assert ids(connection) == [1, 2, 3, 4, 5]


def test_a_view_has_no_ctid_and_a_column_can_have_the_name(connect):
    connection = connect()
    assert sqlstate(connection, f"SELECT id FROM listed WHERE {EVERY_PAGE}") == "42703"
    connection.execute("ALTER TABLE stock ADD ctid text DEFAULT 'b'")
    assert connection.execute("SELECT count(*) FROM stock WHERE ctid BETWEEN 'a' AND 'c'").fetchone() == (5,)


def test_sessions_share_an_exported_snapshot(connect):
    exporter, importer, late, writer = (connect() for _ in range(4))
    exporter.execute(BEGIN)
    is_standby, identifier, n_receivers = exporter.execute(EXPORT).fetchone()
    assert (is_standby, n_receivers) == (False, 0)
    writer.execute("UPDATE stock SET id = id + 10")
    importing = f"{BEGIN}; SET TRANSACTION SNAPSHOT '{identifier}'"

    for _ in range(2):  # The end of an import leaves the snapshot to its exporter.
        importer.execute(importing)
        assert sorted(read_range(importer, 0, 1000)) == [1, 2, 3, 4, 5]
        importer.execute("COMMIT")
    assert ids(exporter) == [1, 2, 3, 4, 5]

    importer.execute(importing)
    exporter.execute("COMMIT")
    assert sqlstate(late, importing) == "22023"
    assert ids(importer) == [1, 2, 3, 4, 5]
    importer.execute("COMMIT")
    assert ids(importer) == [11, 12, 13, 14, 15]


def test_an_importer_cannot_overwrite_a_later_commit(connect):
    exporter, importer, writer = (connect() for _ in range(3))
    exporter.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO stock VALUES (6)")
    identifier = exporter.execute(EXPORT).fetchone()[1]
    writer.execute("DELETE FROM stock WHERE id = 1")
    importer.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{identifier}'")
    assert ids(importer) == [1, 2, 3, 4, 5]
    assert sqlstate(importer, "UPDATE stock SET id = 7 WHERE id = 1; COMMIT") == "40001"
    assert ids(writer) == [2, 3, 4, 5]


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("SELECT pg_export_snapshot()", "0A000"),
        (f"{BEGIN}; SAVEPOINT a; SELECT pg_export_snapshot()", "25001"),
        ("BEGIN; SET TRANSACTION SNAPSHOT 'a'", "0A000"),
        (f"{BEGIN}; SELECT 1; SET TRANSACTION SNAPSHOT 'a'", "25001"),
        (f"{BEGIN}; SET TRANSACTION SNAPSHOT 'a'", "22023"),
        (f"{BEGIN}; SET TRANSACTION SNAPSHOT 1", "42601"),
    ],
)
def test_misplaced_exports_and_imports_are_refused(connect, script, expected):
    assert sqlstate(connect(), script) == expected
