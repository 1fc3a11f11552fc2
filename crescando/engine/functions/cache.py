"""Caches a function's results by the dictionary codes of its argument, across blocks, operations and scans.

A code never changes its meaning, so no write invalidates a result. Results are computed when rows first need
them, and freed with their dictionary. String results get a dictionary that only grows too, so a function of
those is cached in turn. The cache affects only speed.

Invariants:

- No lock is held while a function runs, so two threads may compute the same result.
- A result's string and data are stored before its state, so readers need no lock.
"""

from __future__ import annotations

import weakref
from collections import OrderedDict
from collections.abc import Callable, Hashable
from threading import Lock
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.dictionary import Lineage
from crescando.engine.columns.dictionary_view import DictionaryView
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Value, distinct_codes, new_dictionary, recode
from crescando.schema import DataType

BYTES_MAX = 256 << 20
"""The size of a process's cache. One function may take half; the least recently used are evicted."""

ROWS_MIN = 32
"""Fewer rows bypass the cache, so that a key operation never waits for it."""

CONSTANT_BYTES_MAX = 4_096
"""Longer constants do not become keys."""

_CODES_PER_ROW = 4_096
"""Rows that cover less of their dictionary than this do not repay a new entry."""

_STRING_BYTES_MAX = 1_024
"""Results that are longer on average would displace too many others."""

_ENTRY_BYTES = 8_192
_MISSING, _KNOWN, _NULL = 0, 1, 2  # A larger state is `_NULL` plus a cause.

Compute = Callable[[Value], Value]


class _Entry:
    """The results of one function. The last element of each array is that for NULL."""

    def __init__(self, kind: DataType) -> None:
        self._kind, self._lock = kind, Lock()
        self._arrays: tuple[NDArray[Any], NDArray[Any]] = np.zeros(1, np.uint8), np.zeros(1, PHYSICAL[kind])
        self._strings = new_dictionary(kind) if kind.is_textual else None
        self._view: DictionaryView | None = None
        self.has_long_results = False

    @property
    def n_bytes(self) -> int:
        return sum(each.nbytes for each in self._arrays) + (self._view.n_bytes if self._view else 0)

    def results(self, argument: Value, compute: Compute) -> Value:
        dictionary, codes = argument.get_dictionary(), argument.data.astype(np.int64, copy=False)
        if argument.valid is not None or argument.error is not None:
            codes = np.where(argument.known(), codes, -1)
        self._reserve(len(dictionary))
        states = self._arrays[0].take(codes)
        if states.min() == _MISSING:
            missing = distinct_codes(codes[states == _MISSING] + 1, len(dictionary) + 1)[0] - 1
            valid = None if missing[0] >= 0 else missing >= 0
            found = compute(Value(argument.type, np.maximum(missing, 0), valid, None, dictionary))
            self._store(missing, found.broadcast(len(missing)))
            states = self._arrays[0].take(codes)
        worst = states.max()
        error = np.maximum(states, _NULL) - np.uint8(_NULL) if worst > _NULL else None
        valid = states != _NULL if worst > _KNOWN else None
        return Value(self._kind, self._arrays[1].take(codes), valid, error, self._view)

    def _reserve(self, n_codes: int) -> None:
        if len(self._arrays[0]) > n_codes:
            return
        with self._lock:
            if (size := len(self._arrays[0])) <= n_codes:
                states, data = (np.zeros(n_codes + 1 + size // 8, each.dtype) for each in self._arrays)
                for new, old in zip((states, data), self._arrays, strict=True):
                    new[: size - 1], new[-1] = old[:-1], old[-1]
                self._arrays = states, data

    def _store(self, codes: I64, found: Value) -> None:
        states: Any = _KNOWN if found.valid is None else np.where(found.valid, _KNOWN, _NULL)
        if found.error is not None:
            states = np.where(found.error, found.error + _NULL, states)
        with self._lock:
            if (strings := self._strings) is not None:
                found = recode(found, strings)
                if self._view is None or len(self._view) < len(strings):
                    if self._view is not None:
                        self._view.share_order()
                    self._view = DictionaryView(strings)
                self.has_long_results = strings.string_bytes > _STRING_BYTES_MAX * len(strings)
            self._arrays[1][codes] = found.data
            self._arrays[0][codes] = states


class ResultCache:
    """Bounds the entries of all dictionaries. None marks a function whose results are too large."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max, self._lock = bytes_max, Lock()
        self._sizes: OrderedDict[tuple[weakref.ref[Lineage], Hashable], int] = OrderedDict()
        self._n_swept = self.n_bytes = 0

    def apply(self, key: Hashable, argument: Value, kind: DataType, compute: Compute) -> Value:
        """Return ``compute(argument)``, a row-wise function with the result type `kind` that `key` names."""
        dictionary = argument.get_dictionary()
        lineage = dictionary.lineage
        with self._lock:
            if lineage.results is None:
                lineage.results = {}
            entries: dict[Hashable, _Entry | None] = lineage.results
            n_codes_max = self._bytes_max // 2 // (1 + PHYSICAL[kind].itemsize)
            if key not in entries and len(dictionary) <= min(
                _CODES_PER_ROW * len(argument.data), n_codes_max
            ):
                entries[key] = _Entry(kind)
            entry = entries.get(key)
        if entry is None:
            return compute(argument)
        found = entry.results(argument, compute)
        with self._lock:
            if entries.get(key) is entry:
                if (n_bytes := entry.n_bytes) > self._bytes_max // 2 or entry.has_long_results:
                    entries[key], n_bytes = None, 0
                self._account((weakref.ref(lineage), key), n_bytes + _ENTRY_BYTES)
        return found

    def _account(self, name: tuple[weakref.ref[Lineage], Hashable], n_bytes: int) -> None:
        self.n_bytes += n_bytes - self._sizes.pop(name, 0)
        self._sizes[name] = n_bytes
        if self.n_bytes <= self._bytes_max and len(self._sizes) <= 2 * self._n_swept:
            return
        # Freed dictionaries have taken their entries with them.
        self.n_bytes -= sum(map(self._sizes.pop, [each for each in self._sizes if each[0]() is None]))
        self._n_swept = len(self._sizes)
        # Evicting more than necessary makes sweeps rare.
        while self.n_bytes > self._bytes_max * 7 // 8:
            (reference, key), size = self._sizes.popitem(last=False)
            self.n_bytes -= size
            if (lineage := reference()) and lineage.results:
                del lineage.results[key]


RESULTS = ResultCache()
