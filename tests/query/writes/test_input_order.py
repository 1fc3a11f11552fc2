"""RETURNING keeps the order of an INSERT's input. The server's tests compare that with PostgreSQL."""

from random import Random

import pytest

import crescando
from crescando.query.writes.input_order import InputOrder

KEYS = Random(1).sample(range(100), 30)
ROWS = ", ".join(f"({key}, {key % 3})" for key in KEYS)


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=3) as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("DROP TABLE IF EXISTS t")
    shared.sql("CREATE TABLE t (k int PRIMARY KEY, v int, u text DEFAULT gen_random_uuid())")
    shared.sql("INSERT INTO t (k, v) SELECT x, -1 FROM generate_series(0, 99, 2) AS s (x)")
    return shared


@pytest.mark.parametrize(
    ("verb", "clause", "keeps_existing"),
    [
        ("INSERT OR IGNORE", "", True),
        ("REPLACE", "", False),
        ("INSERT", "ON CONFLICT (k) DO UPDATE SET v = excluded.v", False),
    ],
)
def test_rows_are_returned_in_order(store, verb, clause, keeps_existing):
    statement = f"{verb} INTO t (k, v) VALUES {ROWS} {clause} RETURNING old.v AS before, v"
    expected = [(None if key % 2 else -1, key % 3) for key in KEYS if key % 2 or not keeps_existing]
    with store.begin() as transaction:
        assert transaction.sql(statement).rows() == expected
        transaction.rollback()
    assert store.sql_nowait(statement).result().rows() == expected


@pytest.mark.parametrize("assignments", ["v = excluded.v", "v = excluded.v, u = excluded.u"])
def test_a_repeated_key_is_returned_each_time(store, assignments):
    rows = [(key, n) for n, key in enumerate([7, 2, 7, 9, 2, 7, 1])]
    upsert = (
        f"SELECT * FROM (VALUES {str(rows)[1:-1]}) ORDER BY 2 ON CONFLICT (k) DO UPDATE SET {assignments}"
    )
    assert store.sql(f"INSERT INTO t (k, v) {upsert} RETURNING k, v").rows() == rows
    assert store.sql(f"REPLACE INTO t (k, v) VALUES {str(rows)[1:-1]} RETURNING k, v").rows() == rows


def test_the_accepted_rows_of_a_partial_write_are_in_order(store):
    with store.subsession(atomic_statements=False) as session:
        result = session.sql_nowait(f"INSERT INTO t (k, v) VALUES {ROWS} RETURNING k").result(check=False)
    assert result.rows() == [(key,) for key in KEYS if key % 2]


def test_the_order_survives_new_defaults_after_a_change_of_schema(store):
    insert = f"INSERT OR IGNORE INTO t (k, v) VALUES {ROWS} RETURNING k, u"
    with store.session("other") as other:
        other.sql("ALTER TABLE t ADD COLUMN w int")
    assert [key for key, _ in store.sql(insert).rows()] == [key for key in KEYS if key % 2]


@pytest.mark.own_placement("asserts the order of the partitions")
def test_storage_alone_does_not_keep_the_order(store, monkeypatch):
    monkeypatch.setattr(InputOrder, "_positions", lambda self, stored, n_rows, proposed: range(n_rows))
    assert store.sql(f"REPLACE INTO t (k, v) VALUES {ROWS} RETURNING k").rows() != [(key,) for key in KEYS]
