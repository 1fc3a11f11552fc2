"""The kernels that consume bitmaps agree with plain Python."""

import numpy as np
import pytest

from crescando.compute import kernels
from crescando.compute.kernels.query_sets import (
    NO_MINIMUM,
    factorize_hashed,
    list_rows,
    reduce_lanes,
    reduce_rows,
)
from crescando.engine.scan.match.bitmaps import packed
from tests.compute.compiled import using


@pytest.mark.parametrize(("n_bitmaps", "n_rows"), [(1, 1), (7, 64), (64, 2_049), (75, 300), (130, 65)])
def test_rows_are_listed_and_reduced(kernel_set, n_bitmaps, n_rows):
    rng = np.random.default_rng(n_rows)
    masks = rng.random((n_bitmaps, n_rows)) < rng.choice([0, 0.001, 0.1, 0.9, 1], (n_bitmaps, 1))
    bitmaps = np.concatenate([packed(each) for each in masks])
    assert kernels.selected(list_rows)(bitmaps, masks.sum(axis=1)).tolist() == masks.nonzero()[1].tolist()
    cells, numbers = rng.integers(5, size=n_rows), rng.integers(-(2**40), 2**40, n_rows)
    sums, minima = kernels.selected(reduce_rows)(bitmaps, cells, 5, [(numbers, False), (numbers, True)])
    chosen = [[numbers[mask & (cells == cell)].tolist() for cell in range(5)] for mask in masks]
    assert sums.tolist() == [[sum(each) for each in row] for row in chosen]
    assert minima.tolist() == [[min(each, default=NO_MINIMUM) for each in row] for row in chosen]
    for dtype, bound in ((np.int32, 2**26), (np.int64, 2**50)):
        numbers = rng.choice([1 - bound, bound - 1, bound - 1, 5], 64 * bitmaps.shape[1]).astype(dtype)
        chosen = [[numbers[:n_rows][i::64][mask[i::64]].tolist() for i in range(64)] for mask in masks]
        sums, minima = (kernels.selected(reduce_lanes)(bitmaps, numbers, x).tolist() for x in (False, True))
        assert sums == [[sum(each) for each in row] for row in chosen]
        assert minima == [[min(each, default=np.iinfo(dtype).max) for each in row] for row in chosen]


def test_keys_are_numbered_in_order_while_the_kernel_set_changes():
    rng, table, known = np.random.default_rng(0), np.full((256, 2), -1), {}
    for turn in range(30):
        parents, keys = rng.integers(20, size=40), rng.choice([-(2**63), -1, 0, 1, 2, 2**32, 2**63 - 1], 40)
        numbers, firsts, n_used = np.empty(40, np.int64), np.empty(turn, np.int64), len(known)
        with using(rng.choice(["numpy", "numba"])):
            n_done, n_new = kernels.selected(factorize_hashed)(table, n_used, parents, keys, numbers, firsts)
        pairs = list(zip(parents.tolist(), keys.tolist(), strict=True))
        assert numbers[:n_done].tolist() == [known.setdefault(each, len(known)) for each in pairs[:n_done]]
        assert [pairs[each] for each in firsts[:n_new]] == list(known)[n_used:]
        assert n_done == 40 or (n_new == turn and pairs[n_done] not in known)
    assert len(known) > 100
