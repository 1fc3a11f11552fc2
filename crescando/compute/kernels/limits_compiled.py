"""The numba version of `crescando.compute.kernels.limits`."""

import numpy as np
from numba import types

from crescando.compute.kernels.base import I64
from crescando.compute.kernels.jit import compiled, readable

_KEY_MAX = (1 << 63) - 1

_INTEGERS = readable(types.int64)


@compiled(types.int64[::1](_INTEGERS, _INTEGERS, _INTEGERS))
def within_limits(reads: I64, keys: I64, limits: I64) -> I64:
    """See `limits.within_limits`. Each read has a heap of its least keys, with the greatest at its start."""
    starts, run_start = np.zeros(limits.size + 1, np.int64), 0
    for at in range(1, reads.size + 1):
        if at == reads.size or reads[at] != reads[at - 1]:
            starts[reads[at - 1] + 1] += at - run_start
            run_start = at
    for read in range(limits.size):
        starts[read + 1] = starts[read] + max(min(starts[read + 1], limits[read]), 1)
    heaps = np.full(starts[limits.size], _KEY_MAX, np.int64)
    kept, first_candidate = np.empty(keys.size, np.int64), keys.size
    # Most reads ask for the latest rows, which come last.
    for at in range(keys.size - 1, -1, -1):
        read, key = reads[at], keys[at]
        start = starts[read]
        if key > heaps[start]:
            continue
        first_candidate -= 1
        kept[first_candidate] = at
        size, parent = starts[read + 1] - start, 0
        while 2 * parent + 1 < size:
            child = 2 * parent + 1
            if child + 1 < size and heaps[start + child + 1] > heaps[start + child]:
                child += 1
            if heaps[start + child] <= key:
                break
            heaps[start + parent], parent = heaps[start + child], child
        heaps[start + parent] = key
    n_kept = 0
    for candidate in range(first_candidate, keys.size):
        at = kept[n_kept] = kept[candidate]
        n_kept += keys[at] <= heaps[starts[reads[at]]] and limits[reads[at]] > 0
    return kept[:n_kept]
