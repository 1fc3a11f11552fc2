"""Route the matches of a batch's reads to their collectors.

Shapes with the same `ShapePlan.output` form a *family*, whose results one `Collector` gathers. A shape whose
output has parameters or a limit is a family of its own.

Benchmark for the thresholds: ``bench-shared``.
"""

from collections.abc import Collection, Iterator, Sequence
from functools import cached_property
from typing import TYPE_CHECKING

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.frame import RowSource
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Errors
from crescando.compute.functions.vectors import interpreted
from crescando.compute.statement.operations import join
from crescando.compute.statement.shape import Shape
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.match.bitmaps import Bitmaps
from crescando.engine.scan.match.extents import BatchExtents
from crescando.engine.scan.match.group import ShapeGroup, index_groups
from crescando.engine.scan.match.matcher import Matched
from crescando.engine.scan.read import collector
from crescando.engine.scan.read.collector import Collector
from crescando.engine.storage.segment import Block
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.engine.storage.scattered import ScatteredRows
else:
    lazy_import(globals(), "crescando.engine.storage.scattered", "ScatteredRows")

BUFFERED_PAIRS_MAX = 1 << 18
"""Up to this many pairs are buffered across the blocks of a segment, which saves calls per family."""

SCATTERED_PAIRS_MAX = 1 << 15
"""A family that aggregates or limits receives its pairs of several segments at once, up to this many."""

_BLOCKS_MAX = 64

_COUNTING_COST, _BITMAPS_COST = 1 / 32, 4.0
"""The cost of passing bitmaps to a family that only counts, and to others, in units of `PAIRS_MIN` pairs."""


class Families:
    """The assignment of a batch's reads to families, shared by all scan tasks.

    Attributes
    ----------
    family_of, number_of : ndarray of int64, shape (n_operations,)
        By batch index, the family of a read and its local index there.
    """

    def __init__(
        self,
        groups: Sequence[ShapeGroup],
        n_operations: int,
        key_ids: tuple[int, ...],
        evaluator: Evaluator,
        extents: BatchExtents,
    ) -> None:
        self.groups, self.have_own_zones = groups, extents.differ
        self._key_ids = key_ids
        self._evaluator = evaluator
        by_output: dict[object, list[ShapeGroup]] = {}
        for index, group in enumerate(groups):
            if group.plan.is_read:
                by_output.setdefault(group.plan.output or index, []).append(group)
        self._merged = list(map(_merge_groups, by_output.values()))
        self.may_wait = [_may_wait(each.plan) for each in self._merged]
        self.family_of, self.number_of = index_groups(self._merged, n_operations)

    def __len__(self) -> int:
        return len(self._merged)

    @cached_property
    def only_counts(self) -> list[bool]:
        """By family, whether it needs only the number of its matches."""
        return [_only_counts(each.plan.shape) for each in self._merged]

    def new_collector(self, family: int) -> Collector:
        """Return a new, empty collector."""
        return Collector(self._merged[family], self._key_ids, self._evaluator)


class Collectors:
    """The collectors of one scan task: one per family, created on first use."""

    def __init__(self, families: Families) -> None:
        self._families = families
        self._by_family: dict[int, Collector] = {}
        self._buffered: list[tuple[Block, Matched]] = []
        self._n_buffered = 0
        self._scattered: dict[int, list[tuple[Block, Matched]]] = {}
        """By family, the pairs that wait for those of further blocks."""

    def _collector(self, family: int) -> Collector:
        collector = self._by_family.get(family)
        if collector is None:
            collector = self._by_family[family] = self._families.new_collector(family)
        return collector

    def add(self, index: int, source: RowSource, rows: I64, operations: I64, errors: Errors | None) -> None:
        """Add pairs of the group at `index`, with operations given by local index; see `Collector.add`."""
        self.add_matched(source, Matched(rows, self._families.groups[index].order[operations], errors))

    def add_matched(self, source: RowSource, found: Matched) -> None:
        """Add pairs of any reads, identified by their batch index."""
        if (
            not isinstance(source, Block)
            or source.n_rows == source.segment.n_rows
            or len(self._families) == 1
        ):
            self._dispatch(source, found)
            return
        if self._buffered and (
            self._buffered[0][0].segment is not source.segment or self._n_buffered > BUFFERED_PAIRS_MAX
        ):
            self._flush_segment()
        self._buffered.append((source, found))
        self._n_buffered += len(found.rows)

    def flush(self) -> None:
        """Pass the buffered pairs to the collectors; required before any row changes."""
        self._flush_segment()
        for family in list(self._scattered):
            self._flush_family(family)

    def _flush_family(self, family: int) -> None:
        parts = self._scattered.pop(family)
        found = Matched.join([pairs for _, pairs in parts])
        source: RowSource = parts[0][0]
        if len(parts) > 1:
            source = ScatteredRows([(block, pairs.rows) for block, pairs in parts])
            found.rows = source.every
        self._collector(family).add(source, found.rows, found.operations, found.errors)

    def _flush_segment(self) -> None:
        if self._buffered:
            first = self._buffered[0][0]
            whole = Block(
                first.segment,
                0,
                max(block.stop for block, _ in self._buffered),
                first.types,
                first.dictionaries,
            )
            found = Matched.join(
                [Matched(x.rows + block.start, x.operations, x.errors) for block, x in self._buffered]
            )
            self._buffered, self._n_buffered = [], 0
            self._dispatch(whole, found)

    def _dispatch(self, source: RowSource, found: Matched) -> None:
        families = self._families
        for family, subset in found.split(families.family_of, len(families), families.number_of):
            if (
                isinstance(source, Block)
                and families.may_wait[family]
                and len(subset.rows) < SCATTERED_PAIRS_MAX
            ):
                parts = self._scattered.setdefault(family, [])
                parts.append((source, subset))
                if (
                    sum([len(pairs.rows) for _, pairs in parts]) > SCATTERED_PAIRS_MAX
                    or len(parts) > _BLOCKS_MAX
                ):
                    self._flush_family(family)
            else:
                self._collector(family).add(source, subset.rows, subset.operations, subset.errors)

    def add_block(self, block: Block, indices: I64, visible: Mask | None) -> None:
        """Add a block to some reads of one group; see `Collector.add_block`."""
        collector = self._collector(int(self._families.family_of[indices[0]]))
        collector.add_block(block, self._families.number_of[indices], visible)

    def add_bitmaps(self, block: Block, found: Bitmaps) -> None:
        """Add the matches of any grouped or limited reads; see `Collector.add_bitmaps`."""
        if len(self._families.family_of) == 1:
            self._collector(0).add_bitmaps(block, found)
            return
        families = self._families
        by_family: dict[int, list[int]] = {}
        counts, left = found.counts.tolist(), list[int]()
        for index, family in enumerate(families.family_of[found.operations].tolist()):
            by_family.setdefault(family, []).append(index)
        for family, indices in by_family.items():
            n_matches, only_counts = sum(map(counts.__getitem__, indices)), families.only_counts[family]
            # Few matches are not worth a call for each family.
            if n_matches < collector.PAIRS_MIN * (_COUNTING_COST if only_counts else _BITMAPS_COST):
                left += filter(counts.__getitem__, indices)
                continue
            part, subset = block, found.pick(np.array(indices))
            if families.have_own_zones and not only_counts and 2 * n_matches < block.n_rows:
                # Collectors judge by the share of a block that matches, and may decode all its rows.
                part, subset = subset.trimmed(block)
            subset.operations = families.number_of[subset.operations]
            self._collector(family).add_bitmaps(part, subset)
        if left:
            for pairs in found.pick(np.array(sorted(left))).pairs():
                self.add_matched(block, pairs)

    def cancel(self, names: Collection[tuple[ProcessId, int]]) -> Mask:
        """Cancel reads by sender and number; return which operations of the batch remain."""
        remaining = np.ones(len(self._families.family_of), np.bool_)
        for each in self.all():
            each.cancel(names)
            if each.cancelled is not None:
                remaining[each.members.order[each.cancelled]] = False
        return remaining

    def without_abandoned(self, wanted: Mask | None) -> Mask | None:
        """Remove the reads of `Collector.abandoned` from a mask of the batch's operations."""
        for each in self._by_family.values():
            if each.abandoned:
                wanted = np.ones(len(self._families.family_of), np.bool_) if wanted is None else wanted.copy()
                wanted[each.members.order[list(each.abandoned)]] = False
        return wanted

    def merge(self, other: Collectors) -> None:
        """Merge the collectors of another scan task, consuming them."""
        for family, each in other._by_family.items():
            if family in self._by_family:
                self._by_family[family].merge(each)
            else:
                self._by_family[family] = each

    def all(self) -> Iterator[Collector]:
        """Return the collector of every family, including those without matches."""
        return map(self._collector, range(len(self._families)))


def _merge_groups(groups: list[ShapeGroup]) -> ShapeGroup:
    """Merge the reads of a family in batch order; their output needs no constants."""
    if len(groups) == 1:
        return groups[0]
    whole = join([group.members for group in groups])
    return ShapeGroup(groups[0].plan, whole.reorder(whole.order.argsort()), Constants([]))


def _may_wait(plan: ShapePlan) -> bool:
    """Whether pairs may wait for later blocks. `pacing` must see the work of Python functions at once."""
    return plan.reduces_rows and not any(map(interpreted, plan.calls))


def _only_counts(shape: Shape) -> bool:
    return shape.is_grouped and not shape.group_by and all(each.term is None for each in shape.aggregates)
