"""Large joined writes, upserts and changes of keys are merged beside other clients, with real thresholds."""

import shutil
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random
from unittest.mock import patch

import numpy as np
import pytest

import crescando
from crescando.client.locks.table import LockTable
from crescando.client.transactions.atomic.write import AtomicWrite
from crescando.client.transactions.buffer.overlay import KeyedOverlay
from crescando.client.transactions.merging.merge import Merge
from crescando.client.transactions.merging.staging import StagingTable
from crescando.engine.preparing import LARGE_ROWS
from crescando.errors import (
    ConflictError,
    ConstraintError,
    MemoryFullError,
    NotSupportedError,
    ReadCancelledError,
    RowsRejectedError,
    StatementError,
)
from crescando.roles.limits import StorageLimits
from crescando.spec import ClusterSpec
from tests.branches import all_large
from tests.cluster.test_large_writes import eventually, waits_for_lock
from tests.scale import quick_cases

pytestmark = pytest.mark.real_thresholds

N_ROWS = 3 * LARGE_ROWS
JOINED = "UPDATE t SET n = t.n + b.n FROM bonus b WHERE b.kind = t.kind"


def filled(store, n_rows=N_ROWS):
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, kind BIGINT, n BIGINT, visits BIGINT, name TEXT)")
    ids, zeros = np.arange(n_rows), np.zeros(n_rows, np.int64)
    rows = {"id": ids, "kind": ids % 2, "n": zeros, "visits": zeros, "name": ids.astype(str)}
    store.table("t").insert(rows).result()
    store.sql("CREATE TABLE bonus AS SELECT 1 AS kind, 10 AS n")
    store.sql("SELECT count(*) FROM t")
    return store


@pytest.fixture(params=[(1, 1), (3, 2)], ids=["one", "three"])
def store(request):
    spec = ClusterSpec(storages=request.param[0], replication=request.param[1])
    with crescando.open(spec=spec, timeout_s=120) as opened:
        yield filled(opened)


@pytest.fixture
def merges():
    with patch.object(Merge, "commit", autospec=True, side_effect=Merge.commit) as counted:
        yield counted


@contextmanager
def paused():
    """Hold merges before their commit; yield an event that is set when one has got there."""
    reached, released, commit = threading.Event(), threading.Event(), Merge.commit

    def held(merge):
        reached.set()
        assert released.wait(60)
        return commit(merge)

    with patch.object(Merge, "commit", held):
        try:
            yield reached
        finally:
            released.set()


def one(store, query):
    return store.sql(query).rows()[0]


def is_tidy(store):
    catalog = store._dispatcher.backend.catalog.refresh().result()
    return not any(each.is_hidden or each.locked_by for each in catalog.values())


def test_only_conflicting_writes_wait(store):
    other, late = store.session("other"), store.session("late")
    with ThreadPoolExecutor(2) as pool:
        with paused() as reached:
            large = pool.submit(store.sql, JOINED)
            assert reached.wait(60)
            other.sql("UPDATE t SET visits = 1, name = 'seen' WHERE id = 1")
            assert one(store, "SELECT sum(n) FROM t") == (0,)
            conflicting = pool.submit(late.sql, "UPDATE t SET n = 2 * n + 1 WHERE id = 1")
            assert waits_for_lock(store, conflicting)
        assert (large.result().affected, conflicting.result().affected) == (N_ROWS // 2, 1)
    assert one(store, "SELECT n, visits, name FROM t WHERE id = 1") == (21, 1, "seen")
    assert one(store, "SELECT sum(n) FROM t") == (5 * N_ROWS + 11,)
    assert is_tidy(store)


@pytest.mark.parametrize(
    ("statement", "waits"),
    [
        ("UPDATE t SET n = 1 WHERE id = 5", False),
        ("DELETE FROM t WHERE id < 9", False),
        ("INSERT INTO t (id, kind, n) VALUES (-1, 1, 0)", False),
        ("INSERT INTO t (id, kind, n, visits) VALUES (-1, 1, 0, 1)", True),
        ("UPDATE t SET visits = 1 WHERE id = 5", True),
        ("UPDATE t SET visits = 0 WHERE id = 101", True),
        ("DELETE FROM t WHERE id = 101", True),
        ("UPDATE bonus SET n = 3", True),
    ],
)
def test_a_fence_covers_only_the_rows_of_its_conditions(statement, waits):
    with crescando.open() as store, ThreadPoolExecutor(2) as pool:
        filled(store).sql("UPDATE t SET visits = 1 WHERE id >= 100")
        with paused() as reached:
            large = pool.submit(store.sql, f"{JOINED} AND visits > 0")
            assert reached.wait(60)
            # A write without row locks whose guard finds a fenced row is repeated, instead of being queued.
            with patch.object(
                AtomicWrite, "_attempt", autospec=True, side_effect=AtomicWrite._attempt
            ) as tried:
                small = pool.submit(store.session("other").sql, statement)
                assert waits_for_lock(store, small, lambda: tried.call_count > 3) == waits
        assert (large.result().affected, small.result().rejected) == (N_ROWS // 2 - 50, 0)


def test_a_transaction_cannot_pass_a_fence(store):
    def double(transaction):
        transaction.sql("UPDATE t SET n = 2 * n + 1 WHERE id = 1")

    with ThreadPoolExecutor(2) as pool:
        with paused() as reached:
            large = pool.submit(store.sql, JOINED)
            assert reached.wait(60)
            small = pool.submit(store.session("other").run_transaction, double)
            assert waits_for_lock(store, small)
        large.result(), small.result()
    assert one(store, "SELECT n FROM t WHERE id = 1") == (21,)


def test_concurrent_merges_take_turns(store):
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda name: store.session(name).sql(JOINED), "abc"))
    assert one(store, "SELECT sum(n), max(n) FROM t") == (15 * N_ROWS, 30)


def test_a_cancelled_merge_leaves_nothing(store):
    with paused() as reached:
        handle = store.sql_nowait(JOINED)
        assert reached.wait(60)
        handle.cancel()
    with pytest.raises(ReadCancelledError):
        handle.result()
    assert one(store, "SELECT sum(n) FROM t") == (0,)
    assert is_tidy(store)


def test_an_upsert_returns_its_rows_in_order(store, merges):
    result = store.sql(f"""
        INSERT INTO t (id, n) SELECT id + {N_ROWS // 2}, kind + 1 FROM t ORDER BY id DESC
        ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n WHERE excluded.n > 1 RETURNING id, n, name""")
    keys = [key for key in range(N_ROWS // 2, 3 * N_ROWS // 2)[::-1] if key % 2 or key >= N_ROWS]
    assert result.rows() == [(key, key % 2 + 1, str(key) if key < N_ROWS else None) for key in keys]
    assert one(store, "SELECT count(*), sum(n) FROM t") == (3 * N_ROWS // 2, 5 * N_ROWS // 4)
    with pytest.raises(StatementError, match="second time") as error:
        store.sql("INSERT INTO t (id) SELECT id / 2 FROM t ON CONFLICT (id) DO UPDATE SET n = t.n + 1")
    assert (error.value.sqlstate, merges.call_count) == ("21000", 1)


def test_inserted_rows_get_identity_values_and_move_the_counter(store):
    store.sql("CREATE TABLE u (id BIGINT GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, n BIGINT)")
    returned = store.sql("INSERT INTO u (n) SELECT id FROM t ORDER BY id RETURNING id - n").rows()
    assert returned == [(1,)] * N_ROWS
    store.sql(f"INSERT INTO u SELECT id + {5 * N_ROWS}, 0 FROM t RETURNING id")
    assert one(store, "INSERT INTO u (n) VALUES (0) RETURNING id") == (6 * N_ROWS,)
    store.sql("CREATE TABLE keyless (n BIGINT)")
    assert len(store.sql("INSERT INTO keyless SELECT kind FROM t RETURNING n").rows()) == N_ROWS
    assert one(store, "SELECT count(*), sum(n) FROM keyless") == (N_ROWS, N_ROWS // 2)


def test_keys_change_and_cascade_through_the_table_api(store, merges):
    store.sql("CREATE UNIQUE INDEX names ON t (name)")
    store.sql(
        "CREATE TABLE c (id BIGINT PRIMARY KEY, t BIGINT REFERENCES t ON UPDATE CASCADE ON DELETE CASCADE)"
    )
    store.sql("INSERT INTO c SELECT id, id FROM t")
    table = store.table("t")
    assert table.update("id >= 0", {"id": crescando.col("id") + 1}).result().affected == N_ROWS
    assert one(store, "SELECT count(*) FROM c WHERE t = id + 1") == (N_ROWS,)
    with pytest.raises(ConstraintError, match="'names'") as error:
        store.sql("UPDATE t SET name = CASE WHEN id = 7 THEN '0' ELSE name || 'x' END WHERE id > 1")
    assert (error.value.sqlstate, error.value.key) == ("23505", ("0",))
    with pytest.raises(RowsRejectedError, match="division"):
        store.sql("UPDATE t SET id = id + 1 / (id - 9)")
    assert table.delete(where="id > 10").result().affected == N_ROWS - 10
    assert one(store, "SELECT count(*), max(t) FROM c") == (10, 10)
    assert merges.call_count == 2
    assert is_tidy(store)


def test_a_long_list_is_merged(store, merges):
    assert (
        store.sql("DELETE FROM t WHERE id IN (SELECT id + 1 FROM t WHERE kind = 0)").affected == N_ROWS // 2
    )
    assert (one(store, "SELECT max(kind) FROM t"), merges.call_count) == ((0,), 1)


def test_merges_are_replayed(tmp_path):
    with crescando.open(tmp_path) as store, all_large():
        filled(store, 100).sql(JOINED)
        store.sql("UPDATE t SET id = -id WHERE id < 10")
        store.sql("INSERT INTO t (id) SELECT id + 50 FROM t ON CONFLICT (id) DO UPDATE SET name = 'again'")
        expected = store.sql("SELECT * FROM t ORDER BY id").rows()
        copy = shutil.copytree(tmp_path, tmp_path.with_name(f"{tmp_path.name}-crashed"))
    with crescando.open(copy) as store:
        assert store.sql("SELECT * FROM t ORDER BY id").rows() == expected
        assert is_tidy(store)


def test_another_engine_uses_transactions():
    with crescando.open(spec=ClusterSpec(engine="kv")) as store, all_large():
        assert filled(store, 100).sql(JOINED).affected == 50
        with pytest.raises(NotSupportedError, match="in parts"):
            store.sql("INSERT INTO t (id) SELECT i FROM generate_series(100, 70000) AS i RETURNING id")


def test_a_merge_that_does_not_fit_changes_nothing():
    with crescando.open(spec=ClusterSpec(storage=StorageLimits(memory_bytes=48 << 20))) as store:
        filled(store)
        with pytest.raises(MemoryFullError):
            store.sql("UPDATE t SET name = repeat(name, 200) FROM bonus WHERE bonus.kind = t.kind")
        assert one(store, "SELECT max(length(name)) FROM t") == (len(str(N_ROWS)),)
        assert is_tidy(store)
        eventually(lambda: store.sql(JOINED).affected)


def _two_tables(store, definition, n_rows):
    store.sql("CREATE TABLE s (id INT PRIMARY KEY, x FLOAT8)")
    store.table("s").insert({"id": np.arange(n_rows), "x": np.arange(n_rows, dtype=float)}).result()
    store.sql(f"CREATE TABLE t (id INT PRIMARY KEY, {definition})")
    store.sql("INSERT INTO t SELECT id, id FROM s WHERE id % 2 = 0")


PROPOSED = "INSERT INTO t SELECT id, id FROM s WHERE id >= ? ON CONFLICT"


@pytest.mark.parametrize(
    ("definition", "statement"),
    [
        ("n INT", f"{PROPOSED} (id) DO UPDATE SET id = excluded.id RETURNING id"),
        ("n FLOAT8 UNIQUE", f"{PROPOSED} DO NOTHING"),
        ("n FLOAT8", "UPDATE t SET n = s.id + ? + 1 FROM s WHERE s.x = t.n"),
        ("n INT UNIQUE NULLS NOT DISTINCT", f"{PROPOSED} (n) DO UPDATE SET n = -t.n"),
        ("n INT", f"{PROPOSED} (id) DO UPDATE SET n = t.n / excluded.n"),
        ("n INT", f"{PROPOSED} (id) DO UPDATE SET n = t.n + 2147483600"),
    ],
)
def test_the_size_of_a_statement_does_not_change_its_outcome(definition, statement, monkeypatch):
    def outcome(large_rows):
        monkeypatch.setattr("crescando.client.transactions.write_paths.LARGE_ROWS", large_rows)
        with crescando.open() as store:
            _two_tables(store, definition, 100)
            try:
                result = store.sql(statement, [0]).affected
            except RowsRejectedError as error:
                result = error.sqlstate, error.affected, error.rejected
            return result, sorted(store.sql("SELECT * FROM t").rows())

    with patch.object(Merge, "__init__", autospec=True, side_effect=Merge.__init__) as begun:
        small = outcome(1_000)
        assert not begun.called
        assert outcome(10) == small
        assert begun.called


@quick_cases("*-REPLACE", "(id INT UNIQUE, a INT UNIQUE*")
@pytest.mark.parametrize("action", ["REPLACE", "IGNORE"])
@pytest.mark.parametrize(
    "definition",
    [
        "(id INT PRIMARY KEY, a INT, b INT CHECK (b >= 0))",
        "(id INT PRIMARY KEY, a INT UNIQUE, b INT UNIQUE)",
        "(id INT PRIMARY KEY, a INT UNIQUE, b INT) WITH (partition_key = b)",
        "(id INT UNIQUE, a INT UNIQUE, b INT)",
        "(id INT UNIQUE, a INT, b INT, PRIMARY KEY (id, a, b))",
    ],
)
def test_replacing_and_ignoring_do_not_depend_on_the_size(definition, action, merges):
    def outcomes(store):
        random = Random(definition)
        store.sql(f"CREATE TABLE t {definition}")
        store.sql("CREATE TABLE c (t INT REFERENCES t (id) ON DELETE CASCADE)")
        for n_values in (400, 60, 30, 100):
            rows = ", ".join(str(tuple(random.randrange(n_values) for _ in range(3))) for _ in range(25))
            result = store.sql(f"INSERT OR {action} INTO t SELECT * FROM (VALUES {rows}) AS v RETURNING *")
            yield (
                result.affected,
                result.rows(),
                *(sorted(store.sql(f"SELECT * FROM {x}").rows()) for x in "tc"),
            )
            store.sql("INSERT INTO c SELECT id FROM t")

    with crescando.open() as store:
        small = list(outcomes(store))
    with crescando.open(storages=2) as store, all_large():
        assert list(outcomes(store)) == small
    assert merges.call_count == 4


def test_a_transaction_waits_for_a_merge_and_conflicts_only_with_its_rows():
    with crescando.open() as store, ThreadPoolExecutor(3) as pool:
        during, after = filled(store).session("during").begin(), store.session("after").begin()
        during.sql("UPDATE t SET visits = 1 WHERE id = 1")
        after.sql("UPDATE t SET visits = 1 WHERE id = 2")
        after.sql("SELECT sum(n) FROM t")
        with paused() as reached:
            large = pool.submit(store.sql, JOINED)
            assert reached.wait(60)
            during.commit()
            merged, unrelated = (store.session(name).begin() for name in ("merged", "unrelated"))
            merged.sql("UPDATE t SET n = 1 WHERE id = 1")
            unrelated.sql("DELETE FROM t WHERE id = 4")
            commits = [pool.submit(each.commit) for each in (merged, unrelated)]
            eventually(lambda: len(LockTable.of(merged._dispatcher).all_waits()) == 1)
        large.result()
        assert [type(each.exception()) for each in commits] == [ConflictError, type(None)]
        with pytest.raises(ConflictError):
            after.commit()
        assert store.sql("SELECT id FROM t WHERE visits = 1").rows() == [(1,)]


def test_actions_update_rows_that_are_already_staged(merges):
    key = "INT REFERENCES staff ON UPDATE CASCADE ON DELETE SET NULL"
    with crescando.open(storages=2) as store:
        store.sql(f"CREATE TABLE staff (id INT PRIMARY KEY, name TEXT, boss {key})")
        store.sql(f"CREATE TABLE mail (sender {key}, receiver {key})")
        store.sql("INSERT INTO staff SELECT i, 'old', nullif(i / 2, 0) FROM generate_series(1, 40) AS i")
        store.sql("INSERT INTO mail SELECT a.id, b.id FROM staff a, staff b WHERE a.id + b.id IN (9, 41)")
        staff, mail = (store.sql(f"SELECT * FROM {each}").rows() for each in ("staff", "mail"))
        with all_large():
            store.sql("UPDATE staff SET id = id + 1, name = 'new' FROM (SELECT 4 AS n) s WHERE id > n")
            store.sql("DELETE FROM staff WHERE id BETWEEN 15 AND 25")

        def moved(key):
            return None if key is None or 14 <= key <= 24 else key + (key > 4)

        expected = [(moved(x), "new" if x > 4 else "old", moved(boss)) for x, _, boss in staff if moved(x)]
        assert Counter(store.sql("SELECT * FROM staff").rows()) == Counter(expected)
        assert Counter(store.sql("SELECT * FROM mail").rows()) == Counter(tuple(map(moved, x)) for x in mail)
        assert merges.call_count == 2
        assert is_tidy(store)


def test_a_joined_delete_needs_no_room_for_staged_rows():
    full = MemoryFullError("no room")
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, k BIGINT)")
        store.table("t").insert({"id": np.arange(24_000), "k": np.arange(24_000) % 2}).result()
        store.sql("CREATE TABLE s AS SELECT 1 AS k")
        with patch.object(StagingTable, "write", side_effect=full) as write:
            assert store.sql("DELETE FROM t USING s WHERE t.k = s.k").affected == 12_000
        assert write.called


def test_an_upsert_that_repeats_a_key_looks_its_rows_up():
    """Testing all earlier rows for each group of keys would take quadratic time."""
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT)")
        store.sql("CREATE TABLE child (id BIGINT REFERENCES t ON DELETE CASCADE)")
        store.table("t").insert({"id": np.arange(20_001), "n": np.ones(20_001, int)}).result()
        with patch.object(KeyedOverlay, "fetch", side_effect=AssertionError):
            store.sql("INSERT INTO t SELECT id % 20000, 1 FROM t ON CONFLICT (id) DO UPDATE SET n = t.n + 1")
        assert store.sql("SELECT sum(n), max(n) FROM t").rows() == [(40_002, 3)]
