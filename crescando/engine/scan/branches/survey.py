"""Describe the long tables, so that clients can recognize small writes without a request."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from crescando.engine import preparing
from crescando.engine.preparing import LongTable
from crescando.engine.scan.branches.sample import ScatteredSample
from crescando.engine.storage.table import ScanTable

RESIZED_SHARE = 1 / 4
"""A table is described again once it has grown or shrunk by this share."""


class Survey:
    """The latest descriptions of one engine's long tables."""

    def __init__(self) -> None:
        self._known: dict[int, LongTable] = {}

    def forget(self, table: int) -> None:
        """Note that the values of many rows have changed."""
        self._known.pop(table, None)

    def of(self, tables: Mapping[int, ScanTable]) -> tuple[LongTable, ...]:
        """Return a description of each table on which a write can be large."""
        earlier, self._known = self._known, {}
        for table_id, table in tables.items():
            if (n_rows := table.n_stored) >= preparing.LARGE_ROWS:
                known = earlier.get(table_id)
                if known is None or abs(n_rows - known.n_rows) > RESIZED_SHARE * known.n_rows:
                    known = _described(table)
                self._known[table_id] = known
        return tuple(self._known.values())


def _described(table: ScanTable) -> LongTable:
    sample, peaks = ScatteredSample(table), {}
    for column in table.schema.columns if sample.n_rows else ():
        value = sample.column(column.id)
        _, counts = np.unique(value.data[value.known()], return_counts=True)
        peaks[column.id] = (int(counts.max(initial=1)) - 1) / sample.n_rows
    return LongTable(table.schema.id, table.n_stored, peaks)
