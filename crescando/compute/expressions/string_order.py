"""Find the least or greatest strings of some rows in one pass, without sorting their dictionary.

The functions use the dictionary's ranks where those are cheap, and otherwise compare bytes.

Codes do not sort as their strings do, and ranking them sorts the whole dictionary. Ranks are therefore built
only for a dictionary of up to about a million strings, once the comparisons have cost about as much. A cycle
ranks a larger one only to index the range predicates of many operations.

Benchmark for the thresholds: ``bench-functions``.
"""

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, KEY_MIN
from crescando.compute.expressions.distinct import extreme_rows
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.limits import within_limits
from crescando.compute.kernels.string_order import CONTINUES, KEY_BYTES, leading_keys

_TIES_MAX = 64
"""So few rows with equal keys are left to the sort that follows."""

_SHRUNK_ROWS_MAX, _SHRUNK_BYTES_MIN = 1 << 10, 1 << 18
"""The strings of so few rows are copied instead of retaining a dictionary of this size."""


def is_coded(value: Value) -> bool:
    """Return whether a value is ordered by the strings of its dictionary."""
    return value.type.is_textual and not isinstance(value, Unpacked)


def extreme_strings(groups: I64, n_groups: int, value: Value, *, greatest: bool) -> I64:
    """Like `extreme_rows`, for strings without NULL."""
    dictionary = value.get_dictionary()
    if (ranks := dictionary.cheap_ranks(len(groups))) is not None:
        return extreme_rows(groups, n_groups, ranks[value.data], greatest=greatest)
    return dictionary.extremes(value.data, groups, n_groups, greatest=greatest)


def string_keys(value: Value) -> tuple[I64, bool]:
    """Return keys that never misorder some strings, and whether only equal ones tie. NULL gets any key."""
    dictionary = value.get_dictionary()
    if (ranks := dictionary.cheap_ranks(len(value.data))) is not None:
        return ranks[value.data].astype(np.int64), True
    known = value.data if value.valid is None else value.data[value.valid]
    keys, _ = kernels.selected(leading_keys)(*dictionary.slices(known))
    if value.valid is None:
        return keys, False
    padded = np.full(len(value.data), keys[0] if len(keys) else 0)
    padded[value.valid] = keys
    return padded, False


def leading_strings(groups: I64, limits: I64, value: Value, *, is_descending: bool) -> I64:
    """Return ascending rows that include the first ``limits[g]`` of each group g, with all their ties.

    NULL is least. Each round compares a few more bytes, and only of the rows that tie at a limit.
    """
    dictionary, select = value.get_dictionary(), kernels.selected(within_limits)
    groups, limits = np.ascontiguousarray(groups, np.int64), np.array(limits, np.int64)
    known = slice(None) if value.valid is None else value.valid
    keys = np.full(len(groups), KEY_MIN)
    if (ranks := dictionary.cheap_ranks(len(groups))) is not None:
        keys[known] = ranks[value.data[known]]
        return select(groups, ~keys if is_descending else keys, limits)
    heap, starts, lengths = dictionary.slices(value.data)
    rows, chosen = np.arange(len(groups)), list[I64]()
    while True:
        keys[known], n_shared = kernels.selected(leading_keys)(heap, starts[known], lengths[known])
        ordered = ~keys if is_descending else keys
        kept = select(groups, ordered, limits)
        bounds = np.full(len(limits), KEY_MIN)
        np.maximum.at(bounds, groups[kept], ordered[kept])
        is_open = (ordered[kept] == bounds[groups[kept]]) & (keys[kept] & 0xFF == CONTINUES)
        decided, tied = kept[~is_open], kept[is_open]
        limits -= np.bincount(groups[decided], minlength=len(limits))
        chosen.append(rows[decided])
        rows, groups = rows[tied], groups[tied]
        if len(rows) <= _TIES_MAX + limits.clip(0, len(rows)).sum():
            return np.sort(np.concatenate([*chosen, rows]))
        starts, lengths = starts[tied] + (n_shared + KEY_BYTES), lengths[tied] - (n_shared + KEY_BYTES)
        keys, known = np.empty(len(rows), np.int64), slice(None)


def shrunk(value: Value) -> Value:
    """Return a few rows without a large dictionary, such as that of the strings computed for a block."""
    if not (is_coded(value) and 0 < len(value.data) <= _SHRUNK_ROWS_MAX):
        return value
    dictionary = value.get_dictionary()
    if dictionary.string_bytes < _SHRUNK_BYTES_MIN or len(dictionary) < 2 * len(value.data):
        return value
    used, codes = np.unique(value.data, return_inverse=True)
    return Value(value.type, codes.astype(np.int32), value.valid, value.error, dictionary.subset(used))
