"""Find the atomic writes of a batch that fail, by replaying its writes on row images.

A *pass* assumes a set of failing writes. Those evaluate their rows but store nothing, and the others store
every row that they do not reject. If exactly the assumed writes reject a row, the pass equals the serial
execution. Otherwise the writes that did are the next assumption, which is right at least up to the first
difference. For example, with a limit of 10 and the rows 8 and 9::

    write            pass 1: none fails        pass 2: both fail    pass 3: the first fails
    a = a + 2, all   stores 10, rejects 11     rejects 11           rejects 11
    a = a + 1, 8     rejects 11                accepts 9            stores 9

Failures that do not depend on each other thus take two passes, however many they are. If a window of writes
needs more than `PASSES_MAX`, it is halved, and later passes start from the images that its first half leaves.
"""

from collections.abc import Callable

import numpy as np

from crescando.compute.columns.sort_keys import Mask
from crescando.engine.scan.write.write_set import RowImages

PASSES_MAX = 3
"""The passes over one window. A single write needs two."""

Pass = Callable[[int, int], Mask]
"""Replays the writes at batch indices ``start:stop``, and returns by batch index which have rejected rows."""


def rehearse(run_pass: Pass, images: RowImages, is_atomic: Mask, is_failing: Mask) -> bool:
    """Correct `is_failing`, which `run_pass` assumes. Return whether the last pass covered the batch."""
    n_operations = len(is_atomic)
    start, size = 0, n_operations
    while start < n_operations:
        window, before = slice(start, min(start + size, n_operations)), images.save()
        for _ in range(PASSES_MAX):
            found = (run_pass(window.start, window.stop) & is_atomic)[window]
            if np.array_equal(found, is_failing[window]):
                if size == n_operations and not start:
                    return True
                start, size = window.stop, 2 * size
                break
            is_failing[window] = found
            images.restore(before)
        else:
            size = max((window.stop - start) // 2, 1)
    return False
