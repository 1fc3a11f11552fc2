"""The numba versions of `crescando.engine.kernels.query_sets`."""

from __future__ import annotations

from functools import partial
from typing import Any

import numpy as np
from numba import njit

from crescando.engine.kernels.lanes import count_bits
from crescando.engine.kernels.plain import I32, I64, U64

_kernel = partial(njit, cache=True, nogil=True, boundscheck=False, error_model="numpy")
_ONE, _BYTE, _LOW_BITS = np.uint64(1), np.uint64(255), np.uint64(0x0101_0101_0101_0101)


@_kernel(["(uint64[::1], uint64[::1], int32[::1])"])
def intersect(sets: U64, table: U64, codes: I32) -> None:
    """Intersect each row's set with that of its code."""
    for i in range(sets.size):
        sets[i] &= table[np.uint32(codes[i])]


@_kernel(["(uint64[::1],)"])
def count_members(sets: U64) -> I64:
    """Count eight bits at a time in the bytes of a word, which overflow after 255 rows."""
    counts = np.zeros(64, np.int64)
    for start in range(0, sets.size, 224):
        some = sets[start : start + 224]
        for shift in range(8):
            total: Any = np.uint64(0)
            for i in range(some.size):
                total += (some[i] >> np.uint64(shift)) & _LOW_BITS
            for byte in range(8):
                counts[8 * byte + shift] += np.int64((total >> np.uint64(8 * byte)) & _BYTE)
    return counts


@_kernel(["(uint64[::1], int64)"])
def list_members(sets: U64, n_members: int) -> tuple[I64, I64]:
    """List the row and bit of every member."""
    rows, bits, n = np.empty(n_members, np.int64), np.empty(n_members, np.int64), 0
    for row in range(sets.size):
        word = sets[row]
        while word:
            rows[n], bits[n] = row, count_bits(~word & (word - _ONE))
            word &= word - _ONE
            n += 1
    return rows, bits
