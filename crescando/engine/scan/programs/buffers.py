"""Reuse the memory of large regions, since touching a new page costs more than most work on its contents.

Benchmark for the threshold: ``bench-functions``.
"""

from contextlib import suppress
from typing import Any
from weakref import ref

import numpy as np

from crescando.compute.columns.sort_keys import I64

BYTES_MAX = 192 << 20
"""The most unused memory that an engine keeps."""

WORDS_MIN = 1 << 15
"""The C library reuses smaller arrays well enough."""


class _Loan(ref[Any]):
    """Refers to a lent array, and holds its memory."""

    __slots__ = ("memory",)

    memory: I64


class Buffers:
    """Arrays whose sizes are powers of two. Any thread may use them."""

    def __init__(self) -> None:
        self._loans: dict[int, _Loan] = {}
        """Those whose memory is kept for reuse, by id; at most `bytes_max`, in use or not."""
        self._unused: dict[int, list[Any]] = {}
        """By size, the loans whose arrays have been freed."""
        self.bytes_max = BYTES_MAX

    @property
    def n_bytes(self) -> int:
        """The memory of those that are not in use."""
        return 8 * sum([n_words * len(each) for n_words, each in self._unused.copy().items()])

    def take(self, n_words: int) -> I64:
        """Return an array of at least some words. It is reused once neither it nor a view is left."""
        if n_words < WORDS_MIN:
            return np.empty(n_words, np.int64)
        n_words, memory = 1 << (n_words - 1).bit_length(), None
        loans, by_size = self._loans, self._unused  # Another thread may replace both.
        unused = by_size.setdefault(n_words, [])
        with suppress(IndexError):
            ended = unused.pop()
            loans.pop(id(ended), None)
            memory = ended.memory
        if memory is None:
            memory = np.empty(n_words, np.int64)
        # The views of an array that wraps a memoryview refer to that array, and not to its memory.
        lent = np.frombuffer(memory.data, np.int64)
        if sum([each.memory.nbytes for each in loans.copy().values()], memory.nbytes) <= self.bytes_max:
            # The callback is not a Python function, in which a `KeyboardInterrupt` would be discarded.
            loan = _Loan(lent, unused.append)
            loan.memory = memory
            loans[id(loan)] = loan
        return lent

    def clear(self) -> None:
        """Free those that are not in use, and the others when their use ends."""
        self._loans, self._unused = {}, {}
