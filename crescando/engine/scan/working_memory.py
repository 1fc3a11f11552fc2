"""Bound the memory that long reads collect in a deferred scan of a table snapshot (`generations`).

Selectivity is not known in advance. Blocks therefore start small and double, and a cycle whose reads hold too
much is abandoned; `reading_cycles` repeats it for each half of them. Every cycle also reserves what it holds,
which covers laying out its results.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

import numpy as np

from crescando.compute.expressions.constants import Constants
from crescando.compute.statement.shape import Shape
from crescando.engine.memory import Reservation
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable

if TYPE_CHECKING:
    from crescando.engine.scan.read.collector import Collector

BYTES_MIN = 32 << 20
"""The minimum allowance of a cycle."""

ENTRY_BYTES, VALUE_BYTES = 32, 8
"""The estimated size of a collected row or group, and of each of its values."""

BLOCK_PAIRS = 1 << 25
"""The most rows that the reads can collect from one block, should all match at once."""

BLOCK_ROWS_MIN = 1 << 12


class MemoryExceeded(Exception):  # noqa: N818  # A signal to halve a batch, not a fault.
    """The reads of a cycle hold too much memory together; no result has been reported."""


class MemoryGuard:
    """The allowance of one cycle: half the size of its table, since laying out the results needs as much."""

    def __init__(
        self, table: ScanTable, groups: Sequence[ShapeGroup], reservation: Reservation, *, may_wait: bool
    ) -> None:
        self._reservation, self._may_wait = reservation, may_wait
        reads = [group for group in groups if group.plan.is_read]
        n_reads = sum(len(group.members) for group in reads)
        self._n_growing = sum(len(group.members) for group in reads if _grows(group.plan.shape))
        # A limit can be as large as the table, so limited reads are checked too.
        has_limits = any(group.plan.shape.limit is not None for group in reads)
        self._is_active = n_reads > 1 and (self._n_growing > 0 or has_limits)
        self._bytes_max = max(table.segment_bytes // 2, BYTES_MIN) if self._is_active else 0

    def block_rows(self, wanted: int) -> int:
        """Return the block size, given the one that suits the matchers."""
        return min(wanted, max(BLOCK_PAIRS // max(self._n_growing, 1), BLOCK_ROWS_MIN))

    def ramped(self, blocks: Sequence[Block]) -> Iterator[Block]:
        """Split the first blocks, so that none is much larger than all before it."""
        if not self._is_active:
            yield from blocks
            return
        n_rows = max(self._bytes_max // (ENTRY_BYTES * max(self._n_growing, 1)), BLOCK_ROWS_MIN)
        for block in blocks:
            start = block.start
            while start < block.stop:
                stop = min(start + n_rows, block.stop)
                yield Block(block.segment, start, stop, block.types, block.dictionaries)
                start, n_rows = stop, n_rows + stop - start

    def check(self, collectors: Iterable[Collector], n_tasks: int) -> None:
        """Raise `MemoryExceeded` if one of `n_tasks` scan tasks exceeds its share, or reserve for all."""
        n_bytes = n_tasks * sum(map(held_bytes, collectors))
        if self._is_active and n_bytes > self._bytes_max:
            raise MemoryExceeded
        self._reservation.grow(n_bytes, may_wait=self._may_wait)


def _grows(shape: Shape) -> bool:
    """Whether a read may collect something for every row."""
    if shape.is_grouped:
        return bool(shape.group_by) or any(each.function == "count_distinct" for each in shape.aggregates)
    return shape.limit is None


def held_bytes(collector: Collector) -> int:
    """Return the estimated memory of what a collector holds."""
    n_entries, n_values = collector.usage
    return n_entries * (ENTRY_BYTES + VALUE_BYTES * n_values) + collector.string_bytes


def halve(groups: Sequence[ShapeGroup]) -> list[list[ShapeGroup]]:
    """Divide the reads of a batch in two, each half with the writes that precede its last read."""
    order = np.sort(np.concatenate([group.order for group in groups if group.plan.is_read]))
    halves = []
    for subset in np.array_split(order, 2):
        half = []
        for group in groups:
            kept = (group.order >= (subset[0] if group.plan.is_read else 0)) & (group.order <= subset[-1])
            if kept.any():
                members = group.members.keep(kept)
                half.append(ShapeGroup(group.plan, members, Constants(members.parameters)))
        halves.append(half)
    return halves
