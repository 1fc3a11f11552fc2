"""The log can be ahead of what the source shows, and can end inside a record."""

import time
from contextlib import closing

import pytest
from crescando_postgres.follow import replication
from postgres_pair import PARTED, TABLES, WAIT_S, Pair, rows
from postgres_source import SourceServer

from tests.cluster.nodes.clusters import until
from tests.scale import full_only, quick_cases

SCHEMA = f"""{TABLES} {PARTED}; CREATE TABLE top (LIKE sales INCLUDING ALL);
    CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE moods AS SELECT 'calm'::mood"""
NAMES = ("t", "u", "sales", "moods")


@pytest.fixture(scope="module")
def waiting_server():
    """A commit with synchronous_commit stays invisible until its wait is cancelled."""
    with closing(SourceServer(synchronous_standby_names="absent", synchronous_commit="local")) as server:
        yield server


@pytest.fixture
def pair(waiting_server, fresh_server):
    with waiting_server.database() as source:
        pair = Pair(source, fresh_server)
        pair.start(SCHEMA, f"TABLE {', '.join(NAMES)}")
        with pair.follower:
            pair.check()
            pair.change("UPDATE u SET v = 2", "u")  # Later changes of it have no Relation message.
            yield pair


@quick_cases(every=6)
@pytest.mark.parametrize(
    "migration",
    [
        "DROP TABLE low",
        "ALTER TABLE sales ATTACH PARTITION top DEFAULT; UPDATE sales SET id = 21 WHERE id = 1",
        "ALTER TABLE t ADD w int; UPDATE t SET w = 1",
        "ALTER TABLE t ALTER v TYPE int USING 100 * v",
        "ALTER TYPE mood RENAME VALUE 'calm' TO 'quiet'",
        "ALTER PUBLICATION p DROP TABLE t; DELETE FROM t; ALTER PUBLICATION p ADD TABLE t",
    ],
)
def test_nothing_of_a_migration_arrives_before_it_is_visible(pair, migration):
    before = [rows(pair.server.url, f"TABLE {each}") for each in NAMES]
    with closing(pair.source.connect()) as writer:
        writer.pgconn.send_query(f"SET synchronous_commit = on; {migration}; UPDATE u SET v = 3".encode())
        try:
            until(lambda: "not yet visible" in (pair.follower.status.problem or ""), "the follower waits")
            time.sleep(0.5)
            assert [rows(pair.server.url, f"TABLE {each}") for each in NAMES] == before
        finally:
            writer.cancel()
        pair.check(*NAMES)


@full_only
def test_a_waiting_commit_without_ddl_delays_nothing(pair):
    with closing(pair.source.connect()) as writer:
        writer.pgconn.send_query(b"SET synchronous_commit = on; UPDATE u SET v = 3")
        try:
            until(lambda: pair.local("SELECT v FROM u") == [(3,)], "the commit arrives")
            pair.change("UPDATE t SET v = 0", "t")
        finally:
            writer.cancel()


@full_only
def test_a_rewrite_arrives_with_the_rows_that_its_transaction_writes_elsewhere(pair, monkeypatch):
    monkeypatch.setattr(replication, "CATALOG_S", 1000)
    pair.change("UPDATE u SET v = 1", "u")
    pair.source.execute("ALTER TABLE t ALTER v TYPE int USING 100 * v; UPDATE u SET v = 100")
    until(lambda: pair.local("SELECT v FROM u") == [(100,)], "the unit arrives")
    assert pair.local("SELECT sum(v) FROM t") == [(3000,)]


@full_only
def test_a_synchronous_follower_releases_a_migration(fresh_server):
    settings = {"synchronous_standby_names": "crescando", "synchronous_commit": "local"}
    with closing(SourceServer(**settings)) as server, server.database() as source:
        pair = Pair(source, fresh_server)
        pair.start(SCHEMA, "TABLE u, sales")
        with pair.follower:
            pair.check()
            pair.change("SET synchronous_commit = on; DROP TABLE low; UPDATE u SET v = 3", "u", "sales")


def test_the_copy_is_current_while_the_log_ends_inside_a_record(pair):
    flushed = "SELECT pg_current_wal_flush_lsn() - '0/0'"
    with pair.source.connect() as job, job.transaction():
        job.execute("SELECT txid_current()")
        pair.source.execute("DROP TABLE low")
        # Now and then, the source completes the record for reasons of its own.
        for _ in range(3):
            [(before,)] = pair.source.execute(flushed)
            job.execute("SELECT pg_logical_emit_message(true, 'job', repeat('x', 100000))")
            until(lambda before=before: pair.source.execute(flushed)[0][0] > before + 90_000, "it is flushed")
            [(end,)] = pair.source.execute(flushed)
            pair.follower.wait(WAIT_S)
            until(lambda: pair.follower.status.lag_s == 0, "there is no lag")
            if pair.follower.status.position < end:
                return
    pytest.fail("the follower has waited for the rest of each record")
