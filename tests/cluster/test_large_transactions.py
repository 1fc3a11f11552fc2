"""Transactions with large writes run on forks, beside other sessions and with real thresholds."""

import gc
import shutil
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import nullcontext
from random import Random

import numpy as np
import pytest

import crescando
from crescando import col
from crescando.client.locks.statements import fences, implicit
from crescando.client.transactions import write_paths
from crescando.client.transactions.commit import passage
from crescando.client.transactions.drafts import draft
from crescando.client.transactions.drafts.rows import FLUSHED_MAX
from crescando.client.transactions.forks.statement import ForkedChange
from crescando.errors import (
    ConflictError,
    ConstraintError,
    CrescandoError,
    DeadlineError,
    DeadlockError,
    LockNotAvailableError,
    MemoryFullError,
    RefusedError,
    RowsRejectedError,
)
from crescando.roles.limits import StorageLimits
from crescando.spec import ClusterSpec
from crescando.tools.cli.elastic import _format_statements
from tests.cluster.test_large_writes import eventually, statements
from tests.cluster.test_merges import JOINED, filled, is_tidy, one
from tests.scale import quick_cases, scaled

pytestmark = pytest.mark.real_thresholds

N_ROWS = 4 * write_paths.LARGE_ROWS
HALF = N_ROWS // 2
ODD = "UPDATE t SET n = n + 10 WHERE kind = 1"

both_modes = pytest.mark.parametrize("locks", [False, True], ids=["serializable", "read committed"])


@pytest.fixture(params=[(1, 1), (3, 2)], ids=["one", "three"])
def store(request):
    with crescando.open(spec=ClusterSpec(storages=request.param[0], replication=request.param[1])) as opened:
        yield filled(opened, N_ROWS)
        eventually(lambda: is_tidy(opened))


@pytest.fixture
def pool():
    with ThreadPoolExecutor(4) as opened:
        yield opened


def total(reader):
    return one(reader, "SELECT sum(n) FROM t")[0]


def has_fork(store):
    return bool(store._dispatcher.backend.catalog.refresh().result()["t"].fence.forks)


def is_waiting(future):
    return bool(wait([future], 0.3).not_done)


@quick_cases(every=3)
@both_modes
@pytest.mark.parametrize("statement", [ODD, JOINED])
def test_only_the_transaction_sees_its_rows(store, locks, statement):
    other = store.session("other")
    with store.begin(locks=locks) as tx:
        table = tx.table("t")
        assert table.count(col("n") == 10) == 0
        assert tx.sql(statement).affected == HALF
        assert has_fork(other)
        table.update(col("id") == 1, {"n": 0})
        assert table.count(col("n") == 10) == HALF - 1
        assert one(tx, "SELECT count(*) FROM t JOIN bonus USING (n)") == (HALF - 1,)
        assert total(other) == 0
    assert total(other) == 10 * (HALF - 1)


@both_modes
def test_only_conflicting_writes_wait(store, pool, locks):
    other = store.session("other")
    with store.begin(locks=locks) as tx:
        tx.sql(ODD)
        other.sql("UPDATE t SET n = 1 WHERE id = 0")
        other.sql("INSERT INTO t (id, kind, n) VALUES (-2, 0, 2)")
        with other.begin() as short:
            short.sql("DELETE FROM t WHERE id = 2")
        doubling = pool.submit(other.sql, "UPDATE t SET n = 2 * n WHERE id = 1")
        assert is_waiting(doubling)
        eventually(lambda: "waits for a transaction of" in _format_statements(statements(store)))
    doubling.result()
    assert one(store, "SELECT count(*), sum(n) FROM t") == (N_ROWS, 10 * HALF + 13)


def test_read_committed_does_not_reach_later_rows(store):
    other = store.session("other")
    with store.begin(locks=True) as tx:
        tx.sql("DELETE FROM t WHERE kind = 1")
        other.sql("INSERT INTO t (id, kind) VALUES (-1, 1)")
        other.sql("UPDATE t SET kind = 1 WHERE id = 0")
        assert one(tx, "SELECT count(*) FROM t WHERE kind = 1") == (2,)
    assert sorted(store.sql("SELECT id FROM t WHERE kind = 1").rows()) == [(-1,), (0,)]


def test_serializable_detects_write_skew(store):
    tx = store.begin()
    assert one(tx, "SELECT n FROM bonus") == (10,)
    tx.sql(ODD)
    with store.session("other").begin() as skewed:
        skewed.sql("UPDATE bonus SET n = ?", (total(skewed),))
    with pytest.raises(ConflictError):
        tx.commit()
    assert total(store) == 0


def test_an_exception_propagates_only_after_consistent_reads(store):
    def function(tx):
        first = total(tx)
        if not first:
            store.sql("UPDATE t SET n = 1 WHERE id = 0")
        tx.sql(ODD)
        raise KeyError(total(tx) - first)

    with pytest.raises(KeyError, match=str(10 * HALF)):
        store.run_transaction(function)


def test_changed_rows_are_locked_until_a_rollback_to_a_savepoint(store):
    with store.begin(locks=True) as tx, store.subsession().begin(locks=True) as other:
        tx.sql("SAVEPOINT before")
        tx.sql(ODD)
        assert other.sql("SELECT id FROM t WHERE id < 2 FOR UPDATE SKIP LOCKED").rows() == [(0,)]
        with pytest.raises(LockNotAvailableError):
            other.sql("SELECT id FROM t WHERE id = 3 FOR UPDATE NOWAIT")
        tx.sql("ROLLBACK TO before")
        assert other.sql("SELECT id FROM t WHERE id = 3 FOR UPDATE NOWAIT").rows() == [(3,)]
    assert total(store) == 0


@pytest.mark.parametrize("store", [(1, 1)], indirect=True)
@pytest.mark.parametrize("shares_locks", [False, True])
@pytest.mark.parametrize(
    "script",
    [
        "UPDATE t SET n = n WHERE kind = 1",
        "UPDATE t SET n = n WHERE kind = 1 RETURNING id",
        "UPDATE t SET n = odd.n FROM odd WHERE odd.id = t.id",
        "INSERT INTO t (id, n) SELECT id, n FROM odd ON CONFLICT (id) DO UPDATE SET n = excluded.n",
        f"{ODD}; UPDATE t SET n = n - 10 WHERE kind = 1",
        "DELETE FROM t WHERE kind = 1; INSERT INTO t SELECT * FROM odd",
    ],
)
def test_a_row_that_stays_equal_is_locked(store, pool, script, shares_locks):
    store.sql("CREATE TABLE odd AS SELECT * FROM t WHERE kind = 1")
    other = store.subsession() if shares_locks else store.session("other")
    other.locking.is_default = shares_locks
    with store.begin(locks=True) as tx:
        for statement in script.split(";"):
            tx.sql(statement)
        if shares_locks:
            other.sql("UPDATE t SET n = 0 WHERE id = 2")
        increment = pool.submit(other.sql, "UPDATE t SET n = n + 100 WHERE id = 1")
        assert is_waiting(increment)
        tx.sql("UPDATE t SET n = 1 WHERE id = 1")
    increment.result()
    assert total(store) == 101


@both_modes
def test_large_transactions_write_each_others_tables(store, locks):
    store.sql("CREATE TABLE u AS SELECT * FROM t")
    with store.begin(locks=locks) as first, store.session("other").begin(locks=locks) as second:
        first.sql(ODD)
        second.sql(ODD.replace(" t ", " u "))
        first.sql("UPDATE u SET n = 1 WHERE id = 0")
        second.sql("UPDATE t SET n = 1 WHERE id = 0")
    assert total(store) == one(store, "SELECT sum(n) FROM u")[0] == 10 * HALF + 1


@quick_cases(every=3)
@pytest.mark.parametrize("earlier", ["INSERT INTO child VALUES (-1, 5)", "DELETE FROM t WHERE id = 5"])
def test_new_keys_wait_for_earlier_transactions(store, pool, earlier):
    store.sql("CREATE TABLE child (id BIGINT PRIMARY KEY, of BIGINT UNIQUE REFERENCES t (id))")
    store.sql("INSERT INTO child (id) SELECT id FROM t")
    with store.begin(locks=True) as tx:
        with store.subsession().begin(locks=True) as other:
            other.sql(earlier)
            violating = pool.submit(tx.sql, "UPDATE child SET of = id WHERE id >= 0")
            assert is_waiting(violating)
        assert isinstance(violating.exception(), ConstraintError)


def test_a_view_does_not_wait_for_a_fork(store):
    with store.begin() as tx:
        tx.sql(ODD)
        tx.sql("CREATE VIEW v AS SELECT sum(n) FROM t")
    assert one(store, "SELECT * FROM v") == (10 * HALF,)


@quick_cases(every=3)
@pytest.mark.parametrize("statement", [ODD, JOINED])
def test_a_savepoint_undoes_a_write_of_unknown_outcome(store, monkeypatch, statement):
    def late(change, request, **options):
        submit(change, request, **options)
        raise DeadlineError("the reply is late")

    submit = ForkedChange.submit
    with store.begin() as tx:
        tx.sql(ODD)
        tx.sql("SAVEPOINT known")
        monkeypatch.setattr(ForkedChange, "submit", late)
        with pytest.raises((DeadlineError, RefusedError)):
            tx.sql(statement)
        with pytest.raises(RefusedError):
            total(tx)
        tx.sql("ROLLBACK TO known")
    assert total(store) == 10 * HALF


def test_a_deadlock_with_a_large_write_is_detected(store, pool):
    with store.begin(locks=True) as tx:
        other = store.subsession().begin(locks=True)
        other.sql("UPDATE bonus SET n = 0")
        tx.sql(ODD)
        blocked = pool.submit(tx.sql, "UPDATE bonus SET n = 1")
        assert is_waiting(blocked)
        with pytest.raises(DeadlockError):
            other.sql("UPDATE t SET n = 0 WHERE id = 1")
        other.rollback()
        blocked.result()
    assert total(store) == 10 * HALF


@quick_cases(every=3)
@both_modes
@pytest.mark.parametrize(
    "statement", ["INSERT INTO child VALUES (1)", "INSERT INTO t (id, name) VALUES (-1, 'x0')"]
)
def test_other_clients_cannot_break_a_constraint(store, pool, locks, statement):
    store.sql("CREATE TABLE child (of BIGINT REFERENCES t (id))")
    store.sql("ALTER TABLE t ADD UNIQUE (name)")
    with store.begin(locks=locks) as tx:
        tx.sql("DELETE FROM t WHERE kind = 1")
        tx.sql("UPDATE t SET name = 'x' || name")
        violating = pool.submit(store.session("other").sql, statement)
        assert is_waiting(violating)
    assert isinstance(violating.exception(), ConstraintError)


@quick_cases(every=3)
@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM t WHERE id = 1",
        "UPDATE t SET visits = 1",
        "ALTER TABLE t ADD COLUMN more INT",
        "ALTER TABLE t DROP COLUMN name",
        "ALTER TABLE t ADD CHECK (n >= 0)",
    ],
)
def test_an_idle_transaction_keeps_its_fork_while_another_waits(store, statement):
    tx = store.begin()
    tx.sql(ODD)
    expected = total(tx)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(store.session("other").sql, statement)
        assert is_waiting(waiting)
        assert total(tx) == expected
        tx.commit()
        waiting.result()
    assert total(store) > 0


@quick_cases(every=2)
@pytest.mark.parametrize("ending", ["closed", "forgotten", "closed subsession"])
def test_an_abandoned_transaction_frees_its_fork(store, ending):
    session = store.subsession() if "subsession" in ending else store.session("abandoned")
    tx = session.begin()
    tx.sql(ODD)
    assert has_fork(store)
    if "closed" in ending:
        session.close()
    else:
        del tx
        gc.collect()
    eventually(lambda: is_tidy(store))
    assert total(store) == 0


@both_modes
@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE t SET name = repeat(name, 1000)",
        "INSERT INTO t (id, name) SELECT -1 - id, repeat(name, 1000) FROM t",
    ],
)
def test_a_statement_that_outgrows_memory_fails_alone(locks, statement):
    with crescando.open(spec=ClusterSpec(storage=StorageLimits(memory_bytes=48 << 20))) as store:
        with filled(store, N_ROWS).begin(locks=locks) as tx:
            tx.sql(ODD)
            tx.sql("SAVEPOINT fitting")
            with pytest.raises(MemoryFullError):
                tx.sql(statement)
            store.session("other").sql("INSERT INTO bonus VALUES (2, 2)")
            tx.sql("ROLLBACK TO fitting")
            tx.sql(ODD)
        assert one(store, "SELECT sum(n), max(length(name)) FROM t") == (20 * HALF, 5)


@quick_cases(every=3)
@both_modes
def test_buffered_writes_move_to_the_fork(store, locks, monkeypatch):
    monkeypatch.setattr(write_paths, "BUFFERED_ROWS", 250)
    with store.begin(locks=locks) as tx:
        for first in range(N_ROWS, N_ROWS + 1_000, 100):
            tx.sql_many("INSERT INTO t (id, n) VALUES (?, 1)", [(x,) for x in range(first, first + 100)])
        assert has_fork(store)
        with pytest.raises(RowsRejectedError):
            tx.sql("INSERT INTO t (id) VALUES (?)", (N_ROWS,))
        tx.sql_many("UPDATE t SET n = n + 1 WHERE id = ?", [(x % 700,) for x in range(1_000)])
    assert total(store) == 2_000


def test_identity_values_stay_distinct(store):
    store.sql("CREATE TABLE log (id BIGINT GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, n BIGINT)")
    with store.begin(locks=True) as tx:
        tx.sql("INSERT INTO log (n) SELECT n FROM t")
        store.session("other").sql("INSERT INTO log (n) VALUES (1)")
        tx.sql("INSERT INTO log (n) VALUES (1)")
    store.sql("INSERT INTO log (n) VALUES (1)")
    assert one(store, "SELECT count(DISTINCT id), sum(n) FROM log") == (N_ROWS + 3, 3)


def test_a_feed_receives_the_commit(store):
    with store.table("t").subscribe("id < 4") as feed:
        next(feed)
        with store.begin() as tx:
            tx.sql(ODD)
            tx.sql("DELETE FROM t WHERE id = 2")
            assert feed.poll(0.1) is None
        batch = feed.poll(30)
    assert (sorted(x[:3] for x in batch.upserts.rows()), batch.removed.rows()) == (
        [(1, 1, 10), (3, 1, 10)],
        [(2,)],
    )


def test_a_fork_follows_a_move_of_the_ring(store):
    with store.begin(locks=True) as tx:
        tx.sql(ODD)
        store.cluster.expand(store.cluster.start_storage()).result(60)
        store.session("other").sql("UPDATE t SET n = 1 WHERE id IN (0, 2, 4, 6)")
        tx.sql("UPDATE t SET name = 'x' || name WHERE kind = 1")
    assert one(store, "SELECT sum(n), count(*) FILTER (WHERE name LIKE 'x%') FROM t") == (10 * HALF + 4, HALF)


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_a_crash_keeps_all_of_a_transaction_or_nothing(tmp_path, has_checkpoint):
    with crescando.open(tmp_path / "live") as store:
        with filled(store, N_ROWS).begin(locks=True) as tx:
            tx.sql(ODD)
            if has_checkpoint:
                store.cluster.checkpoint()
            store.session("other").sql("UPDATE t SET n = 1 WHERE id = 0")
            tx.sql(JOINED)
            shutil.copytree(tmp_path / "live", tmp_path / "before")
        shutil.copytree(tmp_path / "live", tmp_path / "after")
    for name, expected in {"before": 1, "after": 20 * HALF + 1, "live": 20 * HALF + 1}.items():
        with crescando.open(tmp_path / name) as store:
            assert total(store) == expected
            assert is_tidy(store)


def test_explain_names_the_path(store):
    def path(session, statement):
        return str(session.sql(f"EXPLAIN {statement}").rows()).split("Write path: ")[1]

    assert path(store, "DELETE FROM t WHERE id = 1").startswith("small, in one message")
    with store.begin() as tx:
        assert path(tx, "DELETE FROM t WHERE id = 1").startswith("small, buffered in the client")
        assert "large, prepared in storage on the transaction's branch" in path(tx, ODD)


def lost_increments(store, pool, n_rounds):
    """Run large and small increments in several clients, and return how many the table lacks."""

    def work(number):
        random, session, n_added = Random(number), store.session(f"worker{number}"), 0
        for _ in range(n_rounds * (1 if number < 2 else 10)):
            first = random.randrange(HALF)
            bounds = (first, first + HALF * 3 // 4) if number < 2 else (2 * first,) * 2
            increment = "UPDATE t SET n = n + 1 WHERE id BETWEEN ? AND ?", bounds
            if number == 3:
                n_added += session.sql(*increment).affected
                continue
            try:
                with session.begin(locks=random.random() < 0.5) as tx:
                    n_changed = tx.sql(*increment).affected
                    tx.sql("SAVEPOINT kept")
                    tx.sql(*increment)
                    tx.sql("ROLLBACK TO kept")
                n_added += n_changed
            except ConflictError:
                continue
        return n_added

    n_added = sum(pool.map(work, range(4)))
    assert n_added > HALF
    return n_added - total(store)


def test_concurrent_increments_are_not_lost(store, pool):
    assert lost_increments(store, pool, scaled(5, 50)) == 0


@pytest.mark.parametrize("store", [(1, 1)], indirect=True)
def test_a_commit_that_omits_the_fork_is_found(store, pool, monkeypatch):
    added_to = passage.Passage.added_to
    monkeypatch.setattr(
        passage.Passage, "added_to", lambda x, commit: added_to(x._replace(writes=[]), commit)
    )
    assert lost_increments(store, pool, 15) > 0


@both_modes
def test_an_insert_with_constraints_can_exceed_a_message(store, locks):
    n_rows = write_paths.BUSY_ROWS + 1
    store.sql("CREATE TABLE c (id SERIAL PRIMARY KEY, u BIGINT UNIQUE, t BIGINT REFERENCES t, s TEXT)")
    rows = {
        "u": np.arange(n_rows),
        "t": np.arange(n_rows) % N_ROWS,
        "s": [f"{n:0260}" for n in range(n_rows)],
    }
    with store.subsession() as session:
        session._dispatcher.locking.is_default = locks
        with pytest.raises(ConstraintError, match="c_t_fkey"):
            session.table("c").insert({**rows, "t": rows["t"] + 1}).result()
        assert session.table("c").insert(rows).result().affected == n_rows
        session.sql("INSERT INTO c (u) VALUES (-1)")
    assert one(store, "SELECT count(DISTINCT id) FROM c") == (n_rows + 1,)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_subquery_that_no_predicate_can_hold_is_merged(store, in_transaction):
    store.sql("CREATE TABLE f AS SELECT CAST(id AS DOUBLE) AS x, CAST(-id AS DOUBLE) AS y FROM t")
    store.sql("ALTER TABLE f ADD CHECK (y <= 0)")
    with store.begin() if in_transaction else nullcontext(store) as writer:
        with pytest.raises(ConstraintError):
            writer.sql("UPDATE f SET y = 1 WHERE (x, y) IN (SELECT x, y FROM f WHERE x < 9000)")
        assert (
            writer.sql("DELETE FROM f WHERE (x, y) IN (SELECT x, y FROM f WHERE x < 9000)").affected == 9000
        )
    assert one(store, "SELECT min(x) FROM f") == (9000,)


def test_a_commit_flushes_many_buffered_writes_to_the_fork(store):
    n_writes = 2 * FLUSHED_MAX + 1
    with store.begin() as tx:
        tx.sql(ODD)
        for key in range(n_writes):
            tx.sql("UPDATE t SET n = n + 1 WHERE id = ?", [key])
    assert total(store) == 10 * HALF + n_writes


def test_a_fence_with_too_many_predicates_covers_all_rows(store, pool, monkeypatch):
    monkeypatch.setattr(fences, "UNION_BYTES_MAX", 10)
    other, outside = store.session("other"), "UPDATE t SET n = n + 1, kind = 2 WHERE id = 0"
    with store.begin() as tx:
        tx.sql(ODD)
        other.sql(outside)
        tx.sql(f"{ODD} AND id > 0")
        written = pool.submit(other.sql, outside)
        assert is_waiting(written)
    written.result()
    assert total(store) == 20 * HALF + 2


def test_rows_stay_locked_after_their_examination_is_forgotten(store, monkeypatch):
    monkeypatch.setattr(implicit, "EXAMINED_MAX", 2)
    locking = "SELECT n FROM t WHERE id = ? FOR UPDATE NOWAIT"
    with store.begin(locks=True) as tx:
        tx.sql(ODD)
        for key in [*range(0, 10, 2)] * 2:
            with store.begin(locks=True) as other:
                assert other.sql(locking, [key]).rows() == [(0,)]
                with pytest.raises(LockNotAvailableError):
                    other.sql(locking, [key + 1])


@quick_cases(every=2)
def test_a_loaded_write_batch_counts_each_insert(store):
    store.sql("CREATE TABLE c (s TEXT UNIQUE)")
    with store.write_batch() as batch:
        parts = range(5000), range(5000, 12_000)
        handles = [batch.table("c").insert([(f"{n:04000}",) for n in each]) for each in parts]
    assert [each.result().affected for each in handles] == [5000, 7000]


@quick_cases(every=3)
@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE t SET s = w.s FROM w WHERE w.id = t.id AND w.s <> ''",
        "UPDATE t SET s = (SELECT s FROM w WHERE w.id = t.id) WHERE id < 8000",
        "MERGE INTO t USING w ON w.id = t.id WHEN MATCHED THEN UPDATE SET s = w.s",
    ],
)
def test_few_wide_rows_can_exceed_a_message(statement, in_transaction):
    rows = [(key, f"{key:010000}") for key in range(8000)]
    with crescando.open() as store:
        store.sql("CREATE TABLE w (id INT PRIMARY KEY CHECK (id >= 0), s TEXT UNIQUE)")
        assert store.table("w").insert(rows).result().affected == len(rows)
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, s TEXT)")
        store.sql("INSERT INTO t (id) SELECT id FROM w")
        with store.begin() if in_transaction else nullcontext(store) as writer:
            assert writer.sql(statement).affected == len(rows)
        assert sorted(store.table("t").select().rows()) == rows


def test_a_fork_that_cannot_be_filled_aborts_its_transaction(store, monkeypatch):
    """The update is already on its way then, and would change an empty fork."""
    fork_write = draft.fork_write
    monkeypatch.setattr(draft, "fork_write", lambda table, _: fork_write(table, 1 << 20))
    tx = store.begin()
    with pytest.raises(CrescandoError):
        tx.sql(ODD)
    with pytest.raises(CrescandoError):
        tx.commit()
    assert one(store, "SELECT count(*), sum(n) FROM t") == (N_ROWS, 0)


def test_a_row_that_keeps_its_value_is_protected_once_the_fence_narrows(store, pool, monkeypatch):
    """The fence narrows directly behind the write, before the statement has recorded its rows."""
    end, writes = ForkedChange.end, []

    def late_end(change, error):
        writes.append(pool.submit(store.session("other").sql, "UPDATE t SET n = 5 WHERE id = 1"))
        wait(writes, 0.3)
        end(change, error)

    monkeypatch.setattr(ForkedChange, "end", late_end)
    with store.begin() as tx:
        tx.sql("UPDATE t SET n = 0 WHERE kind = 1")
        assert is_waiting(writes[0])
    writes[0].result()
    assert total(store) == 5
