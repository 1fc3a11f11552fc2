"""Read a join of pinned tables incrementally.

Its program runs once. It builds the lookups of the joined tables, and then scans the driving table only as
far as the next page needs. Unlike the read of one table, it cannot return to an earlier row.

For each page, the caller announces it with `seek`, calls `look` until the program has produced rows, and then
takes them with `give`. Other work runs between the calls of `look`.
"""

from collections import deque
from collections.abc import Callable

import numpy as np

from crescando.compute.expressions.values import Value, empty, to_column
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.shape import Shape
from crescando.engine import paging
from crescando.engine.base import ReadFault, RestartedError, Strips
from crescando.engine.scan.programs.batches import advance
from crescando.engine.scan.programs.binding import RowSink
from crescando.engine.scan.programs.execution import Execution
from crescando.engine.scan.programs.facts import ProgramDeclinedError
from crescando.engine.scan.programs.late_strings import PendingRows
from crescando.engine.scan.programs.scans import ProgramScan

STEP_WORK = 1_000_000
"""The work of one call of `look`, in units of about a nanosecond."""

_END = 1, 0
"""The position after the last row: offset 0 of the sub-range that would follow the only one."""


class _Output:
    """The rows that a program has produced and no page has taken. It must not refer to the execution."""

    def __init__(self) -> None:
        self.chunks: deque[PendingRows] = deque()
        self.n_taken = 0
        """The rows of the first chunk that have been given."""
        self.n_produced = self.n_given = self.n_scanned = 0
        self.is_void = False
        """Whether the program has started again after some of its rows were given."""
        self._attempt = 0

    def add(self, scan: ProgramScan, rows: PendingRows) -> None:
        if scan.binding.n_attempts != self._attempt:
            self._attempt, self.is_void, self.n_produced = scan.binding.n_attempts, self.n_given > 0, 0
            self.chunks.clear()
        self.n_produced += rows.n_rows
        self.n_scanned = scan.frame.item(ops.N_VISITED) * ops.ZONE_ROWS
        if rows.n_rows:
            self.chunks.append(rows)


class JoinPinnedRead:
    """One read of a join, with one sub-range; see `engine.base.StreamingRead`.

    `begin` starts its program, whose driving table has about `n_driving_rows` in the key range.
    """

    def __init__(self, shape: Shape, begin: Callable[[RowSink], Execution], n_driving_rows: int) -> None:
        self._projections, self._n_driving_rows = shape.projections, n_driving_rows
        self._output = _Output()
        self._execution = begin(self._output.add)
        self._held_bytes = 0

    @property
    def n_bytes(self) -> int:
        """The memory of its lookups, and of the rows that wait."""
        return self._held_bytes + sum(8 * each.n_rows * len(each.collected) for each in self._output.chunks)

    @property
    def share_done(self) -> float:
        """See `StreamingRead.share_done`."""
        output = self._output
        share_scanned = min(output.n_scanned / max(self._n_driving_rows, 1), 1.0)
        return share_scanned * output.n_given / max(output.n_produced, 1)

    def seek(self, offset: int, bytes_max: int) -> None:
        """Raise `RestartedError` unless the next page follows the previous one."""
        if offset != self._output.n_given:
            raise RestartedError

    def look(self) -> bool:
        """Return True if the next page is ready. Otherwise run one step of the program, and return False."""
        if self._output.is_void:
            raise RestartedError
        if self._output.chunks or self._execution.is_done:
            return True
        advance([self._execution], STEP_WORK)
        return False

    def give(self, strip: int, offset: int, bytes_max: int) -> Strips | ReadFault:
        """Return the next page, of about `bytes_max`, and the position after it."""
        output, execution = self._output, self._execution
        if execution.failure is not None:
            return ReadFault((), execution.failure)
        try:
            with np.errstate(all="ignore"):
                values = (
                    self._take(bytes_max)
                    if output.chunks
                    else [empty(x.term.type) for x in self._projections]
                )
        except ProgramDeclinedError as error:
            return ReadFault((), str(error))
        # Other queries must not wait for a slow client. The pool measures what is allocated by now.
        self._held_bytes += execution.binding.end_reservation()
        after = _END if execution.is_done and not output.chunks else (0, output.n_given)
        return Strips(tuple(each.name for each in self._projections), tuple(map(to_column, values)), *after)

    def _take(self, bytes_max: int) -> list[Value]:
        output = self._output
        n_rows, values = next(output.chunks[0].batches(output.n_taken))
        n_taken = max(int(np.cumsum(paging.row_sizes(values, n_rows)).searchsorted(bytes_max, "right")), 1)
        output.n_taken += n_taken
        if output.n_taken == output.chunks[0].n_rows:
            output.chunks.popleft()
            output.n_taken = 0
        output.n_given += n_taken
        return [each.slice(0, n_taken) for each in values]
