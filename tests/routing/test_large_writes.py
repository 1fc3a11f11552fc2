"""Staged changes and forks of tables that a routing plug-in keeps on some nodes, at the real thresholds."""

import shutil

import pytest
from msgspec.structs import replace

import crescando
from crescando.client.transactions.drafts.catalog import serving_name, storage_for
from crescando.client.transactions.write_paths import LARGE_ROWS
from crescando.errors import CrescandoError
from crescando.routing import BaseConfig, Command, TableConfig, found_config
from crescando.routing.control import CreateTable, Join, Stage
from crescando.schema import FOLLOWED, ColumnDef, DataType, TableSchema
from crescando.spec import ClusterSpec, SuperTiming
from crescando.types import HIDDEN
from tests.cluster.nodes.clusters import until
from tests.routing.test_tables import CLIENT, S1, after

N = LARGE_ROWS + 2_000
ADD = "UPDATE t SET v = t.v + src.v FROM src WHERE src.id = t.id"


class Next(BaseConfig, frozen=True):
    """Creates tables on the nodes that the latest command has named, whatever their names."""

    nodes: tuple[str, ...] = ("s1",)

    def destset(self, access):
        return self.nodes if access.kind == "create" else access.nodes

    def apply(self, command):
        return replace(self, nodes=command.arguments)

    def suspects(self, command):
        return [command.name] if command.name != "on" else []


def opened(path=None):
    spec = ClusterSpec(storages=3, routing=Next, super_=SuperTiming(suspicion_s=120))
    return crescando.open(path, spec=spec, timeout_s=60)


def create(store, name, *nodes, value):
    store.cluster.command("on", *nodes)
    store.sql(f"DROP TABLE IF EXISTS {name}")
    store.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, v int)")
    store.sql(f"INSERT INTO {name} SELECT i, {value} FROM generate_series(1, {N}) AS s (i)")


def fill(store):
    """Leave the plug-in choosing s3, where a hidden table of `t` would be useless."""
    create(store, "t", "s1", "s2", value=0)
    create(store, "src", "s3", value=1)
    return store


def totals(store, name="t"):
    """Return the number of rows and their sum on each replica."""
    replicas = {x.node: store.cluster.read_replica(x, keys, name) for x, keys in store.cluster.replicas(name)}
    return {node: (len(rows), sum(v for _, v in rows.rows())) for node, rows in replicas.items()}


def assert_totals(store, expected, nodes=("s1", "s2"), name="t"):
    assert store.sql(f"SELECT count(*), sum(v) FROM {name}").rows() == [expected]
    assert totals(store, name) == dict.fromkeys(nodes, expected)


def hidden_holders(store):
    config = store.cluster.config()
    return {tuple(x.node for x in config.replicas(each.id)) for each in config.tables if each.is_hidden}


@pytest.fixture(scope="module")
def shared():
    with opened() as store:
        yield store


@pytest.fixture
def store(shared):
    return fill(shared)


STATEMENTS = {
    "update": (ADD, (N, N)),
    "merge": (
        "MERGE INTO t USING src ON src.id + 5 = t.id WHEN MATCHED THEN UPDATE SET v = 2 "
        "WHEN NOT MATCHED THEN INSERT VALUES (src.id + 5, 2)",
        (N + 5, 2 * N),
    ),
    "upsert": (
        "INSERT INTO t SELECT * FROM src ON CONFLICT (id) DO UPDATE SET v = excluded.v + 2",
        (N, 3 * N),
    ),
    "keys": ("UPDATE t SET id = -id, v = 4", (N, 4 * N)),
}


@pytest.mark.parametrize("name", STATEMENTS)
def test_a_statement_is_merged_on_the_holders(store, name):
    statement, expected = STATEMENTS[name]
    first_id = store.cluster.config().catalog.next_table
    assert store.sql(statement).affected == N
    assert store.cluster.config().catalog.next_table > first_id, "it has staged no rows"
    assert_totals(store, expected)


@pytest.mark.parametrize("locks", [False, True])
def test_forks_and_savepoints_stay_on_the_holders(store, locks):
    with store.begin(locks=locks) as tx:
        tx.sql(ADD)
        tx.sql("SAVEPOINT added")
        tx.sql("DELETE FROM t")
        assert hidden_holders(store) == {("s1", "s2")}
        tx.sql("ROLLBACK TO added")
        tx.sql("INSERT INTO t SELECT -id, v FROM src")
        assert tx.sql("SELECT sum(v) FROM t").rows() == [(2 * N,)]
        assert store.session("other").sql("SELECT sum(v) FROM t").rows() == [(0,)]
    assert_totals(store, (2 * N, 2 * N))


def test_hidden_tables_follow_tables_that_a_transaction_has_renamed_or_created(store):
    with store.begin() as tx:
        for old, new in ("t", "was_t"), ("src", "t"), ("was_t", "src"):
            tx.sql(f"ALTER TABLE {old} RENAME TO {new}")
        tx.sql("UPDATE t SET v = t.v + src.v + 1 FROM src WHERE src.id = t.id")
        tx.sql("ALTER TABLE src ALTER v TYPE bigint USING v + 5")
        tx.sql("CREATE TABLE made AS SELECT * FROM t")
        store.cluster.command("on", "s2")
        tx.sql("SAVEPOINT filled")
        tx.sql("UPDATE made SET v = made.v + src.v FROM src WHERE src.id = made.id")
    assert_totals(store, (N, 2 * N), ["s3"])
    assert_totals(store, (N, 5 * N), name="src")
    assert_totals(store, (N, 7 * N), ["s3"], "made")


def test_a_fork_outlasts_changes_of_nodes_and_its_commit_a_crash(tmp_path):
    live = tmp_path / "live"
    with opened(live) as store:
        with fill(store).begin(locks=True) as tx:
            tx.sql(ADD)
            store.cluster.start_storage("s4")
            tx.sql("SAVEPOINT added")
            tx.sql(ADD)
            assert hidden_holders(store) == {("s1", "s2")}
            store.cluster.checkpoint()
            store.cluster.command("s1", "s3")
            tx.sql(ADD)
            shutil.copytree(live, tmp_path / "open")
        store.sql(ADD)
        assert_totals(store, (N, 4 * N), ["s2"])
        shutil.copytree(live, tmp_path / "committed")
    for name, total in ("open", 0), ("committed", 4 * N):
        with opened(tmp_path / name) as store:
            assert_totals(store, (N, total))


def test_large_writes_continue_without_the_last_replica_of_another_table():
    with opened() as store:
        fill(store).cluster.kill("s3")
        until(store._dispatcher.backend.config.has_lost_table, "the loss of s3")
        store.run_transaction(lambda tx: tx.sql("UPDATE t SET v = v + 1"))
        store.sql("UPDATE t SET id = -id")
        assert store.sql("SELECT max(id), sum(v) FROM t").rows() == [(-1, N)]


def test_a_refusal_names_the_table_of_a_fork(store):
    def write_both(tx):
        tx.sql(ADD)
        tx.sql("DELETE FROM src WHERE id = 1")

    with pytest.raises(CrescandoError, match="store 'src' and 't' on the same nodes"):
        store.run_transaction(write_both)


def test_storage_refuses_hidden_tables_that_a_config_has_misplaced(store, monkeypatch):
    monkeypatch.setattr(TableConfig, "_original", lambda *_: None)
    with pytest.raises(CrescandoError, match="'t' and its hidden tables on the same nodes"):
        store.sql(ADD)
    with pytest.raises(CrescandoError, match="'t' and its hidden tables on the same nodes"):
        store.run_transaction(lambda tx: tx.sql(ADD))
    assert_totals(store, (N, 0))


@pytest.mark.parametrize("is_followed", [False, True])
def test_routers_place_by_the_served_table(is_followed):
    table = TableSchema("t", (ColumnDef("k", DataType.INT64, False),), "k")
    config = after(found_config(Next), CLIENT, Join(CLIENT))
    config = after(after(config, CLIENT, CreateTable(table)), CLIENT, Command("on", ("s3",)))
    (table,) = config.tables
    name = serving_name("x", table)
    if is_followed:
        followed = replace(table, options=((FOLLOWED, "source"),))
        config, name = config._with(catalog=replace(config.catalog, tables=(followed,))), f"{HIDDEN}x$t"
    config = after(config, CLIENT, Stage(0, 1, tables=(storage_for(table, name),)))
    assert config.replicas(config.catalog.table(name).id) == (S1,)
