"""A sample of a table's rows: the statistics by which access paths are chosen.

The sorted values of each column are kept across cycles until a sizable share of the table has changed.
They affect only speed.

Benchmarks for the thresholds: ``bench-application``, ``bench-history`` and ``bench-shared``.
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

import msgspec
import numpy as np

from crescando.compute.columns.sort_keys import I64, order_keys
from crescando.compute.expressions.frame import RowSource
from crescando.compute.expressions.values import Value, concatenate, empty
from crescando.compute.kernels.zones import BlockZones
from crescando.engine.plan import ColumnPath
from crescando.engine.storage import zones
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable

SAMPLE_ROWS = 1_024
"""The size of a table's sample."""

ZONED_ROWS_MIN = 1 << 16
"""Scanning a smaller table costs less than selecting its zones."""

CLUSTERING_MIN = 3
"""A column is clustered if the ranks of random rows are this many times further apart than of neighbours."""

SNAPSHOTS_MAX = 256
"""The consecutive snapshots of a table that share their statistics."""

STALE_SHARE = 1 / 16
"""The share of rows that may be added, changed or removed before the statistics are collected again."""


class Statistics(msgspec.Struct):
    """What samples have shown of a table with `n_stored` rows. It references no row or dictionary."""

    n_stored: int
    n_samples: int = 0
    ordered: dict[tuple[int, bool], list[int]] = msgspec.field(default_factory=dict)
    frequencies: dict[int, Counter[int]] = msgspec.field(default_factory=dict)
    peaks: dict[int, float] = msgspec.field(default_factory=dict)
    columns: dict[int, tuple[int, Value]] = msgspec.field(default_factory=dict)
    """The sampled values without their dictionary, each after the number of strings that they need."""
    clustered: dict[int, bool] = msgspec.field(default_factory=dict)

    def still_describe(self, n_stored: int) -> bool:
        """Whether the sample of a later snapshot can adopt them."""
        is_similar = abs(n_stored - self.n_stored) <= STALE_SHARE * self.n_stored
        return is_similar and min(n_stored, self.n_stored) >= SAMPLE_ROWS and self.n_samples < SNAPSHOTS_MAX


class TableSample:
    """Up to `SAMPLE_ROWS` evenly spaced rows of a table, usable as a source of columns."""

    def __init__(self, table: ScanTable, earlier: Statistics | None = None) -> None:
        self._table = table
        self._n_changed = 0
        self._n_stored = table.n_stored
        self._dictionary_ids = list(map(id, table.dictionaries.values()))
        self._columns: dict[int, Value] = {}
        if earlier is None or not earlier.still_describe(self._n_stored):
            earlier = Statistics(self._n_stored)
        self.statistics = earlier
        earlier.n_samples += 1
        self.n_rows = min(SAMPLE_ROWS, self._n_stored)

    def note_changed(self, n_rows: int) -> None:
        """Record that `n_rows` rows may have been changed in place."""
        self._n_changed += n_rows

    def is_fresh(self) -> bool:
        """Whether few rows have changed, and no dictionary has been replaced, since the sample was taken."""
        n_changed = self._n_changed + abs(self._table.n_stored - self._n_stored)
        dictionary_ids = list(map(id, self._table.dictionaries.values()))
        return n_changed <= STALE_SHARE * self._n_stored and dictionary_ids == self._dictionary_ids

    def column(self, column_id: int) -> Value:
        """Return a column of the sampled rows."""
        found = self._columns.get(column_id)
        if found is None:
            found = self._columns[column_id] = self._adopt_or_gather(column_id)
        return found

    def counts(self, access: ColumnPath, low: list[int], high: list[int]) -> list[int]:
        """Count the sampled rows in each closed interval of keys; see `join.Bounds`."""
        keys = self.sorted_keys(access)
        if access.is_point:
            if access.column not in self.statistics.frequencies:
                self.statistics.frequencies[access.column] = Counter(keys)
            count = self.statistics.frequencies[access.column].get
            return [count(a, 0) if a == b else 0 for a, b in zip(low, high, strict=True)]
        return [max(bisect_right(keys, b) - bisect_left(keys, a), 0) for a, b in zip(low, high, strict=True)]

    def share(self, access: ColumnPath) -> float:
        """Estimate the share of rows that an equality selects, if constants are distributed like the rows."""
        keys = self.sorted_keys(access)[::16]
        return (sum(self.counts(access, keys, keys)) / len(keys) - 1) / self.n_rows if len(keys) else 0.0

    def peak(self, access: ColumnPath) -> float:
        """Estimate the largest share of rows that an equality can select."""
        if access.column not in self.statistics.peaks:
            keys = self.sorted_keys(access)
            self.statistics.peaks[access.column] = max(self.counts(access, keys, keys), default=1) / max(
                self.n_rows, 1
            )
        return self.statistics.peaks[access.column]

    def is_clustered(self, column_id: int) -> bool:
        """Whether the table has many zones, whose rows have much closer keys than random ones."""
        if self._n_stored < ZONED_ROWS_MIN:
            return False
        if column_id not in self.statistics.clustered:
            first, second = self._gather(column_id), self._gather(column_id, zones.ZONE_ROWS // 2)
            keys = order_keys(np.array((first.data, second.data))[:, first.known() & second.known()])
            ranks, neighbours = np.sort(keys[0]).searchsorted(keys)
            scattered = ranks[np.arange(len(ranks)) ** 3 % max(len(ranks), 1)]
            near, far = np.abs(ranks - neighbours).sum(), np.abs(ranks - scattered).sum()
            self.statistics.clustered[column_id] = bool(CLUSTERING_MIN * near <= far)
        return self.statistics.clustered[column_id]

    def zones_of(self, source: RowSource, columns: Iterable[int | None]) -> BlockZones | None:
        """Return the zones of the clustered columns, if the rows are stored ones."""
        if not isinstance(source, Block) or self._n_stored < ZONED_ROWS_MIN:
            return None
        segment, is_zoned = source.segment, False
        ends: list[I64 | None] = []
        for column in columns:
            if column is not None and self.is_clustered(column):
                ends.append(segment.ends(column, with_strays=segment.zones.tracks_strays(column)))
                is_zoned = True
            else:
                ends.append(None)
        return BlockZones(ends, source.start, zones.ZONE_ROWS) if is_zoned else None

    def sorted_keys(self, access: ColumnPath) -> list[int]:
        """Return the sampled keys of a column in ascending order, without NULLs."""
        key = access.column, access.is_point
        keys = self.statistics.ordered.get(key)
        if keys is None:
            column = self.column(access.column)
            from crescando.engine.scan.match.join import access_keys

            values = access_keys(access, column)
            keys = self.statistics.ordered[key] = np.sort(values[column.known()]).tolist()
        return keys

    def _adopt_or_gather(self, column_id: int) -> Value:
        """Reuse the values of an earlier snapshot, since gathering visits every segment."""
        dictionary, known = self._table.dictionaries.get(column_id), self.statistics.columns.get(column_id)
        n_strings = 0 if dictionary is None else len(dictionary)
        if known is not None and known[0] <= n_strings:
            return Value(known[1].type, known[1].data, known[1].valid, None, dictionary)
        found = self._gather(column_id)
        self.statistics.columns[column_id] = n_strings, Value(found.type, found.data, found.valid)
        return found

    def _gather(self, column_id: int, offset: int = 0) -> Value:
        values = [
            block.take(column_id, np.minimum(rows + offset, block.n_rows - 1))
            for block, rows in self._table.sample(SAMPLE_ROWS)
        ]
        lengths = [len(value.data) for value in values]
        if not values:
            return empty(self._table.types[column_id])
        # Columns are gathered on first use, so the table may have changed size between two of them.
        return concatenate(values, lengths).take(np.arange(self.n_rows) * sum(lengths) // max(self.n_rows, 1))


class SampledTable(NamedTuple):
    """A table that no write changes during a scan, with its statistics."""

    table: ScanTable
    sample: TableSample
