"""Cached calls, single rows and small results equal what the general paths produce."""

import datetime as dt
import random
import weakref
from decimal import Decimal

import numpy as np
import pytest

import crescando
from crescando import ColumnDef, DataType, RangePartition, TableSchema, col
from crescando.client import prepared
from crescando.client.execution import clauses, dispatcher
from crescando.cluster.session.store import Session
from crescando.compute.statement.partition import position_function, positions_of
from crescando.compute.statement.ranges import key_ranges
from crescando.compute.statement.shape import Kind, Row
from crescando.errors import LostError, StatementError
from crescando.expressions.values.columns import column_from_list
from crescando.roles.protocol.requests import SchemaChanged
from crescando.schema import HashPartition
from tests.client.backend import EngineBackend
from tests.client.tables import FLIGHTS
from tests.scale import quick_cover

NOON = dt.datetime(2013, 7, 1, 12, tzinfo=dt.UTC)
EAST = dt.timezone(dt.timedelta(hours=2))
VALUES = [
    *(None, True, False, 0, 1, -128, 128, 2**31, 2**53 + 1, -(2**63), 2**63, np.int64(3)),
    *(0.0, -0.0, 0.1, 2.0, 1e300, float("inf"), float("nan"), Decimal("1.25"), Decimal("1.255")),
    *("", "a", "ä" * 9, "\ud800", "2013-07-01", b"", b"\0\xff", [1, 2], ("a", None), []),
    *(NOON, NOON.astimezone(EAST), NOON.replace(tzinfo=None), NOON.date(), dt.datetime(1, 1, 1, tzinfo=EAST)),
]
every_type = pytest.mark.parametrize("kind", [*DataType, DataType.decimal(9, 2)], ids=lambda kind: kind.value)


class Recorder(EngineBackend):
    """Records the last request instead of executing it."""

    def submit_batch(self, requests, pendings, *, may_defer=False):
        (self.last,) = requests


def table_of(kind, key):
    columns = ColumnDef("id", DataType.INT64, False), ColumnDef("x", kind, key != "x")
    return Session(Recorder(1), atomic_statements=False).create_table(TableSchema("t", columns, key))


def sent(table, call, value):
    try:
        call(table, value)
    except StatementError as error:
        return type(error), str(error)
    request = table._dispatcher.backend.last
    if request.shape.columns:
        return request.shape, request.ranges, repr([each.to_list() for each in request.parameters])
    assert request.ranges == key_ranges(table.schema, request.shape.where, request.parameters)
    return request.shape, repr(request.parameters)


@quick_cover
@every_type
@pytest.mark.parametrize("key", ["id", "x"])
def test_a_cached_call_sends_what_a_first_call_would(kind, key):
    warm, cold = table_of(kind, key), table_of(kind, key)
    calls = [
        lambda table, value: table.select_nowait(["id"], "x = ?", (value,), limit=3),
        lambda table, value: table.count_nowait("x IN :list", {"list": [value]}),
        lambda table, value: table.update(col("id") == 7, {"x": value}),
        lambda table, value: table.insert([(1, value)]),
        lambda table, value: table.upsert({"x": value, "id": 1}, nan_is_null=True),
    ]
    if key == "x":
        del calls[2]  # An update of a key is a transaction, and not one request.
    for call in calls:
        expected = []
        for value in VALUES:
            cold._dispatcher.statements.clear()
            expected.append((value, sent(cold, call, value)))
        for value, request in random.Random(1).sample(expected * 2, 2 * len(expected)):
            assert sent(warm, call, value) == request, value


@pytest.fixture
def backend():
    return EngineBackend()


@pytest.fixture
def flights(backend):
    table = Session(backend, atomic_statements=False).create_table(FLIGHTS)
    table.insert([{"id": n, "delay": n} for n in range(4)]).result()
    return table


def test_a_repeated_call_is_not_planned_again(flights, monkeypatch):
    for n in range(3):
        flights.update("id = :id AND delay < 9", {"delay": col("delay") + n}, {"id": n}).result()
        assert flights.select(["delay"], col("id") == n, order_by="id desc").rows() == [(2 * n,)]
        assert flights.aggregate("id = ?", [n], total=crescando.agg.sum("delay")).rows() == [(2 * n,)]
        monkeypatch.setattr(prepared, "_origin", None)


def test_equal_values_of_other_types_are_other_statements(flights):
    flights.select(order_by=[1], limit=1)
    for options in ({"limit": True}, {"limit": 1.0}, {"order_by": [True]}, {"offset": False}):
        with pytest.raises(StatementError):
            flights.select(**{"order_by": [1], "limit": 1, **options})
    for n in (1, 2, 1.0):
        assert flights.select([col("id") + n], "id = 0").dicts() == [{f"col('id') + {n}": n}]


def test_the_cache_is_bounded(flights, monkeypatch):
    monkeypatch.setattr(dispatcher, "STATEMENTS_MAX", 4)
    assert [flights.count(f"id < {n}") for n in range(9)] == [0, 1, 2, 3, 4, 4, 4, 4, 4]
    assert len(flights._dispatcher.statements) == 4


def test_a_resent_call_keeps_its_own_values(flights, backend):
    flights.insert({"id": 4}).result()
    backend.hold()
    change, handles = {}, []
    for n in range(2):
        change["delay"] = 10 + n
        handles += flights.update(col("id") == n, change), flights.insert({"id": 5 + n})
    assert type(handles[-1]._operations[0].inputs) is Row
    backend.fail_next.extend([SchemaChanged("changed"), None] * 4)
    backend.release()
    assert [handle.result().affected for handle in handles] == [1] * 4
    assert flights.select("delay", order_by="id").column("delay") == [10, 11, 2, 3, None, None, None]


@pytest.mark.parametrize("is_atomic", [True, False])
def test_a_completed_write_releases_its_rows(monkeypatch, is_atomic):
    with crescando.open(atomic_statements=is_atomic) as store:
        table = store.create_table("t", like={"id": [1]}, primary_key="id")
        backend, arrays = table._dispatcher.backend, []
        submit = backend.submit_batch

        def record(requests, pendings, **options):
            inserts = [each for each in (requests[0], *requests[0].steps) if each.shape.kind is Kind.INSERT]
            arrays.extend(weakref.ref(each.parameters[0].values) for each in inserts if each.parameters)
            submit(requests, pendings, **options)

        monkeypatch.setattr(backend, "submit_batch", record)
        handle = table.insert({"id": np.arange(100)})
        with store.write_batch() as transaction:
            step = transaction.table("t").insert({"id": np.arange(100, 300)})
        assert (handle.result().affected, step.result().affected) == (100, 200)
        monkeypatch.undo()
        assert table.count() == 300
        assert [each() for each in arrays] == [None, None]


@pytest.mark.parametrize("error", [LostError("lost"), SchemaChanged("changed")])
def test_a_failed_or_resent_write_releases_its_rows(flights, backend, error):
    backend.hold()
    handle = flights.insert({"id": np.arange(10, 20)})
    array = weakref.ref(handle._operations[0].inputs[0].values)
    backend.fail_next.append(error)
    backend.release()
    assert handle.done()
    assert array() is None


def test_the_position_of_one_key_equals_that_in_a_column():
    rng = random.Random(2)
    integers = [-(2**63), 2**63 - 1, *(rng.randrange(-(2**bits), 2**bits) for bits in [*range(63)] * 5)]
    strings = ["".join(rng.choices("az\0ä€", k=n)) for n in range(40)]
    for kind, values, partition in [
        (DataType.INT64, integers, HashPartition(salt=rng.getrandbits(60))),
        (DataType.INT64, integers, RangePartition(-(2**40), 2**61)),
        (DataType.FLOAT64, [n / 7 for n in integers], RangePartition(-1e9, 3e15)),
        (DataType.STRING, strings, HashPartition(salt=7)),
        (DataType.STRING, strings, RangePartition("a", "ä")),
    ]:
        schema = TableSchema("t", (ColumnDef("k", kind, False),), "k", partition=partition)
        assert list(map(position_function(schema), values)) == positions_of(schema, values).tolist()


@pytest.mark.parametrize("seed", range(20))
def test_few_rows_sort_as_many_do(seed, monkeypatch):
    rng = random.Random(seed)
    choices = {
        DataType.FLOAT64: [None, 0.0, -0.0, -1.5, float("inf"), float("nan")],
        DataType.STRING: [None, "", "a", "a\0", "\uffff", "\U00010000"],
        DataType.BOOL: [None, True, False],
    }
    keys = [
        (column_from_list(rng.choices(choices[kind], k=seed), ColumnDef("x", kind)), rng.random() < 0.5)
        for kind in rng.choices(list(choices), k=3)
    ]
    numbers = [column_from_list(range(seed), ColumnDef("n", DataType.INT64))]
    monkeypatch.setattr(clauses.kernels, "compiled", lambda module: None)
    few = clauses.sort_and_slice(numbers, keys, 12, seed % 2)[0].to_list()
    monkeypatch.setattr(clauses, "FEW_ROWS", -1)
    assert few == clauses.sort_and_slice(numbers, keys, 12, seed % 2)[0].to_list()


def test_explain_prints_every_plan(flights):
    plans = flights.explain("delay = ?", (1,))
    assert str(plans) == repr(plans) == f"{plans[0]}\n{plans[1]}"
    assert "delay = ?" in str(plans)
