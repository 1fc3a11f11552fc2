"""The NumPy version of the kernel that builds a direct predicate index for `scan.match.index`.

The index is a bitmap over a dense range of constants, with a *posting list* of operations for each set bit.
"""

import numpy as np

from crescando.compute.kernels.base import I32, I64, U64, kernel


@kernel
def build_postings(keys: I64, operations: I64, base: int, spread: int) -> tuple[U64, I32, I64, I64, I64]:
    """Build posting lists for `probing.find_direct` from (constant, operation) pairs.

    All `keys` are in ``range(base, base + spread)``. A constant's *entry* is its rank among the distinct
    ones.

    Returns
    -------
    bits : ndarray of uint64, shape (spread // 64 + 1,)
        Bit ``key - base`` is set for every constant.
    heads : ndarray of int32, shape (spread // 64 + 1,)
        The number of set bits before each word.
    starts, counts, postings : ndarray of int64
        Entry e has the operations ``postings[starts[e] : starts[e] + counts[e]]``, in input order.
    """
    n_words = spread // 64 + 1
    order = np.argsort(keys, kind="stable")
    constants, counts = np.unique(keys - base, return_counts=True)
    is_set = np.zeros(64 * n_words, np.bool_)
    is_set[constants] = True
    bits = np.packbits(is_set, bitorder="little").view(np.uint64)
    heads = np.searchsorted(constants, 64 * np.arange(n_words)).astype(np.int32)
    return bits, heads, np.cumsum(counts) - counts, counts.astype(np.int64), operations[order]
