"""The process that keeps the snapshots of an application's frames. These tests start no Spark session."""

import shutil

import pytest

from crescando.spark import keeper
from crescando.spark.options import read_options
from crescando.spark.snapshots import take_snapshot
from tests.cluster.test_pins import eventually
from tests.cluster.test_snapshots import hosted
from tests.scale import full_only


@pytest.fixture
def directory(tmp_path, monkeypatch):
    monkeypatch.setattr(keeper, "state_directory", lambda: tmp_path / "state")
    yield tmp_path / "state"
    shutil.rmtree(tmp_path / "state", ignore_errors=True)


@pytest.fixture
def take(store, at, directory, request):
    table = store.create_table(request.node.name[:40], like={"id": [1]}, primary_key="id")

    def take(**given):
        options = read_options({**at, "table": table.name, **given})
        snapshot = take_snapshot(options)
        snapshot.keep([options])
        return snapshot.ticket.pin

    return take


def keepers(store, pin):
    """Return the numbers of keepers on the storage processes that hold a pin."""
    return {len(found.keepers) for each in hosted(store) if (found := each.core.pins._pins.get(pin))}


@full_only
def test_a_pin_is_kept_until_its_application_ends(store, take, directory):
    leased, kept = take(lease_s=600), take()
    assert eventually(lambda: keepers(store, kept) == {1})
    assert keepers(store, leased) == {0}
    shutil.rmtree(directory)
    assert eventually(lambda: not keepers(store, kept))


def test_discarded_pins_are_released_and_the_oldest_get_their_leases(store, take, directory, monkeypatch):
    monkeypatch.setattr(keeper, "_start", lambda _: None)
    own, pins = keeper.Keeper(directory), []
    for _ in range(3):
        pins.append(take())
        own.read()
    own.update()
    assert eventually(lambda: [keepers(store, each) for each in pins] == [{1}, {1}, {1}])
    monkeypatch.setattr(keeper, "PINS_MAX", 1)
    keeper.discard(pins[1])
    own.update()
    assert eventually(lambda: [keepers(store, each) for each in pins] == [{0}, set(), {1}])
    own.close()
    assert eventually(lambda: not keepers(store, pins[2]))
