"""Reads by key that bypass the log: when they do, and that they never miss a write."""

import datetime as dt
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest

import crescando
from crescando.errors import OperationError, ReadFailedError
from crescando.roles.storage.core import Storage
from tests.composition.direct_scans import through_the_log

ROW = (1, "a", Decimal("1.50"), dt.date(2020, 1, 2), None, 0.5, b"\xff")


@pytest.fixture
def store(tmp_path):
    with crescando.open(tmp_path / "db", sync="os") as store:
        store.sql(
            "CREATE TABLE t (k INT PRIMARY KEY, s TEXT, d DECIMAL(5, 2), day DATE, n INT, f REAL, b BLOB)"
        )
        store.sql("INSERT INTO t VALUES (?, ?, ?, ?, ?, ?, ?)", ROW)
        yield store


def is_direct(store, query="SELECT * FROM t WHERE k = 1"):
    """Return whether two reads ever share a position; background work can delay a single pair."""
    return any(store.sql(query).position == store.sql(query).position for _ in range(50))


@through_the_log()
def test_only_a_read_by_key_bypasses_the_log_and_it_has_the_same_result(store):
    assert is_direct(store)
    assert is_direct(store, "SELECT n + 1 FROM t WHERE k IN (1, 2) AND s = 'a' LIMIT 21")
    assert is_direct(store, "SELECT * FROM t WHERE s = 'a'")
    assert not is_direct(store, "SELECT * FROM t WHERE s >= 'a'")
    direct, scanned = (store.sql(f"SELECT * FROM t WHERE {each}") for each in ("k = 1", "s >= 'a'"))
    assert direct.rows() == scanned.rows() == [ROW]
    assert direct.to_arrow() == scanned.to_arrow()
    assert store.sql("SELECT * FROM t WHERE k = 2").to_arrow().schema == scanned.to_arrow().schema
    with pytest.raises(ReadFailedError, match="division by zero"):
        store.sql("SELECT k / (k - 1) FROM t WHERE k = 1")


def test_a_read_follows_the_writes_of_its_session_that_are_in_flight(store):
    for n in range(50):
        write = store.table("t").update("k = 1", {"n": n})
        read = store.table("t").select(["n"], where="k = 1")
        assert read.rows() == [(n,)]
        assert read.position > write.result().position


def stale_reads(store):
    """Count the reads that miss a write which another session has seen become stable."""
    known, is_over = [0], threading.Event()

    def read():
        with store.session("reader") as session:
            n_stale = 0
            while not is_over.is_set():
                floor = known[0]
                n_stale += session.sql("SELECT coalesce(n, 0) FROM t WHERE k = 1").rows()[0][0] < floor
                is_over.wait(0.0002)
            return n_stale

    with ThreadPoolExecutor(1) as pool:
        counted = pool.submit(read)
        try:
            for n in range(1, 150):
                store.table("t").update("k = 1", {"n": n}).stable()
                known[0] = n
        finally:
            is_over.set()
        return counted.result()


def test_a_read_sees_every_stable_write_of_other_sessions(store):
    assert stale_reads(store) == 0


def test_a_replica_is_closed_while_it_has_queued_work(store, monkeypatch):
    with store.session("other") as other:
        monkeypatch.setattr(Storage, "_start_cycle", lambda *_: None)
        write = other.table("t").update("k = 1", {"n": 7})
        storage = next(x.core for x in store.cluster._processes.values() if isinstance(x.core, Storage))
        while not store.cluster._loop.call(lambda: len(storage.waiting)):
            pass
        read = store.sql_nowait("SELECT n FROM t WHERE k = 1")
        monkeypatch.undo()
        other.table("t").count()
        assert (read.result().rows(), write.result().affected) == ([(7,)], 1)


def test_reads_take_the_log_once_there_is_another_storage_process_or_a_failure(store):
    store.cluster.kill(store.cluster.routers()[0])
    with pytest.raises(OperationError):
        store.sql("SELECT * FROM t WHERE k = 1", timeout_s=0.3)
    with crescando.open(storages=2) as larger:
        larger.sql("CREATE TABLE t (k INT PRIMARY KEY)")
        assert not is_direct(larger)


@through_the_log()
def test_random_reads_of_keys_and_intervals_equal_those_of_a_scan(store):
    rng = random.Random(0)
    rows = [
        (k, rng.choice((None, "a", f"é{k}")), Decimal(k % 7), None, rng.choice((None, k % 5)), k / 4, b"")
        for k in rng.sample(range(-300, 1), 200) + rng.sample(range(2, 900), 600)
    ]
    store.sql_many("INSERT INTO t VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
    assert is_direct(store, "SELECT sum(n) FROM t WHERE k BETWEEN 1 AND 256")
    assert not is_direct(store, "SELECT sum(n) FROM t WHERE k BETWEEN 1 AND 257")
    queries = (
        "SELECT * FROM t WHERE {} ORDER BY k",
        "SELECT s, n + 1 FROM t WHERE {} AND n > 1 ORDER BY 1 DESC, 2 LIMIT 5 OFFSET 1",
        "SELECT count(*) FROM t WHERE {}",
        "SELECT count(*), sum(d), avg(f), min(s), count(DISTINCT n) FROM t WHERE {}",
        "SELECT DISTINCT s, n FROM t WHERE {} ORDER BY 1, 2",
        "SELECT n, max(k) FROM t WHERE {} GROUP BY n HAVING count(*) > 1 ORDER BY 1 LIMIT 3",
    )
    for _ in range(150):
        low, keys = (
            rng.randrange(-320, 920),
            ", ".join(str(rng.randrange(900)) for _ in range(rng.choice((3, 90)))),
        )
        high = low + rng.choice((-1, 0, 5, 200))
        bounds = f"{{k}} {rng.choice(('>', '>='))} {low} AND {{k}} {rng.choice(('<', '<='))} {high}"
        where, query = rng.choice((bounds, f"{{k}} IN ({keys}, NULL)")), rng.choice(queries)
        direct, scanned = (store.sql(query.format(where.format(k=each))) for each in ("k", "k + 0"))
        assert (direct.rows(), direct.types) == (scanned.rows(), scanned.types), (query, where)
        if rng.random() < 0.2:
            store.sql(
                rng.choice(("DELETE FROM t WHERE {}", "UPDATE t SET n = n + 1 WHERE {}")).format(
                    f"k IN ({keys}) AND n = 1"
                )
            )
