"""A statement on many rows takes few locks beside those of others, and waits only for its own rows."""

import pytest

import crescando
from crescando.client.locks.locker import Locker
from crescando.errors import LockNotAvailableError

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
