"""``crescando upgrade`` stops no node of a cluster that still depends on an unsupported release."""

from types import SimpleNamespace

import pytest

from crescando.cluster.nodes.launch import upgrade
from crescando.cluster.nodes.monitor.versions import Versions
from crescando.errors import SpecError
from crescando.levels import PREVIOUS_LEVEL, release_of

PREVIOUS, UNSUPPORTED = release_of(PREVIOUS_LEVEL), release_of(PREVIOUS_LEVEL - 1)


@pytest.fixture
def upgrade_cluster(monkeypatch):
    def run(level, clients):
        versions = Versions(level, PREVIOUS_LEVEL, {PREVIOUS: ["r1"]}, clients)
        health = SimpleNamespace(nodes=(), versions=versions)
        monkeypatch.setattr(upgrade, "wait_for", lambda *_: (health, ""))
        monkeypatch.setattr(upgrade, "cluster_readiness", lambda _: "")
        rolling = SimpleNamespace(fetch_health=None, timeout_s=1, by_host=True)  # It cannot restart a node.
        upgrade.upgrade_nodes(rolling, starts_nodes=True)

    return run


def test_a_cluster_whose_previous_upgrade_is_not_final_is_refused(upgrade_cluster):
    with pytest.raises(SpecError, match=f"still at version {UNSUPPORTED}; with crescando {PREVIOUS}"):
        upgrade_cluster(PREVIOUS_LEVEL - 1, {})


def test_a_client_of_an_unsupported_release_is_named(upgrade_cluster):
    with pytest.raises(SpecError, match=f"clients run crescando {UNSUPPORTED}, .*: billing; first"):
        upgrade_cluster(PREVIOUS_LEVEL, {UNSUPPORTED: ["billing"], PREVIOUS: ["shop"]})


def test_clients_of_the_previous_release_are_accepted(upgrade_cluster):
    upgrade_cluster(PREVIOUS_LEVEL, {PREVIOUS: ["shop"]})
