"""Locate ring positions and scopes within the key ranges that an engine owns.

A key range is a closed interval of 64-bit ring positions. A scope is an ascending tuple of key ranges.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.errors import InvariantError
from crescando.types import RING_MAX, KeyRange, Scope

U64 = NDArray[np.uint64]

NONE, WHOLE, PART = 0, 1, 2
"""Results of `coverage`."""


def checked_ranges(ranges: Iterable[KeyRange]) -> tuple[KeyRange, ...]:
    """Return the ranges as a tuple; raise `InvariantError` unless they are valid, disjoint and ascending."""
    checked = tuple(KeyRange(*key_range) for key_range in ranges)
    for low, high in checked:
        if not 0 <= low <= high <= RING_MAX:
            raise InvariantError(f"[{low}, {high}] is not a valid key range")
    for left, right in pairwise(checked):
        if left.high >= right.low:
            raise InvariantError(f"key ranges {left} and {right} are not disjoint and ascending")
    return checked


def range_index_of(position: U64, ranges: Sequence[KeyRange]) -> I64:
    """Return the index of the range that contains each position, or -1."""
    if not ranges:
        return np.full(len(position), -1)
    lows = np.array([key_range.low for key_range in ranges], np.uint64)
    highs = np.array([key_range.high for key_range in ranges], np.uint64)
    index = np.searchsorted(lows, position, side="right") - 1
    found: I64 = np.where((index >= 0) & (position <= highs[np.maximum(index, 0)]), index, -1)
    return found


def in_scope(position: U64, scope: Scope) -> Mask:
    """Return a mask of the positions that lie in a scope."""
    inside = np.zeros(len(position), np.bool_)
    for low, high in scope:
        inside |= (position >= np.uint64(low)) & (position <= np.uint64(high))
    return inside


def containing(ranges: Sequence[KeyRange], position: int) -> int:
    """Return the index of the key range that contains a position, or -1. The ranges ascend."""
    index = bisect_right(ranges, (position, 1 << 64)) - 1
    return index if index >= 0 and position <= ranges[index][1] else -1


def coverage(scope: Scope, key_range: KeyRange) -> int:
    """Return how much of a key range a scope covers: `NONE`, `PART` or `WHOLE`."""
    low = key_range.low
    touched = False
    for start, stop in scope:
        if stop < key_range.low or start > key_range.high:
            continue
        touched = True
        # `low` is the first position not yet covered; it stops at any gap, since the scope ascends.
        if start <= low:
            low = max(low, stop + 1)
    if low > key_range.high:
        return WHOLE
    return PART if touched else NONE


def check_owned(scope: Scope, ranges: Sequence[KeyRange]) -> None:
    """Raise `InvariantError` unless `ranges` cover the whole scope."""
    for key_range in scope:
        if coverage(tuple(ranges), key_range) != WHOLE:
            raise InvariantError(f"{key_range} is outside the key ranges of this engine")
