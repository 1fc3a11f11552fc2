"""Transactions and feeds under seeded faults, and planted bugs that the serial replay must find."""

from collections import Counter

import numpy as np
import pytest
from msgspec.structs import replace

from crescando.client.bulk.snapshot import Snapshot
from crescando.client.execution.local_rows import physical_rows
from crescando.client.transactions.buffer.limits import LimitedShape
from crescando.client.transactions.buffer.read_point import ReadPoint
from crescando.client.transactions.buffer.reads import ReadSet
from crescando.client.transactions.commit import certification as commit
from crescando.compute.statement.shape import Apply, Parameter
from crescando.roles.storage import change_log, validation
from crescando.routing.ecast.application import Application
from crescando.schema import DataType
from crescando.testing.runs import WORLDS
from crescando.testing.simulation.transactions import TRANSACTION_SITUATIONS
from tests.scale import full_only, scaled

pytestmark = pytest.mark.simulation

attempt = WORLDS["transactions"].attempt


def test_one_seed_is_correct():
    verdict = attempt(10)
    assert verdict.is_correct, verdict.violations[:3]


@full_only
@pytest.mark.parametrize("first", range(10, scaled(20, 110), 10))
def test_seeds_are_correct(first):
    counted = Counter()
    for seed in range(first, first + 10):
        verdict = attempt(seed)
        assert verdict.is_correct, (seed, verdict.violations[:3])
        counted.update(verdict.counted)
    assert all(counted[name] for name in TRANSACTION_SITUATIONS), counted


@full_only
def test_a_seed_is_deterministic():
    assert attempt(3) == attempt(3)


def unchecked(is_skipped):
    """Return a plant that commits without some reads."""

    def plant(monkeypatch):
        original = commit.commit

        def planted(sender, overlays, writes, on_sent):
            for overlay in overlays if writes else ():
                overlay.reads.completed = [x for x in overlay.reads.completed if not is_skipped(x, overlay)]
            return original(sender, overlays, writes, on_sent)

        monkeypatch.setattr("crescando.client.transactions.commit.ending.commit", planted)

    return plant


def is_of_written_row(read, overlay):
    return any(key in overlay._rows for key in read.keys)


def phantom(monkeypatch):
    """Validate only reads that found rows."""
    original = ReadSet._record

    def record(self, read, digest, positions):
        original(self, read, digest, positions)
        if digest == 0 and not read.keys:
            self.completed.pop()

    monkeypatch.setattr(ReadSet, "_record", record)


def live_snapshot(monkeypatch):
    """Read the live tables in place of the snapshot."""

    def submit(self, requests, pendings):
        self._dispatcher.backend.submit_batch(requests, pendings)

    monkeypatch.setattr(Snapshot, "submit", submit)


def limit_without_earlier_rows(monkeypatch):
    """Validate a read with a limit on the rows that it returned, and not on new rows before them."""
    original = LimitedShape.resolve

    def resolve(self, request, outcome):
        result, bounded, rows = original(self, request, outcome)
        keys = tuple(row[0] for row in physical_rows(rows))
        returned = Apply(
            "in", (self.shape.projections[0].term, Parameter(0, DataType.INT64, True)), DataType.BOOL
        )
        return (
            result,
            replace(bounded, shape=replace(bounded.shape, where=returned), parameters=(keys,)),
            rows,
        )

    monkeypatch.setattr(LimitedShape, "resolve", resolve)


def unvalidated_report(monkeypatch):
    monkeypatch.setattr(ReadPoint, "is_found", True)


def purge_across_a_cut(monkeypatch):
    """Let the surviving event take the place of the first that it replaces."""
    original = change_log.latest

    def latest(events, schema):
        kept = original(events, schema)
        np.copyto(kept.position, kept.purged, where=kept.purged >= 0)
        return kept.with_purged(np.full(len(kept), -1))

    monkeypatch.setattr(change_log, "latest", latest)


def shared_scan_despite_overlap(monkeypatch):
    monkeypatch.setattr(validation.WrittenRanges, "overlap", lambda self, read: False)


def starved_of_votes(monkeypatch):
    monkeypatch.setattr(Application, "lift_credit", lambda self, lift: None)


# Each search starts at a seed that is known to find the bug, and continues if the workload changes.
PLANTS = {
    "lost update": (unchecked(is_of_written_row), "serial", 0),
    "write skew": (unchecked(lambda read, overlay: not is_of_written_row(read, overlay)), "serial", 0),
    "phantom": (phantom, "serial", 5),
    "live snapshot": (live_snapshot, "serial: report", 3),
    "limit": (limit_without_earlier_rows, "serial", 5),
    "unvalidated report": (unvalidated_report, "serial", 14),
    "purge across a cut": (purge_across_a_cut, "mirror", 5),
    "shared scan": (shared_scan_despite_overlap, "serial", 48),
    "starved": (starved_of_votes, "", 7),
}


@pytest.mark.parametrize("name", scaled(["purge across a cut"], PLANTS))
def test_a_planted_bug_is_found(name, monkeypatch):
    plant, symptom, first = PLANTS[name]
    plant(monkeypatch)
    found = (each for seed in range(first, first + 100) for each in attempt(seed).violations)
    assert any(each.startswith(symptom) and "the run failed" not in each for each in found)
