"""Counts the expensive work of functions, by which scans size their steps."""

CALLS_PER_CHECK = 256
"""The calls of a Python function between two checks for cancellation."""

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
