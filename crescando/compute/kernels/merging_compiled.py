"""The numba version of `crescando.compute.kernels.merging`."""

import numpy as np
from numba import types

from crescando.compute.kernels.base import I64
from crescando.compute.kernels.jit import compiled, readable
from crescando.compute.kernels.merging import ADD, MINIMUM

_I64, _INT, _OUT = readable(types.int64), types.int64, types.int64[::1]


@compiled((_OUT, _I64, _I64, _I64, _INT))
def merge_at(totals: I64, slots: I64, numbers: I64, rows: I64, operator: int) -> None:
    """Merge numbers into their slots; see `merging.merge_at`."""
    step = np.uint64(numbers.size > 1)
    for i in range(slots.size):
        slot, number = np.uint64(slots[i]), numbers[np.uint64(rows[i] if rows.size else i) * step]
        if operator == ADD:
            totals[slot] += number
        elif operator == MINIMUM:
            totals[slot] = min(totals[slot], number)
        else:
            totals[slot] |= number
