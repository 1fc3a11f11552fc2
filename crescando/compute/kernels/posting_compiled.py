"""The numba version of `crescando.compute.kernels.posting`."""

from typing import Any

import numpy as np
from numba import njit, types

from crescando.compute.kernels.base import I32, I64, U64
from crescando.compute.kernels.jit import inlined
from crescando.compute.kernels.simd import count_bits

_ONE, _SIXTY_THREE = np.uint64(1), np.uint64(63)

_INTS = types.int64[::1]
_tuple: Any = types.Tuple  # numba has no type stubs.
_RESULT = _tuple((types.uint64[::1], types.int32[::1], _INTS, _INTS, _INTS))


@inlined
def rank_of(offset: Any, bits: U64, heads: I32) -> Any:
    """Return the number of set bits before bit `offset`."""
    word = offset >> 6
    before = (_ONE << (np.uint64(offset) & _SIXTY_THREE)) - _ONE
    return heads[word] + np.int64(count_bits(bits[word] & before))


@njit(
    [_RESULT(_INTS, _INTS, types.int64, types.int64)],
    cache=True,
    nogil=True,
    boundscheck=False,
    error_model="numpy",
)
def build_postings(keys: I64, operations: I64, base: int, spread: int) -> tuple[U64, I32, I64, I64, I64]:
    """Build posting lists; see `posting.build_postings`."""
    bits = np.zeros(spread // 64 + 1, np.uint64)
    for i in range(keys.size):
        offset = keys[i] - base
        bits[offset >> 6] |= _ONE << (np.uint64(offset) & _SIXTY_THREE)
    heads = np.empty(bits.size, np.int32)
    n_entries = np.int32(0)
    for i in range(bits.size):
        heads[i] = n_entries
        n_entries += np.int32(count_bits(bits[i]))
    entries = np.empty(keys.size, np.int64)
    counts = np.zeros(n_entries, np.int64)
    for i in range(keys.size):
        entries[i] = rank_of(keys[i] - base, bits, heads)
        counts[entries[i]] += 1
    starts = np.empty(n_entries, np.int64)
    done = np.int64(0)
    for entry in range(n_entries):
        starts[entry] = done
        done += counts[entry]
    cursor = starts.copy()
    postings = np.empty(keys.size, np.int64)
    for i in range(keys.size):
        postings[cursor[entries[i]]] = operations[i]
        cursor[entries[i]] += 1
    return bits, heads, starts, counts, postings
