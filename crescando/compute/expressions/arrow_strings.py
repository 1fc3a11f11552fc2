"""Passes strings to and from Arrow's kernels, which run without the interpreter's lock."""

from typing import Any

import numpy as np

from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.work import KERNEL_BYTES_PER_CALL, WORK

ARROW_ROWS_MIN = 256
"""Fewer rows do not repay the import of Arrow."""


def to_arrow(strings: StringArray) -> Any:
    """Return an array of large strings that shares the heap."""
    import pyarrow as pa

    WORK.calls += len(strings.heap) // KERNEL_BYTES_PER_CALL
    buffers = [None, pa.py_buffer(strings.offsets.astype(np.int64)), pa.py_buffer(strings.heap)]
    return pa.Array.from_buffers(pa.large_string(), len(strings), buffers)


def from_arrow(array: Any) -> StringArray:
    """Return a copy of the large strings that a kernel has produced."""
    _, offsets, heap = array.buffers()
    ends = np.frombuffer(offsets, np.int64, len(array) + 1).copy()
    return StringArray(np.frombuffer(heap or b"", np.uint8, ends[-1]).copy(), ends)
