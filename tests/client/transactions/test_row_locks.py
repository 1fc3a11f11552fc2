"""Transactions with row locks beside writers that do not see them, and the rounds that they share."""

import asyncio
import gc
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from unittest.mock import Mock

import pytest

import crescando
from crescando.client.locks import locker
from crescando.client.locks.table import LockTable
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer import locking_overlay, row_statements
from crescando.client.transactions.commit import rounds
from crescando.client.transactions.forks.statement import ForkedChange
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.errors import (
    ConflictError,
    ConstraintError,
    DeadlockError,
    LockNotAvailableError,
    NotSupportedError,
)
from tests.scale import quick_cover


@pytest.fixture(scope="module", params=[1, 3])
def opened(request):
    with crescando.open(storages=request.param) as store:
        store.sql("CREATE TABLE accounts (id INT PRIMARY KEY, euro INT NOT NULL)")
        store.sql("CREATE TABLE cards (id INT PRIMARY KEY, code INT UNIQUE, account INT REFERENCES accounts)")
        yield store


@pytest.fixture
def store(opened):
    opened.sql("DELETE FROM cards")
    opened.sql("DELETE FROM accounts")
    opened.table("accounts").insert({"id": range(8), "euro": [100] * 8}).result()
    yield opened
    assert not LockTable.of(opened._dispatcher).queues.holders


def balances(store):
    return [euro for (euro,) in store.sql("SELECT euro FROM accounts ORDER BY id")]


async def transfer(tx, source, target):
    for key, amount in ((source, -1), (target, 1)):
        [(euro,)] = await tx.sql_nowait("SELECT euro FROM accounts WHERE id = ? FOR UPDATE", (key,))
        await tx.sql_nowait("UPDATE accounts SET euro = ? WHERE id = ?", (euro + amount, key))


def test_two_clients_lose_no_update_although_they_do_not_share_locks(store):
    async def run(session, seed):
        rng = random.Random(seed)
        pairs = [rng.sample(range(8), 2) for _ in range(12)]
        calls = [lambda tx, pair=pair: transfer(tx, *pair) for pair in pairs]
        await asyncio.gather(*(session.run_transaction_async(x, locks=True, timeout_s=120) for x in calls))
        return pairs

    async def main():
        with store.session("other") as other:
            return await asyncio.gather(run(store, 1), run(other, 2))

    pairs = [pair for each in asyncio.run(main()) for pair in each]
    assert balances(store) == [100 + sum((b == key) - (a == key) for a, b in pairs) for key in range(8)]


@contextmanager
def held_round(store, monkeypatch):
    """Collect commits until the block ends; yield the sizes of the rounds."""
    shared, sizes, combined = rounds.Rounds.of(store._dispatcher), [], rounds.Rounds._combined
    monkeypatch.setattr(rounds.Rounds, "_combined", lambda self, x: sizes.append(len(x)) or combined(self, x))
    with shared._mutex:
        shared._n_in_flight += 1
    try:
        yield sizes
    finally:
        shared._end_requests(1)


async def started(awaitable):
    task = asyncio.ensure_future(awaitable)
    await asyncio.sleep(0)
    return task


def commit_together(store, monkeypatch, interfere):
    """Commit four transactions in one round after `interfere`; return their errors and the requests sent."""
    transactions = [store.begin(locks=True) for _ in range(4)]
    for key, each in enumerate(transactions):
        each.sql("UPDATE accounts SET euro = euro + 1 WHERE id = ? RETURNING euro", (key,))
        each.sql("INSERT INTO cards VALUES (?, ?, ?)", (key, key, key + 4))
    store.sql(interfere)

    async def main():
        with held_round(store, monkeypatch) as sizes:
            commits = [await started(each.commit_async()) for each in transactions]
        ends = await asyncio.gather(*commits, return_exceptions=True)
        return [isinstance(each, ConflictError) for each in ends], sizes

    return asyncio.run(main())


@pytest.mark.parametrize(
    ("interfere", "has_failed"),
    [
        ("UPDATE accounts SET euro = 0 WHERE id > 3", [False] * 4),
        ("UPDATE accounts SET euro = 0 WHERE id = 1", [False, True, False, False]),
        ("DELETE FROM accounts WHERE id = 6", [False, False, True, False]),
        ("INSERT INTO cards VALUES (9, 3, NULL)", [False, False, False, True]),
        ("INSERT INTO cards VALUES (0, NULL, NULL)", [True, False, False, False]),
    ],
)
def test_a_round_commits_all_but_the_transactions_that_conflict(store, monkeypatch, interfere, has_failed):
    assert commit_together(store, monkeypatch, interfere) == (has_failed, [4])
    assert [euro == 101 for euro in balances(store)[:4]] == [not each for each in has_failed]


def test_a_round_without_checks_is_noticed(store, monkeypatch):
    check = rounds.Lookup.check
    monkeypatch.setattr(rounds.Lookup, "check", lambda self, _, seed, **__: check(self, {(-1,): []}, seed))
    assert commit_together(store, monkeypatch, "UPDATE accounts SET euro = 0 WHERE id = 1")[0] == [False] * 4


INCREMENT = "UPDATE accounts SET euro = euro + 1 WHERE id = 0"


@pytest.mark.own_placement("a change of the partition key waits for its row", under="tenant")
def test_the_updates_of_one_row_share_a_round(store, monkeypatch):
    async def main():
        transactions = [store.begin(locks=True) for _ in range(5)]
        await transactions[0].sql_nowait(INCREMENT)
        updates = [
            each.sql_nowait("UPDATE accounts SET euro = euro * 2 WHERE id = 0") for each in transactions
        ]
        with held_round(store, monkeypatch) as sizes:
            commits = []
            for each, update in zip(transactions, updates, strict=True):
                await update
                commits.append(await started(each.commit_async()))
        return len(set(await asyncio.gather(*commits))), sizes

    assert asyncio.run(main()) == (1, [5])
    assert balances(store)[0] == 101 * 32


def after_a_lender(store, monkeypatch, statements, interfere=None):
    """Run statements while a commit waits for its round; return whether the last waited, and its result."""
    lender, borrower = store.begin(locks=True), store.begin(locks=True)
    lender.sql("UPDATE accounts SET euro = 200 WHERE id IN (0, 1) RETURNING id")
    lender.sql("INSERT INTO accounts VALUES (8, 0)")
    lender.sql("INSERT INTO cards VALUES (1, 1, NULL)")
    if interfere:
        store.sql(interfere)

    async def main():
        with held_round(store, monkeypatch):
            commit = await started(lender.commit_async())
            last = await started([borrower.sql_nowait(each) for each in statements][-1])
            has_waited = not (await asyncio.wait([last], timeout=0.1))[0]
        result, _ = await asyncio.gather(last, commit, return_exceptions=True)
        if isinstance(result, Exception):
            borrower.rollback()
            return has_waited, type(result)
        await borrower.commit_async()
        return has_waited, result.rows() if isinstance(result, crescando.Answer) else result.affected

    return asyncio.run(main())


@quick_cover
@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        ([INCREMENT], (False, 1)),
        ([INCREMENT, "UPDATE accounts SET euro = 0 WHERE id = 1"], (False, 1)),
        ([INCREMENT + " RETURNING euro"], (True, 1)),
        ([INCREMENT + " AND euro = 100"], (True, 0)),
        (["SELECT euro FROM accounts WHERE id = 0 FOR UPDATE"], (True, [(200,)])),
        ([INCREMENT, "SELECT euro FROM accounts WHERE id = 0"], (True, [(201,)])),
        ([INCREMENT, "SELECT euro FROM accounts WHERE id = 1"], (True, [(200,)])),
        ([INCREMENT, "SELECT count(*) FROM cards"], (True, [(1,)])),
        ([INCREMENT, "SELECT count(*) FROM cards a JOIN cards b ON a.id = b.code"], (True, [(1,)])),
        ([INCREMENT, "UPDATE accounts SET euro = 1 WHERE id = 8"], (True, 1)),
        ([INCREMENT, "INSERT INTO cards VALUES (2, 2, 8)"], (True, 1)),
        ([INCREMENT, "INSERT INTO cards VALUES (2, 1, NULL)"], (True, ConstraintError)),
    ],
)
@pytest.mark.own_placement("a change of the partition key waits for its row", under="tenant")
@pytest.mark.real_thresholds
def test_a_borrower_learns_nothing_before_the_lender_has_committed(store, monkeypatch, statements, expected):
    assert after_a_lender(store, monkeypatch, statements) == expected


@pytest.mark.parametrize(
    ("query", "expected", "euro"),
    [([], (False, 1), 101), (["SELECT euro FROM accounts WHERE id = 0"], (True, ConflictError), 100)],
)
@pytest.mark.own_placement("a change of the partition key waits for its row", under="tenant")
@pytest.mark.real_thresholds
def test_a_borrower_keeps_nothing_of_a_lender_that_fails(store, monkeypatch, query, expected, euro):
    interfere = "UPDATE accounts SET euro = 7 WHERE id = 1"
    assert after_a_lender(store, monkeypatch, [INCREMENT, *query], interfere) == expected
    assert balances(store)[:2] == [euro, 7]


@pytest.mark.own_placement("a change of the partition key reads its row", under="tenant")
def test_increments_commute_with_those_of_other_clients(store):
    with store.begin(locks=True) as tx:
        tx.sql("UPDATE accounts SET euro = euro + 1 WHERE id = 0")
        store.sql("UPDATE accounts SET euro = euro + 10 WHERE id = 0")
    assert balances(store)[0] == 111


@pytest.mark.parametrize("n_statements", [1, 20])
def test_a_write_changes_only_the_rows_that_it_found(store, monkeypatch, n_statements):
    monkeypatch.setattr(locking_overlay, "SHARED_MAX", 0)
    with store.begin(locks=True) as tx:
        for _ in range(n_statements):
            tx.sql("UPDATE accounts SET euro = euro + 1 WHERE euro >= 100")
        tx.sql("DELETE FROM accounts WHERE id IN (0, 8)")
        store.sql("INSERT INTO accounts VALUES (8, 100)")
    assert balances(store) == [100 + n_statements] * 7 + [100]


def test_a_large_write_changes_only_the_rows_that_it_found(store, monkeypatch):
    monkeypatch.setattr(write_paths, "LARGE_ROWS", 3)
    with store.begin(locks=True) as tx:
        tx.sql("INSERT INTO accounts VALUES (8, 1)")
        tx.sql("UPDATE accounts SET euro = euro + ?", (1,))
        store.sql("INSERT INTO accounts VALUES (9, 100)")
    assert balances(store) == [101] * 8 + [2, 100]
    with store.begin(locks=True) as tx:
        tx.sql("DELETE FROM accounts WHERE euro >= 100")
        store.sql("INSERT INTO accounts VALUES (10, 100)")
    assert balances(store) == [2, 100]


@pytest.mark.real_thresholds
def test_without_forks_a_large_write_and_a_truncation_are_validated_as_statements(store, monkeypatch):
    monkeypatch.setattr(ForkedChange, "require_support", Mock(side_effect=UnmergeableError))
    monkeypatch.setattr(write_paths, "LARGE_ROWS", 3)
    monkeypatch.setattr(write_paths, "LISTED_ROWS", 3)
    monkeypatch.setattr(locker, "LOCKS_MAX", 5)
    with store.begin(locks=True) as tx:
        tx.sql("UPDATE accounts SET euro = 1 WHERE id = 7")
        tx.sql("UPDATE accounts SET euro = euro + 1")
        assert len(LockTable.of(store._dispatcher).queues.holders) == 8
    assert balances(store) == [101] * 7 + [2]
    for statement in ("UPDATE accounts SET euro = 0", "TRUNCATE accounts, cards"):
        tx = store.begin(locks=True)
        tx.sql(statement)
        store.sql("INSERT INTO accounts SELECT max(id) + 1, 0 FROM accounts")
        with pytest.raises(ConflictError):
            tx.commit()


@pytest.mark.real_thresholds  # The insert would wait for a staged delete.
def test_a_cascade_conflicts_with_a_reference_from_another_client(store):
    tx = store.begin(locks=True)
    tx.sql("DELETE FROM accounts WHERE id = 1")
    store.sql("INSERT INTO cards VALUES (1, 1, 1)")
    with pytest.raises(ConflictError):
        tx.commit()
    with pytest.raises(ConstraintError), store.begin(locks=True) as tx:
        tx.sql("DELETE FROM accounts WHERE id = 1")


def test_the_last_waiter_of_a_deadlock_fails(store):
    first, second = store.begin(locks=True), store.begin(locks=True)
    update = "UPDATE accounts SET euro = euro + 1 WHERE id = ?"
    first.sql(update, (0,))
    second.sql(update, (1,))
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(first.sql_nowait(update, (1,)).result)
        with pytest.raises(DeadlockError):
            second.sql(update, (0,))
        waiting.result()
    first.commit()
    assert balances(store)[:2] == [101, 101]


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
def test_locks_end_with_a_savepoint_or_an_abandoned_transaction(store, isolation):
    probe = "SELECT id FROM accounts WHERE id = ? FOR UPDATE NOWAIT"
    tx = store.begin(locks=True, isolation=isolation)
    tx.sql("DELETE FROM accounts WHERE id = 0")
    tx.sql("SAVEPOINT s")
    tx.sql("DELETE FROM accounts WHERE id = 1")
    tx.sql("ROLLBACK TO s")
    with store.begin(locks=True) as other:
        assert other.sql(probe, (1,)).rows() == [(1,)]
        with pytest.raises(LockNotAvailableError):
            other.sql(probe, (0,))
        del tx
        gc.collect()
        assert other.sql(probe.removesuffix("NOWAIT"), (0,), timeout_s=5).rows() == [(0,)]


def test_a_statement_sees_a_commit_that_was_not_awaited(store):
    with store.subsession() as session:
        session.locking.is_default = True
        for n in range(1, 6):
            session.sql("BEGIN ISOLATION LEVEL READ COMMITTED")
            session.sql("UPDATE accounts SET euro = euro + 1 WHERE id = 0")
            session.sql_nowait("COMMIT")
            assert session.sql_nowait("SELECT euro FROM accounts WHERE id = 0").result().rows() == [
                (100 + n,)
            ]


def test_an_upsert_that_races_with_another_client_conflicts_instead_of_violating(store, monkeypatch):
    upsert = "INSERT INTO cards VALUES (?, 7, 0) ON CONFLICT (code) DO UPDATE SET account = cards.account + 1"

    def insert_before(owner, name):
        original = getattr(owner, name)

        def after_insert(self, *arguments):
            monkeypatch.undo()
            other.sql(upsert, (1,))
            return original(self, *arguments)

        monkeypatch.setattr(owner, name, after_insert)

    with store.session("other") as other:
        # These follow the lookup of the code, in the overlay and in a statement on one row.
        insert_before(locking_overlay.LockingOverlay, "_found")
        insert_before(row_statements.Insert, "run")
        store.run_transaction(lambda tx: tx.sql(upsert, (2,)), locks=True)
    assert store.sql("SELECT * FROM cards").rows() == [(1, 7, 1)]


@pytest.mark.parametrize(("strength", "conflicts"), [("UPDATE", True), ("SHARE", False)])
@pytest.mark.parametrize("n_storages", [1, 2])
def test_a_lock_that_the_manager_has_not_seen_counts_at_the_commit(n_storages, strength, conflicts):
    """The other client grants all locks itself, as one of the previous release does."""
    with (
        crescando.open(storages=n_storages, replication=n_storages) as store,
        store.session("other") as other,
    ):
        store.sql("CREATE TABLE rooms (id INT PRIMARY KEY)")
        store.sql("INSERT INTO rooms VALUES (1), (2)")
        LockTable.of(other._dispatcher).queues.owns_all = True
        first, second, third = store.begin(locks=True), other.begin(locks=True), other.begin(locks=True)
        for tx, key in ((first, 1), (second, 1), (third, 2)):
            tx.sql(f"SELECT * FROM rooms WHERE id = {key} FOR {strength}")
        first.commit()
        third.commit()
        with pytest.raises(ConflictError) if conflicts else nullcontext():
            second.commit()
        with other.begin(locks=True) as later:
            later.sql("SELECT * FROM rooms WHERE id = 1 FOR UPDATE")


@pytest.mark.parametrize(
    ("change", "conflicts", "rows"),
    [
        ("UPDATE bag SET n = 5 WHERE id = 2", False, [(1, 2), (2, 5)]),
        ("INSERT INTO bag VALUES (1, 7)", False, [(1, 2), (1, 7), (2, 0)]),
        ("UPDATE bag SET n = 5 WHERE id = 1", True, [(1, 5), (2, 0)]),
        ("INSERT INTO bag VALUES (1, 0)", True, [(1, 0), (1, 0), (2, 0)]),
        ("INSERT INTO bag VALUES (1, 1)", True, [(1, 0), (1, 1), (2, 0)]),
    ],
)
@pytest.mark.real_thresholds
def test_a_commit_without_a_key_validates_the_rows_that_equal_its_own(store, change, conflicts, rows):
    store.sql("DROP TABLE IF EXISTS bag")
    store.sql("CREATE TABLE bag (id INT, n INT)")
    store.sql("INSERT INTO bag VALUES (1, 0), (2, 0)")
    tx = store.begin(locks=True)
    for _ in range(2):
        tx.sql("UPDATE bag SET n = n + 1 WHERE id = 1")
    with store.session("other") as other:
        other.sql(change)
    with pytest.raises(ConflictError) if conflicts else nullcontext():
        tx.commit()
    assert store.sql("SELECT * FROM bag ORDER BY id, n").rows() == rows


def test_a_subquery_with_parameters_locks_and_an_aggregate_is_refused(store):
    query = "WITH a AS (SELECT id FROM accounts WHERE id > ? ORDER BY id LIMIT ? FOR UPDATE SKIP LOCKED) "
    with store.begin(locks=True) as first, store.begin(locks=True) as second:
        found = [each.sql(query + "SELECT id + ? FROM a", (1, 2, 10)).rows() for each in (first, second)]
    assert found == [[(12,), (13,)], [(14,), (15,)]]
    with store.begin(locks=True) as tx, pytest.raises(NotSupportedError, match="in a query of their own"):
        tx.sql("SELECT sum(euro) FROM accounts FOR UPDATE")


def test_the_first_lookup_of_composite_keys_accepts_any_random_seed(monkeypatch):
    with crescando.open() as store:
        store.sql("CREATE TABLE seats (line INT, seat INT, PRIMARY KEY (line, seat))")
        store.sql("INSERT INTO seats VALUES (1, 2), (2, 1)")
        nonce = store._dispatcher.nonce
        monkeypatch.setattr(store._dispatcher, "nonce", lambda: bytes(byte | 0x80 for byte in nonce()))
        with store.begin(locks=True) as tx:
            assert tx.sql("INSERT INTO seats VALUES (1, 1), (2, 2)").affected == 2
