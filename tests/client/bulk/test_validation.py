"""The driver validates a load on the rows that storage has staged."""

from contextlib import nullcontext
from functools import partial

import numpy as np
import pytest
from msgspec.structs import replace

import crescando
from crescando.client.bulk import load as loads
from crescando.client.bulk import paging, staged_rows, validation
from crescando.client.futures.promise import Promise
from crescando.engine import KvEngine
from crescando.errors import ConstraintError, DeadlineError, LoadLostError
from tests.branches import large_loads
from tests.client.bulk.test_constraints import load, staged
from tests.engine.plugged import Minimal

TABLES = (
    "CREATE TABLE parent (id INT PRIMARY KEY, note TEXT)",
    "CREATE TABLE child (id BIGINT PRIMARY KEY, code BIGINT UNIQUE, parent INT REFERENCES parent)",
    "INSERT INTO parent VALUES (0, ''), (1, ''), (2, '')",
)


def create_tables(store):
    for statement in TABLES:
        store.sql(statement)


@pytest.fixture
def store():
    with crescando.open(storages=2) as store:
        create_tables(store)
        yield store


def children(ids, codes=None):
    ids = np.asarray(ids)
    return {"id": ids, "code": ids if codes is None else codes, "parent": ids % 3}


@pytest.mark.real_thresholds
def test_a_large_upsert_is_validated_in_shares_and_its_receipts_are_small(store, monkeypatch):
    monkeypatch.setattr(staged_rows, "SHARE_BYTES", 4 << 20)
    ids = np.arange(400_000)
    load(store, "child", children(ids[:300_000]))
    # Every stored row takes the code of another.
    begun, receipts = staged(store, "child", children(ids, ids[::-1]), write="upsert")
    assert len(receipts[0].encode()) < 1_000
    outcome = begun.commit(receipts)
    assert (outcome.updated, outcome.inserted) == (300_000, 100_000)
    for rows, message in (
        (children(ids[1:], ids[1:]), r"399999.* already exists"),
        (children(ids, np.maximum(ids, 1)), "occurs more than once"),
        (children(ids) | {"parent": (ids == 7) * 9}, "not present in table 'parent'"),
    ):
        with pytest.raises(ConstraintError, match=message):
            load(store, "child", rows, write="upsert")
    assert store.sql("SELECT count(*) FROM child WHERE id + code = 399999").rows() == [(400_000,)]


@pytest.mark.parametrize("is_large", [False, True])
def test_computed_keys_are_compared_by_their_values(store, is_large):
    store.sql("CREATE TABLE users (id INT PRIMARY KEY, name TEXT, is_active BOOLEAN)")
    store.sql("CREATE UNIQUE INDEX ON users (lower(name)) WHERE is_active")
    with large_loads() if is_large else nullcontext():
        load(store, "users", {"id": [1, 2], "name": ["Ann", "ann"], "is_active": [True, False]})
        with pytest.raises(ConstraintError, match="'ann'"):
            load(
                store, "users", {"id": [2], "is_active": [True]}, write="update", columns=["id", "is_active"]
            )
        rows = {"id": [1, 2], "is_active": [False, True]}
        assert load(store, "users", rows, write="update", columns=list(rows)).updated == 2


def test_only_writes_that_could_orphan_its_rows_wait_in_a_referenced_table(store, monkeypatch):
    steps, results = validation.Validation.steps, []

    def write_while_locked(self):
        with store.session("other") as other:
            results.append(other.sql("INSERT INTO parent VALUES (3, '')", timeout_s=10).affected)
            results.append(other.sql("UPDATE parent SET note = 'x'", timeout_s=10).affected)
        results.append(store.table("parent").delete("id = 1"))
        return steps(self)

    monkeypatch.setattr(validation.Validation, "steps", write_while_locked)
    assert load(store, "child", children([1])).inserted == 1
    assert results[:2] == [1, 4]
    with pytest.raises(ConstraintError):
        results[2].result()


def test_an_update_of_another_column_passes_a_commit_and_is_kept(store, monkeypatch):
    store.sql("ALTER TABLE child ADD visits INT")
    store.sql("INSERT INTO child VALUES (1, 1, 1, 0), (2, 2, 2, 0)")
    steps, waiting = validation.Validation.steps, []

    def write_while_locked(self):
        with store.session("other") as other:
            other.sql("UPDATE child SET visits = visits + 1", timeout_s=10)
        waiting.append(store.table("child").update("id = 2", {"code": 7}))
        return steps(self)

    monkeypatch.setattr(validation.Validation, "steps", write_while_locked)
    rows = children([1], [7])
    assert load(store, "child", rows, write="upsert", columns=list(rows)).updated == 1
    with pytest.raises(ConstraintError):
        waiting[0].result()
    assert store.sql("SELECT code, visits FROM child ORDER BY id").rows() == [(7, 1), (2, 1)]


def test_an_interrupted_read_starts_the_validation_again(store, monkeypatch):
    next_page, faults = paging.Pages.next, ["lost", "lost"]

    def failing(self):
        if faults:
            raise paging.InterruptedReadError(faults.pop())
        return next_page(self)

    monkeypatch.setattr(paging.Pages, "next", failing)
    with pytest.raises(ConstraintError):
        load(store, "child", children([1, 2], [5, 5]))
    assert not faults


def test_rows_that_storage_lacks_are_not_taken_as_valid(store, monkeypatch):
    monkeypatch.setattr(loads, "GIVE_UP_S", 0.05)
    begun, (receipt,) = staged(store, "child", children([1, 2]))
    with pytest.raises(LoadLostError, match="storage has 2 staged rows, but the receipts total 3"):
        begun.commit([replace(receipt, n_rows=3)])
    assert begun.commit([receipt]).inserted == 2


def test_the_default_timeout_limits_only_the_time_without_progress(monkeypatch):
    def slow(self):
        for _ in range(30):
            paused = Promise()
            self._dispatcher.backend.call_later(0.128, partial(paused.set_result, None))
            yield paused

    with crescando.open(timeout_s=2) as store:
        create_tables(store)
        monkeypatch.setattr(validation.Validation, "steps", slow)
        begun, receipts = staged(store, "child", children([1]))
        with pytest.raises(DeadlineError):
            begun.commit(receipts, 0.3)
        assert begun.commit(receipts).inserted == 1


class WithoutStagedPins(KvEngine):
    pin = pin_staged = None

    def __init__(self, workers):
        super().__init__()


class OnlyLoads(Minimal):
    def __init__(self, workers):
        super().__init__(workers)
        self.digest_loads = self._engine.digest_loads


@pytest.mark.parametrize("engine", [WithoutStagedPins, OnlyLoads])
def test_an_engine_plug_in_needs_no_further_method(engine):
    with crescando.open(engine=engine) as store, large_loads():
        create_tables(store)
        assert load(store, "child", children([1, 2]), children([2, 3]), write="upsert").inserted == 3
        with pytest.raises(ConstraintError, match="already exists"):
            load(store, "child", children([4, 5], [4, 1]))
