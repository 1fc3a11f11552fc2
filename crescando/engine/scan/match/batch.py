"""Match rows with all operations of a batch, which are identified by their place in it.

Primary keys are located without a scan, and plain comparisons of all shapes share one table. A shape has
its own `Matcher` only if it needs another kind of index, or has enough operations to pay for one.
Predicates that no index serves well become query sets.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.frame import Selection, Source
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.scan.match import query_sets
from crescando.engine.scan.match.comparisons import INDEX_SHARE_MAX, Comparisons
from crescando.engine.scan.match.group import Group, number_places
from crescando.engine.scan.match.keys import Located, locate_group
from crescando.engine.scan.match.matcher import (
    POINT_BLOCK_ROWS,
    WIDE_BLOCK_ROWS,
    Matched,
    Matcher,
    filter_pairs,
)
from crescando.engine.scan.match.sampling import Sample
from crescando.engine.scan.match.sharing import Sharing
from crescando.engine.statement.shape import Term
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import Table

LARGE_GROUP = 512
"""From this many operations, a shape's own index is cheaper than entries in the comparison table."""

COMPOSITE_GROUP = 128
"""The same, for a shape whose columns are selective only in combination; half as many with NumPy."""


class BatchMatcher:
    """The predicates of one cycle.

    Attributes
    ----------
    whole : list of int
        The groups that aggregate or limit all rows, and so can consume blocks instead of pairs.
    is_write : ndarray of bool, shape (n_operations,), or None
        The updates and deletes, if there are any.
    sets : QuerySets
    is_counted : ndarray of bool, shape (n_operations,), or None
        The counts that `sets` can answer without pairs, if there are any.
    """

    def __init__(
        self, table: Table, groups: Sequence[Group], n_operations: int, evaluator: Evaluator, sample: Sample
    ) -> None:
        self._table = table
        self._groups = groups
        self._n_operations = n_operations
        self._evaluator = evaluator
        self._sample = sample
        self._group_of, self._local_of = number_places(groups, n_operations)
        self._located: dict[int, Located] = {}
        self._matchers: dict[int, Matcher] = {}
        self._tabled: list[Group] = []
        self.whole: list[int] = []
        self.sets = query_sets.QuerySets(table, evaluator)
        self._in_sets: set[int] = set()
        is_read_only = all(group.plan.is_read for group in groups)
        for index, group in enumerate(groups):
            if not group.plan.gives_rows:
                self._route(index, group, is_read_only)
        writes = [i for i, group in enumerate(groups) if not (group.plan.is_read or group.plan.gives_rows)]
        self.is_write = self.mask(writes) if writes else None
        self._scanned = ~self.mask(self._located) if self._located else None
        self._has_residual = None
        if any(group.plan.residual for group in self._tabled):
            self._has_residual = self.mask(i for i, group in enumerate(groups) if group.plan.residual)
        self._comparisons = Comparisons(table, self._tabled, n_operations, sample) if self._tabled else None
        # A shape in the query sets keeps its matcher for row images.
        self._scanning = {i: m for i, m in self._matchers.items() if i not in self._in_sets}
        self._sharing = Sharing({i: m for i, m in self._scanning.items() if i not in self._located}, table)
        decided = [groups[index] for index in self._in_sets if not groups[index].plan.undecided]
        self._is_decided = self.mask_of(decided) if len(decided) < len(self._in_sets) else None
        counted = [group for group in decided if group.plan.only_counts]
        self.is_counted = self.mask_of(counted) if counted else None

    def _route(self, index: int, group: Group, is_read_only: bool) -> None:
        plan = group.plan
        located = locate_group(self._table, group) if plan.fixes_key else None
        if located is not None:
            self._located[index] = located
            if is_read_only:
                return  # There will be no row images to match.
        if query_sets.qualifies(plan, self._table):
            matcher = Matcher(plan, group.constants, group.every, self._table, self._evaluator, self._sample)
            if self.sets.add(plan, matcher, group.order):
                self._matchers[index] = matcher
                self._in_sets.add(index)
                return
        fits_table = bool(plan.comparisons) and not self._is_large(group)
        if not fits_table or plan.computed or len(plan.accesses) > len(plan.comparisons):
            matcher = Matcher(plan, group.constants, group.every, self._table, self._evaluator, self._sample)
            if not fits_table or matcher.path not in plan.comparisons:
                self._matchers[index] = matcher
                if not plan.conjuncts and (plan.shape.is_grouped or plan.shape.limit is not None):
                    self.whole.append(index)
                return
        self._tabled.append(group)

    def _is_large(self, group: Group) -> bool:
        n, plan = group.constants.n, group.plan
        return n >= LARGE_GROUP or (
            n >= COMPOSITE_GROUP // (2 if kernels.active().name == "numpy" else 1)
            and bool(plan.composites)
            and all(self._sample.share(each) > INDEX_SHARE_MAX for each in plan.comparisons if each.is_point)
        )

    def mask(self, indices: Iterable[int]) -> Mask:
        """Return which operations belong to some groups; those of no group are arbitrary."""
        chosen = np.zeros(len(self._groups), np.bool_)
        chosen[list(indices)] = True
        return chosen[self._group_of]

    def mask_of(self, groups: Iterable[Group]) -> Mask:
        """Return exactly the operations of some groups."""
        chosen = np.zeros(self._n_operations, np.bool_)
        for group in groups:
            chosen[group.order] = True
        return chosen

    @property
    def n_looks(self) -> float:
        """The estimated cost per stored row, in index probes."""
        n_looks = self._sharing.n_looks + self.sets.n_looks
        return n_looks + (self._comparisons.cost(self._scanned) if self._comparisons else 0)

    def block_rows(self, *, with_whole: bool) -> int:
        """Return the block size; `with_whole` if the `whole` groups may have to form pairs."""
        sizes = [m.block_rows for i, m in self._scanning.items() if with_whole or i not in self.whole]
        if self._in_sets:
            sizes.append(query_sets.BLOCK_ROWS)
        if not all(group.plan.comparisons[0].is_point for group in self._tabled):
            sizes.append(WIDE_BLOCK_ROWS)
        return min(sizes, default=POINT_BLOCK_ROWS)

    def get_ready(self) -> None:
        """Build the indexes that threads will share."""
        self._sharing.get_ready()

    def scan(self, block: Block, wanted: Mask | None, live: Mask | None) -> Iterator[Matched]:
        """Yield the matches of the wanted operations on the live rows of a block."""
        for index, located in self._located.items():
            rows, operations = located.find(block)
            if len(rows):
                kept = slice(None) if wanted is None else wanted[self._groups[index].order[operations]]
                yield from self._filter(index, block, rows[kept], operations[kept], located.rest)
        scanned = self._scanned
        if wanted is not None:
            scanned = wanted if scanned is None else scanned & wanted
        if self._comparisons and live is not None and 4 * np.count_nonzero(live) < len(live):
            rows = live.nonzero()[0]
            for found in self._compare(Selection(block, rows), scanned, None) if len(rows) else ():
                yield Matched(rows[found.rows], found.operations, found.errors)
        else:
            yield from self._compare(block, scanned, live)
        for found in self.sets.match(block, wanted, live) if self._in_sets else ():
            if self._is_decided is not None:
                is_decided = self._is_decided[found.operations]
                for index, some in self.by_group(found.pick(~is_decided)):
                    terms = self._groups[index].plan.undecided
                    yield from self._filter(index, block, some.rows, some.operations, terms)
                found = found.pick(is_decided)
            if len(found.rows):
                yield found
        if not self._scanning:
            return
        skipped = {} if wanted is None else {i: ~wanted[self._groups[i].order] for i in self._scanning}
        skipped = {index: mask for index, mask in skipped.items() if mask.any()}
        for index, found in self._sharing.match(block, live, skipped.get):
            yield self._placed(index, found)

    def rematch(self, source: Source, indices: Sequence[int], start: int, stop: int) -> Iterator[Matched]:
        """Yield the matches on row images of some groups' operations at places ``start:stop``."""
        if self._comparisons is not None:
            if self._comparisons.is_stale:
                self._comparisons = Comparisons(self._table, self._tabled, self._n_operations, self._sample)
            wanted = self.mask(indices)
            wanted[:start] = wanted[stop:] = False
            yield from self._compare(source, wanted, None)
        for index in indices:
            if index in self._matchers:
                low, high = self._groups[index].order.searchsorted((start, stop)).tolist()
                if high > low:
                    for found in self._matchers[index].window(low, high).match(source, None):
                        yield self._placed(index, found)

    def by_group(self, found: Matched) -> Iterator[tuple[int, Matched]]:
        """Split matches by group, and number the operations within each."""
        return found.split(self._group_of, len(self._groups), self._local_of)

    def _placed(self, index: int, found: Matched) -> Matched:
        order = self._groups[index].order
        if len(order) == self._n_operations:
            return found
        return Matched(found.rows, order[found.operations], found.errors)

    def _compare(self, source: Source, wanted: Mask | None, live: Mask | None) -> Iterator[Matched]:
        for rows, operations in self._comparisons.match(source, wanted) if self._comparisons else ():
            found = Matched(rows, operations, None)
            if live is not None:
                found = found.pick(live[rows])
            if self._has_residual is not None:
                undecided = self._has_residual[found.operations]
                for index, some in self.by_group(found.pick(undecided)):
                    residual = self._groups[index].plan.residual
                    yield from self._filter(index, source, some.rows, some.operations, residual)
                found = found.pick(~undecided)
            if len(found.rows):
                yield found

    def _filter(
        self, index: int, source: Source, rows: I64, operations: I64, terms: tuple[Term, ...]
    ) -> Iterator[Matched]:
        constants = self._groups[index].constants
        for found in filter_pairs(source, rows, operations, terms, constants, self._evaluator):
            yield self._placed(index, found)
