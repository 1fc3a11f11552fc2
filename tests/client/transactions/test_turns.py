"""No retry is overtaken without bound. A rival runs before each attempt, unless it has to wait."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from itertools import count
from unittest.mock import patch

import pytest

import crescando
from crescando import dbapi
from crescando.certificates import Authority
from crescando.client.locks import turns
from crescando.client.locks.table import LockTable
from crescando.client.transactions import starvation, write_paths
from crescando.client.transactions.atomic.write import AtomicWrite
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.forks.tables import ForkedTables
from crescando.client.transactions.runner import StatementRunner
from crescando.client.transactions.sender import Sender
from crescando.errors import ConstraintError
from crescando.query.writes.joined import JoinedWrite
from tests.cluster.nodes.clusters import until
from tests.scale import full_only

pytestmark = pytest.mark.real_thresholds

ROUNDS_MAX = 12
JOBS = count()


@pytest.fixture(autouse=True)
def _turns_without_a_clock(monkeypatch):
    monkeypatch.setattr(turns, "TURN_S", 600.0)
    monkeypatch.setattr(starvation, "STARVED_S", 0.0)
    monkeypatch.setattr(write_paths, "LARGE_ROWS", 10)


@pytest.fixture(params=["one process", pytest.param("remote", marks=full_only)])
def pair(request, tmp_path):
    with ExitStack() as stack:
        store = stack.enter_context(crescando.open())
        store.sql("CREATE TABLE parent (id INT PRIMARY KEY, n INT)")
        store.sql("INSERT INTO parent SELECT i, 0 FROM generate_series(1, 30) s (i)")
        store.sql("CREATE TABLE child (id INT PRIMARY KEY, parent INT REFERENCES parent)")
        store.sql("INSERT INTO child VALUES (1, 1)")
        if request.param == "one process":
            yield store, stack.enter_context(store.session("other"))
        else:
            Authority.create(tmp_path).issue("client/app")
            yield store, stack.enter_context(crescando.connect(store.serve(tls=tmp_path), tls=tmp_path))


class Rival:
    """Repeats an action of a session in a thread. At the end of a ``with`` block, that has completed."""

    def __init__(self, session, action):
        self._locks, self._action = LockTable.of(session._dispatcher), action
        self._pool, self._running, self.n_overtaken = ThreadPoolExecutor(1), None, 0
        self.is_held = False

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._pool.shutdown(wait=False)
        if self._running is not None:
            self._running.result(60)

    def overtake(self):
        """Return once the action has completed again, or waits."""
        if self.n_overtaken < ROUNDS_MAX and self._running is None:
            self._running = running = self._pool.submit(self._action)
            until(lambda: running.done() or self._waits(), "the rival completes or waits")
            if running.done():
                running.result()
                self._running, self.n_overtaken = None, self.n_overtaken + 1

    def _waits(self):
        if not (waits := self._locks.all_waits()) or not all(each.number for each in waits):
            return self.is_held or bool(waits)
        listed = self._locks.questions.list_waits()  # The manager may be about to grant them.
        until(listed.done, "the manager replies")
        return bool(listed.result())

    def before(self, owner, name, is_victim):
        """Return a patch under which it overtakes each call of a method whose object `is_victim`."""
        method = getattr(owner, name)

        def overtaken(victim, *arguments, **options):
            if is_victim(victim):
                self.overtake()
            return method(victim, *arguments, **options)

        return patch.object(owner, name, overtaken)


def update_all(session):
    with session.begin(locks=True) as large:
        large.sql("UPDATE parent SET n = n + 1 WHERE id > 5")


def load_child(session):
    load = session.begin_load("child", job=f"job {(number := next(JOBS))}")
    with session.stage(load.ticket, 0, 0) as part:
        part.write({"id": [1_000 + number], "parent": [2]})
        receipt = part.finish()
    load.commit([receipt])


def is_in(session):
    return lambda dispatcher: dispatcher.sessions == session._dispatcher.sessions


@pytest.mark.parametrize("locks", [False, True])
@pytest.mark.parametrize("statement", ["INSERT INTO child VALUES (2, 9)", "UPDATE child SET parent = 9"])
def test_a_child_is_written_beside_repeated_large_updates_of_its_parent(pair, statement, locks):
    first, second = pair
    second.locking.is_default = locks
    update_all(first)
    with (
        Rival(first, lambda: update_all(first)) as rival,
        rival.before(AtomicWrite, "_attempt", lambda each: is_in(second)(each._dispatcher)),
        patch.object(AtomicWrite, "first_attempt", return_value=None),
    ):
        assert second.sql(statement).affected == 1
        assert rival.n_overtaken <= 4
    assert first.sql("SELECT count(*) FROM child WHERE parent = 9").rows() == [(1,)]


def test_a_commit_is_sent_beside_repeated_large_updates(pair):
    first, second = pair
    update_all(first)
    with Rival(first, lambda: update_all(first)) as rival, second.begin(locks=True) as small:
        small.sql("UPDATE parent SET n = -1 WHERE id = 1")
        rival.overtake()
        with rival.before(Sender, "send_commit", lambda each: is_in(second)(each.home)):
            small.commit()
        assert 2 <= rival.n_overtaken <= 4
    assert first.sql("SELECT n FROM parent WHERE id = 1").rows() == [(-1,)]


@pytest.mark.parametrize("locks", [False, True])
def test_a_join_completes_beside_repeated_large_updates_of_its_source(pair, locks):
    first, second = pair
    second.locking.is_default = locks
    update_all(first)
    with (
        Rival(first, lambda: update_all(first)) as rival,
        rival.before(JoinedWrite, "_select", lambda _: True),
    ):
        assert (
            second.sql("UPDATE child c SET parent = p.id + 1 FROM parent p WHERE p.id = c.id").affected == 1
        )
        assert rival.n_overtaken <= 4
    assert first.sql("SELECT parent FROM child").rows() == [(2,)]


@pytest.mark.parametrize("is_in_block", [False, True])
@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE child c SET parent = p.id + 1 FROM parent p WHERE p.id = c.id",
        "UPDATE parent p SET n = -c.id FROM child c WHERE p.id = c.id",
    ],
)
def test_a_joined_write_has_a_turn_at_all_its_tables(pair, statement, is_in_block):
    first, second = pair
    second.locking.is_default = True
    update_all(first)
    with Rival(first, lambda: update_all(first)) as rival, rival.before(JoinedWrite, "_select", bool):
        with second.begin(locks=True) if is_in_block else nullcontext(second) as target:
            assert target.sql(statement).affected == 1
        assert rival.n_overtaken < ROUNDS_MAX / 2


@pytest.mark.parametrize("statement", ["INSERT INTO child VALUES (2, 9)", "DELETE FROM parent WHERE id = 2"])
def test_a_transaction_writes_beside_repeated_large_updates(pair, statement):
    first, second = pair
    update_all(first)
    with Rival(first, lambda: update_all(first)) as rival, second.begin(locks=True) as small:
        with (
            rival.before(StatementRunner, "buffer", lambda each: is_in(second)(each._work.home)),
            patch("crescando.client.transactions.runner.row_statement", return_value=None),
        ):
            assert small.sql(statement).affected == 1
        assert 1 <= rival.n_overtaken <= 4


def test_a_violation_is_reported_beside_repeated_loads(pair):
    first, second = pair
    load_child(first)
    with (
        Rival(first, lambda: load_child(first)) as rival,
        rival.before(AtomicWrite, "_attempt", lambda each: is_in(second)(each._dispatcher)),
    ):
        with pytest.raises(ConstraintError, match="child_parent_fkey"):
            second.sql("DELETE FROM parent WHERE id = 1")
        assert 1 <= rival.n_overtaken <= 3


def test_a_large_transaction_does_not_overtake_one_that_waits_for_its_table(pair, monkeypatch):
    first, second = pair
    monkeypatch.setattr(write_paths, "BUSY_ROWS", 10)
    holding = first.begin(locks=True)
    holding.sql("UPDATE parent SET n = 1 WHERE id > 5")
    await_holder, orders = ForkedTables.await_holder, []

    def slow_to_wake(forks, table):
        is_waiter = is_in(second)(forks._session)
        await_holder(forks, table)
        if is_waiter and not second._dispatcher.backend.catalog.refresh().result()["parent"].locked_by:
            rival.overtake()
            orders.append(rival.n_overtaken)

    monkeypatch.setattr(ForkedTables, "await_holder", slow_to_wake)
    with Rival(first, lambda: update_all(first)) as rival, ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(update_all, second)
        until(lambda: any(x.context.table for x in LockTable.of(second._dispatcher).all_waits()), "it waits")
        until(lambda: LockTable.of(second._dispatcher).queues.counts.get(turns.NEW_OBJECTS), "it has a turn")
        holding.commit()
        waiting.result(60)
    assert orders == [0]
    assert first.sql("SELECT DISTINCT n FROM parent WHERE id > 5").rows() == [(3,)]


def increment(session):
    session.sql("UPDATE parent SET n = n + 1 WHERE id = 3")


@pytest.mark.parametrize(
    "options",
    [{}, {"isolation": "serializable"}, {"locks": True}, {"isolation": "serializable", "locks": True}],
)
def test_a_function_commits_beside_writes_that_always_abort_it(pair, options):
    first, second = pair

    def double(transaction):
        [(n,)] = transaction.sql("SELECT n FROM parent WHERE id = 3 FOR UPDATE")
        rival.overtake()
        transaction.sql("UPDATE parent SET n = ? WHERE id = 3", [2 * n])

    with Rival(first, lambda: increment(first)) as rival:
        second.run_transaction(double, **options)
    assert rival.n_overtaken == starvation.STARVED_CONFLICTS
    assert first.sql("SELECT n FROM parent WHERE id = 3").rows() == [(2 * rival.n_overtaken + 1,)]


def test_a_coroutine_commits_beside_writes_that_always_abort_it(pair):
    first, second = pair

    async def double(transaction):
        [(n,)] = await transaction.sql_nowait("SELECT n FROM parent WHERE id = 3")
        await asyncio.to_thread(rival.overtake)
        await transaction.sql_nowait("UPDATE parent SET n = ? WHERE id = 3", [2 * n])

    with Rival(first, lambda: increment(first)) as rival:
        asyncio.run(second.run_transaction_async(double))
    assert first.sql("SELECT n FROM parent WHERE id = 3").rows() == [(2 * starvation.STARVED_CONFLICTS + 1,)]


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE parent SET id = -id WHERE id = 3",
        "UPDATE parent p SET id = -p.id FROM child c WHERE p.id = c.id + 2 AND p.n >= 0",
        "MERGE INTO parent p USING child c ON p.id = c.id + 2 WHEN MATCHED THEN UPDATE SET id = -3",
    ],
)
def test_a_statement_completes_beside_writes_that_always_abort_it(pair, statement):
    first, second = pair
    with (
        Rival(first, lambda: increment(first)) as rival,
        rival.before(TransactionDispatcher, "commit_steps", lambda each: is_in(second)(each.home)),
    ):
        assert second.sql(statement).affected == 1
    assert first.sql("SELECT n FROM parent WHERE id = -3").rows() == [(starvation.STARVED_CONFLICTS,)]


@pytest.mark.parametrize("ending", ["reads", "raises", "stages"])
def test_a_fenced_attempt_can_end_in_any_way(pair, ending):
    (first, second), attempts = pair, count()

    def function(transaction):
        [(n,)] = transaction.sql("SELECT n FROM parent WHERE id = 3")
        if next(attempts) < starvation.STARVED_CONFLICTS:
            increment(first)
            transaction.sql("UPDATE parent SET n = 0 WHERE id = 3")
            return None
        assert second._dispatcher.backend.catalog.refresh().result()["parent"].fence
        if ending == "raises":
            raise LookupError(n)
        return transaction.sql("UPDATE parent SET n = 7").affected if ending == "stages" else n

    if ending == "raises":
        with pytest.raises(LookupError, match="4"):
            second.run_transaction(function)
    else:
        assert second.run_transaction(function) == (30 if ending == "stages" else 4)
    increment(first)
    assert first.sql("SELECT n FROM parent WHERE id = 3").rows() == [(8 if ending == "stages" else 5,)]


def test_a_commit_without_locks_waits_for_a_fenced_attempt(pair, monkeypatch):
    (first, second), attempts, await_statement = pair, count(), ForkedTables.await_statement

    def unrelated():
        with first.begin() as other:
            other.sql("UPDATE parent SET n = 9 WHERE id = 4")

    def noted(forks):
        rival.is_held = True
        return await_statement(forks)

    def function(transaction):
        transaction.sql("SELECT n FROM parent WHERE id = 3")
        increment(first) if next(attempts) < starvation.STARVED_CONFLICTS else rival.overtake()
        transaction.sql("UPDATE parent SET n = -1 WHERE id = 3")

    monkeypatch.setattr(ForkedTables, "await_statement", noted)
    with Rival(first, unrelated) as rival:
        second.run_transaction(function)
    assert rival.is_held
    assert first.sql("SELECT n FROM parent WHERE id IN (3, 4) ORDER BY id").rows() == [(-1,), (9,)]


def test_a_function_that_waits_for_another_session_loses_its_fence(pair, monkeypatch):
    (first, second), attempts = pair, count()
    monkeypatch.setattr(turns, "TURN_S", 0.05)

    def function(transaction):
        transaction.sql("SELECT n FROM parent WHERE id = 3")
        if next(attempts) <= starvation.STARVED_CONFLICTS:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(increment, first).result()
        transaction.sql("UPDATE parent SET n = -n WHERE id = 3")

    second.run_transaction(function)
    assert [abs(n) for (n,) in first.sql("SELECT n FROM parent WHERE id = 3")] in ([4], [5])


def test_a_forgotten_turn_ends_by_itself(pair, monkeypatch):
    first, second = pair
    monkeypatch.setattr(turns, "TURN_S", 0.05)
    with first.begin(locks=True) as large:
        large.sql("UPDATE parent SET n = 1")
        second._dispatcher.backend.catalog.refresh().result()
        turns.Turn(second._dispatcher).take(["parent"])
    update_all(first)
    assert first.sql("SELECT max(n) FROM parent").rows() == [(2,)]


def test_repeated_ddl_does_not_wait_for_the_turn_of_a_writer_that_waits_for_its_lock(pair):
    store, _ = pair

    def increment():
        with dbapi.connect(store, timeout_s=30) as connection:
            for _ in range(20):
                connection.execute("UPDATE parent SET n = n + 1 WHERE id = 1")
                connection.commit()

    with ThreadPoolExecutor(4) as pool, dbapi.connect(store, timeout_s=30) as connection:
        writers = [pool.submit(increment) for _ in range(4)]
        for change in ("ADD extra INT DEFAULT 1", "ALTER extra TYPE BIGINT", "DROP extra") * 4:
            connection.execute(f"ALTER TABLE parent {change}")
            connection.commit()
        for each in writers:
            each.result()
    assert store.sql("SELECT n FROM parent WHERE id = 1").rows() == [(80,)]
