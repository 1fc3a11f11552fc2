"""The numba version of `crescando.compute.kernels.zones`."""

from typing import Any

import numpy as np

from crescando.compute.kernels.addresses import load_i64
from crescando.compute.kernels.base import I64, Mask
from crescando.compute.kernels.jit import compiled, inlined


@inlined
def may_overlap(ends: int, n_ends: int, low: int, high: int) -> Any:
    """Return whether a zone, given by the address of its ends, may have a key in an interval."""
    n_below, stop = 0, n_ends
    while n_below < stop:
        middle = (n_below + stop) >> 1
        if load_i64(ends + 8 * middle) < low:
            n_below = middle + 1
        else:
            stop = middle
    return 2 * n_below == n_ends or (n_below < n_ends and load_i64(ends + 8 * n_below) <= high)


@compiled("void(int64[:, ::1], int64[::1], int64[::1], boolean[:, ::1], int64)")
def exclude_zones(ends: I64, low: I64, high: I64, selected: Mask, first: int) -> None:
    """See `zones.exclude_zones`."""
    n_zones, n_ends = ends.shape
    for zone in range(n_zones):
        address = np.int64(ends.ctypes.data) + 8 * n_ends * zone
        for index in range(low.size):
            if selected[index, first + zone]:
                selected[index, first + zone] = may_overlap(address, n_ends, low[index], high[index])
