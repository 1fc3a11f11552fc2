"""A sample of the concurrent queries on large tables, and planted bugs that the comparison must find."""

from collections import Counter

import pytest

from crescando.engine.scan.joins.kept import KeptIndex
from crescando.engine.storage.zones import Zones
from tests.query.composed.large.engine import PATHS
from tests.query.composed.large.history import EVENTS, differences
from tests.query.test_composed import oracle  # noqa: F401
from tests.scale import scaled


@pytest.fixture
def run(oracle):  # noqa: F811
    """Return a function that gives the first difference of a seed, and the counts up to there."""

    def first_difference(seed, n_rounds):
        counts = Counter()
        found = differences(oracle, seed, counts, 4_000, n_rounds)
        difference = next(found, None)
        found.close()
        return difference, counts

    return first_difference


@pytest.mark.parametrize("seed", scaled([2], range(5)))
def test_each_read_sees_one_recent_state(run, seed):
    difference, counts = run(seed, 1 + len(EVENTS))

    assert difference is None, str(difference)
    for path in PATHS.keys() - {"passes behind a sieve"} | {
        "reads during a commit"
    }:  # A sieve depends on timing.
        assert counts[path], path


def test_a_kept_lookup_that_misses_appended_rows_is_found(run, monkeypatch):
    uncovered = KeptIndex.uncovered
    monkeypatch.setattr(KeptIndex, "uncovered", lambda *args: [x for x in uncovered(*args) if x[0] == 0])
    difference, _ = run(4, 5)

    assert difference.found.rows != difference.expected.rows
    assert difference.found.error is None


def test_bounds_that_miss_an_update_are_found(run, monkeypatch):
    note = Zones.note_update
    monkeypatch.setattr(
        Zones, "note_update", lambda zones, column, _, version: note(zones, column, (), version)
    )
    # A compiled pipeline trusts the bounds with its addresses, so this seed uses the NumPy kernels.
    difference, _ = run(4, 5)

    assert difference.found.rows != difference.expected.rows
