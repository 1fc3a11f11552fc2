"""The comparison kernels agree with plain arithmetic on every encoding and alignment."""

import numpy as np
import pytest

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.compute.kernels import comparing
from crescando.compute.kernels.comparing import float_keys, select, sweep, verify
from crescando.engine.scan.match.bitmaps import packed
from tests.scale import quick_cover

ENCODINGS = [("u1", 0, 1), ("i1", -7, 1), ("i2", 10**15, 1000), ("i3", -99, 60), ("i4", 5, 1), ("i8", 0, 1)]
ENCODINGS += [("i2", 0, -100), ("i3", 0, -1), ("f8", 0, 0)]
FLOATS = [-np.inf, -1.5, -0.0, 0.0, 5e-324, np.inf, np.nan, -np.nan]


def _column(rng, n_rows, kind, base, scale):
    first, half = int(rng.integers(20)), 1 << 8 * int(kind[1]) - 1
    extremes = [0, 1, 127, 128, 255] if kind == "u1" else [-half, -1, 0, 1, half - 1]
    numbers = rng.choice(FLOATS if scale == 0 else np.array(extremes, np.int64), first + n_rows)
    stored = numbers.view(np.uint8).reshape(-1, 8)[:, :3].copy() if kind == "i3" else numbers.astype(kind)
    valid = rng.random(len(numbers)) < rng.choice([0.8, 1.0])
    bits = None if valid.all() else np.packbits(valid, bitorder="little")
    keys = base + scale * numbers if scale > 0 else float_keys(numbers / (-scale or 1))
    return (stored, base, scale, bits, first), keys[first:], valid[first:]


def _interval(rng, keys):
    near = [int(key) + step for key in rng.choice(keys, 2) for step in (-1, 0, 0, 1)]
    return rng.choice([KEY_MIN, KEY_MAX, *(key for key in near if KEY_MIN <= key <= KEY_MAX)], 2)


@quick_cover
@pytest.mark.parametrize("n_rows", [1, 63, 64, 65, 4_095, 4_097, 8_300])
def test_programs_select_exactly_the_matching_rows(kernel_set, n_rows):
    rng = np.random.default_rng(n_rows)
    columns, keys, valid = zip(*(_column(rng, n_rows, *each) for each in ENCODINGS), strict=True)

    def program(depth):
        if depth and rng.random() < 0.7:
            codes, masks = zip(*(program(depth - 1) for _ in range(3)), strict=True)
            if rng.random() < 0.4:
                return codes[0] + codes[1], masks[0] & masks[1]
            body = [each for code in codes for each in [(0, 0, 0, comparing.OR_NEXT), *code]][1:]
            return [(0, 0, 0, comparing.OR_BEGIN), *body, (0, 0, 0, comparing.OR_END)], np.any(masks, axis=0)
        index, kind = rng.integers(len(columns)), rng.integers(comparing.INSIDE, comparing.OR_BEGIN)
        low, high = _interval(rng, keys[index])
        mask = (keys[index] >= low) & (keys[index] <= high)
        if kind == comparing.HAS_BIT:
            index, low, high = 4, rng.integers(32), rng.integers(2)
            mask = (keys[index] - 5) >> low & 1 != high
        known = valid[index]
        mask = {comparing.OUTSIDE: ~mask, comparing.IS_NULL: ~known, comparing.NOT_NULL: known}.get(
            kind, mask
        )
        return [(index, low, high, kind)], mask

    codes, expected = zip(*(program(3) for _ in range(80)), strict=True)
    starts, table = np.cumsum([0, *map(len, codes)]), np.concatenate(codes)
    for visible in (None, rng.random((1, n_rows)) < 0.5, rng.random((80, n_rows)) < 0.9):
        among = None if visible is None else np.concatenate([packed(each) for each in visible])
        found, counts = kernels.selected(select)(columns, n_rows, starts, table, np.arange(80), among)
        masks = np.array(expected) if visible is None else expected & visible
        assert np.array_equal(found, np.concatenate([packed(each) for each in masks]))
        assert np.array_equal(counts, masks.sum(axis=1))


@pytest.mark.parametrize("n_rows", [1, 63, 64, 65, 4_095, 4_096, 4_097, 8_300])
def test_sweep_and_verify_find_exactly_the_matching_pairs(kernel_set, n_rows):
    rng = np.random.default_rng(n_rows)
    columns, keys, valid = zip(*(_column(rng, n_rows, *each) for each in ENCODINGS), strict=True)
    expected = np.ones((60, n_rows), np.bool_)
    table, starts = [], [0]
    for matches in expected:
        for index in rng.permutation(len(columns))[: rng.integers(1, 4)]:
            low, high = sorted(_interval(rng, keys[index]))
            table.append((index, low, high, comparing.COMPARE))
            matches &= (keys[index] >= low) & (keys[index] <= high) & valid[index]
        table.append((len(columns), 0, 0, comparing.COMPARE))  # A skipped column.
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
