"""Backups hold the state of a routing plug-in, and restores apply it."""

import importlib

import pytest
from msgspec.structs import replace

import crescando
from crescando.cluster.session.store import Session
from crescando.errors import CrescandoError, LoadGoneError, SpecError
from crescando.roles.protocol.authorization import UNPRIVILEGED
from crescando.routing import BaseConfig, Refusal
from crescando.routing.control import Denied, Restore

backups = importlib.import_module("crescando.cluster.backups.backup")
restores = importlib.import_module("crescando.cluster.backups.restore")


class Vault(BaseConfig, frozen=True):
    """Creates tables on `home`, and lets a sealed one only be read."""

    home: tuple[str, ...] = ()
    sealed: tuple[str, ...] = ()

    def destset(self, access):
        if access.kind != "read":
            self.check_ddl("alter", access.table)
        return self.home if access.kind == "create" and self.home else access.nodes

    def check_ddl(self, action, table):
        if table in self.sealed:
            raise Refusal(f"{table} is sealed")

    def apply(self, command):
        return replace(self, **{command.name: command.arguments})


SAVED = Vault(("s1",), ("depots", "parcels"))


def opened(routing=Vault, storages=2):
    return crescando.open(routing=routing, storages=storages)


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    path = tmp_path_factory.mktemp("vault") / "backup"
    with opened() as store, pytest.MonkeyPatch.context() as patch:
        store.cluster.command("home", "s2")
        store.sql("CREATE TABLE depots (id BIGINT PRIMARY KEY, name TEXT UNIQUE)")
        store.sql("CREATE TABLE parcels (id BIGSERIAL PRIMARY KEY, depot BIGINT REFERENCES depots)")
        store.sql("INSERT INTO depots VALUES (1, 'north')")
        store.sql("INSERT INTO parcels (depot) VALUES (1), (1)")
        store.cluster.command("home", *SAVED.home)
        store.cluster.command("sealed", *SAVED.sealed)
        pin_all = backups.pin_all

        def pin_and_unseal(dispatcher):
            pinned = pin_all(dispatcher)
            store.cluster.command("sealed")
            return pinned

        patch.setattr(backups, "pin_all", pin_and_unseal)
        crescando.backup(store, path)
    return path


def assert_sealed(store):
    with pytest.raises(CrescandoError, match="sealed"):
        store.sql("DELETE FROM parcels")
    assert store.table("parcels").count() == 2


def test_the_state_and_holders_are_those_at_the_backups_position(path):
    with opened() as store:
        crescando.restore(store, path)
        config = store.cluster.config()
        assert config.rules == SAVED
        assert {owner.node for each in config.replica_sets() for owner in each.owners} == {"s2"}
        assert_sealed(store)
        with pytest.raises(SpecError, match="already exists"):
            crescando.restore(store, path)
        assert_sealed(store)


@pytest.mark.parametrize(("error", "left"), [(KeyboardInterrupt(), Vault()), (LoadGoneError("gone"), SAVED)])
def test_an_interrupted_restore_can_be_repeated(path, monkeypatch, error, left):
    def interrupt(*_):
        with Session(store.cluster.connect("other"), "other", 60.0) as other:
            assert_sealed(other)
        raise error

    with opened() as store:
        with monkeypatch.context() as patch:
            patch.setattr(restores, "_add_constraints", interrupt)
            with pytest.raises(type(error)):
                crescando.restore(store, path)
        assert store.cluster.config().rules == left
        crescando.restore(store, path)
        assert_sealed(store)


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        ({"storages": 1}, "s2, which this store lacks"),
        ({"routing": crescando.plugin(Vault, home=["s2"])}, "options home"),
    ],
)
def test_other_nodes_or_options_keep_the_rest_of_the_state(path, settings, warning):
    with opened(**settings) as store:
        with pytest.warns(UserWarning, match=warning):
            crescando.restore(store, path)
        assert_sealed(store)


@pytest.mark.parametrize("cause", ["rubberband", "own state", "privilege"])
def test_rows_are_restored_with_a_warning_if_the_state_cannot_be(path, monkeypatch, cause):
    with opened("rubberband" if cause == "rubberband" else Vault) as store:
        if cause == "own state":
            store.cluster.command("sealed", "invoices")
        if cause == "privilege":
            assert Restore not in UNPRIVILEGED
            order = restores._order
            monkeypatch.setattr(restores, "_order", lambda store, _: order(store, Denied("no privilege")))
        with pytest.warns(UserWarning, match=f"is not restored: .*{cause}"):
            crescando.restore(store, path)
        store.sql("DELETE FROM parcels WHERE id = 1")
        assert store.table("parcels").count() == 1
