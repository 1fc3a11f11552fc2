"""Detects a fork, even by C code that skips Python's hooks, without a system call for each operation.

An object saves `process_mark` when it is created. It belongs to a parent process once ``MARK[0]`` differs.
"""

import mmap
import os
import sys
from contextlib import suppress

_MADV_WIPEONFORK = 18
"""Linux gives a forked child zeros in place of such a page."""


def _new_page() -> memoryview:
    if sys.platform != "linux":
        return memoryview(bytearray(8))
    page = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
    with suppress(OSError):
        page.madvise(_MADV_WIPEONFORK)
    return memoryview(page)


MARK = _new_page().cast("q")


def process_mark() -> int:
    """Return the value of ``MARK[0]`` that lasts until the next fork."""
    MARK[0] = os.getpid()
    return MARK[0]


def _wipe() -> None:
    MARK[0] = 0


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_wipe)
