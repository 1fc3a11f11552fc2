"""Read a part of a pinned table incrementally.

A pinned read matches the table one block per call and keeps only the row numbers. It returns the rows in
pages, ordered by sub-range: the *strips* of equal width into which its key range is divided. With several, it
must first match all rows. With one, the rows keep their stored order, and it scans only as far as the next
page needs. The scan thread can run cycles between any two calls.

Benchmark for the threshold: ``bench-spark``.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING

import numpy as np

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame, gather
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Errors, Value, concatenate, empty, merge_errors, to_column
from crescando.compute.guard import IS_DIVISIBLE, BatchTooLargeError, call_with
from crescando.compute.statement.operations import by_shape
from crescando.compute.statement.owned_ranges import PART, coverage, in_scope
from crescando.compute.statement.shape import Column, ColumnRef, Operation, Shape
from crescando.engine import paging
from crescando.engine.base import ReadFault, Strips
from crescando.engine.budget import PAGE
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.bulk.pinned_rows import Chosen, RowsByStrip, RowsInOrder
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.row_errors import RowFailures
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable
from crescando.types import KeyRange

if TYPE_CHECKING:
    from crescando.engine.scan.match.matcher import Matched

SCAN_ROWS = 1 << 16
"""The rows scanned per call."""

_PARTS = 8
"""Work that exceeds its budget is divided by this."""

_TOO_LONG: tuple[Column, ...] = ()
"""Stands for a page whose strings are much longer than was estimated."""


class ScanPinnedRead:
    """One read of a pinned table; see `engine.base.StreamingRead`.

    `parts` lists the segments to scan, each with its key range. The operation's scope is one key range.
    `rows` restricts the read to some rows of its only segment.
    """

    def __init__(
        self,
        table: ScanTable,
        parts: Sequence[tuple[Segment, KeyRange]],
        plan: ShapePlan,
        operation: Operation,
        n_subranges: int,
        evaluator: Evaluator,
        rows: range | None = None,
    ) -> None:
        from crescando.engine.scan.match.matcher import Matcher

        self._table, self._parts, self._shape = table, parts, plan.shape
        self._rows = rows
        ((_, members),) = by_shape([operation])
        self._constants = Constants(members.parameters)
        self._evaluator = evaluator
        every = ShapeGroup(plan, members, self._constants).every
        self._matcher = Matcher(plan, self._constants, every, table, evaluator)
        (self._range,) = operation.scope
        self._n_subranges = n_subranges
        self._row_bytes = self._usual_row_bytes = self._estimate_row_bytes(plan.shape)
        self._failures = RowFailures()
        self._n_wanted: float = inf
        """The matches after which the next page is ready."""
        self._rewind()

    def _rewind(self) -> None:
        self._found = RowsInOrder() if self._n_subranges == 1 else RowsByStrip(self._range, self._n_subranges)
        self._pending: deque[tuple[Block, bool]] = deque()
        for segment, key_range in self._parts:
            is_partial = coverage((self._range,), key_range) == PART
            rows = self._rows or range(segment.n_rows)
            for start in rows[::SCAN_ROWS]:
                stop = min(start + SCAN_ROWS, rows.stop)
                self._pending.append((self._block(segment, start, stop), is_partial))
        self._n_scanned = 0

    def _block(self, segment: Segment, start: int, stop: int) -> Block:
        return Block(segment, start, stop, self._table.types, self._table.dictionaries)

    def _estimate_row_bytes(self, shape: Shape) -> int:
        """Estimate the bytes of one result row."""
        n_bytes = 0
        for projection in shape.projections:
            term = projection.term
            n_bytes += PHYSICAL[term.type].itemsize + 1
            dictionary = self._table.dictionaries.get(term.column) if isinstance(term, ColumnRef) else None
            if dictionary is not None:
                n_bytes += dictionary.string_bytes // max(len(dictionary), 1)
            elif term.type.is_textual:
                n_bytes += 16
        return max(n_bytes, 1)

    def _page_rows(self, bytes_max: int) -> int:
        return min(max(bytes_max // self._row_bytes, 1), paging.PAGE_ROWS)

    @property
    def n_bytes(self) -> int:
        """The memory taken by the row numbers."""
        return self._found.n_bytes

    @property
    def share_done(self) -> float:
        """See `StreamingRead.share_done`."""
        found = self._found
        if not isinstance(found, RowsInOrder) or not found.n_matched:
            return 0.0
        share_scanned = self._n_scanned / sum(segment.n_rows for segment, _ in self._parts)
        return share_scanned * found.n_given / found.n_matched

    # Matching.

    def seek(self, offset: int, bytes_max: int) -> None:
        """See `StreamingRead.seek`."""
        if isinstance(self._found, RowsInOrder) and offset < self._found.first:
            self._rewind()
        if isinstance(self._found, RowsInOrder):
            self._found.skip_to(offset)
            self._n_wanted = offset + self._page_rows(bytes_max)

    def look(self) -> bool:
        """Scan one more block, or return True if `give` can be called."""
        # After an error it scans to the end, since another row may have a smaller key.
        if self._pending and (self._found.n_matched < self._n_wanted or self._failures.smallest):
            with np.errstate(all="ignore"):
                self._scan_next()
            return False
        if not self._pending:
            self._found.finish()
        return True

    def _scan_next(self) -> None:
        """Scan the next block, or divide it if its strings are too much work for one call."""
        block, is_partial = self._pending.popleft()
        if block.n_rows == 1:
            self._keep(block, self._match(block, is_partial))
        elif (matches := PAGE.attempt(self._match, block, is_partial)) is not None:
            self._keep(block, matches)
        else:
            step = -(-block.n_rows // _PARTS)
            for start in reversed(range(block.start, block.stop, step)):
                part = self._block(block.segment, start, min(start + step, block.stop))
                self._pending.appendleft((part, is_partial))

    def _match(self, block: Block, is_partial: bool) -> list[Matched]:
        live = block.live()
        if is_partial:
            inside = in_scope(block.positions(), (self._range,))
            if not inside.any():
                return []
            live = inside if live is None else inside & live
        return list(self._matcher.match(block, None, None, live))

    def _keep(self, block: Block, matches: list[Matched]) -> None:
        self._n_scanned += block.n_rows
        for matched in matches:
            if matched.errors is not None:
                self._note_errors(block, matched.rows, matched.errors)
        if self._failures.smallest or not matches:
            return
        rows = np.concatenate([each.rows for each in matches])
        # The order must be repeatable, since a read that resumes may be matched again. It may then use
        # another access path, because the live table adds strings to the shared dictionary.
        if (rows[1:] < rows[:-1]).any():
            rows.sort()
        if len(rows):
            self._found.add(block.segment, rows + block.start)

    def _note_errors(self, block: Block, rows: I64, errors: Errors) -> None:
        if len(bad := errors.nonzero()[0]):
            keys = [gather(block, key, rows[bad]) for key in self._table.declared_ids]
            self._failures.add(np.zeros(len(bad), np.int64), keys, errors[bad])

    # Paging.

    def give(self, strip: int, offset: int, bytes_max: int) -> Strips | ReadFault:
        """Return about `bytes_max` of rows, starting at an offset within a sub-range."""
        n_rows_max = self._page_rows(bytes_max)
        while not self._failures.smallest:
            chosen, after = self._found.page(min(strip, self._n_subranges), offset, n_rows_max)
            n_rows = sum(len(rows) for _, rows in chosen)
            try:
                columns = self._columns(chosen) if n_rows <= 1 else PAGE.attempt(self._columns, chosen)
            except (
                BatchTooLargeError
            ) as error:  # The strings are long, and those of the next page may be too.
                self._row_bytes = max(error.n_bytes // n_rows, self._row_bytes)
                n_rows_max = min(self._page_rows(bytes_max), n_rows // 2)
                continue
            if columns is None:
                n_rows_max = max(n_rows // _PARTS, 1)
                self._row_bytes = max(bytes_max // n_rows_max, self._row_bytes)
            elif columns is _TOO_LONG:
                n_rows_max = max(n_rows // 2, 1)
            elif not self._failures.smallest:
                if 4 * sum(each.strings.n_bytes for each in columns) < bytes_max:  # The long ones have ended.
                    self._row_bytes = max(self._row_bytes // 2, self._usual_row_bytes)
                return Strips(tuple(each.name for each in self._shape.projections), columns, *after)
        failure = self._failures.smallest[0]
        return ReadFault(failure.key, failure.cause.message)

    def _columns(self, chosen: Chosen) -> tuple[Column, ...]:
        """Return the outputs of some rows, or `_TOO_LONG`. A row error only adds to the failures."""
        lengths = [len(rows) for _, rows in chosen]
        with np.errstate(all="ignore"):
            parts = [call_with(IS_DIVISIBLE, sum(lengths) > 1, self._outputs, *each) for each in chosen]
        if self._failures.smallest or not parts:
            return tuple(to_column(empty(each.term.type)) for each in self._shape.projections)
        values = [concatenate(each, lengths) for each in zip(*parts, strict=True)]
        if sum(lengths) > 1 and paging.row_sizes(values, sum(lengths)).sum() > paging.PAGE_BYTES:
            return _TOO_LONG
        return tuple(to_column(_detached(each)) for each in values)

    def _outputs(self, segment: Segment, rows: I64) -> list[Value]:
        first, last = rows.item(0), rows.item(-1)
        if self._n_subranges == 1 and last - first + 1 == len(rows):  # A slice decodes faster than a list.
            frame = RowFrame(self._block(segment, first, last + 1), self._constants, None, 0, self._evaluator)
        else:
            frame = RowFrame(
                self._block(segment, 0, segment.n_rows), self._constants, rows, 0, self._evaluator
            )
        values = [evaluate(each.term, frame).broadcast(len(rows)) for each in self._shape.projections]
        errors: Errors | None = None
        for value in values:
            errors = merge_errors(errors, value.error)
        if errors is not None:
            self._note_errors(self._block(segment, 0, segment.n_rows), rows, errors)
        return values


def _detached(value: Value) -> Value:
    """Return a value that shares no array with the table, which changes in place once the pin has ended."""
    data = value.data if value.data.flags.owndata else value.data.copy()
    valid = value.valid if value.valid is None or value.valid.flags.owndata else value.valid.copy()
    return replace(value, data=data, valid=valid) if type(value) is Value else value
