from types import SimpleNamespace

import pytest

from crescando.composition.runtime.metering import Meter
from crescando.testing.acceptance import launched
from tests.scale import full_only


def test_a_meter_counts_each_layer_without_those_below_it(monkeypatch):
    clock = SimpleNamespace(ns=0)
    monkeypatch.setattr("crescando.composition.runtime.metering.thread_time_ns", lambda: clock.ns)
    monkeypatch.setattr("crescando.composition.runtime.metering.process_time_ns", lambda: clock.ns)

    def spend(ms):
        clock.ns += ms * 1_000_000

    def flush():
        spend(20)
        below.flush()

    def fail():
        spend(1)
        raise ValueError("bad")

    below = SimpleNamespace(flush=lambda: spend(10))
    above = SimpleNamespace(flush=flush, on_message=fail)
    meter = Meter()
    meter.instrument("roles", above)
    meter.instrument("ordering", below)

    for _ in range(3):
        above.flush()
    with pytest.raises(ValueError, match="bad"):
        above.on_message()
    spend(5)
    assert meter.counters() == {
        "cpu_roles_ms": 61,
        "cpu_ordering_ms": 30,
        "cpu_transport_ms": 5,
        "cpu_all_ms": 96,
    }
    meter.timed_scan(lambda: spend(7))()
    assert meter.counters()["cpu_engine_ms"] == 7


@full_only
@pytest.mark.slow
def test_metered_nodes_report_the_cpu_time_of_their_layers(tmp_path, monkeypatch):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    settings = "[cluster]\nmeter = true\nreplication = 1\n" + "".join(
        f"[{role}]\ncount = 1\n" for role in ("routers", "storages", "supers")
    )
    with launched(tmp_path, settings) as store:
        table = store.create_table("t", like=[{"k": 1}], primary_key="k")
        for key in range(100):
            table.insert([{"k": key}]).result()
        counters = {name.partition("/")[0]: each for name, each in store.cluster.statistics().items()}

    assert 0 < counters["storage"]["cpu_engine_ms"] < counters["storage"]["cpu_all_ms"]
    assert 0 < counters["router"]["cpu_ordering_ms"] < counters["router"]["cpu_all_ms"]
