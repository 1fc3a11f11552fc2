"""Tables on named nodes, embedded and as separate processes."""

import math

import pytest

import crescando
from crescando.errors import PluginError
from crescando.routing import Command, found_config
from crescando.spec import ClusterSpec, SuperTiming
from crescando.testing.acceptance import check_flights, check_schema, launched
from crescando.testing.conformance import check_config

TABLES = {"x": ["s1", "s2"], "y": ["s2", "s3"], "z": ["s1", "s3"]}
STATIC = crescando.plugin("static", tables=TABLES)


def opened(path=None):
    spec = ClusterSpec(storages=3, routing=STATIC, super_=SuperTiming(suspicion_s=120))
    return crescando.open(path, spec=spec, timeout_s=120)


def create(store, name):
    table = store.create_table(name, like={"id": [name]}, primary_key="id")
    table.insert({"id": [name]}).result()


def nodes(store, table):
    return [process.node for process, _ in store.cluster.replicas(table)]


def test_conformance():
    commands = [Command("assign", ("t0", "s3")), Command("expel", ("s2",)), Command("assign")]
    report = check_config(
        lambda: found_config(STATIC), tables=list(TABLES), commands=commands, seeds=5, limit_s=math.inf
    )
    assert report.routed > 20


def test_every_table_survives_the_loss_of_one_node():
    with opened() as store:
        for name in TABLES:
            create(store, name)
        assert {name: nodes(store, name) for name in TABLES} == TABLES
        store.cluster.command("expel", "s2")
        with pytest.raises(PluginError, match="last replica"):
            store.cluster.command("expel", "s1")
        assert [nodes(store, name) for name in TABLES] == [["s1"], ["s3"], ["s1", "s3"]]
        assert [store.table(name).select().rows() for name in TABLES] == [[(name,)] for name in TABLES]


def test_constraints_need_their_tables_on_the_same_nodes():
    with opened() as store:
        for name in ("owners", "pets"):
            store.cluster.command("assign", name, "s2", "s3")
        check_schema(store)
        create(store, "x")
        with pytest.raises(crescando.errors.RefusedError, match="different nodes"):
            store.sql("CREATE TABLE y (id TEXT REFERENCES x)")


def test_a_view_needs_none_of_its_original_nodes(tmp_path):
    routing = crescando.plugin("static", default=["s1"])
    with crescando.open(tmp_path, storages=2, routing=routing) as store:
        create(store, "x")
        store.sql("CREATE VIEW v AS SELECT id FROM x")
    with crescando.open(tmp_path, storages=1, routing=routing) as store:
        assert store.sql("SELECT * FROM v").rows() == [("x",)]


def test_a_table_in_a_schema_is_routed_by_its_stored_name():
    with opened() as store:
        store.sql("CREATE SCHEMA sales")
        store.cluster.command("assign", "sales.x", "s3")
        create(store, "sales.x")
        assert nodes(store, "sales.x") == ["s3"]


def test_flights_embedded():
    with opened() as store:
        with pytest.raises(PluginError, match="'static': table 'flights' has no nodes"):
            create(store, "flights")
        store.cluster.command("assign", "flights", "s2", "s3")
        check_flights(store)
        assert nodes(store, "flights") == ["s2", "s3"]


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"default": ["s9"]}, "no storage node 's9'"),
        ({"table": {}}, "unknown field"),
        ({"default": "s1"}, "array"),
    ],
)
def test_invalid_options(options, problem):
    with pytest.raises(PluginError, match=f"'static'.*{problem}"):
        crescando.open(routing=crescando.plugin("static", **options))


@pytest.mark.full
def test_flights_as_separate_processes(tmp_path):
    settings = """
        cluster = { routing = "static", replication = 1 }
        options.routing.tables.flights = ["s2"]
        routers.count = 1
        storages.count = 2
        supers.count = 1
        supervision.suspicion_s = 60
    """
    with launched(tmp_path, settings) as store:
        check_flights(store)
        assert nodes(store, "flights") == ["s2"]


def test_reopening_restores_failed_replicas_and_assignments(tmp_path):
    with opened(tmp_path) as store:
        create(store, "x")
        store.cluster.command("expel", "s1")
        store.cluster.command("assign", "w", "s3")
        store.table("x").insert({"id": ["later"]}).result()
    with opened(tmp_path) as store:
        create(store, "w")
        assert (nodes(store, "w"), nodes(store, "x")) == (["s3"], ["s1", "s2"])
        store.cluster.command("expel", "s2")
        assert store.table("x").select(order_by="id").rows() == [("later",), ("x",)]
