"""Module paths of earlier releases keep working."""

import pickle
import pkgutil
import subprocess
import sys
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import pytest

import crescando
from crescando._moved import MOVED, RENAMED
from crescando.engine import KvEngine
from crescando.engine.plugin import capabilities
from crescando.engine.scan import ScanEngine
from crescando.nodes.clusterfile import read_cluster_file
from crescando.testing.conformance import check_engine
from crescando.types import FULL_RING

RELEASED = {
    "cluster:open": "cluster.embedded",
    "cluster:Cluster": "cluster.embedded",
    "remote:connect": "cluster.remote",
    "clusterfile:read_cluster_file": "nodes.clusterfile",
    "client.answer:Answer": "client.data.answer",
    "client.base:Backend": "client.execution.backend",
    "client.base:Request": "protocol.requests",
    "engine.scan:ScanEngine": "engine.scan.engine",
    "engine.statement:ColumnRef": "engine.statement.shape",
    "roles.client:Client": "roles.client.core",
    "roles.super:SuperTiming": "spec",
    "roles.healing:HealingPolicy": "spec",
    "sql.where:parse_where": "expressions.parser",
    "testing.judge:ConfigJudge": "testing.checks.judge",
    "testing.order_run:run_order_seed": "testing.ordering.run",
    "testing.simulation:run_seed": "testing.simulation.run",
}


@pytest.mark.parametrize(("old", "new"), RELEASED.items())
def test_old_name_is_the_same_object(old, new):
    current = getattr(import_module(f"crescando.{new}"), old.partition(":")[2])
    assert pkgutil.resolve_name(f"crescando.{old}") is current


def test_every_old_path_has_the_definitions_of_its_successor():
    for old, (new, *_) in MOVED.items():
        before, now = import_module(f"crescando.{old}"), import_module(f"crescando.{new}")
        for name, value in vars(now).items():
            if getattr(value, "__module__", None) == now.__name__:
                assert getattr(before, name) is value, f"{old}.{name}"


@pytest.mark.slow
def test_every_import_form_works_in_a_new_interpreter():
    program = """
import sys, crescando
assert "crescando.cluster.remote" not in sys.modules
assert crescando.client.table.Table is crescando.Table
assert crescando.client.answer.Answer is crescando.Answer
import crescando.sql.lexer
from crescando import wire, remote
from crescando.client import functions
from crescando.cluster import *
assert (remote.connect, functions, open) == (crescando.connect, crescando.functions, crescando.open)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def test_old_pickles_find_their_classes():
    assert pickle.loads(b"ccrescando.client.tickets\nLoadTicket\n.") is import_module("crescando").LoadTicket


def test_unknown_names_are_still_errors():
    with pytest.raises(ModuleNotFoundError):
        import_module("crescando.engine.missing")
    assert not hasattr(import_module("crescando.cluster"), "missing")


def test_private_paths_and_names_have_no_alias():
    with pytest.raises(ModuleNotFoundError):
        import_module("crescando.transport.tending")
    assert not hasattr(import_module("crescando.transport.keepalive"), "Tending")


def test_every_renamed_name_is_an_alias():
    for path, pairs in RENAMED.items():
        module = import_module(f"crescando.{path}")
        for old, new in (pair.split("=") for pair in pairs.split() if "." not in pair):
            assert getattr(module, old) is getattr(module, new), f"{path}.{old}"


def test_renamed_names_work_through_old_paths_and_star_imports():
    names = {}
    exec("from crescando.engine import *\nfrom crescando.client.flight import Desk", names)
    assert names["Piece"] is names["TransferChunk"]
    assert names["Desk"].__name__ == "Dispatcher"


@pytest.mark.parametrize("kind", [KvEngine, ScanEngine])
def test_built_in_engines_take_their_released_methods(kind):
    with crescando.open() as store:
        schema = store.create_table("t", like={"k": [1]}, primary_key="k").schema
    engine = kind()
    engine.set_arcs(arcs=(FULL_RING,))
    engine.create_table(schema)
    snapshot = engine.image((FULL_RING,))
    assert (snapshot.n_pieces, snapshot.piece) == (snapshot.n_chunks, snapshot.chunk)
    engine.set_arcs(())
    assert type(engine.beside(arcs=(FULL_RING,))) is kind


class OldSnapshot:
    def __init__(self, inner):
        self.n_pieces, self.piece = inner.n_chunks, inner.chunk
        self.n_rows, self.n_bytes, self.close = inner.n_rows, inner.n_bytes, inner.close


class OldEngine:
    """An engine plug-in that knows only the released names."""

    def __init__(self, workers, inner=None):
        self.inner = inner = inner or KvEngine()
        self.set_arcs, self.take_in = inner.set_ranges, inner.import_chunk
        for name in ("create_table", "drop_table", "alter_table", "execute", "statistics", "weigh", "digest"):
            setattr(self, name, getattr(inner, name))

    def image(self, scope):
        return OldSnapshot(self.inner.image(scope))

    def beside(self, arcs):
        return OldEngine(None, self.inner.shadow(arcs))

    def adopt(self, other):
        self.inner.adopt(other.inner)


def test_engine_plugin_with_the_released_names_conforms():
    assert check_engine(OldEngine, seeds=[0]) == {"migration"}


@pytest.mark.parametrize("name", ["beside", "shadow"])
def test_subclass_of_an_engine_may_withdraw_a_method_by_either_name(name):
    assert "migration" not in capabilities(type("Fixed", (KvEngine,), {name: None})())


def test_renamed_arguments_and_fields_keep_working():
    file = read_cluster_file(Path(__file__).parents[1] / "docs" / "examples" / "cluster.toml")
    first = file.entries[0]

    assert (file.seats, file.seat(first.node)) == (file.entries, first)
    assert replace(file, seats=(first,)).entries == (first,)
    with crescando.open() as store:
        table = store.create_table("t", like={"id": [1]}, primary_key="id")
        assert crescando.Table(desk=table._dispatcher, name="t").count() == 0
