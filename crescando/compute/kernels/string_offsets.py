"""NumPy versions of the kernels that read and write the offsets of a `Dictionary`'s strings in its heap.

Strings are stored back to back in code order. The dtype of `offsets` selects one of two layouts, and every
function here accepts both:

- Plain (uint32 or int64): string c is ``heap[offsets[c]:offsets[c + 1]]``.
- Grouped (uint8), if no string exceeds `LENGTH_MAX` bytes: each group of 16 strings has a four-byte start
  offset (the *anchor*) and 16 one-byte lengths, which is 1.25 bytes per string.

Both layouts also record the end of the last string, as the start of the next unused code.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, kernel

GROUP = 16
GROUP_BYTES = 20
_ANCHOR_BYTES = 4

LENGTH_MAX = 255

_IS_EARLIER = np.tri(GROUP, k=-1, dtype=np.uint8)
"""Row n marks the slots of a group before the n-th."""


@kernel
def slices_of(offsets: NDArray[Any], codes: I64) -> tuple[I64, I64]:
    """Return the start and the length of each code's string. The next unused code has an arbitrary length."""
    if offsets.dtype != np.uint8:
        starts = offsets[codes].astype(np.int64)
        return starts, offsets[codes + 1].astype(np.int64) - starts
    groups, slots = offsets.reshape(-1, GROUP_BYTES).take(codes >> 4, axis=0), codes & 15
    anchors = np.ascontiguousarray(groups[:, :_ANCHOR_BYTES]).view("<u4").reshape(-1)
    lengths = groups[:, _ANCHOR_BYTES:]
    # The matrices stay bytes, since one of int64 would take 128 bytes for each code.
    before = np.einsum("ij,ij->i", lengths, _IS_EARLIER.take(slots, axis=0), dtype=np.uint16)
    return anchors.astype(np.int64) + before, lengths[np.arange(len(codes)), slots].astype(np.int64)


def end_of(offsets: NDArray[Any], n_strings: int) -> int:
    """Return the heap offset at which the first `n_strings` strings end."""
    if offsets.dtype != np.uint8:
        return int(offsets[n_strings])
    return int(slices_of(offsets, np.array([n_strings]))[0][0])


def write_offsets(offsets: NDArray[Any], first: int, begin: int, lengths: I64) -> None:
    """Record the offsets of new strings, whose codes start at `first` and whose bytes start at `begin`."""
    stop = first + len(lengths)
    ends = begin + np.cumsum(lengths)
    if offsets.dtype != np.uint8:
        offsets[first + 1 : stop + 1] = ends
        return
    groups, codes = offsets.reshape(-1, GROUP_BYTES), np.arange(first, stop)
    groups[codes >> 4, _ANCHOR_BYTES + (codes & 15)] = lengths
    last = (codes & 15) == 15
    anchors = ends[last].astype("<u4").view(np.uint8).reshape(-1, _ANCHOR_BYTES)
    groups[(codes[last] >> 4) + 1, :_ANCHOR_BYTES] = anchors


def grouped_size(n_strings: int) -> int:
    """Return the size in bytes of the grouped layout."""
    return GROUP_BYTES * (n_strings // GROUP + 1)


@kernel
def add_lengths(sizes: I64, offsets: NDArray[Any], codes: I32) -> None:
    """Add the byte length of each code's string to `sizes`, in place. Negative codes add nothing."""
    _, lengths = slices_of(offsets, np.maximum(codes, 0).astype(np.int64))
    sizes += np.where(codes >= 0, lengths, 0)
