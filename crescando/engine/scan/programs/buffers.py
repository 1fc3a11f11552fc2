"""Reuse the memory of large regions, since touching a new page costs more than most work on its contents."""

from __future__ import annotations

from contextlib import suppress
from weakref import finalize

import numpy as np

from crescando.engine.columns.sort_keys import I64

BYTES_MAX = 192 << 20
"""The unused memory that an engine keeps."""

WORDS_MIN = 1 << 15
"""The C library reuses smaller arrays well enough."""


class Buffers:
    """Arrays whose sizes are powers of two. Any thread may use them."""

    def __init__(self) -> None:
        self._unused: dict[int, list[I64]] = {}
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
        with suppress(KeyError, IndexError):
            memory = self._unused[n_words].pop()
        if memory is None:
            memory = np.empty(n_words, np.int64)
        # The views of an array that wraps a memoryview refer to that array, and not to its memory.
        lent = np.frombuffer(memory.data, np.int64)
        finalize(lent, self._keep, memory).atexit = False
        return lent

    def _keep(self, memory: I64) -> None:
        if self.n_bytes + memory.nbytes <= self.bytes_max:
            self._unused.setdefault(len(memory), []).append(memory)

    def clear(self) -> None:
        """Free those that are not in use."""
        self._unused = {}
