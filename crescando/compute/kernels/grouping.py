"""NumPy versions of the kernels that group, renumber and scatter rows by small integer keys."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, kernel


@kernel
def group_order(groups: I64, n_groups: int) -> tuple[I64, I64]:
    """Stably sort group numbers below `n_groups`, omitting negative ones.

    Return ``(order, offsets)``: the rows of group g are ``order[offsets[g]:offsets[g + 1]]``.
    """
    # NumPy sorts 16-bit integers by radix, in linear time.
    order = np.argsort(groups.astype(np.int16) if n_groups < 1 << 15 else groups, kind="stable")
    order = order[int(np.count_nonzero(groups < 0)) :]
    offsets = np.zeros(n_groups + 1, np.int64)
    np.cumsum(np.bincount(groups[order], minlength=n_groups), out=offsets[1:])
    return order, offsets


@kernel
def group_ranks(groups: I64, n_groups: int) -> tuple[I64, I64]:
    """Return each row's rank in the order of `group_order`, and the same offsets.

    All rows with a negative group get the rank after the last.
    """
    order, offsets = group_order(groups, n_groups)
    ranks = np.full(len(groups), len(order), np.int64)
    ranks[order] = np.arange(len(order))
    return ranks, offsets


@kernel
def scatter(into: NDArray[Any], positions: I64, data: NDArray[Any], rows: I64) -> None:
    """Copy rows of `data` to `positions` of an integer array that is at least as wide.

    If a position repeats, the last value wins.
    """
    into[positions] = data[rows]


@kernel
def factorize_codes(codes: I32, n_codes: int) -> tuple[I32, I32]:
    """Number the distinct codes, all in ``range(n_codes)``, in order of first occurrence.

    Return the code of each number, and the number of each row.
    """
    # Only written entries are read, so a large uninitialised array touches few pages.
    first = np.empty(n_codes, np.int32)
    rows = np.arange(len(codes), dtype=np.int32)
    first[codes[::-1]] = rows[::-1]
    used = codes[first[codes] == rows]
    first[used] = rows[: len(used)]
    return used, first[codes]
