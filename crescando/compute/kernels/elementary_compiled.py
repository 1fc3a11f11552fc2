"""The loop that applies the functions of `crescando.compute.kernels.elementary`, which `lanes` compiles."""

import numpy as np
from numba import types

from crescando.compute.kernels.addresses import address_of
from crescando.compute.kernels.elementary import COMPILED
from crescando.compute.kernels.jit import compiled, readable
from crescando.compute.kernels.lanes import N_LANES, traced
from crescando.compute.kernels.products import F64

_apply = traced(*COMPILED)

_FLOATS = readable(types.float64)


@compiled((types.int64, _FLOATS, _FLOATS))
def applied(number: int, x: F64, y: F64) -> F64:
    """Return the results of one of `COMPILED`."""
    results, rows = np.empty(len(x)), np.zeros((3, N_LANES))
    for first in range(0, len(x), N_LANES):
        n_rows = min(N_LANES, len(x) - first)
        for i in range(n_rows):
            rows[0, i], rows[1, i] = x[first + i], y[first + i]
        at = address_of(rows)
        _apply(number, at, at + 8 * N_LANES, at + 16 * N_LANES)
        for i in range(n_rows):
            results[first + i] = rows[2, i]
    return results
