"""A follower fails no transaction of its source, and continues past the source's locks."""

import random
import threading
import time
from contextlib import closing, contextmanager

import pytest
from crescando_postgres.follow import Follower, replication
from crescando_postgres.follow.copying import snapshot
from crescando_postgres.follow.definitions import invalidations
from crescando_postgres.follow.progress import tracker
from postgres_pair import WAIT_S, Pair
from postgres_source import SourceServer

from tests.cluster.nodes.clusters import until
from tests.scale import full_only, quick_cases

TABLES = """
    CREATE TABLE beat (n serial);
    CREATE TABLE plain (id int PRIMARY KEY, v int); INSERT INTO plain VALUES (1, 1);
    CREATE TABLE tree (id int PRIMARY KEY, v int) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF tree FOR VALUES FROM (0) TO (10);
    CREATE TABLE branch PARTITION OF tree DEFAULT PARTITION BY RANGE (id);
    CREATE TABLE high PARTITION OF branch DEFAULT; INSERT INTO tree VALUES (1, 1), (11, 1)
"""
MEMBERS = "TABLE beat, plain WHERE (id > 0), tree"
VIA_ROOT = f"{MEMBERS} WITH (publish_via_partition_root)"
NAMES = "plain", "tree", "low", "branch", "high"


@pytest.fixture
def pair(source, fresh_server, monkeypatch):
    monkeypatch.setattr(replication, "BATCH_S", 0.01)
    monkeypatch.setattr(replication, "CATALOG_S", 0.05)
    monkeypatch.setattr(replication, "CATALOG_SHARE", 0.2)
    found = Pair(source, fresh_server)
    yield found
    found.stop()


@contextmanager
def migration(source, script):
    with source.connect() as connection, connection.transaction():
        connection.execute(script)
        yield connection


def beat_arrives(pair):
    expected = pair.source.execute("INSERT INTO beat DEFAULT VALUES RETURNING n")
    until(lambda: pair.local("SELECT max(n) FROM beat") == expected, "the other table is current")


def after_snapshots(monkeypatch, action):
    """Run an action between the snapshot of each copy and its first table lock."""
    run = snapshot.Link.run

    def hooked(link, sql):
        rows = run(link, sql)
        if "SET TRANSACTION SNAPSHOT" in sql:
            action()
        return rows

    monkeypatch.setattr(snapshot.Link, "run", hooked)


def test_locked_tables_stop_neither_the_stream_nor_a_restart(pair):
    pair.start(TABLES, VIA_ROOT)
    pair.check()
    pair.stop()
    pair.source.execute("UPDATE plain SET v = 2; UPDATE tree SET v = 2")
    with migration(pair.source, "LOCK plain, tree"):
        pair.start()
        beat_arrives(pair)
        pair.check("beat")
        assert pair.local("SELECT v FROM tree") == [(2,), (2,)]


@quick_cases(every=4)
@pytest.mark.parametrize("first", ["LOCK high", "REINDEX INDEX high_pkey"])
@pytest.mark.parametrize("privilege", ["SELECT", "SELECT (id, v)"])
def test_a_copy_releases_its_locks_when_it_meets_another(pair, monkeypatch, first, privilege):
    user = pair.source.url.rpartition("/")[2]
    pair.source.execute(f"""{TABLES}; CREATE PUBLICATION p FOR {VIA_ROOT}; CREATE USER {user} REPLICATION;
        GRANT SELECT ON beat TO {user}; GRANT {privilege} ON plain, tree TO {user}""")
    with pair.source.connect() as connection:
        scripts = iter([f"BEGIN; {first}"])
        after_snapshots(monkeypatch, lambda: connection.execute(next(scripts, "")))
        pair.follower = Follower(pair.store, pair.source.url.replace("bench@", f"{user}@"), "p")
        until(lambda: "lock" in (pair.follower.status.problem or ""), "the copy reports the lock")
        connection.execute("TRUNCATE low, plain; COMMIT")
        pair.check("plain", "tree")


@quick_cases(every=2)
@pytest.mark.parametrize("change", ["TRUNCATE low", "ALTER TABLE tree ALTER v TYPE bigint"])
def test_a_new_copy_of_a_locked_table_is_postponed_and_counts_as_lag(pair, change):
    pair.start(TABLES, VIA_ROOT)
    pair.check()
    pair.stop()
    pair.source.execute(change)
    with migration(pair.source, "LOCK high"):
        pair.start()
        beat_arrives(pair)
        with pytest.raises(TimeoutError, match=r"copy of public\.tree waits"):
            pair.follower.wait(0.3)
        assert pair.follower.status.lag_s != 0
    until(lambda: pair.follower.status.lag_s == 0, "the table is copied")
    assert sorted(pair.local("SELECT * FROM tree")) == pair.source.execute("TABLE tree ORDER BY 1")
    pair.check("beat")


def test_a_postponed_copy_splits_no_transaction(pair):
    pair.start(TABLES, VIA_ROOT, stop_all=True)
    pair.check()
    with migration(pair.source, "LOCK plain"):
        pair.source.execute("TRUNCATE low")
        until(lambda: pair.follower.status.problem, "the copy is postponed")
        beat_arrives(pair)
        until(lambda: pair.follower.status.state == "following", "the stream continues")
        pair.source.execute("INSERT INTO beat DEFAULT VALUES; INSERT INTO tree VALUES (1, 2)")
        until(lambda: pair.follower.status.state == "copying", "the stream needs the copy")
        assert pair.local("SELECT n FROM beat") == [(1,)]
        assert pair.follower.status.lag_s > 0
    pair.check("beat", "tree")


@full_only
def test_one_slow_poll_does_not_delay_the_next(pair, monkeypatch):
    pair.start(TABLES, VIA_ROOT)
    pair.check()
    refresh, polls = replication.Tables.refresh, []

    def counted(tables):
        refresh(tables)
        polls.append(tables)

    monkeypatch.setattr(replication, "monotonic", lambda: time.monotonic() + (1000 if polls else 0))
    monkeypatch.setattr(replication.Tables, "refresh", counted)
    until(lambda: len(polls) > 2, "the polls continue")


def test_the_lag_is_not_zero_before_the_catalog_confirms_it(pair, monkeypatch):
    # The invalidation would make the follower read the catalog at once.
    monkeypatch.setattr(invalidations.Invalidations, "version", lambda *_: [])
    pair.start(TABLES, VIA_ROOT)
    pair.check()
    beat_arrives(pair)  # A table's first change makes the follower read the catalog.
    monkeypatch.setattr(replication, "CATALOG_S", 1000)
    pair.check()
    pair.source.execute("ALTER TABLE tree RENAME v TO w")
    altered_s = time.monotonic()
    beat_arrives(pair)
    until(lambda: pair.follower.status.lag_bytes == 0 or beat_arrives(pair), "the stream is complete")
    assert "w" not in pair.store.schemas()["tree"].column_names
    assert pair.follower.status.lag_s > 0
    monkeypatch.setattr(tracker, "_SILENCE_S", 0)
    assert time.monotonic() - altered_s <= pair.follower.status.lag_s


@full_only
def test_the_catalog_is_read_only_when_streamed_ddl_is_visible(fresh_server, monkeypatch):
    # A synchronous commit stays invisible until its wait for the absent standby is cancelled.
    settings = {"synchronous_standby_names": "absent", "synchronous_commit": "local"}
    with (
        closing(SourceServer(**settings)) as server,
        server.database() as source,
        closing(source.connect()) as writer,
    ):
        hidden, open_transactions = replication.hidden_migrations, []

        def cancel_at_second_look(link, committed):
            open_transactions.extend(found := hidden(link, committed))
            if len(open_transactions) == 2:
                writer.cancel()
            return found

        monkeypatch.setattr(replication, "_VISIBLE_S", WAIT_S)
        monkeypatch.setattr(replication, "hidden_migrations", cancel_at_second_look)
        pair = Pair(source, fresh_server)
        pair.start(TABLES, "TABLE plain")
        with pair.follower:
            pair.check()
            writer.pgconn.send_query(
                b"SET synchronous_commit = on; ALTER TABLE plain ADD w int; UPDATE plain SET w = 1"
            )
            until(lambda: len(open_transactions) > 1, "the follower waits for the commit")
            pair.check("plain")
            assert pair.follower.status.copied_rows == 1


def random_statement(rng, table):
    return rng.choice(
        [
            f"LOCK {table}",
            f"LOCK ONLY {table}",
            f"TRUNCATE {table}",
            f"UPDATE {table} SET v = v + 1",
            f"ALTER TABLE {table} ALTER v SET DEFAULT 1",
            f"REINDEX TABLE {rng.choice(['plain', 'low', 'high'])}",
            f"ALTER TABLE {rng.choice(['plain', 'tree'])} ALTER v TYPE int USING v + 1",
            "ALTER TABLE branch DETACH PARTITION high; ALTER TABLE branch ATTACH PARTITION high DEFAULT",
            "ALTER PUBLICATION p DROP TABLE plain; ALTER PUBLICATION p ADD TABLE plain WHERE (id > 0)",
        ]
    )


@full_only
@pytest.mark.parametrize("via_root", [True, False])
@pytest.mark.parametrize("seed", range(8))
def test_random_migrations_never_fail(pair, monkeypatch, seed, via_root):
    rng, has_snapshot, may_lock = random.Random(2 * seed + via_root), threading.Event(), threading.Event()

    def meet_migration():
        may_lock.clear()
        has_snapshot.set()
        may_lock.wait(0.3)

    after_snapshots(monkeypatch, meet_migration)
    pair.start(TABLES, VIA_ROOT if via_root else MEMBERS)
    assert has_snapshot.wait(WAIT_S)
    for n in range(1, 25):
        has_snapshot.wait(0.3)
        has_snapshot.clear()
        first, *others = rng.sample(NAMES, len(NAMES))
        # With the shorter timeout, the migration is the victim of any deadlock.
        with migration(pair.source, f"SET deadlock_timeout = '300ms'; LOCK ONLY {first}") as connection:
            may_lock.set()
            for table in others:
                time.sleep(rng.uniform(0, 0.08))
                connection.execute(random_statement(rng, table))
            connection.execute(f"INSERT INTO tree VALUES ({n}, 0), ({n + 20}, 0) ON CONFLICT DO NOTHING")
        if n % 4 == 0:
            pair.check("plain", *(["tree"] if via_root else ["low", "high"]))
    pair.check("plain", *(["tree"] if via_root else ["low", "high"]))
