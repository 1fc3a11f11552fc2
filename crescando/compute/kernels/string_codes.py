"""NumPy versions of the kernels that validate and dictionary-encode incoming string columns.

Each compiled kernel makes about one pass, because a bulk load brings many columns of a few thousand rows. An
empty `valid` mask (`NO_MASK`) means that no row is NULL. The codes of NULL rows are arbitrary. For *plain*
offsets, see `string_offsets`.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U8, Mask, kernel
from crescando.compute.kernels.strings import fingerprint_slices, first_equal

NO_MASK: Mask = np.zeros(0, np.bool_)

BAD_OFFSETS, ALL_ASCII, NON_ASCII = -1, 0, 1
"""The results of `check_strings`."""


@kernel
def check_strings(heap: U8, offsets: NDArray[Any]) -> int:
    """Check that plain offsets ascend from 0 to the heap's end, and report whether all bytes are ASCII."""
    if int(offsets[0]) != 0 or int(offsets[-1]) != len(heap) or not bool((offsets[1:] >= offsets[:-1]).all()):
        return BAD_OFFSETS
    return NON_ASCII if len(heap) and int(heap.max()) >= 0x80 else ALL_ASCII


@kernel
def factorize_strings(heap: U8, offsets: NDArray[Any], valid: Mask) -> tuple[I32, I64]:
    """Number the distinct strings in order of first occurrence, given plain offsets.

    Return each row's number (0 for NULL) and the first row of each distinct string.
    """
    rows = valid.nonzero()[0] if len(valid) else np.arange(len(offsets) - 1)
    starts = offsets[rows].astype(np.int64)
    lengths = offsets[rows + 1].astype(np.int64) - starts
    first_seen = first_equal(heap, starts, lengths, fingerprint_slices(heap, starts, lengths))
    new = (first_seen == np.arange(len(first_seen))).nonzero()[0]
    numbers = np.zeros(len(offsets) - 1, np.int32)
    numbers[rows] = np.searchsorted(new, first_seen)
    return numbers, rows[new]


@kernel
def codes_in_range(codes: I32, valid: Mask, n_strings: int) -> bool:
    """Return whether the codes of all non-NULL rows are in ``range(n_strings)``."""
    subset = codes[valid] if len(valid) else codes
    return len(subset) == 0 or (int(subset.min()) >= 0 and int(subset.max()) < n_strings)


@kernel
def used_codes(codes: I32, valid: Mask, n_strings: int) -> tuple[I64, bool]:
    """Return the distinct codes in ascending order, and whether `codes` is exactly ``range(n_strings)``.

    The codes of non-NULL rows must be below `n_strings`.
    """
    if len(valid) == 0 and len(codes) == n_strings and bool((codes == np.arange(n_strings)).all()):
        return np.arange(n_strings), True
    seen = np.zeros(n_strings, np.bool_)
    seen[codes[valid] if len(valid) else codes] = True
    return seen.nonzero()[0], False


@kernel
def remap_codes(mapping: I32, codes: I32, valid: Mask) -> I32:
    """Return ``mapping[codes]``, with 0 for NULL rows."""
    if len(valid) == 0:
        return mapping.take(codes)
    mapped = np.zeros(len(codes), np.int32)
    rows = valid.nonzero()[0]
    mapped[rows] = mapping.take(codes[rows])
    return mapped
