"""An index of as many keys as a large upsert has."""

import numpy as np

from crescando.engine.scan.match.index import PointIndex


def test_a_probe_compares_few_of_two_million_keys():
    keys = np.arange(2_000_000) * 10
    index, probed = PointIndex(keys, np.arange(len(keys))), np.arange(0, 20_000_000, 101)
    assert np.diff(index._heads).mean() <= 4
    found = np.concatenate([keys[operations] for _, operations in index.probe(probed)])
    assert found.tolist() == probed[probed % 10 == 0].tolist()
