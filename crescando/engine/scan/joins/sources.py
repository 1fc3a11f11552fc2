"""Where the rows of a relation come from: a filtered table, or rows that an earlier scan has left in memory.

A table's filter is matched like any shared read, unless so few rows are left that the program tests them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property

import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.values import both_valid
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.query_sets import transpose
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.joins.filters import TableFilter
from crescando.engine.scan.joins.index import KeyIndex
from crescando.engine.scan.match.batch import BatchMatcher
from crescando.engine.scan.match.bitmaps import Bitmaps, packed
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
from crescando.engine.scan.pipeline.stages import Translate
from crescando.engine.statement.operations import OperationArrays
from crescando.engine.statement.owned_ranges import NONE, PART, coverage
from crescando.engine.statement.relations import column_id, split_id
from crescando.engine.statement.shape import ColumnRef, Term
from crescando.engine.storage import zones
from crescando.engine.storage.segment import Block, Segment
from crescando.types import Scope

MATCHED_ROWS_MIN = 1 << 17
"""The matcher compares faster than a program, but preparing it pays only for this many rows."""

SAMPLED_ROWS_MIN = 1 << 16
"""Evaluating an expression on the sample costs about as much as scanning this many rows."""

_ROWS_PER_TRANSLATED_KEY = 8
"""With fewer rows per key, sorting string keys costs more than skipping zones can save."""


class HeldSource:
    """Rows in memory."""

    density, inline_filter = 1.0, None

    def __init__(self, held: HeldRows) -> None:
        self.columns, self.n_rows = held, held.n_rows
        self.n_scanned = self.n_left = held.n_rows

    def restrict(self, probes: Sequence[Term], index: KeyIndex, translate: Translate) -> None:
        """Do nothing, since these rows have no zones."""

    def parts(self, n_parts: int, block_rows: int) -> list[Iterator[JoinedRows]]:
        """Divide the rows among scan tasks, in blocks."""

        def blocks(first: int, end: int) -> Iterator[JoinedRows]:
            for start in range(first, end, block_rows):
                yield self.columns.slice(start, min(start + block_rows, end)).rows()

        return [blocks(self.n_rows * n // n_parts, self.n_rows * (n + 1) // n_parts) for n in range(n_parts)]


class TableSource:
    """The rows of relation `number` that pass its filter, which is the predicate of `plan`.

    Attributes
    ----------
    unfiltered, filtered, columns : StoredColumns
        Those of all rows, of the rows that pass the filter, and of those among them that the joins can use.
    n_rows, n_scanned : int
        The rows of the table, and those in the zones of `columns`.
    share, density : float
        The share of either that some query accepts. Before `estimate`, only the zones count.
    """

    def __init__(
        self, number: int, source: SampledTable, plan: ShapePlan | None, queries: Queries, scope: Scope | None
    ) -> None:
        self.number, self._plan, self._queries, self._scope = number, plan, queries, scope
        self._table, self._sample = source
        self.zone_map = zone_map = ZoneMap(*source)
        self.n_rows, first_id = zone_map.n_stored, column_id(number, 0)
        self.unfiltered = self.filtered = StoredColumns(
            Extent(zone_map, None, None, queries.constants), first_id
        )
        self.filter = (
            None if plan is None or not self.n_rows else TableFilter(plan, source, first_id, queries)
        )
        if (tests := self.filter) is not None:
            selected = zone_map.select(tests.plan, tests.constants)
            selected = None if selected is None else np.logical_or.reduce(selected)
            self.filtered = StoredColumns(Extent(zone_map, selected, plan, tests.constants), first_id)
        self.columns = self.filtered
        self.n_scanned = self._n_selected = self.filtered.extent.n_rows
        self._bitmaps: dict[Segment, U64] | None = None
        self.share, self.density, self._is_estimated = self.n_scanned / max(self.n_rows, 1), 1.0, False
        if plan is None or not plan.residual or self.n_scanned >= SAMPLED_ROWS_MIN:
            self.estimate()

    def estimate(self) -> None:
        """Estimate the filter on the table's sample."""
        if self.filter is not None and not self._is_estimated and self.share:
            self.density = min(self.filter.share / self.share, 1.0)
            self.share, self._is_estimated = self.share * self.density, True

    @property
    def n_left(self) -> float:
        """The estimated number of rows that reach the steps."""
        return min(self.density * self.n_scanned, self._n_selected)

    @property
    def inline_filter(self) -> TableFilter | None:
        """The filter, if the program must apply it."""
        if self.filter is None or not self.filter.is_plain:
            return None
        if self._bitmaps is None:
            is_few = self.n_scanned * len(self.filter.sets) < MATCHED_ROWS_MIN
        else:
            is_few = 8 * self._n_selected < self.n_scanned * len(self.filter.sets)
        return self.filter if is_few else None

    def restrict(self, probes: Sequence[Term], index: KeyIndex, translate: Translate) -> None:
        """Skip the zones in which no row can find a key in an index."""
        if not probes or not isinstance(probes[0], ColumnRef):
            return
        number, column = split_id(probes[0].column)
        if number != self.number or not self.zone_map.is_selective(column):
            return
        (lows, highs), dictionary = self.zone_map.bounds(column), index.dictionaries[0]
        if dictionary is None:
            self._keep_zones(index.overlaps(lows, highs))
        elif index.n_slots * _ROWS_PER_TRANSLATED_KEY < self.n_scanned:
            self._keep_zones(
                index.overlaps_translated(
                    lows, highs, translate(dictionary, self._table.dictionaries[column])
                )
            )

    def restrict_to(self, column: int, other: TableSource, key: int) -> bool:
        """Skip the zones in which a column cannot equal another source's key; return whether any were."""
        theirs = other.columns.extent.selected
        if theirs is None or self.n_scanned <= zones.ZONE_ROWS:
            return False
        if not (self.zone_map.is_selective(column) and other.zone_map.is_selective(key)):
            return False
        return self._keep_zones(
            _overlaps(self.zone_map.bounds(column), other.zone_map.bounds(key).compress(theirs, 1))
        )

    def _keep_zones(self, kept: Mask) -> bool:
        before = self.columns.extent
        extent = Extent(self.zone_map, both_valid(before.selected, kept), self._plan, before.constants)
        if (n_rows := extent.n_rows) == self.n_scanned:
            return False
        self.columns, self.n_scanned = StoredColumns(extent, self.columns.first_id), n_rows
        return True

    def select(self, bitmaps: dict[Segment, U64]) -> None:
        """Read only the rows that a sieve has marked. Each bitmap ends with a spare word."""
        self._bitmaps = bitmaps
        self._n_selected = sum(
            [int(np.bitwise_count(each).sum(dtype=np.uint32)) for each in bitmaps.values()]
        )

    def parts(self, n_parts: int, block_rows: int) -> list[Iterator[JoinedRows]]:
        """Divide the rows among scan tasks, in blocks."""
        matcher = None
        if self.filter is not None and self.inline_filter is None:
            matcher = self._matcher(self.filter)
            block_rows = min(block_rows, matcher.block_rows(with_unfiltered=False))
            if n_parts > 1:
                matcher.build_indexes()
        runs = self.zone_map.runs(self.columns.extent.selected)
        return [self._scan(blocks, matcher) for blocks in divided(runs, n_parts, block_rows)]

    def _matcher(self, tests: TableFilter) -> BatchMatcher:
        self._sets, every = np.array(tests.sets, np.uint64), np.arange(len(tests.sets))
        members = OperationArrays(every, every, every, every, every, every, [], [], [tests.parameters])
        group = ShapeGroup(tests.plan, members, tests.constants)
        return BatchMatcher(self._table, [group], len(every), self._queries.evaluator, self._sample)

    @cached_property
    def _variant_of(self) -> I64:
        """By query; one that is not among the queries has an extra variant without rows."""
        bits = self._sets[:, None] >> np.arange(self._queries.numbers[-1] + 1, dtype=np.uint64) & np.uint64(1)
        return np.where(bits.any(axis=0), bits.argmax(axis=0), len(self._sets))

    def _scan(self, blocks: list[Block], matcher: BatchMatcher | None) -> Iterator[JoinedRows]:
        for block in blocks:
            live = block.live()
            if self._scope is not None:
                covered = coverage(self._scope, self._table.ranges[block.segment.range_index])
                if covered == NONE:
                    continue
                live = both_valid(live, _in_scope(block, self._scope)) if covered == PART else live
            part = StoredPart(block, self.columns.first_id)
            if matcher is None:
                rows = self._uniform(part, None if live is None else packed(live)[0])
            else:
                rows = self._filtered(part, list(self._matches(matcher, block, live)))
            self._skip_gaps(rows, block)
            if self._bitmaps is not None:
                rows.select(_bits_of(self._bitmaps[block.segment], block))
            yield rows

    def _skip_gaps(self, rows: JoinedRows, block: Block) -> None:
        """Drop the unwanted zones within a block, whose values may lie outside the columns' domains."""
        if (selected := self.columns.extent.selected) is not None:
            own = selected[self.zone_map.zones_of(block)]
            if np.count_nonzero(own) < len(own):
                first = block.start % zones.ZONE_ROWS
                wanted = np.broadcast_to(own[:, None], (len(own), zones.ZONE_ROWS)).flatten()
                rows.select(packed(wanted[first : first + block.n_rows])[0])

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


Source = TableSource | HeldSource


def _overlaps(ours: I64, theirs: I64) -> Mask:
    """Return which of some intervals overlap any of the others. Both are given as lows and highs."""
    if not theirs.size:
        return np.zeros(ours.shape[1], np.bool_)
    order = theirs[0].argsort()
    n_before = theirs[0][order].searchsorted(ours[1], "right")
    found: Mask = (np.maximum.accumulate(theirs[1][order])[n_before - 1] >= ours[0]) & (n_before > 0)
    return found


def _bits_of(bitmap: U64, block: Block) -> U64:
    """Return a block's part of the bitmap of its segment."""
    first, shift = divmod(block.start, 64)
    words = bitmap[first : first - (-block.n_rows // 64) + 1]
    return words[:-1] >> np.uint64(shift) | words[1:] << np.uint64(64 - shift) if shift else words[:-1]


def _in_scope(block: Block, scope: Scope) -> Mask:
    at, inside = block.positions(), np.zeros(block.n_rows, np.bool_)
    for low, high in scope:
        inside |= (at >= np.uint64(low)) & (at <= np.uint64(high))
    return inside
