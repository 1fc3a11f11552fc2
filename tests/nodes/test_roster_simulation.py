"""Outdated cluster files and moved hosts in the simulator, and planted bugs that its checks must find."""

import time

import pytest

from crescando.nodes.recovery.census import Census
from crescando.routing.roster import Roster
from tests.scale import quick_cases, scaled
from tests.nodes.simulation.rosters import run_roster_seed

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("seed", [100, *range(scaled(8, 100))])
def test_seed(seed):
    assert run_roster_seed(seed).violations == []


def _nodes_that_no_file_lists(census):
    records = census.roster.nodes if census.roster else ()
    return {each.node for each in records} - census._listed


PLANTS = {
    "only the files are asked": (Census, "given_up", property(_nodes_that_no_file_lists), "durability"),
    "a late volume is given up": (Census, "confirms", lambda *_: True, "durability"),
    "a former host is accepted": (Roster, "refusal", lambda *_: "", "identity"),
    "the clock numbers incarnations": (Roster, "next_incarnation", lambda *_: int(time.time()), "liveness"),
}


@quick_cases("only the files are asked")
@pytest.mark.parametrize(("owner", "name", "bug", "finding"), PLANTS.values(), ids=PLANTS)
def test_planted_bug_is_found(monkeypatch, owner, name, bug, finding):
    monkeypatch.setattr(owner, name, bug)
    violations = (each for seed in range(300) for each in run_roster_seed(seed).violations)
    assert any(each.startswith(finding) for each in violations)
