"""Fencing, recovery, definitions, and what other sessions can do with followed tables."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from crescando_postgres.mirror import (
    DivergedError,
    HiddenCopy,
    Mirror,
    SupersededError,
    end_mirror,
    is_copying,
    mirrors,
)
from crescando_postgres.mirror.link import Link
from msgspec.structs import replace
from postgres_mirror_source import INT, STRING, convert, create, stored, table

import crescando
from crescando import backup, restore
from crescando.catalog.names import EXTENDED_KEY
from crescando.catalog.namespaces import namespaces_of
from crescando.client.transactions.atomic.guarded import guarded_write
from crescando.client.transactions.buffer.layout import TableLayout
from crescando.errors import (
    ClosedError,
    ConstraintError,
    CrescandoError,
    DeadlineError,
    MemoryFullError,
    RefusedError,
)
from crescando.roles.limits import StorageLimits
from crescando.schema import ColumnDef
from crescando.spec import ClusterSpec
from tests.scale import quick_cases, quick_cover, scaled

SMALL = 2_000


def started(store, bytes_max=SMALL):
    mirror = Mirror(store, "m", convert, bytes_max=bytes_max)
    create(mirror, table("t", "k", k=INT, v=INT)).insert([(1, 0), (2, 0)]).result()
    create(mirror, table("log", v=INT))
    mirror.flush(1)
    return mirror


def deposit(mirror, total, n):
    """Report a transaction that keeps the sums of both tables equal; 200 rows exceed `SMALL`."""
    for each in range(total + 1, total + n + 1):
        mirror.insert("log", ("1",))
        mirror.update("t", None, ("1", str(each)))


@pytest.fixture
def store():
    with crescando.open() as opened:
        yield opened


def test_the_first_copy_appears_at_once(store):
    mirror = Mirror(store, "m", convert)
    mirror.note = "slot"
    mirror.flush(0)
    create(mirror, table("t", v=INT)).insert([(1,)]).result()
    later = mirror.stage(table("u", v=INT))
    assert (is_copying(store.schemas()), store.tables(), mirrors(store)) == (True, (), {"m": (0, "slot")})
    mirror.flush(5)
    assert (is_copying(store.schemas()), store.tables(), mirrors(store)) == (
        False,
        ("t",),
        {"m": (5, "slot")},
    )
    later.table.insert([(7,)]).result()
    mirror.adopt(later)
    mirror.drop("t")
    mirror.flush(6)
    assert (store.tables(), stored(store, "u")) == (("u",), {("7",): 1})
    store.sql("CREATE TABLE own (v integer)")
    with pytest.raises(RefusedError, match="already exists; drop or rename it"):
        mirror.stage(table("own", v=INT))


@pytest.mark.parametrize("n", [1, 200])
@pytest.mark.parametrize("storages", [1, 3])
def test_a_superseded_mirror_changes_nothing(storages, n):
    with crescando.open(storages=storages) as store:
        deposit(first := started(store), 0, n)
        second = Mirror(store.session("other"), "m", convert)
        with pytest.raises(SupersededError):
            first.flush(2)
        deposit(second, 0, n)
        second.flush(2)
        assert stored(store, "log") == {("1",): n}
        end_mirror(store, "m")
        with pytest.raises(SupersededError):
            second.flush(3)
        store.sql("DELETE FROM log")
        assert not mirrors(store)


@pytest.mark.parametrize("n", [1, 200])
def test_an_unknown_outcome_is_resolved_after_a_restart(tmp_path, monkeypatch, n):
    write = Link.write

    def losing_the_reply(link, request):
        write(link, request)
        if request.entry:
            raise DeadlineError("lost")

    with crescando.open(tmp_path, storages=2) as store:
        deposit(mirror := started(store), 0, n)
        with monkeypatch.context() as patch:
            patch.setattr(Link, "write", losing_the_reply)
            with pytest.raises(DeadlineError):
                mirror.flush(2)
        with pytest.raises(ClosedError):
            mirror.flush(2)
        deposit(Mirror(store, "m", convert, bytes_max=SMALL), n, 200)
    with crescando.open(tmp_path, storages=2) as store:
        assert (Mirror(store, "m", convert).position, stored(store, "log")) == (2, {("1",): n})
        with pytest.raises(RefusedError, match="read-only"):
            store.sql("DELETE FROM log")


def test_a_missing_row_is_reported(store):
    mirror = started(store)
    deposit(mirror, 0, 1)
    mirror.delete("log", ("9",))
    with pytest.raises(DivergedError, match="'log' lacks a row"):
        mirror.flush(2)
    assert not stored(store, "log")


@pytest.mark.parametrize("bytes_max", [None, 100_000])
def test_full_memory_leaves_the_last_batch(bytes_max):
    with crescando.open(spec=ClusterSpec(storage=StorageLimits(memory_bytes=2 << 20))) as store:
        mirror = started(store, bytes_max)
        mirror.add_column("log", ColumnDef("s", STRING))

        def fill():
            for position in range(2, 500):
                for n in range(20):
                    mirror.insert("log", ("1", f"{position} {n}".ljust(10_000)))
                mirror.flush(position)

        with pytest.raises(MemoryFullError):
            fill()
        assert store.table("log").count() == 20 * (mirrors(store)["m"].position - 1)
        end_mirror(store, "m")


BALANCES = (
    "SELECT (SELECT sum(v) FROM t) - (SELECT count(*) FROM log)",
    "SELECT max(t.v) - count(*) FROM t JOIN log ON log.v = t.k",
    "SELECT count(*) - 1 FROM t WHERE k = 1 AND v = (SELECT count(*) FROM log)",
    "SELECT sum(v) FROM (SELECT v FROM t UNION ALL SELECT -v FROM log) x",
    "SELECT v FROM t WHERE k = 2",
)


@pytest.mark.parametrize("storages", [1, 3])
def test_concurrent_reads_balance(storages):
    is_over = threading.Event()

    def read(session, level):
        session.locking.is_default = True
        while not is_over.is_set():
            if level:
                session.sql(f"BEGIN ISOLATION LEVEL {level}")
            for query in BALANCES:
                assert session.sql(query).rows() == [(0,)], query
            if level:
                session.sql("COMMIT")

    with crescando.open(storages=storages) as store, ThreadPoolExecutor() as pool:
        deposit(mirror := started(store), 0, total := 1)
        mirror.flush(total)
        readers = [
            pool.submit(read, store.session(f"r{len(x)}"), x)
            for x in ("", "READ COMMITTED", "REPEATABLE READ")
        ]
        try:
            for n in (1, 2, 3, 80) * scaled(2, 20):
                deposit(mirror, total, n)
                mirror.flush(total := total + n)
        finally:
            is_over.set()
        for each in readers:
            each.result()


@quick_cases(every=2)
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_a_transaction_outlasts_the_replacement_of_its_tables(store, level):
    mirror, reader, total = started(store), store.subsession(), 0
    reader.locking.is_default = True
    reader.sql(f"BEGIN ISOLATION LEVEL {level}")
    reader.sql("LOCK t IN ACCESS SHARE MODE")
    for query in (
        "SELECT v FROM t WHERE k = 1",
        "SELECT count(*) FROM log",
        "SELECT count(*) / 2 FROM t, log",
    ) * 2:
        assert reader.sql(query).rows() == [(total if level == "READ COMMITTED" else 0,)]
        deposit(mirror, total, 200)
        mirror.flush(total := total + 200)
    reader.sql("COMMIT")


@pytest.mark.parametrize("is_widened", [False, True])
def test_a_large_transaction_copies_no_table(store, monkeypatch, is_widened):
    mirror = started(store)
    monkeypatch.delattr(HiddenCopy, "copy_rows")
    deposit(mirror, 0, 200)
    if is_widened:
        mirror.add_column("t", ColumnDef("w", INT), "7")
    assert store.sql("SELECT sum(v), (SELECT count(*) FROM log) FROM t").rows() == [(0, 0)]
    mirror.flush(2)
    assert store.sql("SELECT *, (SELECT count(*) FROM log) FROM t WHERE k = 1").rows() == [
        (1, 200, 7, 200) if is_widened else (1, 200, 200)
    ]


def test_views_comments_feeds_and_backups(store, tmp_path):
    mirror, other = started(store), store.session("other")
    store.sql("CREATE VIEW total AS SELECT sum(v) AS s FROM t")
    with store.table("t").subscribe("k = 1") as feed:
        next(feed)
        other.sql("BEGIN")
        other.sql("COMMENT ON TABLE t IS 'kept'")
        deposit(mirror, 0, 1)
        mirror.flush(2)
        other.sql("COMMIT")
        assert feed.poll(10).upserts.rows() == [(1, 1)]
        before = store.schemas_nowait().result()["t"]
        deposit(mirror, 1, 200)
        mirror.flush(3)
        assert feed.poll(10).upserts.rows() == [(1, 201)]
    assert store.schemas()["t"] == before
    create(mirror, table("t", "k", k=INT, v=INT)).insert([(1, 201), (2, 0)]).result()
    mirror.flush(4)
    after = store.schemas()["t"]
    assert after.id != before.id
    assert replace(after, id=before.id, first_id=-1, version=before.version) == before
    create(mirror, table("t", "k", k=INT))
    with pytest.raises(RefusedError, match="view 'total' uses it"):
        mirror.flush(5)
    backup(store, tmp_path)
    with crescando.open() as restored:
        restore(restored, tmp_path)
        restored.sql("UPDATE t SET v = v + 1")
        assert (restored.sql("SELECT * FROM total").rows(), mirrors(restored)) == ([(203,)], {})


def test_an_enum_of_a_followed_table_can_grow(store):
    store.sql("CREATE TYPE mood AS ENUM ('sad')")
    store.sql("CREATE TABLE model (m mood)")
    with Mirror(store, "m", convert) as mirror:
        create(mirror, replace(store.schemas()["model"], name="t"))
        mirror.flush(1)
    store.sql("ALTER TYPE mood ADD VALUE 'glad'")
    with Mirror(store, "m", convert) as mirror:
        mirror.insert("t", ("glad",))
        mirror.flush(2)
    for statement in ("DROP TYPE mood CASCADE", "ALTER TYPE mood RENAME VALUE 'glad' TO 'x'"):
        with pytest.raises(CrescandoError):
            store.sql(statement)
    assert stored(store, "t") == {("glad",): 1}


WRITES = (
    "INSERT INTO t VALUES (3, 3)",
    "INSERT INTO log VALUES (3), (4)",
    "INSERT INTO log SELECT v FROM t",
    "INSERT INTO t VALUES (1, 3) ON CONFLICT (k) DO UPDATE SET v = 3",
    "UPDATE t SET v = 1 WHERE k = 1",
    "UPDATE t SET k = k + 5",
    "UPDATE t SET v = 1 FROM own WHERE own.k = t.k",
    "DELETE FROM t",
    "TRUNCATE own, t",
    "SELECT * FROM t WHERE k = 1 FOR UPDATE",
)
DDL = (
    "DROP TABLE t",
    "ALTER TABLE t RENAME TO u",
    "ALTER TABLE t ADD COLUMN w INTEGER",
    "ALTER TABLE t ADD COLUMN w INTEGER DEFAULT 1",
    "ALTER TABLE t DROP COLUMN v",
    "ALTER TABLE t RENAME COLUMN v TO w",
    "ALTER TABLE t ALTER COLUMN v TYPE TEXT",
    "ALTER TABLE t ALTER COLUMN v SET NOT NULL",
    "ALTER TABLE t ADD CHECK (v < 9)",
    "CREATE UNIQUE INDEX i ON log (v)",
    "CREATE TABLE child (k INTEGER REFERENCES t)",
    "ALTER TABLE own ADD FOREIGN KEY (k) REFERENCES t",
)


@quick_cover
@pytest.mark.parametrize("begin", ["", "BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED"])
@pytest.mark.parametrize("is_locking", [False, True])
def test_sql_cannot_change_a_followed_table(store, is_locking, begin):
    mirror = started(store)
    store.sql("CREATE TABLE own AS SELECT k FROM t")
    session, statements, codes = store.session("other").subsession(), WRITES + DDL, {}
    session.locking.is_default = is_locking
    statements += ("DROP SCHEMA public CASCADE", *(["LOCK t"] if begin else []))
    for statement in statements:
        if begin:
            session.sql(begin)
        try:
            session.sql(statement)
        except CrescandoError as error:
            codes[statement] = error.sqlstate if "follows another database" in str(error) else error
        if begin:
            session.sql("ROLLBACK")
    assert codes == dict.fromkeys(statements, "25006")
    deposit(mirror, 0, 200)
    mirror.flush(2)
    assert stored(store, "t") == Counter([("1", "200"), ("2", "0")])
    session.sql("SELECT * FROM t")
    end_mirror(store, "m")
    session.sql("DELETE FROM t")


def test_no_other_request_can_change_a_followed_table(store):
    started(store)
    t, link = store.table("t"), Link(store)
    unchecked = TableLayout(t.schema).delete(None, ())
    for call in (
        lambda: t.insert([(3, 3)]).result(),
        lambda: t.upsert([(1, 3)]).result(),
        lambda: t.update("k = 1", {"v": 3}).result(),
        lambda: store.submit_write_batch([t.prepare_delete("k = 1").bind()]).result(),
        lambda: store.run_transaction(lambda tx: tx.table("t").delete("k = 1")),
        lambda: store.begin_load("t", job="j"),
        lambda: t.add_column("w", "int32"),
        lambda: store.drop_table("t"),
        lambda: link.write(unchecked),
        lambda: link.write(guarded_write([], [unchecked])),
    ):
        with pytest.raises(RefusedError, match="follows another database and is read-only"):
            call()
    store.sql("CREATE TABLE own (LIKE t INCLUDING ALL)")
    store.sql("INSERT INTO own SELECT * FROM t")
    assert stored(store, "own") == Counter([("1", "0"), ("2", "0")])


@pytest.mark.parametrize(
    "statement", ["DROP SCHEMA public", "DROP SCHEMA public CASCADE", "ALTER SCHEMA public RENAME TO s"]
)
def test_the_state_belongs_to_no_schema(store, statement):
    with started(store) as mirror:
        with pytest.raises(CrescandoError, match=r"table '?(t|log)\b"):
            store.sql(statement)
        mirror.drop("t")
        mirror.drop("log")
        mirror.flush(2)
        store.sql(statement)
        store.sql("CREATE SCHEMA other")
        create(mirror, table("other.t", v=INT))
        mirror.flush(3)
    assert mirrors(store)["m"].position == 3
    assert "public" not in [each.schema for each in namespaces_of(store.schemas())]
    end_mirror(store, "m")


def test_the_key_of_the_source_identifies_rows_after_the_end(tmp_path, monkeypatch):
    def fail(copy):
        raise MemoryFullError("no room")

    columns = ColumnDef("id", INT, False), ColumnDef("tenant", INT, False)
    with crescando.open(tmp_path, storages=2) as store:
        with Mirror(store, "m", convert) as mirror:
            for name in "t", "stalled", "freed":
                schema = crescando.TableSchema(name, columns, "tenant", ("id", "tenant"))
                schema = replace(schema, options=((EXTENDED_KEY, "true"),))
                create(mirror, schema).insert([(1, 1), (2, 2)]).result()
            mirror.flush(1)
            mirror.stall("stalled")
            mirror.free("freed")
            mirror.flush(2)
        store.sql("CREATE VIEW v AS SELECT id, tenant FROM t GROUP BY id")
        with monkeypatch.context() as patch:
            patch.setattr(HiddenCopy, "copy_rows", fail)
            with pytest.raises(MemoryFullError):
                end_mirror(store, "m")
        assert store.table("t").schema.followed == "m"
        end_mirror(store, "m")
    with crescando.open(tmp_path, storages=2) as store:
        assert store.table("t").schema.placement == "partitioned by tenant"
        store.sql("CREATE TABLE child (id bigint REFERENCES t ON DELETE CASCADE)")
        store.sql("INSERT INTO child VALUES (1), (2)")
        for refused in "t VALUES (1, 9)", "stalled VALUES (1, 9)", "child VALUES (3)":
            with pytest.raises(ConstraintError):
                store.sql(f"INSERT INTO {refused}")
        store.sql("INSERT INTO t VALUES (1, 9) ON CONFLICT (id) DO UPDATE SET tenant = excluded.tenant")
        store.sql("DELETE FROM t WHERE id = 2")
        assert store.sql("SELECT * FROM v FULL JOIN child USING (id)").rows() == [(1, 9)]


def test_an_added_partition_key_is_in_a_feed_by_the_stored_key_but_not_in_a_backup(store, tmp_path):
    columns = ColumnDef("id", INT, False), ColumnDef("tenant", INT, False)
    schema = crescando.TableSchema("t", columns, "tenant", ("id", "tenant"))
    with Mirror(store, "m", convert) as mirror:
        create(mirror, replace(schema, options=((EXTENDED_KEY, "true"),))).insert([(1, 1)]).result()
        mirror.flush(1)
        with store.table("t").subscribe(by_stored_key=True) as feed:
            assert feed.poll(60).is_snapshot
            mirror.update("t", None, ("1", "2"))
            mirror.flush(2)
            batch = feed.poll(60)
    assert (batch.removed.rows(), batch.upserts.rows()) == ([(1, 1)], [(1, 2)])

    backup(store, tmp_path)
    with crescando.open() as restored:
        restore(restored, tmp_path)
        assert restored.sql("SELECT * FROM t").rows() == [(1, 2)]
        with pytest.raises(ConstraintError):
            restored.sql("INSERT INTO t VALUES (1, 9)")
