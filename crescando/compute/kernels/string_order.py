"""NumPy versions of the kernels that order strings by their bytes, without sorting them.

The strings are slices of a heap, as in `strings`, or codes with the offsets of `string_offsets`. A prefix
sorts before its extensions.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I64, U8, kernel
from crescando.compute.kernels.string_offsets import slices_of
from crescando.compute.kernels.strings import compare_slices, load_prefixes

KEY_BYTES = 7
"""The bytes of a string that one of `leading_keys` holds."""

CONTINUES = KEY_BYTES + 2
"""The last byte of a key whose string has further bytes."""

_FEW = 8
"""Once this few slices tie, they are compared whole, so that a long one costs no NumPy call per word."""

_SIGN = np.uint64(1 << 63)


@kernel
def leading_keys(heap: U8, starts: I64, lengths: I64) -> tuple[I64, int]:
    """Return a key for each slice, and the length of the prefix that all slices share.

    A key has the next `KEY_BYTES` after that prefix, padded with zeros. Its last byte is their number plus
    one, or `CONTINUES`. Keys never misorder their slices, and only those that continue can tie with another
    string. For example, ``user-7`` and ``user-12345678`` share five bytes, and their keys consist of
    ``7`` with 2, and of ``1234567`` with `CONTINUES`.
    """
    n_shared = _shared_length(heap, starts, lengths)
    starts, lengths = starts + n_shared, lengths - n_shared
    words = load_prefixes(heap, starts, np.minimum(lengths, KEY_BYTES))
    words |= np.minimum(lengths + 1, CONTINUES).view(np.uint64)
    words ^= _SIGN
    return words.view(np.int64), n_shared


def _shared_length(heap: U8, starts: I64, lengths: I64) -> int:
    shortest = int(lengths.min()) if len(lengths) else 0
    for depth in range(0, shortest, 8):
        words = load_prefixes(heap, starts + depth, lengths - depth)
        if differing := int(words.min() ^ words.max()):
            return min(depth + (64 - differing.bit_length()) // 8, shortest)
    return shortest


@kernel
def compare_with(heap: U8, offsets: NDArray[Any], codes: I64, other: U8) -> NDArray[np.int8]:
    """Return -1, 0 or 1 for each code whose string is less than, equal to or greater than `other`."""
    starts, lengths = slices_of(offsets, codes)
    return compare_slices(
        heap, starts, lengths, other, np.zeros(len(starts), np.int64), np.full(len(starts), len(other))
    )


@kernel
def extreme_codes(
    heap: U8, offsets: NDArray[Any], codes: I64, groups: I64, n_groups: int, is_greatest: bool
) -> I64:
    """Return the index of the first least or greatest string of each group, or -1 if it has none."""
    starts, lengths = slices_of(offsets, codes)
    found, rows = np.full(n_groups, -1), np.arange(len(starts))
    best = np.empty(n_groups, np.int64)
    while len(rows) > _FEW:
        keys, n_shared = leading_keys(heap, starts, lengths)
        ordered = ~keys if is_greatest else keys
        best[groups] = np.iinfo(np.int64).max
        np.minimum.at(best, groups, ordered)
        tied = (ordered == best[groups]).nonzero()[0]
        found[groups[tied[::-1]]] = rows[tied[::-1]]  # The last assignment wins.
        tied = tied[keys[tied] & 0xFF == CONTINUES]
        rows, groups = rows[tied], groups[tied]
        starts, lengths = starts[tied] + (n_shared + KEY_BYTES), lengths[tied] - (n_shared + KEY_BYTES)
    tails = [heap[start : start + length].tobytes() for start, length in zip(starts, lengths, strict=True)]
    order = sorted(range(len(rows)), key=tails.__getitem__, reverse=is_greatest)[::-1]
    found[groups[order]] = rows[order]
    return found
