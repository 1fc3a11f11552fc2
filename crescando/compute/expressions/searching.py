"""Find many integers in a short sorted list."""

import numpy as np

from crescando.compute.columns.sort_keys import I64

HASHED_ROWS_MIN = 4_096
"""From this many integers, a hash table saves more mispredicted branches than it costs."""

_FACTOR = np.uint64(0x9E37_79B9_7F4A_7C15)

_SHARED = -1
"""Marks a slot that several keys have."""


def candidates(ordered: I64, wanted: I64) -> I64:
    """Return for each integer an index into a nonempty list: that of its last occurrence, if it has one."""
    are_words = ordered.dtype == wanted.dtype == np.int64 and wanted.ndim == 1
    if not are_words or len(wanted) < max(HASHED_ROWS_MIN, 2 * len(ordered)):
        return _searched(ordered, wanted)
    n_bits = len(ordered).bit_length() + 4
    slots, table = _slots(ordered, n_bits), np.zeros(1 << n_bits, np.int32)
    table[slots] = indices = np.arange(len(ordered))
    table[slots[table[slots] != indices]] = _SHARED
    found = table[_slots(wanted, n_bits)].astype(np.int64)
    if len(unknown := (found == _SHARED).nonzero()[0]):
        found[unknown] = _searched(ordered, wanted[unknown])
    return found


def _slots(words: I64, n_bits: int) -> I64:
    return (words.view(np.uint64) * _FACTOR >> np.uint64(64 - n_bits)).view(np.int64)


def _searched(ordered: I64, wanted: I64) -> I64:
    found: I64 = np.maximum(np.searchsorted(ordered, wanted, side="right") - 1, 0)
    return found
