"""Join a relation *directly*: its program stores each column in an array that the key addresses.

That needs no index, and a column is then one load from a narrow array. It suits dense unique integer keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Value
from crescando.engine.join_plan import Types, columns_in
from crescando.engine.kernels.pipelines import STORE, Lane
from crescando.engine.scan.joins.steps import KeySets, Step, probes_of
from crescando.engine.scan.pipeline.program import TRUE, Assembled, Linear
from crescando.engine.scan.pipeline.rows import Domain, HeldRows
from crescando.engine.scan.pipeline.stages import Operand, Pipeline
from crescando.engine.statement.relations import Join
from crescando.engine.statement.shape import ColumnRef

_MAGNITUDE_MAX = 1 << 62


class DirectRows(HeldRows):
    """Columns with a row for each key of a range, and a last one for all others. Unused rows hold zeros."""

    is_compact = False

    def __init__(self, operands: dict[int, Operand], types: Types, n_rows: int, *, is_outer: bool) -> None:
        self.sets, self.n_rows = np.zeros(1, np.uint64), n_rows
        self._operands, self._types, self._lanes = operands, types, dict[int, Lane]()
        self._domains = {}
        for column, each in operands.items():
            is_nullable = each.is_nullable or is_outer
            base = each.low - is_nullable
            self._lanes[column] = Lane(np.zeros(n_rows, np.min_scalar_type(each.high - base)), base)
            self._domains[column] = Domain(each.low, each.high, is_nullable, each.scale, each.dictionary)

    @cached_property
    def columns(self) -> dict[int, Value]:  # type: ignore[override]
        """The decoded columns."""
        return {column: self.take(column, None) for column in self._lanes}

    def has(self, column: int) -> bool:
        return column in self._lanes

    def take(self, column: int, rows: I64 | None) -> Value:
        operand, lane = self._operands[column], self._lanes[column]
        stored = lane.numbers
        if rows is not None:
            stored = stored.take(np.minimum(rows.view(np.uint64), self.n_rows - 1).view(np.int64))
        if lane.base == operand.low:
            return operand.value(self._types[column], stored.astype(np.int64) + lane.base, None)
        return operand.value(
            self._types[column], np.maximum(stored, 1).astype(np.int64) + lane.base, stored != 0
        )

    def lane(self, column: int) -> Lane:
        return self._lanes[column]


def can_be_direct(join: Join, *, is_unique: bool, is_for_all: bool) -> bool:
    """Return whether a join suits `DirectLookup`. If it `is_for_all`, all queries accept the same rows."""
    if join.kind == "not in" or join.condition is not None or len(join.keys) != 1:
        return False
    (key,), (probe,) = join.keys, join.probes
    if not isinstance(key, ColumnRef) or key.type.is_textual or key.type.scale != probe.type.scale:
        return False
    if join.kind == "left":
        return is_unique and is_for_all
    return is_unique or (is_for_all and not join.adds_columns)


def stored_operands(pipeline: Pipeline, types: Types) -> dict[int, Operand] | None:
    """Return some columns, if `DirectRows` can hold them all."""
    operands = {}
    for column, kind in types.items():
        operand = None if kind.is_float else pipeline.column(column)
        if operand is None or operand.magnitude >= _MAGNITUDE_MAX:
            return None
        operands[column] = operand
    return operands


class DirectLookup(Step):
    """Joins rows to those with some `key`, once the program of `storing` has run."""

    def __init__(
        self, join: Join, key: Operand, operands: dict[int, Operand], types: Types, mask: int | None
    ) -> None:
        """`mask` has the queries, if they may accept different rows."""
        self._join, self._key, self._operands, self._is_for_all = join, key, operands, mask is None
        self.separates_queries = mask is not None
        n_rows = key.high - key.low + 2
        self._part = DirectRows(operands, types, n_rows, is_outer=join.kind == "left")
        self._sets = np.zeros(n_rows, np.min_scalar_type(mask or 0))
        self.n_bytes = self._sets.nbytes + sum([self._part.lane(each).numbers.nbytes for each in operands])
        self.needs, self.adds = columns_in(join.probes), operands.keys()

    def storing(self, pipeline: Pipeline) -> Assembled:
        """End the pipeline of the joined relation."""
        program, key = pipeline.program, self._key

        def store(array: NDArray[Any], numbers: Linear | None, offset: int) -> None:
            program.emit(STORE, numbers, key.numbers, x=program.lane(Lane(array[:-1])), y=-key.low, z=offset)

        pipeline.keep(key.valid, 1.0)
        if self._is_for_all:
            store(self._sets, None, -1)
        else:
            store(self._sets, pipeline.sets, 0)
        for column, each in self._operands.items():
            lane = self._part.lane(column)
            numbers = program.both(each.numbers.plus(-lane.base), each.valid)
            store(lane.numbers, numbers.plus(-numbers.offset), numbers.offset)
        return program.assemble()

    def emit(self, pipeline: Pipeline) -> None:
        ((numbers, valid),) = probes_of(pipeline, self._join.probes, [None])
        program, kind = pipeline.program, self._join.kind
        rows = numbers.plus(-self._key.low)
        if kind == "left":
            pipeline.join(self._part, lambda: program.choose(valid, rows, TRUE))
            return
        lane = Lane(self._sets.view(np.int8) if self._is_for_all else self._sets)
        matches = program.both(program.load(program.lane(lane), rows), valid)
        if kind == "anti":
            pipeline.keep(~matches)
        else:
            pipeline.keep(matches, self.share)
        if self._operands:
            pipeline.join(self._part, lambda: rows)

    def key_sets(self, queries: int, span_max: int) -> Iterator[KeySets]:
        (probe,) = self._join.probes
        if self._join.needs_match and isinstance(probe, ColumnRef) and len(self._sets) <= span_max:
            used = (self._sets != 0).nonzero()[0]
            sets = np.array([queries], np.uint64) if self._is_for_all else self._sets[used].astype(np.uint64)
            yield KeySets(probe.column, used + self._key.low, sets)
