"""Columns are added, dropped and renamed while sessions, loads, pins, moves and disks use the table."""

import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

import crescando
from crescando.certificates import Authority
from crescando.errors import (
    LoadGoneError,
    RefusedError,
    SpecError,
    StatementError,
    UnknownColumnError,
    UnknownTableError,
)
from crescando.schema import ColumnDef, DataType, TableSchema
from tests.cluster.nodes.test_reconnect import await_disconnection
from tests.cluster.stores import standstill
from tests.composition.durability.sample import Thirds, stage, write_crashed
from tests.composition.durability.torture import Site
from tests.scale import full_only

ROWS = {"k": [1, 2], "a": [10, 20], "b": [100, 200]}
NUMBERS = itertools.count()


@pytest.fixture(
    scope="module", params=[{"replication": 2}, {"engine": "kv", "routing": "broadcast"}], ids=["scan", "kv"]
)
def store(request):
    with crescando.open(storages=3, timeout_s=60, **request.param) as opened:
        yield opened


def create(store, name=None, **options):
    table = store.create_table(name or f"t{next(NUMBERS)}", like=ROWS, primary_key="k", **options)
    table.insert(ROWS).result()
    return table


@pytest.fixture
def table(store):
    return create(store)


@pytest.fixture
def other(store, table):
    with store.session(table.name) as session:
        yield session


@pytest.fixture
def stale(other, table):
    return other.table(table.name)


def swap(table, one, two):
    for old, new in ((one, "spare"), (two, one), ("spare", two)):
        table.rename_column(old, new)


def rows(table):
    return sorted(table.select().rows())


@pytest.mark.parametrize("partition", [None, Thirds])
def test_a_renamed_key_still_places_and_identifies_rows(store, partition):
    table = create(store, partition=partition)
    swap(table, "k", "a")
    assert (table.schema.primary_key, table.schema.partition_key) == (("a",), "a")
    table.upsert({"a": [2, 3], "k": [0, 0]}).result()
    assert table.update("a = 1", "k = 5").result().affected == 1
    assert rows(table) == [(1, 5, 100), (2, 0, 200), (3, 0, None)]


@pytest.mark.parametrize("isolation", ["sequential", "snapshot", "basic"])
def test_a_stale_star_returns_the_current_columns(table, stale, isolation):
    star = stale.prepare_select(where="k = 1", isolation=isolation)
    table.add_column("c", "string")
    assert star().result().dicts() == [{"k": 1, "a": 10, "b": 100, "c": None}]
    table.rename_column("a", "x")
    assert star().result().dicts() == [{"k": 1, "x": 10, "b": 100, "c": None}]
    table.drop_column("b")
    assert star().result().dicts() == [{"k": 1, "x": 10, "c": None}]


def test_stale_statements_follow_swapped_names(table, other, stale):
    update = stale.prepare_update("k = ?", "a = 0")
    swap(table, "a", "b")
    update((1,)).result()
    swap(table, "a", "b")
    with other.write_batch() as block:
        block.table(table.name).insert({"k": 3, "a": 30, "b": 300})
        block.table(table.name).delete("k = 2")
    block.handle.result()
    swap(table, "a", "b")
    stale.insert(iter([(4, 40, 400)])).result()
    assert stale.select("a", "k = 3").rows() == [(300,)]
    assert rows(table) == [(1, 10, 0), (3, 30, 300), (4, 40, 400)]


def test_a_reused_name_is_a_new_column(table, stale):
    table.drop_column("a")
    table.add_column("a", DataType.INT64)
    stale.insert([(3, 300, 30)]).result()
    assert rows(table) == [(1, 100, None), (2, 200, None), (3, 300, 30)]


def test_old_names_fail_and_new_names_work(table, stale):
    table.rename_column("a", "x")
    with pytest.raises(UnknownColumnError):
        stale.delete("a = 10").result()
    table.add_column("c", "int8")
    stale.update("k = 1", "c = 1").result()
    table.add_column("d", "int8")
    stale.upsert({"k": 2, "d": 2}).result()
    table.add_column("e", "int8")
    with pytest.raises(UnknownColumnError):
        stale.insert(iter([{"k": 3, "e": 3}]))
    table.drop_column("e")
    with pytest.raises(StatementError, match="nothing was written"):
        stale.insert({"k": 3}, returning="*").result()
    assert rows(table) == [(1, 10, 100, 1, None), (2, 20, 200, None, 2)]


def test_unaffected_writes_keep_their_order_during_changes(table, stale):
    def migrate():
        for _ in range(4):
            table.add_column("c", "string")
            table.rename_column("c", "d")
            table.drop_column("d")

    step, handles = stale.prepare_update("k = 1 AND a = ?", "a = a + 1"), []
    with ThreadPoolExecutor(1) as pool:
        migration = pool.submit(migrate)
        while not handles or not migration.done():
            handles += step.many([(10 + len(handles) + n,) for n in range(5)])
            assert stale.select(where="k = 1").column("a") == [10 + len(handles)]
        migration.result()
    assert {each.result().affected for each in handles} == {1}


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda table: table.add_column_nowait("c", "int8"), RefusedError),
        (lambda table: table.drop_column_nowait("a"), UnknownColumnError),
        (lambda table: table.rename_column_nowait("a", "c"), UnknownColumnError),
    ],
)
def test_one_of_two_concurrent_changes_fails(store, table, stale, change, error):
    with standstill(store):
        handles = change(table), change(stale)
    winners = []
    for handle in handles:
        with contextlib.suppress(error):
            winners.append(handle.result())
    assert (len(winners), table.schema.version, stale.schema.version) == (1, 2, 2)


def test_invalid_changes_have_no_effect(store, table):
    for name, kind in (("", "int8"), (7, "int8"), ("\ud800", "int8"), ("c", "integr"), ("c", None)):
        with pytest.raises(SpecError):
            table.add_column(name, kind)
    with pytest.raises(RefusedError, match="part of a key"):
        table.drop_column("k")
    with pytest.raises(RefusedError, match="already exists"):
        table.rename_column("a", "b")
    assert table.schema.version == 1
    store.drop_table(table.name)
    with pytest.raises(UnknownTableError):
        table.drop_column("a")


def test_loads_and_pins_keep_their_columns(store, table, other):
    kept = store.begin_load(table.name, job="kept", columns=["k", "a"])
    lost = store.begin_load(table.name, job="lost")
    first, doomed = stage(store, kept, 0, {"k": [3], "a": [30]}), stage(store, lost, 0, [(9, 9, 9)])
    with store.pin(table.name) as pinned:
        swap(table, "k", "a")
        table.drop_column("b")
        table.add_column("b", "string")
        kept.commit([first, stage(other, kept, 1, {"k": [4], "a": [40]})])
        with pytest.raises(LoadGoneError):
            lost.commit([doomed])
        pages = [
            x
            for part in pinned.parts(table.name)
            for x in other.read_pinned(pinned.ticket, part, where="k = 1")
        ]
        assert [row for page in pages for row in page.dicts()] == [{"k": 1, "a": 10, "b": 100}]
    assert rows(table) == [(k, 10 * k, None) for k in range(1, 5)]


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_changes_survive_a_crash_a_move_and_a_backup(tmp_path, engine):
    def history(store):
        table = create(store, "t", partition=Thirds)
        heap = store.create_table(TableSchema("heap", (ColumnDef("x", DataType.INT64),), ""))
        heap.insert({"x": [None, 1]}).result()
        stale, load = store.session("stale").table("t"), store.begin_load("t", job="j", columns=["k", "a"])
        receipt = stage(store, load, 0, {"k": [3], "a": [30]})
        table.rename_column("k", "id")
        store.cluster.checkpoint()
        swap(table, "a", "b")
        stale.update(None, "b = b + 1").result()
        table.drop_column("a")
        table.add_column("a", "string")
        stale.update(None, "b = b + 1").result()
        load.commit([receipt])
        with pytest.raises(RefusedError, match="only column"):
            heap.drop_column("x")
        heap.add_column("y", "int64")
        heap.update(None, "y = coalesce(x, 7)").result()
        heap.drop_column("x")

    def check(store, key):
        assert store.table("t").schema.column_names == (key, "b", "a")
        assert rows(store.table("t")) == [(1, 12, None), (2, 22, None), (3, 30, None)]
        assert store.table("t").count(f"{key} = 2") == 1
        assert rows(store.table("heap")) == [(1,), (7,)]

    shape = {"engine": engine, "storages": 2, "timeout_s": 60}
    write_crashed(tmp_path / "db", history, **shape)
    with crescando.open(tmp_path / "db", **shape) as store:
        check(store, "id")
        move = store.cluster.rebalance("storage/s1", at=2**62)
        store.table("t").rename_column("id", "moved")
        move.result(60)
    with crescando.open(tmp_path / "db", **shape) as store:
        check(store, "moved")
        crescando.backup(store, tmp_path / "backup")
    with crescando.open(timeout_s=60) as store:
        crescando.restore(store, tmp_path / "backup")
        check(store, "moved")


@full_only
def test_an_ordinary_client_alters_over_tls_and_after_a_restart(tmp_path):
    site = Site(tmp_path, replication=1, routers=1, storages=1, supers=1)
    Authority(tmp_path / "certs").ensure("client/app")
    with contextlib.ExitStack() as stack:
        with site.up():
            url = f"crescando://{site.file.entries[0].address}"
            store = stack.enter_context(
                crescando.connect(url, tls=tmp_path / "certs", client="app", connect_s=60, timeout_s=60)
            )
            table = create(store)
            select = store.session("stale").table(table.name).prepare_select("a", "k = 1")
            swap(table, "a", "b")
        for session in (table, select):
            await_disconnection(session)
        held = select()
        with site.up():
            assert held.result().rows() == [(100,)]
            load = store.begin_load(table.name, job="j")
            table.add_column("c", "bool")
            load.commit([stage(store, load, 0, [(3, 30, 300)])])
            table.drop_column("a")
            assert rows(table) == [(k, 10 * k, None) for k in (1, 2, 3)]
            stack.close()
