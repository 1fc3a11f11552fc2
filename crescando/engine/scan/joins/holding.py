"""Hold some columns of the rows of a pipeline in memory."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.engine.expressions.unpacked import Unpacked
from crescando.engine.expressions.values import Value, concatenate, empty
from crescando.engine.join_plan import Types
from crescando.engine.kernels.base import U64
from crescando.engine.scan.joins.narrow import NarrowRows, encodings_of
from crescando.engine.scan.pipeline.rows import HeldRows, JoinedRows
from crescando.engine.scan.pipeline.stages import Pipeline

LOADED_ROWS_MIN = 1 << 14
"""From this many rows on, the program loads their columns, and they are held as `NarrowRows`."""


class _Chunk(NamedTuple):
    rows: HeldRows
    encoded: dict[int, NDArray[Any]]


class Holding:
    """Ends a pipeline so that its rows have the columns `types`."""

    def __init__(self, pipeline: Pipeline, types: Types) -> None:
        self.types = types
        encodings = encodings_of(pipeline, types) if pipeline.n_rows >= LOADED_ROWS_MIN else None
        self._encodings = encodings or {}
        self._gathered = types.keys() - self._encodings.keys()
        pipeline.collect([each.emit(pipeline.program) for each in self._encodings.values()], self._gathered)

    def chunk(self, rows: JoinedRows) -> _Chunk:
        """Copy the columns of some rows."""
        loaded = zip(self._encodings.items(), rows.computed, strict=True)
        return _Chunk(
            HeldRows(
                {column: rows.column(column) for column in self._gathered}, rows.sets.copy(), rows.n_rows
            ),
            {column: numbers.astype(encoding.dtype) for (column, encoding), numbers in loaded},
        )

    def whole(self, holders: Sequence[Holder]) -> HeldRows:
        """Return the rows of all scan tasks, consuming them."""
        chunks = [chunk for each in holders for chunk in each.chunks]
        if not chunks:
            return HeldRows({x: empty(kind) for x, kind in self.types.items()}, np.zeros(1, np.uint64), 0)
        parts = [each.rows for each in chunks]
        lengths, sets = [each.n_rows for each in parts], _all_sets(parts)
        if not self._encodings:
            values = {x: _concatenated([each.columns.pop(x) for each in parts], lengths) for x in self.types}
            return HeldRows(values, sets, sum(lengths))
        arrays = {
            column: np.concatenate(
                [*(each.encoded.pop(column) for each in chunks), np.zeros(1, encoding.dtype)]
            )
            for column, encoding in self._encodings.items()
        }
        rows = NarrowRows(self._encodings, arrays, sets, sum(lengths))
        return rows if rows.n_rows >= LOADED_ROWS_MIN else HeldRows(rows.columns, sets, rows.n_rows)


class Holder:
    """The rows that one scan task has found."""

    def __init__(self, holding: Holding) -> None:
        self._holding, self.n_bytes = holding, 0
        self.chunks: list[_Chunk] = []

    def add(self, rows: JoinedRows) -> None:
        """Add rows."""
        self.chunks.append(self._holding.chunk(rows))
        self.n_bytes += (
            16 * rows.n_rows * (len(self._holding.types) + 1)
        )  # Concatenating needs as much again.


def _concatenated(values: Sequence[Value], lengths: Sequence[int]) -> Value:
    """Like `concatenate` for rows of one column, without packing computed decimals."""
    parts = [each for each in values if isinstance(each, Unpacked)]
    if len(parts) < 2:
        return concatenate(values, lengths)
    first = parts[0]
    units = [np.concatenate(each) for each in zip(*(x.units for x in parts), strict=True)]
    scales = None if first.scales is None else np.concatenate([each.row_scales for each in parts])
    valid = None if first.valid is None else np.concatenate([each.known() for each in parts])
    return Unpacked(first.type, units, first.scale, scales, valid)


def _all_sets(chunks: Sequence[HeldRows]) -> U64:
    first = chunks[0].sets[:1]
    if all((each.sets == first).all() for each in chunks):
        return first
    return np.concatenate([each.rows().each_set for each in chunks])
