"""Single-row access to segments, and their key locators."""

import math
from random import Random

import numpy as np
import pytest

from crescando.compute.columns.dictionary import Dictionary
from crescando.engine.storage.locator import hash_key, hash_keys
from crescando.engine.storage.recoding import RecodedColumn
from crescando.engine.storage.segment import Segment
from crescando.schema import DataType

EDGES = [sign * (1 << bits) + step for bits in (7, 15, 23, 31) for sign in (1, -1) for step in (0, -1)]


def values_of(stored):
    rows, lane, bits = range(stored.n_rows), stored.data[0], stored.valid.get(0)
    whole = lane[: stored.n_rows].tolist()
    assert repr([lane.item(row) for row in rows]) == repr(whole)
    return repr([whole[row] if bits is None or bits.item(row) else None for row in rows])


@pytest.mark.parametrize(
    ("kind", "domain"),
    [
        (DataType.INT64, [0, None, *EDGES, -(1 << 63)]),
        (DataType.INT64, [(1 << 63) - 1, -(1 << 63), None, 0]),
        (DataType.INT16, [None, 32_767, -32_768, 0]),
        (DataType.TIMESTAMP, [6 * 10**14, 6 * 10**14 - 60_000_000, 6 * 10**14 + 1_000, None, 1]),
        (DataType.FLOAT64, [0.0, -3.0, 0.1, None, 655.36, -0.0, math.nan, math.inf]),
        (DataType.FLOAT64, [1.0, math.nan]),
        (DataType.STRING, [0, 255, None, 256, 32_767, 32_768]),
        (DataType.BOOL, [True, None, False]),
    ],
)
def test_single_rows_widen_the_encoding_and_leave_snapshots_alone(kind, domain, kernel_set):
    random, segment, expected = Random(0), Segment(0, 256, {0: kind}), []
    for step in range(6 * len(domain)):
        still, before = segment.snapshot() if step % 5 == 0 else None, repr(expected)
        value = domain[step // 6 if step % 2 else random.randint(0, step // 6)]
        if expected and random.random() < 0.5:
            row = random.randrange(len(expected))
            segment.put(row, {0: value})
            expected[row] = value
        else:
            segment.append({0: value}, 0)
            expected.append(value)
        assert values_of(segment) == repr(expected)
        assert still is None or values_of(still) == before
        assert segment.n_bytes == sum(size for _, size in segment._arrays(segment.n_rows))


def test_the_locator_follows_appends_deletes_recoding_and_compaction(kernel_set):
    n, random = 140_000, np.random.default_rng(0)
    segment = Segment(0, 1 << 18, {0: DataType.STRING, 1: DataType.INT64})
    numbers = random.permutation(n)
    segment.store(0, slice(0, n), (numbers % 3).astype(np.int32), None)
    segment.store(1, slice(0, n), numbers // 3 - 50, None)
    segment.n_rows = n
    words = [np.arange(900) % 4, np.arange(900) // 4 - 60]
    keys = list(zip(*(word.tolist() for word in words), strict=True))

    def check():
        rows = (segment.live_rows() & (segment.data[1][: segment.n_rows] < 200)).nonzero()[0].tolist()
        held = {(segment.data[0].item(row), segment.data[1].item(row)): row for row in rows}
        expected, locator = [held.get(key, -1) for key in keys], segment.locator((0, 1))
        assert [locator.find_one(segment, key, hash_key(key)) for key in keys] == expected
        found = locator.find(segment, words, hash_keys(words))
        assert list(zip(*found, strict=True)) == sorted((r, k) for k, r in enumerate(expected) if r >= 0)
        return found

    before = segment.n_bytes
    rows, found = check()
    assert 3 * n <= segment.n_bytes - before <= 3.26 * n
    segment.mark_deleted(rows[::2])
    check()
    for index in found[::4]:
        segment.append(dict(enumerate(keys[index])), 0)
    check()
    recode(segment, 0, np.array([3, 0, 1]))
    check()
    segment.compact()
    check()


def recode(segment, column_id, mapping):
    column, bits = RecodedColumn(segment, column_id), segment.valid.get(column_id)
    while column.n_pending:
        rows = column.take_pending(1_000)
        column.store(rows, mapping[segment.data[column_id][rows]], None if bits is None else bits[rows])
    column.install()
    column.stale.close()


def test_single_strings_in_a_large_dictionary(kernel_set):
    pool = Dictionary(map(str, range(5_000)))
    strings = ["17", "", "é", *("x\0" * n for n in range(1, 40))]
    codes = list(map(pool.intern_one, strings))
    assert codes == [17, *range(5_000, 5_041)] == list(map(pool.find, strings))
    assert [pool.string(code, 1 << 20) for code in codes] == strings
