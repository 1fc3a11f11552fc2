"""Locate ring positions and scopes within the key ranges that an engine owns.

A key range is a closed interval of 64-bit ring positions. A scope is an ascending tuple of key ranges.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.sort_keys import I64, Mask
from crescando.errors import InvariantError
from crescando.types import RING_MAX, KeyRange, Scope

U64 = NDArray[np.uint64]

NONE, WHOLE, PART = 0, 1, 2
"""Results of `coverage`."""


def checked_arcs(arcs: Iterable[KeyRange]) -> tuple[KeyRange, ...]:
    """Return the ranges as a tuple; raise `InvariantError` unless they are valid, disjoint and ascending."""
    stated = tuple(KeyRange(*arc) for arc in arcs)
    for low, high in stated:
        if not 0 <= low <= high <= RING_MAX:
            raise InvariantError(f"[{low}, {high}] is not a valid key range")
    for left, right in pairwise(stated):
        if left.high >= right.low:
            raise InvariantError(f"key ranges {left} and {right} are not disjoint and ascending")
    return stated


def arc_of(position: U64, arcs: Sequence[KeyRange]) -> I64:
    """Return the index of the range that contains each position, or -1."""
    if not arcs:
        return np.full(len(position), -1)
    lows = np.array([arc.low for arc in arcs], np.uint64)
    highs = np.array([arc.high for arc in arcs], np.uint64)
    place = np.searchsorted(lows, position, side="right") - 1
    found: I64 = np.where((place >= 0) & (position <= highs[np.maximum(place, 0)]), place, -1)
    return found


def lie_in(position: U64, scope: Scope) -> Mask:
    """Return a mask of the positions that lie in a scope."""
    inside = np.zeros(len(position), np.bool_)
    for low, high in scope:
        inside |= (position >= np.uint64(low)) & (position <= np.uint64(high))
    return inside


def cover_arc(scope: Scope, arc: KeyRange) -> int:
    """Return how much of a key range a scope covers: `NONE`, `PART` or `WHOLE`."""
    low = arc.low
    touched = False
    for start, stop in scope:
        if stop < arc.low or start > arc.high:
            continue
        touched = True
        # `low` is the first position not yet covered; it stops at any gap, since the scope ascends.
        if start <= low:
            low = max(low, stop + 1)
    if low > arc.high:
        return WHOLE
    return PART if touched else NONE


def check_held(scope: Scope, arcs: Sequence[KeyRange]) -> None:
    """Raise `InvariantError` unless `ranges` cover the whole scope."""
    for key_range in scope:
        if cover_arc(tuple(arcs), key_range) != WHOLE:
            raise InvariantError(f"{key_range} is outside the key ranges of this engine")
