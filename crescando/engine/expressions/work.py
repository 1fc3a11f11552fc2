"""Counts the expensive work of functions, by which `scan.pacing` sizes blocks without reading a clock."""

from __future__ import annotations

import threading

BYTES_PER_CALL = 256
"""A string argument of this size counts as a further call."""


class _Work(threading.local):
    calls = 0
    """The calls of Python functions on single values in this thread, or their equivalent."""


WORK = _Work()
