"""Execute reads from the log as `programs`, at once or as a deferred scan.

Each read begins at its log position on states of its own, so the reads of a *batch* need not see the same
writes, and nothing is replayed. A join that *floats* begins only when its batch starts: it retains nothing
while it waits, and writes do not separate it from its team.
A read of one table that is declined runs in a cycle on its state.

Benchmark for the thresholds: ``bench-joins``.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass
from operator import attrgetter
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from crescando.compute.statement.operations import by_shape
from crescando.compute.statement.relations import NO_JOINS
from crescando.compute.statement.row_errors import LARGE_RESULT, SCAN_FAULT
from crescando.compute.statement.shape import Operation
from crescando.engine.base import Cancelled, Lane, Partials, Results
from crescando.engine.memory import Reservation
from crescando.engine.parallel import Workers
from crescando.engine.scan.generations import CycleRun, ReadIds, Runner
from crescando.engine.scan.match.sampling import SampledTable, TableSample
from crescando.engine.scan.programs import teams
from crescando.engine.scan.programs.batches import advance
from crescando.engine.scan.programs.execution import Execution
from crescando.engine.scan.programs.prepared import PreparedShape, record_programs
from crescando.engine.scan.programs.states import Lease, TableState
from crescando.engine.scan.results import ResultBuilder
from crescando.types import ProcessId

ROUND_WORK, READ_WORK_MIN, READ_WORK_MAX = 6_000_000, 300_000, 3_000_000
"""The work of each thread between two chances to pause, and the least and the most for one read."""

LONG_WORK = 4_000_000
"""Joins of a shape that last took this much work wait in a batch of their own, where they can form a team."""


@dataclass(slots=True, eq=False)
class _ProgramRead:
    operation: Operation
    execution: Execution
    lease: Lease | None
    """Outlasts the execution, since a cycle may need the state."""
    is_cancelled: bool = False


class _Fallback(NamedTuple):
    """The cycles of some declined reads."""

    reads: list[_ProgramRead]
    steps: Iterator[bool]
    reservation: Reservation


class ProgramBatch:
    """Reads that are advanced together; see `engine.base.DeferredScan`.

    `run` executes a cycle, and `on_release` is called with the batch once it is no longer used. A
    batch of long joins has only one `shape`.
    """

    def __init__(
        self,
        workers: Workers,
        run: Runner,
        on_release: Callable[[ProgramBatch], object],
        shape: PreparedShape | None = None,
    ) -> None:
        self.shape, self.lane = shape, Lane(None, has_programs=True, are_long=shape is not None)
        self._members_min = teams.MEMBERS_MIN if shape is None else teams.LONG_MEMBERS_MIN
        self._workers, self._run, self._on_release = workers, run, on_release
        self._jobs: dict[Execution, list[_ProgramRead]] = {}
        """The executions that have not ended, each with its read or the members of its team."""
        self._unanswered: dict[tuple[ProcessId, int], _ProgramRead] = {}
        self._floating: dict[tuple[ProcessId, int], Callable[[], tuple[Operation, Execution]]] = {}
        """The joins that have not begun, each with the function that begins it on the current state."""
        self._cancelled: frozenset[tuple[ProcessId, int]] = frozenset()
        self._cycles: deque[_Fallback] = deque()
        self._builder = ResultBuilder(())
        self._should_pause: Callable[[], bool] = bool
        self._slice_s: Callable[[], float] = float
        self._spent_s = 0.0
        self._completed: list[tuple[PreparedShape, int]] = []
        """The shape and the work of each execution that has had a result."""
        self._position = 0
        self._is_in_cycle = self.is_started = False

    @property
    def n_reads(self) -> int:
        """The reads that are neither answered nor cancelled."""
        return len(self._unanswered) + len(self._floating)

    @property
    def is_waiting(self) -> bool:
        """See `engine.base.DeferredScan`."""
        cycles = list(self._cycles)
        is_blocked = all(each.is_waiting for each in self._jobs.copy()) and bool(self._jobs or cycles)
        return is_blocked and not (cycles and cycles[0].reservation.is_due)

    def n_reads_of(self, table: int) -> int:
        """Return those of them that read only a given table."""
        reads = [each for each in self._unanswered.copy().values() if not each.execution.prepared.is_join]
        return [each.operation.shape.table for each in reads].count(table)

    def add(self, operation: Operation, execution: Execution) -> None:
        """Add a read that has begun."""
        read = self._unanswered[operation.sender, operation.number] = _ProgramRead(
            operation, execution, execution.lease
        )
        self._jobs[execution] = [read]
        self._position = max(self._position, operation.position)

    def add_floating(self, operation: Operation, begin: Callable[[], tuple[Operation, Execution]]) -> None:
        """Add a join that `anchor` will begin."""
        self._floating[operation.sender, operation.number] = begin

    def anchor(self) -> None:
        """Let the floating joins read the current state. This needs exclusive access to the engine."""
        floating, self._floating = self._floating, {}
        for begin in floating.values():
            self.add(*begin())

    def start(self) -> None:
        """Accept no further reads, and form the teams."""
        self.anchor()
        self.is_started = True
        self._builder = ResultBuilder(sender for sender, _ in self._unanswered)
        by_name: dict[Hashable, list[_ProgramRead]] = {}
        for read in self._unanswered.values() if len(self._unanswered) >= self._members_min else ():
            prepared, request = read.execution.prepared, read.execution.binding.request
            if prepared.sharing is not None:
                name = (
                    prepared,
                    request.scope,
                    prepared.sharing.name(request.parameters),
                    *request.states.values(),
                )
                by_name.setdefault(name, []).append(read)
        for reads in by_name.values():
            n_teams = -(-len(reads) // teams.MEMBERS_MAX)
            for number in range(n_teams):
                self._form_team(reads[number::n_teams])

    def _form_team(self, reads: list[_ProgramRead]) -> None:
        """Let one execution answer some reads, unless the last such team did more work than they would."""
        members = [each.execution for each in reads]
        prepared = members[0].prepared
        if len(reads) < self._members_min or 0 < prepared.work * len(reads) < prepared.team_work:
            return
        first = members[0].binding
        n_rows = max([each.n_rows for each in first.states.values()])
        if first.may_reuse and prepared.is_refreshed_by((x.binding.parameters for x in members), n_rows):
            return
        if prepared.sharing is not None:
            differing = prepared.sharing.differing([each.binding.parameters for each in members])
            self._jobs[members[0].for_team(members, differing)] = reads
            for each in members:
                del self._jobs[each]

    def run(self, cancelled: Cancelled | None, executed: int) -> list[Results]:
        """Execute all reads in this thread, without deferring them."""
        self.start()
        for each in self._jobs:
            each.binding.may_wait = False
        self._position, results = executed, list[Results]()
        while self._unanswered:
            if cancelled is not None:
                self.cancel(cancelled())
            if self.is_waiting:
                next(iter(self._unanswered.values())).execution.binding.resources.pool.pause()
            results += self.resume(lambda: True)
        self.release()
        return results

    def use_stopwatch(self, elapsed_s: Callable[[], float]) -> None:
        """See `engine.base.DeferredScan`."""
        self._slice_s = elapsed_s

    def resume(self, should_pause: Callable[[], bool]) -> list[Results]:
        """Continue until a read is answered; see `engine.base.DeferredScan.resume`."""
        self._should_pause, n_unanswered = should_pause, len(self._unanswered)
        while self._unanswered:
            if self._jobs:
                self._advance()
            if self._cycles:
                self._continue_cycle()
            if len(self._unanswered) < n_unanswered or should_pause() or self.is_waiting:
                break
        self._spent_s += self._slice_s()
        if self._spent_s and not self._unanswered:
            record_programs(self._completed, self._spent_s)
        return self._builder.take(self._position)

    def _advance(self) -> None:
        executions = list(self._jobs)
        budget = ROUND_WORK * self._workers.width // len(executions)
        advance(executions, min(max(budget, READ_WORK_MIN), READ_WORK_MAX), self._workers)
        self._report_ended()

    def _report_ended(self) -> None:
        declined: dict[TableState, list[_ProgramRead]] = {}
        for execution in [each for each in self._jobs if each.is_done]:
            reads = self._jobs.pop(execution)
            if execution.results is not None:
                self._completed += ((execution.prepared, execution.work),)
            for number, read in enumerate(reads):
                if read.is_cancelled:
                    continue
                if execution.results is not None:
                    *pages, last = execution.results[number]
                    if type(last) is Partials:
                        counts = execution.binding.n_reused_rows, execution.n_scanned_rows
                        last = replace(last, row_counts=counts)
                    for page in *pages, last:
                        self._builder.add(read.operation.sender, page)
                    self._forget(read)
                elif execution is not read.execution:  # Only the members that fail alone may fail.
                    self._jobs[read.execution] = [read]
                elif (
                    execution.prepared.is_join
                    or execution.failure == LARGE_RESULT
                    or (execution.is_out_of_memory and not read.operation.shape.has_only_totals)
                ):
                    self._fail(read, execution.failure or SCAN_FAULT)
                else:
                    declined.setdefault(execution.binding.states[read.operation.shape.table], []).append(read)
        for state, reads in declined.items():
            operations = sorted((each.operation for each in reads), key=attrgetter("position"))
            source = SampledTable(state.table, TableSample(state.table))
            reservation = reads[0].execution.binding.resources.pool.reservation()
            run = CycleRun(
                source, operations, len(reads), lambda: self._cancelled, self._must_pause, reservation
            )
            self._cycles.append(_Fallback(reads, self._run(run, self._builder), reservation))

    def _must_pause(self) -> bool:
        return not self._unanswered or self._should_pause()

    def _continue_cycle(self) -> None:
        reads, steps, _ = self._cycles[0]
        self._is_in_cycle = True
        with np.errstate(all="ignore"):
            has_ended = next(steps, None) is None
        if has_ended:
            self._end_cycle()
            for each in reads:
                self._forget(each)
        self._is_in_cycle = False

    def _end_cycle(self) -> list[_ProgramRead]:
        """Remove the first cycle and return its reads. Its steps can outlive it, but its memory must not."""
        ended = self._cycles.popleft()
        ended.reservation.release()
        return ended.reads

    def _forget(self, read: _ProgramRead) -> None:
        self._unanswered.pop((read.operation.sender, read.operation.number), None)

    def _fail(self, read: _ProgramRead, message: str) -> None:
        kind = "unsupported" if message == NO_JOINS else "read"
        self._builder.fail_all(by_shape([read.operation])[0][1], kind, message)
        self._forget(read)

    def recover(self) -> list[Results]:
        """After `resume` has raised, fail the reads that may be at fault."""
        if self._is_in_cycle:
            self._is_in_cycle, at_fault = False, self._end_cycle()
        elif any(each.failure == SCAN_FAULT for each in self._jobs):
            at_fault = []
        else:
            at_fault = [read for reads in self._jobs.values() for read in reads]
            self._jobs = {}
        for read in at_fault:
            if not read.is_cancelled:
                self._fail(read, SCAN_FAULT)
        self._report_ended()
        return self._builder.take(self._position)

    def cancel(self, reads: ReadIds) -> None:
        """Cancel reads by (sender, number), ignoring those of other scans."""
        if self._floating:
            self._floating = {name: begin for name, begin in self._floating.items() if name not in reads}
        for name in [each for each in self._unanswered.copy() if each in reads]:
            self._cancelled |= {name}
            if (read := self._unanswered.pop(name, None)) is not None:
                read.is_cancelled = True
        for execution, members in self._jobs.copy().items():
            if all(each.is_cancelled for each in members):
                execution.cancel()

    def abort(self) -> None:
        """End without answering the remaining reads; it may be called during `resume`."""
        self.cancel({*self._unanswered.copy(), *self._floating})

    def release(self) -> None:
        """Free the states; see `engine.base.DeferredScan.release`."""
        for each in self._jobs:
            each.end()
        self._jobs, self._should_pause, self.is_started = {}, bool, True
        while self._cycles:
            self._end_cycle()
        self._on_release(self)
