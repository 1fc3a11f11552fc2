"""Ordinary reads of pins: the snapshots of transactions, and `Pinned.table` and `Pinned.sql`."""

import time
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
from msgspec.structs import replace

import crescando
from crescando.client.bulk.queries import PinnedDispatcher
from crescando.client.bulk.snapshot import Snapshot, take_snapshot
from crescando.client.futures.waiting import wait
from crescando.cluster.session.executors import Executors
from crescando.engine.kv import KvEngine
from crescando.engine.kv.pinned import KvPin
from crescando.engine.scan import ScanEngine
from crescando.engine.storage.locator import Locator
from crescando.errors import (
    PluginError,
    ReadCancelledError,
    ReadFailedError,
    SnapshotExpiredError,
    StatementError,
    UnknownTableError,
)
from crescando.roles.limits import ClientLimits, StorageLimits
from crescando.roles.storage.core import Storage
from crescando.roles.storage.scheduler.deferred import Slice, SliceResult
from crescando.spec import ClusterSpec

QUERIES = (
    "SELECT * FROM t WHERE id = 7",
    "SELECT id FROM t WHERE id IN (1, 50, 299, 1000) ORDER BY id",
    "SELECT count(*), sum(n), min(s) FROM t",
    "SELECT s, count(*), avg(n) FROM t WHERE n > 3 GROUP BY s ORDER BY s",
    "SELECT id, n FROM t ORDER BY n DESC, id LIMIT 5",
)


def fill(store: Any, n: int = 300) -> None:
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT, s TEXT)")
    ids = np.arange(n)
    store.table("t").insert({"id": ids, "n": ids * 7919 % 1009, "s": [f"s{x % 7}" for x in ids]}).result()


def take(store: Any) -> Snapshot:
    snapshot = wait(take_snapshot(store._dispatcher), 20, what="the snapshot")
    assert snapshot is not None
    return snapshot


def sql_of(store: Any, snapshot: Snapshot) -> Callable[[str], Any]:
    executor = Executors(PinnedDispatcher(store._dispatcher, snapshot)).sql()
    return lambda text: executor.run(text, (), 20)


def answers(sql: Callable[[str], Any]) -> list[Any]:
    return [sql(text).rows() for text in QUERIES]


def hosted(store: Any) -> list[Any]:
    return [x for x in store.cluster._processes._hosted.values() if isinstance(x.core, Storage)]


def eventually(condition: Callable[[], object]) -> None:
    end_s = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.005)


def defer_all_scans(store: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ScanEngine, "is_brief", lambda *_: False)
    for each in hosted(store):
        each.engine._chooser.long_rows = 1


@pytest.mark.parametrize("engine", ["scan", "deferring", "kv"])
def test_reads_equal_those_at_the_pin_after_writes_ddl_a_move_and_a_crash(
    engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with crescando.open(storages=3, replication=2, engine="kv" if engine == "kv" else "scan") as store:
        if engine == "deferring":
            defer_all_scans(store, monkeypatch)
        assert take(store).schemas == {}
        fill(store)
        taken = []
        for change in (
            "UPDATE t SET n = n + 1, s = s || 'x' WHERE id % 2 = 1",
            "DELETE FROM t WHERE id < 200",
            "INSERT INTO t VALUES (7, NULL, 'new'), (1000, 5000, NULL)",
            "ALTER TABLE t ADD COLUMN extra INTEGER",
        ):
            taken.append((take(store), answers(store.sql)))
            store.sql(change)

        def check() -> None:
            for snapshot, expected in taken:
                sql = sql_of(store, snapshot)
                assert answers(sql) == expected
                assert sql(QUERIES[2]).position == snapshot.position

        store.cluster.expand(store.cluster.start_storage()).result(60)
        check()
        store.sql("DROP TABLE t")
        store.cluster.kill(hosted(store)[0].core.me)
        check()


def test_a_pinned_read_does_not_wait_for_a_process_that_has_left() -> None:
    with crescando.open(spec=ClusterSpec(storages=2, replication=2)) as store:
        fill(store)
        with store.pin("t") as pinned:
            lost = hosted(store)[0].core.me
            part = replace(pinned.parts("t")[0], owners=(lost,))
            store.cluster.kill(lost)
            # The server's statements have no deadline that would end the retries.
            with pytest.raises(SnapshotExpiredError):
                list(store.read_pinned(pinned.ticket, part, timeout_s=86_400))


def test_the_loss_of_all_holders_expires_the_snapshot() -> None:
    with crescando.open(
        spec=ClusterSpec(storages=2, replication=1, client=ClientLimits(give_up_s=0.3))
    ) as store:
        fill(store)
        sql = sql_of(store, take(store))
        store.cluster.kill(hosted(store)[0].core.me)
        with pytest.raises(SnapshotExpiredError, match=r"no storage process.*retry") as raised:
            sql(QUERIES[2])
        assert raised.value.applied == "no"


def test_waiting_calls_share_a_pin_that_does_not_count_towards_the_limit() -> None:
    with crescando.open(spec=ClusterSpec(storage=StorageLimits(pins=1))) as store:
        fill(store)
        ((pins,),) = [[each.core.pins for each in hosted(store)]]

        def start() -> list[Any]:
            steps = [take_snapshot(store._dispatcher) for _ in range(200)]
            for each in steps:
                next(each)
            return steps

        steps = store.cluster._loop.call(start)
        steps.pop().close()
        taken = [wait(_resumed(each), 20, what="the snapshot") for each in steps]
        assert len(pins) == 2
        store.pin("t").close()
        for each in taken[:-1]:
            each.release()
            each.release()
        assert sql_of(store, taken[-1])("SELECT count(*) FROM t").rows() == [(300,)]
        with pytest.raises(SnapshotExpiredError, match="closed"):
            sql_of(store, taken[1])("SELECT count(*) FROM t")
        taken[-1].release()
        eventually(lambda: not pins)


def _resumed(steps: Any) -> Any:
    yield steps.gi_frame.f_locals["taken"]
    return (yield from steps)


def test_reading_renews_the_lease_on_every_holder() -> None:
    with crescando.open(storages=2, replication=1) as store:
        fill(store)
        read = store.pin("t", lease_s=600)
        states = [each.core.pins._pins[read.ticket.pin] for each in hosted(store)]
        ends_s = [each.until_s for each in states]
        read.sql(QUERIES[0])
        eventually(lambda: all(each.until_s > end_s for each, end_s in zip(states, ends_s, strict=True)))


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_retained_memory_is_bounded_without_further_pins(engine: str) -> None:
    with crescando.open(spec=ClusterSpec(engine=engine, storage=StorageLimits(pinned_bytes=100))) as store:
        fill(store)
        (storage,) = hosted(store)
        sql = sql_of(store, take(store))
        assert answers(sql) == answers(store.sql)
        store.sql("UPDATE t SET n = 0")
        eventually(lambda: not storage.core.pins)
        assert storage.engine.statistics()["pinned_bytes"] == 0
        with pytest.raises(SnapshotExpiredError, match=r"free memory.*storage\.pinned_bytes"):
            sql(QUERIES[0])
        take(store)
        store.sql("UPDATE t SET n = 1")
        store.pin("t").close()


def test_snapshots_are_evicted_before_a_write_is_refused() -> None:
    with crescando.open(spec=ClusterSpec(storage=StorageLimits(memory_bytes=2 << 20))) as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, x DOUBLE)")
        store.table("t").insert(
            {"id": np.arange(40_000), "x": np.random.default_rng(0).random(40_000)}
        ).result()
        taken = []
        for step in range(12):
            taken.append(take(store))
            store.sql("UPDATE t SET x = x / 3")
            store.sql("INSERT INTO t VALUES (?, 0.1)", [-1 - step])
            time.sleep(0.01)
        with pytest.raises(SnapshotExpiredError, match="free memory"):
            eventually(lambda: not sql_of(store, taken[0])("SELECT x FROM t WHERE id = 1"))


def test_long_reads_share_a_scan_delay_nothing_and_can_be_cancelled(monkeypatch: pytest.MonkeyPatch) -> None:
    run, is_blocked = Slice.run, [True]

    def blocked(self: Slice, *arguments: Any, **options: Any) -> SliceResult:
        if not is_blocked:
            return run(self, *arguments, **options)
        time.sleep(0.002)
        return SliceResult(self.scan, [], 0.0)

    monkeypatch.setattr(Slice, "run", blocked)
    with crescando.open() as store:
        fill(store)
        defer_all_scans(store, monkeypatch)
        (storage,) = hosted(store)
        taken, handles = [], []
        for step in range(20):  # More scans than would stop the cycles if they read the live table.
            store.sql("UPDATE t SET n = ? WHERE id = 7", [-step])
            taken.append(take(store))
            table = crescando.Table(PinnedDispatcher(store._dispatcher, taken[-1]), "t")
            handles.append([table.select_nowait("n", f"n < {bound}") for bound in (0, -1000, -5)])
            assert table.select("n", "id = 7").rows() == [(-step,)]
        eventually(lambda: storage.core.deferred.n_reads == 60)
        assert len(storage.core.deferred) <= 21
        assert not any(x.done() for each in handles for x in each)
        handles[-1][0].cancel()
        taken[-2].release()
        eventually(lambda: storage.core.deferred.n_reads == 56)
        is_blocked.clear()
        assert [each[0].result(20).rows() for each in handles[1:-2]] == [[(-x,)] for x in range(1, 18)]
        with pytest.raises(ReadCancelledError):
            handles[-1][0].result(20)
        with pytest.raises(SnapshotExpiredError, match="closed"):
            handles[-2][0].result(20)
        for each in taken:
            each.release()
        eventually(lambda: storage.core.is_idle and not storage.core.pins)
        assert storage.core.deferred.pinned_bytes == storage.engine.statistics()["pinned_bytes"] == 0


def test_snapshots_share_key_locators_without_losing_deleted_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    builds, build = [], Locator._build
    monkeypatch.setattr(Locator, "_build", lambda *arguments: (builds.append(1), build(*arguments)))
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT)")
        store.table("t").insert({"id": np.arange(20_000), "n": np.arange(20_000)}).result()
        before = take(store)
        store.sql("DELETE FROM t WHERE n = 7")
        taken = []
        for _ in range(5):
            taken.append(take(store))
            store.sql("UPDATE t SET n = n + 1 WHERE n > 100")
        assert [sql_of(store, each)("SELECT n FROM t WHERE id = 7").rows() for each in taken] == [[]] * 5
        assert len(builds) <= 1
        assert sql_of(store, before)("SELECT n FROM t WHERE id = 7").rows() == [(7,)]


class _WithoutPins(KvEngine):
    pin = None  # type: ignore[assignment]


def test_a_store_without_the_capability_has_no_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(KvPin, "execute")
    for engine in (lambda _: _WithoutPins(), "kv"):
        with crescando.open(engine=engine) as store:
            assert wait(take_snapshot(store._dispatcher), 20, what="the snapshot") is None
            assert next(take_snapshot(store._dispatcher)).done()
            eventually(lambda store=store: not hosted(store)[0].core.pins)
            if engine == "kv":
                fill(store)
                with store.pin("t") as pinned, pytest.raises(PluginError, match="read_pinned"):
                    pinned.table("t")


def test_a_pinned_snapshot_answers_queries_and_refuses_writes() -> None:
    with crescando.open(storages=2) as store:
        fill(store)
        store.sql("CREATE TABLE u (s TEXT PRIMARY KEY, w INTEGER)")
        store.sql("CREATE TABLE other (id INTEGER PRIMARY KEY)")
        store.sql("INSERT INTO u VALUES ('s1', 10), ('s2', 20)")
        join = "SELECT w, count(*) FROM t JOIN u ON t.s = u.s GROUP BY w ORDER BY w"
        expected, joined = answers(store.sql), store.sql(join).rows()
        with store.pin("t", "u") as pinned:
            store.sql("DELETE FROM t")
            store.sql("DROP TABLE u")
            assert answers(pinned.sql) == expected
            assert pinned.sql(join).rows() == joined
            assert pinned.table("t").count("id < ?", params=[10]) == 10
            with pytest.raises(ReadFailedError):
                pinned.sql("SELECT 1 / (id - 7) FROM t")
            with pytest.raises(UnknownTableError):
                pinned.table("other")
            for text in (
                "DELETE FROM t",
                "INSERT INTO t VALUES (1, 1, 'a')",
                "INSERT INTO t SELECT * FROM t",
                "UPDATE t SET n = 1",
                "DROP TABLE t",
                "CREATE TABLE v (id INTEGER PRIMARY KEY)",
                "ALTER TABLE t DROP COLUMN n",
            ):
                with pytest.raises(StatementError, match="read-only"):
                    pinned.sql(text)
            with pytest.raises(StatementError, match="read-only"):
                pinned.table("t").insert([{"id": 1}]).result()
        with pytest.raises(SnapshotExpiredError, match="closed"):
            pinned.sql(QUERIES[0])
        assert store.tables() == ("other", "t")
        assert store.table("t").count() == 0


def test_a_large_result_arrives_in_pages() -> None:
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, x DOUBLE)")
        store.table("t").insert({"id": np.arange(600_000), "x": np.ones(600_000)}).result()
        snapshot = take(store)
        store.sql("UPDATE t SET x = 0")
        answer = sql_of(store, snapshot)("SELECT id, x, x + 1, x + 2, x + 3 FROM t")
        assert (len(answer), sum(answer.column("x"))) == (600_000, 600_000)
