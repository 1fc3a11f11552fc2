"""Hold some columns of the rows of a pipeline in memory."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from crescando.engine.expressions.unpacked import Unpacked
from crescando.engine.expressions.values import Value, concatenate, empty
from crescando.engine.join_plan import Types
from crescando.engine.kernels.base import U64
from crescando.engine.scan.pipeline.program import Linear
from crescando.engine.scan.pipeline.rows import HeldRows, JoinedRows
from crescando.engine.scan.pipeline.stages import Operand, Pipeline

LOADED_ROWS_MIN = 1 << 12
"""From this many rows on, the program loads their columns, which is faster than gathering them afterwards."""


class Holding:
    """Ends a pipeline so that its rows have the columns `types`."""

    def __init__(self, pipeline: Pipeline, types: Types) -> None:
        self.types, self._loaded = types, dict[int, Operand]()
        computed: list[Linear] = []
        for column, kind in types.items():
            if (
                pipeline.n_rows >= LOADED_ROWS_MIN
                and not kind.is_float
                and (operand := pipeline.column(column))
            ):
                self._loaded[column] = operand
                computed += (operand.numbers, operand.valid) if operand.is_nullable else (operand.numbers,)
        pipeline.collect(computed, types.keys() - self._loaded.keys())

    def chunk(self, rows: JoinedRows) -> HeldRows:
        """Copy the columns of some rows."""
        columns = {column: rows.column(column) for column in self.types.keys() - self._loaded.keys()}
        computed = iter(rows.computed)
        for column, operand in self._loaded.items():
            numbers = next(computed)
            valid = next(computed) != 0 if operand.is_nullable else None
            columns[column] = operand.value(self.types[column], numbers, valid)
        return HeldRows(columns, rows.sets.copy(), rows.n_rows)

    def whole(self, holders: Sequence[Holder]) -> HeldRows:
        """Return the rows of all scan tasks, consuming them."""
        chunks = [chunk for each in holders for chunk in each.chunks]
        if not chunks:
            return HeldRows({x: empty(kind) for x, kind in self.types.items()}, np.zeros(1, np.uint64), 0)
        lengths = [each.n_rows for each in chunks]
        values = {x: _concatenated([each.columns.pop(x) for each in chunks], lengths) for x in self.types}
        return HeldRows(values, _all_sets(chunks), sum(lengths))


class Holder:
    """The rows that one scan task has found."""

    def __init__(self, holding: Holding) -> None:
        self._holding, self.n_bytes = holding, 0
        self.chunks: list[HeldRows] = []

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
