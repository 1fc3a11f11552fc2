"""Copy the rows of a key range out of segments into plain columns, for digests.

Each column is copied once, into an array of its final size. Rows loaded together are usually adjacent, so
they are copied as slices where possible.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.encoded import ColumnData, EncodedColumn
from crescando.compute.columns.frame_of_reference import FrameOfReference
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.kernels.strings import compact_codes
from crescando.compute.statement.shape import Column
from crescando.engine.storage.segment_data import SegmentData
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.storage.table import ScanTable, StagedRows
from crescando.schema import DataType
from crescando.types import FULL_RING, KeyRange, Scope

RUN_ROWS = 32
"""Rows are copied as slices if their runs have at least this average length."""

SPREAD = 4
"""Runs are decoded in one call if they span at most this multiple of their row count."""


class RowSelection(NamedTuple):
    """Selected rows of a segment or segment snapshot: slices in `runs`, or else indexes in `rows`."""

    source: SegmentData
    n_rows: int
    rows: I64
    runs: list[slice]

    def gather(self, array: ColumnData, target: NDArray[Any]) -> None:
        """Decode the selected rows of one of the source's columns into `target`."""
        if isinstance(array, FrameOfReference) and array.numbers.ndim == 1:
            # Gather the stored numbers first, so that they are decoded once and not per run.
            numbers = np.empty(self.n_rows, array.numbers.dtype)
            self.gather(array.numbers, numbers)
            array.decode(numbers, target)
            return
        base = 0
        if isinstance(array, EncodedColumn):
            if not self.runs:
                target[:] = array[self.rows]
                return
            first, last = self.runs[0].start, self.runs[-1].stop
            if last - first <= SPREAD * self.n_rows:
                array, base = array[first:last], first
        elif not self.runs:
            if target.dtype == array.dtype:
                # Twice as fast with `out` and without bounds checks.
                np.take(array, self.rows, out=target, mode="clip")
            else:
                target[:] = array.take(self.rows)
            return
        start = 0
        for run in self.runs:
            stop = start + run.stop - run.start
            target[start:stop] = array[run.start - base : run.stop - base]
            start = stop


_NO_ROWS: I64 = np.zeros(0, np.int64)


def export_columns(table: ScanTable, key_range: KeyRange) -> tuple[Column, ...]:
    """Return the table's rows in a key range, as columns in schema order."""
    selections = _select_range(table, key_range)
    return tuple(_column(table, column.id, selections) for column in table.schema.columns)


def select_rows(source: SegmentData, scope: Scope | None, start: int, stop: int) -> RowSelection:
    """Select the live rows in ``start:stop`` that lie in `scope` (None for all)."""
    inside = source.live_in_scope(scope, start, stop)
    if inside is None:
        return RowSelection(source, stop - start, _NO_ROWS, [slice(start, stop)])
    count = int(np.count_nonzero(inside))
    edges = (np.diff(inside, prepend=False, append=False)).nonzero()[0]
    if len(edges) * RUN_ROWS > 2 * count:
        return RowSelection(source, count, inside.nonzero()[0] + start, [])
    edges += start
    starts, stops = edges[::2].tolist(), edges[1::2].tolist()
    return RowSelection(source, count, _NO_ROWS, list(map(slice, starts, stops)))


def gather(
    column_id: int, dtype: np.dtype[Any], selections: Sequence[RowSelection]
) -> tuple[NDArray[Any], Mask | None]:
    """Return the values and validity mask (None without NULLs) of one column over all selections."""
    n_rows = sum(each.n_rows for each in selections)
    values: NDArray[Any] = np.empty(n_rows, dtype)
    valid: Mask | None = None
    start = 0
    for each in selections:
        stop = start + each.n_rows
        each.gather(each.source.data[column_id], values[start:stop])
        mask = each.source.valid.get(column_id)
        if mask is not None:
            if valid is None:
                valid = np.ones(n_rows, np.bool_)
            each.gather(mask, valid[start:stop])
        start = stop
    if valid is not None and valid.all():
        valid = None
    if valid is not None:
        np.copyto(values, dtype.type(0), where=~valid)
    return values, valid


def export_staged(staged: StagedRows, key_range: KeyRange) -> tuple[Column, ...]:
    """Return all columns of the rows that a load has staged in a key range."""
    selections = _select_range(staged, key_range)
    return tuple(_column(staged, column_id, selections) for column_id in staged.types)


def _select_range(rows: SegmentSet, key_range: KeyRange) -> list[RowSelection]:
    scope = None if key_range == FULL_RING else (key_range,)
    selections = [select_rows(segment, scope, 0, segment.n_rows) for segment in rows.all_segments()]
    return [each for each in selections if each.n_rows]


def _column(table: SegmentSet, column_id: int, selections: Sequence[RowSelection]) -> Column:
    kind = table.types[column_id]
    values, valid = gather(column_id, PHYSICAL[kind], selections)
    dictionary = table.dictionaries.get(column_id)
    return Column(kind, values, valid) if dictionary is None else _string_column(values, valid, dictionary)


def _string_column(codes: NDArray[np.int32], valid: Mask | None, dictionary: Dictionary) -> Column:
    kind = DataType.BYTES if dictionary.binary else DataType.STRING
    n_strings = len(dictionary)
    # Keep a dictionary that is small relative to the rows; otherwise reduce it to the strings in use.
    if 4 * n_strings <= len(codes) and dictionary.string_bytes - 4 * n_strings <= 2 * len(codes):
        return Column(kind, codes, valid, dictionary.strings)
    used = kernels.selected(compact_codes)(codes, n_strings)
    return Column(kind, codes, valid, dictionary.strings if len(used) == n_strings else dictionary.take(used))
