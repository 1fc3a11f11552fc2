"""Return the free pages of the C heap and of Arrow's to the operating system.

glibc maps large arrays apart from its heap, so they cannot reuse the pages that smaller ones have freed.
"""

import ctypes
import sys
from contextlib import suppress
from functools import cache


@cache
def _c_library() -> ctypes.CDLL:
    return ctypes.CDLL(None)


def trim() -> None:
    """Free those pages, which takes milliseconds. Using them again then costs a fault for each."""
    if (pool := getattr(sys.modules.get("pyarrow"), "default_memory_pool", None)) is not None:
        pool().release_unused()
    if sys.platform == "linux":
        with suppress(AttributeError, OSError):  # Another C library.
            _c_library().malloc_trim(0)
