"""Real stores on the consensus plug-in ``groups``."""

import os

import pytest
from crescando_groups.broadcast import GroupBroadcast

import crescando
from crescando.errors import PluginError
from crescando.spec import ClusterSpec, SuperTiming
from crescando.testing.acceptance import check_flights, check_schema, launched

FULL = bool(os.environ.get("CRESCANDO_TEST_FULL"))
SPEC = ClusterSpec(routers=3, engine="kv", super_=SuperTiming(suspicion_s=120))
SITES = {"a": ["r1"], "b": ["r2"], "c": ["r3"]}
SETTINGS = """
cluster = { consensus = "groups", replication = 1, engine = "kv" }
options.consensus = { protocol = "tolerant-majority", groups = { a = ["r1"], b = ["r2"], c = ["r3"] } }
storages.count = 1
supers.count = 1
supervision.suspicion_s = 120
consensus.election_s = 30
ordering.max_lag_s = 120
"""
CHOICES = [("tolerant-majority", SITES)]
if FULL:
    CHOICES += [("round-broadcast", None), ("rounds", None), ("rounds-pipelined", None)]


def opened(*path, kind=GroupBroadcast, **options):
    return crescando.open(*path, spec=SPEC, consensus=crescando.plugin(kind, **options), timeout_s=60)


def insert_large_values(store):
    """Each value exceeds the largest payload of a group message."""
    rows = {"k": list(range(8)), "v": [str(k) * 200_000 for k in range(8)]}
    table = store.create_table("large", like=rows, primary_key="k")
    table.insert(rows).result()
    assert table.select(order_by="k").rows() == list(zip(*rows.values(), strict=True))


@pytest.mark.parametrize(("protocol", "groups"), CHOICES)
def test_a_store_survives_the_death_of_its_leader(protocol, groups):
    members = []

    class Observed(GroupBroadcast):
        def on_start(self, now_s):
            members.append(self)
            super().on_start(now_s)

    with opened(kind=Observed, protocol=protocol, groups=groups) as store:
        check_schema(store)
        table = check_flights(store, rows=200)
        count = table.count()
        leader = max(each.ballot for each in members).node
        writes = [table.update("id >= 0", "distance = distance + 1") for _ in range(5)]
        store.cluster.kill(leader)
        assert [each.result().affected for each in writes] == [count] * 5
        insert_large_values(store)
        for isolation in ("snapshot", "basic"):
            assert len(table.select(isolation=isolation).rows()) == count
        assert sum(each.is_alive for each in store.cluster.status().routers) == 2


def test_a_durable_store_reopens_and_refuses_router_changes(tmp_path):
    with opened(tmp_path, groups=SITES) as store:
        count = check_flights(store, rows=200).count()
        for change in (
            store.cluster.add_router,
            lambda: store.cluster.remove_router("router/r3"),
            lambda: store.cluster.restart_router("router/r2"),
        ):
            with pytest.raises(PluginError, match=r"reconfiguration|routers are fixed"):
                change()
        assert store.table("flights").count() == count
    with opened(tmp_path, groups=SITES) as store:
        assert store.table("flights").delete("id >= 0").result().affected == count


@pytest.mark.skipif(not FULL, reason="starts five processes; set CRESCANDO_TEST_FULL=1")
def test_real_processes(tmp_path):
    with launched(tmp_path, SETTINGS) as store:
        table = check_flights(store, rows=200)
        insert_large_values(store)
        assert len(table.select(isolation="snapshot").rows()) == table.count()
