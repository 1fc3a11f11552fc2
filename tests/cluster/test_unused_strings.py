"""Storage frees unused strings before it refuses a write, so a backfill fits into a half-full store."""

import numpy as np
import pytest

import crescando
from crescando import dbapi
from crescando.engine.storage.table import ScanTable
from crescando.errors import MemoryFullError
from crescando.roles.storage.scheduler import backpressure
from crescando.spec import ClusterSpec, StorageLimits
from tests.scale import quick_cases

MIB = 1 << 20
N_ROWS, WIDTH, LIMIT = 80_000, 250, 44 * MIB
"""The table takes nearly half of the limit, and each quarter of it is written on the path of large writes."""

QUARTERS = [range(start, start + N_ROWS // 4) for start in range(0, N_ROWS, N_ROWS // 4)]


def note(key, turn):
    return f"{turn} {key}".ljust(WIDTH, "x")


def rows(keys, turn):
    return {"id": np.array(keys), "note": [note(key, turn) for key in keys]}


def update(keys, turn):
    return f"UPDATE people SET note = '{turn}' || substr(note, 2) WHERE id >= {keys[0]} AND id <= {keys[-1]}"


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(backpressure, "REQUEST_BYTES_MAX", MIB)  # As under a limit of gigabytes.
    spec = ClusterSpec(storage=StorageLimits(memory_bytes=LIMIT))
    with crescando.open(spec=spec, atomic_statements=True, timeout_s=120) as store:
        store.sql("CREATE TABLE people (id BIGINT PRIMARY KEY, note TEXT)")
        for start in range(0, N_ROWS, 4_000):
            store.table("people").insert(rows(range(start, start + 4_000), 0)).result()
        yield store


def assert_notes(store, turn):
    found = store.sql("SELECT id, note FROM people ORDER BY id").rows()
    assert found == [(key, note(key, turn)) for key in range(N_ROWS)]


def by_statement(store, keys, turn):
    store.sql(update(keys, turn))


def by_transaction(store, keys, turn):
    with dbapi.connect(store) as connection:
        connection.execute(update(keys, turn))


def by_small_transactions(store, keys, turn):
    for start in range(0, len(keys), 7_000):
        by_transaction(store, keys[start : start + 7_000], turn)


def by_upserts(store, keys, turn):
    for start in range(0, len(keys), 2_000):
        store.table("people").upsert(rows(keys[start : start + 2_000], turn)).result()


def by_merge(store, keys, turn):
    store.sql(
        f"UPDATE people SET note = '{turn}' || substr(note, 2) "
        f"FROM generate_series({keys[0]}, {keys[-1]}) AS chosen (id) WHERE chosen.id = people.id"
    )


def by_load(store, keys, turn):
    with store.begin_load("people", job=f"{turn} {keys}", write="upsert") as load:
        with store.stage(load.ticket, 0, attempt=0) as part:
            part.write(rows(keys, turn))
            receipt = part.finish()
        load.commit([receipt])


@quick_cases("by_statement", "by_transaction")
@pytest.mark.parametrize(
    "write", [by_statement, by_transaction, by_small_transactions, by_upserts, by_merge, by_load]
)
def test_a_backfill_is_never_refused(store, write):
    for turn in 1, 2:
        for keys in QUARTERS:
            write(store, keys, turn)
    assert_notes(store, 2)


def test_a_prepared_update_frees_strings_that_no_measurement_has_noticed(store, monkeypatch):
    monkeypatch.setattr(ScanTable, "unused_bytes", 0)
    for keys in QUARTERS:
        by_statement(store, keys, 1)
    assert_notes(store, 1)


def test_a_transaction_frees_the_strings_of_its_earlier_statements(store):
    with dbapi.connect(store) as connection:
        for turn in range(1, 6):
            connection.execute(update(QUARTERS[0], turn))
        assert_notes(store, 0)
    for keys in QUARTERS[1:]:
        by_statement(store, keys, 5)
    assert_notes(store, 5)


def test_an_update_that_does_not_fit_is_refused_and_leaves_no_strings(store):
    with pytest.raises(MemoryFullError, match="would add"):
        store.sql("UPDATE people SET note = note || note")
    (statistics,) = (each for each in store.cluster.statistics().values() if "memory_limit" in each)
    assert statistics["memory_bytes"] < LIMIT // 2
    assert_notes(store, 0)
