"""An upsert that ignores NULLs keeps the stored values, and never undoes a concurrent write."""

import random

import pytest

import crescando
from crescando.errors import ConflictError, ConstraintError, StatementError, TypeMismatchError

COLUMNS = ["id", "low", "high", "note"]


@pytest.fixture
def store():
    with crescando.open(storages=2) as opened:
        opened.sql(
            "CREATE TABLE t (id int PRIMARY KEY, low int NOT NULL, high int CHECK (high >= low), note text, "
            "seen int DEFAULT 0, width int GENERATED ALWAYS AS (high - low) STORED)"
        )
        opened.sql("INSERT INTO t VALUES (1, 1, 5, 'old', 9)")
        yield opened


def upsert(store, rows, meanwhile=None, job="j", columns=COLUMNS):
    with store.begin_load("t", job=job, write="upsert", columns=columns, ignore_nulls=True) as load:
        receipts = []
        for start in range(0, len(rows), 5):
            with store.stage(load.ticket, start, 0) as part:
                part.write([dict(zip(columns, row, strict=True)) for row in rows[start : start + 5]])
                receipts.append(part.finish())
        if meanwhile:
            store.sql(meanwhile)
        return load.commit(receipts)


def test_it_equals_on_conflict_with_coalesce(store):
    rng = random.Random(1)
    store.sql("CREATE TABLE model (LIKE t INCLUDING ALL)")
    store.sql("INSERT INTO model VALUES (1, 1, 5, 'old', 9)")
    assignments = ", ".join(f"{name} = coalesce(excluded.{name}, model.{name})" for name in COLUMNS[1:])
    for job in "abcdef":
        rows = [
            (key, rng.randrange(5), rng.choice([None, 6, 7]), rng.choice([None, job]))
            for key in rng.choices(range(12), k=12)
        ]
        outcome = upsert(store, rows, job=job)
        assert outcome.inserted + outcome.updated == len(rows)
        for row in rows:
            store.sql(
                f"INSERT INTO model VALUES ($1, $2, $3, $4) ON CONFLICT (id) DO UPDATE SET {assignments}", row
            )
        assert store.sql("TABLE t ORDER BY 1").rows() == store.sql("TABLE model ORDER BY 1").rows()


def test_constraints_see_the_kept_values(store):
    with pytest.raises(ConstraintError, match="t_"):
        upsert(store, [(1, 6, None, None)])
    with pytest.raises(ConstraintError, match="t_"):
        upsert(store, [(1, 4, None, None), (1, None, 3, None)])
    with pytest.raises(TypeMismatchError, match="'low' is not nullable"):
        upsert(store, [(2, None, 3, None)])
    upsert(store, [(1, None, 8, None)], "UPDATE t SET high = 6")
    assert store.sql("TABLE t").rows() == [(1, 1, 8, "old", 9, 7)]


@pytest.mark.parametrize(
    "meanwhile", ["UPDATE t SET note = NULL", "DELETE FROM t", "INSERT INTO t VALUES (2, 0, 0, 'other')"]
)
def test_a_kept_value_that_changes_fails_the_load(store, meanwhile):
    with pytest.raises(ConflictError, match=r"column 'note'.*run the load again"):
        upsert(store, [(1, 2, 8, None, 0), (2, 2, 8, None, 0)], meanwhile, columns=[*COLUMNS, "seen"])
    assert store.table("t").count("high = 8") == 0


def test_it_needs_an_upsert(store):
    with pytest.raises(StatementError, match="applies only to write='upsert'"):
        store.begin_load("t", job="j", ignore_nulls=True)
