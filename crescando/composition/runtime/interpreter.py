"""Interpreter settings for busy clients and server processes.

They affect the whole program, so the library leaves it to the application to apply them.
"""

import ctypes
import gc
import os
import sys
from contextlib import suppress

COLLECTOR_THRESHOLDS = 100_000, 4, 2
"""By default Python collects after every 700 allocations and repeatedly traverses all objects. Ten thousand
results are forty thousand objects, most of which are freed before this threshold is reached. Traversing a
hundred thousand survivors takes about 10 ms. Evicted plans are old, so older generations follow soon.
"""

SWITCH_S = 0.0005
"""The GIL switch interval, a tenth of the default. One result needs the GIL many times: at each step of a
scan, and at each hand-over between the event loop and the caller.
"""

_M_ARENA_MAX = -8


def share_heap() -> None:
    """Make threads that start later allocate from the same heap, unless ``MALLOC_ARENA_MAX`` is set.

    By default, glibc gives each thread a heap that retains its peak. Separate heaps save no waiting here,
    since nearly all allocations hold the interpreter lock.
    """
    if sys.platform == "linux" and "MALLOC_ARENA_MAX" not in os.environ:
        with suppress(AttributeError, OSError):  # Another C library.
            ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


def tune_interpreter() -> None:
    """Tune the Python interpreter for many small operations on several threads.

    Excludes existing objects from cyclic garbage collection, makes collections less frequent, and
    lowers the thread switch interval from 5 ms to 0.5 ms unless it is already lower. Call it once,
    after start-up. The settings apply to the whole program.

    >>> import crescando
    >>> crescando.tune_interpreter()
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(*COLLECTOR_THRESHOLDS)
    if sys.getswitchinterval() > SWITCH_S:
        sys.setswitchinterval(SWITCH_S)
