"""Apply one update or delete directly to blocks of stored rows, without row images.

No other operation may need the rows' earlier versions; `splitting` arranges that. The invariants of `writer`
hold. Since a write's effect on a row depends only on that row, blocks can be written in any order, and each
is complete when `BlockWriter.write` returns. `Segment` copies on write and records the changed zones.
"""

from collections.abc import Callable
from functools import partial

import numpy as np

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Errors, Value
from crescando.compute.statement.shape import Kind
from crescando.engine.atomic_writes import checked_columns
from crescando.engine.scan.match import extents
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.matcher import BLOCK_ROWS, Matched, Matcher
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.scan.write.capture import ChangeRecorder
from crescando.engine.scan.write.write_set import store_if_changed
from crescando.engine.scan.write.writer import WriteTally, assigned_values
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable

BLOCKS_PER_DICTIONARY = 8
"""Each block may rank a growing dictionary again, so it has at least its strings divided by this as rows."""


class WriteReport:
    """Counts the effects of the only operation of `group` in `tally`, and captures them in `recorder`."""

    def __init__(
        self, table: ScanTable, group: ShapeGroup, tally: WriteTally, recorder: ChangeRecorder | None
    ) -> None:
        (self._order,) = group.order.tolist()
        self._table, self._group, self._tally, self._recorder = table, group, tally, recorder
        self.needs_rows = recorder is not None or bool(group.plan.shape.returning)
        """Whether `count` cannot replace `apply`."""

    def reject(self, block: Block, rows: I64, errors: Errors | None) -> I64 | slice:
        """Count the rows with an error as rejected, and return the indices of the others."""
        if errors is None or not errors.any():
            return slice(None)
        bad = errors.nonzero()[0]
        keys = [block.take(key, rows[bad]) for key in self._table.declared_ids]
        order, range_indexes = np.full(len(bad), self._order), np.full(len(bad), block.segment.range_index)
        checked = [block.take(each, rows[bad]) for each in checked_columns(self._group.plan.shape)]
        self._tally.rejected(order, range_indexes, keys, errors[bad], checked)
        kept: I64 = (errors == 0).nonzero()[0]
        return kept

    def count(self, block: Block, n_rows: int) -> None:
        """Count changed rows."""
        self._tally.affected_in(self._order, block.segment.range_index, n_rows)

    def apply(self, block: Block, rows: I64, store: Callable[[], None]) -> None:
        """Call `store`, which changes some rows, and record them."""
        group, recorder = self._group, self._recorder
        returned, exists_after = self._tally.returned(group), group.plan.shape.kind is Kind.UPDATE
        before = {} if returned is None else returned.outputs_from(block, rows, True, is_before=True)
        if recorder is not None:
            recorder.before(block, rows, True)
        store()
        self.count(block, len(rows))
        if not self.needs_rows:
            return
        operations, range_indexes = np.zeros_like(rows), np.full(len(rows), block.segment.range_index)
        if recorder is not None:
            positions, order = group.members.position[operations], group.order[operations]
            recorder.after(block, rows, exists_after, positions, order, range_indexes)
        if returned is not None:
            after = returned.outputs_from(block, rows, exists_after, is_before=False)
            returned.add(self._tally.cells(group, operations, range_indexes), before, after)


class BlockWriter:
    """Applies the only operation of `group` to the blocks of a table."""

    def __init__(
        self,
        table: ScanTable,
        group: ShapeGroup,
        report: WriteReport,
        evaluator: Evaluator,
        sample: TableSample,
    ) -> None:
        self._table = table
        self._group = group
        self._report = report
        self._evaluator = evaluator
        self._sample = sample
        self._matcher = Matcher(group.plan, group.constants, group.every, table, evaluator, sample)
        self.n_scanned = 0
        self.n_matched = 0
        """The rows that were written or rejected."""

    def blocks(self, block_rows: int | None = None) -> list[Block]:
        """Return blocks that cover every row that the write can match."""
        table, plan = self._table, self._group.plan
        if block_rows is None:
            sizes = [len(table.dictionaries[each]) for each in plan.assigned & table.dictionaries.keys()]
            block_rows = max(BLOCK_ROWS, max(sizes, default=0) // BLOCKS_PER_DICTIONARY)
        zone_map = extents.ZoneMap(table, self._sample)
        selected = zone_map.select(plan, self._group.constants)
        runs = zone_map.runs(None if selected is None else selected[0], block_rows)
        return extents.divided(runs, 1, block_rows)[0]

    def write(self, block: Block) -> None:
        """Update or delete the matching rows of a block."""
        self.n_scanned += block.n_rows
        chunks = list(self._matcher.match(block, None, None, block.live()))
        if not chunks:
            return
        found, shape = Matched.join(chunks), self._group.plan.shape
        self.n_matched += len(found.rows)
        rows = found.rows[self._report.reject(block, found.rows, found.errors)]
        if not len(rows):
            return
        if shape.kind is Kind.DELETE:
            self._apply(block, rows, None)
            return
        frame = RowFrame(block, self._group.constants, rows, 0, self._evaluator)
        values, errors = assigned_values(self._table, shape, frame)
        kept = self._report.reject(block, rows, errors)
        if isinstance(kept, slice):
            self._apply(block, rows, values)
        elif len(kept):
            self._apply(block, rows[kept], {column: value.take(kept) for column, value in values.items()})

    def _apply(self, block: Block, rows: I64, values: dict[int, Value] | None) -> None:
        """Store the new values of some rows, or without `values` delete them."""
        self._report.apply(block, rows, partial(self._store, block, rows + block.start, values))

    def _store(self, block: Block, stored_rows: I64, values: dict[int, Value] | None) -> None:
        if values is None:
            block.segment.mark_deleted(stored_rows)
            return
        for column_id, value in values.items():
            data = np.ascontiguousarray(value.data, PHYSICAL[self._table.types[column_id]])
            store_if_changed(block.segment, column_id, stored_rows, data, value.valid)
