"""Stable sorts of small results, which keep the GIL because they are brief.

The NumPy versions, which also sort large results, are in `client.execution.clauses` and
`expressions.distinct`.

A *key* is a tuple: the values, the validity or an empty mask, the heap and offsets of strings or no offsets,
the number of bytes to ignore at the end of each string, and 1 for ascending or -1 for descending order.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
from numba import njit, types

from crescando.compute.kernels.base import I64, U8, Mask
from crescando.compute.kernels.jit import OPTIONS

_CANDIDATES_MIN = 32
"""A selection sorts its candidates no earlier than when there are this many more than it needs."""

_INT, _NEW_INTS = types.int64, types.int64[::1]
_INTS = types.Array(types.int64, 1, "A", readonly=True)
_MASK = types.Array(types.boolean, 1, "A", readonly=True)
_BYTES = types.Array(types.uint8, 1, "A", readonly=True)


def _brief(*signatures: Any) -> Callable[[Callable[..., Any]], Any]:
    options: dict[str, Any] = {**OPTIONS, "nogil": False}
    return njit(list(signatures), cache=True, **options)


def _helper(function: Any) -> Any:
    """Compile without reference counts, which would cost an atomic operation per array and comparison."""
    options: dict[str, Any] = {**OPTIONS, "forceinline": True, "no_cpython_wrapper": True, "_nrt": False}
    return njit(**options)(function)


@_helper
def _compare(key: Any, a: int, b: int) -> Any:
    """Return a number that is negative, zero or positive as row `a` is before, tied with or after `b`."""
    values, valid, heap, offsets, n_ignored, sign = key
    if len(valid) and not (valid[a] and valid[b]):
        return sign * (np.int64(valid[a]) - np.int64(valid[b]))
    x, y = values[a], values[b]
    if x == y:
        return 0
    if not len(offsets):
        return sign if x > y else -sign
    m, n = offsets[x + 1] - offsets[x] - n_ignored, offsets[y + 1] - offsets[y] - n_ignored
    for i in range(min(m, n)):
        left, right = heap[offsets[x] + i], heap[offsets[y] + i]
        if left != right:
            return sign if left > right else -sign
    return sign * (m - n)


@_helper
def _sort(key: Any, order: I64, start: int, stop: int, spare: I64) -> None:
    """Sort ``order[start:stop]`` by merging."""
    width = 1
    while width < stop - start:
        for first in range(start, stop - width, 2 * width):
            right, end = first + width, min(first + 2 * width, stop)
            if _compare(key, order[right - 1], order[right]) <= 0:
                continue
            for i in range(width):
                spare[i] = order[first + i]
            left, into = 0, first
            while left < width:
                if right < end and _compare(key, order[right], spare[left]) < 0:
                    order[into] = order[right]
                    right += 1
                else:
                    order[into] = spare[left]
                    left += 1
                into += 1
        width *= 2


@_helper
def _select(key: Any, order: I64, start: int, stop: int, wanted: int, spare: I64) -> Any:
    """Sort ``order[start:stop]`` as far as the index `wanted` and its ties; return where that part ends."""
    kept, at, bound = start, start, np.int64(-1)
    while at < stop:
        room = 2 * max(kept, wanted) - start + _CANDIDATES_MIN
        while at < stop and kept < room:
            if bound < 0 or _compare(key, order[at], bound) <= 0:
                order[kept] = order[at]
                kept += 1
            at += 1
        _sort(key, order, start, kept, spare)
        if kept > wanted:
            bound = order[wanted - 1]
            while _compare(key, order[kept - 1], bound) > 0:
                kept -= 1
    return kept


@_brief((_NEW_INTS, types.boolean[::1], _INT, _INT, _INTS, _MASK, _BYTES, _INTS, _INT, _INT))
def break_ties(
    order: I64,
    is_first: Mask,
    n_rows: int,
    wanted: int,
    values: I64,
    valid: Mask,
    heap: U8,
    offsets: I64,
    n_ignored: int,
    sign: int,
) -> tuple[int, bool]:
    """Sort each run of ties in ``order[:n_rows]`` by a further key, in which NULL is lowest.

    `is_first` marks the start of each run but the first. Rows that cannot be among the first `wanted` are
    dropped. Return the number of remaining rows, and whether any of them still tie.
    """
    key, spare = (values, valid, heap, offsets, n_ignored, sign), np.empty(n_rows, np.int64)
    start, has_ties = 0, False
    while start < min(n_rows, wanted):
        stop = start + 1
        while stop < n_rows and not is_first[stop]:
            stop += 1
        if stop - start > 1:
            stop = _select(key, order, start, stop, wanted, spare)
        for at in range(start + 1, stop):
            is_first[at] = _compare(key, order[at - 1], order[at]) != 0
            has_ties |= not is_first[at]
        start = stop
    return start, has_ties


@_brief((types.Array(types.int64, 2, "C", readonly=True),))
def rank_rows(keys: I64) -> tuple[I64, I64, I64]:
    """Sort by the keys of a matrix; return the order, the first row of each rank, and each row's rank."""
    n_rows = keys.shape[1]
    order, firsts, ranks = np.empty(n_rows, np.int64), np.empty(n_rows, np.int64), np.empty(n_rows, np.int64)
    is_first, no_bytes = np.zeros(n_rows, np.bool_), np.zeros(0, np.uint8)
    for at in range(n_rows):
        order[at] = at
    for n in range(len(keys)):
        if not break_ties(order, is_first, n_rows, n_rows, keys[n], is_first[:0], no_bytes, order[:0], 0, 1)[
            1
        ]:
            break
    n_ranks = 0
    for at in range(n_rows):
        if at == 0 or is_first[at]:
            firsts[n_ranks] = order[at]
            n_ranks += 1
        ranks[order[at]] = n_ranks - 1
    return order, firsts[:n_ranks], ranks


@_brief(*[(_INTS, _MASK, _BYTES, types.Array(x, 1, "A", readonly=True)) for x in (types.uint32, _INT)])
def copy_strings(codes: I64, valid: Mask, heap: U8, offsets: Any) -> tuple[U8, I64]:
    """Return the heap and offsets of one string per code, which is empty for NULL."""
    ends = np.zeros(len(codes) + 1, np.int64)
    for row in range(len(codes)):
        is_null = len(valid) > 0 and not valid[row]
        ends[row + 1] = ends[row] + (
            0 if is_null else np.int64(offsets[codes[row] + 1] - offsets[codes[row]])
        )
    copied = np.empty(ends[len(codes)], np.uint8)
    for row in range(len(codes)):
        for i in range(ends[row + 1] - ends[row]):
            copied[ends[row] + i] = heap[offsets[codes[row]] + i]
    return copied, ends
