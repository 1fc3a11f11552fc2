"""Row locks of two clients under seeded faults, and planted bugs that the audits must find."""

from collections import Counter

import pytest

from crescando.client.transactions.commit.rounds import Rounds
from crescando.locking.queues import LockQueues
from crescando.testing.runs import WORLDS
from crescando.testing.simulation.locks import LOCK_SITUATIONS
from tests.scale import full_only, scaled

pytestmark = pytest.mark.simulation

attempt = WORLDS["locks"].attempt


def test_one_seed_is_correct():
    verdict = attempt(0)
    assert verdict.is_correct, verdict.violations[:3]


@full_only
def test_seeds_are_correct():
    counted = Counter()
    for seed in range(scaled(4, 60)):
        verdict = attempt(seed)
        assert verdict.is_correct, (seed, verdict.violations[:3])
        counted.update(verdict.counted)
    assert {name for name in LOCK_SITUATIONS if not counted[name]} <= scaled({"deadlocks"}, set())


@full_only
def test_a_seed_is_deterministic():
    assert attempt(3) == attempt(3)


def no_exclusion(monkeypatch):
    monkeypatch.setattr(LockQueues, "blockers", lambda *_: [])


def round_checks_one_member(monkeypatch):
    original = Rounds._combined

    def combined(self, commits):
        for each in commits[1:]:
            each.expected = []
        return original(self, commits)

    monkeypatch.setattr(Rounds, "_combined", combined)


PLANTS = {
    "no exclusion": (no_exclusion, ("lock", "total"), 0),
    "round checks one member": (round_checks_one_member, ("total", "unique"), 168),
}


@full_only
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_bug_is_found(name, monkeypatch):
    plant, symptom, first = PLANTS[name]
    plant(monkeypatch)
    found = (each for seed in range(first, first + 200) for each in attempt(seed).violations)
    assert any(each.startswith(symptom) for each in found)
