"""Serializable transactions on embedded stores: results, anomalies and bad input."""

import asyncio
import datetime as dt
import random
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest

import crescando
from crescando import errors
from crescando.client.futures.waiting import wait
from crescando.client.transactions.buffer import reads
from crescando.spec import ClientLimits, ClusterSpec
from tests.scale import quick_cover, scaled

LAYOUTS = {"one": {}, "partitioned": {"storages": 4, "replication": 2}}


@pytest.fixture(scope="module", params=LAYOUTS)
def shared(request):
    with crescando.open(**LAYOUTS[request.param]) as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT NOT NULL)")
    shared.sql("INSERT INTO t VALUES (1, 50), (2, 0)")
    yield shared
    for name in shared.tables():
        shared.drop_table(name)


def held(store):
    return dict(store.sql("SELECT id, n FROM t").rows())


def draw(rng, has_key):
    a, b, n = rng.randrange(30), rng.choice("xy"), rng.choice([None, *range(8)])
    where = rng.choice(
        [
            f"a = {a} AND b = '{b}'",
            f"a = {a}",
            f"a IN ({a}, {a + 1}, 7) AND b IN ('x', 'y') AND n > 1",
            f"a IN ({a}, NULL)",
            f"n = {n or 0}",
            f"n IS NULL OR a > {a}",
            f"s LIKE '%{n}'",
            "TRUE",
        ]
    )
    keys = [rng.randrange(30) for _ in range(rng.choice((1, 2, 20)))]
    # Unlike in SQLite, DO UPDATE cannot change a row twice.
    rows, distinct = (
        ", ".join(f"({key}, '{b}', {n or 'NULL'}, 's{a}')" for key in each)
        for each in (keys, dict.fromkeys(keys))
    )
    upserts = [
        f"INSERT INTO d VALUES {rows} ON CONFLICT DO NOTHING",
        f"INSERT OR REPLACE INTO d VALUES {rows}",
        f"INSERT INTO d VALUES {distinct} ON CONFLICT ({has_key}) DO UPDATE SET n = d.n + excluded.n",
    ]
    return rng.choice(
        [
            f"SELECT * FROM d WHERE {where}",
            f"SELECT a, n * 2 FROM d WHERE {where} ORDER BY n DESC NULLS LAST, a LIMIT 3",
            f"SELECT count(*), sum(n), min(s), count(DISTINCT n) FROM d WHERE {where}",
            f"SELECT n, count(*), max(a) FROM d WHERE {where} GROUP BY n",
            f"SELECT x.a, y.s FROM d x JOIN d y ON x.n = y.a WHERE x.a < {a}",
            f"INSERT INTO d VALUES {rows}",
            f"INSERT INTO d VALUES ({a}, '{b}', 1, NULL) RETURNING a, s",
            f"UPDATE d SET n = (n + 1) % 8, s = 'u{n}' WHERE {where}",
            f"UPDATE d SET n = {n or 'NULL'} WHERE {where} RETURNING a, n",
            f"DELETE FROM d WHERE {where} AND a % 3 = {a % 3}",
            f"DELETE FROM d WHERE a IN (SELECT n FROM d WHERE a = {a})",
            *(upserts if has_key else ()),
        ]
    )


@quick_cover
@pytest.mark.parametrize("key", ["a", "a, b", ""])
def test_statements_see_earlier_writes_as_in_sqlite(store, key):
    rng, peer = random.Random(key), sqlite3.connect(":memory:", isolation_level=None)
    for each in (store.sql, peer.execute):
        each(f"CREATE TABLE d (a INT, b TEXT, n INT, s TEXT{f', PRIMARY KEY ({key})' if key else ''})")
    for _ in range(scaled(6, 30)):
        store.sql("BEGIN")
        peer.execute("BEGIN")
        for _ in range(rng.choice((1, 4, 25))):
            text = draw(rng, key)
            try:
                cursor = peer.execute(text)
            except sqlite3.IntegrityError:
                with pytest.raises(errors.RowsRejectedError):
                    store.sql(text)
                continue
            expected, result = cursor.fetchall(), store.sql(text)
            assert sorted(result.rows(), key=repr) == sorted(expected, key=repr), text
            assert getattr(result, "affected", -1) == cursor.rowcount, text
        end = rng.choice(("COMMIT", "COMMIT", "ROLLBACK"))
        store.sql(end)
        peer.execute(end)
        assert sorted(store.sql("SELECT * FROM d"), key=repr) == sorted(
            peer.execute("SELECT * FROM d"), key=repr
        )


@pytest.mark.parametrize("n_rows", [2, 100])
def test_the_client_and_the_store_agree_on_digests_of_every_type(store, n_rows):
    row = {"b": True, "f": float("nan"), "z": -0.0, "s": "é", "y": b"\xff", "m": Decimal("-1.50")}
    row |= {"d": dt.date(2013, 1, 1), "at": dt.datetime(2013, 1, 1, 5, tzinfo=dt.UTC)}
    rows = [{"id": i, **(row if i % 2 == 0 else dict.fromkeys(row))} for i in range(n_rows)]
    store.create_table("types", like=rows, primary_key="id").insert(rows).result()
    with store.begin() as tx:
        assert len(tx.sql("SELECT * FROM types")) == n_rows
        tx.sql("UPDATE t SET n = 1")
    assert held(store) == {1: 1, 2: 1}


@quick_cover
@pytest.mark.parametrize("writes", [True, False])
@pytest.mark.parametrize(
    ("read", "other", "conflicts"),
    [
        ("SELECT n FROM t WHERE id = 1", "UPDATE t SET n = 51 WHERE id = 1", True),
        ("SELECT n FROM t WHERE id = 1", "UPDATE t SET n = 51 WHERE id = 2", False),
        ("SELECT n FROM t WHERE id = 3", "INSERT INTO t VALUES (3, 0)", True),
        ("SELECT count(*) FROM t WHERE n > 60", "INSERT INTO t VALUES (3, 61)", True),
        ("SELECT count(*) FROM t WHERE n > 60", "INSERT INTO t VALUES (3, 60)", False),
        ("SELECT max(n) FROM t", "DELETE FROM t WHERE id = 1", True),
        ("SELECT * FROM t", "UPDATE t SET n = 50 - n", True),
        ("SELECT id FROM t ORDER BY n LIMIT 1", "UPDATE t SET n = 99 WHERE id = 2", True),
        ("SELECT 100 / n FROM t WHERE n > 0 OR id = 1", "UPDATE t SET n = 0", True),
        ("SELECT n FROM t WHERE id = 1", "ALTER TABLE t ADD COLUMN more INT", True),
        ("SELECT n FROM t WHERE id = 1", "DROP TABLE t", True),
    ],
)
def test_a_commit_conflicts_exactly_if_a_read_has_changed(store, read, other, conflicts, writes):
    store.sql("CREATE TABLE log (id INT PRIMARY KEY)")
    tx = store.begin()
    tx.sql(read)
    store.sql(other)
    tx.sql("INSERT INTO log VALUES (1)" if writes else "SELECT * FROM log")
    if conflicts and writes:  # A reader has a snapshot.
        with pytest.raises(errors.ConflictError):
            tx.commit()
    else:
        tx.commit()
    assert store.table("log").count() == (writes and not conflicts)


def test_write_skew_is_prevented(store):
    first, second = store.begin(), store.begin()
    for tx, key in ((first, 1), (second, 2)):
        assert tx.sql("SELECT sum(n) FROM t").rows() == [(50,)]
        tx.sql("UPDATE t SET n = n - 50 WHERE id = ?", (key,))
    first.commit()
    with pytest.raises(errors.ConflictError):
        second.commit()
    assert held(store) == {1: 0, 2: 0}


def test_a_failed_read_is_validated_too(store):
    tx = store.begin()
    with pytest.raises(errors.ReadFailedError):
        tx.sql("SELECT 100 / n FROM t")
    tx.sql("DELETE FROM t WHERE id = 1")
    store.sql("UPDATE t SET n = 1 WHERE id = 2")
    with pytest.raises(errors.ConflictError):
        tx.commit()


def test_reads_that_never_get_consecutive_positions_are_still_validated(store, monkeypatch):
    monkeypatch.setattr(reads, "are_consecutive", lambda positions: False)
    monkeypatch.setattr(
        "crescando.client.transactions.commit.certification.are_consecutive", lambda positions: False
    )
    monkeypatch.setattr(
        "crescando.client.transactions.buffer.read_point.are_consecutive", lambda positions: False
    )
    for other in ("SELECT 1", "UPDATE t SET n = 7 WHERE id = 2"):
        tx = store.begin()
        assert tx.sql("SELECT count(*), sum(n) FROM t").rows() == [(2, 50)]
        is_query = bool(store.sql(other).rows())
        assert tx.sql("SELECT id FROM t ORDER BY n LIMIT 1").rows() == [(2,)]
        if is_query:
            tx.commit()
    with pytest.raises(errors.ConflictError):
        tx.commit()
    assert held(store) == {1: 50, 2: 7}


def test_threads_and_tasks_keep_the_total(store):
    def move(tx):
        [(n,)] = tx.sql("SELECT n FROM t WHERE id = 1")
        tx.table("t").update("id = 1", {"n": n - 1})
        tx.table("t").update("id = 2", "n = n + 1")
        return n

    async def move_async(tx):
        [(n,)] = await tx.sql_nowait("SELECT n FROM t WHERE id = 1")
        await asyncio.gather(
            tx.table("t").update("id = 1", {"n": n - 1}), tx.table("t").update("id = 2", "n = n + 1")
        )
        return n

    async def main():
        blocking = store.run_transaction(move)  # As in a notebook.
        return [blocking, *await asyncio.gather(*(store.run_transaction_async(move_async) for _ in range(9)))]

    with ThreadPoolExecutor(4) as pool:
        futures = [pool.submit(store.run_transaction, move, timeout_s=120) for _ in range(10)]
        seen = asyncio.run(main()) + [each.result() for each in futures]
    assert (sorted(seen), held(store)) == (list(range(31, 51)), {1: 30, 2: 20})


def test_an_exception_rolls_back_and_propagates_only_after_consistent_reads(store):
    calls = []

    def function(tx):
        [(first,)] = tx.sql("SELECT n FROM t WHERE id = 1")
        if not calls:
            store.sql("UPDATE t SET n = 25")
        calls.append(first + tx.sql("SELECT n FROM t WHERE id = 2").rows()[0][0])
        tx.sql("DELETE FROM t")
        raise KeyError(calls[-1])

    with pytest.raises(KeyError, match="50"):
        store.run_transaction(function)
    assert (calls, held(store)) == ([75, 50], {1: 25, 2: 25})


def test_an_unread_error_fails_the_commit(store):
    def function(tx):
        tx.table("t").delete("id = 2")
        handles.append(tx.table("t").insert([(3, 0), (1, 0)]))

    handles = []
    with pytest.raises(errors.RowsRejectedError) as caught:
        store.run_transaction(function)
    assert id(handles[0]) not in store._dispatcher.unread.held, "the error would be logged as well"
    assert (caught.value.applied, held(store)) == ("no", {1: 50, 2: 0})


def test_a_function_that_outlives_its_deadline_writes_nothing(store):
    def function(tx):
        tx.sql("DELETE FROM t")
        time.sleep(0.3)

    with pytest.raises(errors.DeadlineError) as caught:
        store.run_transaction(function, timeout_s=0.25)
    assert (caught.value.applied, held(store)) == ("no", {1: 50, 2: 0})


@pytest.mark.real_thresholds
def test_many_keyed_statements_are_compacted_and_a_commit_is_limited_by_bytes(store, monkeypatch):
    with store.begin() as tx:
        table = tx.table("t")
        for key in range(3, 1100):
            table.insert({"id": key, "n": 0})
            table.update("id = ?", "n = id", (key,))
    assert held(store) == {1: 50, 2: 0} | {key: key for key in range(3, 1100)}
    tx = store.begin()
    tx.sql("DELETE FROM t WHERE id = 1")
    tx.table("t").prepare_select(where="n = ?").many([(-1,)] * 64)
    monkeypatch.setattr("crescando.client.transactions.commit.certification.STEP_BYTES", 1 << 20)
    with pytest.raises(errors.TransactionTooLargeError, match="limit of 64 MiB"):
        tx.commit()
    assert 1 in held(store)


def test_a_transaction_can_exceed_the_size_of_a_request():
    with crescando.open(spec=ClusterSpec(client=ClientLimits(request_bytes=1 << 20))) as store:
        store.sql("CREATE TABLE big (id INT PRIMARY KEY, s TEXT)")
        rows = [(key, str(key) * 100_000) for key in range(20)]
        with pytest.raises(errors.RowsRejectedError):
            store.sql_many("INSERT INTO big VALUES (?, ?)", [*rows, rows[0]])
        assert store.table("big").count() == 0
        store.sql_many("INSERT INTO big VALUES (?, ?)", rows)
        assert sorted(store.sql("SELECT * FROM big").rows()) == rows


def test_a_stale_catalog_is_no_conflict(store):
    other = store.session("other")
    other.table_nowait("t").result()
    store.sql("ALTER TABLE t ADD COLUMN more INT")
    with other.begin() as tx:
        assert tx.sql("SELECT * FROM t WHERE id = 1").rows() == [(1, 50, None)]
        tx.sql("UPDATE t SET n = 1")
    assert held(store) == {1: 1, 2: 1}


@pytest.mark.own_placement("seals a load without a lock", under="tenant")
def test_a_sealed_load_cannot_make_a_commit_partial(store):
    with store.begin_load("t", job="sealed") as load:
        with store.stage(load.ticket, 0, 0) as part:
            part.write([(3, 3)])
            receipt = part.finish()
        wait(load._run_step("seal", load._commit_of([receipt])), 60, what="the seal")
        with pytest.raises(errors.ConflictError, match="bulk load"), store.begin() as tx:
            tx.sql("INSERT INTO t VALUES (3, 0), (4, 0)")
    assert held(store) == {1: 50, 2: 0}


def test_sql_control_statements_keep_their_order_without_waiting(store):
    texts = [
        "begin",
        "DELETE FROM t WHERE id IN (SELECT id FROM t WHERE n = 0)",
        "COMMIT;",
        "SELECT id FROM t",
    ]
    assert [store.sql_nowait(text) for text in texts][-1].result().rows() == [(1,)]
    assert not store.in_transaction


def test_misuse(store):
    async def coroutine(tx):
        pass

    for call, message in (
        (lambda: store.sql("COMMIT"), "no transaction is open"),
        (lambda: store.sql("BEGIN EXCLUSIVE"), "BEGIN takes ISOLATION LEVEL"),
        (lambda: store.run_transaction(coroutine), "run_transaction_async"),
        (lambda: asyncio.run(store.run_transaction_async(id)), "not asynchronous"),
        (lambda: store.run_transaction(lambda tx: tx.commit()), "ends its transaction itself"),
        (lambda: store.run_transaction(lambda tx: tx.sql("ROLLBACK")), "inside this transaction"),
        (lambda: store.run_transaction(lambda tx: tx.table("t").subscribe()), "cannot subscribe"),
        (lambda: store.run_transaction(lambda tx: tx).sql("DELETE FROM t"), "has ended"),
    ):
        with pytest.raises(errors.StatementError, match=message):
            call()
    tx = store.begin()
    tx.sql("DELETE FROM t")
    tx.sql("DROP TABLE t")
    tx.rollback()
    assert held(store) == {1: 50, 2: 0}
