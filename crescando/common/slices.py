"""Process large batches in slices, releasing the GIL between them.

Batch work consists mostly of long calls of compiled code that hold the GIL, and a busy thread is asked to
release it only every few milliseconds. The store's loop and scans need it many times per operation, so they
would starve.
"""

import time
from collections.abc import Iterator

SLICE_SIZE = 1 << 11
"""Operations that are bound or submitted at a time: about two milliseconds of work."""

YIELD_S = 2e-5
"""A sleep that lets a waiting thread take the GIL. After ``sleep(0)`` this thread would get it back first."""


def yielding_slices(n: int) -> Iterator[slice]:
    """Yield slices that cover ``range(n)``, letting other threads run between them."""
    for first in range(0, n, SLICE_SIZE):
        if first:
            time.sleep(YIELD_S)
        yield slice(first, first + SLICE_SIZE)
