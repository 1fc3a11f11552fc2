"""Tables with a custom partitioner, correct or faulty."""

from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import count
from types import SimpleNamespace

import numpy as np
import pytest

import crescando
from crescando import HashPartition, RangePartition, col, plugin
from crescando.errors import PluginError, StatementError
from crescando.schema import select_partition
from crescando.testing.acceptance import check_flights, launched
from tests.client.partitioners import Stripes, disable_checks, installed
from tests.scale import full_only

SMALL = {"routers": 1, "storages": 3, "supers": 1, "replication": 2, "timeout_s": 120}
NUMBERS = count()


@pytest.fixture(scope="module", params=["scan", "kv"])
def store(request):
    with crescando.open(engine=request.param, **SMALL) as opened:
        yield opened


def rows(keys, value=0):
    return {"id": list(keys), "value": [value] * len(keys)}


def filled(store, partition, keys=range(100)):
    table = store.create_table(f"t{next(NUMBERS)}", like=rows(keys), primary_key="id", partition=partition)
    assert table.insert(rows(keys)).result().affected == len(keys)
    return table


def load(store, table, data, **options):
    with store.begin_load(table.name, job=f"job{next(NUMBERS)}", **options) as begun:
        with store.stage(begun.ticket, 0, 0) as part:
            part.write(data)
            receipt = part.finish()
        return begun.commit([receipt])


def by_range(store, table):
    """Return the rows of each key range, on which its replicas must agree."""
    found = {}
    for process, arc in store.cluster.replicas(table.name):
        held = sorted(store.cluster.read_replica(process, arc, table.name).rows())
        assert found.setdefault(arc, held) == held
    return found


def test_builtins_are_selected_by_name():
    assert select_partition("hash") == HashPartition()
    assert select_partition(plugin("range", low=0, high=9.5)) == RangePartition(0, 9.5)


@pytest.mark.parametrize(
    ("choice", "message"),
    [
        ("hsah", "'hsah' is not installed.*hash, range"),
        ("range", "'range'.*low"),
        (plugin("hash", salt="x"), "'hash'.*int"),
        (plugin(Stripes, depth=1), "Stripes.*depth"),
        (dict, "dict.*no method positions"),
        (Stripes(), "pass the class"),
    ],
)
def test_invalid_choice(choice, message):
    with pytest.raises(PluginError, match=message):
        select_partition(choice)


def test_rows_are_stored_at_their_positions(store, monkeypatch):
    monkeypatch.setattr("crescando.client.execution.inserts.ROWS_MAX", 30)
    table = filled(store, plugin(Stripes, width=5))
    assert load(store, table, rows(range(100, 150))).inserted == 50
    assert load(store, table, rows([*range(140, 200), 199]), write="upsert").inserted == 50
    with store.write_batch() as transaction:
        transaction.table(table.name).upsert(rows([7, 200]))
    transaction.handle.result()

    for (low, high), held in by_range(store, table).items():
        assert held == [(key, 0) for key in range(201) if low <= (key // 5 % 8) << 61 <= high]
    assert table.count("id IN (3, 44, 999) OR id BETWEEN 38 AND 41") == 6


@pytest.mark.parametrize(
    ("keys", "dtype"),
    [
        ([False, True], "bool"),
        ([-(2**63), 5, 2**63 - 1], "int64"),
        ([-1.5, 0.0, 2.25], "float64"),
        (["", "a\0", "\u00e9"], "object"),
        ([b"", b"a\0", b"\xff"], "object"),
        ([Decimal("-1.25"), Decimal("0.10"), Decimal("7.00")], "object"),
        ([date.min, date(2013, 1, 1), date.max], "datetime64[D]"),
        ([datetime(year, 1, 1, 0, 0, 0, 1, UTC) for year in (1, 2013, 9999)], "datetime64[us]"),
    ],
)
def test_keys_arrive_as_ordinary_values(store, keys, dtype):
    plain = [key.replace(tzinfo=None) if isinstance(key, datetime) else key for key in keys]

    class Listed:
        def positions(self, column):
            assert column.dtype == dtype
            return [plain.index(key) * (2**63 - 1) for key in column.tolist()]

        def ranges(self, low, high):
            inside = [(low is None or low <= key) and (high is None or key <= high) for key in plain]
            return [(at * (2**63 - 1),) * 2 for at, is_inside in enumerate(inside) if is_inside]

    table, key = filled(store, Listed, keys), col("id")
    for at, value in enumerate(keys):
        found = [table.count(x) for x in (key == value, key < value, key <= value, key > value, key >= value)]
        assert found == [1, at, at + 1, len(keys) - at - 1, len(keys) - at]


def test_ranges_receives_both_bounds_in_the_keys_type(store):
    asked = []

    class Recording(Stripes):
        def ranges(self, low, high):
            asked.append((low, high))
            return super().ranges(low, high)

    table = filled(store, Recording)
    assert table.count("id > 8.5 AND value = 0 AND 30 > id AND id >= 2") == 21
    assert table.count("value = 0 AND id BETWEEN 75 AND 85") == 11
    assert table.count("id >= 90 AND id < 1e30") == 10
    assert table.count("id > 5 AND id < 6") == 0
    assert asked == [(9, 29), (75, 85), (90, None)]


@pytest.mark.parametrize(
    ("positions", "message"),
    [
        (lambda column: {}[column[0]], "KeyError"),
        (lambda column: None, "NoneType"),
        (lambda column: column[1:], "shape"),
        (lambda column: column / 2, "not an integer"),
        (np.negative, "not an integer"),
        (lambda column: [2**64] * len(column), "not an integer"),
        (lambda column: column + next(NUMBERS), "not deterministic"),
    ],
)
def test_failure_is_reported_and_nothing_is_written(store, positions, message):
    faulty = SimpleNamespace(positions=Stripes().positions)
    table = filled(store, lambda: faulty)
    faulty.positions = positions
    named = f"partitioner plug-in .*lambda.*{message}"

    with pytest.raises(PluginError, match=named):
        table.insert(rows([500, 501]))
    if message == "KeyError":  # A read takes an exception for a rejection, and visits the whole ring.
        assert table.count("id = 5") == 1
    else:
        with pytest.raises(PluginError, match=named):
            table.count("id = 5")
    with store.begin_load(table.name, job="faulty") as begun, store.stage(begun.ticket, 0, 0) as part:
        part.write(rows([500, 501]))
        with pytest.raises(PluginError, match=named):
            part.finish()
        with pytest.raises(StatementError, match="cannot be finished"):
            part.finish()
        begun.abort()
    assert table.count("id >= 0") == 100


def test_undetected_faults_lose_no_rows_and_replicas_agree(store, monkeypatch):
    disable_checks(monkeypatch)
    faulty = SimpleNamespace(positions=Stripes().positions, ranges=lambda low, high: [(0, 0)])
    table = filled(store, lambda: faulty)
    faulty.positions = lambda column: Stripes().positions(column + 30)
    table.upsert(rows(range(100), 1)).result()
    faulty.positions = lambda column: Stripes().positions(column + 50)
    load(store, table, rows(range(100), 2), write="upsert")
    table.delete("id = 5").result()
    table.delete("id >= 50").result()

    stored = sorted(row for held in by_range(store, table).values() for row in held)
    assert stored == [(key, value) for key in range(50) if key != 5 for value in range(3)]


@pytest.mark.parametrize(
    ("name", "factory", "message"),
    [
        ("other", "Stripes", "is not installed"),
        ("stripes", "Newer", "has version 2 here"),
        ("stripes", "Edited", "computes other positions"),
    ],
)
def test_client_without_the_same_plugin_can_still_scan(store, tmp_path, name, factory, message):
    with installed(tmp_path / "first", "stripes"):
        table = filled(store, "stripes")
    with installed(tmp_path / "second", name, factory):
        with pytest.raises(PluginError, match=f"'stripes' {message}"):
            table.insert(rows([500]))
        assert table.count() == 100


def test_recovery_moves_and_backup_need_no_plugin(tmp_path):
    with installed(tmp_path / "site", "stripes"), crescando.open(tmp_path / "data", **SMALL) as store:
        schema = filled(store, plugin("stripes", width=3)).schema
    with crescando.open(tmp_path / "data", **SMALL) as store:
        table = store.table(schema.name)
        assert table.schema == schema
        store.cluster.contract("s2").result()
        crescando.backup(store, tmp_path / "backup")
        with installed(tmp_path / "site", "stripes"):
            assert table.count(f"id IN {tuple(range(100))}") == 100
            assert table.count("id BETWEEN 4 AND 7") == 4
            store.drop_table(schema.name)
            crescando.restore(store, tmp_path / "backup")
            assert store.table(schema.name).count("id BETWEEN 4 AND 7") == 4


@full_only
def test_nodes_in_other_processes_need_no_plugin(tmp_path, monkeypatch):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    settings = (
        "[cluster]\nreplication = 1\n[routers]\ncount = 1\n[storages]\ncount = 2\n[supers]\ncount = 1\n"
    )
    with launched(tmp_path, settings) as store:
        table = check_flights(store, rows=500, partition=Stripes)
        assert table.schema.partition.plugin.factory is Stripes
