"""Apply one update or delete directly to blocks of stored rows, without row images.

No other operation may need the rows' earlier versions; `splitting` arranges that. The invariants of `writer`
hold. Since a write's effect on a row depends only on that row, blocks can be written in any order, and each
is complete when `BlockWriter.write` returns. `Segment` copies on write and records the changed zones.
"""

from __future__ import annotations

import numpy as np

from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.frame import RowFrame
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.values import Errors, Value
from crescando.engine.scan.match import extents
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.matcher import BLOCK_ROWS, Matcher
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.scan.write.capture import ChangeRecorder
from crescando.engine.scan.write.write_set import store_if_changed
from crescando.engine.scan.write.writer import WriteTally, assigned_values
from crescando.engine.statement.shape import Kind
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable

BLOCKS_PER_DICTIONARY = 8
"""A dictionary that grows with each block may be ranked again for the next, so its size bounds theirs."""


class BlockWriter:
    """Applies the only operation of `group` to the blocks of a table, and counts its effects in `tally`."""

    def __init__(
        self,
        table: ScanTable,
        group: ShapeGroup,
        tally: WriteTally,
        evaluator: Evaluator,
        sample: TableSample,
        recorder: ChangeRecorder | None = None,
    ) -> None:
        (self._order,) = group.order.tolist()
        self._table = table
        self._group = group
        self._tally = tally
        self._evaluator = evaluator
        self._sample = sample
        self._recorder = recorder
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
        rows = self._match(block)
        if len(rows) and self._group.plan.shape.kind is Kind.UPDATE:
            frame = RowFrame(block, self._group.constants, rows, 0, self._evaluator)
            values, errors = assigned_values(self._table, self._group.plan.shape, frame)
            if errors is not None and errors.any():
                bad, kept = errors.nonzero()[0], (errors == 0).nonzero()[0]
                self._reject(block, rows[bad], errors[bad])
                rows, values = rows[kept], {column: value.take(kept) for column, value in values.items()}
            self._apply(block, rows, values)
        else:
            self._apply(block, rows, None)

    def _match(self, block: Block) -> I64:
        """Return the ascending rows on which the predicate is true, and reject those on which it fails."""
        matches = np.zeros(block.n_rows, np.bool_)
        for found in self._matcher.match(block, None, None, block.live()):
            self.n_matched += len(found.rows)
            if found.errors is not None and found.errors.any():
                has_failed = found.errors != 0
                self._reject(block, found.rows[has_failed], found.errors[has_failed])
                found = found.pick(~has_failed)
            matches[found.rows] = True
        self.n_scanned += block.n_rows
        return matches.nonzero()[0]

    def _reject(self, block: Block, rows: I64, causes: Errors) -> None:
        keys = [block.take(key, rows) for key in self._table.declared_ids]
        order, range_indexes = np.full(len(rows), self._order), np.full(len(rows), block.segment.range_index)
        self._tally.rejected(order, range_indexes, keys, causes)

    def _apply(self, block: Block, rows: I64, values: dict[int, Value] | None) -> None:
        """Store the new values of some rows, or without `values` delete them."""
        if not len(rows):
            return
        group, recorder, exists_after = self._group, self._recorder, values is not None
        returned = self._tally.returned(group)
        before = {} if returned is None else returned.outputs_from(block, rows, True, is_before=True)
        if recorder is not None:
            recorder.before(block, rows, True)
        self._store(block, rows + block.start, values)
        self._tally.affected_in(self._order, block.segment.range_index, len(rows))
        if recorder is None and returned is None:
            return
        operations, range_indexes = np.zeros_like(rows), np.full(len(rows), block.segment.range_index)
        if recorder is not None:
            positions, order = group.members.position[operations], group.order[operations]
            recorder.after(block, rows, exists_after, positions, order, range_indexes)
        if returned is not None:
            after = returned.outputs_from(block, rows, exists_after, is_before=False)
            returned.add(self._tally.cells(group, operations, range_indexes), before, after)

    def _store(self, block: Block, stored_rows: I64, values: dict[int, Value] | None) -> None:
        if values is None:
            block.segment.mark_deleted(stored_rows)
            return
        for column_id, value in values.items():
            data = np.ascontiguousarray(value.data, PHYSICAL[self._table.types[column_id]])
            store_if_changed(block.segment, column_id, stored_rows, data, value.valid)
