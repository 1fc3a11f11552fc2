"""Counts the expensive work of functions, by which `scan.pacing` sizes blocks without reading a clock."""

from __future__ import annotations

BYTES_PER_CALL = 256
"""A string argument of this size counts as a further call."""

KERNEL_BYTES_PER_CALL = 1_024
"""A kernel parses or hashes this much in the time of a call."""


class _Work:
    calls = 0
    """The calls of Python functions on single values, or their equivalent.

    All threads share the count, as they share the interpreter. A lost update affects only a block's size.
    """


WORK = _Work()
