"""The kernels that order strings agree with Python's comparison of bytes."""

from itertools import pairwise
from random import Random

import numpy as np
import pytest

from crescando.compute import kernels
from crescando.compute.columns import dictionary
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.expressions.string_order import leading_strings
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.string_order import CONTINUES, leading_keys
from crescando.schema import DataType

PREFIXES = b"", b"\0", b"seven b", b"8 bytes.", b"\xff" * 21, b"long" * 70


@pytest.fixture(params=range(12))
def rows(request, monkeypatch, kernel_set):
    """Some codes with their dictionary and their strings. They have zero bytes, and many are prefixes."""
    monkeypatch.setattr(dictionary, "RANKED_MAX", 0)
    monkeypatch.setattr(dictionary, "DECODED_MAX", 16)
    chance = Random(request.param)
    prefixes = PREFIXES[request.param :][:1] or chance.sample(PREFIXES, 3)
    strings = [
        chance.choice(prefixes) + bytes(chance.choices(b"\0\0a\x80", k=chance.choice((0, 1, 3, 7, 8, 9, 17))))
        for _ in range(chance.choice((1, 9, 900, 900)))
    ]
    found = Dictionary(binary=True)
    codes = np.concatenate(
        [found.intern(strings[start : start + 50]) for start in range(0, len(strings), 50)]
    )
    return found, codes, strings


def test_keys_order_their_strings(rows):
    found, codes, strings = rows
    keys, n_shared = kernels.selected(leading_keys)(*found.slices(codes))
    assert np.array_equal(keys, leading_keys(*found.slices(codes))[0])
    assert len({each[:n_shared] for each in strings}) == 1
    ordered = sorted(zip(strings, keys.tolist(), strict=True))
    for (string, key), (following, next_key) in pairwise(ordered):
        assert key < next_key or (key == next_key and (string == following or key & 0xFF == CONTINUES))


def test_comparisons(rows):
    found, codes, strings = rows
    for other in b"", strings[0], strings[-1][:-1], strings[0] + b"\0":
        sides = found.compared_with(codes, np.frombuffer(other, np.uint8))
        assert sides.tolist() == [(each > other) - (each < other) for each in strings]


@pytest.mark.parametrize("choose", [min, max])
def test_extremes(rows, choose):
    found, codes, strings = rows
    groups = np.arange(len(codes)) % 5 * 2
    expected = [
        choose(range(group, len(codes), 5), key=strings.__getitem__) for group in range(5)[: len(codes)]
    ]
    assert found.extremes(codes, groups, 11, greatest=choose is max).tolist() == expected


@pytest.mark.parametrize("is_descending", [False, True])
def test_leading_strings_include_the_first_of_each_group(rows, is_descending):
    found, codes, strings = rows
    groups, limits, valid = np.arange(len(codes)) % 4, [0, 1, 30, 10**15], np.arange(len(codes)) % 11 != 10
    value = Value(DataType.BYTES, codes, valid, None, found)
    kept = set(leading_strings(groups, np.array(limits), value, is_descending=is_descending).tolist())
    for group, limit in enumerate(limits):
        keys = {row: (valid[row], strings[row] * int(valid[row])) for row in range(group, len(codes), 4)}
        first = set(sorted(keys.values(), reverse=is_descending)[:limit])
        needed = {row for row, key in keys.items() if key in first}
        assert needed <= kept
        assert len(kept & keys.keys()) <= len(needed) + 64 + min(limit, 64) + 31
