"""Waits that no deadline ends: for the caller's own transaction, and for one that is left open at the end."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

import crescando
from crescando.client.execution import handles
from crescando.client.locks.table import LockTable
from crescando.client.transactions import starvation
from crescando.cluster.session import leftovers
from crescando.errors import DeadlockError
from tests.cluster.nodes.clusters import until

ADD = "UPDATE t SET n = n + 1 WHERE id = 1"


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(handles, "DEADLOCK_CHECK_S", 0.01)
    monkeypatch.setattr(leftovers, "RECHECK_S", 0.01)
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n int)")
        store.sql("INSERT INTO t VALUES (1, 0)")
        yield store


def await_waiter(session):
    until(LockTable.of(session._dispatcher).all_waits, "a write waits for the row")


@pytest.mark.parametrize("holding", [ADD, "ALTER TABLE t ADD COLUMN m int"])
def test_the_result_of_a_write_does_not_wait_for_the_callers_block(store, holding):
    other = store.session("other").table("t")
    store.sql("BEGIN")
    store.sql(holding)
    with pytest.raises(DeadlockError):
        other.update("id = 1", "n = 7").result()
    later = other.update("id = 1", "n = n + 10")
    store.sql("ROLLBACK")
    later.result()
    assert store.sql("SELECT n FROM t").rows() == [(10,)]


@pytest.mark.parametrize(
    "write",
    [
        lambda x: x.sql_many("UPDATE t SET n = ? WHERE id = 1", [(7,), (8,)]),
        lambda x: x.submit_write_batch([x.table("t").prepare_update("id = 1", "n = 7").bind()]).result(),
        lambda x: (x.table("t").update("id = 1", "n = 7"), x.close()),
    ],
    ids=["sql_many", "batch", "close"],
)
def test_no_other_call_waits_for_the_callers_block(store, write):
    other = store.session("other")
    store.sql("BEGIN")
    store.sql(ADD)
    with pytest.raises(DeadlockError):
        write(other)
    store.sql("COMMIT")
    assert store.sql("SELECT n FROM t").rows() == [(1,)]


def test_a_function_does_not_wait_for_the_ddl_of_the_callers_block(store):
    store.sql("BEGIN")
    store.sql("ALTER TABLE t ADD COLUMN m int")
    with pytest.raises(DeadlockError):
        store.run_transaction(lambda tx: tx.sql(ADD))


def test_a_function_does_not_queue_behind_a_write_that_waits_for_the_callers_block(store):
    store.sql("BEGIN")
    store.sql(ADD)
    with ThreadPoolExecutor(1) as pool:
        handle = pool.submit(store.table("t").update, "id = 1", "n = n + 10").result()
        await_waiter(store)
        assert store.run_transaction(lambda tx: tx.sql("SELECT n FROM t").rows()) == [(0,)]
        with store.pin("t") as pinned:
            assert pinned.sql("SELECT n FROM t").rows() == [(0,)]
        store.sql("COMMIT")
        handle.result()
    assert store.sql("SELECT n FROM t").rows() == [(11,)]


@pytest.mark.parametrize("takes_locks", [False, True])
def test_a_function_that_always_writes_its_rows_from_outside_fails(store, monkeypatch, takes_locks):
    monkeypatch.setattr(starvation, "STARVED_S", 0.0)
    monkeypatch.setattr(starvation, "FORGIVEN_FENCES", 0)
    store.locking.is_default, values = takes_locks, count(5)

    def function(tx):
        tx.sql(ADD)
        store.sql("UPDATE t SET n = ? WHERE id = 1", (next(values),))

    with pytest.raises(DeadlockError):
        store.run_transaction(function)


def test_closing_ends_the_transaction_that_a_write_waits_for(store):
    store.locking.is_default = True
    transaction = store.session("other").begin(locks=True)
    transaction.sql(ADD)
    handle = store.table("t").delete("id = 1")
    await_waiter(store)
    store.close()
    assert handle.result().affected == 1


PROGRAM = """
import atexit, sys, threading, time
import crescando
from crescando.client.locks.table import LockTable

def report():
    free.sql("COMMIT")
    print(other.sql("SELECT n FROM t ORDER BY id").rows())

atexit.register(report)
store = crescando.open()
store.sql("CREATE TABLE t (id int PRIMARY KEY, n int)")
store.sql("INSERT INTO t VALUES (1, 0), (2, 0), (3, 0)")
other, free, transaction = store.session("other"), store.session("free"), store.begin(locks=True)
for key, session in enumerate([store, transaction, free], 1):
    if session is not transaction:
        session.sql("BEGIN")
    session.sql("UPDATE t SET n = 100 WHERE id = ?", (key,))
threading.Thread(target=store.sql, args=("UPDATE t SET n = n + 1 WHERE id = 1",)).start()
handle = other.sql_nowait("UPDATE t SET n = t.n + 2 FROM t u WHERE t.id = 2 AND u.id = 3")
while not all(LockTable.of(each._dispatcher).all_waits() for each in (store, other)):
    time.sleep(0.01)
"""


def test_an_exit_rolls_back_only_the_transactions_that_hold_it_up():
    ended = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=120, check=False
    )
    assert (ended.returncode, ended.stdout) == (0, "[(1,), (2,), (100,)]\n"), ended.stderr
