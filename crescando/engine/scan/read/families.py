"""Route the matches of a batch's reads to their collectors.

Shapes with the same `Plan.output` form a *family*, whose results one `Collector` gathers and lays out once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.frame import Source
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.values import Errors
from crescando.engine.scan.match.bitmaps import Bitmaps
from crescando.engine.scan.match.group import Group, number_places
from crescando.engine.scan.match.matcher import Matched
from crescando.engine.scan.read import collector
from crescando.engine.scan.read.collector import Reader
from crescando.engine.statement.operations import join
from crescando.engine.statement.shape import Shape
from crescando.engine.storage.segment import Block
from crescando.types import ProcessId

HELD_PAIRS_MAX = 1 << 18
"""Up to this many pairs are buffered across the blocks of a segment, which saves calls per family."""


class Families:
    """The assignment of a batch's reads to families, shared by all scan tasks.

    Attributes
    ----------
    family_of, number_of : ndarray of int64, shape (n_operations,)
        By batch index, the family of a read and its local index there.
    """

    def __init__(
        self, groups: Sequence[Group], n_operations: int, key_ids: tuple[int, ...], evaluator: Evaluator
    ) -> None:
        self.groups = groups
        self._key_ids = key_ids
        self._evaluator = evaluator
        alike: dict[object, list[Group]] = {}
        for index, group in enumerate(groups):
            if group.plan.is_read:
                alike.setdefault(group.plan.output or index, []).append(group)
        self._united = list(map(_unite, alike.values()))
        self.family_of, self.number_of = number_places(self._united, n_operations)

    def __len__(self) -> int:
        return len(self._united)

    @cached_property
    def weights(self) -> NDArray[np.float64]:
        """By family, the relative cost of passing it bitmaps."""
        return np.array([1 / 32 if _only_counts(each.plan.shape) else 4.0 for each in self._united])

    def reader(self, family: int) -> Reader:
        """Return a new, empty collector."""
        return Reader(self._united[family], self._key_ids, self._evaluator)


class Readers:
    """The collectors of one scan task: one per family, created on first use."""

    def __init__(self, families: Families) -> None:
        self._families = families
        self._made: dict[int, Reader] = {}
        self._held: list[tuple[Block, Matched]] = []
        self._n_held = 0

    def _reader(self, family: int) -> Reader:
        reader = self._made.get(family)
        if reader is None:
            reader = self._made[family] = self._families.reader(family)
        return reader

    def add(self, index: int, source: Source, rows: I64, operations: I64, errors: Errors | None) -> None:
        """Add pairs of the group at `index`, with operations given by local index; see `Collector.add`."""
        self.add_matched(source, Matched(rows, self._families.groups[index].order[operations], errors))

    def add_matched(self, source: Source, found: Matched) -> None:
        """Add pairs of any reads, identified by their batch index."""
        if (
            not isinstance(source, Block)
            or source.n_rows == source.segment.n_rows
            or len(self._families) == 1
        ):
            self._deal(source, found)
            return
        if self._held and (self._held[0][0].segment is not source.segment or self._n_held > HELD_PAIRS_MAX):
            self.flush()
        self._held.append((source, found))
        self._n_held += len(found.rows)

    def flush(self) -> None:
        """Pass the buffered pairs to the collectors; required before any row changes."""
        if self._held:
            first = self._held[0][0]
            whole = Block(
                first.segment, 0, max(block.stop for block, _ in self._held), first.types, first.pools
            )
            found = Matched.join(
                [Matched(x.rows + block.start, x.operations, x.errors) for block, x in self._held]
            )
            self._held, self._n_held = [], 0
            self._deal(whole, found)

    def _deal(self, source: Source, found: Matched) -> None:
        families = self._families
        for family, some in found.split(families.family_of, len(families), families.number_of):
            self._reader(family).add(source, some.rows, some.operations, some.errors)

    def add_block(self, block: Block, places: I64, visible: Mask | None) -> None:
        """Add a block to some reads of one group; see `Collector.add_block`."""
        reader = self._reader(int(self._families.family_of[places[0]]))
        reader.add_block(block, self._families.number_of[places], visible)

    def add_bitmaps(self, block: Block, found: Bitmaps) -> None:
        """Add the matches of any grouped or limited reads; see `Collector.add_bitmaps`."""
        families = self._families.family_of[found.operations]
        # Few matches are not worth a call for each family.
        n_matches = np.bincount(families, found.counts, len(self._families))
        is_worth = n_matches >= collector.PAIRS_MIN * self._families.weights
        for family in is_worth.nonzero()[0].tolist():
            some = found.pick((families == family).nonzero()[0])
            some.operations = self._families.number_of[some.operations]
            self._reader(family).add_bitmaps(block, some)
        if not (is_left := ~is_worth[families]).any():
            return
        for pairs in found.pick(is_left.nonzero()[0]).pairs():
            self.add_matched(block, pairs)

    def cancel(self, unwanted: Collection[tuple[ProcessId, int]]) -> Mask:
        """Cancel reads by sender and number; return which operations of the batch remain."""
        remaining = np.ones(len(self._families.family_of), np.bool_)
        for reader in self.all():
            reader.cancel(unwanted)
            if reader.cancelled is not None:
                remaining[reader.members.order[reader.cancelled]] = False
        return remaining

    def join(self, other: Readers) -> None:
        """Merge the collectors of another scan task, consuming them."""
        for family, reader in other._made.items():
            if family in self._made:
                self._made[family].join(reader)
            else:
                self._made[family] = reader

    def all(self) -> Iterator[Reader]:
        """Return the collector of every family, including those without matches."""
        return map(self._reader, range(len(self._families)))


def _unite(groups: list[Group]) -> Group:
    """Merge the reads of a family in batch order; their output needs no constants."""
    if len(groups) == 1:
        return groups[0]
    whole = join([group.members for group in groups])
    return Group(groups[0].plan, whole.pick(whole.order.argsort()), Constants([]))


def _only_counts(shape: Shape) -> bool:
    return shape.is_grouped and not shape.group_by and all(each.term is None for each in shape.aggregates)
