"""The kernels for limits and zones agree with plain definitions."""

import numpy as np

from crescando.compute import kernels
from crescando.compute.kernels.limits import within_limits
from crescando.compute.kernels.zones import exclude_zones

KEYS = np.array([-(1 << 63), *range(-9, 9), (1 << 63) - 1])


def test_each_read_keeps_its_least_keys_with_ties(kernel_set):
    rng = np.random.default_rng(0)
    for n in range(120):
        reads, keys, limits = rng.integers(0, 3, n), rng.choice(KEYS, n), rng.choice([0, 1, 2, 7, 1 << 62], 4)
        n_before = ((reads == reads[:, None]) & (keys < keys[:, None])).sum(axis=1)

        kept = kernels.selected(within_limits)(reads, keys, limits)

        assert kept.tolist() == np.flatnonzero(n_before < limits[reads]).tolist()


def test_a_zone_stays_if_a_stray_or_its_middle_overlaps(kernel_set):
    rng = np.random.default_rng(0)
    ends, (low, high) = np.sort(rng.choice(KEYS, (50, 6))), np.sort(rng.choice(KEYS, (2, 40)), axis=0)
    selected = rng.random((40, 53)) < 0.8
    expected = selected.copy()
    for row, start, stop in zip(expected, low, high, strict=True):
        row[2:52] &= ((ends >= start) & (ends <= stop)).any(axis=1) | (
            (ends[:, 2] <= stop) & (ends[:, 3] >= start)
        )

    kernels.selected(exclude_zones)(ends, low, high, selected, 2)

    assert selected.tolist() == expected.tolist()
