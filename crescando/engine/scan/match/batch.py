"""Choose how each shape of a cycle is matched, and match rows with all operations, by batch index (`group`).

Primary keys are located without a scan, and plain comparisons of all shapes share one table. A shape has its
own `Matcher` only if it needs another kind of index, or has enough operations to pay for one. On large
tables, predicates that no index serves well become query sets: kernel programs that yield a bitmap per
operation (`query_sets`).

Benchmark for the thresholds: ``bench-engine``.
"""

from collections.abc import Iterable, Iterator, Sequence

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, Mask, sorted_distinct
from crescando.compute.expressions.frame import RowSource, Selection
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.shape import Term
from crescando.engine.scan.match import query_sets
from crescando.engine.scan.match.bitmaps import OPERATIONS_MAX, Bitmaps
from crescando.engine.scan.match.comparisons import INDEX_SHARE_MAX, ComparisonTable
from crescando.engine.scan.match.group import ShapeGroup, index_groups
from crescando.engine.scan.match.keys import Located, locate_group, look_up_group
from crescando.engine.scan.match.matcher import (
    POINT_BLOCK_ROWS,
    WIDE_BLOCK_ROWS,
    Matched,
    Matcher,
    filter_pairs,
)
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable

LARGE_GROUP = 512
"""From this many operations, a shape's own index is cheaper than entries in the comparison table."""

COMPOSITE_GROUP = 128
"""The same, for a shape whose columns are selective only in combination; half as many with NumPy."""

PATH_COST_MIN = 1.0
"""No index of constants costs less per row."""

GATHERED_SHARE_MAX, GATHER_COST = 1 / 4, 16.0
"""The largest share of a block's rows that is copied for matching, and the cost of each, in index probes."""

BITMAP_BITS = 1 << 25
"""A limit on memory: blocks are sized so that their bitmaps have about this many bits."""


class BatchMatcher:
    """Routes each group of a cycle to a matching method, and matches blocks and row images.

    Attributes
    ----------
    located : dict
        By group, the rows that have its primary keys, or that an index has found.
    unfiltered : list of int
        The groups that aggregate or limit all rows, and so can consume blocks instead of pairs.
    is_write : ndarray of bool, shape (n_operations,), or None
        The updates and deletes, if there are any.
    uses_bitmaps : ndarray of bool, shape (n_operations,), or None
        The other reads that aggregate or limit many rows, if there are any; see `select`.
    """

    def __init__(
        self,
        table: ScanTable,
        groups: Sequence[ShapeGroup],
        n_operations: int,
        evaluator: Evaluator,
        sample: TableSample,
    ) -> None:
        self._table = table
        self._groups = groups
        self._n_operations = n_operations
        self._evaluator = evaluator
        self._sample = sample
        self._group_of, self._local_of = index_groups(groups, n_operations)
        self.located: dict[int, Located] = {}
        self._matchers: dict[int, Matcher] = {}
        self._in_table: list[ShapeGroup] = []
        """The groups that the comparison table matches."""
        self.unfiltered: list[int] = []
        self._sets = query_sets.QuerySets(table, n_operations, evaluator, sample)
        self._undecided: dict[int, tuple[Term, ...]] = {}
        """For each group in the query sets, the conjuncts that remain to be checked."""
        is_read_only = all(group.plan.is_read for group in groups)
        for index, group in enumerate(groups):
            if not group.plan.is_insert:
                self._route(index, group, is_read_only)
        writes = [i for i, group in enumerate(groups) if not (group.plan.is_read or group.plan.is_insert)]
        self.is_write = self.mask(writes) if writes else None
        self._scanned = ~self.mask(self.located) if self.located else None
        self._has_residual = None
        if any(group.plan.residual for group in self._in_table):
            self._has_residual = self.mask(i for i, group in enumerate(groups) if group.plan.residual)
        self._comparisons = (
            ComparisonTable(table, self._in_table, n_operations, sample) if self._in_table else None
        )
        self._scanning = {
            i: x for i, x in self._matchers.items() if i not in self._undecided and i not in self.located
        }
        self._in_sets: Mask | None = None
        self._is_undecided: Mask | None = None
        self.uses_bitmaps: Mask | None = None
        if table.n_stored >= query_sets.ROWS_MIN:
            self._find_bitmap_reads()

    def _find_bitmap_reads(self) -> None:
        groups = self._groups
        as_bitmaps = self.mask_of(
            each for each in self._in_table if each.plan.reduces_rows and not each.plan.residual
        )
        if self._comparisons is not None and as_bitmaps.any():
            is_frequent = np.zeros(self._n_operations, np.bool_)
            is_frequent[self._comparisons.frequent()] = True
            as_bitmaps &= is_frequent
        if self._undecided:
            self._sets.finish()
            self._in_sets = self.mask_of(groups[i] for i in self._undecided)
            undecided = self.mask_of(groups[i] for i, terms in self._undecided.items() if terms)
            self._is_undecided = undecided if undecided.any() else None
            as_bitmaps |= (
                self.mask_of(groups[i] for i in self._undecided if groups[i].plan.reduces_rows) & ~undecided
            )
        self.uses_bitmaps = as_bitmaps if as_bitmaps.any() else None

    def _route(self, index: int, group: ShapeGroup, is_read_only: bool) -> None:
        """Assign a group to key lookups, the query sets, its own matcher or the comparison table."""
        plan = group.plan
        if plan.fixes_key:
            located = locate_group(self._table, group)
        else:
            located = look_up_group(self._table, group, self._n_operations)
        if located is not None:
            self.located[index] = located
            if is_read_only:
                return  # There will be no row images to match.
        fits_table = bool(plan.comparisons) and not self._is_large(group)
        if (plan.residual or not fits_table) and query_sets.qualifies(plan, self._table):
            choice = self._sets.choose(group)
            # The table of comparisons costs less per shape than a program that does the same.
            is_futile = fits_table and all(any(x is each for each in choice.undecided) for x in plan.residual)
            if not is_futile and self._beats_indexes(index, choice.cost) and self._sets.add(group, choice):
                self._undecided[index] = choice.undecided
                return
        has_other_paths = plan.computed or len(plan.column_paths) > len(plan.comparisons)
        if not fits_table or (has_other_paths and self._matcher(index).path not in plan.comparisons):
            self._matcher(index)
            if not plan.conjuncts and plan.reduces_rows:
                self.unfiltered.append(index)
            return
        self._matchers.pop(index, None)
        self._in_table.append(group)

    def _beats_indexes(self, index: int, cost: float) -> bool:
        return cost <= PATH_COST_MIN or all(cost <= other for _, other in self._matcher(index).costs())

    def _matcher(self, index: int) -> Matcher:
        """Return a group's own matcher. A group in the query sets needs it only for row images and errors."""
        if index not in self._matchers:
            group = self._groups[index]
            self._matchers[index] = Matcher(
                group.plan, group.constants, group.every, self._table, self._evaluator, self._sample
            )
        return self._matchers[index]

    def undecided(self, index: int) -> tuple[Term, ...] | None:
        """Return the conjuncts that a group's programs leave to check, or None if it has no programs."""
        return self._undecided.get(index)

    def _is_large(self, group: ShapeGroup) -> bool:
        """Whether a group has enough operations for its own index to beat the comparison table."""
        n, plan = group.constants.n, group.plan
        return n >= LARGE_GROUP or (
            n >= COMPOSITE_GROUP // (2 if kernels.active() == "numpy" else 1)
            and bool(plan.composites)
            and all(self._sample.share(each) > INDEX_SHARE_MAX for each in plan.comparisons if each.is_point)
        )

    def mask(self, indices: Iterable[int]) -> Mask:
        """Return which operations belong to some groups; those of no group are arbitrary."""
        chosen = np.zeros(len(self._groups), np.bool_)
        chosen[list(indices)] = True
        return chosen[self._group_of]

    def mask_of(self, groups: Iterable[ShapeGroup]) -> Mask:
        """Return exactly the operations of some groups."""
        chosen = np.zeros(self._n_operations, np.bool_)
        for group in groups:
            chosen[group.order] = True
        return chosen

    @property
    def probe_cost(self) -> float:
        """The estimated cost per stored row, in index probes."""
        return self._cost(self._scanned)

    def _cost(self, wanted: Mask | None) -> float:
        probe_cost = sum(each.probe_cost for each in self._scanning.values()) + self._sets.cost
        return probe_cost + (self._comparisons.cost(wanted) if self._comparisons else 0)

    def block_rows(self, *, with_unfiltered: bool) -> int:
        """Return the block size; `with_unfiltered` if the `unfiltered` groups may have to form pairs."""
        sizes = [
            m.block_rows for i, m in self._scanning.items() if with_unfiltered or i not in self.unfiltered
        ]
        if self._undecided:
            sizes.append(self._sets.block_rows)
        if masks := [each for each in (self._in_sets, self.uses_bitmaps) if each is not None]:
            n_bitmaps = min(int(np.count_nonzero(np.logical_or.reduce(masks))), OPERATIONS_MAX)
            sizes.append(min(BITMAP_BITS // n_bitmaps, POINT_BLOCK_ROWS))
        ranges = [group for group in self._in_table if not group.plan.comparisons[0].is_point]
        if ranges and (
            self.uses_bitmaps is None or not all(self.uses_bitmaps[x.order].all() for x in ranges)
        ):
            sizes.append(WIDE_BLOCK_ROWS)
        return min(sizes, default=POINT_BLOCK_ROWS)

    def build_indexes(self) -> None:
        """Build the indexes that threads will share."""
        for matcher in self._scanning.values():
            matcher.build_indexes()

    def scan(self, block: Block, wanted: Mask | None, live: Mask | None) -> Iterator[Matched]:
        """Yield the matches of the wanted operations on the live rows of a block."""
        for index, located in self.located.items():
            rows, operations = located.find(block)
            if len(rows):
                kept = slice(None) if wanted is None else wanted[self._groups[index].order[operations]]
                yield from self._filter(index, block, rows[kept], operations[kept], located.rest)
        scanned = self._scanned
        if wanted is not None:
            scanned = wanted if scanned is None else scanned & wanted
        if live is not None and self._is_worth_gathering(live, scanned):
            rows = live.nonzero()[0]
            for found in self._match(Selection(block, rows), scanned, None) if len(rows) else ():
                yield Matched(rows[found.rows], found.operations, found.errors)
        else:
            yield from self._match(block, scanned, live)

    def _is_worth_gathering(self, live: Mask, wanted: Mask | None) -> bool:
        """Whether copying the live rows is cheaper than testing the others too, in their stored form."""
        live_share = int(np.count_nonzero(live)) / max(len(live), 1)
        return live_share < GATHERED_SHARE_MAX and GATHER_COST * live_share < self._cost(wanted)

    def _match(self, source: RowSource, wanted: Mask | None, live: Mask | None) -> Iterator[Matched]:
        yield from self._compare(source, wanted, live)
        for bitmaps in self._select_sets(source, wanted, live):
            if isinstance(bitmaps, Matched):
                yield bitmaps
                continue
            for found in bitmaps.pairs():
                if self._is_undecided is not None:
                    undecided = self._is_undecided[found.operations]
                    for index, subset in self.by_group(found.pick(undecided)):
                        yield from self._filter(
                            index, source, subset.rows, subset.operations, self._undecided[index]
                        )
                    found = found.pick(~undecided)
                if len(found.rows):
                    yield found
        for index, matcher in self._scanning.items():
            skipped = None if wanted is None else ~wanted[self._groups[index].order]
            if skipped is None or not skipped.all():
                for found in matcher.match(
                    source, None, skipped if skipped is None or skipped.any() else None, live
                ):
                    yield self._to_batch_indices(index, found)

    def select(self, block: Block, wanted: Mask, visible: Mask | None) -> Iterator[Bitmaps | Matched]:
        """Like `scan` for operations in `uses_bitmaps`, but yield bitmaps wherever no row can fail."""
        in_table = wanted if self._in_sets is None else wanted & ~self._in_sets
        if self._comparisons is not None and in_table.any():
            yield from self._comparisons.select(block, in_table, visible)
        yield from self._select_sets(block, wanted, visible)

    def _select_sets(
        self, source: RowSource, wanted: Mask | None, live: Mask | None
    ) -> Iterator[Bitmaps | Matched]:
        for found in self._sets.match(source, wanted, live) if self._undecided else ():
            if isinstance(found, Bitmaps):
                yield found
                continue
            for index in sorted_distinct(self._group_of[found.operations]).tolist():
                skipped = ~np.isin(self._groups[index].order, found.operations)
                for matched in self._matcher(index).match(source, found.rows, skipped):
                    yield self._to_batch_indices(index, matched)

    def rematch(self, source: RowSource, indices: Sequence[int], start: int, stop: int) -> Iterator[Matched]:
        """Yield the matches on row images of some groups' operations at batch indices ``start:stop``."""
        if self._comparisons is not None:
            if self._comparisons.is_stale:
                self._comparisons = ComparisonTable(
                    self._table, self._in_table, self._n_operations, self._sample
                )
            wanted = self.mask(indices)
            wanted[:start] = wanted[stop:] = False
            yield from self._compare(source, wanted, None)
        for index in indices:
            if index in self._matchers or index in self._undecided:
                low, high = self._groups[index].order.searchsorted((start, stop)).tolist()
                if high > low:
                    for found in self._matcher(index).window(low, high).match(source, None):
                        yield self._to_batch_indices(index, found)

    def by_group(self, found: Matched) -> Iterator[tuple[int, Matched]]:
        """Split matches by group, and number the operations within each."""
        return found.split(self._group_of, len(self._groups), self._local_of)

    def _to_batch_indices(self, index: int, found: Matched) -> Matched:
        order = self._groups[index].order
        if len(order) == self._n_operations:
            return found
        return Matched(found.rows, order[found.operations], found.errors)

    def _compare(self, source: RowSource, wanted: Mask | None, live: Mask | None) -> Iterator[Matched]:
        for rows, operations in self._comparisons.match(source, wanted) if self._comparisons else ():
            found = Matched(rows, operations, None)
            if live is not None:
                found = found.pick(live[rows])
            if self._has_residual is not None:
                undecided = self._has_residual[found.operations]
                for index, subset in self.by_group(found.pick(undecided)):
                    residual = self._groups[index].plan.residual
                    yield from self._filter(index, source, subset.rows, subset.operations, residual)
                found = found.pick(~undecided)
            if len(found.rows):
                yield found

    def _filter(
        self, index: int, source: RowSource, rows: I64, operations: I64, terms: tuple[Term, ...]
    ) -> Iterator[Matched]:
        constants = self._groups[index].constants
        for found in filter_pairs(source, rows, operations, terms, constants, self._evaluator):
            yield self._to_batch_indices(index, found)
