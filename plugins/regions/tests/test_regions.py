"""The plug-in in real stores."""

import os
import time

import numpy as np
import pytest
from crescando_regions import RegionPartitioner

import crescando
from crescando.errors import CrescandoError, PluginError, SpecError
from crescando.testing.acceptance import check_flights, check_schema, launched

AIRPORTS = crescando.plugin("regions", regions=["LGA", "EWR", "JFK"])
BY_ORIGIN = {"primary_key": ("origin", "id"), "partition_key": "origin", "partition": AIRPORTS}
REGIONS = crescando.plugin("regions", regions=["eu", "us"])
ROWS = {"id": [f"{region}/{n}" for region in ("eu", "us") for n in range(100)]}


def labelled(label, values):
    return {f"s{n}": {label: value} for n, value in enumerate(values.split(), 1)}


def stored(store, table, column):
    """Return the regions of the rows on each node."""
    found = {}
    for process, key_range in store.cluster.replicas(table):
        rows = store.cluster.read_replica(process, key_range, table, timeout_s=60).rows()
        found.setdefault(process.node, set()).update(row[column].split("/")[0] for row in rows)
    return found


def wait_for(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_flights_embedded():
    with crescando.open(
        storages=3, replication=1, placement=AIRPORTS, labels=labelled("region", "JFK LGA EWR")
    ) as store:
        check_flights(store, **BY_ORIGIN)
        assert stored(store, "flights", 4) == {"s1": {"JFK"}, "s2": {"LGA"}, "s3": {"EWR"}}


@pytest.mark.skipif(os.environ.get("CRESCANDO_TEST_FULL") != "1", reason="run only by make test-full")
def test_flights_in_separate_processes(tmp_path):
    settings = """
        cluster = { replication = 1, placement = "regions" }
        options.placement.regions = ["EWR", "JFK", "LGA"]
        routers.count = 1
        supers.count = 1
        storages = { count = 3, standby = 1 }
        supervision.suspicion_s = 30
        [labels]
        s1.region = "JFK"
        s2.region = "LGA"
        s3.region = "EWR"
        s4.region = "LGA"
    """
    with launched(tmp_path, settings) as store:
        check_flights(store, **BY_ORIGIN)
        wait_for(lambda: store.cluster.status().standbys)
        with pytest.raises(SpecError, match="placement plug-in 'regions' does not allow"):
            store.cluster.replace("s1").result()
        store.cluster.replace("s2").result()
        assert stored(store, "flights", 4) == {"s1": {"JFK"}, "s4": {"LGA"}, "s3": {"EWR"}}


def test_flights_with_a_copy_in_every_zone():
    rule, labels = crescando.plugin("every-zone", zones=["a", "b"]), labelled("zone", "a a b b")
    with crescando.open(storages=4, replication=2, placement=rule, labels=labels) as store:
        check_schema(store)
        check_flights(store)
        for each in store.cluster.status().ranges:
            assert sorted(labels[owner.node]["zone"] for owner in each.owners) == ["a", "b"]


def test_healing_waits_for_a_standby_of_the_region():
    labels = labelled("region", "eu us eu us us eu")
    with crescando.open(storages=4, replication=2, placement=REGIONS, labels=labels) as store:
        store.create_table("t", like=ROWS, primary_key="id", partition=REGIONS).insert(ROWS).result()
        cluster = store.cluster
        cluster.start_storage("s5", timeout_s=60)
        cluster.kill("s1")
        wait_for(lambda: "start a standby with the labels of s1 (region=eu)" in str(cluster.status()))
        cluster.start_storage("s6", timeout_s=60)
        wait_for(lambda: all(len(each.owners) == 2 for each in cluster.status().ranges))
        cluster.expand().result()
        assert stored(store, "t", 0) == {node: {labels[node]["region"]} for node in list(labels)[1:]}


def test_rows_stay_in_their_region_after_reopening(tmp_path):
    options = {"storages": 2, "replication": 1, "placement": REGIONS}
    with crescando.open(tmp_path, labels=labelled("region", "us eu"), **options) as store:
        store.create_table("t", like=ROWS, primary_key="id", partition=REGIONS).insert(ROWS).result()
    with crescando.open(tmp_path, labels=labelled("region", "us eu"), **options) as store:
        assert stored(store, "t", 0) == {"s1": {"us"}, "s2": {"eu"}}
    options["placement"] = crescando.plugin("regions", regions=["asia", "eu"])
    with pytest.raises(PluginError, match="refuses table 't'"):
        crescando.open(tmp_path, labels=labelled("region", "asia eu"), **options).close()


def test_other_regions_are_refused():
    with crescando.open(
        storages=2, replication=1, placement=REGIONS, labels=labelled("region", "eu us")
    ) as store:
        with pytest.raises(CrescandoError, match="placement plug-in 'regions' refuses table 't'"):
            store.create_table("t", like=ROWS, primary_key="id", partition=AIRPORTS)
        table = store.create_table("t", like=ROWS, primary_key="id", partition=REGIONS)
        with pytest.raises(CrescandoError, match="one of eu, us"):
            table.insert({"id": ["eu/1", "asia/1"]}).result()
        assert table.select().rows() == []


@pytest.mark.parametrize("regions", ["eu", [], ["eu", "eu"], [1], ["eu", "asia"]])
def test_unusable_regions_name_the_plug_in(regions):
    rule = crescando.plugin("regions", regions=regions)
    with pytest.raises(PluginError, match="placement plug-in 'regions'"):
        crescando.open(storages=2, replication=1, placement=rule, labels=labelled("region", "eu us"))


def test_pruning_omits_no_key():
    partitioner = RegionPartitioner(["eu", "eu-west", "us"])
    keys = ["eu", "eu/", "eu/z", "eu-west", "eu-west/1", "us", "us/9"]
    bounds = [None, "", "e", "eu.", "f", "z", *keys]
    for key, at in zip(keys, partitioner.positions(np.array(keys, object)), strict=True):
        for low in (each for each in bounds if each is None or each <= key):
            for high in (each for each in bounds if each is None or each >= key):
                assert any(first <= at <= last for first, last in partitioner.ranges(low, high))
    assert len(partitioner.ranges("us/1", "us/5")) == 1
