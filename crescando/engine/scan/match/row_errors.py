"""Count failed rows, and choose the one to report: that with the smallest key, then the smallest cause.

The choice depends only on keys and causes, never on storage layout or scan order, so all replicas agree.
NULL, which occurs in rejected keys, sorts first; NaN sorts last; strings sort by code point.
"""

from collections.abc import Sequence
from typing import Any

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.compute.columns.sort_keys import I64, float_keys
from crescando.compute.expressions.values import Errors, Value
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Scalar


class RowFailure(msgspec.Struct, frozen=True):
    """One failed row. `rank` sorts by key and then by cause."""

    rank: tuple[Any, ...]
    key: tuple[Scalar, ...]
    cause: Cause
    row: tuple[Scalar, ...] = ()


class RowFailures:
    """The number of failed rows and the smallest failure, per caller-defined bucket such as an operation."""

    def __init__(self) -> None:
        self.smallest: dict[int, RowFailure] = {}
        self.counts: dict[int, int] = {}

    def add(self, buckets: I64, keys: Sequence[Value], causes: Errors, others: Sequence[Value] = ()) -> None:
        """Add failed rows, given the bucket, key columns and cause of each, and any columns to report."""
        columns: list[Any] = [causes]
        for value in reversed(keys):
            columns.append(value.keys())
            if value.valid is not None:
                columns[-1] = np.where(value.valid, columns[-1], 0)
                columns.append(value.valid)
        order = np.lexsort((*columns, buckets))
        ordered = buckets[order]
        starts = np.append(True, ordered[1:] != ordered[:-1]).nonzero()[0]
        counts = np.diff(np.append(starts, len(ordered)))
        for start, count in zip(starts.tolist(), counts.tolist(), strict=True):
            row, bucket = int(order[start]), int(ordered[start])
            self.counts[bucket] = self.counts.get(bucket, 0) + count
            failure = failure_of(keys, row, Cause(int(causes[row])))
            if others:
                failure = replace(failure, row=failure_of(others, row, failure.cause).key)
            self._keep_smallest(bucket, failure)

    def merge(self, other: RowFailures) -> None:
        """Merge another set of failures."""
        for bucket, count in other.counts.items():
            self.counts[bucket] = self.counts.get(bucket, 0) + count
            self._keep_smallest(bucket, other.smallest[bucket])

    def _keep_smallest(self, bucket: int, failure: RowFailure) -> None:
        known = self.smallest.get(bucket)
        if known is None or failure.rank < known.rank:
            self.smallest[bucket] = failure


def failure_of(keys: Sequence[Value], row: int, cause: Cause) -> RowFailure:
    """Return the failure of one row."""
    key: list[Scalar] = []
    rank: list[Any] = []
    for value in keys:
        if value.valid is not None and not value.valid[row]:
            key.append(None)
            rank.append((0,))
            continue
        item = value.data[row].item()
        if value.type.is_textual:
            # Decode only this string; the dictionary may hold millions.
            (item,) = value.get_dictionary().decode(value.data[row : row + 1])
            rank.append((1, item))
        elif value.type.is_float:
            rank.append((1, int(float_keys(value.data[row : row + 1])[0])))
        else:
            rank.append((1, item))
        key.append(item)
    return RowFailure((*rank, int(cause)), tuple(key), cause)
