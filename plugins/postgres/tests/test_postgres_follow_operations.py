"""A follower lives through the ordinary operations of its source, and flags every incomplete answer."""

import time
from contextlib import closing

import psycopg
import pytest
from crescando_postgres.follow import Follower, FollowError, replication
from crescando_postgres.follow.connection import driver
from crescando_postgres.follow.connection.timelines import UNKNOWN, has_forked
from crescando_postgres.follow.definitions import polling
from crescando_postgres.mirror import link
from postgres_failover import Site
from postgres_pair import TABLES, UNMERGED, WAIT_S, Sessions, rows, served, warnings_of

import crescando
from crescando.errors import StatementError
from crescando.spec import ClusterSpec, StorageLimits
from tests.cluster.nodes.clusters import until
from tests.scale import full_only, quick_cases

WIDE = """CREATE TABLE t (id int PRIMARY KEY, a int, b int, c text); INSERT INTO t VALUES (1, 2, 3, 'x');
    CREATE TABLE log AS TABLE t; ALTER TABLE log REPLICA IDENTITY FULL"""
WRITES = """INSERT INTO t (id) SELECT max(id) + 1 FROM t; UPDATE t SET id = id + 100 WHERE id % 2 = 0;
    INSERT INTO log TABLE t; DELETE FROM log WHERE id % 3 = 0; UPDATE log SET id = id + 1"""
ITEMS = """CREATE TABLE items (
        id int PRIMARY KEY, n int, note text, twice int GENERATED ALWAYS AS (n * 2) STORED);
    INSERT INTO items VALUES (1, 4)"""


def altered(*changes):
    return ";".join(f"ALTER TABLE {table} {each}" for each in changes for table in ("t", "log"))


@full_only
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_dropped_column_needs_no_copy(pair, is_stopped):
    pair.start(WIDE)
    pair.check("t")
    served(pair, "CREATE VIEW ids AS SELECT id FROM t")
    steps = [
        ["DROP c"],
        ["ADD d int DEFAULT 4"],
        ["DROP a"],
        ["ADD e int DEFAULT 5", "ADD f text DEFAULT 'f'"],
        ["DROP b, DROP e"],
        ["RENAME d TO b"],
    ]
    for changes in steps:
        if is_stopped:
            pair.stop()
        before = 0 if is_stopped else pair.follower.status.copied_rows
        pair.source.execute(WRITES)
        pair.source.execute(";".join(f"{altered(each)}; {WRITES}" for each in changes))
        if is_stopped:
            pair.start()
        pair.check("t", "log", ids="SELECT id FROM t")
        assert pair.follower.status.copied_rows == before, changes


@quick_cases(every=6)
@pytest.mark.parametrize(
    "changes",
    [
        ["DROP c", "ADD c text"],
        ["DROP a", "ALTER b TYPE int USING b + 1"],
        ["DROP id"],
        ["RENAME a TO z", "DROP z"],
        ["DROP a", "ADD e int DEFAULT 5"],
        ["DROP c", "DROP a", "ADD f text DEFAULT 'f'"],
    ],
)
def test_other_changes_with_a_dropped_column_are_not_missed(pair, changes):
    pair.start(f"{WIDE}; ALTER TABLE t REPLICA IDENTITY FULL")
    pair.check("t")
    pair.stop()
    for each in changes:
        pair.source.execute(f"UPDATE t SET b = b + 1; {altered(each)}")
    pair.start()
    pair.check("t", "log")


@quick_cases(every=2)
@pytest.mark.parametrize(("change", "n_copied"), [("DROP note", 0), ("ALTER note TYPE int USING 7", 1)])
def test_views_of_a_generated_column_survive_changes_of_another(pair, change, n_copied):
    pair.start(ITEMS)
    pair.check("items")
    served(pair, "CREATE VIEW total AS SELECT sum(twice) FROM items")
    script = f"ALTER TABLE items {change}; UPDATE items SET n = 5"
    assert pair.change(script, "items", total="SELECT sum(twice) FROM items") == n_copied


def test_generated_columns_have_their_own_collations_also_in_a_parent(pair):
    pair.start("""CREATE TABLE towns (
            name text COLLATE "de-x-icu", own text COLLATE "sv-x-icu" GENERATED ALWAYS AS (trim(name)) STORED,
            plain text GENERATED ALWAYS AS (trim(name)) STORED) PARTITION BY LIST (name);
        CREATE TABLE rest PARTITION OF towns DEFAULT; INSERT INTO towns VALUES ('Zug'), ('Ähren'), ('bern')
    """)
    pair.check("towns", "rest")
    for table in "towns", "rest":
        lists = ", ".join(f"string_agg(name, ',' ORDER BY {each})" for each in ("name", "own", "plain"))
        query = f"SELECT {lists} FROM {table}"
        assert rows(pair.server.url, query) == rows(pair.source.url, query)


@quick_cases(every=2)
@pytest.mark.parametrize("change", ["UPDATE tags SET n = 2", "DELETE FROM tags WHERE n = 1"])
def test_a_key_that_the_source_does_not_send_concerns_only_its_table(pair, caplog, change):
    if int(pair.source.execute("SHOW server_version_num")[0][0]) >= 180_000:
        pytest.skip("the source refuses the change")
    pair.start(f"""{TABLES} CREATE TABLE tags (
            name text, n int, slug text GENERATED ALWAYS AS (lower(name)) STORED PRIMARY KEY);
        INSERT INTO tags VALUES ('News', 1), ('Art', 3)""")
    pair.check("tags")
    pair.change(f"{change}; UPDATE t SET v = 0", "tags", "t")
    assert "REPLICA IDENTITY FULL" in caplog.text
    assert pair.change("ALTER TABLE tags REPLICA IDENTITY FULL; UPDATE tags SET n = 9", "tags") == 0


@quick_cases(every=2)
@pytest.mark.parametrize("generated", ["", ", g int GENERATED ALWAYS AS (v + 1) STORED"])
def test_a_local_view_returns_to_its_name_after_a_swap(pair, generated):
    pair.start(
        f"CREATE TABLE t (id int PRIMARY KEY, v int{generated}); INSERT INTO t VALUES (1, 10)", "TABLE t"
    )
    pair.check("t")
    served(pair, "CREATE VIEW total AS SELECT sum(v) FROM t; CREATE VIEW ids AS SELECT id FROM t")
    pair.change("ALTER TABLE t RENAME TO old", total="SELECT sum(v) FROM old")
    served(pair, "CREATE VIEW archive AS SELECT sum(v) FROM old")
    assert warnings_of(pair, "TABLE total") == []
    pair.change(f"CREATE TABLE t (id bigint PRIMARY KEY, v int{generated}); INSERT INTO t VALUES (1, 7)")
    assert 'renamed from "t"' in warnings_of(pair, "TABLE total")[0]
    pair.change(
        "ALTER PUBLICATION p ADD TABLE t", total="SELECT sum(v) FROM t", archive="SELECT sum(v) FROM old"
    )
    assert warnings_of(pair, "TABLE total; TABLE archive") == []
    assert 'renamed from "t"' in warnings_of(pair, "TABLE ids")[0]  # Its column has another type now.
    served(pair, "CREATE OR REPLACE VIEW ids AS SELECT id FROM old")
    pair.check()
    assert warnings_of(pair, "TABLE ids") == []


@full_only
def test_a_parent_that_lacks_a_partition_has_a_warning_and_lag(pair):
    pair.start(UNMERGED, "TABLE sales")
    pair.check("sales")
    with pair.source.connect() as job, job.transaction():
        job.execute("SELECT txid_current()")  # It delays the copy.
        pair.source.execute(
            "CREATE TABLE late PARTITION OF sales DEFAULT; UPDATE sales SET id = 21 WHERE id = 1"
        )
        until(lambda: pair.local("SELECT count(*) FROM low") == [(0,)], "the row has left its partition")
        assert warnings_of(pair, "TABLE sales") == [
            'view "sales" lacks partition public.late until that is copied'
        ]
        until(lambda: pair.follower.status.problem, "the copy is delayed")
        assert warnings_of(pair, "SET crescando.max_lag = '1h'; TABLE sales; TABLE high") != []
        assert warnings_of(pair, "TABLE high") == []
        assert pair.follower.status.lag_s > 0.5
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="lacks rows of its source"):
            served(pair, "SET crescando.max_lag = '500ms'; TABLE sales")
    pair.check("sales")
    assert warnings_of(pair, "TABLE sales") == []


def test_a_table_with_children_is_read_only_without_them(pair):
    pair.start(f"""{TABLES} ALTER TABLE t ADD w int GENERATED ALWAYS AS (v + 1) STORED;
        CREATE TABLE child () INHERITS (t); INSERT INTO child VALUES (3, 30)""")
    pair.check("child")
    with Sessions(pair) as both:
        both.name("child tables", "TABLE t", "SELECT count(*) FROM t", "SELECT 1 FROM ONLY t, t x")
        both.agree("SELECT * FROM ONLY t ORDER BY id", "SELECT count(*) FROM ONLY t")
        both.run("CREATE TEMP VIEW family AS SELECT * FROM ONLY t UNION ALL TABLE child")
        both.agree("TABLE family ORDER BY id")
        with both.ours.cursor().copy("COPY t (id) TO STDOUT") as copy:
            assert sorted(copy.rows()) == [("1",), ("2",)]
    pair.store.sql("CREATE TABLE own AS WITH w AS (SELECT id FROM child) SELECT id FROM w")
    for write in ("INSERT INTO own SELECT id FROM t", "CREATE TABLE other AS SELECT id FROM t"):
        with pytest.raises(StatementError, match="child tables"):
            pair.store.sql(write)
    pair.change("DROP TABLE child", "t")
    assert warnings_of(pair, "TABLE t") == []


@quick_cases(every=5)
@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE t ADD w int",
        "ALTER TABLE t DROP v",
        "ALTER TYPE e ADD VALUE 'b'",
        "ALTER TYPE e RENAME TO f",
        "CLUSTER t USING t_pkey",
    ],
)
def test_an_open_local_transaction_does_not_stop_the_follower(pair, monkeypatch, change):
    monkeypatch.setattr(link, "LOCK_WAIT_S", 0.2)
    pair.start(f"{TABLES} CREATE TYPE e AS ENUM ('a'); ALTER TABLE t ADD e e")
    pair.check("t")
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        connection.execute("BEGIN; GRANT SELECT ON t TO PUBLIC; CREATE TABLE mine (n int)")
        pair.change("UPDATE t SET id = id + 10", "t")
        pair.change(f"{change}; UPDATE u SET v = 2", "t", "u")
        if change.startswith("CLUSTER"):  # It changes no definition in the store.
            connection.execute("COMMIT")
        else:
            with pytest.raises(psycopg.errors.SerializationFailure):
                connection.execute("COMMIT")
        assert ("mine" in pair.store.schemas()) == change.startswith("CLUSTER")
        connection.execute("GRANT SELECT ON t TO PUBLIC")


def test_a_backfill_without_room_for_both_versions_is_copied(source, caplog):
    source.execute(f"""{TABLES} CREATE TABLE notes (id int PRIMARY KEY, body text);
        INSERT INTO notes SELECT i, repeat(md5(i::text), 30) FROM generate_series(1, 13000) i;
        CREATE PUBLICATION p FOR ALL TABLES""")
    spec = ClusterSpec(storage=StorageLimits(memory_bytes=20_000_000))
    with crescando.open(spec=spec) as store, Follower(store, source.url, "p") as follower:
        follower.wait(WAIT_S)
        source.execute("UPDATE notes SET body = upper(body); UPDATE u SET v = 2")
        follower.wait(WAIT_S)
        assert store.sql("SELECT count(*) FROM notes WHERE body = upper(body)").rows() == [(13000,)]
        assert store.sql("SELECT v FROM u").rows() == [(2,)]
    assert "a large change needs more memory" in caplog.text


@full_only
def test_neither_distance_nor_many_tables_delay_the_polls(pair, monkeypatch):
    temporary = "CREATE TEMPORARY TABLE scratch (id serial PRIMARY KEY); UPDATE t SET v = v + 1"
    pair.start(TABLES)
    pair.check("t")
    run, describe, descriptions = driver.Link.run, polling.read_definitions, []

    def distant(link, sql):
        time.sleep(0.08)
        return run(link, sql)

    def slow(*arguments):
        descriptions.append(time.sleep(0.5))
        return describe(*arguments)

    monkeypatch.setattr(driver.Link, "run", distant)
    monkeypatch.setattr(polling, "read_definitions", slow)
    monkeypatch.setattr(replication, "CATALOG_S", 0.1)
    polls, end_s = set(), time.monotonic() + WAIT_S / 3
    while len(polls) < 12:
        assert time.monotonic() < end_s
        pair.source.execute(temporary)
        polls.add(pair.follower._tracker.verified_s)
        time.sleep(0.1)
    assert len(descriptions) <= 1


@pytest.mark.parametrize(
    ("known", "now", "expected"),
    [
        ([(2, UNKNOWN)], [(2, UNKNOWN)], False),
        ([(1, 0), (2, 10)], [(2, UNKNOWN)], False),
        ([(2, UNKNOWN)], [(1, 0), (2, 10), (3, 50)], False),
        ([(2, UNKNOWN)], [(1, 0), (2, 10), (3, 49)], True),
        ([(2, UNKNOWN)], [(1, 0), (3, 60)], True),
        ([(1, 0)], [(2, UNKNOWN)], True),
        ([(1, 0), (2, 10)], [(1, 0), (2, 20)], True),
    ],
)
def test_a_timeline_without_a_history_continues_only_itself(known, now, expected):
    assert has_forked(known, 50, now) == expected


@pytest.mark.slow
def test_a_source_without_its_timeline_history_is_followed():
    with closing(Site()) as site, crescando.open() as store:
        site.add_standby()
        site.stop(site.primary)
        site.primary, site.proxy.target = site.standby, site.ports[site.standby]
        for each in "SELECT pg_promote()", "SELECT pg_switch_wal()", "CHECKPOINT":
            site.run(each)
        site._group.folder.joinpath(site.primary, "pg_wal", "00000002.history").unlink()
        site.run(f"{TABLES} CREATE PUBLICATION p FOR ALL TABLES")
        for n_copied in 3, 0:
            with Follower(store, site.url, "p") as follower:
                follower.wait(WAIT_S)
                assert follower.status.copied_rows == n_copied


@pytest.mark.slow
def test_an_upgraded_source_is_copied_again_but_its_twin_is_refused():
    script = f"{TABLES} CREATE PUBLICATION p FOR ALL TABLES"
    with closing(Site()) as site, crescando.open() as store:
        site.run(script)
        with Follower(store, site.url, "p") as follower:
            follower.wait(WAIT_S)
            store.sql("CREATE VIEW total AS SELECT sum(v) FROM t")
            site.run("UPDATE t SET v = 1")
            site.upgrade()
            site.run("UPDATE t SET v = 2")
            follower.wait(WAIT_S)
            assert store.sql("SELECT * FROM total").rows() == [(4,)]
        with closing(Site()) as twin:
            twin.run(script)
            with (
                Follower(store, twin.url, "p") as follower,
                pytest.raises(FollowError, match="another database"),
            ):
                follower.wait(WAIT_S)
