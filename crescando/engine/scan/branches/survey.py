"""Describe the long tables, so that clients can recognize small writes without a request.

A description has a sample only after a small write has needed an estimate, and until many rows have changed.
Loads and writes by key therefore cause none to be sent.
"""

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import numpy as np
from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.compute.expressions.values import to_column
from crescando.compute.statement.shape import column_bytes
from crescando.engine import preparing
from crescando.engine.preparing import LongTable, RowSample, SampledColumn

if TYPE_CHECKING:
    from crescando.engine.scan.branches.sample import ScatteredSample
    from crescando.engine.storage.table import ScanTable
else:
    lazy_import(globals(), "crescando.engine.scan.branches.sample", "ScatteredSample")

RESIZED_SHARE = 1 / 4
"""A table is described again once it has grown or shrunk by this share."""

DRIFT_ROWS = 1 << 15
"""A sample is withdrawn after this many rows have changed, since a write could match all of them."""

SAMPLED_BYTES_MAX = 1 << 18
"""A column whose sampled strings are longer in all is not sent."""


class Survey:
    """The latest descriptions of one engine's long tables."""

    def __init__(self) -> None:
        self._known: dict[int, LongTable] = {}
        self._tested: dict[int, frozenset[int]] = {}
        """By table, the columns that its sample is meant to have."""
        self._to_sample: set[int] = set()
        self._expires_at = math.inf
        """The count of changed rows at which all samples are withdrawn."""

    def note_tested(self, table: int, columns: frozenset[int]) -> None:
        """Add the columns of a small write's predicate to the table's next description."""
        tested = self._tested.get(table, frozenset())
        if table in self._known and not columns <= tested:
            self._tested[table] = tested | columns
            self._to_sample.add(table)

    def expire_samples(self) -> None:
        """Note that an unknown number of rows have changed."""
        self._expires_at = 0

    def is_due(self, n_changed: int) -> bool:
        """Return whether `of` would add or withdraw a sample."""
        return n_changed >= self._expires_at or bool(self._to_sample)

    def forget(self, table: int) -> None:
        """Note that the values of many rows have changed."""
        self._known.pop(table, None)

    def of(self, tables: Mapping[int, ScanTable], n_changed: int) -> tuple[LongTable, ...]:
        """Describe each table on which a write can be large. `n_changed` counts all changed rows so far."""
        if has_expired := n_changed >= self._expires_at:
            self._expires_at = math.inf
        earlier, self._known = self._known, {}
        for table_id, table in tables.items():
            if (n_rows := table.n_stored) >= preparing.LARGE_ROWS:
                known = earlier.get(table_id)
                if known is None or abs(n_rows - known.n_rows) > RESIZED_SHARE * known.n_rows:
                    known = _described(table)
                if table_id in self._to_sample:
                    known = replace(known, sample=_sampled(table, self._tested[table_id]))
                    self._expires_at = min(self._expires_at, n_changed + DRIFT_ROWS)
                elif known.sample is not None and (has_expired or _is_resized(table, known.sample)):
                    known = replace(known, sample=None)
                self._known[table_id] = known
        self._to_sample.clear()
        self._tested = {key: self._tested[key] for key, each in self._known.items() if each.sample}
        return tuple(self._known.values())


def _described(table: ScanTable) -> LongTable:
    sample, peaks = ScatteredSample(table), {}
    for column in table.schema.columns if sample.n_rows else ():
        value = sample.column(column.id)
        _, counts = np.unique(value.data[value.known()], return_counts=True)
        peaks[column.id] = (int(counts.max(initial=1)) - 1) / sample.n_rows
    return LongTable(table.schema.id, table.n_stored, peaks)


def _sampled(table: ScanTable, column_ids: frozenset[int]) -> RowSample | None:
    sample, columns = ScatteredSample(table), {}
    if not sample.n_rows:
        return None
    for column_id in sorted(column_ids & table.types.keys()):
        column = to_column(sample.column(column_id))
        # The first test spares the decoding of long strings, and the second counts repeated ones.
        if column_bytes(column) <= SAMPLED_BYTES_MAX:
            values: list[Any] = column.to_list()
            if not column.type.is_textual or sum(map(len, filter(None, values))) <= SAMPLED_BYTES_MAX:
                columns[column_id] = SampledColumn(column.type, values)
    return RowSample(sample.n_rows, table.n_rows / sample.n_rows, columns)


def _is_resized(table: ScanTable, sample: RowSample) -> bool:
    return abs(table.n_rows - sample.n_rows * sample.weight) >= DRIFT_ROWS
