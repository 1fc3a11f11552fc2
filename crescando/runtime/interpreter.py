"""Interpreter settings for busy clients and server processes.

They affect the whole program, so the library leaves it to the application to apply them.
"""

from __future__ import annotations

import gc
import sys

COLLECTOR_THRESHOLDS = 100_000, 20, 50
"""The default collects after every 700 objects, and in the end walks through everything again and again. The
rows of ten thousand answers are forty thousand objects, mostly gone before there are so many; to look at a
hundred thousand that are not takes some ten milliseconds."""

SWITCH_S = 0.0005
"""After so long whoever has the interpreter is asked for it; the default is ten times as long, and an answer
needs it again and again: at each step of a scan, and between the loop and whoever waits."""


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
