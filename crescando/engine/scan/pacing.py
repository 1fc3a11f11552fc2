"""Sizes blocks by the work of their functions, since a scan is paused or cancelled only between blocks.

A function can take microseconds per row, or nanoseconds once its results are cached. The first block is
therefore small, and each further one is sized by the work that the previous one caused.

Benchmark for the threshold: ``bench-shared``.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence

from crescando.compute.expressions.work import BYTES_PER_CALL, WORK
from crescando.compute.functions.plugins import is_plugin
from crescando.compute.functions.vectors import interpreted
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import columns_of

BLOCK_CALLS = 1 << 14
"""The intended work per block."""

ROWS_MAX = 1 << 17
"""Limits the block in which a scan passes from cached results to missing ones."""

_GROWTH_MAX = 32

_PLUGIN_WEIGHT = 16
"""A function plug-in has an unknown cost, and a high one on each row for which it fails."""


def estimated_calls(plan: ShapePlan, table: ScanTable) -> tuple[int, int]:
    """Estimate the work of one operation without cached results: per row, and for the table."""
    per_row = total = 0
    for term in filter(interpreted, plan.calls):
        weight, n_values = _PLUGIN_WEIGHT if is_plugin(term.op) else 1, 1
        for column in columns_of(term):
            strings = table.dictionaries.get(column)
            n_values *= len(strings) if strings else table.n_stored
            weight += strings.string_bytes // len(strings) // BYTES_PER_CALL if strings else 0
        per_row, total = per_row + weight, total + weight * min(n_values, table.n_stored)
    return per_row, total


def first_block_rows(groups: Sequence[ShapeGroup], table: ScanTable) -> int | None:
    """Return the size of the first block, or None if the reads cause too little work to need pacing."""
    per_row = total = 0
    for group in groups:
        if group.plan.calls and group.plan.is_read and not group.plan.fixes_key:
            row, whole = estimated_calls(group.plan, table)
            per_row, total = per_row + row * len(group.members), total + whole * len(group.members)
    # Operations usually share their calls, so this estimate is far too high.
    allowed = 16 * BLOCK_CALLS
    return min(max(allowed // per_row, 1), BLOCK_CALLS // 4) if total > allowed else None


class BlockQueue:
    """The remaining blocks of one scan task. Iteration can be abandoned and resumed in another thread."""

    def __init__(self, blocks: Iterable[Block], n_rows: int | None) -> None:
        self._blocks, self._n_rows = deque(blocks), n_rows

    def __bool__(self) -> bool:
        return bool(self._blocks)

    def __iter__(self) -> Iterator[Block]:
        while self._blocks:
            yield from self.step()

    def step(self) -> Iterator[Block]:
        """Yield one block, and measure the work that the caller does on it."""
        block = self._blocks.popleft()
        if self._n_rows is None:
            yield block
            return
        if (cut := block.start + self._n_rows) < block.stop:
            self._blocks.appendleft(Block(block.segment, cut, block.stop, block.types, block.dictionaries))
            block = Block(block.segment, block.start, cut, block.types, block.dictionaries)
        before = WORK.calls
        yield block
        fitting = block.n_rows * BLOCK_CALLS // max(WORK.calls - before, 1)
        self._n_rows = max(min(fitting, _GROWTH_MAX * self._n_rows, ROWS_MAX), 1)
