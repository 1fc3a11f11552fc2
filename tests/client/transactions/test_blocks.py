"""SQL's BEGIN in Python: its locks, its owner, and the calls that take part in it."""

import asyncio
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import crescando
from crescando.client.locks.table import LockTable
from crescando.errors import DeadlockError, LockNotAvailableError, RowsRejectedError, StatementError
from tests.cluster.nodes.clusters import until

ADD = "UPDATE t SET n = n + ? WHERE id = ?"


@pytest.fixture
def store():
    with crescando.open(timeout_s=100) as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n int)")
        store.sql("INSERT INTO t VALUES (1, 0), (2, 0)")
        yield store


@pytest.fixture
def pool():
    with ThreadPoolExecutor(2) as pool:
        yield pool


def rows(session):
    return session.sql("SELECT * FROM t ORDER BY id").rows()


def await_waiter(session):
    until(LockTable.of(session._dispatcher).all_waits, "a write waits for the row")


WRITES = {
    "sql": lambda x: x.sql(ADD, (10, 1)),
    "sql_nowait": lambda x: x.sql_nowait(ADD, (10, 1)).result(),
    "sql_many": lambda x: x.sql_many(ADD, [(4, 1), (6, 1)]),
    "join": lambda x: x.sql("UPDATE t SET n = t.n + 10 FROM t u WHERE t.id = 1 AND u.id = 2"),
    "table": lambda x: x.table("t").update("id = 1", "n = n + 10").result(),
    "many": lambda x: x.table("t").prepare_update("id = ?", "n = n + 5").many([(1,), (1,)])[1].result(),
    "batch": lambda x: x.submit_write_batch(
        [x.table("t").prepare_update("id = 1", "n = n + 10").bind()]
    ).result(),
    "function": lambda x: x.run_transaction(lambda tx: tx.sql(ADD, (10, 1))),
}


@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("kind", WRITES)
def test_a_write_of_another_thread_waits_for_the_row(store, pool, kind, is_named):
    other = store.session("other") if is_named else store
    store.sql("BEGIN")
    [(n,)] = store.sql("SELECT n FROM t WHERE id = 1 FOR UPDATE")
    written = pool.submit(WRITES[kind], other)
    await_waiter(other)
    store.table("t").update("id = 1", {"n": n + 1})
    store.sql("COMMIT")
    written.result()
    assert rows(store) == [(1, 11), (2, 0)]


def test_a_waiting_statement_does_not_stop_the_other_threads(store, pool):
    store.sql("BEGIN")
    store.sql(ADD, (1, 1))
    written = pool.submit(store.sql, ADD, (10, 1))
    await_waiter(store)
    assert pool.submit(lambda: (store.sql(ADD, (5, 2)), rows(store))[1]).result() == [(1, 0), (2, 5)]
    assert rows(store) == [(1, 1), (2, 5)]
    store.sql("ROLLBACK")
    written.result()
    assert rows(store) == [(1, 10), (2, 5)]


@pytest.mark.parametrize(
    "statements", [[ADD], ["BEGIN", ADD], ["UPDATE t SET n = u.n + ? FROM t u WHERE t.id = ? AND u.id = 2"]]
)
@pytest.mark.parametrize("is_named", [False, True])
def test_a_thread_does_not_wait_for_its_own_block(store, statements, is_named):
    other = store.session("other") if is_named else store.subsession()
    store.sql("BEGIN")
    store.sql(ADD, (1, 1))
    *before, write = statements
    list(map(other.sql, before))
    other.sql(write, (0, 2))
    with pytest.raises(DeadlockError, match="this thread has opened with BEGIN"):
        other.sql(write, (10, 1))
    store.sql("COMMIT")
    assert rows(store) == [(1, 1), (2, 0)]


def test_pipelined_writes_keep_their_order_behind_a_lock(store, pool):
    table = store.table("t")
    store.sql("BEGIN")
    store.sql(ADD, (1, 1))
    handles = pool.submit(
        lambda: [table.update("id = 1", "n = n * 10 + ?", (x,)) for x in range(2, 8)]
    ).result()
    await_waiter(store)
    store.sql("COMMIT")
    assert [each.result().affected for each in handles] == [1] * 6
    assert rows(store)[0] == (1, 1234567)


def test_a_write_that_has_waited_still_rejects_single_rows_on_request(store, pool):
    other = store.session("partial", atomic_statements=False)
    store.sql("BEGIN")
    store.sql("INSERT INTO t VALUES (3, 0)")
    handle = pool.submit(other.table("t").insert, [(3, 1), (4, 1)]).result()
    await_waiter(other)
    store.sql("COMMIT")
    with pytest.raises(RowsRejectedError):
        handle.result()
    assert rows(store)[2:] == [(3, 0), (4, 1)]


def test_a_store_whose_writes_meet_no_block_never_looks_for_locks(store):
    store.sql("BEGIN")
    store.sql(ADD, (1, 1))
    store.sql("COMMIT")
    store.sql(ADD, (1, 1))
    assert not store._dispatcher.observes_locks


def test_the_table_api_takes_part(store):
    table = store.table("t")
    add, read = table.prepare_update("id = ?", "n = n + 1"), table.prepare_select(["n"], "id = ?")
    for _ in range(2):
        store.sql("BEGIN")
        table.insert({"id": 3, "n": 0})
        table.delete("id = 2")
        add((1,)), add.many([(1,), (3,)])
        assert store.submit_many([add.bind((1,)), read.bind((1,))])[1].result().rows() == [(3,)]
        store.sql("CREATE TABLE u (k int)")
        with store.write_batch() as batch:
            batch.table("u").insert({"k": 1})
            batch.table("t").update(None, "n = n + 10")
        assert [each.affected for each in batch.handle.result()] == [1, 2]
        assert (rows(store), store.table("u").count(), store.tables()) == ([(1, 13), (3, 11)], 1, ("t", "u"))
        store.sql("ROLLBACK")
        assert (rows(store), store.tables()) == ([(1, 0), (2, 0)], ("t",))


def test_a_write_batch_that_fails_is_undone_by_itself(store):
    store.sql("BEGIN")
    store.sql(ADD, (1, 1))
    with pytest.raises(RowsRejectedError), store.write_batch() as batch:
        batch.table("t").update(None, "n = 7"), batch.table("t").insert({"id": 2})
    store.sql("COMMIT")
    assert rows(store) == [(1, 1), (2, 0)]


@pytest.mark.parametrize(
    "call",
    [
        lambda x: x.create_table("u", like={"k": [1]}),
        lambda x: x.drop_table("t"),
        lambda x: x.rename_table("t", "u"),
        lambda x: x.table("t").add_column("m", "int32"),
        lambda x: x.table("t").drop_constraint("t_pkey"),
        lambda x: x.begin_load("t", job="j"),
    ],
)
def test_a_call_that_cannot_be_undone_is_refused(store, call):
    before = dict(store.schemas())
    store.sql("BEGIN")
    with pytest.raises(StatementError, match="cannot be part of the transaction"):
        call(store)
    store.sql("COMMIT")
    assert store.schemas() == before


def test_threads_have_their_own_blocks(store, pool):
    def other():
        assert not store.in_transaction
        with pytest.raises(StatementError, match="no transaction is open in this thread"):
            store.sql("COMMIT")
        store.sql("INSERT INTO t VALUES (3, 0)")
        store.sql("BEGIN")
        store.sql(ADD, (2, 2))
        with pytest.raises(LockNotAvailableError):
            store.sql("SELECT * FROM t FOR UPDATE NOWAIT")
        store.sql("COMMIT")

    store.sql("BEGIN")
    store.sql(ADD, (1, 1))
    pool.submit(other).result()
    store.sql("ROLLBACK")
    assert rows(store) == [(1, 0), (2, 2), (3, 0)]


def test_tasks_have_their_own_blocks(store):
    async def work(end):
        await store.sql_nowait("BEGIN")
        [(n,)] = await asyncio.wait_for(store.sql_nowait("SELECT n FROM t WHERE id = 1 FOR UPDATE"), 100)
        await store.table("t").update("id = 1", {"n": n + 1})
        await store.sql_nowait(end)
        await store.sql_nowait(ADD, (100, 1))

    async def main():
        await asyncio.gather(*map(work, ["COMMIT", "ROLLBACK"] * 5))

    asyncio.run(main())
    assert rows(store)[0] == (1, 1005)


def test_statements_keep_their_order_without_being_awaited(store):
    for text in (
        "UPDATE t SET n = u.n + 1 FROM t u WHERE u.id = t.id",
        "BEGIN",
        "UPDATE t SET n = u.n * 10 FROM t u WHERE u.id = t.id",
        "COMMIT",
    ):
        store.sql_nowait(text)
    assert rows(store) == [(1, 10), (2, 10)]


def test_what_a_block_starts_is_refused_until_its_end(store):
    async def insert(key):
        return (await store.sql_nowait("INSERT INTO t VALUES (?, 0)", (key,))).affected

    async def own_block():
        await store.sql_nowait("BEGIN")
        await insert(4)
        await store.sql_nowait("COMMIT")

    async def main():
        await store.sql_nowait("BEGIN")
        for child in asyncio.create_task(insert(3)), asyncio.to_thread(store.table("t").delete, None):
            with pytest.raises(StatementError, match="started between another one's BEGIN and COMMIT"):
                await child
        await asyncio.create_task(own_block())
        later = asyncio.create_task(insert(5))
        store.sql("ROLLBACK")
        await later

    asyncio.run(main())
    assert [key for key, _ in rows(store)] == [1, 2, 4, 5]


def test_the_cells_of_a_notebook_share_a_block(store):
    kernel = {"__name__": "ipykernel.kernelbase"}
    exec("async def cell(function): return function()", kernel)

    async def background():
        await store.sql_nowait(ADD, (5, 2))

    async def main():
        for text in "BEGIN", "DELETE FROM t WHERE id = 1", None, "ROLLBACK":
            step = kernel["cell"](lambda text=text: store.sql(text)) if text else background()
            await asyncio.create_task(step, context=contextvars.Context())

    asyncio.run(main())
    assert rows(store) == [(1, 0), (2, 5)]


@pytest.mark.parametrize("owner", ["thread", "task", "job"])
def test_a_block_ends_with_its_owner(store, pool, owner, caplog):
    def leave_open():
        store.sql("BEGIN")
        store.sql(ADD, (1, 1))

    async def task():
        leave_open()

    if owner == "thread":
        thread = threading.Thread(target=leave_open)
        thread.start(), thread.join()
    elif owner == "task":
        asyncio.run(task())
    else:
        pool.submit(contextvars.copy_context().run, leave_open).result()
    store.sql(ADD, (10, 1))
    assert rows(store)[0] == (1, 10)
    until(lambda: "that ran BEGIN has ended" in caplog.text, "the rollback is logged")


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_a_cancelled_end_frees_the_rows(store, end):
    with store.subsession() as holder:
        holder.sql("BEGIN")
        holder.sql(ADD, (1, 2))
        store.sql("BEGIN")
        store.sql(ADD, (1, 1))
        store.sql_nowait("UPDATE t SET n = u.n FROM t u WHERE t.id = 2 AND u.id = 1")
        store.sql_nowait(end).cancel()
        store.sql(ADD, (10, 1))
    assert rows(store) == [(1, 10), (2, 0)]


def test_the_block_of_a_subsession_follows_the_object(store, pool):
    session = store.subsession()
    pool.submit(session.sql, "BEGIN").result()
    session.table("t").delete(None).result()
    assert (rows(session), len(rows(store))) == ([], 2)
    pool.submit(session.sql, "COMMIT").result()
    assert rows(store) == []


def test_closing_frees_the_rows_for_the_pending_writes(store, pool):
    store.sql("BEGIN")
    store.sql(ADD, (1, 1))
    handle = pool.submit(store.table("t").delete, "id = 1").result()
    await_waiter(store)
    store.close()
    assert handle.result().affected == 1


def test_a_rollback_undoes_settings(store):
    def settings():
        clock = store._executors.sql().clock
        return clock.zone, clock.path.items

    before = settings()
    for text in "BEGIN", "SET TIME ZONE 'Asia/Tokyo'", "SET search_path = other", "ROLLBACK":
        store.sql(text)
    assert settings() == before
    for text in (
        "BEGIN",
        "SET TIME ZONE 'Asia/Tokyo'",
        "SAVEPOINT a",
        "SET search_path = other",
        "ROLLBACK TO a",
    ):
        store.sql(text)
    assert settings() == ("Asia/Tokyo", before[1])
    store.sql("COMMIT")
    assert settings() == ("Asia/Tokyo", before[1])
