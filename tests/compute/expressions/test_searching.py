"""The hashed search finds what a binary search does."""

import numpy as np
import pytest

from crescando.compute.expressions.searching import HASHED_ROWS_MIN, candidates


@pytest.mark.parametrize("n_wanted", [1, HASHED_ROWS_MIN, 5 * HASHED_ROWS_MIN])
@pytest.mark.parametrize(("n_keys", "bound"), [(1, 3), (50, 40), (3_000, 1 << 63), (3_000, 10_000)])
def test_it_finds_the_last_occurrence(n_keys, bound, n_wanted):
    rng = np.random.default_rng(n_keys)
    ordered = np.sort(rng.integers(-bound, bound, n_keys))
    wanted = rng.choice(np.append(ordered, rng.integers(-bound, bound, n_keys)), n_wanted)
    last = {key: index for index, key in enumerate(ordered.tolist())}
    at = candidates(ordered, wanted)
    assert np.where(ordered[at] == wanted, at, -1).tolist() == [last.get(x, -1) for x in wanted.tolist()]
