"""The index of a merge finds one row for each key, and reports the others."""

import numpy as np
import pytest

from crescando.engine.scan.branches.key_table import KeyTable


@pytest.mark.parametrize("stride", [1, 1 << 20, -(1 << 52)], ids=["dense", "strided", "extreme"])
@pytest.mark.parametrize("n_words", [1, 2])
def test_lookups_equal_a_dictionary(stride, n_words):
    random = np.random.default_rng(0)
    words = [stride * random.integers(-900, 900, 2_000), random.integers(0, 2, 2_000)][:n_words]
    added = np.flatnonzero(random.random(2_000) < 0.7)
    table = KeyTable(words, len(added), (int(words[0].min()), int(words[0].max())))
    repeated = dict(pair for x in np.array_split(added, 7) for pair in zip(*table.add(x), strict=True))
    keys = list(zip(*(each.tolist() for each in words), strict=True))
    expected = {keys[row]: row for row in added if row not in repeated}
    assert len(expected) + len(repeated) == len(added)
    assert all(expected[keys[row]] == indexed for row, indexed in repeated.items())
    probes = [stride * random.integers(-1_000, 1_000, 3_000), random.integers(0, 3, 3_000)][:n_words]
    wanted = zip(*(each.tolist() for each in probes), strict=True)
    assert table.find(probes).tolist() == [expected.get(key, -1) for key in wanted]
