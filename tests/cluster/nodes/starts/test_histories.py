"""The verdict after every short history, planted bugs, and the model's fidelity."""

from collections import Counter

import pytest

from crescando.cluster.nodes.recovery import verdict
from crescando.cluster.nodes.recovery.proof import Proof
from tests.cluster.nodes.simulation.rosters import run_roster_seed
from tests.cluster.nodes.starts import model
from tests.cluster.nodes.starts.enumeration import violations
from tests.cluster.nodes.starts.replay import Replay
from tests.scale import scaled

pytestmark = pytest.mark.simulation


@pytest.fixture(autouse=True)
def fresh_verdicts():
    yield
    model.verdict_of.cache_clear()


@pytest.mark.parametrize(("n_hosts", "n_events"), [(3, scaled(3, 5)), (4, scaled(2, 4))])
def test_every_history(n_hosts, n_events):
    counted = Counter()
    assert list(violations(n_hosts, n_events, counted)) == []
    assert all(counted[each] for each in ("start", "wait", "refuse", "forced"))


PLANTS = {
    "a rolled-back disk is proof": (3, Proof, "_witnessed", {}, "safety"),
    "a former member is no replica": (4, Proof, "_is_former_member_complete", lambda *_: False, "liveness"),
    "a loss cannot be accepted": (3, verdict, "_is_accepted", lambda *_: False, "operator"),
}


@pytest.mark.parametrize(("n_hosts", "owner", "name", "bug", "finding"), PLANTS.values(), ids=PLANTS)
def test_planted_bug_is_found(monkeypatch, n_hosts, owner, name, bug, finding):
    monkeypatch.setattr(owner, name, bug)
    assert any(each.startswith(finding) for each in violations(n_hosts, 4, Counter()))


@pytest.mark.parametrize("seed", range(scaled(2, 100)))
def test_simulated_nodes_agree_with_the_model(seed):
    assert run_roster_seed(seed, Replay).violations == []
