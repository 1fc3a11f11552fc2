"""Index the constants of several columns as one key: equalities, and optionally one range.

The keys of a row's columns are combined into one integer. If the constants span few enough values, this is an
exact mixed-radix number with a digit per column, and a row outside that span matches nothing. Otherwise it is
a hash, and the candidates are verified.

The range column contributes only the bucket of its key. An operation is entered under each bucket that its
range overlaps, and the exact range is checked on the candidates.

Benchmark for the threshold: ``bench-engine``.
"""

from collections.abc import Iterator, Sequence
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, KEY_MAX, Mask, expand_ranges
from crescando.compute.kernels.probing import append_digit, mix_column, within
from crescando.engine.scan.match.index import Pairs, PointIndex, RangedPointIndex

_BUCKETS_PER_OPERATION = 4
"""Buckets are widened until a range overlaps at most this many, on average."""

_NARROW_MAX = (1 << 31) - 1
"""Combined keys up to this value are stored as int32."""


class CompositeIndex:
    """Finds the operations whose intervals contain a row's key in every column.

    Parameters
    ----------
    bounds : sequence of (ndarray of int64, ndarray of int64), shape (n_operations,)
        Per column, the closed intervals (low, high). All are points, except the last if `has_range`.
    operations : ndarray of int64
        The operations to index; none may have an empty interval.
    """

    def __init__(self, bounds: Sequence[tuple[I64, I64]], operations: I64, has_range: bool) -> None:
        self._bounds = bounds
        self._shifts = [0] * len(bounds)
        owners = operations
        digits = [low[owners] for low, _ in bounds]
        if has_range:
            low, high = (side[owners] for side in bounds[-1])
            self._shifts[-1] = shift = _bucket_shift(low, high)
            first, last = low >> np.int64(shift), high >> np.int64(shift)
            counts = last - first + 1
            digits = [np.repeat(digit, counts) for digit in digits[:-1]] + [expand_ranges(first, counts)]
            owners = np.repeat(owners, counts)
        self._bases = [int(digit.min(initial=KEY_MAX)) for digit in digits]
        self._sizes = [
            max(int(digit.max(initial=base)) - base + 1, 1)
            for digit, base in zip(digits, self._bases, strict=True)
        ]
        self._is_exact = prod(self._sizes) <= KEY_MAX
        combined = self._combine(digits, [0] * len(digits)).astype(np.int64, copy=False)
        self._index: PointIndex | RangedPointIndex
        if has_range:
            self._index = RangedPointIndex(combined, owners, *(side[owners] for side in bounds[-1]))
        else:
            self._index = PointIndex(combined, owners)

    def _combine(self, keys: Sequence[NDArray[Any]], shifts: Sequence[int]) -> NDArray[Any]:
        """Return the combined key of each row."""
        n = len(keys[0])
        if not self._is_exact:
            mixed = np.zeros(n, np.uint64)
            for column, shift in zip(keys, shifts, strict=True):
                kernels.selected(mix_column)(mixed, column, shift)
            return mixed.view(np.int64)
        combined = np.zeros(n, np.int32 if prod(self._sizes) <= _NARROW_MAX else np.int64)
        for digit in zip(keys, self._bases, shifts, self._sizes, strict=True):
            kernels.selected(append_digit)(combined, *digit)
        return combined

    def probe(self, keys: Sequence[NDArray[Any]]) -> Iterator[Pairs]:
        """Yield the matching (row, operation) pairs in chunks, given one key array per column."""
        combined = self._combine(keys, self._shifts)
        if isinstance(self._index, RangedPointIndex):
            pairs = self._index.probe_both(combined, keys[-1])
            unverified = range(len(keys) - 1)
        else:
            pairs = self._index.probe(combined)
            unverified = range(len(keys))
        if self._is_exact:
            return pairs
        return self._verified(pairs, keys, unverified)

    def _verified(
        self, pairs: Iterator[Pairs], keys: Sequence[NDArray[Any]], unverified: Sequence[int]
    ) -> Iterator[Pairs]:
        """Remove the pairs that are hash collisions."""
        for rows, operations in pairs:
            inside: Mask = np.ones(len(rows), np.bool_)
            for part in unverified:
                inside &= kernels.selected(within)(keys[part], rows, operations, *self._bounds[part])
            kept = inside.nonzero()[0]
            yield rows[kept], operations[kept]


def _bucket_shift(low: I64, high: I64) -> int:
    """Return the base-2 logarithm of the bucket width for some ranges."""
    if len(low) == 0:
        return 0
    widths = (high.view(np.uint64) - low.view(np.uint64)).astype(np.float64) + 1.0
    # The full int64 range has a 65-bit width, but a shift must stay below 64.
    shift = min(max(int(np.median(widths)).bit_length() - 1, 0), 63)
    while shift < 63 and float(np.ldexp(widths, -shift).sum()) > (_BUCKETS_PER_OPERATION - 1) * len(low):
        shift += 1
    return shift
