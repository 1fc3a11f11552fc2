"""A store inside an application: one state per statement, cancellation, leaks, threads and the exit."""

import asyncio
import gc
import math
import subprocess
import sys
import textwrap
import threading
import time
import weakref

import pytest

import crescando
from crescando import errors
from crescando.certificates import Authority
from crescando.client.futures import eventloop
from crescando.client.transactions import retry
from crescando.query.execute.running import StatementRun
from tests.scale import full_only, quick_cover

ENDLESS = "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r) SELECT count(*) FROM r"
JOIN = "SELECT a.n - b.n FROM a JOIN b USING (id) WHERE a.id = 1 AND b.id = 1"


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=2, timeout_s=120) as store:
        yield store


@pytest.fixture
def store(shared):
    for name in "ab":
        shared.sql(f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT, m INT)")
        shared.sql(f"INSERT INTO {name} VALUES (1, 0, 0), (2, 0, 0)")
    with shared.session("test") as session:
        session.tables()
        yield session
    for name in shared.tables():
        shared.drop_table(name)


def increment(session):
    """Add 1 to every n at one position, so that they are equal in every state."""
    with session.write_batch() as batch:
        for name in "ab":
            batch.table(name).update(None, "n = n + 1")
    batch.handle.result()


@pytest.fixture
def busy(shared, store, monkeypatch):
    """Increment before each submission of the session, and split the first one of several reads."""
    backend, splits = store._dispatcher.backend, [True]
    submit_batch = backend.submit_batch

    def several(requests, pendings, **options):
        increment(shared)
        if len(requests) > 1 and splits and splits.pop():
            submit_batch(requests[:1], pendings[:1])
            while not pendings[0].done():
                time.sleep(0.001)
            several(requests[1:], pendings[1:])
        else:
            submit_batch(requests, pendings, **options)

    monkeypatch.setattr(backend, "submit_batch", several)


@pytest.mark.parametrize(
    "query", [JOIN, "SELECT max(n) - min(n) FROM a WHERE id IN (1, 2)"], ids=["join", "keys"]
)
@pytest.mark.parametrize(
    "before", ["SELECT 1", "SELECT * FROM a WHERE id = 1", "INSERT INTO a VALUES (9, 0, 0)"]
)
def test_a_query_in_a_transaction_sees_one_state(store, busy, before, query):
    tx = store.begin()
    tx.sql(before)
    assert tx.sql(query).rows() == [(0,)]
    tx.rollback()


def test_one_join_commits_on_busy_tables(store, busy):
    with store.begin() as tx:
        assert tx.sql(JOIN).rows() == [(0,)]


@pytest.mark.parametrize("where", ["id = 1", "m = 0", "TRUE"])
def test_a_join_never_combines_outdated_own_rows_with_newer_ones(shared, store, where):
    tx = store.begin()
    tx.sql(f"UPDATE a SET n = n + 5 WHERE {where}")
    assert tx.sql(JOIN).rows() == [(5,)]
    increment(shared)
    with pytest.raises(errors.ConflictError):
        tx.sql(JOIN)


def test_two_versions_of_a_row_conflict_even_after_it_has_changed_back(shared, store):
    tx = store.begin()
    tx._dispatcher._begin_queries = lambda: None  # Like an attempt of `run_transaction`, it has no snapshot.
    for key in range(20):
        tx.sql("SELECT * FROM a WHERE id = ?", (key,))
    shared.sql("UPDATE a SET n = 7")
    assert tx.sql("SELECT n FROM a WHERE id IN (1, 2)").rows() == [(7,), (7,)]
    shared.sql("UPDATE a SET n = 0")
    with pytest.raises(errors.ConflictError):
        tx.commit()


@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO c VALUES ((SELECT n FROM a WHERE id = 1) - (SELECT max(n) FROM b) + (SELECT 1))",
        "INSERT INTO c VALUES (1 + (SELECT max(a.n) FROM a, b) - (SELECT n FROM b WHERE id = 2))",
        "UPDATE c SET d = 1 WHERE (SELECT sum(n) FROM a) = (SELECT sum(n) FROM b)",
    ],
)
@pytest.mark.parametrize("is_in_transaction", [False, True])
def test_the_subqueries_of_a_write_see_one_state(shared, store, busy, write, is_in_transaction):
    shared.sql("CREATE TABLE c (d INT)")
    shared.sql("INSERT INTO c VALUES (NULL)")
    target = store.begin() if is_in_transaction else store
    assert target.sql(write).affected == 1
    assert target.sql("SELECT d FROM c WHERE d IS NOT NULL").rows() == [(1,)]


def test_a_failing_subquery_reports_its_own_error(store):
    with pytest.raises(errors.ReadFailedError, match="division by zero"):
        store.sql("DELETE FROM a WHERE (SELECT max(1 / n) FROM a) = (SELECT max(n) FROM b)")
    assert store.table("a").count() == 2


@pytest.mark.parametrize(
    ("query", "after"),
    [
        ("SELECT n + 1 AS k FROM a WHERE k = 1", []),
        ("SELECT count(*), id AS k FROM a GROUP BY k, id HAVING k < 2", []),
        ("SELECT id AS k FROM a ORDER BY k * -1, id", [(1,), (2,)]),
    ],
)
def test_a_column_added_by_another_session_replaces_an_alias(shared, store, query, after):
    assert store.sql(query).rows() != after
    shared.sql("ALTER TABLE a ADD COLUMN k INT")
    assert store.sql(query).rows() == after


def test_an_added_column_replaces_an_alias_in_a_subquery(shared, store):
    write = "UPDATE b SET m = 1 WHERE id IN (SELECT id AS k FROM a WHERE k = 1)"
    assert store.sql(write).affected == 1
    shared.sql("ALTER TABLE a ADD COLUMN k INT")
    assert store.sql(write).affected == 0


@pytest.mark.parametrize("kind", ["INT", "TEXT", "DOUBLE"])
def test_composite_keys_are_addressed_exactly(shared, store, kind):
    value = {"INT": int, "TEXT": str, "DOUBLE": float}[kind]
    store.sql(f"CREATE TABLE c (x INT, y {kind}, PRIMARY KEY (x, y))")
    diagonal, others = [(n, value(n)) for n in range(1050)], [(1, value(2)), (2, value(1))]
    with store.begin() as tx:
        tx.sql_many("INSERT INTO c VALUES (?, ?)", diagonal)
        shared.sql("INSERT INTO c VALUES (?, ?)", others[0])
    with store.begin() as tx:
        assert tx.sql_many("DELETE FROM c WHERE x = ? AND y = ?", diagonal) == 1050
        shared.sql("INSERT INTO c VALUES (?, ?)", others[1])
        assert tx.sql("SELECT * FROM c ORDER BY x").rows() == others
    assert store.sql("SELECT * FROM c ORDER BY x").rows() == others

    tx = store.begin()
    tx.sql_many("INSERT INTO c VALUES (?, ?)", diagonal[:20])
    shared.sql("INSERT INTO c VALUES (?, ?)", diagonal[7])
    with pytest.raises(errors.ConflictError):
        tx.commit()


@pytest.fixture
def stalled(store, monkeypatch):
    """Hold back the session's submissions until the returned function is called."""
    backend, held = store._dispatcher.backend, []
    monkeypatch.setattr(backend, "submit_batch", lambda *batch, **_: held.append(batch))

    def resume():
        monkeypatch.undo()
        for batch in held:
            backend.submit_batch(*batch)

    return resume


async def time_out(handle):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(handle, 0.02)


@quick_cover
@pytest.mark.parametrize("how", ["sql", "sql_many", "cancel", "wait_for"])
@pytest.mark.parametrize(
    "write",
    [
        "UPDATE a SET n = 9 WHERE n = ?",
        "DELETE FROM a WHERE id = 1 AND n = ?",
        "INSERT INTO a VALUES (3, ?, 0) ON CONFLICT DO NOTHING",
    ],
)
def test_a_cancelled_write_is_left_out_of_its_transaction(store, stalled, how, write):
    tx = store.begin()
    if how == "cancel":
        tx.sql_nowait(write, (0,)).cancel()
    elif how == "wait_for":
        asyncio.run(time_out(tx.sql_nowait(write, (0,))))
    else:
        with pytest.raises(errors.DeadlineError) as raised:
            getattr(tx, how)(write, (0,) if how == "sql" else [(0,)], timeout_s=0.02)
        assert raised.value.applied == "no"
    stalled()
    tx.sql("UPDATE a SET m = 1 WHERE id = 1")
    tx.commit()
    assert store.sql("SELECT * FROM a ORDER BY id").rows() == [(1, 0, 1), (2, 0, 0)]


def test_a_write_that_completes_while_it_is_abandoned_prevents_the_commit(store):
    tx = store.begin()
    run = StatementRun(tx._dispatcher, 60)
    run.track(tx.sql_nowait("UPDATE a SET n = 9")).result()
    run.abandon()
    with pytest.raises(errors.RefusedError):
        tx.commit()
    assert store.table("a").count("n = 9") == 0


def test_a_write_is_not_sent_after_its_deadline(store):
    for write in ("DELETE FROM a", "DROP TABLE a", "INSERT INTO a (id) SELECT 5"):
        with pytest.raises(errors.DeadlineError):
            store.sql(write, timeout_s=0)
    assert store.table("a").count() == 2


def test_cancelled_awaits_and_rollbacks_free_their_workers(store):
    async def main():
        for _ in range(5):
            await time_out(store.sql_nowait(ENDLESS))
        await time_out(store.sql_nowait(f"DELETE FROM a WHERE id < ({ENDLESS})"))
        return await store.sql_nowait(JOIN)

    assert asyncio.run(main()).rows() == [(0,)]
    tx = store.begin()
    handle = tx.sql_nowait(ENDLESS)
    tx.rollback()
    with pytest.raises(errors.ReadCancelledError):
        handle.result()


def test_deferred_statements_and_feeds_keep_their_parameters(shared, store):
    ids = [1]
    blocker = store.sql_nowait(f"DELETE FROM a WHERE id < ({ENDLESS})")
    query = store.sql_nowait("SELECT id FROM a WHERE id IN :ids", {"ids": ids})
    with store.table("b").subscribe("id IN ?", (ids,)) as feed:
        next(feed)
        ids[0] = 2
        blocker.cancel()
        assert query.result().rows() == [(1,)]
        shared.sql("ALTER TABLE b DROP COLUMN m")
        assert feed.poll(60).upserts.rows() == [(1, 0)]


@pytest.mark.parametrize("columns", ["x DOUBLE, k INT", "x REAL, k INT", "x DOUBLE, k INT PRIMARY KEY"])
def test_a_feed_reports_a_zero_whose_sign_changes(store, columns):
    store.sql(f"CREATE TABLE c ({columns})")
    store.sql("INSERT INTO c VALUES (0.0, 1)")
    with store.table("c").subscribe() as feed:
        next(feed)
        store.sql("UPDATE c SET x = ?", (-0.0,))
        assert math.copysign(1, feed.poll(60).upserts.rows()[0][0]) == -1


def test_polls_leave_nothing_behind(store):
    async def poll(feed):
        for n in range(40):
            await feed.poll_async()
            await store.table("a").count_nowait().wait(100 + n)
        return len(eventloop.current_waits()._timers)

    with store.table("a").subscribe() as feed:
        next(feed)
        for timeout_s in (0, 0.001):
            assert feed.poll(timeout_s) is None
        assert asyncio.run(poll(feed)) <= eventloop.IDLE_TIMERS_MAX
        assert not feed._subscription._waiters


def test_closed_sessions_and_finished_transactions_are_released(shared, monkeypatch):
    with shared.session("short") as session:
        session.sql_nowait("SELECT 1 UNION SELECT 2").result()
        released = [
            weakref.ref(each) for each in (session, session._dispatcher, session._dispatcher.backend.core)
        ]
    begin = retry.RetryPolicy.begin
    monkeypatch.setattr(
        retry.RetryPolicy, "begin", lambda self: released.append(weakref.ref(self)) or begin(self)
    )
    shared.run_transaction(lambda tx: None, timeout_s=100)
    del session
    end_s = time.monotonic() + 30
    while any(each() for each in released):
        assert time.monotonic() < end_s, [each() for each in released]
        time.sleep(0.02)
        gc.collect()


def test_threads_that_share_a_new_transaction_share_its_executor(store):
    tx, barrier, found = store.begin(), threading.Barrier(8), set()
    threads = [
        threading.Thread(target=lambda: (barrier.wait(), found.add(tx._executors.require_core())))
        for _ in range(8)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(found) == 1


def run_program(program, *arguments):
    command = [sys.executable, "-c", textwrap.dedent(program), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=240, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return done.stdout


@pytest.mark.slow
def test_pending_writes_of_every_kind_finish_at_exit(tmp_path):
    program = """
        import asyncio, multiprocessing, sys, threading, time
        import crescando
        from crescando.composition.backend.loop_backend import LoopBackend

        def slow(backend, submitted, take=LoopBackend._on_dequeued):
            time.sleep(0.3 if is_ending.is_set() else 0)
            take(backend, submitted)

        def child():
            store = crescando.connect(sys.argv[1], tls=sys.argv[2])
            table = store.table("t")
            is_ending.set()
            for key in (6, 7):
                table.insert({"id": key})

        def late():
            threading.main_thread().join()
            print(store.sql_nowait("SELECT count(*) FROM t x JOIN t y ON x.id < 0").result().rows())
            other = asyncio.run(crescando.connect_async(sys.argv[1], tls=sys.argv[2])).session("other")
            table = other.table("t")
            store.sql_nowait(sys.argv[3])
            store.sql_nowait("INSERT INTO t SELECT 1")
            for statement in ("BEGIN", "INSERT INTO t VALUES (2)", "COMMIT", "INSERT INTO t VALUES (3)"):
                store.sql_nowait(statement)
            is_ending.set()
            with other.write_batch() as batch:
                batch.table("t").insert({"id": 4})
            other.sql_nowait("INSERT INTO t VALUES (5)")
            other.create_table_nowait("u", like={"id": [1]}, primary_key="id")

        is_ending, LoopBackend._on_dequeued = threading.Event(), slow
        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()
        store = crescando.connect(sys.argv[1], tls=sys.argv[2])
        threading.Thread(target=late).start()
    """
    Authority.create(tmp_path / "certs", cluster="exit")
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY)")
        url = store.serve(tls=tmp_path / "certs")
        assert run_program(program, url, tmp_path / "certs", ENDLESS) == "[(0,)]\n"
        assert store.sql("SELECT id FROM t ORDER BY id").column("id") == [1, 2, 3, 4, 5, 6, 7]
        assert store.tables() == ("t", "u")


@full_only
@pytest.mark.slow
def test_a_slow_write_reaches_the_disk_of_a_store_that_is_never_closed(tmp_path):
    program = """
        import sys, time
        import crescando
        from crescando.composition.backend.loop_backend import LoopBackend

        table = crescando.open(sys.argv[1]).create_table("t", like={"id": [1]}, primary_key="id")
        request = LoopBackend.request

        def later(backend, asked):
            backend.call_later(1.0, lambda: (request(backend, asked), backend._pump.schedule_turn()))

        LoopBackend.request = later
        table.insert({"id": 1})
    """
    run_program(program, tmp_path)
    with crescando.open(tmp_path) as store:
        assert store.table("t").count() == 1
