"""Stored data comes back: after a close, after a crash, in another cluster size and from every format."""

import shutil
from pathlib import Path

import numpy as np
import pytest

import crescando
from crescando.composition.durability.format import VERSION
from crescando.spec import ClusterSpec, Durability
from tests.cluster.nodes.clusters import until
from tests.composition.durability import sample
from tests.scale import full_only, quick_cases

SHAPES = [{}, {"storages": 3, "replication": 2, "routers": 3}, {"spec": ClusterSpec(storages=2, engine="kv")}]


@pytest.mark.parametrize("version", range(1, VERSION + 1))
@pytest.mark.parametrize("shape", SHAPES)
def test_fixture_of_every_format_opens(tmp_path, version, shape):
    shutil.copytree(Path(__file__).parent / "stores" / f"format-{version}", tmp_path / "db")
    with crescando.open(tmp_path / "db", **shape) as store:
        assert sample.contents(store) == sample.ROWS
        assert store.begin_load("accounts", job="import").ticket.is_committed
        assert not store.begin_load("events", job="unfinished").ticket.is_committed


@quick_cases(every=3)
@pytest.mark.parametrize("first", SHAPES)
def test_rows_survive_a_crash_and_every_later_shape(tmp_path, first):
    sample.write_crashed(tmp_path / "db", **first)
    expected, position = dict(sample.ROWS), -1
    for shape in (first, first, *SHAPES):
        with crescando.open(tmp_path / "db", **shape) as store:
            assert sample.contents(store) == expected
            result = store.table("events").insert({"k": 3}).result()
            assert result.position > position
            expected["events"], position = [*expected["events"], (3,)], result.position


def test_close_leaves_a_checkpoint_and_an_empty_log(tmp_path):
    with crescando.open(tmp_path, sync="os") as store:
        sample.write(store)
        assert str(tmp_path) in repr(store)
    (log,) = tmp_path.rglob("log-*")
    assert log.stat().st_size == 0
    with crescando.open(tmp_path) as store:
        assert sample.contents(store) == sample.ROWS


@pytest.mark.parametrize("storages", [1, 2])
def test_checkpoints_trim_the_log_while_serving(tmp_path, storages):
    spec = ClusterSpec(storages=storages, durability=Durability(checkpoint_bytes=50_000))
    with crescando.open(tmp_path, spec=spec) as store:
        table = store.create_table("t", like={"k": [1], "n": [1]}, primary_key="k")
        first_segments = list(tmp_path.rglob("log-*"))
        for n in range(20):
            table.upsert({"k": np.arange(1000), "n": np.full(1000, n)}).result()
        assert len(first_segments) == storages
        until(lambda: not any(map(Path.exists, first_segments)), "the first segments are deleted")
    with crescando.open(tmp_path) as store:
        assert store.table("t").count("n = 19") == 1000


@full_only
def test_ring_and_routers_change_after_reopening(tmp_path):
    sample.write_crashed(tmp_path / "db")
    with crescando.open(tmp_path / "db", routers=3) as store:
        store.cluster.restart_router("router/r1", timeout_s=60)
        store.cluster.expand(store.cluster.start_storage()).result()
        store.cluster.contract("storage/s1").result()
        store.table("events").insert({"k": 3}).result()
        for storage in ("storage/s1", "storage/s2"):
            store.cluster.kill(storage)
    with crescando.open(tmp_path / "db") as store:
        assert sample.contents(store) == sample.ROWS | {"events": [*sample.ROWS["events"], (3,)]}
