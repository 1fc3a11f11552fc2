"""Upgrades of whole nodes in the simulator, and planted bugs that its checks must find."""

import dataclasses
import json

import pytest
from msgspec.structs import replace

from crescando.cluster.nodes.discovery import NodeReply
from crescando.cluster.nodes.launch import upgrade
from crescando.cluster.nodes.monitor.health import client_health
from crescando.cluster.nodes.monitor.metrics import exposition
from crescando.cluster.nodes.recovery.census import Census
from crescando.cluster.nodes.server import registrar
from crescando.errors import SpecError
from crescando.levels import LEVEL, PREVIOUS_LEVEL
from crescando.routing.control import Finalize
from crescando.routing.ecast import mseq
from tests.cluster.nodes.simulation.rosters import run_roster_seed
from tests.cluster.nodes.simulation.upgrades import UpgradedSite
from tests.scale import quick_cases, scaled

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("seed", range(scaled(6, 200)))
def test_finalization_races_with_a_rollback(seed):
    assert run_roster_seed(seed, UpgradedSite).violations == []


def _without_polled_processes(found):
    if any(each.described.level < LEVEL for each in found.results.values()):
        raise SpecError("a node runs an earlier version")
    return Finalize(LEVEL, found.roster.start, found.roster.version)


def _keeping_the_version(roster, version):
    return roster


PLANTS = {
    "any roster permits it": (mseq.MSeq, "_claim_roster", lambda *_: True),
    "a proposed roster stays valid": (mseq, "replace", _keeping_the_version),
    "the leader admits any release": (registrar, "node_refusal", lambda *_: ""),
    "a predecessor vouches for a process": (upgrade, "finalization", _without_polled_processes),
    "every start is final": (Census, "level", property(lambda x: min(y.level for y in x.states.values()))),
}


@quick_cases("a proposed roster stays valid")
@pytest.mark.parametrize(("owner", "name", "bug"), PLANTS.values(), ids=PLANTS)
def test_planted_bug_is_found(monkeypatch, owner, name, bug):
    monkeypatch.setattr(owner, name, bug)
    violations = (each for seed in range(300) for each in run_roster_seed(seed, UpgradedSite).violations)
    assert any(each.startswith("fence") for each in violations)


@pytest.fixture
def site():
    site = UpgradedSite(0)
    with site.network.simulating(), site.two_releases():
        site.found()
        yield site
        site.power_off()


def formats_of(site):
    return {json.loads(each.disk.read("store.json"))["format"] for each in site.machines.values()}


def health_of(site):
    replies = {node: x.described for node, x in site.survey().results.items() if isinstance(x, NodeReply)}
    return client_health("simulated", dict(sorted(replies.items())))


def test_stopping_all_nodes_finalizes_even_after_a_rollback(site):
    site.upgrade(["s1", "r1"])
    for name in ("s1", "r1"):
        site.restart(name, is_old=True)
        site.heal()
    assert (site.level, formats_of(site)) == (PREVIOUS_LEVEL, {10})
    site.power_off()
    site.old.clear()
    site.heal()
    site.until(lambda: False, 3)
    assert (site.level, formats_of(site)) == (LEVEL, {11})
    assert site.read()


@pytest.mark.parametrize("upgraded", [["u1"], ["s1"], ["s1", "s2", "u1", "u2", "u3", "r1", "r2", "r3"]])
def test_power_failures_do_not_finalize(site, upgraded):
    site.upgrade(upgraded)
    for _ in range(2):
        site.power_off()
        site.heal()
        assert (site.level, formats_of(site)) == (PREVIOUS_LEVEL, {10})
        site.old.clear()  # The hosts had the new release installed already.
    assert site.configure(upgrade.finalization(site.survey()))
    site.until(lambda: False, 3)
    assert (site.level, formats_of(site)) == (LEVEL, {11})
    site.power_off()
    site.heal()
    assert site.level == LEVEL
    assert site.read()


def test_a_finalized_cluster_starts_without_an_old_node(site):
    site.power_off()
    site.old.clear()
    site.heal()
    site.power_off()
    site.old.add("u2")
    for machine in site.machines.values():
        machine.boot()
    census = Census({name: each.node._startup.poller.state for name, each in site.machines.items()})
    assert census.states.keys() == site.machines.keys() - {"u2"}
    assert "u2 runs crescando 0.8.0, but the cluster's upgrade to 0.9" in census.outdated["u2"]
    assert site.until(site.read, 60)
    assert site.level == LEVEL


@pytest.fixture
def founders():
    """The machines of a cluster without a data directory, of which s1 has the previous release."""
    site = UpgradedSite(0)
    site.old = {"s1"}
    for machine in site.machines.values():
        machine.file, machine.founds = dataclasses.replace(site.file, data_dir=None), True
    with site.network.simulating(), site.two_releases():
        yield site
        site.power_off()


def test_a_founder_refuses_another_release(founders):
    new = founders.machines["s2"]
    founders.machines["s1"].boot()
    new.boot()
    assert founders.until(lambda: new.is_refused, 5)
    assert "s1 runs crescando 0.8.0, and s2 0.9" in new.exits[0]


def test_a_late_founder_of_the_previous_release_is_refused(founders):
    late = founders.machines["s1"]
    for machine in founders.machines.values():
        if machine is not late:
            machine.boot()
    assert founders.until(founders.leader, 60)
    late.boot()
    assert founders.until(lambda: "is final" in late.node.readiness(), 10)


def test_finalization_names_old_and_silent_nodes(site):
    site.upgrade(sorted(site.old - {"s2", "u3"}))
    with pytest.raises(SpecError, match=r"earlier version: (s2|u3) \(0.8.0\), (s2|u3) \(0.8.0\); first run"):
        upgrade.finalization(site.survey())
    site.upgrade(["s2"])
    site.machines["u3"].halt()
    with pytest.raises(SpecError, match="not running: u3; start them"):
        upgrade.finalization(site.survey())


def test_only_a_supported_level_is_accepted(site):
    site.upgrade(sorted(site.old))
    order = upgrade.finalization(site.survey())
    assert not site.configure(replace(order, level=LEVEL + 1))
    assert site.configure(order)
    assert site.configure(replace(order, level=PREVIOUS_LEVEL))
    assert site.level == LEVEL


def test_status_and_metrics_show_the_upgrade(site):
    def sample(name):
        pytest.importorskip("prometheus_client")
        _, body = exposition(site.leader().node.describe(), "")
        return next(line.split()[1] for line in body.decode().splitlines() if line.startswith(f"{name} "))

    assert not health_of(site).warnings
    site.upgrade(["s1"])
    assert [each.kind for each in health_of(site).warnings] == ["mixed_versions"]
    assert "(s1)" in str(health_of(site))
    site.upgrade(sorted(site.old))
    health = health_of(site)
    assert health.is_healthy
    assert [each.kind for each in health.warnings] == ["upgrade_pending"]
    assert health.to_json()["versions"]["is_upgrade_pending"]
    assert (sample("crescando_upgrade_pending"), sample("crescando_level")) == ("1.0", "11.0")
    site.configure(upgrade.finalization(site.survey()))
    assert not health_of(site).warnings
    assert (sample("crescando_upgrade_pending"), sample("crescando_level")) == ("0.0", "12.0")
