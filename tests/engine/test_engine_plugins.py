"""Engine plug-ins in a real store: missing capabilities, failures and row stores."""

import gc
import time

import pytest

import crescando
from crescando.engine import KvEngine
from crescando.engine.parallel import SERIAL
from crescando.engine.plugin import create_engine
from crescando.errors import CrescandoError, PluginError, RefusedError
from crescando.registry import select
from crescando.spec import ClusterSpec, SuperTiming
from crescando.testing.conformance.engine_workload import EngineWorkload, select_all
from crescando.types import FULL_RING
from tests.engine.plugged import DictStore, Minimal, Stored

ROWS = [{"k": k, "v": k % 3} for k in range(50)]


def opened(engine, path=None, **counts):
    spec = ClusterSpec(engine=engine, super_=SuperTiming(suspicion_s=60), **counts)
    return crescando.open(path, spec=spec, timeout_s=60)


def filled(store):
    table = store.create_table("t", like=ROWS, primary_key="k")
    table.insert(ROWS).result()
    return table


def load(store):
    with store.begin_load("t", job="more") as running:
        part = store.stage(running.ticket, 0, attempt=0)
        part.write([{"k": 100, "v": 0}])
        running.commit([part.finish()])


def test_missing_capabilities_are_named_and_stop_no_process():
    with opened(Minimal, storages=2) as store:
        table = filled(store)
        with pytest.raises(RefusedError, match="Minimal' lacks the pins capability"):
            store.pin("t")
        with pytest.raises(CrescandoError, match="Minimal' lacks the bulk load capability"):
            load(store)
        assert "Minimal' lacks explain" in str(table.explain("v = 1")[0])
        standby = store.cluster.start_storage(timeout_s=60)
        with pytest.raises(CrescandoError, match="Minimal' lacks the migration capability"):
            store.cluster.expand(standby).result(60)
        with pytest.raises(CrescandoError, match="Minimal' lacks the migration capability"):
            store.cluster.contract("storage/s2").result(60)
        assert table.update("k >= 0", "v = 9").result().affected == table.count("v = 9") == 50
        assert sum(name.startswith("storage/") for name in store.cluster.statistics()) == 3


def test_a_data_directory_needs_migration_only(tmp_path):
    with pytest.raises(PluginError, match="Minimal' lacks the migration capability, which a data directory"):
        opened(Minimal, tmp_path)

    class Migrating(Stored):
        pin = digest_loads = None

    with opened(Migrating, tmp_path) as store:
        filled(store)
        with pytest.raises(CrescandoError, match="bulk load"):
            load(store)
    with opened(Migrating, tmp_path) as store:
        assert store.table("t").count() == 50


def test_an_incomplete_engine_is_refused():
    class Partial(Stored):
        drop_table = None

    with pytest.raises(PluginError, match="Partial that lacks drop_table"):
        opened(Partial)


def test_an_engine_that_raises_is_named_and_closed_while_its_replica_serves(caplog):
    closed = []

    class Fragile(Stored):
        def open(self, node):
            self.node = node

        def close(self):
            closed.append(self.node)

        def execute(self, *arguments):
            if self.node == "s2":
                raise OSError("no medium")
            return super().execute(*arguments)

    with opened(Fragile, storages=2, replication=2) as store:
        assert filled(store).count() == 50
        assert "Fragile' failed in execute(): OSError: no medium" in caplog.text
    deadline_s = time.monotonic() + 60
    while "s1" not in closed:
        assert time.monotonic() < deadline_s
        gc.collect()


def loaded_engine():
    rows, workload = DictStore(), EngineWorkload(0)
    engine = create_engine(select("engine", lambda workers: KvEngine(rows)), SERIAL, "s1")
    engine.set_ranges([FULL_RING])
    for schema in workload.schemas.values():
        engine.create_table(schema)
    for _ in range(3):
        engine.execute(workload.batch((FULL_RING,)))
    return engine, rows.rows, workload


def test_a_row_store_holds_only_live_and_pinned_rows():
    engine, rows, _ = loaded_engine()
    n_rows = engine.statistics()["rows"]
    pin = engine.pin([1, 2])
    engine.drop_table(1)
    engine.set_ranges([])
    assert len(rows) == n_rows > 0
    pin.close()
    engine.reclaim()
    assert len(rows) == engine.statistics()["bytes"] == 0


@pytest.mark.parametrize("damage", ["lost", "altered"])
def test_a_damaged_row_is_never_returned(damage):
    engine, rows, workload = loaded_engine()
    row_id, _ = rows.popitem()
    if damage == "altered":
        rows[row_id] = rows[min(rows)]
    reads = [workload.operation(select_all(each), (), (FULL_RING,)) for each in workload.schemas.values()]
    with pytest.raises(PluginError, match=f"has {damage} a row"):
        engine.execute(reads)
