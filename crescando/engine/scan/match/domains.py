"""The *domain* of a column: every value that its stored rows may hold, followed by NULL.

A test is evaluated once per value of the domain instead of once per row. A domain is valid for the rows
that are stored when it is made, so it serves one scan and no row images.

Benchmark for the threshold: ``bench-shared``.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.compute.expressions.values import Value
from crescando.engine.storage.table import ScanTable

VALUES_MAX = 1 << 17
"""The largest domain, since a test on it cannot be cancelled. Other columns are tested row by row."""

ROWS_PER_VALUE = 4
"""With fewer rows per value, listing the values saves too little."""


class Domain:
    """A source of one column, in which a stored value or code has the index ``value - low``."""

    def __init__(self, table: ScanTable, column_id: int, values: NDArray[Any], low: int = 0) -> None:
        self.column_id, self.low, self.n_rows = column_id, low, len(values) + 1
        valid = np.arange(self.n_rows) < len(values)
        data = np.concatenate((values, values[:1]))
        self._value = Value(table.types[column_id], data, valid, None, table.dictionaries.get(column_id))

    def column(self, column_id: int) -> Value:
        """Return the values."""
        return self._value


def small_domain(table: ScanTable, column_id: int) -> Domain | None:
    """Return the dictionary, or the integers between the extremes; None if these are many."""
    kind, dictionary = table.types[column_id], table.dictionaries.get(column_id)
    n_max = min(VALUES_MAX, table.n_stored // ROWS_PER_VALUE)
    if dictionary is not None:
        if not 0 < len(dictionary) <= n_max:
            return None
        return Domain(table, column_id, np.arange(len(dictionary), dtype=np.int32))
    if kind.is_float:
        return None
    low, high = int(KEY_MAX), int(KEY_MIN)
    for segment in table.all_segments():
        lows, highs = segment.bounds(column_id)
        low, high = int(lows.min(initial=low)), int(highs.max(initial=high))
        if high - low >= n_max:
            return None
    dtype = PHYSICAL[kind]
    bound = 2 if dtype.kind == "b" else np.iinfo(dtype).max
    if not -bound <= low <= high < bound:
        return None
    values = np.arange(low, high + 1).astype(dtype)
    return Domain(table, column_id, values, low)
