"""A full store refuses writes that add data, serves everything else, and loses nothing."""

import contextlib
import pickle

import numpy as np
import pytest

import crescando
from crescando import agg
from crescando.composition import hosting
from crescando.composition.memory_budget import MemoryBudget
from crescando.errors import MemoryFullError
from crescando.routing.events import Dropped
from crescando.spec import ClusterSpec, HealingPolicy, RouterLimits, StorageLimits, SuperTiming
from tests.cluster.test_failures import wait_for
from tests.composition.durability.sample import stage
from tests.scale import full_only

LIMIT = 1_000_000


def rows(first, n=50, width=1000):
    keys = list(range(first, first + n))
    return {"k": keys, "n": [0] * n, "s": [str(key).ljust(width) for key in keys]}


def open_store(path=None, limit=LIMIT, **settings):
    storage = StorageLimits(memory_bytes=limit) if limit else StorageLimits()
    timing = SuperTiming(suspicion_s=120.0, ping_s=0.05)
    return crescando.open(path, spec=ClusterSpec(storage=storage, super_=timing, **settings), timeout_s=120)


def create(store, name="t"):
    return store.create_table(name, like=rows(0), primary_key="k")


def count(table):
    return table.aggregate(n=agg.count()).rows()[0][0]


def accepts(table, data):
    try:
        table.insert(data).result()
    except MemoryFullError:
        return False
    return True


def fill(table):
    """Insert until a write is refused, and return the number of rows written."""
    return next(first for first in range(0, 10_000, 50) if not accepts(table, rows(first)))


def used(store):
    return [each["bytes"] for each in store.cluster.statistics().values() if "memory_limit" in each]


def test_only_growing_writes_are_refused_and_none_reappears(tmp_path):
    with open_store(tmp_path, storages=2, replication=2) as store:
        table = create(store)
        n = fill(table)
        assert 0.7 * LIMIT < 1000 * n < LIMIT
        with pytest.raises(MemoryFullError), store.write_batch() as block:  # noqa: PT012
            block.table("t").delete("k = 1")
            block.table("t").insert(rows(n, 1))
        refused = [block.handle, table.insert(rows(n, 1)), table.upsert(rows(n, 1))]
        refused += table.prepare_update("k = ?", "s = s || 'x'").many([(key,) for key in range(20)])
        for handle in refused:
            for wait in (handle.stable, handle.result):
                with pytest.raises(MemoryFullError, match=r"storage/s\d.* is full; delete rows") as caught:
                    wait()
                assert caught.value.applied == "no"
        load = store.begin_load("t", job="more")
        with pytest.raises(MemoryFullError):
            stage(store, load, 0, rows(n))
        load.abort()
        assert table.update(None, "n = n + 1").result().affected == n
    with open_store(tmp_path, storages=2, replication=2) as store:
        table = store.table("t")
        assert table.select(order_by="k").rows() == [(k, 1, str(k).ljust(1000)) for k in range(n)]
        wait_for(lambda: store.cluster.config().headroom.full, "it is still full")
        table.delete("k % 5 = 0").result()
        wait_for(lambda: accepts(table, rows(n, 1)), "writes resume")
        assert table.select("s", order_by="k").column("s")[:-1] == [
            str(k).ljust(1000) for k in range(n) if k % 5
        ]


@pytest.mark.parametrize("remedy", ["delete", "drop", "expand"])
def test_writes_resume_when_there_is_room(remedy):
    with open_store() as store:
        table, other = create(store), create(store, "other")
        n = fill(table)
        if remedy == "delete":
            table.delete("k >= 0").result()
        elif remedy == "drop":
            store.drop_table("t")
        else:
            store.cluster.expand(store.cluster.start_storage(timeout_s=120)).result()
            assert count(table) == n
        wait_for(lambda: accepts(other, rows(0)), "writes resume")
        assert max(used(store)) < 0.6 * LIMIT


def test_deleting_a_few_numeric_rows_frees_their_memory():
    values = np.random.default_rng(1).integers(1 << 62, size=8000)
    with open_store() as store:
        table = store.create_table("t", like={"k": [1], "v": [1]}, primary_key="k")
        table.insert({"k": np.arange(8000), "v": values}).result()
        (before,) = used(store)
        table.delete("k < 1000").result()
        wait_for(lambda: used(store)[0] < 0.9 * before, "the memory is freed")
        assert table.select("v", order_by="k").column("v") == values[1000:].tolist()


@full_only
def test_pipelined_inserts_are_either_written_or_refused():
    with open_store(storages=2, replication=2, router=RouterLimits(sender_bytes=100_000)) as store:
        table, written = create(store), []
        for first, handle in [(first, table.insert(rows(first))) for first in range(0, 30_000, 50)]:
            with contextlib.suppress(MemoryFullError):
                written += range(first, first + handle.result().affected)
        assert 700 < len(written) < 30_000
        assert table.select("k", order_by="k").column("k") == written
        assert len(used(store)) == 2


def test_a_huge_insert_reports_what_it_wrote():
    with open_store(limit=4 * LIMIT) as store:
        table = create(store)
        wait_for(lambda: store.cluster.config().headroom.limits, "the limit is known")
        with pytest.raises(MemoryFullError, match="write less at once") as caught:
            table.insert(rows(0, 5000)).result()
        assert (caught.value.applied, count(table)) == ("no", 0)
        huge = rows(0, 250_000, 200)
        with pytest.raises(MemoryFullError) as caught:
            table.insert(huge).result()
        assert (caught.value.applied, count(table)) == ("no", 0)
        handle = store.session("partial", atomic_statements=False).table("t").insert(huge)
        for wait in (handle.stable, handle.result):
            with pytest.raises(MemoryFullError) as caught:
                wait()
            error = pickle.loads(pickle.dumps(caught.value))
            assert (error.applied, error.affected) == ("partial", count(table))


def test_healing_waits_until_the_survivors_have_room():
    healing = HealingPolicy("shrink", delay_s=0.05, shrink_after_s=0.01)
    with open_store(storages=3, replication=2, healing=healing) as store:
        table = create(store)
        n = fill(table)
        supervisor = store.cluster._processes[store.cluster.status().supers[0].process].core
        victim = store.cluster.status().storages[0].process
        wait_for(lambda: supervisor.has_responded(victim), "its failure can be detected")
        store.cluster.kill(victim)
        dropped = next(x.what for x in store.cluster.events(timeout_s=120) if isinstance(x.what, Dropped))
        assert "memory watermark" in dropped.reason
        assert (count(table), len(used(store))) == (n, 2)
        table.delete("k >= 300").result()
        wait_for(lambda: not store.cluster.config().failed, "the ring is healed")
        wait_for(lambda: accepts(table, rows(n)), "writes resume")
        assert count(table) == 350


def test_stores_of_one_process_share_the_default_limit(monkeypatch):
    monkeypatch.setattr(hosting, "BUDGET", MemoryBudget())
    monkeypatch.setattr(hosting, "default_bytes", lambda *_: LIMIT)
    with open_store(limit=None) as store:
        table = create(store)
        with open_store(limit=None) as neighbour:
            assert fill(create(neighbour)) > 700
            wait_for(lambda: store.cluster.config().headroom.full, "the budget is used up")
            assert not accepts(table, rows(0))
        wait_for(lambda: accepts(table, rows(0)), "writes resume")
