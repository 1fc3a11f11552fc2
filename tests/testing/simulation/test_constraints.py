"""Constraints under seeded races and faults, and planted bugs that the auditors must find."""

from collections import Counter

import pytest

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.bulk.validation import Validation
from crescando.client.execution.claims import Claims, supplied_keys
from crescando.client.execution.generation import Generation
from crescando.client.transactions.atomic import inserts
from crescando.client.transactions.atomic import update_guards as updates
from crescando.client.transactions.buffer.enforcement import Enforcement
from crescando.client.transactions.buffer.probes import Probe
from crescando.query.ddl import truncation
from crescando.testing.runs import WORLDS
from crescando.testing.simulation.constraints import CONSTRAINT_SITUATIONS
from tests.scale import full_only, scaled

pytestmark = pytest.mark.simulation

attempt = WORLDS["constraints"].attempt


def test_one_seed_is_correct():
    verdict = attempt(0)
    assert verdict.is_correct, verdict.violations[:3]


@full_only
def test_seeds_are_correct():
    counted = Counter()
    for seed in range(scaled(3, 100)):
        verdict = attempt(seed)
        assert verdict.is_correct, (seed, verdict.violations[:3])
        counted.update(verdict.counted)
    too_rare = scaled({"dropped_constraints", "refused_ddl", "refused_loads"}, set())
    assert {name for name in CONSTRAINT_SITUATIONS if not counted[name]} <= too_rare


@full_only
def test_a_commit_whose_writes_were_all_undone_takes_no_round():
    assert attempt(279).violations == []


def without_guards(is_dropped):
    def plant(monkeypatch):
        original = inserts._guard

        def guard(dispatcher, layout, names, values, *, must_exist):
            is_key = names == layout.schema.primary_key and not must_exist
            guards = original(dispatcher, layout, names, values, must_exist=must_exist)
            return [] if must_exist == is_dropped and not is_key else guards

        monkeypatch.setattr(inserts, "_guard", guard)

    return plant


def unchecked_update(monkeypatch):
    original = updates._update_guard
    monkeypatch.setattr(updates, "_update_guard", lambda layout, write, _: original(layout, write, []))


def unvalidated_probes(monkeypatch):
    """Let the commit forget the reads of the checks, so that only a race violates a constraint."""
    original = Probe.counts

    def counts(self, values):
        found, reads = (yield from original(self, values)), self._overlay.reads
        reads.completed = [
            each for each in reads.completed if each.request.shape.projections != self._outputs
        ]
        return found

    monkeypatch.setattr(Probe, "counts", counts)


def unverified_references(monkeypatch):
    monkeypatch.setattr(Enforcement, "_verify_references", lambda *_: iter(()))


def unvalidated_load(monkeypatch):
    monkeypatch.setattr(Validation, "steps", lambda *_: iter(()))


def skipped_pages(monkeypatch):
    """Let DDL overlook the rows that it must validate or copy."""
    monkeypatch.setattr(SchemaChange, "pages", lambda *_: iter(()))


def incomplete_truncation(monkeypatch):
    original = truncation._delete_rows
    monkeypatch.setattr(
        truncation, "_delete_rows", lambda tx, change, _, *rest: original(tx, change, ["notes"], *rest)
    )


def unclaimed_keys(monkeypatch):
    monkeypatch.setattr(Claims, "_is_covered", lambda *_, **__: True)


def eager_counters(monkeypatch):
    original = Generation.__init__

    def init(self, backend, current, writes, earlier=None):
        for each in supplied_keys(writes):
            backend.sequences.take_values(each.schema, each.column, 0, each.key, is_exact=False)
        original(self, backend, current, writes, earlier)

    monkeypatch.setattr(Generation, "__init__", init)


# Each search starts at a seed that is known to find the bug, and continues if the workload changes.
PLANTS = {
    "no unique guard": (without_guards(False), "unique", 7),
    "no reference guard": (without_guards(True), "foreign key", 0),
    "unchecked update": (unchecked_update, "check", 13),
    "unvalidated probes": (unvalidated_probes, "", 32),
    "unverified references": (unverified_references, "foreign key", 6),
    "unvalidated load": (unvalidated_load, "", 2),
    "unvalidated constraint": (skipped_pages, "", 2),
    "incomplete rewrite": (skipped_pages, "lost", 1),
    "incomplete truncation": (incomplete_truncation, "truncation", 2),
    "unclaimed keys": (unclaimed_keys, "identity", 2),
    "eager counters": (eager_counters, "identity", 0),
}


@full_only
@pytest.mark.parametrize(
    "name", scaled(["no reference guard", "incomplete rewrite", "eager counters"], PLANTS)
)
def test_a_planted_bug_is_found(name, monkeypatch):
    plant, symptom, first = PLANTS[name]
    plant(monkeypatch)
    found = (each for seed in range(first, first + 200) for each in attempt(seed).violations)
    assert any(each.startswith(symptom or ("unique", "foreign key")) for each in found)
