"""Copy the rows of a key range out of segments into plain columns, for digests and range transfers.

Each column is copied once, into an array of its final size. Rows loaded together are usually adjacent, so
they are copied as slices where possible.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.dictionary import Pool
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.encoded import Lane, Packed
from crescando.engine.columns.frame_of_reference import Narrowed
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.kernels.texts import renumber
from crescando.engine.statement.shape import Column
from crescando.engine.storage.segment import Stored
from crescando.engine.storage.segment_set import Holding
from crescando.engine.storage.table import Hidden, Table
from crescando.schema import DataType
from crescando.types import FULL_RING, KeyRange, Scope

RUN_ROWS = 32
"""Rows are copied as slices if their runs have at least this average length."""

SPREAD = 4
"""Runs are decoded in one call if they span at most this multiple of their row count."""


class Extract(NamedTuple):
    """Selected rows of a segment or segment snapshot: slices in `runs`, or else indexes in `rows`."""

    source: Stored
    n_rows: int
    rows: I64
    runs: list[slice]

    def gather(self, array: Lane, target: NDArray[Any]) -> None:
        """Decode the selected rows of one of the source's columns into `target`."""
        if isinstance(array, Narrowed) and array.numbers.ndim == 1:
            # Gather the encoded offsets first, so that they are decoded once and not per run.
            numbers = np.empty(self.n_rows, array.numbers.dtype)
            self.gather(array.numbers, numbers)
            array.widen(numbers, target)
            return
        before = 0
        if isinstance(array, Packed):
            if not self.runs:
                target[:] = array[self.rows]
                return
            first, last = self.runs[0].start, self.runs[-1].stop
            if last - first <= SPREAD * self.n_rows:
                array, before = array[first:last], first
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
            target[start:stop] = array[run.start - before : run.stop - before]
            start = stop

    def place_of(self, index: int) -> int:
        """Return the row number in the source of the selected row `index`."""
        if not self.runs:
            return int(self.rows[index])
        for run in self.runs:
            if index < run.stop - run.start:
                return int(run.start) + index
            index -= run.stop - run.start
        raise IndexError(index)


_NO_ROWS: I64 = np.zeros(0, np.int64)


def export_columns(table: Table, key_range: KeyRange) -> tuple[Column, ...]:
    """Return the table's rows in a key range, as columns in schema order."""
    extracts = _extracts(table, key_range)
    return tuple(_column(table, column.id, extracts) for column in table.schema.columns)


def extract(source: Stored, scope: Scope | None, start: int, stop: int) -> Extract:
    """Select the live rows in ``start:stop`` that lie in `scope` (None for all)."""
    inside = source.inside(scope, start, stop)
    if inside is None:
        return Extract(source, stop - start, _NO_ROWS, [slice(start, stop)])
    count = int(np.count_nonzero(inside))
    borders = (np.diff(inside, prepend=False, append=False)).nonzero()[0]
    if len(borders) * RUN_ROWS > 2 * count:
        return Extract(source, count, inside.nonzero()[0] + start, [])
    borders += start
    starts, stops = borders[::2].tolist(), borders[1::2].tolist()
    return Extract(source, count, _NO_ROWS, list(map(slice, starts, stops)))


def gather(
    column_id: int, dtype: np.dtype[Any], extracts: Sequence[Extract]
) -> tuple[NDArray[Any], Mask | None]:
    """Return the values and validity mask (None without NULLs) of one column over all selections."""
    n_rows = sum(each.n_rows for each in extracts)
    values: NDArray[Any] = np.empty(n_rows, dtype)
    valid: Mask | None = None
    start = 0
    for each in extracts:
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


def export_hidden(hidden: Hidden, key_range: KeyRange) -> tuple[Column, ...]:
    """Return all columns of the rows that a load has staged in a key range."""
    extracts = _extracts(hidden, key_range)
    return tuple(_column(hidden, column_id, extracts) for column_id in hidden.types)


def _extracts(rows: Holding, key_range: KeyRange) -> list[Extract]:
    scope = None if key_range == FULL_RING else (key_range,)
    extracts = [extract(segment, scope, 0, segment.n_rows) for segment in rows.all_segments()]
    return [each for each in extracts if each.n_rows]


def _column(table: Holding, column_id: int, extracts: Sequence[Extract]) -> Column:
    kind = table.types[column_id]
    values, valid = gather(column_id, PHYSICAL[kind], extracts)
    pool = table.pools.get(column_id)
    return Column(kind, values, valid) if pool is None else _texts(values, valid, pool)


def _texts(codes: NDArray[np.int32], valid: Mask | None, pool: Pool) -> Column:
    kind = DataType.BYTES if pool.binary else DataType.STRING
    n_texts = len(pool)
    # Keep a dictionary that is small relative to the rows; otherwise reduce it to the strings in use.
    if 4 * n_texts <= len(codes) and pool.text_bytes - 4 * n_texts <= 2 * len(codes):
        return Column(kind, codes, valid, pool.texts)
    used = kernels.selected(renumber)(codes, n_texts)
    return Column(kind, codes, valid, pool.texts if len(used) == n_texts else pool.take(used))
