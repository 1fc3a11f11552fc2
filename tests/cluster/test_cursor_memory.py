"""A cursor keeps its result while its table changes and memory is short, and retains little for that."""

import time
from collections import Counter
from contextlib import suppress

import numpy as np
import pytest

import crescando
from crescando import col, dbapi
from crescando.client.bulk import snapshot_pages
from crescando.client.bulk.pin import bind_read
from crescando.client.bulk.snapshot import take_snapshot
from crescando.client.futures.waiting import wait
from crescando.client.memory.pool import POOL
from crescando.engine.scan.pins import ScanPin
from crescando.errors import (
    ConflictError,
    MemoryFullError,
    ReadFailedError,
    ReadLostError,
    SnapshotExpiredError,
    StatementError,
)
from crescando.roles.storage.bulk import pin_worker
from crescando.spec import ClusterSpec, StorageLimits
from tests.tiny_pages import tiny_pages

MIB, N, PAGE, BATCH = 1 << 20, 20_000, 500, 2_000
PARTITIONED = {"storages": 3, "replication": 2}
JOIN = "SELECT id, n, name FROM t JOIN kinds ON kind = n"


@pytest.fixture(autouse=True)
def small_thresholds(monkeypatch):
    """Streams are short, and get no help from the client's reading ahead."""
    monkeypatch.setattr(snapshot_pages, "PAUSE_S", 3_600)
    monkeypatch.setattr(pin_worker, "UNRESERVED_BYTES", 0)
    with tiny_pages(PAGE):
        yield


def rows(start, stop):
    ids = np.arange(start, stop)
    return {"id": ids, "n": ids % 7, "x": ids / 3, "note": [f"n{each}".ljust(100, "x") for each in ids]}


def create(store, name, n_rows=N, key="PRIMARY KEY"):
    store.sql(f"CREATE TABLE {name} (id BIGINT {key}, n BIGINT, x DOUBLE, note TEXT)")
    for start in range(0, n_rows, BATCH):
        store.table(name).insert(rows(start, start + BATCH)).result()


def opened(limits=None, **options):
    store = crescando.open(spec=ClusterSpec(storage=limits or StorageLimits(), **options))
    store.sql("CREATE TABLE kinds (kind BIGINT PRIMARY KEY, name TEXT, remark TEXT)")
    store.sql_many("INSERT INTO kinds VALUES (?, ?, 'none')", [(n, f"k{n}") for n in range(7)])
    return store


def total(store, counter):
    return sum(each.get(counter, 0) for each in store.cluster.statistics().values())


def eventually(condition):
    end_s = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.01)


def rows_of(pages):
    return Counter(row for page in pages for row in page)


def whole(store, sql):
    return Counter(store.sql_nowait(sql).result().rows())


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
@pytest.mark.parametrize("sql", ["SELECT id FROM t WHERE n < 6", JOIN, f"{JOIN} WHERE 7 / (n + 1) > 0"])
def test_a_stream_retains_only_the_tables_and_columns_that_it_reads(sql, key):
    with opened() as store:
        create(store, "t", key=key)
        create(store, "other")
        expected, stream = whole(store, sql), store.stream(sql)
        store.sql("DROP TABLE other")
        store.sql("UPDATE t SET x = x / 7, note = NULL")
        store.sql("UPDATE kinds SET remark = 'some'")
        store.sql("ALTER TABLE t DROP COLUMN note")
        assert total(store, "pinned_bytes") == 0
        store.sql("UPDATE t SET n = 6 - n")
        assert total(store, "pinned_bytes") > 0
        assert rows_of(stream) == expected


@pytest.mark.parametrize("options", [{}, PARTITIONED], ids=["embedded", "three nodes"])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_no_replica_retains_more_once_the_transaction_has_ended(in_transaction, options):
    with opened(**options) as store:
        create(store, "t")
        create(store, "other")
        queries = ["SELECT id FROM t WHERE n < 6", "SELECT id, x FROM t"]
        expected = [whole(store, each) for each in queries]
        with store.begin(isolation="serializable") as transaction:
            streams = [(transaction if in_transaction else store).stream(each) for each in queries]
            store.sql("UPDATE other SET n = n + 1")
            assert transaction.sql("SELECT max(n) FROM other").rows() == [(6 if in_transaction else 7,)]
        store.sql("UPDATE t SET note = NULL")
        eventually(lambda: not total(store, "pinned_bytes"))
        store.sql("UPDATE t SET x = x / 7")
        assert total(store, "pinned_bytes") > 0
        assert rows_of(streams.pop()) == expected.pop()
        eventually(lambda: not total(store, "pinned_bytes"))
        store.sql("DROP TABLE t")
        assert rows_of(streams.pop()) == expected.pop()


def test_the_streams_of_two_transactions_narrow_the_version_that_they_share():
    with opened() as store:
        create(store, "t")
        queries, streams = ["SELECT n FROM t", "SELECT x FROM t"], []
        expected = [whole(store, each) for each in queries]
        for query in queries:
            with store.begin(isolation="serializable") as transaction:
                streams.append(transaction.stream(query))
        store.sql("UPDATE t SET note = NULL")
        eventually(lambda: not total(store, "pinned_bytes"))
        store.sql("UPDATE t SET n = 6 - n, x = 0")
        assert list(map(rows_of, streams)) == expected


def test_a_stream_does_not_narrow_the_snapshot_of_another_transaction():
    with opened() as store:
        create(store, "t")
        create(store, "other")
        expected = [whole(store, each) for each in ("SELECT id, note FROM t", JOIN, "SELECT n FROM t")]
        with store.begin(isolation="serializable") as witness:
            witness.sql("SELECT count(*) FROM t")
            with store.begin(isolation="serializable") as first:
                join = first.stream(JOIN)
            with store.begin(isolation="serializable") as second:
                narrow = second.stream("SELECT n FROM t")
            store.sql("UPDATE t SET note = NULL, n = 6 - n")
            store.sql("DROP TABLE other")
            assert rows_of(witness.stream("SELECT id, note FROM t")) == expected[0]
        store.sql("UPDATE t SET x = 0")
        assert [rows_of(join), rows_of(narrow)] == expected[1:]


def test_a_narrow_stream_does_not_expose_an_older_snapshot_to_writes():
    with opened() as store:
        create(store, "t")
        sql = "SELECT id, x FROM t"
        expected, older, newer = whole(store, sql), store.stream(sql), store.stream("SELECT n FROM t")
        store.sql(f"UPDATE t SET x = -1 WHERE id = {N - 1}")
        store.sql("UPDATE t SET x = -2")
        assert rows_of(older) == expected
        assert rows_of(newer).total() == N


def test_a_pin_rejects_a_read_of_a_column_that_it_has_dropped():
    with opened() as store:
        create(store, "t")
        dispatcher, table = store._dispatcher, store.table("t").schema
        kept, dropped = (bind_read(dispatcher, table, [col(each)], None, ()) for each in ("n", "x"))
        snapshot = wait(take_snapshot(dispatcher, [table.id]), 20, what="the snapshot")
        pages = snapshot_pages.SnapshotPages(dispatcher, snapshot, kept, 20)
        assert len(next(pages)) == PAGE
        sent = snapshot.send([kept, dropped])
        eventually(lambda: all(each.done() for each in sent))
        assert [each.exception() is None for each in sent] == [True, False]
        with pytest.raises(StatementError, match="only the columns of its earlier reads"):
            next(snapshot_pages.SnapshotPages(dispatcher, snapshot, dropped, 20))


@pytest.mark.parametrize("options", [{}, {"engine": "kv"}], ids=["scan", "kv"])
@pytest.mark.parametrize("level", [None, "READ COMMITTED", "SERIALIZABLE"])
def test_a_cursor_can_empty_a_full_store(level, options):
    with opened(StorageLimits(memory_bytes=4 * MIB), **options) as store:
        create(store, "t", 0)
        n_rows = 0
        with suppress(MemoryFullError):
            while True:
                store.table("t").insert(rows(n_rows, n_rows + BATCH)).result()
                n_rows += BATCH
        connection = dbapi.connect(store)
        connection.isolation_level = level
        cursor, found = connection.execute("SELECT id, note FROM t"), []
        connection.commit()
        while page := cursor.fetchmany(BATCH):
            found += [key for key, _ in page]
            store.sql("DELETE FROM t WHERE id >= ? AND id <= ?", [page[0][0], page[-1][0]])
        assert sorted(found) == list(range(n_rows))
        eventually(lambda: not total(store, "pins"))


def test_what_a_stream_retains_leaves_the_room_of_writes_unchanged():
    with opened(StorageLimits(memory_bytes=4 * MIB)) as store:
        create(store, "t")
        expected, stream = whole(store, "SELECT * FROM t"), store.stream("SELECT * FROM t")
        for _ in range(2):
            store.sql("DROP TABLE t")
            create(store, "t")
        assert rows_of(stream) == expected


@pytest.mark.parametrize("options", [{}, PARTITIONED], ids=["embedded", "three nodes"])
@pytest.mark.parametrize("sql", ["SELECT id, note FROM t WHERE id % 5 = 0", f"{JOIN} WHERE note LIKE 'n%'"])
def test_the_remaining_pages_replace_a_larger_snapshot(sql, options):
    with opened(StorageLimits(pinned_bytes=100), **options) as store:
        create(store, "t")
        expected, stream = whole(store, sql), store.stream(sql)
        pages = [next(stream)]
        store.sql("DROP TABLE t")
        eventually(lambda: not total(store, "pinned_bytes"))
        assert rows_of([*pages, *stream]) == expected
        eventually(lambda: not total(store, "pins"))


def test_a_filter_that_matches_only_the_first_rows_does_not_keep_the_snapshot(monkeypatch):
    monkeypatch.setattr("crescando.engine.scan.bulk.pinned.SCAN_ROWS", PAGE)
    with opened(StorageLimits(pinned_bytes=100)) as store:
        create(store, "t")
        stream = store.stream(f"SELECT note, note, note FROM t WHERE id < {3 * PAGE}")
        store.sql("DROP TABLE t")
        eventually(lambda: not total(store, "pinned_bytes"))
        assert rows_of(stream).total() == 3 * PAGE


def test_a_snapshot_that_is_smaller_than_the_rest_stays():
    with opened(StorageLimits(pinned_bytes=100)) as store:
        create(store, "t")
        expected, stream = whole(store, "SELECT * FROM t"), store.stream("SELECT * FROM t")
        with store.begin(isolation="serializable") as witness:
            witness.sql("SELECT count(*) FROM t")
            store.sql("UPDATE t SET x = 1 / (x + 1)")
            eventually(lambda: total(store, "pins") == 1)  # Storage has enforced its limit.
        assert total(store, "pinned_bytes") > 100
        assert rows_of(stream) == expected


def test_a_cursor_outlives_the_snapshot_of_its_transaction():
    with opened(StorageLimits(pinned_bytes=100)) as store:
        create(store, "t")
        transaction = store.begin(isolation="serializable")
        stream = transaction.stream("SELECT id FROM t")
        store.sql("TRUNCATE t")
        # The statistics can lag behind the write, so only the error shows the eviction.
        with pytest.raises((SnapshotExpiredError, ConflictError), match="free memory"):
            eventually(lambda: transaction.sql("SELECT count(*) FROM kinds").rows() != [(7,)])
        transaction.rollback()
        assert rows_of(stream) == Counter((each,) for each in range(N))


def test_an_error_in_a_page_that_was_computed_ahead_follows_the_earlier_pages():
    with opened(StorageLimits(pinned_bytes=100)) as store:
        create(store, "t", 100_000)
        stream = store.stream("SELECT 1 / (id - 99999) FROM t WHERE note LIKE 'n%'")
        store.sql("DROP TABLE t")
        eventually(lambda: not total(store, "pinned_bytes"))
        assert len(next(stream)) == len(next(stream)) == len(next(stream))
        with pytest.raises(ReadFailedError, match="division by zero"):
            list(stream)


def test_a_rest_that_does_not_fit_keeps_its_snapshot_until_the_process_is_out_of_memory(monkeypatch):
    with opened(StorageLimits(pinned_bytes=100)) as store:
        create(store, "t")
        sql = "SELECT id FROM t WHERE note LIKE 'n%'"
        kept, lost = store.stream(sql), store.stream(sql)
        checks = []
        monkeypatch.setattr(ScanPin, "available_bytes", lambda _: checks.append(1) or -(1 << 40))
        store.sql("DROP TABLE t")
        eventually(lambda: len(checks) >= 4)
        assert rows_of(kept).total() == N
        with monkeypatch.context() as patched:
            patched.setattr(POOL, "_measure", lambda: (1 << 30, 0))
            store.sql("UPDATE kinds SET remark = 'some'")
            eventually(lambda: not total(store, "pinned_bytes"))
        with pytest.raises(ReadLostError, match="out of memory"):
            list(lost)
