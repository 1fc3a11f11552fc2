"""The results of expressions by their inputs; see `lookups`.

A memo depends on no row, so all shapes and states share it, and a write leaves it valid.

Benchmark for the threshold: ``bench-functions``.
"""

from collections.abc import Hashable
from operator import attrgetter

import numpy as np

from crescando.compute.columns.dictionary import Dictionary, Lineage
from crescando.compute.columns.dictionary_view import DictionaryView
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import Value, new_dictionary, recode
from crescando.schema import DataType

BYTES_MAX, MEMOS_MAX = 64 << 20, 1_024
"""The limits on an engine's memos; the oldest is evicted."""

_NUMBER_BYTES = 100

_AHEAD_MIN = 1 << 6
"""The initial read-ahead of a memo, which each miss multiplies."""


class Memo:
    """The entries of one expression. Only the `writer` adds strings or numbers, while others read."""

    def __init__(self, size: int, width: int, kind: DataType) -> None:
        self.entries = np.zeros(size, np.int32 if width == 4 else np.int64)
        self.address = self.entries.ctypes.data
        self.identity = object()
        """Stands for its numbering without retaining its memory."""
        self.n_ahead, self.cursor = _AHEAD_MIN, 0
        self.n_dense = 0
        """The entries that were filled ahead of a scan which needed most of them."""
        self.writer: dict[None, object] = {}
        self._dictionary = new_dictionary(kind)
        self.strings: Dictionary = DictionaryView(self._dictionary)
        """Has the string of every entry that is filled."""
        self.numbers: I64 = np.zeros(1, np.int64)
        """If the entries number other values, those by their numbers."""
        self._numbered: dict[int, int] = {}
        self.n_bytes = self.entries.nbytes

    def codes(self, value: Value) -> I64:
        """Add strings to `strings`, and return their codes."""
        codes = recode(value, self._dictionary).data.astype(np.int64)
        if len(self._dictionary) > len(self.strings):
            self.strings = DictionaryView(self._dictionary)
            self.n_bytes = self.entries.nbytes + self.strings.n_bytes
        return codes

    def numbered(self, numbers: I64) -> I64:
        """Add values to `numbers`, and return their positions."""
        distinct, inverse = np.unique(numbers, return_inverse=True)
        known = self._numbered
        positions = np.array([known.setdefault(each, len(known)) for each in distinct.tolist()], np.int64)
        self.numbers = np.fromiter(known, np.int64, len(known))
        self.n_bytes = self.entries.nbytes + _NUMBER_BYTES * len(known)
        found: I64 = positions[inverse]
        return found


class Memos:
    """The memos of an engine. Any thread may use them."""

    def __init__(self) -> None:
        self.known: dict[tuple[Hashable, ...], Memo] = {}

    @property
    def n_bytes(self) -> int:
        """Their memory."""
        return sum(map(attrgetter("n_bytes"), self.known.copy().values()))

    def clear(self) -> None:
        """Free those that no execution uses."""
        self.known = {}

    def forget(self, lineages: set[Lineage]) -> None:
        """Free those of the strings of some dictionaries."""
        self.known = {key: memo for key, memo in self.known.copy().items() if lineages.isdisjoint(key)}

    def trim(self) -> None:
        """Evict the oldest memos that exceed the limits."""
        known, n_bytes = self.known.copy(), self.n_bytes
        for key, memo in known.items():
            if n_bytes <= BYTES_MAX and len(self.known) <= MEMOS_MAX:
                break
            self.known.pop(key, None)
            n_bytes -= memo.n_bytes
