"""Read a part of a pinned table incrementally.

A pinned read first matches the table one block per call and keeps only the row numbers. It then returns the
rows in pages, ordered by sub-range: the *strips* of equal width into which its key range is divided. The scan
thread can run cycles between any two calls.

Benchmark for the threshold: ``bench-spark``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import numpy as np

from crescando.engine.base import ReadFault, Rows, Strips
from crescando.engine.budget import PAGE
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.parallel import Workers
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.statement.operations import by_shape
from crescando.engine.statement.owned_ranges import PART, coverage, in_scope
from crescando.engine.statement.shape import ColumnRef, Operation, Shape
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable
from crescando.types import KeyRange

if TYPE_CHECKING:
    from crescando.engine.scan.match.matcher import Matched
    from crescando.engine.scan.read.collector import Collector

SCAN_ROWS = 1 << 16
"""The rows scanned per call."""

_PARTS = 8
"""Work that exceeds its budget is divided by this."""


@dataclass(slots=True)
class _SegmentMatches:
    """The matching rows of one segment, and the sub-range of each."""

    block: Block
    rows: list[I64] = field(default_factory=list)
    subranges: list[I64] = field(default_factory=list)
    order: I64 = field(default_factory=lambda: np.zeros(0, np.int64))
    """The row numbers, grouped by sub-range. Set by `finish`."""
    ends: I64 = field(default_factory=lambda: np.zeros(0, np.int64))
    """The offsets of the sub-ranges in `order`, from 0 to its length."""

    def finish(self, n_subranges: int) -> None:
        """Sort the rows by sub-range, then by row number.

        The order must be repeatable, since a read that resumes within a sub-range may be matched again. It
        may then use another access path, because the live table adds strings to the shared dictionary.
        """
        empty = np.zeros(0, np.int64)
        rows = np.concatenate([empty, *self.rows])
        subranges = np.concatenate([empty, *self.subranges])
        self.rows, self.subranges = [], []
        if (rows[1:] < rows[:-1]).any():
            ordered = np.argsort(rows, kind="stable")
            rows, subranges = rows[ordered], subranges[ordered]
        self.ends = np.append(0, np.cumsum(np.bincount(subranges, minlength=n_subranges)))
        # Radix sort needs fewer passes for 16-bit keys.
        kind = np.uint16 if n_subranges <= 1 << 16 else np.int64
        self.order = rows if n_subranges == 1 else rows[np.argsort(subranges.astype(kind), kind="stable")]


class ScanPinnedRead:
    """One read of a pinned table; see `engine.base.PinnedRead`.

    `parts` lists the segments to scan, each with its key range. The operation's scope is one key range.
    """

    def __init__(
        self,
        table: ScanTable,
        parts: Sequence[tuple[Segment, KeyRange]],
        plan: ShapePlan,
        operation: Operation,
        n_subranges: int,
        evaluator: Evaluator,
        workers: Workers,
    ) -> None:
        from crescando.engine.scan.match.matcher import Matcher

        self._table = table
        ((_, members),) = by_shape([operation])
        constants = Constants(members.parameters)
        self._group = ShapeGroup(plan, members, constants)
        self._evaluator = evaluator
        self._workers = workers
        self._matcher = Matcher(plan, constants, self._group.every, table, evaluator)
        (self._range,) = operation.scope
        self._n_subranges = n_subranges
        self._width = -(-(self._range.high - self._range.low + 1) // n_subranges)
        self._found: list[_SegmentMatches] = []
        self._pending: deque[tuple[_SegmentMatches, Block, bool]] = deque()
        for segment, key_range in parts:
            found = _SegmentMatches(Block(segment, 0, segment.n_rows, table.types, table.dictionaries))
            self._found.append(found)
            is_partial = coverage((self._range,), key_range) == PART
            for start in range(0, segment.n_rows, SCAN_ROWS):
                stop = min(start + SCAN_ROWS, segment.n_rows)
                block = Block(segment, start, stop, table.types, table.dictionaries)
                self._pending.append((found, block, is_partial))
        self._is_matched = False
        self._errors = self._new_collector()
        self._fault: ReadFault | None = None
        self._row_bytes = self._estimate_row_bytes(plan.shape)

    def _new_collector(self) -> Collector:
        from crescando.engine.scan.read.collector import Collector

        return Collector(self._group, self._table.declared_ids, self._evaluator)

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

    @property
    def n_bytes(self) -> int:
        """The memory taken by the row numbers."""
        return sum(
            found.order.nbytes + found.ends.nbytes + 2 * sum(rows.nbytes for rows in found.rows)
            for found in self._found
        )

    # Matching.

    def look(self) -> bool:
        """Scan one more block; return True once matching is complete."""
        if self._pending:
            with np.errstate(all="ignore"):
                self._scan_next()
            return False
        if not self._is_matched:
            self._is_matched = True
            for found in self._found:
                found.finish(self._n_subranges)
            self._found = [found for found in self._found if len(found.order)]
            _, failed = self._errors.results()
            for failure in failed.values():
                self._fault = ReadFault(failure.key, failure.text)
        return True

    def _scan_next(self) -> None:
        """Scan the next block, or divide it if its strings are too much work for one call."""
        found, block, is_partial = self._pending.popleft()
        if block.n_rows == 1:
            self._keep(found, block, self._match(block, is_partial))
        elif (matches := PAGE.attempt(self._match, block, is_partial)) is not None:
            self._keep(found, block, matches)
        else:
            step = -(-block.n_rows // _PARTS)
            for start in reversed(range(block.start, block.stop, step)):
                part = Block(
                    block.segment, start, min(start + step, block.stop), block.types, block.dictionaries
                )
                self._pending.appendleft((found, part, is_partial))

    def _match(self, block: Block, is_partial: bool) -> list[Matched]:
        live = block.live()
        if is_partial:
            inside = in_scope(block.positions(), (self._range,))
            if not inside.any():
                return []
            live = inside if live is None else inside & live
        return list(self._matcher.match(block, None, None, live))

    def _keep(self, found: _SegmentMatches, block: Block, matches: list[Matched]) -> None:
        for matched in matches:
            rows = matched.rows
            if matched.errors is not None and matched.errors.any():
                bad = matched.errors != 0
                self._errors.add(block, rows[bad], matched.operations[bad], matched.errors[bad])
                rows = rows[~bad]
            found.rows.append(rows + block.start)
            if self._n_subranges == 1:
                # The width of the whole ring does not fit a uint64.
                found.subranges.append(np.zeros(len(rows), np.int64))
                continue
            at = block.positions(rows) - np.uint64(self._range.low)
            found.subranges.append((at // np.uint64(self._width)).astype(np.int64))

    # Paging.

    def give(self, strip: int, offset: int, bytes_max: int) -> Strips | ReadFault:
        """Return about `bytes_max` of rows, starting at an offset within a sub-range."""
        if self._fault is not None:
            return self._fault
        n_rows_max = max(bytes_max // self._row_bytes, 1)
        while True:
            chosen, after = self._page_rows(min(strip, self._n_subranges), offset, n_rows_max)
            made = self._materialize(chosen) if n_rows_max == 1 else PAGE.attempt(self._materialize, chosen)
            if made is None:  # The computed strings are long, and those of later pages will be too.
                n_rows_max = max(min(n_rows_max, sum(len(rows) for _, rows in chosen)) // _PARTS, 1)
                self._row_bytes = max(bytes_max // n_rows_max, self._row_bytes)
                continue
            pages, fault = made
            is_long = len(pages) > 1 if fault is None else not fault.key
            if is_long and n_rows_max > 1:
                # These rows have unusually long strings, or many of them share a long one.
                n_rows_max //= 2
                continue
            if fault is not None:
                self._fault = fault
                return fault
            rows = pages[0]
            return Strips(rows.names, rows.columns, *after)

    def _page_rows(
        self, subrange: int, offset: int, n_rows_max: int
    ) -> tuple[list[tuple[Block, I64]], tuple[int, int]]:
        """Return the rows of the next page, and the (sub-range, offset) that follows it.

        A page holds whole sub-ranges, or part of one that is too large or already begun.
        """
        ends = sum((found.ends for found in self._found), np.zeros(self._n_subranges + 1, np.int64))
        last = int(np.searchsorted(ends, int(ends[subrange]) + n_rows_max, "right")) - 1
        if not offset and last > subrange:
            return self._rows_between(subrange, last, 0, n_rows_max), (last, 0)
        if subrange == self._n_subranges:
            return [], (subrange, 0)
        end = offset + n_rows_max
        after = (subrange, end) if end < int(ends[subrange + 1] - ends[subrange]) else (subrange + 1, 0)
        return self._rows_between(subrange, subrange + 1, offset, n_rows_max), after

    def _rows_between(self, first: int, last: int, offset: int, limit: int) -> list[tuple[Block, I64]]:
        """Return up to `limit` rows of sub-ranges ``first:last`` by segment, after skipping `offset` rows."""
        chosen: list[tuple[Block, I64]] = []
        for found in self._found:
            rows = found.order[int(found.ends[first]) : int(found.ends[last])]
            subset = rows[offset : offset + limit]
            offset = max(offset - len(rows), 0)
            limit -= len(subset)
            if len(subset):
                chosen.append((found.block, subset))
        return chosen

    def _materialize(self, chosen: Iterable[tuple[Block, I64]]) -> tuple[list[Rows], ReadFault | None]:
        collector = self._new_collector()
        with np.errstate(all="ignore"):
            for block, rows in chosen:
                collector.add(block, rows, np.zeros(len(rows), np.int64), None)
            pages, failed = collector.results(self._workers)
        for failure in failed.values():
            return [], ReadFault(failure.key, failure.text)
        return [page for _, page in pages if isinstance(page, Rows)], None
