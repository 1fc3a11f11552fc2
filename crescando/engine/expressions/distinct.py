"""Vectorised building blocks of grouping: assigning group ids, and choosing each group's extreme row.

No hashing is involved, so rows share an id only if all their values are equal, where NULL equals NULL, NaN
equals NaN and 0.0 equals -0.0. Ids follow the sort order of the integer keys, not the order of the rows.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN, order_keys
from crescando.engine.expressions.values import Value

_SPAN_MAX = 1 << 62


def equality_keys(value: Value) -> list[I64]:
    """Return integer columns that are equal exactly where the values are; NULLs add a second column."""
    data = value.data.astype(np.int64) if value.dictionary is not None else order_keys(value.data)
    if value.valid is None:
        return [data]
    return [value.valid.astype(np.int64), np.where(value.valid, data, np.int64(0))]


def factorise(columns: Sequence[I64]) -> tuple[I64, I64]:
    """Group the rows of integer columns; return each group's first row and each row's group id."""
    if len(columns[0]) == 0:
        none = np.zeros(0, np.int64)
        return none, none
    ids, span = _rebase(columns[0])
    for column in columns[1:]:
        codes, width = _rebase(column)
        if span * width > _SPAN_MAX:
            first, ids = _densify(ids, span)
            span = len(first)
        if span * width > _SPAN_MAX:
            first, codes = _densify(codes, width)
            width = len(first)
        ids = ids * width + codes
        span *= width
    return _densify(ids, span)


def _rebase(column: I64) -> tuple[I64, int]:
    """Shift a column to start at 0, or replace it by ranks if its range is too wide; also return the span."""
    low, high = int(column.min()), int(column.max())
    if high - low >= _SPAN_MAX:
        distinct, codes = np.unique(column, return_inverse=True)
        return codes, len(distinct)
    return column - low, high - low + 1


def _densify(ids: I64, span: int) -> tuple[I64, I64]:
    """Factorise one column of values below `span`, by a lookup table or, if it is sparse, by sorting."""
    n = len(ids)
    if span > 16 * n + 1024:
        _, first, dense = np.unique(ids, return_index=True, return_inverse=True)
        return first, dense
    seen = np.zeros(span, np.bool_)
    seen[ids] = True
    dense = (np.cumsum(seen) - 1)[ids]
    first = np.empty(int(np.count_nonzero(seen)), np.int64)
    # Assign in reverse: the last assignment wins, so each group gets its first row.
    first[dense[::-1]] = np.arange(n - 1, -1, -1)
    return first, dense


def extreme_rows(groups: I64, n_groups: int, keys: I64, *, greatest: bool) -> I64:
    """Return the first row with the least or greatest key of each group. Empty groups are omitted."""
    keys = keys.astype(np.int64, copy=False)  # `ufunc.at` is many times slower if it has to cast.
    best = np.full(n_groups, KEY_MIN if greatest else KEY_MAX, np.int64)
    (np.maximum if greatest else np.minimum).at(best, groups, keys)
    at = (keys == best[groups]).nonzero()[0]
    row = np.full(n_groups, -1)
    row[groups[at][::-1]] = at[::-1]
    found: I64 = row[row >= 0]
    return found
