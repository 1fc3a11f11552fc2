"""The NumPy version of the kernel for batched binary search in a `Dictionary`'s sort order.

Strings are ordered bytewise, so a prefix sorts before its extensions. The search first compares the leading
eight bytes as integers, so that most steps do not read the heap.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U8, U64, Mask, kernel
from crescando.compute.kernels.string_offsets import slices_of
from crescando.compute.kernels.strings import compare_slices, load_prefixes

_ALL = np.uint64(0xFFFF_FFFF_FFFF_FFFF)


@kernel
def search_order(
    heap: U8,
    offsets: NDArray[Any],
    order: I32,
    prefixes: U64,
    needles: U8,
    starts: I64,
    lengths: I64,
    as_prefix: Mask,
) -> tuple[I64, I64]:
    """Find the range of sorted strings that equal each needle or, where `as_prefix` is set, start with it.

    Parameters
    ----------
    heap, offsets : ndarray
        The dictionary's strings; see `string_offsets`.
    order : ndarray of int32, shape (n_strings,)
        The codes, sorted by string.
    prefixes : ndarray of uint64, shape (n_strings,)
        The `strings.load_prefixes` of these strings, in the same order.
    needles, starts, lengths : ndarray
        The strings to search for, as slices of their own heap.

    Returns
    -------
    low, high : ndarray of int64, shape (n,)
        The matches are ``order[low:high]``. If there are none, both are the insertion point.
    """
    words = load_prefixes(needles, starts, lengths)
    # For a prefix search, the upper bound fills the rest of the word with ones.
    spare = np.where(as_prefix, 8 - np.minimum(lengths, 8), 0).astype(np.uint64) << np.uint64(3)
    tops = words | np.where(spare > 0, _ALL >> (np.uint64(64) - np.maximum(spare, np.uint64(1))), 0)
    low = np.searchsorted(prefixes, words, side="left")
    tied = np.searchsorted(prefixes, words, side="right")
    high = np.searchsorted(prefixes, tops, side="right")
    arguments = (heap, offsets, order, needles, starts, lengths, as_prefix)
    low = _bisect(low, tied, False, *arguments)
    ends = _bisect(low, tied, True, *arguments)
    # The integer comparison alone determines the upper bound for a prefix of at most eight bytes.
    open_ended = as_prefix & (lengths <= 8)
    return low, np.where(open_ended, high, ends)


def _bisect(
    low: I64,
    high: I64,
    is_upper: bool,
    heap: U8,
    offsets: NDArray[Any],
    order: I32,
    needles: U8,
    starts: I64,
    lengths: I64,
    as_prefix: Mask,
) -> I64:
    """Bisect ``low:high`` by whole strings, to each needle's lower bound or upper bound."""
    low, high = low.copy(), high.copy()
    active = (low < high).nonzero()[0]
    while len(active):
        middle = (low[active] + high[active]) >> 1
        codes = order[middle].astype(np.int64)
        begins, sizes = slices_of(offsets, codes)
        needle_sizes = lengths[active]
        sizes = np.where(as_prefix[active], np.minimum(sizes, needle_sizes), sizes)
        sides = compare_slices(heap, begins, sizes, needles, starts[active], needle_sizes)
        below = sides <= 0 if is_upper else sides < 0
        low[active[below]] = middle[below] + 1
        high[active[~below]] = middle[~below]
        active = active[low[active] < high[active]]
    return low
