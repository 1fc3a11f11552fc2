"""A large write waits for and holds only its own rows, with real thresholds."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

import crescando
from crescando.client.locks.statements.implicit import ClaimedLocks
from crescando.client.locks.table import LockTable
from crescando.client.transactions import write_paths
from crescando.client.transactions.merging.merge import Merge
from crescando.errors import ConflictError, ConstraintError, DeadlockError, LockNotAvailableError
from tests.cluster.test_large_writes import eventually
from tests.cluster.test_merges import is_tidy, one
from tests.scale import quick_cases

pytestmark = pytest.mark.real_thresholds

N_ODD = write_paths.LARGE_ROWS + 2_000

# Each adds 10 to the odd rows, which no range separates from the others.
STATEMENTS = {
    "update": "UPDATE t SET n = n + 10 WHERE id % 2 = 1",
    "returning": "UPDATE t SET n = n + 10 WHERE id % 2 = 1 RETURNING id",
    "join": "UPDATE t SET n = n + odd.step FROM odd WHERE odd.id = t.id",
    "upsert": "INSERT INTO t SELECT id, step FROM odd ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n",
    "merge": "MERGE INTO t USING odd ON odd.id = t.id WHEN MATCHED THEN UPDATE SET n = n + step",
}
each_statement = pytest.mark.parametrize("statement", STATEMENTS.values(), ids=STATEMENTS)


def fill(store, key="PRIMARY KEY"):
    store.sql(f"CREATE TABLE t (id BIGINT {key}, n BIGINT)")
    store.sql(f"INSERT INTO t SELECT i, 0 FROM generate_series(1, {2 * N_ODD}) AS s (i)")
    store.sql("CREATE TABLE odd AS SELECT id, 10 AS step FROM t WHERE id % 2 = 1")


@pytest.fixture
def store():
    with crescando.open(atomic_statements=True) as opened:
        yield opened
        eventually(lambda: is_tidy(opened))


@pytest.fixture(params=["one client", "two clients"])
def pair(request, store):
    """Two sessions with row locks. A needless wait fails after its timeout."""
    sessions = store.subsession(), store.subsession() if request.param == "one client" else store.session("b")
    for each in sessions:
        each.locking.is_default, each.locking.timeout_s = True, 20
    return sessions


@pytest.fixture
def pool():
    with ThreadPoolExecutor(4) as opened:
        yield opened


def waiting(pool, session, function, *arguments):
    """Start a call, and return its future once it waits for a lock."""
    running = pool.submit(function, *arguments)
    eventually(lambda: running.done() or LockTable.of(session._dispatcher).all_waits())
    assert not running.done(), running.result()
    return running


def total(store):
    return one(store, "SELECT sum(n) FROM t")[0]


def is_locked(session, key, clause="UPDATE"):
    try:
        with session.begin(locks=True) as tx:
            tx.sql(f"SELECT n FROM t WHERE id = {key} FOR {clause} NOWAIT")
    except LockNotAvailableError:
        return True
    return False


@quick_cases(every=3)
@each_statement
@pytest.mark.parametrize("in_transaction", [False, True])
def test_it_waits_only_for_its_rows_and_continues_with_their_new_values(
    store, pair, pool, statement, in_transaction
):
    fill(store)
    large, other = pair

    def write():
        with large.begin(locks=True) if in_transaction else nullcontext(large) as writer:
            return writer.sql(statement).affected

    with other.begin(locks=True) as unrelated:
        unrelated.sql("UPDATE t SET n = 1 WHERE id = 2")
        with other.subsession().begin(locks=True) as holder:
            holder.sql("UPDATE t SET n = 100 WHERE id = 7")
            running = waiting(pool, large, write)
            holder.sql("UPDATE t SET n = 1 WHERE id = 4")
        assert running.result(60) == N_ODD
    assert total(store) == 10 * N_ODD + 102


@quick_cases(every=3)
@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
@pytest.mark.parametrize("step", [0, 10])
def test_it_holds_only_its_rows_even_if_they_stay_equal(store, pair, key, step):
    fill(store, key)
    store.sql(f"UPDATE odd SET step = {step}")
    with pair[0].begin(locks=True) as tx:
        tx.sql(STATEMENTS["join"])
        assert [is_locked(pair[1], each) for each in (1, 2, 3, 4)] == [True, False, True, False]
        assert not (key and is_locked(pair[1], 5, "KEY SHARE"))


@quick_cases(every=3)
@each_statement
def test_two_large_transactions_on_different_rows_run_side_by_side(store, pair, statement):
    fill(store)
    with pair[0].begin(locks=True) as first, pair[1].begin(locks=True) as second:
        first.sql("UPDATE t SET n = 1 WHERE id % 2 = 0")
        assert second.sql(statement).affected == N_ODD
    assert total(store) == 11 * N_ODD


@quick_cases(every=2)
def test_the_parents_of_inserted_rows_stay_locked(store, pair, pool):
    fill(store)
    store.sql("CREATE TABLE child (id BIGINT PRIMARY KEY, of BIGINT REFERENCES t)")
    with pair[0].begin(locks=True) as tx:
        tx.sql("INSERT INTO child SELECT id, id FROM odd")
        pair[1].sql("UPDATE t SET n = 1 WHERE id = 1")
        pair[1].sql("DELETE FROM t WHERE id = 2")
        deleting = waiting(pool, pair[1], pair[1].sql, "DELETE FROM t WHERE id = 3")
    assert isinstance(deleting.exception(60), ConstraintError)


@quick_cases(every=2)
def fill_children(store):
    fill(store)
    store.sql("CREATE TABLE c (id BIGINT PRIMARY KEY, t BIGINT REFERENCES t DEFERRABLE INITIALLY DEFERRED)")


@pytest.mark.parametrize("last", ["added", "missing", "deleted"])
def test_a_deferred_key_is_verified_beside_a_fork_of_its_parent(store, pair, last):
    fill_children(store)
    importing, updating = (each.begin(locks=True) for each in pair)
    importing.sql("INSERT INTO c SELECT id, id - 2 * (id = 1)::INT FROM odd")
    updating.sql("UPDATE t SET n = 1 WHERE id % 2 = 0")
    if last == "missing":
        with pytest.raises(ConstraintError, match="-1"):
            importing.commit()
        updating.commit()
        return
    importing.sql("INSERT INTO t VALUES (-1, 0)")
    if last == "deleted":
        updating.sql("DELETE FROM t WHERE id = 3")
    importing.commit()
    with pytest.raises(ConstraintError) if last == "deleted" else nullcontext():
        updating.commit()
    assert one(store, "SELECT count(*) FROM c JOIN t ON t.id = c.t") == (N_ODD,)


def test_a_deferred_key_is_verified_after_a_large_write_of_its_parent(store, pair):
    fill_children(store)
    importing, updating = (each.begin(locks=True) for each in pair)
    updating.sql("UPDATE t SET n = 1 WHERE id % 2 = 0")
    importing.sql("INSERT INTO c SELECT id, id FROM odd")
    updating.commit()
    importing.commit()
    assert one(store, "SELECT count(*) FROM c") == (N_ODD,)


def test_key_share_passes_only_updates_of_a_table_without_a_key(store, pair):
    fill(store, key="")
    lock = "SELECT n FROM t WHERE id = {} FOR KEY SHARE NOWAIT"
    with pair[0].begin(locks=True) as large:
        large.sql(STATEMENTS["update"])
        assert pair[1].run_transaction(lambda tx: tx.sql(lock.format(1)).rows()) == [(0,)]
        large.sql("DELETE FROM t WHERE id % 2 = 0")
        with pytest.raises(LockNotAvailableError):
            pair[1].run_transaction(lambda tx: tx.sql(lock.format(2)))


def test_do_nothing_waits_for_a_written_key_but_not_for_a_locked_row(store, pair, pool):
    fill(store)
    skipping = "INSERT INTO t SELECT id - 20, 5 FROM odd ON CONFLICT DO NOTHING RETURNING id"
    with pair[1].begin(locks=True) as locking:
        locking.sql("SELECT n FROM t WHERE id = 1 FOR UPDATE")
        with pair[1].subsession().begin(locks=True) as inserting:
            inserting.sql("INSERT INTO t VALUES (-1, 100)")
            running = waiting(pool, pair[0], pair[0].sql, skipping)
        assert running.result(60).affected == 9
    assert total(store) == 145


@quick_cases(every=2)
@each_statement
def test_a_deadlock_names_a_large_statement(store, pair, pool, statement):
    fill(store)
    large, small = (each.begin(locks=True) for each in pair)
    large.sql("UPDATE t SET n = 1 WHERE id = 2")
    small.sql("UPDATE t SET n = 1 WHERE id = 1")
    calls = [pool.submit(large.sql, statement), pool.submit(small.sql, "UPDATE t SET n = 2 WHERE id = 2")]
    [error] = filter(None, [each.exception(30) for each in calls])
    large.rollback()
    small.rollback()
    assert isinstance(error, DeadlockError)
    assert f"[{statement}]" in str(error)


def test_a_reference_to_an_uncommitted_parent_fails_without_a_wait(store, pair):
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY)")
    store.sql("CREATE TABLE c (t BIGINT REFERENCES t)")
    with pair[0].begin(locks=True) as large:
        large.sql(f"INSERT INTO t SELECT * FROM generate_series(1, {N_ODD})")
        with pytest.raises(ConstraintError), pair[1].begin(locks=True) as small:
            small.sql("INSERT INTO c VALUES (1)")


def test_a_prepared_write_passes_a_fork_with_other_rows(store, pair):
    n_rows = 2 * write_paths.BUSY_ROWS
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT)")
    store.sql(f"INSERT INTO t SELECT i, 0 FROM generate_series(1, {n_rows}) AS s (i)")
    eventually(lambda: pair[1]._dispatcher.backend.long_tables)
    with pair[0].begin(locks=True) as tx:
        tx.sql(f"UPDATE t SET n = 1 WHERE id <= {N_ODD}")
        assert pair[1].sql(f"UPDATE t SET n = 2 WHERE id > {N_ODD}").affected == n_rows - N_ODD
        assert total(tx) == 2 * n_rows - N_ODD
    assert total(store) == 2 * n_rows - N_ODD


def test_a_request_outlasts_the_holder_that_it_examines(store, monkeypatch):
    fill(store)
    covered = ClaimedLocks._covered
    with store.session("b").begin(locks=True) as sharing:
        sharing.sql("UPDATE t SET n = 1 WHERE id = 2")
        ending = store.subsession().begin(locks=True)
        ending.sql(STATEMENTS["update"])

        def end_after_reading(locks, *arguments, **options):
            strengths = yield from covered(locks, *arguments, **options)
            locks.holder.close()
            return strengths

        monkeypatch.setattr(ClaimedLocks, "_covered", end_after_reading)
        assert not is_locked(store, 1)
        ending.rollback()


def test_an_idle_import_survives_a_large_insert_of_other_keys(store):
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT)")
    insert = "INSERT INTO t SELECT i, 1 FROM generate_series(?, ?) AS s (i)"
    with store.begin() as tx:
        tx.sql(insert, [1, 20_000])
        assert store.session("other").sql(insert, [100_001, 170_000]).affected == 70_000
    assert total(store) == 90_000


def test_ddl_follows_an_upsert_that_changes_no_deferred_reference():
    with crescando.open() as store:
        store.sql("CREATE TABLE p (id int PRIMARY KEY)")
        store.sql("INSERT INTO p VALUES (1)")
        store.sql("CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p INITIALLY DEFERRED, n int)")
        insert = f"INSERT INTO c SELECT i, 1, i FROM generate_series(1, {N_ODD}) AS i"
        store.sql(insert)
        with store.begin(locks=True) as tx:
            tx.sql(f"{insert} ON CONFLICT (id) DO UPDATE SET n = -excluded.n")
            tx.sql("CREATE INDEX ON c (n)")
        assert one(store, "SELECT max(n) FROM c") == (-1,)


# Without row locks.

UNCHANGING = [
    "INSERT OR REPLACE INTO t SELECT id, 0 FROM odd",
    "INSERT INTO t SELECT id, 0 FROM odd ON CONFLICT DO NOTHING",
    "INSERT INTO t SELECT id, 0 FROM odd ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n",
    "UPDATE t SET n = n * odd.step FROM odd WHERE odd.id = t.id",
]


@quick_cases(every=3)
@pytest.mark.parametrize("statement", UNCHANGING)
@pytest.mark.parametrize("is_same_client", [False, True])
def test_a_serializable_write_reserves_only_its_rows(store, statement, is_same_client):
    fill(store)
    other = store.subsession() if is_same_client else store.session("other")
    with store.begin() as tx:
        tx.sql(statement)
        other.sql("UPDATE t SET n = 1 WHERE id = 2")
        with other.begin() as passing:
            passing.sql("UPDATE t SET n = 1 WHERE id = 4")
        with pytest.raises(ConflictError, match="locked by a large write"), other.begin() as stopped:
            stopped.sql("UPDATE t SET n = 1 WHERE id = 3")
    assert total(store) == 2


SELECTING = {
    "lookup": "UPDATE t SET n = odd.step FROM odd WHERE odd.id = t.id",
    "join": f"{STATEMENTS['join']} AND t.n = 0",
    "list": "UPDATE t SET n = 10 WHERE id IN (SELECT id FROM odd)",
    "subquery": "UPDATE t SET n = 10 WHERE id IN (SELECT i * 2 - 3 FROM generate_series(1, 70000) AS s (i))",
    "merge": STATEMENTS["merge"],
    "exists": "UPDATE t SET n = 10 WHERE EXISTS (SELECT 1 FROM odd WHERE odd.id = t.id AND step > t.n)",
    "remainder": "UPDATE t SET n = 10 WHERE id % 2 <> 0",
    "returning": "UPDATE t SET n = 10 WHERE id % 2 <> 0 RETURNING id",
}


@pytest.mark.parametrize("name", SELECTING)
def test_a_serializable_write_keeps_exactly_the_keys_that_it_could_have_selected(store, name):
    def write_beside(statement):
        with store.session("other") as other, other.begin() as beside:
            beside.sql(statement)

    fill(store)
    store.sql("CREATE TABLE keyed (id BIGINT PRIMARY KEY, step BIGINT)")
    store.sql("INSERT INTO keyed SELECT * FROM odd UNION ALL SELECT -1, 10")
    store.sql("DROP TABLE odd")
    store.sql("ALTER TABLE keyed RENAME TO odd")
    with store.begin() as tx:
        tx.sql("SAVEPOINT before")
        assert tx.sql(SELECTING[name]).affected == N_ODD
        write_beside("INSERT INTO t VALUES (-2, 0)")
        tx.sql("SAVEPOINT after")
        tx.sql(STATEMENTS["update"])
        tx.sql("ROLLBACK TO after")
        write_beside("DELETE FROM t WHERE id = 2")
        for undo in "ROLLBACK TO after", "ROLLBACK TO before":
            tx.sql(undo)
            for phantom in "INSERT INTO t VALUES (-1, 0)", "UPDATE t SET id = -1 WHERE id = 4":
                with pytest.raises(ConflictError, match="locked by a large write"):
                    write_beside(phantom)


@pytest.mark.parametrize(("key", "is_selected"), [(3, True), (2 * N_ODD, False)])
def test_successive_updates_pass_a_selection_only_outside_its_range(store, key, is_selected):
    fill(store)
    store.sql(f"UPDATE t SET n = 5 WHERE id = {key}")
    outcome = pytest.raises(ConflictError) if is_selected else nullcontext()
    with store.begin() as tx:
        tx.sql(f"DELETE FROM t WHERE n = 0 AND id <= {N_ODD}")
        with outcome, store.session("other").begin() as beside:
            beside.sql(f"UPDATE t SET n = n - 4 WHERE id >= {key} AND n = 5")
            beside.sql(f"UPDATE t SET n = n - 1 WHERE id >= {key} AND n = 1")


def test_a_transaction_continues_after_the_large_write_of_another_client(store):
    fill(store)
    with store.session("other").begin() as tx:
        tx.sql("UPDATE t SET n = 1 WHERE id = 2")
        store.run_transaction(lambda large: large.sql(STATEMENTS["update"]))
        tx.table("t").insert([(-key, 1) for key in range(100)]).result()
    assert total(store) == 10 * N_ODD + 101


@pytest.mark.parametrize("key", ["DATE '2000-01-01' + {}", "md5(({})::text)::uuid", "'k' || {}"])
def test_a_serializable_join_keeps_the_values_of_one_column_of_its_key(key):
    with crescando.open() as store:
        keys = f"SELECT 0 AS part, {key.format('i')} AS id, 0 AS n FROM generate_series"
        store.sql(f"CREATE TABLE t AS {keys}(1, {N_ODD}) AS s (i)")
        store.sql("ALTER TABLE t ADD PRIMARY KEY (id, part)")
        store.sql(f"CREATE TABLE source AS {keys}(0, {N_ODD}) AS s (i)")
        other, insert = store.session("other"), f"INSERT INTO t VALUES (0, {key}, 0)"
        with store.begin() as tx:
            tx.sql("UPDATE t SET n = t.n + 1 FROM source WHERE source.id = t.id")
            with other.begin() as passing:
                passing.sql(insert.format(N_ODD + 1))
            with pytest.raises(ConflictError, match="large write"), other.begin() as stopped:
                stopped.sql(insert.format(0))


def test_a_serializable_join_keeps_its_source(store):
    fill(store)
    with store.begin() as tx:
        tx.sql(STATEMENTS["join"])
        with pytest.raises(ConflictError, match="large write"), store.session("other").begin() as stopped:
            stopped.sql("DELETE FROM odd WHERE id = 1")
    assert total(store) == 10 * N_ODD


def test_a_commit_waits_for_the_statement_of_another_transaction(store, pool, monkeypatch):
    fill(store)
    other, commits, commit = store.session("other").begin(), [], Merge.commit
    other.sql("UPDATE t SET n = 1 WHERE id = 2")

    def commit_later(merge):
        commits.append(pool.submit(other.commit))
        eventually(lambda: commits[0].done() or LockTable.of(other._dispatcher).questions._open)
        return commit(merge)

    monkeypatch.setattr(Merge, "commit", commit_later)
    with store.begin() as tx:
        tx.sql(STATEMENTS["join"])
        commits[0].result(60)
    assert total(store) == 10 * N_ODD + 1


def test_workers_that_update_their_own_rows_do_not_conflict(store, pool):
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT)")
    store.sql(f"INSERT INTO t SELECT i, 0 FROM generate_series(1, {4 * N_ODD}) AS s (i)")
    barrier = threading.Barrier(4)

    def work(part):
        with store.subsession().begin() as tx:
            barrier.wait(60)
            tx.sql("UPDATE t SET n = n + 1 WHERE id % 4 = ?", [part])

    for _ in range(2):
        list(pool.map(work, range(4)))
    assert total(store) == 8 * N_ODD
