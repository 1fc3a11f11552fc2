"""Subsessions: separate transactions and queues over one session's connection."""

import asyncio
import threading
import tracemalloc

import pytest

import crescando
from crescando.errors import ClosedError, ConflictError, ReadCancelledError, ReadOnlyError
from crescando.query.execute.joins import scheduler
from tests.client.execution.table_locks import locked

BEGIN = "BEGIN ISOLATION LEVEL READ COMMITTED"
ADD = "UPDATE accounts SET euro = euro + ? WHERE id = ?"
JOIN = "SELECT sum(euro) FROM accounts JOIN banks ON bank = banks.id WHERE name = ?"


@pytest.fixture(scope="module")
def shared_store():
    with crescando.open() as store:
        store.sql("CREATE TABLE banks (id INTEGER PRIMARY KEY, name TEXT)")
        store.sql(
            "CREATE TABLE accounts (id INTEGER PRIMARY KEY, bank INTEGER, euro INTEGER CHECK (euro >= 0))"
        )
        store.sql("CREATE TABLE history (euro INTEGER)")
        store.sql("INSERT INTO banks VALUES (1, 'a')")
        yield store


@pytest.fixture
def store(shared_store):
    shared_store.sql("DELETE FROM history")
    shared_store.sql("DELETE FROM accounts")
    shared_store.sql("INSERT INTO accounts VALUES (1, 1, 10), (2, 1, 10)")
    with shared_store.subsession() as parent:
        yield parent


def euros(store):
    return [each for (each,) in store.sql("SELECT euro FROM accounts ORDER BY id")]


def test_closing_rolls_back_and_leaves_the_cached_plans_usable(store):
    first, second = store.subsession(), store.subsession()
    first.sql("BEGIN")
    first.sql(ADD, (5, 1))
    first.current_transaction.table("accounts").delete("id = 2").result()
    assert (euros(first), euros(second), second.current_transaction) == ([15], [10, 10], None)
    first.close()
    assert second.sql(ADD, (1, 1)).affected == 1
    assert euros(second) == [11, 10]
    with pytest.raises(ClosedError):
        euros(first)
    store.close()
    assert second.is_closed


def test_closing_a_store_waits_for_the_writes_of_its_subsessions(tmp_path):
    with crescando.open(tmp_path) as store:
        session = store.subsession()
        session.sql_nowait("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        written = session.sql_nowait("INSERT INTO t VALUES (1), (2)")
    assert session.is_closed
    assert written.result(0).affected == 2
    with pytest.raises(ClosedError):
        store.subsession()


def test_a_write_that_waits_for_a_lock_delays_no_other_subsession(store):
    first, second = store.subsession(), store.subsession()
    with locked(store._dispatcher, ["accounts"], 5):
        waiting = first.sql_nowait(ADD, (1, 1))
        assert second.sql("INSERT INTO history VALUES (1)", timeout_s=5).affected == 1
        assert second.sql_nowait(JOIN, ("a",)).result(5).rows() == [(20,)]
        assert not waiting.done()
        waiting.cancel()
        with pytest.raises(ReadCancelledError):
            waiting.result(5)
        first.sql_nowait(ADD, (2, 1))
        following = first.sql_nowait(JOIN, ("a",))
    assert following.result(5).rows() == [(22,)]


def test_joins_of_subsessions_share_a_round(store, monkeypatch):
    rounds, make = [], scheduler.JoinRound
    monkeypatch.setattr(scheduler, "JoinRound", lambda *args: rounds.append(make(*args)) or rounds[-1])
    monkeypatch.setattr(scheduler, "TURN_S", 60.0)

    async def join_all():
        sessions = [store.subsession() for _ in range(20)]
        for each in sessions[:10]:
            each.sql(BEGIN)
        handles = [each.sql_nowait(JOIN, ("a",)) for each in sessions]
        return [(await each).rows() for each in handles]

    assert asyncio.run(join_all()) == [[(20,)]] * 20
    assert len(rounds) == 1


def test_a_join_in_a_transaction_sees_only_the_writes_before_it(store):
    statements = [(BEGIN,), (JOIN, ("a",)), (ADD, (1, 1)), (JOIN, ("a",)), (ADD, (1, 1)), ("COMMIT",)]
    results = [each.result() for each in [store.sql_nowait(*each) for each in statements]]
    assert (results[1].rows(), results[3].rows(), euros(store)) == ([(20,)], [(21,)], [12, 10])


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_running_query_can_be_cancelled(store, in_transaction):
    async def cancel():
        if in_transaction:
            await store.sql_nowait(BEGIN)
        slow = store.sql_nowait("SELECT sum(n % euro) FROM accounts, generate_series(1, 100000000000) AS n")
        await asyncio.sleep(0.1)
        slow.cancel()
        with pytest.raises(ReadCancelledError):
            await slow.wait(10)
        return (await store.sql_nowait(JOIN, ("a",))).rows()

    assert asyncio.run(cancel()) == [(20,)]


def test_a_thousand_idle_subsessions_take_a_few_megabytes(store):
    tracemalloc.start()
    try:
        for _ in range(100):
            store.subsession().sql("SELECT 1")
        assert 10 * tracemalloc.get_traced_memory()[0] < 15 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "change",
    [
        lambda x: x.sql(ADD, (1, 1)),
        lambda x: x.sql_many(ADD, [(1, 1)]),
        lambda x: x.sql("UPDATE accounts SET euro = 0 FROM banks WHERE bank = banks.id"),
        lambda x: (x.sql("BEGIN READ WRITE"), x.sql("DELETE FROM accounts")),
        lambda x: x.sql("TRUNCATE accounts"),
        lambda x: x.sql("ALTER TABLE accounts DROP COLUMN euro"),
        lambda x: x.sql("CREATE VIEW other AS SELECT 1"),
        lambda x: x.subsession().table("accounts").delete(None),
        lambda x: x.drop_table("accounts"),
        lambda x: x.begin_load("accounts", job="a"),
    ],
)
def test_a_read_only_subsession_refuses_changes(store, change):
    session = store.subsession(read_only=True)
    with pytest.raises(ReadOnlyError):
        change(session)
    assert euros(session) == [10, 10]


def test_plans_do_not_pass_a_timeout_to_another_subsession(store):
    for seconds in (100, 200):
        assert store.subsession(timeout_s=seconds).sql_nowait(ADD, (1, 1))._dispatcher.timeout_s == seconds


def test_schemas_are_one_object_until_they_change(store):
    before = store.schemas()
    assert store.subsession().schemas_nowait().result() is before
    store.sql("CREATE VIEW rich AS SELECT id FROM accounts WHERE euro > 10")
    assert store.schemas()["rich"].view
    assert "rich" not in before
    store.sql("DROP VIEW rich")


def test_increments_of_one_row_commit_without_conflicts_or_threads(store, monkeypatch):
    async def deposit():
        session = store.subsession()
        await session.sql_nowait(BEGIN)
        await session.sql_nowait("SELECT euro FROM accounts WHERE id = 2")
        await session.sql_nowait(ADD, (1, 1))
        await session.sql_nowait("INSERT INTO history VALUES (1)")
        await session.sql_nowait("COMMIT")
        session.close()

    async def deposit_all():
        await asyncio.gather(*(deposit() for _ in range(30)))

    started, start = [], threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", lambda x: (started.append(x.name), start(x)))
    asyncio.run(deposit_all())
    assert [each for each in started if each.startswith("crescando-sql")] == []
    assert (euros(store), store.sql("SELECT sum(euro) FROM history").rows()) == ([40, 10], [(30,)])


@pytest.mark.parametrize(
    ("statements", "other"),
    [
        (["UPDATE accounts SET euro = euro - 10 WHERE id = 1"], "SET euro = 9"),
        (["UPDATE accounts SET euro = euro + 1 WHERE id = 1"], "SET euro = 2147483647"),
        (["UPDATE accounts SET euro = 0 WHERE id = 1 AND euro = 10"], "SET euro = 9"),
        (["UPDATE accounts SET euro = 0 WHERE id = 1"], "SET id = id + 2"),
        (["UPDATE accounts SET euro = euro + 1 WHERE id = 1 RETURNING euro"], "SET euro = 9"),
        (["UPDATE accounts SET euro = euro + 1 WHERE id = 1", "SELECT * FROM history"], "SET euro = 9"),
        (["UPDATE accounts SET euro = euro - 5 WHERE id = 1"] * 2, "SET euro = 9"),
        (
            ["SELECT * FROM accounts WHERE id = 1 FOR UPDATE", "UPDATE accounts SET euro = 0 WHERE id = 1"],
            "SET euro = 9",
        ),
    ],
)
def test_an_update_that_depends_on_the_old_row_conflicts(store, statements, other):
    transaction = store.subsession().begin(isolation="read committed")
    for each in statements:
        transaction.sql(each)
    store.sql(f"UPDATE accounts {other}")
    before = euros(store)
    with pytest.raises(ConflictError):
        transaction.commit()
    assert euros(store) == before
