"""The preference for near replicas."""

import pytest

import crescando
from crescando.roles.client.reads.proximity import LOAD_MAX, PAUSE_S, SAMPLES, Proximity
from crescando.types import ProcessId

NEAR, FAR, FARTHER = STORAGES = [ProcessId("storage", f"s{n}", 1) for n in range(3)]


def measured(*round_trips_s):
    proximity = Proximity(STORAGES)
    for _ in range(SAMPLES):
        for process, seconds in zip(STORAGES, round_trips_s, strict=True):
            proximity.on_pong(process, seconds)
    return proximity


def preferred(proximity, now_s, n_in_flight=0):
    proximity.before_reads(now_s, n_in_flight)
    return proximity.preferred


@pytest.mark.parametrize(
    ("round_trips_s", "expected"),
    [
        ((0.0001, 0.002, 0.003), {NEAR}),
        ((0.002, 0.003, 0.08), {NEAR, FAR}),
        ((0.0001, 0.0003, 0.0005), set()),
        ((0.02, 0.022, 0.03), set()),
    ],
)
def test_only_a_clear_difference_counts(round_trips_s, expected):
    assert preferred(measured(*round_trips_s), 0.0) == expected


def test_load_is_spread():
    assert not preferred(measured(0.0001, 0.002, 0.002), 0.0, LOAD_MAX + 1)


@pytest.mark.parametrize(("latency_s", "expected"), [(0.005, {NEAR}), (0.2, set())])
def test_late_result_pauses_the_preference(latency_s, expected):
    proximity = measured(0.0001, 0.002, 0.002)
    assert preferred(proximity, 0.0) == {NEAR}
    proximity.on_results(NEAR, latency_s)
    assert preferred(proximity, 0.3) == expected
    assert preferred(proximity, 0.3 + PAUSE_S) == {NEAR}


@pytest.mark.parametrize("isolation", ["sequential", "snapshot", "basic"])
def test_reads_go_to_the_near_replica(monkeypatch, isolation):
    answering = []

    def on_pong(self, process, round_trip_s, original=Proximity.on_pong):
        for _ in range(SAMPLES):
            original(self, process, 0.001 if process == max(self._connected) else 60.0)

    monkeypatch.setattr(Proximity, "on_pong", on_pong)
    monkeypatch.setattr(Proximity, "on_results", lambda self, process, now_s: answering.append(process))
    with crescando.open(storages=3, replication=3) as store:
        store.sql("CREATE TABLE t AS SELECT 1 AS id")
        for _ in range(40):
            assert store.table("t").select("id", isolation=isolation).rows() == [(1,)]
        assert set(answering[-20:]) == {max(store._dispatcher.backend.core.reachable)}
