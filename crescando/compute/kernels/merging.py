"""The NumPy version of the kernel that merges numbers into totals.

An array of numbers that has one element stands for that value in every row, and an empty array of rows for
all rows in order.
"""

import numpy as np

from crescando.compute.kernels.base import I64, kernel

ADD, MINIMUM, OR = range(3)

ALL_ROWS: I64 = np.zeros(0, np.int64)


@kernel
def merge_at(totals: I64, slots: I64, numbers: I64, rows: I64, operator: int) -> None:
    """Merge ``numbers[rows[i]]`` into ``totals[slots[i]]`` by `ADD`, `MINIMUM` or `OR`."""
    chosen = np.full(len(slots), numbers[0]) if len(numbers) == 1 else numbers[rows] if len(rows) else numbers
    (np.add, np.minimum, np.bitwise_or)[operator].at(totals, slots, chosen)
