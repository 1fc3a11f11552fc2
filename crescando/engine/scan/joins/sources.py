"""Where the rows of a relation come from: a filtered table, or rows that an earlier scan has left in memory.

A table's filter is matched like any shared read, once for each distinct combination of its parameters.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from math import prod

import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import Mask
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.evaluate import satisfied
from crescando.engine.expressions.frame import Frame
from crescando.engine.expressions.values import both_valid
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.query_sets import transpose
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.joins.index import KeyIndex
from crescando.engine.scan.match.batch import BatchMatcher
from crescando.engine.scan.match.bitmaps import Bitmaps, packed
from crescando.engine.scan.match.comparisons import intervals
from crescando.engine.scan.match.extents import Extent, ZoneMap, divided
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.matcher import Matched
from crescando.engine.scan.match.sampling import SampledTable
from crescando.engine.scan.pipeline.rows import (
    HeldRows,
    JoinedRows,
    Queries,
    StoredColumns,
    StoredPart,
    check_errors,
    unite,
)
from crescando.engine.statement.operations import OperationArrays
from crescando.engine.statement.owned_ranges import NONE, PART, coverage
from crescando.engine.statement.relations import column_id, split_id
from crescando.engine.statement.shape import ColumnRef, Term
from crescando.engine.storage.segment import Block
from crescando.types import Scope

_SAMPLED_VARIANTS = 8

_SAMPLED_ROWS_MIN = 1 << 13
"""On a smaller table, evaluating a filter on the sample costs about as much as the scan."""


class HeldSource:
    """Rows in memory."""

    share = 1.0

    def __init__(self, held: HeldRows) -> None:
        self.columns, self.n_rows = held, held.n_rows
        self.n_scanned = held.n_rows

    def restrict(self, probes: Sequence[Term], index: KeyIndex) -> None:
        """Do nothing, since these rows have no zones."""

    def parts(self, n_parts: int, block_rows: int) -> list[Iterator[JoinedRows]]:
        """Divide the rows among scan tasks, in blocks."""

        def blocks(first: int, end: int) -> Iterator[JoinedRows]:
            for start in range(first, end, block_rows):
                yield self.columns.slice(start, min(start + block_rows, end)).rows()

        return [blocks(self.n_rows * n // n_parts, self.n_rows * (n + 1) // n_parts) for n in range(n_parts)]


class TableSource:
    """The rows of relation `number` that pass its filter, which is the predicate of `plan`.

    The table has `n_rows`, of which `n_scanned` lie in the zones that some query needs.
    """

    def __init__(
        self, number: int, source: SampledTable, plan: ShapePlan | None, queries: Queries, scope: Scope | None
    ) -> None:
        self._number, self._plan, self._queries, self._scope = number, plan, queries, scope
        self._table, self._sample = source
        self.n_rows = self._table.n_stored
        self._matcher: BatchMatcher | None = None
        zone_map = ZoneMap(*source)
        self.columns = StoredColumns(Extent(zone_map, None, None, queries.constants), column_id(number, 0))
        if plan is None or not self.n_rows:
            return
        variants = queries.variants([each.index for each in plan.parameters])
        self._sets = np.array(list(variants.values()), np.uint64)
        bits = self._sets[:, None] >> np.arange(queries.numbers[-1] + 1, dtype=np.uint64) & np.uint64(1)
        self._variant_of = np.where(bits.any(axis=0), bits.argmax(axis=0), len(variants))
        """By query; one that is not among `queries` has an extra variant without rows."""
        parameters, every = [queries.parameters[n] for n in variants], np.arange(len(variants))
        self._constants = Constants([parameters])
        members = OperationArrays(every, every, every, every, every, every, [], [], [parameters])
        group = ShapeGroup(plan, members, self._constants)
        self._matcher = BatchMatcher(self._table, [group], len(every), queries.evaluator, self._sample)
        selected = zone_map.select(plan, self._constants)
        extent = Extent(
            zone_map, None if selected is None else np.logical_or.reduce(selected), plan, self._constants
        )
        self.columns = self.columns._replace(extent=extent)

    @property
    def n_scanned(self) -> int:
        return self.columns.extent.n_rows

    def restrict(self, probes: Sequence[Term], index: KeyIndex) -> None:
        """Skip the zones in which no row can find a key in an index."""
        extent, first = self.columns.extent, probes[0] if probes else None
        if isinstance(first, ColumnRef) and not first.type.is_textual:
            number, column = split_id(first.column)
            if number == self._number and extent.zone_map.is_selective(column):
                extent.selected = both_valid(extent.selected, index.overlaps(*extent.zone_map.bounds(column)))

    @cached_property
    def share(self) -> float:
        """The estimated share of the rows that some query accepts."""
        if self._plan is None or self._matcher is None:
            return 1.0
        if self._plan.fixes_key:
            return len(self._sets) / self.n_rows
        if not self._plan.residual:
            shares = [1.0] * len(self._sets)
            for access in self._plan.comparisons:
                counts = self._sample.counts(access, *intervals(self._table, [(access, self._constants)]))
                shares = [
                    x * min((y + 0.5) / self._sample.n_rows, 1) for x, y in zip(shares, counts, strict=True)
                ]
            return 1 - prod([1 - each for each in shares])
        if self.n_rows < _SAMPLED_ROWS_MIN:
            return 1.0
        n, size = min(len(self._sets), _SAMPLED_VARIANTS), self._sample.n_rows
        rows, variants = np.tile(np.arange(size), n), np.arange(n).repeat(size)
        frame = Frame(self._sample, self._constants, rows, variants if n > 1 else 0, self._queries.evaluator)
        accepted = satisfied(self._plan.conjuncts, frame)[0].reshape(n, size).any(axis=0)
        return min((np.count_nonzero(accepted) + 0.5) / size * len(self._sets) / n, 1.0)

    def parts(self, n_parts: int, block_rows: int) -> list[Iterator[JoinedRows]]:
        """Divide the rows among scan tasks, in blocks."""
        if self._matcher is not None:
            block_rows = min(block_rows, self._matcher.block_rows(with_unfiltered=False))
            if n_parts > 1:
                self._matcher.build_indexes()
        extent = self.columns.extent
        return list(map(self._scan, divided(extent.zone_map.runs(extent.selected), n_parts, block_rows)))

    def _scan(self, blocks: list[Block]) -> Iterator[JoinedRows]:
        for block in blocks:
            live = block.live()
            if self._scope is not None:
                covered = coverage(self._scope, self._table.ranges[block.segment.range_index])
                if covered == NONE:
                    continue
                live = both_valid(live, _in_scope(block, self._scope)) if covered == PART else live
            part = StoredPart(block, self.columns.first_id)
            if self._matcher is None:
                yield self._uniform(part, None if live is None else packed(live)[0])
            else:
                yield self._filtered(part, list(self._matches(self._matcher, block, live)))

    def _uniform(self, part: StoredPart, selection: U64 | None) -> JoinedRows:
        return JoinedRows(part.block.n_rows, self._queries.sets, [(part, None)], selection)

    def _matches(self, matcher: BatchMatcher, block: Block, live: Mask | None) -> Iterator[Bitmaps | Matched]:
        as_bitmaps = matcher.uses_bitmaps
        if as_bitmaps is not None:
            yield from matcher.select(block, as_bitmaps, live)
        if as_bitmaps is None or not as_bitmaps.all():
            yield from matcher.scan(block, None if as_bitmaps is None else ~as_bitmaps, live)

    def _filtered(self, part: StoredPart, found: list[Bitmaps | Matched]) -> JoinedRows:
        bitmaps = [each for each in found if isinstance(each, Bitmaps)]
        pairs = [each for each in found if isinstance(each, Matched)]
        n_rows = part.block.n_rows
        selection = np.zeros(-(-n_rows // 64), np.uint64)
        for chunk in bitmaps:
            selection |= np.bitwise_or.reduce(chunk.words)
        for each in pairs:
            check_errors(each.errors)
            rows = np.ascontiguousarray(each.rows, np.int64)
            unite(selection, rows >> 6, np.uint64(1) << (rows & 63).view(np.uint64))
        if len(self._sets) == 1 or not selection.any():
            return self._uniform(part, selection)
        if bitmaps:
            words = np.zeros((len(self._sets) + 1, -(-n_rows // 64)), np.uint64)
            for chunk in bitmaps:
                words[chunk.operations] = chunk.words
            sets = kernels.selected(transpose)(words[self._variant_of])[:n_rows]
        else:
            sets = np.zeros(n_rows, np.uint64)
        for each in pairs:
            unite(sets, np.ascontiguousarray(each.rows, np.int64), self._sets[each.operations])
        return JoinedRows(n_rows, sets, [(part, None)], selection)


def _in_scope(block: Block, scope: Scope) -> Mask:
    at, inside = block.positions(), np.zeros(block.n_rows, np.bool_)
    for low, high in scope:
        inside |= (at >= np.uint64(low)) & (at <= np.uint64(high))
    return inside
