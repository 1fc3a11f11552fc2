"""Transactional DDL under seeded faults, and planted bugs that the checker must find."""

from collections import Counter

import pytest

from crescando.composition.durability.journal import DiskJournal
from crescando.routing.catalog import Catalog
from crescando.testing.runs import WORLDS
from tests.scale import full_only, scaled

pytestmark = pytest.mark.simulation

WORLD = WORLDS["migrations"]


def test_one_seed_is_correct():
    verdict = WORLD.attempt(0)
    assert verdict.is_correct, verdict.violations[:3]


@full_only
def test_seeds_are_correct():
    counted = Counter()
    for seed in range(scaled(2, 60)):
        verdict = WORLD.attempt(seed)
        assert verdict.is_correct, (seed, verdict.violations[:3])
        counted.update(verdict.counted)
    assert {name for name in WORLD.situations if not counted[name]} <= scaled(
        {"rollbacks", "failed_migrations"}, set()
    )


def writes_not_logged(monkeypatch):
    original = DiskJournal.record

    def record(self, entries, results):
        changes = {each.position for each in self._record.entries}
        original(self, [x for x in entries if getattr(x, "position", None) not in changes], results)

    monkeypatch.setattr(DiskJournal, "record", record)


def drafts_outlive_processes(monkeypatch):
    monkeypatch.setattr(Catalog, "among", lambda self, _: self)


@full_only
@pytest.mark.parametrize(
    ("plant", "symptom", "first"),
    [(writes_not_logged, "atomicity", 6), (drafts_outlive_processes, "leftover", 2)],
)
def test_a_planted_bug_is_found(plant, symptom, first, monkeypatch):
    plant(monkeypatch)
    assert any(
        each.startswith(symptom)
        for seed in range(first, first + 100)
        for each in WORLD.attempt(seed).violations
    )
