"""Answer the reads of a batch in cycles that leave the table unchanged, within the memory that is free."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.row_errors import MEMORY_DENIED
from crescando.engine.memory import NoRoomError, Reservation
from crescando.engine.parallel import Workers
from crescando.engine.scan.cycle_guard import ReadsCancelled
from crescando.engine.scan.generations import CycleRun
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.results import ResultBuilder
from crescando.engine.scan.working_memory import MemoryExceeded, MemoryGuard, halve
from crescando.errors import QueryMemoryError

if TYPE_CHECKING:
    from crescando.engine.scan.cycle import Cycle


class ReadingCycles(NamedTuple):
    """What the cycles of an engine use."""

    evaluator: Evaluator
    workers: Workers
    block_rows: int | None
    counters: dict[str, int]

    def run(
        self,
        run: CycleRun,
        groups: list[ShapeGroup],
        n_operations: int,
        builder: ResultBuilder,
        *,
        may_wait: bool,
    ) -> Iterator[bool]:
        """Report the reads among `groups`; see `generations.Runner`. Writes are replayed and discarded.

        Reads that need too much memory together are halved, so that only one that does not fit alone fails.
        """
        batches = [groups] if any(group.plan.is_read for group in groups) else []
        while batches:
            yield False
            groups = batches.pop()
            reads = [group for group in groups if group.plan.is_read]
            problem = None
            try:
                yield from _admission(run.reservation)
                yield from self._cycle(run, groups, n_operations, builder, may_wait)
            except NoRoomError, ReadsCancelled:
                batches.append(groups)
                continue
            except QueryMemoryError as error:
                problem = str(error)
            except MemoryExceeded, MemoryError:
                problem = MEMORY_DENIED
            run.reservation.release()
            if problem and sum([len(each.members) for each in reads]) > 1:
                batches += reversed(halve(groups))
            elif problem:
                builder.fail_all(reads[0].members, "read", problem)
            if batches and not problem:
                yield True

    def _cycle(
        self,
        run: CycleRun,
        groups: list[ShapeGroup],
        n_operations: int,
        builder: ResultBuilder,
        may_wait: bool,
    ) -> Iterator[bool]:
        from crescando.engine.scan.cycle import Cycle

        table, sample = run.source
        cycle = Cycle(
            table,
            groups,
            table.ranges,
            n_operations,
            self.evaluator,
            sample,
            run.reservation,
            may_wait=may_wait,
        )
        guard = MemoryGuard(table, groups, run.reservation, may_wait=may_wait)
        for _ in cycle.scan_in_steps(self.block_rows, self.workers, run.cancelled, run.must_pause, guard):
            yield False
        for _ in cycle.report_in_steps(builder, self.workers, run.cancelled):
            yield False
        count_cycle(self.counters, cycle, groups)


def count_cycle(counters: dict[str, int], cycle: Cycle, groups: list[ShapeGroup]) -> None:
    """Count the rows that a finished cycle has scanned, and the reads that have shared them."""
    counters["rows_scanned"] += cycle.n_scanned
    n_scanning = sum([len(each.members) for each in groups if each.plan.is_read and not each.plan.fixes_key])
    if cycle.n_scanned and n_scanning > 1:
        counters["shared_reads"] += n_scanning


def _admission(reservation: Reservation) -> Iterator[bool]:
    """Wait for memory. True ends the slice, so that its thread can run other scans."""
    while not reservation.try_again():
        yield True
