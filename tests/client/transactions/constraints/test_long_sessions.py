"""Enforcement in sessions and transactions that outlive many statements, failures and schema changes."""

import gc
import weakref

import pytest

import crescando
from crescando.client.transactions.atomic.write import AtomicWrite
from crescando.client.transactions.buffer.layout import FEW
from crescando.client.transactions.commit import certification as commit
from crescando.errors import ClosedError, ConflictError, ConstraintError, DeadlineError, ReadCancelledError
from tests.client.execution.table_locks import locked

N_ROWS = 2 * FEW


@pytest.fixture(scope="module")
def cluster():
    with crescando.open() as store:
        store.sql("CREATE TABLE parents (id INT PRIMARY KEY)")
        store.sql("CREATE TABLE keyed (id INT PRIMARY KEY, u INT UNIQUE, parent INT REFERENCES parents)")
        store.sql("CREATE TABLE keyless (id INT, u INT UNIQUE, parent INT REFERENCES parents)")
        yield store


@pytest.fixture
def store(cluster):
    for table in ("keyed", "keyless", "parents"):
        cluster.sql(f"DELETE FROM {table}")
    cluster.table("parents").insert([(each,) for each in range(N_ROWS)]).result()
    return cluster


def insert_one_by_one(store, table, suffix=""):
    transaction = store.begin()
    for each in range(N_ROWS):
        transaction.sql(f"INSERT INTO {table} VALUES (?, ?, ?) {suffix}", (each,) * 3)
    return transaction


@pytest.mark.parametrize(("table", "suffix"), [("keyed", "ON CONFLICT (u) DO NOTHING"), ("keyless", "")])
def test_commit_has_few_checks_after_many_statements(store, monkeypatch, table, suffix):
    sizes = []
    monkeypatch.setattr(commit, "check_size", lambda steps, _: sizes.append(len(steps)))
    insert_one_by_one(store, table, suffix).commit()
    assert 0 < max(sizes) <= 4
    assert store.table(table).count() == N_ROWS


@pytest.mark.parametrize("table", ["keyed", "keyless"])
@pytest.mark.parametrize("race", ["INSERT INTO {} VALUES (-1, 3, NULL)", "DELETE FROM parents WHERE id = 3"])
def test_merged_checks_detect_a_concurrent_write(store, table, race):
    transaction = insert_one_by_one(store, table)
    store.sql(race.format(table))
    with pytest.raises(ConflictError):
        transaction.commit()
    assert store.sql(f"SELECT * FROM {table} WHERE id >= 0").rows() == []


def test_check_dropped_by_another_session_is_not_enforced(store):
    store.sql("CREATE TABLE readings (n INT CONSTRAINT positive CHECK (n > 0))")
    with store.session("stale") as other:
        readings = other.table("readings")
        readings.insert({"n": 1}).result()
        store.sql("ALTER TABLE readings DROP CONSTRAINT positive")
        assert readings.insert({"n": -1}).result().affected == 1


def test_violations_retain_neither_the_write_nor_the_caller(store):
    class Local:
        pass

    def violate():
        local = Local()
        try:
            store.table("keyed").insert({"id": 1, "parent": -1}).result()
        except ConstraintError:
            return weakref.ref(local)

    def n_writes():
        gc.collect()
        return sum(type(each) is AtomicWrite for each in gc.get_objects())

    before = n_writes()
    references = [violate() for _ in range(6)]
    assert n_writes() <= before + 1  # The last write's thread may still be ending.
    assert [each() for each in references[:-1]] == [None] * 5


def test_held_write_can_be_cancelled(store):
    with store.session("cancelling") as other:
        parents, keyless = other.table("parents"), other.table("keyless")
        with locked(store._dispatcher, ["parents"], 5):
            first, held = parents.delete(crescando.col("id") == 0), keyless.insert({"u": 1})
            held.cancel()
        assert first.result().affected == 1
        with pytest.raises(ReadCancelledError):
            held.result()
        assert keyless.count() == 0


def test_close_fails_the_writes_that_are_still_held(store):
    other = store.session("closing")
    parents, keyless = other.table("parents"), other.table("keyless")
    with locked(store._dispatcher, ["parents"], 5):
        handles = [parents.delete(crescando.col("id") == 0), keyless.insert({"u": 1})]
        with pytest.raises((ClosedError, DeadlineError), match="closed"):
            other.close(timeout_s=0.05)
        for handle in handles:
            with pytest.raises(ClosedError):
                handle.result(5)
    assert (store.table("parents").count(), store.table("keyless").count()) == (N_ROWS, 0)
