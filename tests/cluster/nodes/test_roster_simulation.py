"""Outdated cluster files and moved hosts in the simulator, and planted bugs that its checks must find."""

import time
from dataclasses import replace

import pytest

from crescando.cluster.nodes.recovery.census import Census
from crescando.cluster.nodes.recovery.proof import Proof
from crescando.routing.control import CreateTable
from crescando.routing.roster import Roster
from crescando.testing.checks.workload import SCHEMA
from tests.cluster.nodes.simulation.rosters import Site, run_roster_seed
from tests.scale import quick_cases, scaled

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("seed", [100, *range(scaled(8, 100))])
def test_seed(seed):
    assert run_roster_seed(seed).violations == []


@pytest.fixture
def site():
    site = next(each for each in map(Site, range(100)) if each.file.spec.routers == 3)
    with site.network.simulating():
        site.heal()
        yield site
        for machine in site.machines.values():
            machine.halt()


def test_a_router_that_the_cluster_started_without_votes_again(site):
    for machine in site.machines.values():
        machine.halt()
    site.machines["s1"].file = site.file.giving_up(["r2"])
    for name in site.machines:
        if name != "r2":
            site.machines[name].boot()
    assert len(site.until(site.leader, 30).core.broadcast.membership.members) == 2
    site.heal()
    site.until(lambda: False, 3)
    site.machines["r1"].halt()
    assert site.until(lambda: site.configure(CreateTable(SCHEMA)), 30)


def test_a_node_that_no_router_reaches_does_not_join(site):
    machine = site.machines["u1"]
    machine.halt()
    machine.file = replace(site.file, listen="another-host")
    machine.boot()
    assert not site.until(lambda: machine.core, 5)
    assert "no router reaches this node" in machine.node.readiness()


def _nodes_that_no_file_lists(census):
    records = census.roster.nodes if census.roster else ()
    return {each.node for each in records} - census._listed


PLANTS = {
    "only the files are asked": (Census, "given_up", property(_nodes_that_no_file_lists), "durability"),
    "a late volume is given up": (Proof, "is_complete", lambda *_: True, "durability"),
    "a former host is accepted": (Roster, "refusal", lambda *_: "", "identity"),
    "the clock numbers incarnations": (Roster, "next_incarnation", lambda *_: int(time.time()), "liveness"),
}


@quick_cases("only the files are asked")
@pytest.mark.parametrize(("owner", "name", "bug", "finding"), PLANTS.values(), ids=PLANTS)
def test_planted_bug_is_found(monkeypatch, owner, name, bug, finding):
    monkeypatch.setattr(owner, name, bug)
    violations = (each for seed in range(300) for each in run_roster_seed(seed).violations)
    assert any(each.startswith(finding) for each in violations)
