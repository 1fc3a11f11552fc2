"""A plug-in class that is defined again, as in a notebook, keeps its name."""

import sys

import msgspec
import pytest

import crescando
from crescando import registry
from crescando.composition.durability import catalog
from crescando.errors import PluginError
from crescando.routing import BaseConfig
from tests.client.partitioners import defined


def routing(*fields):
    def apply(self, command):
        return msgspec.structs.replace(self, **{command.name: 1})

    annotated = [(name, int, 0) for name in fields]
    return msgspec.defstruct(
        "Rules", annotated, bases=(BaseConfig,), module="notebook", namespace={"apply": apply}
    )


def placement():
    members = {"zones": lambda self: {"all": 0}, "allows": lambda *_: True, "__module__": "notebook"}
    return type("Anywhere", (), members)


def filled(store, name="t", partition=None):
    store.create_table(name, like={"id": [1]}, primary_key="id", partition=partition).insert([(1,)]).result()


@pytest.mark.parametrize("kind", registry.KINDS)
def test_each_selection_keeps_its_definition_and_the_name_means_the_latest(kind):
    classes = [placement(), placement()]
    first, second = (registry.select(kind, each) for each in classes)
    assert first.name == second.name == "notebook:Anywhere"
    assert [first.factory, second.factory] == classes
    assert registry.select(kind, first.name).factory is classes[1]


@pytest.mark.parametrize("primes", ["", "''"])
@pytest.mark.parametrize("define", [routing, placement])
def test_a_directory_opens_with_the_next_definition(tmp_path, monkeypatch, define, primes):
    stored = catalog.stored_plugin
    with monkeypatch.context() as patch:  # Earlier releases stored a prime for each redefinition.
        patch.setattr(
            catalog, "stored_plugin", lambda x: x and stored(msgspec.structs.replace(x, name=x.name + primes))
        )
        with crescando.open(tmp_path, storages=2, **{define.__name__: define()}) as store:
            filled(store, partition=defined(int))
    defined(int)
    with crescando.open(tmp_path, storages=2, **{define.__name__: define()}) as store:
        assert store.table("t").count("id = 1") == 1


def test_the_tables_of_an_open_store_keep_their_definitions():
    with crescando.open(storages=2) as store:
        filled(store, "a", defined(int))
        filled(store, "b", defined(lambda key: 5 * key))
        assert [store.table(name).count("id = 1") for name in "ab"] == [1, 1]


def test_only_partitioner_classes_are_found_in_the_main_module(monkeypatch):
    monkeypatch.setattr(sys.modules["__main__"], "Spawned", slots := defined(int), raising=False)
    monkeypatch.setattr(sys.modules["__main__"], "Other", dict, raising=False)
    assert registry.select("partitioner", "__mp_main__:Spawned").factory is slots
    with pytest.raises(PluginError, match=r"select\('partitioner', Other\)"):
        registry.select("partitioner", "__main__:Other'")


def test_a_routing_class_can_lose_a_new_field_until_that_changes(tmp_path):
    for fields, command in ("a", None), ("ab", "a"), ("a", None), ("ab", "b"):
        with crescando.open(tmp_path, routing=routing(*fields)) as store:
            if command:
                store.cluster.command(command)
    with pytest.raises(PluginError, match="unknown field `b`"):
        crescando.open(tmp_path, routing=routing("a"))
