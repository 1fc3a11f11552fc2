"""Locks among the clients of one store, and through the failures of clients and leaders."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

import crescando
from crescando.certificates import Authority
from crescando.client.locks.table import LockTable
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.errors import ClosedError, ConflictError, DeadlockError, LockNotAvailableError
from crescando.locking import delegation
from crescando.roles.storage import lock_history
from crescando.routing.control import Leave
from tests.cluster.nodes.clusters import until

LOCK = "SELECT n FROM {} WHERE id = {} FOR UPDATE"


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def pool(stack):
    threads = ThreadPoolExecutor(4)
    yield threads
    threads.shutdown(wait=False)


def with_tables(store):
    for name in "abc":
        store.sql(f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT)")
        store.sql(f"INSERT INTO {name} VALUES (1, 0), (2, 0), (3, 0)")
    return store


@pytest.fixture
def pair(stack):
    store = with_tables(stack.enter_context(crescando.open(atomic_statements=True)))
    return store, stack.enter_context(store.session("other"))


@pytest.fixture
def remote_pair(stack, tmp_path):
    Authority.create(tmp_path).issue("client/app")
    url = with_tables(stack.enter_context(crescando.open())).serve(tls=tmp_path)
    return [stack.enter_context(crescando.connect(url, tls=tmp_path)) for _ in range(2)]


def locks_of(session):
    return LockTable.of(session._dispatcher)


def blocked(pool, session, transaction, statement):
    """Start a statement, and return its future once it waits for a holder."""
    table = locks_of(session)
    before = len(table.all_waits())
    running = pool.submit(transaction.sql, statement)

    def is_blocked():
        assert not running.done(), running.result()
        with table.mutex:
            waits = table.all_waits()
            n_remote = sum(bool(each.number) for each in waits)
        listed = table.questions.list_waits()
        until(listed.done, "the manager replies")
        own = [each for each in listed.result() if each.client == session._dispatcher.backend.process]
        return len(waits) > before and len(own) == n_remote

    until(is_blocked, "the statement waits")
    return running


def count_requests(session, monkeypatch):
    """Return a list that receives the items which a client sends to the manager."""
    table, sent = locks_of(session), []
    take = table.take_requests

    def counted():
        requests = take()
        sent.extend(requests.items if requests else ())
        return requests

    monkeypatch.setattr(table, "take_requests", counted)
    return sent


def increment(session, table):
    session.run_transaction(lambda tx: tx.sql(f"UPDATE {table} SET n = n + 1 WHERE id = 1"), locks=True)


def test_waiters_of_two_clients_are_served_in_order_and_see_the_latest_row(pair, pool):
    holder = pair[0].begin(locks=True)
    holder.sql("UPDATE a SET n = 1 WHERE id = 1")
    waiters = []
    for session in pair[1], pair[0], pair[1]:
        transaction = session.begin(locks=True)
        statement = "UPDATE a SET n = n + 1 WHERE id = 1 RETURNING n"
        waiters.append((transaction, blocked(pool, session, transaction, statement)))
    holder.commit()
    for expected, (transaction, running) in enumerate(waiters, 2):
        assert running.result(30).rows() == [(expected,)]
        transaction.commit()


def test_nowait_and_skip_locked_see_another_clients_locks_only_until_they_end(pair):
    first, second = pair
    for _ in range(20):
        holder = first.begin(locks=True)
        holder.sql(LOCK.format("a", 1))
        with second.begin(locks=True) as transaction:
            assert transaction.sql("SELECT id FROM a ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED").rows() == [
                (2,)
            ]
            with pytest.raises(LockNotAvailableError):
                transaction.sql(LOCK.format("a", 1) + " NOWAIT")
            holder.rollback()
            assert transaction.sql(LOCK.format("a", 1) + " NOWAIT").rows() == [(0,)]


@pytest.mark.parametrize("is_delegated", [False, True])
def test_locks_beyond_the_managers_limit_stop_only_their_rows(pair, pool, monkeypatch, is_delegated):
    monkeypatch.setattr("crescando.locking.records.HOLDER_LOCKS_MAX", 1)
    monkeypatch.setattr("crescando.locking.delegate.LISTED_MAX", 1)
    pair[0].sql("INSERT INTO a VALUES (4, 0), (5, 0), (6, 0)")
    if not is_delegated:
        increment(pair[1], "a")
    holder = pair[0].begin(locks=True)
    holder.sql("SELECT id FROM a WHERE id < 6 ORDER BY id FOR UPDATE")
    for session, key in (pair[1], 4), (pair[0], 5):
        with session.begin(locks=True) as transaction:
            with pytest.raises(LockNotAvailableError):
                transaction.sql(LOCK.format("a", key) + " NOWAIT")
            assert transaction.sql("SELECT id FROM a ORDER BY id FOR UPDATE SKIP LOCKED").rows() == [(6,)]
            transaction.sql("INSERT INTO a VALUES (7, 0)")
            transaction.sql("DELETE FROM a WHERE id = 7")
    waiter = pair[1].begin(locks=True)
    running = blocked(pool, pair[1], waiter, LOCK.format("a", 3))
    holder.sql("UPDATE a SET n = 9 WHERE id = 3")
    holder.commit()
    assert running.result(30).rows() == [(9,)]


def test_clients_that_are_alone_on_their_tables_send_nothing(pair, monkeypatch):
    monkeypatch.setattr(delegation, "QUIET_S", 0.05)
    for session in pair:
        increment(session, "c")
    sent = [count_requests(each, monkeypatch) for each in pair]

    def is_silent():
        for each in sent:
            each.clear()
        for session, table in zip(pair, "ab", strict=True):
            increment(session, table)
        increment(pair[0], "c")
        return sent == [[], []]

    until(is_silent, "all three tables are delegated")
    assert all(is_silent() for _ in range(20))


@pytest.mark.real_thresholds
def test_single_writes_of_two_clients_need_no_locks_until_a_transaction_takes_one(pair, pool, monkeypatch):
    for session in pair * 2:
        session.locking.is_default = True
        session.sql("UPDATE a SET n = n + 1 WHERE id = 1")
    sent = [count_requests(each, monkeypatch) for each in pair]
    for session in pair * 10:
        session.sql("UPDATE a SET n = n + 1 WHERE id = 1")
    assert sent == [[], []]
    with pair[0].begin() as transaction:
        [(n,)] = transaction.sql(LOCK.format("a", 1))
        running = blocked(pool, pair[1], pair[1], "UPDATE a SET n = n + 1 WHERE id = 1 RETURNING n")
        transaction.sql("UPDATE a SET n = ? WHERE id = 1", (10 * n,))
    assert running.result(30).rows() == [(241,)]


@pytest.mark.real_thresholds
def test_a_single_write_excludes_those_of_other_clients_after_a_conflict(pair, pool, monkeypatch):
    first, second = pair
    first.sql("CREATE TABLE u (id INT PRIMARY KEY, code INT UNIQUE, n INT)")
    first.sql("INSERT INTO u VALUES (1, 1, 0), (2, 2, 0)")
    second.tables()
    first.locking.is_default = second.locking.is_default = True
    commit, interfering = TransactionDispatcher.commit_steps, []

    def commit_after_a_write(transaction):
        if transaction.root is first._dispatcher:
            write = second.sql_nowait("UPDATE u SET n = n + 1 WHERE id = 1")
            interfering.append(write)
            until(lambda: write.done() or locks_of(second).all_waits(), "the write ends or waits")
        return commit(transaction)

    monkeypatch.setattr(TransactionDispatcher, "commit_steps", commit_after_a_write)
    first.sql("UPDATE u SET code = code + 10, n = n + 10")
    assert [each.result().affected for each in interfering] == [1, 1]
    assert first.sql("SELECT code, n FROM u ORDER BY id").rows() == [(11, 12), (12, 10)]


@pytest.mark.real_thresholds
def test_a_joined_write_with_locks_is_not_starved_by_writes_to_what_it_reads(pair, monkeypatch):
    first, second = pair
    first.locking.is_default = True
    commit = TransactionDispatcher.commit_steps

    def commit_after_a_write(transaction):
        if transaction.root is first._dispatcher:
            second.sql("UPDATE b SET n = n + 1")
        return commit(transaction)

    monkeypatch.setattr(TransactionDispatcher, "commit_steps", commit_after_a_write)
    assert first.sql("UPDATE a SET n = b.n + 10 FROM b WHERE a.id = b.id", timeout_s=10).affected == 3
    assert first.sql("SELECT a.n, b.n FROM a JOIN b USING (id)").rows() == [(10, 1)] * 3


def test_do_nothing_holds_no_unique_value_while_it_waits_for_a_row(pair, pool):
    pair[0].sql("CREATE TABLE u (id INT PRIMARY KEY, code INT UNIQUE, n INT)")
    pair[0].sql("INSERT INTO u VALUES (1, 1, 0)")
    deleting, inserting = (each.begin(locks=True) for each in pair)
    deleting.sql("UPDATE u SET n = 1 WHERE id = 1")
    running = blocked(pool, pair[1], inserting, "INSERT INTO u VALUES (1, 1, 2) ON CONFLICT DO NOTHING")
    deleting.sql("DELETE FROM u WHERE id = 1")
    deleting.commit()
    assert running.result(30).affected == 1


def test_a_deadlock_through_the_local_waits_of_two_clients_ends_its_last_wait(pair, pool):
    """The tables a and b stay delegated until the manager needs their waits."""
    first, second = pair
    one, two, three, four = (each.begin(locks=True) for each in (first, first, second, second))
    for transaction, table, key in ((one, "c", 1), (three, "c", 2), (two, "a", 1), (four, "b", 1)):
        transaction.sql(LOCK.format(table, key))
    waits = [
        blocked(pool, first, one, LOCK.format("a", 1)),
        blocked(pool, second, three, LOCK.format("b", 1)),
        blocked(pool, first, two, LOCK.format("c", 2)),
    ]
    with pytest.raises(DeadlockError):
        four.sql(LOCK.format("c", 1))
    for transaction, running in ((three, waits[1]), (two, waits[2]), (one, waits[0])):
        running.result(30)
        transaction.commit()


@pytest.mark.parametrize("n_clients", [1, 2])
def test_a_deadlock_names_both_statements(pair, pool, stack, n_clients):
    first, second = (stack.enter_context(x.subsession()) for x in (pair[0], pair[n_clients - 1]))
    one, two = first.begin(locks=True), second.begin(locks=True)
    one.sql(LOCK.format("a", 1))
    two.sql(LOCK.format("a", 2))
    running = blocked(pool, first, one, update := "UPDATE a SET n = 7 WHERE id = 2")
    with pytest.raises(DeadlockError) as raised:
        two.sql(victim := LOCK.format("a", 1))
    assert f"[{victim}] waits for [{update}], which waits for this transaction" in str(raised.value)
    assert running.result(30).affected == 1


def test_an_idle_holder_keeps_its_locks(pair, pool, monkeypatch):
    idle, waiter = pair[0].begin(locks=True), pair[0].begin(locks=True)
    idle.sql("UPDATE a SET n = 10 WHERE id = 1")
    waiting = blocked(pool, pair[0], waiter, LOCK.format("a", 1))
    an_hour_later = SimpleNamespace(monotonic=lambda: time.monotonic() + 3600)
    monkeypatch.setattr("crescando.client.locks.table.time", an_hour_later)
    locks_of(pair[0])._tick()
    idle.commit()
    assert waiting.result(30).rows() == [(10,)]
    with pytest.raises(AttributeError, match="idle_s"):
        pair[0].locking.idle_s = 1


@pytest.mark.parametrize("statement", [LOCK.format("a", 1), "ALTER TABLE a ADD COLUMN more INT"])
def test_a_closed_subsession_frees_the_locks_of_its_transactions(pair, statement):
    closed, bystander = pair[0].subsession(), pair[0].begin(locks=True)
    left_open = closed.begin(locks=True)
    left_open.sql(statement)
    bystander.sql("UPDATE b SET n = 1 WHERE id = 1")
    closed.close()
    pair[1].locking.timeout_s = 30
    increment(pair[1], "a")
    bystander.commit()
    with pytest.raises(ClosedError):
        left_open.commit()


def test_locks_end_with_their_client(pair, pool):
    holder, waiter = pair[1].begin(locks=True), pair[0].begin(locks=True)
    holder.sql(LOCK.format("a", 1))
    running = blocked(pool, pair[0], waiter, LOCK.format("a", 1))
    pair[1].close()
    assert running.result(30).rows() == [(0,)]


def test_a_lock_can_be_strengthened_after_another_client_has_shared_it(pair):
    first, second = (each.begin(locks=True) for each in pair)
    for each in first, second:
        each.sql("SELECT n FROM a WHERE id = 1 FOR SHARE")
    second.commit()
    first.sql("DELETE FROM a WHERE id = 1")
    first.commit()


def test_a_long_transaction_outlasts_the_history_of_another_clients_locks(pair, monkeypatch):
    monkeypatch.setattr(lock_history, "GENERATION_MAX", 4)
    with pair[0].begin(locks=True) as transaction:
        transaction.sql(LOCK.format("a", 1))
        for key in range(10, 30):
            with pair[1].begin(locks=True) as other:
                other.sql("INSERT INTO a VALUES (?, 0)", (key,))
        queues = locks_of(pair[0]).queues
        position = pair[1].sql("SELECT * FROM a").position
        until(lambda: queues.position >= position, "the manager vouches for the lock")


def test_locks_and_waits_survive_the_leader(stack, pool):
    store = with_tables(stack.enter_context(crescando.open(routers=3)))
    other = stack.enter_context(store.session("other"))
    holder, waiter = store.begin(locks=True), other.begin(locks=True)
    holder.sql("UPDATE a SET n = 1 WHERE id = 1")
    holder.sql(LOCK.format("b", 1))  # This table stays delegated.
    running = blocked(pool, other, waiter, LOCK.format("a", 1))
    store.cluster.kill(store._dispatcher.backend.core.multicast.lead)
    for table in "ab":
        with other.begin(locks=True) as transaction, pytest.raises(LockNotAvailableError):
            transaction.sql(LOCK.format(table, 1) + " NOWAIT")
    assert not running.done()
    holder.commit()
    assert running.result(30).rows() == [(1,)]


def expel(session, monkeypatch):
    """Remove a client from the cluster; return the function that lets it join again."""
    backend, table = session._dispatcher.backend, locks_of(session)
    monkeypatch.setattr(backend, "_on_discovered", lambda _: setattr(backend, "_is_searching", False))
    backend.config.order(Leave(backend.process))
    until(lambda: backend.core.is_closed, "it has learned of its expulsion")

    def resume():
        monkeypatch.undo()
        until(lambda: backend.process and not table.queues.is_in_doubt, "it has rejoined")

    return resume


@pytest.mark.parametrize("is_sent", [False, True], ids=["open", "committing"])
@pytest.mark.parametrize("other", ["idle", "holds", "has committed"])
def test_an_expelled_client_commits_only_if_no_other_has_had_its_lock(
    remote_pair, pool, monkeypatch, other, is_sent
):
    first, second = remote_pair
    expelled, successor = first.begin(locks=True), second.begin(locks=True)
    expelled.sql(LOCK.format("a", 1))
    expelled.sql("UPDATE b SET n = 1 WHERE id = 1")
    resume = expel(first, monkeypatch)
    if other != "idle":
        successor.sql(LOCK.format("a", 1))
    if other == "has committed":
        successor.commit()
    if is_sent:
        committing = pool.submit(expelled.commit)
        until(lambda: first._dispatcher.backend._held, "the commit is held")
    resume()
    error = (committing if is_sent else pool.submit(expelled.commit)).exception(30)
    assert error is None if other == "idle" else isinstance(error, ConflictError)
    if other == "holds":
        successor.commit()
    assert second.sql("SELECT n FROM b WHERE id = 1").rows() == [(int(other == "idle"),)]


def test_locks_survive_the_holder_of_a_shared_directory(stack, pool, tmp_path):
    holder = with_tables(crescando.open(tmp_path, shared=True))
    stack.callback(holder.close)
    first, second = (stack.enter_context(crescando.open(tmp_path, shared=True)) for _ in range(2))
    locking, waiter = first.begin(locks=True), second.begin(locks=True)
    locking.sql("UPDATE a SET n = 1 WHERE id = 1")
    running = blocked(pool, second, waiter, "UPDATE a SET n = n + 1 WHERE id = 1 RETURNING n")
    holder.close()
    assert second.sql("SELECT n FROM a WHERE id = 1").rows() == [(0,)]
    locking.commit()
    assert running.result(30).rows() == [(2,)]
    waiter.commit()
