"""Module paths of earlier releases keep working."""

import pickle
import pkgutil
import subprocess
import sys
from importlib import import_module

import pytest

from crescando._moved import MOVED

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
    "sql.where:parse_where": "client.expressions.parser",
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


def test_every_import_form_works_in_a_new_interpreter():
    program = """
import sys, crescando
assert "crescando.cluster.remote" not in sys.modules
assert crescando.client.answer.Answer is crescando.Answer
import crescando.sql.lexer
from crescando import wire, remote
from crescando.client import functions
from crescando.cluster import *
assert crescando.sql.lexer is crescando.client.expressions.lexer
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
