"""Stores with plug-ins reopen whole, and only with the plug-ins that their data needs."""

import shutil
from pathlib import Path

import pytest

import crescando
from crescando.errors import DiskError, PluginError
from crescando.registry import select
from crescando.routing import BaseConfig
from tests.cluster.nodes.clusters import until
from tests.composition.durability import sample
from tests.scale import quick_cases

ROWS = sample.ROWS | {"thirds": [(k,) for k in range(6)]}


class Apart(BaseConfig):
    def destset(self, access):
        if access.kind != "create":
            return access.nodes
        return ["s1", "s2"] if access.table in ("accounts", "events") else ["s3"]


def files(path):
    return {x: x.read_bytes() for x in path.rglob("*") if x.is_file() and x.name != "store.lock"}


def test_fixture_with_plug_ins_opens(tmp_path, monkeypatch):
    monkeypatch.setattr(sample.Thirds, "__module__", "tests.durability.sample")  # As the fixture names it.
    shutil.copytree(Path(__file__).parent / "stores" / "format-2-plugins", tmp_path / "db")
    select("partitioner", sample.Thirds)
    with crescando.open(tmp_path / "db", routing="broadcast", storages=2) as store:
        assert sample.contents(store) == ROWS
        assert store.table("thirds").count("k = 4") == 1


@quick_cases(every=2)
@pytest.mark.parametrize("routing", ["rubberband", Apart])
def test_crash_and_clean_close(tmp_path, routing):
    sample.write_crashed(tmp_path / "db", sample.write_partitioned, routing=routing, storages=3)
    for storages in (3, 4):
        with crescando.open(tmp_path / "db", routing=routing, storages=storages) as store:
            assert sample.contents(store) == ROWS
            assert [store.table("thirds").count("k = ?", (k,)) for k in range(6)] == [1] * 6


def test_failed_holder_is_refilled(tmp_path):
    with crescando.open(tmp_path, routing=Apart, storages=3) as store:
        table = store.create_table("events", like={"k": [1]}, primary_key="k")
        store.cluster.kill("storage/s1")
        table.insert({"k": [1, 2]}).result()
    with crescando.open(tmp_path, routing=Apart, storages=3) as store:
        store.cluster.kill("storage/s2")
        until(lambda: store.cluster.config().failed, "s2 is expelled")
        assert store.table("events").count() == 2


def test_other_routing_or_a_missing_holder_is_refused_and_harms_nothing(tmp_path, monkeypatch):
    path = tmp_path / "db"
    sample.write_crashed(path, routing=Apart, storages=3)
    before = files(path)
    with pytest.raises(PluginError, match=r"needs routing plug-in '.*Apart'"):
        crescando.open(path)
    with pytest.raises(PluginError, match="on s3"):
        crescando.open(path, routing=Apart, storages=2)
    with monkeypatch.context() as patch:
        patch.setattr(Apart, "version", 2, raising=False)
        with pytest.raises(PluginError, match=r"version 1.*version 2"):
            crescando.open(path, routing=Apart, storages=3)
    assert files(path) == before

    shutil.rmtree(next(path.glob("*/s3.1")))
    with pytest.raises(DiskError, match="no replica left"):
        crescando.open(path, routing=Apart, storages=3)
