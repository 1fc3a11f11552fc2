"""A sample of the concurrent queries on large tables, and planted bugs that the comparison must find."""

from collections import Counter

import pytest

from crescando.engine.storage.indexes import SegmentIndex
from crescando.engine.storage.zones import Zones
from tests.query.composed.large.engine import PATHS, ZONED_ROWS
from tests.query.composed.large.history import EVENTS, differences
from tests.query.test_composed import oracle  # noqa: F401
from tests.scale import full_only, scaled


@pytest.fixture
def run(oracle):  # noqa: F811
    """Return a function that gives the first difference of a seed, and the counts up to there."""

    def first_difference(seed, n_rounds, n_rows=4_000, events=EVENTS):
        counts = Counter()
        found = differences(oracle, seed, counts, n_rows, n_rounds, events)
        difference = next(found, None)
        found.close()
        return difference, counts

    return first_difference


@pytest.mark.parametrize("seed", scaled([5], [0, 2, 3, 5, 6]))
def test_each_read_sees_one_recent_state(run, seed):
    events = scaled(("first NULL", "purge"), EVENTS)
    difference, counts = run(seed, 1 + len(events), ZONED_ROWS + 2_000, events)

    assert difference is None, str(difference)
    is_sole = seed % 5 in (0, 2, 4)
    for path in PATHS.keys() | {"reads during a commit"}:
        assert counts[path] or ("short way" in path and not is_sole), path


@full_only
@pytest.mark.parametrize("seed", [1, 4])
def test_the_numpy_kernels_agree_on_small_zones(run, seed):
    difference, counts = run(seed, 1 + len(EVENTS))

    assert difference is None, str(difference)
    assert counts["programs from the log"]


@full_only
def test_an_index_that_misses_appended_rows_is_found(run, monkeypatch):
    monkeypatch.setattr(SegmentIndex, "n_behind", lambda index, _: len(index.request) - 1)
    difference, _ = run(4, 5)

    assert difference.found.rows != difference.expected.rows
    assert difference.found.error is None


@full_only
def test_bounds_that_miss_an_update_are_found(run, monkeypatch):
    note = Zones.note_update
    monkeypatch.setattr(
        Zones, "note_update", lambda zones, column, _, version: note(zones, column, (), version)
    )
    # A compiled program trusts the bounds with its addresses, so this seed uses the NumPy kernels.
    difference, _ = run(4, 5)

    assert difference.found.rows != difference.expected.rows
