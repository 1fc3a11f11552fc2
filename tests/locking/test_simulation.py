"""The lock protocol under random workloads and faults, and the checkers under planted faults."""

from collections import Counter

import pytest

from crescando.testing.runs import WORLDS
from tests.locking.plants import PLANTS
from tests.scale import quick_cases, scaled

WORLD = WORLDS["lock-protocol"]

RARE = {"recall_crosses_surrender", "rejected", "commit_held", "lost", "surrender_after_write"}
"""The situations that sixty seeds need not reach."""


def test_no_seed_violates_an_invariant_and_every_situation_occurs():
    counted = Counter()
    for seed in range(scaled(60, 2000)):
        verdict = WORLD.attempt(seed)
        assert verdict.violations == [], f"seed {seed}"
        counted.update(verdict.counted)
    missing = {each for each in WORLD.kinds + WORLD.situations if not counted[each]}
    assert missing <= scaled(RARE, set())


def test_a_seed_determines_its_run():
    assert WORLD.run(3) == WORLD.run(3)
    assert WORLD.run(3).trace_digest != WORLD.run(4).trace_digest


@quick_cases(
    "grant_during_a_recall",
    "no_queue_for_tables",
    "all_locks_hashed_in_one_step",
    "question_outlives_its_answerer",
    "null_arrives_as_a_list",
    "implicit_holders_are_not_named",
    "implicit_lock_yields_to_requesters",
    "lending_a_row_twice",
)
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name, monkeypatch):
    install, expected = PLANTS[name]
    install(monkeypatch)
    violations = (each for seed in range(2000) for each in WORLD.run(seed).violations)
    assert any(each.startswith(expected) for each in violations)
