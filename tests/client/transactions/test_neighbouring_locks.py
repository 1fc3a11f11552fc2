"""A statement on many rows takes few locks beside those of others, and waits only for its own rows."""

import pytest

import crescando
from crescando.client.locks import requester
from crescando.client.locks.locker import Locker
from crescando.client.transactions import write_paths
from crescando.errors import LockNotAvailableError
from crescando.query.for_update.skipping import FEW_ROWS
from tests.scale import quick_cover

N = 600
NEW_ROWS = f"SELECT i, i - 1000, i, 0 FROM generate_series(1001, {1000 + N}) AS s (i)"
WRITES = {
    "insert": f"INSERT INTO sale {NEW_ROWS}",
    "update": "UPDATE sale SET n = n + 1 WHERE id > 0",
    "delete": "DELETE FROM sale WHERE id > 0",
    "keyless": "UPDATE visit SET n = n + 1 WHERE id > 0",
    "upsert": "INSERT OR REPLACE INTO shop_copy SELECT id, 1 FROM shop WHERE id > 0",
    "on conflict": "INSERT INTO shop_copy SELECT id, 1 FROM shop WHERE id > 0"
    " ON CONFLICT (id) DO UPDATE SET n = shop_copy.n + 1",
}


@pytest.fixture(scope="module")
def clients():
    with crescando.open() as store, store.session("other") as other:
        store.locking.is_default = True
        store.sql("CREATE TABLE shop (id INT PRIMARY KEY, n INT)")
        store.sql("CREATE TABLE shop_copy (id INT PRIMARY KEY, n INT)")
        store.sql("CREATE TABLE visit (id INT, n INT)")
        store.sql(
            "CREATE TABLE sale"
            " (id INT PRIMARY KEY, shop INT REFERENCES shop, code INT UNIQUE, n INT CHECK (n >= 0))"
        )
        for table in "shop", "shop_copy", "visit":
            store.sql(f"INSERT INTO {table} SELECT i, 0 FROM generate_series(0, {N}) AS s (i)")
        yield store, other


@pytest.fixture(params=["one client", "two clients"])
def pair(request, clients):
    store, other = clients
    store.locking.timeout_s = 0.0
    store.sql("DELETE FROM sale")
    store.sql(f"INSERT INTO sale SELECT i, 0, i, 0 FROM generate_series(0, {N}) AS s (i)")
    return store, store if request.param == "one client" else other


@pytest.fixture
def taken(monkeypatch):
    """The names that any transaction locks."""
    names, record, record_new = [], Locker.record, Locker.record_new
    monkeypatch.setattr(Locker, "record", lambda x, name, y: (names.append(name), record(x, name, y)))
    monkeypatch.setattr(Locker, "record_new", lambda x, locks: (names.extend(locks), record_new(x, locks)))
    return names


@pytest.mark.parametrize("write", WRITES)
def test_unrelated_locks_do_not_make_a_write_lock_each_row(pair, taken, write):
    writer, other = pair
    with other.begin(locks=True) as holder:
        for table in "shop", "shop_copy", "visit", "sale":
            holder.sql(f"UPDATE {table} SET n = 5 WHERE id = 0")
        taken.clear()
        assert writer.sql(WRITES[write]).affected == N
        assert len(taken) <= 2, "a marker for the table, and one for its parent"


@pytest.mark.parametrize(
    ("write", "held"),
    [
        ("insert", "INSERT INTO sale VALUES (1007, 0, NULL, 0)"),
        ("insert", "INSERT INTO sale VALUES (-1, 0, 1007, 0)"),
        ("insert", "DELETE FROM shop WHERE id = 7"),
        ("update", "SELECT n FROM sale WHERE id = 7 FOR SHARE"),
        ("delete", "SELECT n FROM sale WHERE id = 7 FOR KEY SHARE"),
        ("keyless", "UPDATE visit SET n = 0 WHERE id = 7"),
        ("upsert", "UPDATE shop_copy SET n = 0 WHERE id = 7"),
        ("on conflict", "UPDATE shop_copy SET n = 0 WHERE id = 7"),
    ],
)
def test_a_write_of_many_rows_waits_for_one_of_them(pair, write, held):
    writer, other = pair
    holder = other.begin(locks=True)
    try:
        holder.sql(held)
        writer.locking.timeout_s = 0.05
        with pytest.raises(LockNotAvailableError):
            writer.sql(WRITES[write])
    finally:
        holder.rollback()
    writer.locking.timeout_s = 0.0
    assert writer.sql(WRITES[write]).affected == N


def test_many_children_are_inserted_beside_an_update_of_their_parent(pair):
    writer, other = pair
    with other.begin(locks=True) as holder:
        holder.sql("UPDATE shop SET n = 5 WHERE id = 7")
        assert writer.sql(WRITES["insert"]).affected == N


LARGE = 2000
HELD = {
    "update": "UPDATE job SET n = 1 WHERE id <= {}",
    "unchanged": "UPDATE job SET n = n WHERE id <= {}",
    "delete": "DELETE FROM job WHERE id <= {}",
    "merge": "UPDATE job SET n = o.n FROM job o WHERE o.id = job.id AND o.id <= {}",
    "for update": "SELECT id FROM job WHERE id <= {} FOR UPDATE",
}


@pytest.fixture(params=["PRIMARY KEY", ""], ids=["keyed", "keyless"])
def jobs(request, pair, monkeypatch):
    monkeypatch.setattr(write_paths, "LARGE_ROWS", 1000)
    monkeypatch.setattr(requester, "TOGETHER_MIN", 1000)
    pair[0].sql("DROP TABLE IF EXISTS job")
    pair[0].sql(f"CREATE TABLE job (id INT {request.param}, n INT)")
    pair[0].sql(f"INSERT INTO job SELECT i, 0 FROM generate_series(1, {LARGE + 3}) AS s (i)")
    pair[1].sql("SELECT count(*) FROM job")
    return pair


@quick_cover
@pytest.mark.parametrize("held", HELD)
def test_skip_locked_and_nowait_leave_many_locks_implicit(jobs, taken, monkeypatch, held):
    attempted, attempt = [], Locker.attempt
    monkeypatch.setattr(
        Locker, "attempt", lambda x, names, *y, **z: (attempted.extend(names), attempt(x, names, *y, **z))[1]
    )
    with jobs[0].begin(locks=True) as holder, jobs[1].begin(locks=True) as worker:
        holder.sql(HELD[held].format(LARGE))
        del taken[:], attempted[:]
        with pytest.raises(LockNotAvailableError):
            worker.sql("SELECT id FROM job FOR UPDATE NOWAIT")
        assert worker.sql("SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED").rows() == [
            (LARGE + 1,)
        ]
        assert len(worker.sql("SELECT id FROM job FOR SHARE SKIP LOCKED")) == 3
        assert len(taken) < 2 * FEW_ROWS
        assert len(attempted) < 2 * FEW_ROWS


@quick_cover
def test_skip_locked_passes_only_conflicting_locks_of_others(jobs):
    count = "SELECT count(*) FROM (SELECT id FROM job FOR {} SKIP LOCKED) AS locked"
    with jobs[0].begin(locks=True) as holder, jobs[1].begin(locks=True) as worker:
        holder.sql("SAVEPOINT s")
        holder.sql(HELD["delete"].format(LARGE))
        assert worker.sql(count.format("KEY SHARE")).rows() == [(3,)]
        holder.sql("ROLLBACK TO s")
        holder.sql(HELD["update"].format(1500))
        assert worker.sql(count.format("KEY SHARE")).rows() == [(LARGE + 3,)]
        assert worker.sql(count.format("SHARE")).rows() == [(LARGE + 3 - 1500,)]
        assert holder.sql(count.format("SHARE")).rows() == [(LARGE + 3,)]
