"""The comparison kernels agree with plain arithmetic on every encoding and alignment."""

import numpy as np
import pytest

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.engine.kernels.comparing import sweep, verify

ENCODINGS = [("u1", 0, 1), ("i1", -7, 1), ("i2", 10**15, 1000), ("i3", -99, 60), ("i4", 5, 1), ("i8", 0, 1)]


def _column(rng, n_rows, kind, base, scale):
    first, half = int(rng.integers(20)), 1 << 8 * int(kind[1]) - 1
    extremes = [0, 1, 127, 128, 255] if kind == "u1" else [-half, -1, 0, 1, half - 1]
    numbers = rng.choice(np.array(extremes, np.int64), first + n_rows)
    stored = numbers.view(np.uint8).reshape(-1, 8)[:, :3].copy() if kind == "i3" else numbers.astype(kind)
    valid = rng.random(len(numbers)) < rng.choice([0.8, 1.0])
    bits = None if valid.all() else np.packbits(valid, bitorder="little")
    return (stored, base, scale, bits, first), (base + scale * numbers)[first:], valid[first:]


@pytest.mark.parametrize("n_rows", [1, 63, 64, 65, 4_095, 4_096, 4_097, 8_300])
def test_sweep_and_verify_find_exactly_the_matching_pairs(kernel_set, n_rows):
    rng = np.random.default_rng(n_rows)
    columns, keys, valid = zip(*(_column(rng, n_rows, *each) for each in ENCODINGS), strict=True)
    expected = np.ones((60, n_rows), np.bool_)
    table, starts = [], [0]
    for matches in expected:
        for index in rng.permutation(len(columns))[: rng.integers(1, 4)]:
            near = [int(key) + step for key in rng.choice(keys[index], 2) for step in (-1, 0, 0, 1)]
            ends = [KEY_MIN, KEY_MAX, *(key for key in near if KEY_MIN <= key <= KEY_MAX)]
            low, high = sorted(rng.choice(ends, 2))
            table.append((index, low, high))
            matches &= (keys[index] >= low) & (keys[index] <= high) & valid[index]
        table.append((len(columns), 0, 0))  # A skipped column.
        starts.append(len(table))
    columns, starts, table = [*columns, None], np.array(starts), np.array(table)
    assert expected.any()

    swept = np.zeros(expected.shape, np.int64)
    for rows, operations in kernels.selected(sweep)(columns, n_rows, starts, table, np.arange(60), 500):
        np.add.at(swept, (operations, rows), 1)
    assert np.array_equal(swept, expected)

    operations, rows = np.divmod(np.arange(expected.size), n_rows)
    rows, operations = kernels.selected(verify)(columns, starts, table, rows, operations)
    assert np.array_equal((operations, rows), expected.nonzero())
