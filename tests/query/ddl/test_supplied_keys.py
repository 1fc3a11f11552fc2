"""A supplied key moves an identity counter if it is stored, and only then, for every client."""

import random
import threading
from contextlib import suppress

import pytest

import crescando
from crescando import errors
from crescando.composition.backend import sequences
from tests.query.ddl.test_defaults import stranger
from tests.scale import quick_cover, scaled

LAST = 2**31 - 1
CONSTRAINED = "k INT PRIMARY KEY, id SERIAL, u INT UNIQUE, n INT CHECK (n > 0), r INT REFERENCES t"
PLAIN = "k INT PRIMARY KEY, id SERIAL, u INT, n INT, r INT"
GOOD = {"k": 2, "id": 50, "u": 2, "n": 1, "r": None}
FAULTS = {"key": {"k": 1}, "unique": {"u": 1}, "check": {"n": 0}, "foreign key": {"r": 9}}


@pytest.fixture(scope="module")
def store():
    with crescando.open(storages=2, replication=1, timeout_s=60) as store:
        yield store


def create(store, columns):
    store.sql("DROP TABLE IF EXISTS t")
    store.sql(f"CREATE TABLE t ({columns})")
    store.sql("INSERT INTO t (k, u) VALUES (1, 1)")


def generate(session):
    [(key,)] = session.sql("INSERT INTO t (k) VALUES (-1) RETURNING id").rows()
    session.sql("DELETE FROM t WHERE k = -1")
    return key


def generate_elsewhere(store):
    with stranger(store) as other:
        return generate(other)


def values(rows):
    cells = (", ".join("NULL" if x is None else str(x) for x in row.values()) for row in rows)
    return ", ".join(f"({each})" for each in cells)


def in_batch(store, rows):
    with store.write_batch() as batch:
        for row in rows:
            batch.table("t").insert(row)
    batch.handle.result()


def in_load(store, rows, **options):
    with store.begin_load("t", job=f"~{store._dispatcher.nonce().hex()}", **options) as load:
        with store.stage(load.ticket, 0, 0) as part:
            part.write(rows)
            receipt = part.finish()
        return load.commit([receipt])


WAYS = {
    "sql": lambda store, rows: store.sql(f"INSERT INTO t VALUES {values(rows)}"),
    "sql_many": lambda store, rows: store.sql_many(
        "INSERT INTO t VALUES (?, ?, ?, ?, ?)", [tuple(row.values()) for row in rows]
    ),
    "table": lambda store, rows: store.table("t").insert(rows).result(),
    "batch": in_batch,
    "transaction": lambda store, rows: store.run_transaction(lambda tx: tx.table("t").insert(rows).result()),
    "load": in_load,
}


@quick_cover
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("columns", [CONSTRAINED, PLAIN], ids=["constrained", "plain"])
def test_only_a_stored_key_moves_the_counter(store, way, columns):
    create(store, columns)
    faults = list(FAULTS.values()) if columns is CONSTRAINED else [FAULTS["key"]]
    for expected, fault in enumerate(faults, 2):
        with pytest.raises(errors.OperationError):
            WAYS[way](store, [GOOD | {"id": LAST} | fault])
        assert (generate(store) if expected % 2 else generate_elsewhere(store)) == expected
    WAYS[way](store, [GOOD])
    assert [generate_elsewhere(store), generate(store)] == [51, 52]


@pytest.mark.parametrize("way", [x for x in WAYS if x != "load"])
def test_values_generated_after_a_rejected_key_are_returned(store, way):
    create(store, CONSTRAINED)
    with pytest.raises(errors.ConstraintError):
        WAYS[way](store, [GOOD | {"u": 1}, GOOD | {"k": 3, "u": 3, "id": None}])
    assert generate_elsewhere(store) == 2
    WAYS[way](store, [GOOD, GOOD | {"k": 3, "u": 3, "id": None}])
    assert store.sql("SELECT id FROM t WHERE k = 3").rows() == [(51,)]
    assert generate_elsewhere(store) == 52


@pytest.mark.parametrize("way", ["sql", "table", "batch"])
@pytest.mark.parametrize(("is_atomic", "expected"), [(True, 2), (False, 51)])
def test_a_failed_write_moves_the_counter_only_past_its_stored_rows(store, way, is_atomic, expected):
    create(store, PLAIN)
    with store.subsession(atomic_statements=is_atomic) as session, pytest.raises(errors.RowsRejectedError):
        WAYS[way](session, [GOOD | {"k": 1, "id": LAST}, GOOD, GOOD | {"id": 70}])
    assert generate_elsewhere(store) == expected


@pytest.mark.parametrize("columns", [CONSTRAINED, PLAIN], ids=["constrained", "plain"])
def test_skipped_rows_do_not_move_the_counter(store, columns):
    create(store, columns)
    store.sql(f"UPDATE t SET id = {LAST}")
    skipped = GOOD | {"k": 1, "id": LAST}
    store.sql(f"INSERT INTO t VALUES {values([skipped])} ON CONFLICT DO NOTHING")
    store.sql(f"INSERT INTO t VALUES {values([skipped])} ON CONFLICT (k) DO UPDATE SET n = 2")
    in_load(store, [skipped], rule="keep")
    assert generate_elsewhere(store) == 2
    skips = [
        lambda rows: store.sql(f"INSERT INTO t VALUES {values(rows)} ON CONFLICT DO NOTHING"),
        lambda rows: store.sql(f"INSERT INTO t VALUES {values(rows)} ON CONFLICT (k) DO UPDATE SET n = 3"),
        lambda rows: store.run_transaction(
            lambda tx: tx.sql(f"INSERT OR IGNORE INTO t VALUES {values(rows)}")
        ),
        lambda rows: in_load(store, rows, rule="keep"),
    ]
    for key, skip in enumerate(skips, 2):
        skip([skipped, GOOD | {"k": key, "u": key, "id": 10 * key}])
        assert generate_elsewhere(store) == 10 * key + 1


def test_a_transaction_moves_the_counter_when_it_commits(store):
    create(store, CONSTRAINED)
    transaction = store.begin()
    transaction.sql(f"INSERT INTO t (k, id) VALUES (2, {LAST})")
    assert generate_elsewhere(store) == 2
    transaction.rollback()
    with store.begin() as transaction:
        transaction.sql("INSERT INTO t (k, id) VALUES (2, 20)")
        transaction.sql("SAVEPOINT s")
        transaction.sql(f"INSERT INTO t (k, id) VALUES (3, {LAST})")
        transaction.sql("ROLLBACK TO s")
        transaction.sql("UPDATE t SET k = 4, id = 900 WHERE k = 1")
        assert generate(transaction) == 21
        transaction.sql("INSERT INTO t (k, id) VALUES (3, 30)")
    assert generate_elsewhere(store) == 31


def test_a_commit_that_conflicts_returns_its_keys(store):
    create(store, CONSTRAINED)
    transaction = store.begin()
    transaction.sql(f"INSERT INTO t (k, id) VALUES (2, {LAST})")
    store.sql("INSERT INTO t (k) VALUES (2)")
    with pytest.raises(errors.ConflictError):
        transaction.commit()
    assert generate_elsewhere(store) == 3


def test_an_aborted_load_or_unused_part_does_not_move_the_counter(store):
    create(store, PLAIN)
    for is_committed in (False, True):
        with store.begin_load("t", job=f"job {is_committed}") as load:
            for attempt, key in enumerate((LAST, 50)):
                with store.stage(load.ticket, 0, attempt) as part:
                    part.write([GOOD | {"id": key}])
                    receipt = crescando.PartReceipt.decode(part.finish().encode())
            if is_committed:
                load.commit([receipt])
        assert generate_elsewhere(store) == (51 if is_committed else 2)


def test_a_descending_identity_follows_its_smallest_stored_key(store):
    create(store, "k INT PRIMARY KEY, id INT GENERATED BY DEFAULT AS IDENTITY (START -1 INCREMENT -2), u INT")
    with store.subsession(atomic_statements=False) as session, pytest.raises(errors.RowsRejectedError):
        session.sql("INSERT INTO t (k, id) VALUES (1, -999), (2, -10), (3, 500)")
    assert generate_elsewhere(store) == -11


@pytest.mark.parametrize("seed", range(scaled(2, 20)))
def test_pipelined_writes_get_the_keys_of_a_serial_model(store, monkeypatch, seed):
    monkeypatch.setattr(sequences, "CALLS_MIN", 2)  # Many of the supplied keys then lie inside the reserve.
    create(store, CONSTRAINED if seed % 2 else PLAIN)
    rng, table, last, expected, handles = random.Random(seed), store.table("t"), 1, {1: 1}, []
    for number in range(2, 150):
        key = rng.choice((None, last + rng.randrange(-2, 9), last + rng.randrange(2_000)))
        is_rejected = key is not None and rng.random() < 0.4
        handles.append(table.insert({"k": 1 if is_rejected else number, "id": key}))
        if not is_rejected:
            expected[number] = last + 1 if key is None else key
            last = max(last, expected[number])
    for handle in handles:
        with suppress(errors.RowsRejectedError):
            handle.result()
    assert dict(store.sql("SELECT k, id FROM t").rows()) == expected


def test_rejected_keys_do_not_disturb_a_client_that_generates_meanwhile(store):
    create(store, CONSTRAINED)
    done = threading.Event()

    def reject():
        while not done.is_set():
            for fault in FAULTS.values():
                with suppress(errors.ConstraintError):
                    WAYS["sql"](store, [GOOD | {"id": LAST} | fault])

    thread = threading.Thread(target=reject)
    thread.start()
    try:
        with stranger(store) as other:
            keys = [generate(other) for _ in range(scaled(20, 300))]
    finally:
        done.set()
        thread.join()
    assert keys == list(range(2, len(keys) + 2))


def test_a_restore_leaves_each_counter_where_it_was(tmp_path):
    tables = {"behind": 2, "ahead": 71, "unused": 1}
    with crescando.open() as store:
        for name in tables:
            store.sql(f"CREATE TABLE {name} (id SERIAL PRIMARY KEY, n INT CHECK (n > 0))")
        store.sql(f"INSERT INTO behind (id) VALUES ({LAST})")
        store.sql("ALTER TABLE behind ALTER id RESTART WITH 2")
        store.sql("INSERT INTO ahead (id) VALUES (5), (70)")
        store.sql("DELETE FROM ahead WHERE id = 70")
        store.sql("INSERT INTO unused (id) VALUES (0)")
        store.sql("UPDATE unused SET id = 500")
        crescando.backup(store, tmp_path / "backup")
    with crescando.open() as store:
        crescando.restore(store, tmp_path / "backup")
        found = {x: store.sql(f"INSERT INTO {x} DEFAULT VALUES RETURNING id").rows()[0][0] for x in tables}
    assert found == tables
