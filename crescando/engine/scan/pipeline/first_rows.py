"""Discard the rows that cannot be among the first of their partition; see `relations.FirstRows`.

Each scan task keeps the least sort keys of each partition, and the numbers of the rows that do not exceed
them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import NamedTuple

import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.engine.expressions.values import Value
from crescando.engine.kernels.ranking import keep_least
from crescando.engine.scan.pipeline.groups import Groups
from crescando.engine.scan.pipeline.numbering import Numbering
from crescando.engine.scan.pipeline.program import constant
from crescando.engine.scan.pipeline.rows import HeldRows, JoinedRows, value_of
from crescando.engine.scan.pipeline.slots import LEAST, NULLS
from crescando.engine.scan.pipeline.stages import Pipeline
from crescando.engine.statement.relations import FirstRows
from crescando.engine.statement.shape import Aggregate
from crescando.schema import DataType

COUNT_MAX = 128
"""With more rows for each partition, all rows are returned."""

DIRECT_KEYS_MAX = 1 << 17
"""Beyond this many sort keys for all possible partitions, those that occur are numbered."""

PENDING_ROWS_MIN = 1 << 17


class _Chunk(NamedTuple):
    rows: JoinedRows
    slots: I64
    keys: I64


class Candidates:
    """A sink for rows that bring the words of their partition, and then their sort key."""

    def __init__(self, groups: Groups, count: int) -> None:
        self._is_shared = len(groups.queries.numbers) > 1
        spans = [each.size for each in groups.words]
        if self._is_shared:
            spans.append(groups.queries.numbers[-1] + 1)
        is_direct = len(spans) == 1 and spans[0] * count <= DIRECT_KEYS_MAX
        self._numberings = None if is_direct else [Numbering(span=each) for each in spans]
        self._least = np.full((spans[0] if is_direct else 1, count), KEY_MAX)
        self._chunks: list[_Chunk] = []
        self._n_rows = self._n_pruned = 0

    @property
    def n_bytes(self) -> int:
        """The estimated memory."""
        return self._least.nbytes + 64 * (len(self._least) + self._n_rows)

    def add(self, rows: JoinedRows) -> None:
        """Add rows that have passed through the pipeline."""
        *words, keys = rows.computed
        if not self._is_shared:
            self._add(rows, words, keys)
            return
        for at, owners in rows.pairs():
            pairs = rows.joined(at, (1 << owners).view(np.uint64))
            self._add(pairs, [*(each[at] for each in words), owners], keys[at])

    def _add(self, rows: JoinedRows, words: list[I64], keys: I64) -> None:
        slots = self._slots(words, rows.n_rows)
        kernels.selected(keep_least)(self._least, slots, keys)
        self._hold(_Chunk(rows, slots, keys))
        if self._n_rows > max(PENDING_ROWS_MIN, 2 * self._n_pruned):
            self._prune()

    def _slots(self, words: list[I64], n_rows: int) -> I64:
        if self._numberings is None:
            return words[0]
        slots, n_slots = np.zeros(n_rows, np.int64), 1
        for numbering, word in zip(self._numberings, words, strict=True):
            slots, _ = numbering.number(slots, n_slots, Value(DataType.INT64, word))
            n_slots = numbering.size
        if n_slots > len(self._least):
            self._least = np.concatenate([self._least, np.full((n_slots, self._least.shape[1]), KEY_MAX)])
        return slots

    def _hold(self, chunk: _Chunk) -> None:
        rows, slots, keys = chunk
        kept = (keys <= self._least[:, 0][slots]).nonzero()[0]
        if len(kept):
            sets = rows.sets[kept] if self._is_shared else rows.sets
            self._chunks.append(_Chunk(rows.joined(kept, sets), slots[kept], keys[kept]))
            self._n_rows += len(kept)

    def _prune(self) -> None:
        chunks, self._chunks, self._n_rows = self._chunks, [], 0
        for each in chunks:
            self._hold(each)
        self._n_pruned = self._n_rows

    def rows(self) -> Iterator[JoinedRows]:
        """Return the rows that are left."""
        self._prune()
        return (each.rows for each in self._chunks)


def candidates(
    pipeline: Pipeline, wanted: FirstRows, columns: Collection[int]
) -> Callable[[], Candidates] | None:
    """End a pipeline, and return the function that creates its sinks; None if it must return all rows."""
    queries, program = pipeline.queries, pipeline.program
    one_each = HeldRows({}, queries.sets, len(queries.numbers)).rows()
    counts = value_of(wanted.count, queries.frame(one_each, None, np.array(queries.numbers)))
    if (count := int(counts.data.max(initial=1))) > COUNT_MAX:
        return None
    best = Aggregate("max" if wanted.is_descending else "min", wanted.order, "")
    groups = Groups(pipeline, wanted.partition, [best])
    if groups.evaluated_keys or groups.evaluated_arguments:
        return None
    keys = groups.fields[0, LEAST]
    if wanted.order.type.is_float:  # An extreme distinguishes -0 from 0, whose keys are adjacent.
        keys = program.choose(program.within(keys, -1, 0), constant(0), keys)
    if wanted.are_nulls_first and (0, NULLS) in groups.fields:
        keys = program.choose(groups.fields[0, NULLS].times(-1), constant(KEY_MIN), keys)
    pipeline.collect([*(each.numbers for each in groups.words), keys], columns)
    return partial(Candidates, groups, count)
