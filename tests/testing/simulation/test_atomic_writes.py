"""Failing writes under seeded faults, and planted bugs that the serial replay must find."""

from collections import Counter

import pytest

from crescando.roles.storage import cycles, speculation
from crescando.testing.runs import WORLDS
from crescando.testing.simulation.atomic_writes import ATOMIC_SITUATIONS
from tests.scale import scaled

pytestmark = pytest.mark.simulation

attempt = WORLDS["atomic-writes"].attempt


@pytest.mark.parametrize("first", scaled([0], range(0, 120, 4)))
def test_seeds_are_correct(first):
    counted = Counter()
    for seed in range(first, first + 4):
        verdict = attempt(seed)
        assert verdict.is_correct, (seed, verdict.violations[:3])
        counted.update(verdict.counted)
    assert first or all(counted[name] for name in ATOMIC_SITUATIONS), counted


def vote_after_an_abort(monkeypatch):
    """Count the votes of a run although a commit that they assume has aborted."""
    decide = speculation.RunTally._decide

    def forgetting(self, position, refusal):
        decide(self, position, refusal)
        self._aborted.clear()

    monkeypatch.setattr(speculation.RunTally, "_decide", forgetting)


def failed_writes_are_replayed(monkeypatch):
    """Pass a failed write to the disk and to the receivers of moves as an ordinary one."""
    executed = cycles.as_executed
    monkeypatch.setattr(cycles, "as_executed", lambda entries, results: executed(entries, ()))


def runs_ignore_other_writes(monkeypatch):
    """Try a run without the ordinary writes between its commits."""
    monkeypatch.setattr(speculation, "is_read", lambda entry: True)


# Each search starts at a seed that is known to find the bug, and continues if the workload changes.
PLANTS = {vote_after_an_abort: 0, failed_writes_are_replayed: 0, runs_ignore_other_writes: 0}


@pytest.mark.parametrize("plant", scaled([vote_after_an_abort], PLANTS))
def test_a_planted_bug_is_found(plant, monkeypatch):
    plant(monkeypatch)
    found = (each for seed in range(PLANTS[plant], PLANTS[plant] + 100) for each in attempt(seed).violations)
    assert any(each.startswith(("serial", "replica", "mirror")) for each in found)
