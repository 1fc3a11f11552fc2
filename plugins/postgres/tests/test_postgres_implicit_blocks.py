"""A pipeline is a transaction block from its second statement. The results are those of PostgreSQL 18."""

import select

import psycopg
import pytest
from postgres_socket import TIMEOUT_S
from psycopg.pq import DiagnosticField, ExecStatus

READ, WRITE, ERROR = "SELECT 1", "INSERT INTO t VALUES (1)", "SELECT 1 / 0"
DECLARE, LOCK, SET_LOCAL = "DECLARE c CURSOR FOR TABLE t", "LOCK t", "SET LOCAL lock_timeout = 5"
LONE = ["VACUUM t", "DISCARD ALL", "CREATE INDEX CONCURRENTLY new ON t (n)", "DROP INDEX CONCURRENTLY old"]
BEFORE = (0, ["old"])

CASES = [
    ([READ, DECLARE, "FETCH c"], [], BEFORE),
    ([READ, LOCK, WRITE], [], (1, ["old"])),
    ([WRITE, LOCK, ERROR], ["22012"], BEFORE),
    ([READ, SET_LOCAL, "SET CONSTRAINTS ALL DEFERRED"], [], BEFORE),
    (["SET lock_timeout = 0", "SET TRANSACTION READ ONLY", WRITE], ["25006"], BEFORE),
    ([DECLARE, READ], ["25P01"], BEFORE),
    ([LOCK, READ], ["25P01"], BEFORE),
    ([SET_LOCAL, READ], ["25P01"], BEFORE),
    ([READ, "SAVEPOINT s"], ["25P01"], BEFORE),
    (["BEGIN", WRITE, "COMMIT", LOCK], ["25P01"], (1, ["old"])),
    (["BEGIN", WRITE, "COMMIT", "VACUUM t"], [], (1, ["old"])),
    ([READ, "CREATE DATABASE other"], ["25001"], BEFORE),
    ([READ, "CREATE INDEX new ON t (n)", "ANALYZE t"], [], (0, ["new", "old"])),
    *(([first, each], ["25001"], BEFORE) for first in (READ, WRITE, "BEGIN") for each in LONE),
    # These commit at once, but only DISCARD ALL makes the next statement the first again.
    (["DISCARD ALL", "VACUUM t", LOCK], [], BEFORE),
    (["DISCARD ALL", LOCK], ["25P01"], BEFORE),
    ([LONE[2], WRITE, ERROR], ["22012"], (0, ["new", "old"])),
    ([LONE[2], "VACUUM t"], ["25001"], (0, ["new", "old"])),
]
"""Statements, the SQLSTATEs of their warnings and errors, and the row count and indexes afterwards."""


def next_result(link):
    """Wait outside libpq, whose calls hold the lock that the server's thread needs."""
    while link.is_busy():
        assert select.select([link.socket], [], [], TIMEOUT_S)[0]
        link.consume_input()
    return link.get_result()


def run(connection, statements):
    connection.execute("DROP TABLE IF EXISTS t; CREATE TABLE t (n int); CREATE INDEX old ON t (n)")
    states, link = [], connection.pgconn
    connection.add_notice_handler(record := lambda notice: states.append(notice.sqlstate))
    link.enter_pipeline_mode()
    for each in statements:
        link.send_query_params(each.encode(), None)
    link.pipeline_sync()
    while (result := next_result(link)) is None or result.status != ExecStatus.PIPELINE_SYNC:
        if result is not None and result.status == ExecStatus.FATAL_ERROR:
            states.append(result.error_field(DiagnosticField.SQLSTATE).decode())
    link.exit_pipeline_mode()
    connection.remove_notice_handler(record)
    connection.rollback()
    indexes = connection.execute("SELECT indexname FROM pg_indexes WHERE tablename = 't' ORDER BY 1")
    return states, (len(connection.execute("TABLE t").fetchall()), [name for (name,) in indexes])


@pytest.fixture
def db(server):
    with psycopg.connect(server.conninfo, autocommit=True, prepare_threshold=None) as connection:
        yield connection


@pytest.mark.parametrize(("statements", "states", "after"), CASES)
def test_a_pipeline(db, statements, states, after):
    assert run(db, statements) == (states, after)


def test_postgresql_agrees(source):
    with psycopg.connect(source.url, autocommit=True, prepare_threshold=None) as connection:
        if connection.info.server_version < 180_000:
            pytest.skip("needs PostgreSQL 18")
        assert [(statements, *run(connection, statements)) for statements, *_ in CASES] == CASES


def test_sync_ends_the_block(db):
    assert run(db, [READ, SET_LOCAL]) == ([], BEFORE)

    assert db.execute("SHOW lock_timeout").fetchone() == ("0",)
    assert run(db, [LOCK]) == (["25P01"], BEFORE)


@pytest.mark.parametrize("statement", [each for each in LONE if each != "DISCARD ALL"])
def test_a_script_is_a_block_too(db, statement):
    run(db, [])
    with pytest.raises(psycopg.errors.ActiveSqlTransaction):
        db.execute(f"{READ}; {statement}")
    db.execute(statement)
