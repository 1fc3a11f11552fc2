"""Discard most matches of reads with a LIMIT before they are sorted.

`Collector` calls this when there are enough matches. The rows of bitmaps form disjoint *stripes*. If a
read's k-th smallest stripe minimum is t, at least k of its rows have keys up to t, so it needs none above t.
Unlike a running threshold, this works for any row order. Without it, crowds of the kind ``top`` in
``bench-shared`` run as programs, at 0.6 to 0.7 of the rate.

Benchmark for the thresholds: ``bench-shared``.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.expressions.string_order import is_coded, string_keys
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.comparing import INSIDE, select
from crescando.compute.kernels.query_sets import reduce_lanes
from crescando.engine.scan.match.bitmaps import Bitmaps

ROWS_PER_STRIPE = 2
"""With fewer matches per stripe, too few would be discarded."""

SURPLUS_MIN = 2
"""Pairs are pruned if they exceed the sum of the limits by this factor."""

COLUMNS_MAX = 3
"""The sort columns that `sort_key` combines."""

_SPAN_MAX = 1 << 62
_NARROW_BITS = 30
_WORD_BITS = 64


def _keys(value: Value) -> tuple[I64, bool]:
    """Return keys that never misorder the rows that are not NULL, and whether only equal values tie."""
    if isinstance(value, Unpacked):
        return value.rough_keys(), False
    return string_keys(value) if is_coded(value) else (value.keys().astype(np.int64, copy=False), True)


def first_key(value: Value, is_descending: bool) -> I64:
    """Return a key per row for one sort column, which may tie but never misorders."""
    keys, _ = _keys(value)
    if value.valid is not None:
        keys = np.where(value.valid, keys, KEY_MIN)
    return ~keys if is_descending else keys


def sort_key(columns: Iterable[tuple[Value, bool]]) -> I64:
    """Combine the first sort columns into one non-negative key per row, which may tie but never misorders.

    Each column is given as (value, is descending).
    """
    combined, span = None, 1
    for value, is_descending in islice(columns, COLUMNS_MAX):
        keys, is_exact = _keys(value)
        low, high = int(keys.min()), int(keys.max())
        shift = ((high - low + 2) * span // _SPAN_MAX).bit_length()
        width = (high >> shift) - (low >> shift) + 2
        if width * span > 2 * _SPAN_MAX - 1:
            break
        digits = (keys >> shift if shift else keys) - (low >> shift)
        if value.valid is not None:
            digits += 1
            digits *= value.valid  # NULL comes first.
        if combined is None:
            combined = np.subtract(width - 1, digits, out=digits) if is_descending else digits
        else:
            combined *= width
            combined += np.subtract(width - 1, digits, out=digits) if is_descending else digits
        span *= width
        if shift or not is_exact or span > _SPAN_MAX >> 4:
            break
    assert combined is not None
    return combined


def n_stripes(limits: I64, n_matches: int) -> int:
    """Return the number of stripes for reads with some limits, or 0 if pruning would not pay."""
    n = 1 << (2 * max(int(limits.max()), 8) - 1).bit_length()
    return n if n * len(limits) * ROWS_PER_STRIPE <= n_matches else 0


def leading_rows(found: Bitmaps, keys: I64, limits: I64, stripes: int) -> Bitmaps:
    """Return the rows that may be among the first, given a key for every row and a limit for every bitmap."""
    # Narrower keys are compared faster. The ties that they add are left to `TopRows`.
    shift = max(int(keys.max()).bit_length() - _NARROW_BITS, 0)
    narrow = found.padded(keys >> shift if shift else keys, np.int32)
    minima = _stripe_minima(found, narrow, stripes)
    return _rows_up_to(found, narrow, len(keys), _bounds(minima, limits))


def _stripe_minima(found: Bitmaps, keys: NDArray[Any], stripes: int) -> I64:
    """Return each bitmap's smallest key in each stripe, which is one bit position of consecutive words."""
    n_bitmaps, n_words = found.words.shape
    step = -(-_WORD_BITS * n_words // stripes)
    minima = np.full((n_bitmaps, max(stripes, _WORD_BITS)), KEY_MAX)
    for index, start in enumerate(range(0, n_words, step)):
        words = found.words[:, start : start + step]
        numbers = keys[_WORD_BITS * start : _WORD_BITS * (start + step)]
        first = _WORD_BITS * index
        minima[:, first : first + _WORD_BITS] = kernels.selected(reduce_lanes)(words, numbers, True)
    return minima


def _rows_up_to(found: Bitmaps, keys: NDArray[Any], n_rows: int, bounds: I64) -> Bitmaps:
    """Keep the rows of each bitmap whose key is at most its bound; see `kernels.comparing` for the format."""
    base, scale, valid, first = 0, 1, None, 0  # The keys are not encoded, and never NULL.
    columns = [(keys, base, scale, valid, first)]
    # The program of each bitmap is one instruction: KEY_MIN <= columns[0] <= its bound.
    instructions = np.empty((len(bounds), 4), np.int64)
    column, low, high, kind = instructions.T
    column[:], low[:], high[:], kind[:] = 0, KEY_MIN, bounds, INSIDE
    starts, operations = np.arange(len(bounds) + 1), np.arange(len(bounds))
    kept = kernels.selected(select)(columns, n_rows, starts, instructions, operations, found.words)
    return Bitmaps(found.operations, *kept)


def _bounds(minima: I64, limits: I64) -> I64:
    bounds: I64 = np.sort(minima, axis=1)[np.arange(len(limits)), np.maximum(limits - 1, 0)]
    return bounds
