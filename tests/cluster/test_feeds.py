"""Change feeds on embedded stores: mirrors, slow readers, resumption and resynchronization."""

import asyncio
import random
import threading
import time
from collections import Counter
from contextlib import suppress
from functools import partial

import pytest
from msgspec.structs import replace

import crescando
from crescando import errors
from crescando.catalog.constraints import Index
from crescando.client.feeds import subscription
from crescando.engine.scan.write import capture
from crescando.spec import ClusterSpec, StorageLimits
from tests.scale import full_only, quick_cover, scaled

WAIT_S = 60


def filled(store, key="PRIMARY KEY"):
    store.sql(f"CREATE TABLE t (id INT {key}, n INT, s TEXT)")
    store.sql("INSERT INTO t VALUES (1, 1, 'a'), (2, 2, NULL)")
    return store.table("t")


@pytest.fixture
def store():
    with crescando.open() as store:
        filled(store)
        yield store


class Mirror:
    def __init__(self, table, where=None, **options):
        self.table, self.where, self.rows, self.batches = table, where, Counter(), []
        self.feed = table.subscribe(where, **options).__enter__()

    def apply(self, batch):
        self.batches.append(batch)
        if batch.is_snapshot:
            self.rows.clear()
        if self.table.schema.declared_key:
            keys = [row[0] for row in (*batch.removed, *batch.upserts)]
            assert len(set(keys)) == len(keys)
            self.rows = Counter(row for row in self.rows if row[0] not in keys)
        else:
            assert Counter(batch.removed.rows()) <= self.rows
            self.rows -= Counter(batch.removed.rows())
        self.rows += Counter(batch.upserts.rows())

    def catch_up(self):
        answer, end_s = self.table.select(where=self.where), time.monotonic() + WAIT_S
        while int((self.feed.token or "0").split(":")[-1]) < answer.position:
            assert time.monotonic() < end_s
            self.feed._tap.wake()
            if batch := self.feed.poll(0.01):
                self.apply(batch)
        assert self.rows == Counter(answer.rows())

    @property
    def n_snapshots(self):
        return sum(batch.is_snapshot for batch in self.batches)


def write(rng, table):
    key, n = rng.randrange(40), rng.randrange(6)
    match rng.randrange(5):
        case 0 | 1:
            return table.insert([(key + more, n, rng.choice(("a", "bb", None))) for more in range(3)])
        case 2:
            return table.update("n = ? OR id = ?", "n = (n + 1) % 6", (n, key))
        case 3:
            return table.update("id < ?", {"s": rng.choice(("a", f"b{n}", None))}, (key,))
    return table.delete("id % 7 = ?", (n,))


def finish(handle):
    with suppress(errors.RowsRejectedError):
        handle.result()


@quick_cover
@pytest.mark.parametrize("is_atomic", [True, False])
@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
@pytest.mark.parametrize(
    "layout", [pytest.param({}, marks=full_only), {"storages": 3, "replication": 2}, {"engine": "kv"}]
)
def test_mirrors_equal_the_table(layout, key, is_atomic):
    rng = random.Random(1)
    with crescando.open(**layout, atomic_statements=is_atomic) as store:
        table = filled(store, key)
        predicates = [None, "s IS NULL", "s LIKE 'b%'", "n IN (1, 2)", "n IN (2, 3)", "s = 'a'", "s = 'bb'"]
        predicates += [f"n = {n} AND id > 3" for n in range(3)] + ["n > 2", "n > 3"]
        mirrors = [Mirror(table, where, keep=keep) for where in predicates for keep in ("latest", "all")]
        for _ in range(scaled(2, 15)):
            with suppress(errors.RowsRejectedError), store.write_batch() as batch:
                for _ in range(3):
                    write(rng, batch.table("t"))
            for handle in [write(rng, table) for _ in range(20)]:
                finish(handle)
            for mirror in rng.sample(mirrors, 8):
                mirror.catch_up()
        for mirror in mirrors:
            mirror.catch_up()
        assert {mirror.n_snapshots for mirror in mirrors} == {1}


def test_keep_all_delivers_each_write_at_its_position(store):
    table = store.table("t")
    with table.subscribe("id = 1", keep="all") as feed:
        handles = table.prepare_update("id = 1", "n = ?").many([(n,) for n in range(200)])
        assert next(feed).is_snapshot
        seen = [(batch.position, *batch.upserts.column("n")) for _, batch in zip(handles, feed, strict=False)]
    assert seen == [(handle.result().position, n) for n, handle in enumerate(handles)]


def test_a_stopped_reader_of_hot_keys_holds_bounded_memory():
    with crescando.open(spec=ClusterSpec(storage=StorageLimits(feed_purge_bytes=1 << 14))) as store:
        table = filled(store)
        table.upsert([(key, 0, "a") for key in range(100)]).result()
        stopped, active = Mirror(table, "n % 2 = 0"), Mirror(table)
        token = active.feed.poll().token
        for _ in range(60):
            table.update(None, "n = n + 1").result()
            active.rows.clear()
            active.catch_up()
            assert sum(len(x.upserts) + len(x.removed) for x in stopped.feed._subscription._deltas) <= 1700
        assert len(table.subscribe(after=token).poll(WAIT_S).upserts) == 100
        assert table.subscribe(after=token, keep="all").poll(WAIT_S).is_snapshot
        stopped.catch_up()
        assert [len(batch.upserts) for batch in stopped.batches] == [100, 100]


def test_a_reader_that_missed_purged_changes_still_learns_of_removals():
    with crescando.open(spec=ClusterSpec(storage=StorageLimits(feed_purge_bytes=1))) as store:
        table = filled(store)
        with table.subscribe("n = 1") as feed:
            token = next(feed).token
        for _ in range(5):
            table.update("id = 1", "n = n + 1").result()
        batch = table.subscribe("n = 1", after=token).poll(WAIT_S)
        assert (batch.is_snapshot, batch.removed.rows()) == (False, [(1,)])


def test_failover_and_moves_need_no_snapshot():
    rng = random.Random(2)
    with crescando.open(routers=3, storages=3, replication=2) as store:
        table = filled(store)
        live, away = Mirror(table, keep="all"), Mirror(store.session("away").table("t"), keep="all")
        away.catch_up()
        away.feed.close()
        cluster = store.cluster
        for old in ("s1", "s2"):
            for begin in (partial(cluster.expand, cluster.start_storage()), partial(cluster.contract, old)):
                move = begin()
                while not move.done():
                    finish(write(rng, table))
                    redefine(store, primary_key_name=f"key{rng.random()}")
                move.result()
                live.catch_up()
        cluster.kill("s3")
        cluster.kill(next(name for name, each in cluster.statistics().items() if each.get("leads")))
        finish(write(rng, table))
        live.catch_up()
        away.feed = away.table.subscribe(keep="all", after=away.batches[-1].token)
        away.catch_up()
        assert (live.n_snapshots, away.n_snapshots) == (1, 1)
        assert [batch.position for batch in away.batches[1:]] == [
            batch.position for batch in live.batches[1:]
        ]


def load(store):
    with store.begin_load("t", job="job") as begun:
        with store.stage(begun.ticket, 0, 0) as part:
            part.write([(3, 3, "c")])
            receipt = part.finish()
        begun.commit([receipt])


@pytest.mark.parametrize("cause", ["load", "alter", "capture", "buffer"])
def test_missing_changes_lead_to_a_snapshot(store, monkeypatch, cause):
    mirror = Mirror(store.table("t"), keep="all")
    mirror.catch_up()
    if cause == "load":
        load(store)
    elif cause == "alter":
        store.session("other").sql("ALTER TABLE t ADD COLUMN more INT")
    else:
        monkeypatch.setattr(
            *((capture, "CAPTURED_MAX") if cause == "capture" else (subscription, "BUFFER_BYTES")), 0
        )
        with store.table("t").subscribe() as witness:
            next(witness)
            # A reader that has just polled accepts one batch of any size.
            for _ in range(1 if cause == "capture" else 2):
                store.sql("UPDATE t SET n = n + 1")
                next(witness)
    mirror.catch_up()
    assert mirror.n_snapshots == 2


def test_a_token_that_cannot_be_honoured_leads_to_a_snapshot(tmp_path):
    def first(table, where=None, **options):
        with table.subscribe(where, **options) as feed:
            return feed.poll(WAIT_S)

    with crescando.open(tmp_path / "db", spec=ClusterSpec(storage=StorageLimits(feed_bytes=20_000))) as store:
        table = filled(store)
        token = first(table).token
        table.insert([(key, 0, "a") for key in range(3, 1000)]).result()
        assert first(table, after=token).is_snapshot
        token = first(table).token
        assert first(table, "n > 0", after=token).is_snapshot
        table.delete("id = 1").result()
        assert not first(table, after=token).is_snapshot
    with crescando.open(tmp_path / "db") as store:
        table = store.table("t")
        first(table)
        while table.select(limit=1).position <= int(token.split(":")[-1]):
            pass
        assert first(table, after=token).is_snapshot


def test_capture_ends_with_the_last_lease(store):
    with store.table("t").subscribe(retain_s=1) as feed:
        token = next(feed).token
    time.sleep(1.6)
    store.sql("DELETE FROM t")
    assert store.table("t").subscribe(after=token).poll(WAIT_S).is_snapshot


def redefine(store, **changes):
    backend = store.session("other")._dispatcher.backend
    backend.catalog.refresh().result()
    backend.ddl.redefine([replace(backend.catalog.tables["t"], **changes)]).result()


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_a_new_version_with_the_same_columns_continues_feeds_and_tokens(engine):
    with crescando.open(engine=engine) as store:
        mirror = Mirror(filled(store), "n > 0", keep="all")
        mirror.catch_up()
        token = mirror.feed.token
        for n in range(3):
            store.sql("UPDATE t SET n = n + 1")
            redefine(store, indexes=(Index(f"i{n}", ('"n"',)),))
        mirror.catch_up()
        assert [batch.is_snapshot for batch in mirror.batches] == [True, False, False, False]
        resumed = store.session("late").table("t").subscribe("n > 0", after=token).poll(WAIT_S)
        assert (resumed.is_snapshot, sorted(resumed.upserts.rows())) == (False, [(1, 4, "a"), (2, 5, None)])


def test_a_feed_reports_cascades_and_outlasts_ddl(store):
    store.sql("CREATE TABLE c (id INT PRIMARY KEY, t INT)")
    store.sql("INSERT INTO c VALUES (1, 1), (2, 2)")
    parent, child = Mirror(store.table("t"), keep="all"), Mirror(store.table("c"), keep="all")
    for statement, n_snapshots in [
        ("ALTER TABLE c ADD FOREIGN KEY (t) REFERENCES t ON DELETE CASCADE ON UPDATE CASCADE", 1),
        ("UPDATE t SET id = 5 WHERE id = 1", 1),
        ("ALTER TABLE c ALTER t SET NOT NULL", 1),
        ("DELETE FROM t WHERE id = 2", 1),
        ("ALTER TABLE c ALTER id TYPE SMALLINT", 2),
        ("TRUNCATE c", 3),
    ]:
        store.sql(statement)
        parent.catch_up()
        child.catch_up()
        assert (parent.n_snapshots, child.n_snapshots) == (1, n_snapshots)
    store.sql("ALTER TABLE c RENAME TO d")
    with pytest.raises(errors.UnknownTableError):
        child.feed.poll(WAIT_S)
    store.sql("CREATE VIEW c AS SELECT * FROM d")
    with pytest.raises(errors.StatementError, match="view"):
        child.table.subscribe().poll(WAIT_S)


def test_a_column_change_that_is_undone_still_leads_to_a_snapshot(store):
    with store.table("t").subscribe() as feed:
        token = next(feed).token
    store.sql("DELETE FROM t WHERE id = 1")
    store.sql("ALTER TABLE t ADD COLUMN more INT")
    store.sql("ALTER TABLE t DROP COLUMN more")
    batch = store.table("t").subscribe(after=token).poll(WAIT_S)
    assert (batch.is_snapshot, batch.upserts.rows()) == (True, [(2, 2, None)])


@pytest.mark.parametrize(
    ("statement", "error"),
    [
        ("DROP TABLE t", errors.UnknownTableError),
        ("ALTER TABLE t DROP COLUMN n", errors.UnknownColumnError),
        ("UPDATE t SET n = 0", errors.ReadFailedError),
    ],
)
def test_a_feed_that_cannot_continue_raises(store, statement, error):
    with store.table("t").subscribe("10 / n > 1") as feed:
        next(feed)
        store.session("other").sql(statement)
        with pytest.raises(error):
            feed.poll(WAIT_S)


def test_a_feed_that_follows_a_failed_one_does_not_wait_for_the_next_poll(store, monkeypatch):
    monkeypatch.setattr("crescando.client.feeds.tap.POLL_S", 2 * WAIT_S)
    failed = store.table("t").subscribe("n > 0")
    next(failed)
    store.sql("ALTER TABLE t RENAME n TO m")
    with pytest.raises(errors.UnknownColumnError):
        failed.poll(WAIT_S)
    with store.table("t").subscribe() as feed:
        next(feed)
        store.sql("DELETE FROM t WHERE id = 1")
        assert feed.poll(WAIT_S).removed.rows() == [(1,)]


def test_closing_ends_iteration_and_the_thread(store):
    async def main():
        async with store.table("t").subscribe() as feed:
            asyncio.get_running_loop().call_later(0.05, feed.close)
            return [batch.is_snapshot async for batch in feed]

    assert asyncio.run(main()) == [True]
    with store.table("t").subscribe() as feed:
        next(feed)
        threads = [each for each in threading.enumerate() if each.name == "crescando-feed-t"]
        store.close()
        with pytest.raises(errors.ClosedError):
            next(feed)
    for thread in threads:
        thread.join(WAIT_S)
    assert threads
    assert not any(thread.is_alive() for thread in threads)


@pytest.mark.parametrize(
    "options", [{"keep": "some"}, {"after": "x"}, {"after": 7}, {"retain_s": 0}, {"where": "nope = 1"}]
)
def test_invalid_arguments(store, options):
    with pytest.raises(errors.StatementError):
        store.table("t").subscribe(**options)
