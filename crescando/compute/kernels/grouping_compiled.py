"""The numba versions of `crescando.compute.kernels.grouping`."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64
from crescando.compute.kernels.jit import compiled
from crescando.compute.kernels.probing import GOLDEN

_PAIR = "UniTuple(int64[::1], 2)"


@compiled(f"{_PAIR}(int64[::1], int64)")
def group_order(groups: I64, n_groups: int) -> tuple[I64, I64]:
    """Counting sort; see `grouping.group_order`."""
    offsets = np.zeros(n_groups + 1, np.int64)
    for i in range(groups.size):
        if groups[i] >= 0:
            offsets[groups[i] + 1] += 1
    for g in range(n_groups):
        offsets[g + 1] += offsets[g]
    order = np.empty(offsets[n_groups], np.int64)
    cursor = offsets[:-1].copy()
    for i in range(groups.size):
        group = groups[i]
        if group >= 0:
            order[cursor[group]] = i
            cursor[group] += 1
    return order, offsets


@compiled(f"{_PAIR}(int64[::1], int64)")
def group_ranks(groups: I64, n_groups: int) -> tuple[I64, I64]:
    """Rank rows by group; see `grouping.group_ranks`."""
    offsets = np.zeros(n_groups + 1, np.int64)
    for i in range(groups.size):
        if groups[i] >= 0:
            offsets[groups[i] + 1] += 1
    for g in range(n_groups):
        offsets[g + 1] += offsets[g]
    cursor = offsets.copy()
    ranks = np.empty(groups.size, np.int64)
    for i in range(groups.size):
        group = groups[i] if groups[i] >= 0 else n_groups
        ranks[i] = cursor[group]
        cursor[group] += np.int64(group < n_groups)
    return ranks, offsets


_WIDER = (("uint8", "int32"), ("int16", "int32"))
"""Codes are stored narrow and returned as int32."""


@compiled(
    *[
        f"void({wide}[::1], int64[::1], {narrow}[::1], int64[::1])"
        for narrow, wide in (*((kind, kind) for kind in ("uint8", "int16", "int32", "int64")), *_WIDER)
    ]
)
def scatter(into: NDArray[Any], positions: I64, data: NDArray[Any], rows: I64) -> None:
    """Copy rows to positions; see `grouping.scatter`."""
    for i in range(positions.size):
        into[positions[i]] = data[rows[i]]


@compiled("UniTuple(int32[::1], 2)(int32[::1], int64)")
def factorize_codes(codes: I32, n_codes: int) -> tuple[I32, I32]:
    """Number the distinct codes; see `grouping.factorize_codes`."""
    width = np.int64(4)
    while (np.int64(1) << width) < 2 * codes.size:
        width += 1
    size = np.int64(1) << width
    numbers = np.empty(codes.size, np.int32)
    used = np.empty(codes.size, np.int32)
    count = np.int32(0)
    if n_codes <= size:
        table = np.full(n_codes, -1, np.int32)
        for i in range(codes.size):
            number = table[codes[i]]
            if number < 0:
                number = count
                table[codes[i]] = number
                used[count] = codes[i]
                count += 1
            numbers[i] = number
    else:
        # Few of the possible codes occur, so a hash table is smaller than a direct table.
        table = np.full(size, -1, np.int32)
        shift = np.uint64(64 - width)
        for i in range(codes.size):
            slot = np.int64((np.uint64(np.int64(codes[i])) * GOLDEN) >> shift)
            while table[slot] >= 0 and used[table[slot]] != codes[i]:
                slot = (slot + 1) & (size - 1)
            number = table[slot]
            if number < 0:
                number = count
                table[slot] = number
                used[count] = codes[i]
                count += 1
            numbers[i] = number
    return used[:count].copy(), numbers
