"""Compute the `engine.row_hashes` of the rows in segments, and divide the rows into buckets by their keys."""

from collections.abc import Iterable

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.statement.partition import hash_strings
from crescando.engine.row_hashes import U64, HashedColumn, hash_values
from crescando.engine.storage.segment_data import SegmentData
from crescando.engine.storage.table import ScanTable

HASHED_STRINGS_MAX = 1 << 16
"""A dictionary up to this size is hashed once. Of a larger one, only the strings of the rows at hand are."""


class RowHasher:
    """Hashes the rows that a table has now, deleted or not, in its segments or in their snapshots."""

    def __init__(self, table: ScanTable) -> None:
        self._key_ids = table.key_ids
        self._column_ids = [column_id for column_id, _ in table.stored_columns]
        self._dictionaries = dict(table.dictionaries)
        self._string_hashes: dict[tuple[int, int], U64] = {}

    def hashes(self, segment: SegmentData, rows: I64 | slice, seed: int) -> U64:
        return self._hash(self._column_ids, segment, rows, seed)

    def buckets(self, segment: SegmentData, rows: I64 | slice, seed: int, n_buckets: int) -> I64:
        """Return the bucket of each row; `n_buckets` is a power of two."""
        return self._hash(self._key_ids, segment, rows, seed).view(np.int64) & (n_buckets - 1)

    def _hash(self, column_ids: Iterable[int], segment: SegmentData, rows: I64 | slice, seed: int) -> U64:
        columns = (self._column(each, segment, rows, seed) for each in column_ids)
        return hash_values(columns, rows.stop - rows.start if isinstance(rows, slice) else len(rows), seed)

    def _column(self, column_id: int, segment: SegmentData, rows: I64 | slice, seed: int) -> HashedColumn:
        values, bits = segment.data[column_id][rows], segment.valid.get(column_id)
        valid = None if bits is None else bits[rows]
        dictionary = self._dictionaries.get(column_id)
        if dictionary is None:
            return HashedColumn(values, valid)
        if len(dictionary) > HASHED_STRINGS_MAX:
            codes = values.astype(np.int64).clip(0, len(dictionary) - 1)
            return HashedColumn(hash_strings(dictionary.take(codes), seed), valid)
        if (column_id, seed) not in self._string_hashes:
            self._string_hashes[column_id, seed] = hash_strings(dictionary.strings, seed)
        return HashedColumn(values, valid, self._string_hashes[column_id, seed])
