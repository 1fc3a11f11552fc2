"""Growable arrays whose unused capacity takes no physical memory.

The allocator reuses memory whose pages are already resident, so a large array gets an anonymous mapping of
its own, whose pages become resident only when written.
"""

import mmap
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any

import numpy as np
from numpy.typing import NDArray

_MMAP_BYTES = 1 << 17
"""Smaller arrays come from the allocator, since they can waste little."""

_HUGE_BYTES = 1 << 24
"""Arrays expected to reach this size request huge pages. Random access to strings is then faster, and at most
an eighth of the memory is wasted (measured).
"""

_SPARE_BYTES = 1 << 22
"""Small arrays grow eightfold, up to this much unused capacity; larger ones double."""

_FIRST_BYTES_MAX = 1 << 20
"""Up to this size, an array's first contents get no mapping for growth. Those of an intermediate result are
its last, and a new mapping costs a fault for each page.
"""

_DOUBLING_BYTES = 1 << 28
"""Above this size, growth tapers to one half."""

_RESERVED_BYTES = (1 << 31) - _HUGE_BYTES
"""The capacity that a large array of bytes gets at once, since each enlargement needs its memory twice."""

may_reserve = False
"""Whether unused address space costs nothing. The host sets it; see `host_memory.spare_address_space`."""

STEP_BYTES = 1 << 21
"""The memory that one step of a gradual enlargement writes, which takes about a millisecond."""


def with_capacity(array: NDArray[Any], used: int, wanted: int) -> NDArray[Any]:
    """Return an array with capacity for `wanted` items that keeps the first `used`.

    Unused capacity is not resident, but counts against rlimits and the kernel's overcommit limit.
    """
    if wanted <= len(array):
        return array
    n_bytes = wanted * array.itemsize
    if used <= 1 and _MMAP_BYTES // 8 <= n_bytes <= _FIRST_BYTES_MAX:
        first = np.empty(wanted, array.dtype)
        first[:used] = array[:used]
        return first
    spare = max(min(7 * n_bytes, _SPARE_BYTES), min(n_bytes, _DOUBLING_BYTES), n_bytes // 2)
    if may_reserve and array.itemsize == 1 and n_bytes >= _HUGE_BYTES:
        spare = max(spare, _RESERVED_BYTES - n_bytes)
    try:
        larger = allocate_array(max(wanted + spare // array.itemsize, 16), array.dtype, wanted)
    except MemoryError:
        larger = allocate_array(wanted + wanted // 16, array.dtype, wanted)
    larger[:used] = array[:used]
    return larger


def enlarge_in_steps(
    current: Callable[[], NDArray[Any]], used: Callable[[], int], wanted: int
) -> Generator[None, None, NDArray[Any] | None]:
    """Return a larger copy of an append-only array, or None if its owner replaces it between two steps."""
    array, done = current(), 0
    larger, step = with_capacity(array, 0, wanted), STEP_BYTES // array.itemsize
    # The end is left to the last step, because an append may still complete it.
    while used() - done > 2 * step:
        larger[done : done + step] = array[done : done + step]
        done += step
        yield
        if current() is not array:
            return None
    larger[done : used()] = array[done : used()]
    return larger


def zeros_in_steps(n: int, dtype: type[np.generic]) -> Generator[None, None, NDArray[Any]]:
    """Return resident zeros. The first random writes to `np.zeros` would fault in all pages at once."""
    array = np.empty(n, dtype)
    step = STEP_BYTES // array.itemsize
    for start in range(0, n, step):
        array[start : start + step] = 0
        yield
    return array


def allocate_array(n: int, dtype: np.dtype[Any], n_expected: int) -> NDArray[Any]:
    """Return an uninitialised array of `n` items, of which about `n_expected` will be written."""
    n_bytes = n * dtype.itemsize
    if n_bytes < _MMAP_BYTES:
        return np.empty(n, dtype)
    try:
        pages = mmap.mmap(-1, n_bytes, access=mmap.ACCESS_COPY)
    except OSError, ValueError:  # Not every system supports private anonymous mappings.
        return np.empty(n, dtype)
    if n_expected * dtype.itemsize >= _HUGE_BYTES and hasattr(mmap, "MADV_HUGEPAGE"):
        # Only a hint: sandboxes and kernels without transparent huge pages refuse it.
        with suppress(OSError, AttributeError):
            pages.madvise(mmap.MADV_HUGEPAGE)
    return np.frombuffer(pages, dtype)
