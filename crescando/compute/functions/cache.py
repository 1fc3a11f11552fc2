"""Caches a function's results by the dictionary codes of its argument, across blocks, operations and scans.

A code never changes its meaning, so no write invalidates a result. Results are computed when rows first need
them, and freed with their dictionary. String results get a dictionary that only grows too, so a function of
those is cached in turn. Since hashing costs more than a vectorised function, its string results are kept only
once they are needed again. The cache affects only speed.

The strings of a query's result have new codes in each execution. For a function that costs far more than
hashing them, `ResultCache.with_lasting_codes` first encodes them in a dictionary that the cache owns.

Invariants:

- No thread waits for another, so two may compute the same result.
- A result's string and data are stored before its state, and read after it.
"""

import weakref
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dictionary import Dictionary, Lineage
from crescando.compute.columns.dictionary_view import DictionaryView
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.values import Value, concatenate, distinct_codes, new_dictionary, recode
from crescando.compute.expressions.work import WORK
from crescando.compute.guard import unguarded
from crescando.compute.statement.functions import PLUGIN_CODES
from crescando.schema import DataType

BYTES_MAX = 256 << 20
"""The size of a process's cache. One function may take half; the least recently used are evicted."""

ROWS_MIN = 32
"""Fewer rows bypass the cache, so that a key operation never does its upkeep."""

CONSTANT_BYTES_MAX = 4_096
"""Longer constants do not become keys."""

_CODES_PER_ROW = 4_096
"""Rows that cover less of their dictionary than this do not repay a new entry."""

_STRING_BYTES_MAX = 1_024
"""Results that are longer on average would displace too many others."""

_RESULT_BYTES_PER_BYTE = 10
"""Allows for collation keys, which are several times as long as their strings, and for their dictionary."""

_EAGER_CODES_MAX = 4_096
"""All results for a dictionary of up to this size are kept at once."""

_ENTRY_BYTES = 8_192
_MISSING, _KNOWN, _NULL = 0, 1, 2  # A larger state is `_NULL` plus a cause.

Compute = Callable[[Value], Value]


class _Changes:
    """Applies changes one at a time. A thread that finds another doing so leaves its change to that one."""

    def __init__(self) -> None:
        self._pending, self._turn = deque[Callable[[], None]](), [True]

    def submit(self, change: Callable[[], None]) -> None:
        self._pending.append(change)
        while self._pending:
            try:
                self._turn.pop()  # Atomic, so only one thread gets the turn.
            except IndexError:
                return
            try:
                while self._pending:
                    self._pending.popleft()()
            finally:
                self._turn.append(True)


def _extended(array: NDArray[Any], size: int) -> NDArray[Any]:
    """Append zeros without writing them, so that the pages of unused slots need not become resident."""
    larger = np.zeros(size, array.dtype)
    larger[: len(array)] = array
    return larger


class _Entry:
    """The results of one function by *slot*: 0 for NULL, or a code plus 1. The last is always missing."""

    def __init__(self, kind: DataType) -> None:
        self._kind, self._changes = kind, _Changes()
        self._states: NDArray[Any] = np.zeros(1, np.uint8)
        self._data: NDArray[Any] = np.zeros(1, PHYSICAL[kind])
        self._strings = new_dictionary(kind) if kind.is_textual else None
        self._view = DictionaryView(self._strings) if self._strings else None
        self._were_needed: Mask = np.zeros(1, np.bool_)
        self.has_long_results = False

    @property
    def n_bytes(self) -> int:
        n_bytes = self._states.nbytes + self._data.nbytes + self._were_needed.nbytes
        return n_bytes + (self._view.n_bytes if self._view else 0)

    def results(self, argument: Value, compute: Compute) -> Value:
        dictionary, slots = argument.get_dictionary(), np.add(argument.data, 1, dtype=np.int64)
        if argument.valid is not None or argument.error is not None:
            slots *= argument.known()
        if (states := self._states.take(slots, mode="clip")).all():
            return self._stored(slots, states)
        is_new = states == _MISSING
        missing, index = distinct_codes(slots[is_new], len(dictionary) + 1)
        valid = None if missing[0] else missing > 0
        n_calls, n_slots = WORK.calls, len(dictionary) + 2
        found = compute(Value(argument.type, np.maximum(missing - 1, 0), valid, None, dictionary))
        found = found.broadcast(len(missing))
        is_vectorised = 2 * (WORK.calls - n_calls) < len(missing)
        if is_vectorised and is_new.all() and self._can_wait(found, dictionary, missing):
            return found.take(index)
        self._changes.submit(partial(self._store, missing, found, n_slots))
        if (latest := self._states.take(slots, mode="clip")).all():
            return self._stored(slots, latest)
        # Another thread has yet to store the new results, or some are not kept.
        known, rows = (~is_new).nonzero()[0], np.empty(len(slots), np.int64)
        rows[is_new], rows[known] = index, len(missing) + np.arange(len(known))
        parts = found, self._stored(slots[known], states[known])
        return concatenate(parts, (len(missing), len(known))).take(rows)

    def _can_wait(self, found: Value, dictionary: Dictionary, slots: I64) -> bool:
        """Return whether some cheap results should not be kept yet. A race only postpones them."""
        if not self._strings or (n_slots := len(dictionary) + 1) <= _EAGER_CODES_MAX:
            return False
        if type(found) is Value:  # Unchanged strings keep the codes by which the next function is cached.
            return found.dictionary is dictionary
        if len(were_needed := self._were_needed) < n_slots:
            were_needed = self._were_needed = _extended(were_needed, n_slots + len(were_needed) // 8)
        n_repeated = np.count_nonzero(were_needed[slots])
        were_needed[slots] = True
        return bool(2 * n_repeated < len(slots))

    def _stored(self, slots: I64, states: NDArray[Any]) -> Value:
        worst = states.max(initial=_KNOWN)
        error = np.maximum(states, _NULL) - np.uint8(_NULL) if worst > _NULL else None
        valid = states != _NULL if worst > _KNOWN else None
        return Value(self._kind, self._data.take(slots), valid, error, self._view)

    def _store(self, slots: I64, found: Value, n_slots: int) -> None:
        if (size := len(self._states)) < n_slots:
            self._data = _extended(self._data, n_slots + size // 8)
            self._states = _extended(self._states, len(self._data))
        if (strings := self._strings) and self._view:
            found = recode(found, strings)
            if len(self._view) < len(strings):
                self._view.share_order()
                self._view = DictionaryView(strings)
            self.has_long_results = strings.string_bytes > _STRING_BYTES_MAX * len(strings)
        states: Any = _KNOWN if found.valid is None else np.where(found.valid, _KNOWN, _NULL)
        self._data[slots] = found.data
        if found.error is not None:
            # The code of a plug-in's failure does not fit a state, so it is not kept.
            failures = np.where(found.error < PLUGIN_CODES.start, found.error + _NULL, _MISSING)
            states = np.where(found.error, failures, states)
        self._states[slots] = states


class ResultCache:
    """Bounds the entries of all dictionaries. None marks a function whose results are too large."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max, self._changes = bytes_max, _Changes()
        self._sizes: OrderedDict[tuple[weakref.ref[Lineage], Hashable], int] = OrderedDict()
        self._n_swept = self.n_bytes = 0
        self._forget_strings()

    def apply(self, key: Hashable, argument: Value, kind: DataType, compute: Compute) -> Value:
        """Return ``compute(argument)``, a row-wise function with the result type `kind` that `key` names."""
        dictionary = argument.get_dictionary()
        entries: dict[Hashable, _Entry | None] = dictionary.lineage.results
        n_codes_max = self._bytes_max // 2 // (1 + PHYSICAL[kind].itemsize)
        if key not in entries and len(dictionary) <= min(_CODES_PER_ROW * len(argument.data), n_codes_max):
            entries.setdefault(key, _Entry(kind))
        if (entry := entries.get(key)) is None:
            return compute(argument)
        found = entry.results(argument, compute)
        self._changes.submit(partial(self._account, dictionary.lineage, key))
        return found

    def with_lasting_codes(self, strings: Value) -> Value:
        """Return strings with the codes that they had in earlier calls, or unchanged if that fails."""
        source, view = strings.get_dictionary(), self._view
        used, index = distinct_codes(strings.data, len(source))
        if _RESULT_BYTES_PER_BYTE * source.bytes_of(used) > _STRING_BYTES_MAX * len(used):
            return strings
        distinct = source.take(used)
        if (codes := view.find_array(distinct)).min(initial=0) < 0:
            self._changes.submit(partial(self._add_strings, distinct, int(distinct.lengths[codes < 0].sum())))
            view = self._view
            if (codes := view.find_array(distinct)).min() < 0:
                return strings
        return Value(strings.type, codes[index], strings.valid, strings.error, view)

    def _add_strings(self, strings: StringArray, n_new_bytes: int) -> None:
        bytes_max = self._bytes_max // 2 // _RESULT_BYTES_PER_BYTE
        if len(strings.heap) > bytes_max:
            return
        has_overflowed = None in self._strings.lineage.results.values()
        if has_overflowed or self._strings.string_bytes + n_new_bytes > bytes_max:
            self._forget_strings()
        unguarded(self._strings.intern_array, strings)  # It may run in the thread of another query.
        self._view = DictionaryView(self._strings)

    def _forget_strings(self) -> None:
        self._strings = Dictionary()
        self._view = DictionaryView(self._strings)

    def clear(self) -> None:
        """Free all results."""
        self._changes.submit(self._forget_strings)
        self._changes.submit(partial(self._evict, 0))

    def _account(self, owner: Lineage, key: Hashable) -> None:
        if (entry := owner.results.get(key)) is None:
            return
        name, n_bytes = (weakref.ref(owner), key), entry.n_bytes + _ENTRY_BYTES
        if entry.n_bytes > self._bytes_max // 2 or entry.has_long_results:
            owner.results[key], n_bytes = None, _ENTRY_BYTES
        self.n_bytes += n_bytes - self._sizes.pop(name, 0)
        self._sizes[name] = n_bytes
        if self.n_bytes <= self._bytes_max and len(self._sizes) <= 2 * self._n_swept:
            return
        # Freed dictionaries have taken their entries with them.
        self.n_bytes -= sum(map(self._sizes.pop, [each for each in self._sizes if each[0]() is None]))
        self._n_swept = len(self._sizes)
        # Evicting more than necessary makes sweeps rare.
        self._evict(self._bytes_max * 7 // 8)

    def _evict(self, bytes_max: int) -> None:
        while self.n_bytes > bytes_max:
            (reference, key), size = self._sizes.popitem(last=False)
            self.n_bytes -= size
            if lineage := reference():
                del lineage.results[key]


RESULTS = ResultCache()
