"""Claim the memory of a window that collects each whole partition into a string or a list.

If a vector has rows of several partitions, DuckDB copies the result for each row, and its limit does not
count the copies. A filter on the window's input therefore measures the partitions beforehand.
"""

from collections.abc import Sequence
from zlib import crc32

import numpy as np
from numpy.typing import NDArray

from crescando.common.threads import Mutex
from crescando.compute.guard import BATCH_BYTES
from crescando.query.execute.analytic.long_values import VECTOR_ROWS
from crescando.query.logical import plan

CLAIM = "claim partitions"

_HASH_BITS, _GROUP_BITS = 48, 4
"""DuckDB groups partitions by the top 4 of the low 48 bits of their hash. No vector spans two groups."""

_BUCKET_BITS = 14
"""Partitions that agree in this many bits count as one, which bounds the state."""


def collects_partitions(call: plan.Aggregation, window: plan.Over) -> bool:
    """Return whether a call has one long result for each partition. DuckDB's limit covers other frames."""
    if call.signature.method != "list" or call.is_distinct or not window.partition:
        return False
    if window.frame is None:
        return not window.order
    return all(bound.startswith("UNBOUNDED") for _, bound in window.frame.bounds)


def measuring_filter(keys: str, sizes: Sequence[str]) -> str:
    """Return a condition that always holds, given the SQL of the partition keys and of a row's bytes."""
    arguments = f"hash({keys}), {' + '.join(f'coalesce({each}, 0)' for each in sizes)}"
    return f'"{CLAIM}"({crc32(arguments.encode())}, {arguments})'


class PartitionSizes:
    """The partitions of one call of a window function. It is thread-safe."""

    def __init__(self, n_threads: int) -> None:
        self._n_threads, self._lock = n_threads, Mutex()
        self._bytes, self._rows = np.zeros((2, 1 << _BUCKET_BITS), np.int64)

    def add(self, hashes: NDArray[np.uint64], sizes: NDArray[np.int64]) -> int:
        """Count some rows, and return the bytes that the vectors of the results can take at once."""
        buckets = (hashes.view(np.int64) >> _HASH_BITS - _BUCKET_BITS) % len(self._bytes)
        with self._lock:
            np.add.at(self._bytes, buckets, sizes)
            np.add.at(self._rows, buckets, 1)
            if self._bytes.max() * VECTOR_ROWS <= BATCH_BYTES:
                return 0
            n_bytes, n_rows = (each.reshape(1 << _GROUP_BITS, -1) for each in (self._bytes, self._rows))
            copies = np.minimum((n_bytes * n_rows).sum(axis=1), n_bytes.max(axis=1) * VECTOR_ROWS)
            has_several = np.count_nonzero(n_rows, axis=1) > 1
        return int(np.sort(copies[has_several])[-self._n_threads :].sum())
