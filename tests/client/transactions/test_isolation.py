"""Isolation levels, snapshots, savepoints and the precision of conflicts."""

import asyncio
import gc
import random
import sqlite3
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

import crescando
from crescando import errors
from crescando.client.bulk import snapshot
from crescando.client.transactions import sender
from crescando.client.transactions.buffer import read_point
from tests.scale import full_only, quick_cases, quick_cover, scaled

TOTAL = "SELECT sum(n) FROM t"
JOIN = "SELECT count(*), sum(a.n + b.n) FROM t a JOIN t b ON a.id = b.id"


@pytest.fixture(params=[{}, {"storages": 3, "replication": 2}], ids=["one", "three"])
def store(request):
    with crescando.open(**request.param) as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT NOT NULL)")
        store.sql_many("INSERT INTO t VALUES (?, 1)", [(key,) for key in range(100)])
        store.sql("CREATE TABLE log (n INT)")
        yield store


def one(source, query, *params):
    [row] = source.sql(query, params).rows()
    return row[0] if len(row) == 1 else row


@quick_cover
@pytest.mark.parametrize(
    "begin",
    [
        ["BEGIN READ ONLY, ISOLATION LEVEL REPEATABLE READ"],
        ["START TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE"],
        ["begin isolation level serializable read only deferrable"],
        ["BEGIN", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"],
    ],
)
def test_a_snapshot_sees_no_later_write_and_commits(store, begin):
    reader = store.session("reader")
    for statement in begin:
        reader.sql(statement)
    assert one(reader, TOTAL) == 100
    store.sql("UPDATE t SET n = 5")
    store.sql("DELETE FROM t WHERE id < 3")
    store.sql("INSERT INTO log VALUES (1)")
    assert one(reader, TOTAL) == 100
    assert one(reader, JOIN) == (100, 200)
    assert one(reader, "SELECT n FROM t WHERE id = 1") == 1
    assert one(reader, "SELECT * FROM t ORDER BY id LIMIT 1 OFFSET 1") == (1, 1)
    assert one(reader, "SELECT n, count(*) FROM t GROUP BY n") == (1, 100)
    assert one(reader, "SELECT count(*) FROM log") == 0
    reader.sql("COMMIT")
    assert one(reader, TOTAL) == 485


@pytest.mark.parametrize("mode", [{"read_only": True}, {"isolation": "repeatable read"}])
def test_a_snapshot_outlasts_schema_changes(store, mode):
    store.sql("INSERT INTO log VALUES (7)")
    with store.begin(**mode) as tx:
        prepared = tx.table("t").prepare_select(where="id = ?")
        assert one(tx, TOTAL) == 100
        store.sql("ALTER TABLE t ADD COLUMN extra INT")
        store.sql("DROP TABLE log")
        assert one(tx, "SELECT * FROM t WHERE id = 4") == (4, 1)
        assert tx.table("t").select(where="id = 5").rows() == [(5, 1)]
        assert prepared((6,)).result().rows() == [(6, 1)]
        assert one(tx, "SELECT * FROM t JOIN log ON t.id = log.n") == (7, 1, 7)


def test_a_snapshot_transaction_can_use_a_table_that_it_creates(store):
    with store.begin(isolation="serializable") as tx:
        total = one(tx, TOTAL)
        tx.sql("CREATE TABLE totals (n INT)")
        tx.sql("INSERT INTO totals VALUES (?)", (total,))
    assert one(store, "SELECT n FROM totals") == 100


def test_reads_of_a_snapshot_do_not_hide_a_write_before_a_live_read(store):
    tx = store.begin(isolation="serializable")
    for key in range(5):
        assert one(tx, "SELECT n FROM t WHERE id = ?", key) == 1
    tx._dispatcher._sender.release_snapshot()
    store.sql("UPDATE t SET n = 2")
    assert one(tx, TOTAL) == 200
    with pytest.raises(errors.ConflictError):
        tx.commit()


@quick_cover
@pytest.mark.parametrize("query", [TOTAL, JOIN, "SELECT n FROM t WHERE id = 1", "SELECT 1 / (id - n) FROM t"])
@pytest.mark.parametrize("is_changed", [False, True])
def test_a_snapshot_that_writes_is_validated(store, query, is_changed):
    tx = store.begin(isolation="repeatable read")
    try:
        tx.sql(query)
    except errors.ReadFailedError:
        assert "/" in query
    tx.sql("INSERT INTO log VALUES (1)")
    if is_changed:
        store.sql("UPDATE t SET n = 2 WHERE id = 1")
        with pytest.raises(errors.ConflictError):
            tx.commit()
    else:
        tx.commit()
    assert one(store, "SELECT count(*) FROM log") == (not is_changed)


@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO log VALUES (1)",
        "DELETE FROM t WHERE id IN (SELECT n FROM log)",
        "CREATE TABLE u (a INT)",
        "DROP TABLE t",
    ],
)
def test_a_read_only_transaction_refuses_writes_and_continues(store, write):
    with store.begin(read_only=True) as tx:
        with pytest.raises(errors.ReadOnlyError, match="read-only"):
            tx.sql(write)
        with pytest.raises(errors.ReadOnlyError):
            tx.table("t").delete("id = 1")
        assert one(tx, TOTAL) == 100
    assert sorted(store.tables()) == ["log", "t"]


def test_a_report_is_retried_once_on_a_snapshot(store):
    calls = []

    def report(tx):
        calls.append(total := one(tx, TOTAL))
        store.sql("UPDATE t SET n = n + 1 WHERE id = 1")
        return total, sum(n for (n,) in tx.sql("SELECT n FROM t"))

    assert store.run_transaction(report) == (101, 101)
    assert calls == [100, 101]


def test_without_snapshots_reads_are_validated(store, monkeypatch):
    def unavailable(dispatcher):
        yield from ()

    monkeypatch.setattr(sender, "take_snapshot", unavailable)
    tx = store.begin(read_only=True)
    assert one(tx, TOTAL) == 100
    store.sql("UPDATE t SET n = 2")
    assert one(tx, TOTAL) == 200
    with pytest.raises(errors.ConflictError):
        tx.commit()


def test_a_lost_snapshot_is_retried(store):
    calls = []

    async def report(tx):
        calls.append(await tx.sql_nowait(TOTAL))
        if len(calls) == 1:
            snapshot.release_pin(store._dispatcher, tx._dispatcher.snapshot.replicas)
        return (await tx.sql_nowait(TOTAL)).rows()

    assert asyncio.run(store.run_transaction_async(report, read_only=True)) == [(100,)]
    assert len(calls) > 1


def test_an_abandoned_transaction_releases_its_snapshot(store, monkeypatch):
    released = []
    monkeypatch.setattr(snapshot.Snapshot, "release", lambda self: released.append(self.position))
    store.begin(read_only=True).sql(TOTAL)
    gc.collect()
    assert len(released) == 1


READS = {
    "lookups": "SELECT n FROM t WHERE id = ?",
    "scans": "SELECT sum(n) FROM t WHERE id + 0 = ?",
    "limited": "SELECT n FROM t WHERE id >= ? ORDER BY id LIMIT 1",
}


def begin_attempt(store):
    """Begin a transaction that takes no snapshot, like the first attempt of `run_transaction`."""
    tx = store.begin()
    tx._dispatcher._begin_queries = lambda: None
    return tx


@pytest.mark.parametrize("first", [TOTAL, JOIN, "SELECT n FROM t WHERE id = 1"])
def test_without_a_level_a_reader_sees_one_state_and_commits(store, first):
    tx = store.begin()
    before = one(tx, first)
    store.sql("UPDATE t SET n = 2")
    assert (one(tx, first), one(tx, TOTAL), tx.commit()) == (before, 100, None)


def test_a_transaction_reads_one_state_until_its_first_write(store):
    query = READS["lookups"]
    for n, writes in enumerate([True, True, False, True], 10):
        with store.begin() as tx:
            one(tx, query, 0)
            store.sql("UPDATE t SET n = ? WHERE id = 1", (n * 10,))
            if writes:
                tx.sql("UPDATE t SET n = n + 1 WHERE id = 1")
                assert one(tx, query, 1) == n * 10 + 1
            else:
                assert one(tx, query, 1) == (n - 1) * 10 + 1


@quick_cover
@pytest.mark.parametrize("kind", READS)
@pytest.mark.parametrize("n_reads", [2, 3, read_point.BUDGET + 5])
@pytest.mark.parametrize("is_stale", [False, True])
def test_without_a_level_only_writes_before_the_last_read_conflict(store, kind, n_reads, is_stale):
    tx = begin_attempt(store)
    for key in range(n_reads - 1):
        assert one(tx, READS[kind], key) == 1
    store.sql("UPDATE t SET n = 2 WHERE id >= ? OR id = ?", (n_reads - 1, 0 if is_stale else -1))
    assert one(tx, READS[kind], n_reads - 1) == 2
    store.sql("UPDATE t SET n = 3")
    if is_stale:
        with pytest.raises(errors.ConflictError):
            tx.commit()
    else:
        assert tx.commit() is None


@pytest.mark.real_thresholds
def test_read_committed_sees_new_commits_and_validates_only_its_writes(store):
    with store.begin(isolation="read committed") as tx:
        assert (one(tx, TOTAL), one(tx, "SELECT n FROM t WHERE id = 1")) == (100, 1)
        tx.sql("UPDATE t SET n = n + 10 WHERE id = 0")
        store.sql("UPDATE t SET n = 2 WHERE id > 0")
        assert (one(tx, TOTAL), one(tx, "SELECT n FROM t WHERE id = 1")) == (209, 2)
        assert (one(tx, JOIN), one(tx, "SELECT n FROM t WHERE id = 0")) == ((100, 418), 11)
        tx.sql("UPDATE t SET n = n + 10 WHERE id = 1")
        store.sql("DELETE FROM t WHERE id > 1")
    assert store.sql("SELECT n FROM t ORDER BY id").rows() == [(11,), (12,)]


@quick_cover
@pytest.mark.parametrize(
    "write",
    [
        "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n",
        "UPDATE t SET n = n + 1 WHERE id <= 1",
        "INSERT INTO log SELECT sum(n) FROM t",
        "UPDATE t SET n = (SELECT n FROM t WHERE id = 1) WHERE id = 2",
        "SELECT n FROM t WHERE id = 1 FOR UPDATE",
        f"{JOIN} FOR SHARE OF a",
        "SELECT a.n + b.n FROM t a JOIN t b ON a.id = b.id FOR SHARE OF a NOWAIT",
        "DELETE FROM t WHERE id IN (SELECT id FROM t WHERE n = 1 ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED)",
    ],
)
def test_read_committed_conflicts_on_what_a_write_has_read(store, write):
    tx = store.begin(isolation="READ COMMITTED")
    tx.sql(write)
    tx.sql("INSERT INTO log VALUES (1)")
    store.sql("UPDATE t SET n = 9 WHERE id = 1")
    with pytest.raises(errors.ConflictError):
        tx.commit()


@pytest.mark.parametrize(
    ("statements", "error", "message"),
    [
        (["BEGIN ISOLATION LEVEL CHAOS"], errors.SqlError, 'at or near "CHAOS"'),
        (["BEGIN READ ONLY,"], errors.SqlError, "BEGIN takes ISOLATION LEVEL"),
        (["BEGIN", "COMMIT NOW"], errors.SqlError, "Use COMMIT alone"),
        (["BEGIN", "COMMIT AND CHAIN"], errors.NotSupportedError, "form of COMMIT"),
        (["BEGIN", "SET TRANSACTION"], errors.SqlError, "SET TRANSACTION takes ISOLATION LEVEL"),
        (["SET TRANSACTION READ ONLY"], errors.StatementError, "no transaction is open"),
        (["BEGIN", TOTAL, "SET TRANSACTION READ ONLY"], errors.StatementError, "must precede"),
        (["SAVEPOINT a"], errors.StatementError, "no transaction is open"),
        (["BEGIN", "SAVEPOINT"], errors.SqlError, "name of one savepoint"),
        (["BEGIN", "SAVEPOINT a", 'ROLLBACK TO "A"'], errors.UnknownSavepointError, "'A' does not exist"),
        (["BEGIN", "SAVEPOINT a", "RELEASE A", "RELEASE a"], errors.UnknownSavepointError, "'a'"),
        (
            ["BEGIN", "SAVEPOINT a", "SAVEPOINT b", "ROLLBACK TO a", "RELEASE b"],
            errors.UnknownSavepointError,
            "b",
        ),
    ],
)
def test_invalid_control_statements(statements, error, message):
    with crescando.open() as store:
        store.sql("CREATE TABLE t (n INT)")
        for each in statements[:-1]:
            store.sql(each)
        with pytest.raises(error, match=message):
            store.sql(statements[-1])
        assert store.in_transaction == (len(statements) > 1)
        with pytest.raises(errors.StatementError, match="unknown isolation level 'chaos'"):
            store.begin(isolation="chaos")


def test_a_savepoint_block_undoes_its_writes_and_unread_errors(store):
    async def function(tx):
        tx.sql_nowait("UPDATE t SET n = 2 WHERE id = 0")
        with pytest.raises(KeyError):  # noqa: PT012
            async with tx.savepoint():
                tx.sql_nowait("INSERT INTO log SELECT n FROM t")
                tx.sql_nowait("INSERT INTO t SELECT * FROM t")
                tx.sql_nowait("INSERT INTO t VALUES (1, 1)")
                raise KeyError
        async with tx.savepoint():
            tx.sql_nowait("INSERT INTO log VALUES (5)")

    asyncio.run(store.run_transaction_async(function))
    assert (one(store, TOTAL), one(store, "SELECT n FROM log")) == (101, 5)


def test_reads_before_a_rollback_to_a_savepoint_are_still_validated(store):
    tx = store.begin()
    with pytest.raises(errors.RowsRejectedError), tx.savepoint():
        tx.sql("INSERT INTO t VALUES (1, 1)")
    tx.sql("INSERT INTO log VALUES (1)")
    store.sql("DELETE FROM t WHERE id = 1")
    with pytest.raises(errors.ConflictError):
        tx.commit()


@quick_cases(every=3)
@pytest.mark.parametrize("seed", range(scaled(3, 40)))
def test_savepoints_agree_with_sqlite(seed):
    rng, peer = random.Random(seed), sqlite3.connect(":memory:", isolation_level=None)
    level = rng.choice(["", " ISOLATION LEVEL SERIALIZABLE", " ISOLATION LEVEL READ COMMITTED"])
    writes = [
        "INSERT INTO {t} VALUES ({a}, {b})",
        "INSERT INTO {t} VALUES ({a}, 0), ({b}, 1)",
        "UPDATE {t} SET n = n + 1 WHERE id <= {a}",
        "UPDATE {t} SET n = {b} WHERE id = {a}",
        "DELETE FROM {t} WHERE id = {a} OR n = {b}",
    ]
    controls = [
        "SAVEPOINT {s}",
        "SAVEPOINT {s}",
        "ROLLBACK TO SAVEPOINT {s}",
        "ROLLBACK TO {s}",
        "RELEASE {s}",
    ]

    def run(execute, text):
        try:
            result = execute(text)
        except sqlite3.Error, errors.RowsRejectedError, errors.UnknownSavepointError:
            return "error"
        return sorted(result) if text.startswith("SELECT") else None

    with crescando.open() as store:
        for text in ("CREATE TABLE keyed (id INT PRIMARY KEY, n INT)", "CREATE TABLE bag (id INT, n INT)"):
            store.sql(text), peer.execute(text)
        for _ in range(3):
            store.sql("BEGIN" + level), peer.execute("BEGIN")
            for _ in range(80):
                text = rng.choice([*writes, *controls, "SELECT * FROM {t}"]).format(
                    t=rng.choice(["keyed", "bag"]),
                    a=rng.randrange(12),
                    b=rng.randrange(12),
                    s=rng.choice("xyz"),
                )
                assert run(store.sql, text) == run(peer.execute, text), text
            for text in ("COMMIT", "SELECT * FROM keyed", "SELECT * FROM bag"):
                assert run(store.sql, text) == run(peer.execute, text), text


VALUES = {
    "a INT": [None, -1, 0, 7],
    "b DOUBLE": [None, float("nan"), float("-inf"), -0.0, 0.0, 0.1],
    "c TEXT": [None, "", "a", "é", "ab"],
    "d BOOLEAN": [None, False, True],
    "e DECIMAL(9, 2)": [None, Decimal("-1.25"), Decimal("3.10")],
    "f DATE": [None, date(1969, 1, 1), date(2024, 2, 29)],
    "g TIMESTAMP": [None, datetime(2024, 1, 1, tzinfo=UTC), datetime(1900, 1, 1, 0, 0, 1, 5, tzinfo=UTC)],
    "h BLOB": [None, b"", b"\0", b"\xff"],
    "i REAL": [None, 0.1, 2.5],
}
KEYS = {"keyed": ", PRIMARY KEY (id)", "composite": ", PRIMARY KEY (part, id)", "keyless": ""}


@quick_cases(every=3)
@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("seed", range(scaled(1, 12)))
def test_a_limited_read_conflicts_exactly_if_its_rows_change(key, seed):
    rng, names = random.Random(f"{key}{seed}"), [each[0] for each in VALUES]
    insert, ids = f"INSERT INTO t VALUES (?, ?{', ?' * len(VALUES)})", iter(range(10**6))

    def row():
        return next(ids) * 37 % 1009, rng.randrange(3), *map(rng.choice, VALUES.values())

    with crescando.open(storages=1 + 2 * (seed % 2 == (key == "keyed"))) as store:
        store.sql(f"CREATE TABLE t (id INT, part INT, {', '.join(VALUES)}{KEYS[key]})")
        store.sql("CREATE TABLE log (n INT)")
        store.sql_many(insert, [row() for _ in range(30)])
        outcomes = set()
        for _ in range(scaled(30, 60)):
            terms = [*names, "id", "a + 1", "upper(c)"]
            outputs = ", ".join(rng.sample(terms, rng.randint(1, 3)))
            directions = ["", " DESC", " NULLS LAST", " DESC NULLS FIRST"]
            order = ", ".join(x + rng.choice(directions) for x in rng.sample(terms, rng.randint(0, 2)))
            where = rng.choice(["", " WHERE part < 2", " WHERE a = 7 AND d"])
            rest = f" FROM t{where}{' ORDER BY ' * bool(order)}{order} LIMIT {rng.choice([1, 2, 9, 500])}"
            query = f"SELECT {outputs}{rest}"
            tx = store.begin(isolation=rng.choice([None, "serializable"]))
            before = repr(tx.sql(query).rows()).replace("-0.0", "0.0")
            assert before == repr(store.sql(query).rows()).replace("-0.0", "0.0"), query
            tx.sql("INSERT INTO log VALUES (1)")
            is_disturbed = rng.random() < 0.8
            if is_disturbed:
                store.sql(insert, row())
            is_same = before == repr(store.sql(query).rows()).replace("-0.0", "0.0")
            try:
                tx.commit()
            except errors.ConflictError:
                assert is_disturbed, query
                # Without the key among the outputs, another row can take the place of an equal one.
                assert not is_same or "id" not in outputs or key != "keyed", query
                outcomes.add("conflict")
            else:
                assert is_same, query
                outcomes.add("commit despite a write" if is_disturbed else "commit")
        assert len(outcomes) == 3


def test_a_queue_is_consumed_although_equal_rows_arrive(store):
    with store.begin() as tx:
        assert one(tx, "SELECT n FROM t ORDER BY n LIMIT 1") == 1
        store.sql("INSERT INTO t VALUES (1000, 1)")
        tx.sql("DELETE FROM t WHERE id = 0")
    assert one(store, TOTAL) == 100


@full_only
@pytest.mark.parametrize("is_changed", scaled([False], [False, True]))
def test_a_commit_takes_thousands_of_reads_and_writes(store, is_changed):
    tx = store.begin()
    tx.sql_many("INSERT INTO log VALUES (?)", [(n,) for n in range(3)])
    tx.table("t").prepare_select(where="n = ?").many([(n,) for n in range(2, 1100)])
    for _ in range(600):
        tx.sql("UPDATE log SET n = n + 1")
        tx.sql("DELETE FROM log WHERE n = 1000000")
        tx.sql("UPDATE log SET n = n + 1")
    if is_changed:
        store.sql("UPDATE t SET n = 1099 WHERE id = 5")
        with pytest.raises(errors.ConflictError):
            tx.commit()
    else:
        tx.commit()
    assert one(store, "SELECT max(n) FROM log") == (None if is_changed else 1202)


@pytest.mark.parametrize("writes", [False, True])
def test_a_table_that_is_newer_than_the_snapshot_is_empty(store, writes):
    tx = store.begin(isolation="serializable")
    assert one(tx, TOTAL) == 100
    store.sql("CREATE TABLE newer (id INT PRIMARY KEY, s TEXT)")
    store.sql("INSERT INTO newer VALUES (1, 'a')")
    assert one(tx, "SELECT count(*), max(s) FROM newer") == (0, None)
    for rest in ("WHERE id = 1", "ORDER BY s LIMIT 1", "GROUP BY s", "JOIN t USING (id)"):
        assert tx.sql(f"SELECT s FROM newer {rest}").rows() == []
    if writes:
        tx.sql("INSERT INTO newer VALUES (2, 'b')")
        with pytest.raises(errors.ConflictError):
            tx.commit()
    else:
        assert tx.commit() is None


@pytest.mark.parametrize("statement", ["BEGIN", "SAVEPOINT a", "SET TRANSACTION READ WRITE"])
def test_a_pin_refuses_transaction_control(statement):
    with crescando.open() as store:
        store.sql("CREATE TABLE t (n INT)")
        with store.pin("t") as pinned, pytest.raises(errors.StatementError, match="pinned snapshot"):
            pinned.sql(statement)
