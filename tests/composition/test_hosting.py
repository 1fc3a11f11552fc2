"""Which thread executes a cycle."""

import threading

import pytest

import crescando
from crescando.composition import sole_replica
from crescando.engine.kv import KvEngine
from crescando.engine.scan import ScanEngine
from crescando.roles.storage import core
from crescando.roles.storage.scheduler import backpressure
from crescando.spec import ClusterSpec


class Subclass(ScanEngine):
    """A plug-in that inherits `is_brief`, but may block."""


def plugin(workers):
    return Subclass()


@pytest.fixture
def inline(monkeypatch):
    """Whether each batch ran in the event loop, independently of the machine's speed."""
    seen = []
    monkeypatch.setattr(core, "LIGHT_S", 1e9)
    monkeypatch.setattr(backpressure.MemoryGauge, "is_limited", False)
    for engine in (ScanEngine, KvEngine):

        def execute(self, *arguments, execute=engine.execute):
            seen.append(not threading.current_thread().name.startswith("crescando-scan"))
            return execute(self, *arguments)

        monkeypatch.setattr(engine, "execute", execute)
    return seen


def threads(store, inline):
    """Return whether any of several key reads, and any of several key updates, ran in the event loop."""
    table = store.create_table("t", like={"k": [1], "v": [1]}, primary_key="k")
    table.insert({"k": range(20_000), "v": [0] * 20_000}).result()
    assert not any(inline), "a large insert is not brief"
    for _ in range(10):
        assert table.update("k = 1", "v = v + 1").result().affected == 1
    updates = any(inline)
    inline.clear()
    for _ in range(10):
        assert table.select(["v"], "k = 1").rows() == [(10,)]
    return any(inline), updates


@pytest.mark.parametrize(("engine", "expected"), [("scan", True), ("kv", False), (plugin, False)])
def test_only_the_scan_engine_runs_in_the_event_loop(inline, engine, expected):
    with crescando.open(spec=ClusterSpec(storages=2, replication=2, engine=engine)) as store:
        assert threads(store, inline) == (expected, expected)


@pytest.mark.parametrize(("n", "limit_s", "expected"), [(2, 1e9, False), (1, 1e9, True), (1, 0.0, False)])
def test_only_the_sole_replica_logs_in_the_event_loop_and_only_while_that_is_quick(
    inline, tmp_path, monkeypatch, n, limit_s, expected
):
    monkeypatch.setattr(sole_replica, "INLINE_S", limit_s)
    with crescando.open(tmp_path / "data", storages=n, replication=n) as store:
        assert threads(store, inline)[1] == expected


def test_the_engine_can_refuse_the_event_loop(inline, monkeypatch):
    monkeypatch.setattr(ScanEngine, "is_brief", lambda *_: False)
    with crescando.open(storages=2, replication=2) as store:
        assert threads(store, inline) == (False, False)
