"""Pin tables at one log position, and read them incrementally.

A pinned read first matches the table one block per call and keeps only the row numbers. It then returns the
rows in pages, ordered by sub-range: the *strips* of equal width into which its key range is divided. The scan
thread can run cycles between any two calls.

A pinned table consists only of copy-on-write segment snapshots, so later writes, range changes and
compactions do not affect it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from crescando.engine.base import ReadFault, Rows, Strips
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.parallel import Workers
from crescando.engine.pinned_reads import NOBODY, check_pinned_read
from crescando.engine.plan import Plan
from crescando.engine.scan.match.group import Group
from crescando.engine.scan.match.matcher import Matcher
from crescando.engine.scan.read.collector import Reader
from crescando.engine.statement.arcs import NONE, PART, cover_arc, lie_in
from crescando.engine.statement.operations import by_shape
from crescando.engine.statement.shape import ColumnRef, Operation, Shape
from crescando.engine.storage.segment import Block, Segment, Still
from crescando.engine.storage.table import Table
from crescando.errors import StatementError
from crescando.schema import TableSchema
from crescando.types import KeyRange, Scope

LOOK_ROWS = 1 << 16
"""The rows scanned per call."""


Planner = Callable[[Shape, Table], Plan | Exception]


class ScanPin:
    """Snapshots of some tables at one log position; see `engine.base.PinnedTables`."""

    def __init__(
        self,
        tables: Iterable[Table],
        arcs: Sequence[KeyRange],
        planner: Planner,
        evaluator: Evaluator,
        workers: Workers,
    ) -> None:
        self._tables: dict[int, Table] = {}
        self._stills: list[Still] = []
        for table in tables:
            pinned, stills = table.still()
            self._tables[table.schema.id] = pinned
            self._stills += stills
        self._arcs = tuple(arcs)
        self._planner = planner
        self._evaluator = evaluator
        self._workers = workers
        self.schemas: tuple[TableSchema, ...] = tuple(table.schema for table in self._tables.values())

    def weigh(self, table: int, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes of some key ranges."""
        return self._tables[table].weigh(scope)

    def read(
        self, shape: Shape, parameters: tuple[Any, ...], key_range: KeyRange, n_strips: int
    ) -> ScanPinnedRead:
        """Validate and start a read of one key range."""
        table = self._tables.get(shape.table)
        if table is None:
            raise StatementError(f"table {shape.table} is not pinned")
        made = self._planner(shape, table)
        plan = check_pinned_read(shape, parameters, table.schema, made, key_range, n_strips)
        chosen = [place for place, arc in enumerate(self._arcs) if cover_arc((key_range,), arc) != NONE]
        parts = [(segment, self._arcs[place]) for place in chosen for segment in table.segments[place]]
        operation = Operation(0, NOBODY, 0, shape, parameters, (key_range,))
        return ScanPinnedRead(table, parts, plan, operation, n_strips, self._evaluator, self._workers)

    def close(self) -> None:
        """Release the segment snapshots."""
        for still in self._stills:
            still.close()
        self._stills, self._tables = [], {}

    def array_bytes(self) -> dict[int, int]:
        """Return the bytes retained in each array and dictionary, by object id."""
        kept: dict[int, int] = {}
        for still in self._stills:
            kept |= still.array_bytes()
        for table in self._tables.values():
            kept |= {id(pool): pool.n_bytes for pool in table.pools.values()}
        return kept


@dataclass(slots=True)
class _Found:
    """The matching rows of one segment, and the sub-range of each."""

    block: Block
    rows: list[I64] = field(default_factory=list)
    strips: list[I64] = field(default_factory=list)
    order: I64 = field(default_factory=lambda: np.zeros(0, np.int64))
    """The row numbers, grouped by sub-range. Set by `finish`."""
    ends: I64 = field(default_factory=lambda: np.zeros(0, np.int64))
    """The offsets of the sub-ranges in `order`, from 0 to its length."""

    def settle(self, n_strips: int) -> None:
        """Sort the rows by sub-range, then by row number.

        The order must be repeatable, since a read that resumes within a sub-range may be matched again. It
        may then use another access path, because the live table adds strings to the shared dictionary.
        """
        none = np.zeros(0, np.int64)
        rows = np.concatenate([none, *self.rows])
        strips = np.concatenate([none, *self.strips])
        self.rows, self.strips = [], []
        if (rows[1:] < rows[:-1]).any():
            ordered = np.argsort(rows, kind="stable")
            rows, strips = rows[ordered], strips[ordered]
        self.ends = np.append(0, np.cumsum(np.bincount(strips, minlength=n_strips)))
        # Radix sort needs fewer passes for 16-bit keys.
        kind = np.uint16 if n_strips <= 1 << 16 else np.int64
        self.order = rows if n_strips == 1 else rows[np.argsort(strips.astype(kind), kind="stable")]


class ScanPinnedRead:
    """One read of a pinned table; see `engine.base.PinnedRead`.

    `parts` lists the segments to scan, each with its key range. The operation's scope is one key range.
    """

    def __init__(
        self,
        table: Table,
        parts: Sequence[tuple[Segment, KeyRange]],
        plan: Plan,
        operation: Operation,
        n_strips: int,
        evaluator: Evaluator,
        workers: Workers,
    ) -> None:
        self._table = table
        ((_, members),) = by_shape([operation])
        constants = Constants(members.given)
        self._group = Group(plan, members, constants)
        self._evaluator = evaluator
        self._workers = workers
        self._matcher = Matcher(plan, constants, self._group.every, table, evaluator)
        (self._range,) = operation.scope
        self._n_strips = n_strips
        self._width = -(-(self._range.high - self._range.low + 1) // n_strips)
        self._found: list[_Found] = []
        self._left: deque[tuple[_Found, Block, bool]] = deque()
        for segment, arc in parts:
            found = _Found(Block(segment, 0, segment.n_rows, table.types, table.pools))
            self._found.append(found)
            is_cut = cover_arc((self._range,), arc) == PART
            for start in range(0, segment.n_rows, LOOK_ROWS):
                stop = min(start + LOOK_ROWS, segment.n_rows)
                block = Block(segment, start, stop, table.types, table.pools)
                self._left.append((found, block, is_cut))
        self._is_settled = False
        self._erring = self._reader()
        self._fault: ReadFault | None = None
        self._row_bytes = self._weigh_row(plan.shape)

    def _reader(self) -> Reader:
        return Reader(self._group, self._table.key_ids, self._evaluator)

    def _weigh_row(self, shape: Shape) -> int:
        """Estimate the bytes of one result row."""
        weight = 0
        for projection in shape.projections:
            term = projection.term
            weight += PHYSICAL[term.type].itemsize + 1
            pool = self._table.pools.get(term.column) if isinstance(term, ColumnRef) else None
            if pool is not None:
                weight += pool.text_bytes // max(len(pool), 1)
            elif term.type.is_textual:
                weight += 16
        return max(weight, 1)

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
        if self._left:
            with np.errstate(all="ignore"):
                self._look_at(*self._left.popleft())
            return False
        if not self._is_settled:
            self._is_settled = True
            for found in self._found:
                found.settle(self._n_strips)
            self._found = [found for found in self._found if len(found.order)]
            _, failed = self._erring.answers()
            for failure in failed.values():
                self._fault = ReadFault(failure.key, failure.text)
        return True

    def _look_at(self, found: _Found, block: Block, is_cut: bool) -> None:
        live = block.live()
        if is_cut:
            inside = lie_in(block.positions(), (self._range,))
            if not inside.any():
                return
            live = inside if live is None else inside & live
        for matched in self._matcher.match(block, None, None, live):
            rows = matched.rows
            if matched.errors is not None and matched.errors.any():
                bad = matched.errors != 0
                self._erring.add(block, rows[bad], matched.operations[bad], matched.errors[bad])
                rows = rows[~bad]
            found.rows.append(rows + block.start)
            if self._n_strips == 1:
                # The width of the whole ring does not fit a uint64.
                found.strips.append(np.zeros(len(rows), np.int64))
                continue
            at = block.positions(rows) - np.uint64(self._range.low)
            found.strips.append((at // np.uint64(self._width)).astype(np.int64))

    # Paging.

    def give(self, strip: int, offset: int, bytes_max: int) -> Strips | ReadFault:
        """Return about `bytes_max` of rows, starting at an offset within a sub-range."""
        if self._fault is not None:
            return self._fault
        n_rows_max = max(bytes_max // self._row_bytes, 1)
        while True:
            chosen, after = self._choose(min(strip, self._n_strips), offset, n_rows_max)
            pieces, fault = self._answer(chosen)
            is_long = len(pieces) > 1 if fault is None else not fault.key
            if is_long and n_rows_max > 1:
                # These rows have unusually long strings, or many of them share a long one.
                n_rows_max //= 2
                continue
            if fault is not None:
                self._fault = fault
                return fault
            rows = pieces[0]
            return Strips(rows.names, rows.columns, *after)

    def _choose(
        self, strip: int, offset: int, n_rows_max: int
    ) -> tuple[list[tuple[Block, I64]], tuple[int, int]]:
        """Return the rows of the next page, and the (sub-range, offset) that follows it.

        A page holds whole sub-ranges, or part of one that is too large or already begun.
        """
        ends = sum((found.ends for found in self._found), np.zeros(self._n_strips + 1, np.int64))
        last = int(np.searchsorted(ends, int(ends[strip]) + n_rows_max, "right")) - 1
        if not offset and last > strip:
            return self._between(strip, last, 0, n_rows_max), (last, 0)
        if strip == self._n_strips:
            return [], (strip, 0)
        behind = offset + n_rows_max
        after = (strip, behind) if behind < int(ends[strip + 1] - ends[strip]) else (strip + 1, 0)
        return self._between(strip, strip + 1, offset, n_rows_max), after

    def _between(self, strip: int, last: int, skipped: int, wanted: int) -> list[tuple[Block, I64]]:
        """Return up to `limit` rows of sub-ranges ``first:last`` by segment, after skipping `offset` rows."""
        chosen: list[tuple[Block, I64]] = []
        for found in self._found:
            rows = found.order[int(found.ends[strip]) : int(found.ends[last])]
            some = rows[skipped : skipped + wanted]
            skipped = max(skipped - len(rows), 0)
            wanted -= len(some)
            if len(some):
                chosen.append((found.block, some))
        return chosen

    def _answer(self, chosen: Iterable[tuple[Block, I64]]) -> tuple[list[Rows], ReadFault | None]:
        reader = self._reader()
        with np.errstate(all="ignore"):
            for block, rows in chosen:
                reader.add(block, rows, np.zeros(len(rows), np.int64), None)
            pieces, failed = reader.answers(self._workers)
        for failure in failed.values():
            return [], ReadFault(failure.key, failure.text)
        return [piece for _, piece in pieces if isinstance(piece, Rows)], None
