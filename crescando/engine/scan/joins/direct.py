"""Join a relation *directly*: its program stores each column in an array that the key addresses.

That needs no index, and a column is then one load from a narrow array. It suits dense unique integer keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.join_plan import columns_in
from crescando.engine.kernels.pipelines import STORE, Lane
from crescando.engine.scan.joins.narrow import Encoding, NarrowRows
from crescando.engine.scan.joins.steps import KeySets, Step, probes_of
from crescando.engine.scan.pipeline.program import Assembled, Linear
from crescando.engine.scan.pipeline.stages import Operand, Pipeline
from crescando.engine.statement.relations import Join
from crescando.engine.statement.shape import ColumnRef


def can_be_direct(join: Join, *, is_unique: bool, is_for_all: bool) -> bool:
    """Return whether a join suits `DirectLookup`.

    `is_unique` is only an expectation. If it `is_for_all`, all queries accept the same rows.
    """
    if join.kind == "not in" or join.condition is not None or len(join.keys) != 1:
        return False
    (key,), (probe,) = join.keys, join.probes
    if not isinstance(key, ColumnRef) or key.type.is_textual or key.type.scale != probe.type.scale:
        return False
    if join.kind == "left":
        return is_unique and is_for_all
    return is_unique or (is_for_all and not join.adds_columns)


class DirectLookup(Step):
    """Joins rows to those with some `key`, once the program of `storing` has run."""

    def __init__(self, join: Join, key: Operand, encodings: dict[int, Encoding], mask: int | None) -> None:
        """`mask` has the queries, if they may accept different rows."""
        self._join, self._key, self._encodings, self._is_for_all = join, key, encodings, mask is None
        n_keys = key.high - key.low + 1
        self._arrays = {column: np.zeros(n_keys + 1, each.dtype) for column, each in encodings.items()}
        self._part = NarrowRows(encodings, self._arrays, np.zeros(1, np.uint64), n_keys)
        self._sets = np.zeros(n_keys + 1, np.min_scalar_type(mask or 0))
        self.n_bytes = self._sets.nbytes + sum([each.nbytes for each in self._arrays.values()])
        self.needs, self.adds, self.separates_queries = (
            columns_in(join.probes),
            encodings.keys(),
            mask is not None,
        )

    def is_complete(self, n_stored: int) -> bool:
        """Return whether none of the stored rows has overwritten a needed one with the same key."""
        if self._is_for_all and not self._join.adds_columns:
            return True
        return int(np.count_nonzero(self._sets)) == n_stored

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
        for column, each in self._encodings.items():
            numbers = each.emit(program)
            store(self._arrays[column], numbers.plus(-numbers.offset), numbers.offset)
        return program.assemble()

    def emit(self, pipeline: Pipeline) -> None:
        ((numbers, valid),) = probes_of(pipeline, self._join.probes, [None])
        program, kind = pipeline.program, self._join.kind
        rows = numbers.plus(-self._key.low)
        if kind == "left":
            pipeline.join(self._part.with_null_row, lambda: program.either(rows, ~valid))
            return
        lane = Lane(self._sets.view(np.int8) if self._is_for_all else self._sets)
        matches = program.both(program.load(program.lane(lane), rows), valid)
        if kind == "anti":
            pipeline.keep(~matches)
        else:
            pipeline.keep(matches, self.share)
        if self._encodings:
            pipeline.join(self._part, lambda: rows)

    def key_sets(self, queries: int, span_max: int) -> Iterator[KeySets]:
        (probe,) = self._join.probes
        if self._join.needs_match and isinstance(probe, ColumnRef) and len(self._sets) <= span_max:
            used = (self._sets != 0).nonzero()[0]
            sets = np.array([queries], np.uint64) if self._is_for_all else self._sets[used].astype(np.uint64)
            yield KeySets(probe.column, used + self._key.low, sets)
