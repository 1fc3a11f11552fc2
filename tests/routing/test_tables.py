"""Configs built on `BaseConfig`, as values and in embedded stores."""

import itertools
import math
from urllib.request import ProxyHandler, build_opener

import pytest
from msgspec.structs import replace

import crescando
from crescando.cluster.nodes.monitor.readiness import member_readiness
from crescando.errors import PluginError, RemoteProtocolError
from crescando.routing import BaseConfig, Command, Message, Refusal, decode_config, found_config
from crescando.routing.batch import GROWS
from crescando.routing.broadcast import Broadcast
from crescando.routing.control import CreateTable, DropTable, Join, Suspect, Trust, encode_message
from crescando.routing.headroom import ReportHeadroom
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.spec import ClusterSpec, SuperTiming
from crescando.testing.acceptance import check_flights, check_schema
from crescando.testing.conformance import ConformanceError, check_config
from crescando.types import FULL_RING, MessageKind, ProcessId
from tests.cluster.test_failures import wait_for
from tests.scale import quick_cases

CLIENT, SUPER = ProcessId("client", "c"), ProcessId("super", "u1")
S1, S2, S3 = (ProcessId("storage", f"s{n}") for n in (1, 2, 3))
READ = Message(CLIENT, 9, MessageKind.READ, 0, (FULL_RING,), 0, b"x")
WRITE = replace(READ, kind=MessageKind.WRITE)
CALLS = itertools.count()
AMBIENT = {"node": "s1"}
DEFECTS = {
    "raises": ("ZeroDivisionError", "refusal"),
    "string": ("not the string", "refusal"),
    "varies": ("not deterministic", "determinism"),
    "stranger": ("one or more of", "unknown process"),
    "partial": ("must return all", "unknown process"),
}


class Digits(BaseConfig, frozen=True):
    """Stores table a12 on s1 and s2. A command selects a mode, for the tables that it names or for all."""

    mode: str = ""
    tables: tuple[str, ...] = ()

    def destset(self, access):
        match self.mode if access.table in self.tables or not self.tables else "", access.kind:
            case "raises", _:
                return 1 / 0
            case "string", _:
                return "s1"
            case "varies", _:
                return [access.nodes[next(CALLS) % len(access.nodes)]]
            case "stranger", _:
                return ["s9"]
            case "partial", "write":
                return access.nodes[:1]
            case "frozen", "write":
                raise Refusal("frozen \ud800")
            case "ambient", "create":
                return [AMBIENT["node"]]
            case "hashed", "create":
                return [min(access.nodes, key=lambda node: hash(node + access.table))]
        return [node for node in access.nodes if node[1] in access.table] or access.nodes

    def check_ddl(self, action, table):
        if self.mode == f"no {action}" and table in self.tables:
            raise Refusal(f"cannot {action} {table}")

    def apply(self, command):
        return replace(self, mode=7 if command.name == "mistyped" else command.name, tables=command.arguments)


def after(config, sender, body):
    message = Message(sender, 1, MessageKind.CONFIG, -1, (), 0, encode_message(body))
    config.destset(message)
    return config.apply(message)


def with_table(name, **options):
    config = after(found_config(crescando.plugin(Digits, **options)), CLIENT, Join(CLIENT))
    return after(
        config, CLIENT, CreateTable(TableSchema(name, (ColumnDef("k", DataType.INT64, False),), "k"))
    )


def opened(routing=Digits):
    spec = ClusterSpec(storages=3, routing=routing, super_=SuperTiming(suspicion_s=60, ping_s=0.05))
    return crescando.open(spec=spec, timeout_s=120)


def create(store, name, n=0):
    table = store.create_table(name, like={"id": [1]}, primary_key="id")
    if n:
        table.insert({"id": list(range(n))}).result()
    return table


def counts(table):
    return {table.count(isolation=level) for level in ("sequential", "snapshot", "basic") for _ in range(8)}


@pytest.fixture(scope="module")
def shared():
    with opened() as store:
        yield store


@pytest.fixture
def store(shared):
    yield shared
    shared.cluster.command("")
    for name in shared.tables():
        shared.drop_table(name)


@pytest.mark.parametrize("routing", ["rubberband", "broadcast", Broadcast, Digits])
def test_any_config_is_decoded(routing):
    config = found_config(routing)
    assert decode_config(config.encode()) == config
    with pytest.raises(RemoteProtocolError):
        decode_config(config.encode()[:-1])


@quick_cases("broadcast")
@pytest.mark.parametrize("routing", ["broadcast", Digits])
def test_conformance(routing):
    report = check_config(
        lambda: found_config(routing), tables=["a12"], seeds=5, limit_s=math.inf, elsewhere=routing is Digits
    )
    assert report.routed > 20
    assert report.suspected


@quick_cases("*refusal", "*determinism", "*unknown*")
@pytest.mark.parametrize(
    ("mode", "rule"), [*((x, y[1]) for x, y in DEFECTS.items()), ("hashed", "second process")]
)
def test_conformance_finds_defects(mode, rule):
    routing, nodes = crescando.plugin(Digits, mode=mode), [f"s{x}" for x in "ABCDEFGH"]
    with pytest.raises(ConformanceError) as caught:
        check_config(
            lambda: found_config(routing, nodes), tables=list("abcdefghijklmnop"), seeds=3, limit_s=math.inf
        )
    assert caught.value.rule == rule


def test_last_replica_stays_a_member():
    config = after(after(with_table("a12"), SUPER, Suspect(S1)), SUPER, Suspect(S2))
    assert (config.failed, config.pending) == ({S1}, {S2})
    for message in (READ, WRITE):
        with pytest.raises(Refusal, match="'a12' is unavailable"):
            config.destset(message)
    assert after(config, SUPER, Trust(S2)).destset(WRITE) == {S2: (FULL_RING,)}
    assert after(config, CLIENT, DropTable("a12")).failed == {S1, S2}


def test_only_a_full_holder_refuses_growing_writes():
    growing = replace(WRITE, replica_offset=GROWS)
    config = after(with_table("a12"), S3, ReportHeadroom(0))
    assert set(config.destset(growing)) == {S1, S2}
    with pytest.raises(Refusal, match="not enough memory"):
        after(config, S2, ReportHeadroom(0)).destset(growing)


def test_processes_that_disagree_about_holders_disable_the_table(monkeypatch):
    router = with_table("a", mode="ambient")
    assert after(router, S1, router.confirmation(0)) is router
    monkeypatch.setitem(AMBIENT, "node", "s2")
    router = after(router, S2, with_table("a", mode="ambient").confirmation(0))
    for message in (READ, WRITE):
        with pytest.raises(Refusal, match="Digits' is not deterministic"):
            router.destset(message)


def test_restoring_keeps_state_and_original_nodes():
    old = after(after(with_table("a13"), CLIENT, Command("frozen")), SUPER, Suspect(S1))
    stored = old.catalog, old.loads, old.saved_state()
    new = found_config(Digits).restored(*stored)
    assert (new.rules.mode, new.replicas(0)) == ("frozen", (S1, S3))
    with pytest.raises(PluginError, match="'a13' on s3"):
        found_config(Digits, ["s1", "s2"]).restored(*stored)


def test_a_table_is_renamed_only_if_its_nodes_suit_the_new_name(store):
    create(store, "a12", 3)
    with pytest.raises(crescando.errors.RefusedError, match="stays on its nodes"):
        store.sql("ALTER TABLE a12 RENAME TO a1")
    store.sql("ALTER TABLE a12 RENAME TO b12")
    assert counts(store.table("b12")) == {3}


def test_broadcast_serves_flights_from_full_replicas():
    with opened("broadcast") as store:
        check_schema(store)
        n = check_flights(store, 500).count()
        replicas = store.cluster.replicas("flights")
        wait_for(
            lambda: [len(store.cluster.read_replica(*x, "flights")) for x in replicas] == [n] * 3, "all rows"
        )


def test_transactions_need_the_same_writable_nodes(store):
    tables = [create(store, name) for name in ("a12", "b12", "c23")]

    def write(key, *names):
        with store.write_batch() as transaction:
            handles = [transaction.table(name).insert({"id": [key]}) for name in names]
        return [handle.result().affected for handle in handles]

    assert write(1, "a12", "b12") == [1, 1]
    with pytest.raises(PluginError, match="transactions over tables on different nodes"):
        write(2, "a12", "c23")
    store.cluster.command("frozen", "b12")
    with pytest.raises(PluginError, match="frozen"):
        write(3, "a12", "b12")
    with pytest.raises(PluginError, match="frozen"):
        store.begin_load("b12", job="first")
    assert list(map(counts, tables)) == [{1}, {1}, {0}]


def test_loads_and_backups_use_the_holders(store, tmp_path):
    sizes = {"a1": 30, "b23": 50, "c3": 70}
    for name, n in sizes.items():
        create(store, name)
        with store.begin_load(name, job="first") as load, store.stage(load.ticket, 0, 0) as part:
            part.write({"id": list(range(n))})
            assert load.commit([part.finish()]).inserted == n
        assert store.begin_load(name, job="first").commit([]).is_repeat
    crescando.backup(store, tmp_path / "backup")
    for name in sizes:
        store.drop_table(name)
    assert crescando.restore(store, tmp_path / "backup").rows == sizes
    assert [counts(store.table(name)) for name in sizes] == [{30}, {50}, {70}]


@pytest.mark.parametrize("mode", DEFECTS)
def test_defects_are_named_and_change_nothing(store, mode):
    table = create(store, "a12", 5)
    with pytest.raises(PluginError, match=f"Digits.*{DEFECTS[mode][0]}"):
        store.cluster.command(mode)
    store.cluster.command(mode, "b12")
    with pytest.raises(PluginError, match=f"Digits.*{DEFECTS[mode][0]}"):
        create(store, "b12")
    assert (store.tables(), counts(table)) == (("a12",), {5})


def test_state_of_the_wrong_type_is_refused(store):
    with pytest.raises(PluginError, match=r"failed in apply.*mode"):
        store.cluster.command("mistyped")


def test_moves_are_refused(store):
    cluster = store.cluster
    for attempt in (
        lambda: cluster.contract("s1").result(),
        lambda: cluster.plan("expand"),
        lambda: cluster.remove("s1"),
    ):
        with pytest.raises(PluginError, match=r"Digits' does not support.* moves"):
            attempt()
    assert cluster.moves() == ()


def test_restarted_node_is_reported_and_serves_nothing():
    with opened() as store:
        cluster, table = store.cluster, create(store, "a12", 5)
        assert counts(table) == {5}
        cluster.kill("s1")
        wait_for(lambda: cluster.status().failed, "the expulsion of s1")
        new = cluster.start_storage("s1", timeout_s=60)
        table.insert({"id": [9]}).result()
        assert counts(table) == {6}
        with store.pin("a12") as pinned:
            assert {owner.node for part in pinned.parts("a12") for owner in part.owners} == {"s2"}
        status = cluster.status()
        assert status.standbys == (new,)
        assert "under-replicated: table 'a12'" in str(status)
        assert "does not support healing" in member_readiness(new, cluster.config())
        url = cluster.serve_metrics(0).removesuffix("/metrics")
        with build_opener(ProxyHandler({})).open(f"{url}/metrics", timeout=60) as response:
            lines = response.read().decode().splitlines()
        assert [x.split()[-1] for x in lines if "under_replicated_ranges" in x and x[0] != "#"] == ["1.0"]


def test_a_config_can_refuse_schema_changes(store):
    kept = create(store, "kept", 2)
    store.sql("ALTER TABLE kept ADD COLUMN n INT")
    store.cluster.command("no alter", "kept")
    for change in ("ADD COLUMN m INT", "DROP COLUMN n", "RENAME COLUMN n TO m"):
        with pytest.raises(PluginError, match="cannot alter kept"):
            store.sql(f"ALTER TABLE kept {change}")
    store.cluster.command("no drop", "kept")
    for statement in ("DROP TABLE kept", "DROP TABLE IF EXISTS kept"):
        with pytest.raises(PluginError, match="cannot drop kept"):
            store.sql(statement)
    store.drop_table(create(store, "other").name)
    assert (list(kept.select().names), counts(kept)) == (["id", "n"], {2})
