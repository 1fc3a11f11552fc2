"""Defer long reads to a snapshot, so that writes and key reads need not wait for them.

A *generation* is a snapshot of one table, the long reads that arrived since it was taken, and the writes
between those reads. One resumable cycle executes it. That cycle replays the writes on row images and
discards them, so reads at different log positions share a scan and each sees exactly the writes before it.
Each table has an open generation, which new reads join. Reads that do not arrive in a crowd run as
`program_reads` instead.

Invariants:

- An open generation has logged every write executed on its table since the snapshot. Any other change of
  the visible rows, the schema or the key ranges closes it.
- A started generation shares nothing mutable with the live table, so another thread may run it.
- Each has its own snapshot, since a cycle may extend its dictionary views.

Benchmark for the threshold: ``bench-shared``.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.statement.operations import DataEntry, Operations, by_shape, last_position
from crescando.compute.statement.row_errors import SCAN_FAULT
from crescando.compute.statement.shape import Column, Kind, Operation, Row
from crescando.engine.base import Cancelled, DeferredScan, Lane, Results
from crescando.engine.memory import UNLIMITED, Pool, Reservation
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.engine.scan.match.sampling import SampledTable, Statistics, TableSample
    from crescando.engine.scan.results import ResultBuilder
    from crescando.engine.storage.snapshot import TableSnapshot
    from crescando.engine.storage.table import ScanTable
else:
    lazy_import(globals(), "crescando.engine.scan.match.sampling", "SampledTable", "TableSample")
    lazy_import(globals(), "crescando.engine.scan.results", "ResultBuilder")
    lazy_import(globals(), "crescando.engine.storage.snapshot", "TableSnapshot")

READS_MAX = 4_096
"""A generation closes at this many reads, which bounds the memory of their plans."""

WRITTEN_ROWS_MAX = 16_384
"""A generation closes when its writes exceed this many rows, since replay then costs more than it saves."""

ReadIds = Collection[tuple[ProcessId, int]]


class CycleRun(NamedTuple):
    """Reads of a snapshot in log order, with the writes between them."""

    source: SampledTable
    entries: Sequence[DataEntry]
    n_reads: int
    cancelled: Cancelled
    must_pause: Callable[[], bool]
    reservation: Reservation
    spent_s: Callable[[], float] | None = None
    """Returns the CPU time that a generation has had."""


type Runner = Callable[[CycleRun, ResultBuilder], Iterator[bool]]
"""Yields wherever it can be suspended; True if the results so far must be delivered before the next step."""


class PendingScan(DeferredScan, Protocol):
    """A deferred scan of this engine."""

    def n_reads_of(self, table: int) -> int:
        """Return the number of its reads that scan a table."""
        ...

    def abort(self) -> None:
        """End without answering the remaining reads; it may be called during `resume`."""
        ...


class Generation:
    """Deferred reads that share a scan; see `engine.base.DeferredScan`.

    Attributes
    ----------
    entries : list
        The reads and the logged writes, in log order.
    attempt : list
        The entries that are being executed: all of them, until `recover` divides the reads.
    cancelled : frozenset
        The reads that were cancelled after the scan began.
    """

    def __init__(self, owner: Generations, table: int, snapshot: TableSnapshot) -> None:
        self.table, self.lane, self.snapshot = table, Lane(table), snapshot
        self.entries: list[DataEntry] = []
        self.attempt: list[DataEntry] = []
        self._attempts: list[list[DataEntry]] = []
        self._answered = set[tuple[ProcessId, int]]()
        self.n_written = 0
        self.cancelled: frozenset[tuple[ProcessId, int]] = frozenset()
        self._n_uncancelled = 0
        self._earlier_slices_s = 0.0
        self._slice_s: Callable[[], float] = float
        self._is_complete = False
        self._should_pause: Callable[[], bool]
        self._run: Runner
        self._owner, self._reservation = owner, owner.pool.reservation()
        self._steps: Iterator[bool] | None = None
        self._builder = ResultBuilder(())

    @property
    def n_reads(self) -> int:
        """The number of reads, or 0 once all are answered or cancelled."""
        return 0 if self._is_complete else self._n_uncancelled

    @property
    def is_waiting(self) -> bool:
        """See `engine.base.DeferredScan`."""
        return not self._reservation.is_due

    def n_reads_of(self, table: int) -> int:
        """Return the number of its reads that scan a table."""
        return self.n_reads if table == self.table else 0

    def add_read(self, entry: DataEntry, run: Runner) -> None:
        """Append a read, or a batch of reads of one shape."""
        self.entries.append(entry)
        self._n_uncancelled += len(entry) if isinstance(entry, Operations) else 1
        self._run = run

    def start(self) -> None:
        """Close the generation; see `engine.base.DeferredScan.start`."""
        self._owner.close(self)
        while self.entries[-1].shape.kind is not Kind.READ:
            self.entries.pop()
        table, statistics = self.snapshot.table, self._owner.statistics
        self.snapshot.freeze(list(table.dictionaries))
        self._source = SampledTable(table, TableSample(table, statistics.get(self.table)))
        statistics[self.table] = self._source.sample.statistics
        self._builder = ResultBuilder(each.sender for each in self.entries)
        self._attempts = [self.entries]
        self._steps = self._run_attempts()

    def _run_attempts(self) -> Iterator[bool]:
        while self._attempts:
            self.attempt = self._attempts.pop()
            run = CycleRun(
                self._source,
                self.attempt,
                self.n_reads,
                lambda: self.cancelled,
                self.must_pause,
                self._reservation,
                self._spent_s,
            )
            yield from self._run(run, self._builder)

    def use_stopwatch(self, elapsed_s: Callable[[], float]) -> None:
        """See `engine.base.DeferredScan`."""
        self._slice_s = elapsed_s

    def _spent_s(self) -> float:
        return self._earlier_slices_s + self._slice_s()

    def must_pause(self) -> bool:
        """Whether the current `resume` should return."""
        return not self.n_reads or self._should_pause()

    def resume(self, should_pause: Callable[[], bool]) -> list[Results]:
        """Continue the scan; see `engine.base.DeferredScan.resume`."""
        assert self._steps is not None
        self._should_pause = should_pause
        with np.errstate(all="ignore"):
            for must_deliver in self._steps:
                if must_deliver or self.must_pause():
                    break
            else:
                self._is_complete = True
        self._earlier_slices_s += self._slice_s()
        return self._take_results()

    def _take_results(self) -> list[Results]:
        results = self._builder.take(last_position(self.entries[-1]))
        if not self._is_complete:
            for each in results:
                numbers = [x.number.tolist() for x in each.rows + each.partials]
                numbers.append([x.number for x in each.failed])
                self._answered.update((each.to, number) for part in numbers for number in part)
        return results

    def recover(self) -> list[Results]:
        """After `resume` has raised, repeat each half of the unanswered reads, or fail a lone one."""
        results = self._take_results()
        reads = [name for each in self.attempt for name in _reads_of(each)]
        left = [name for name in reads if name not in self._answered and name not in self.cancelled]
        if len(reads) == len(left) == 1:
            ((_, members),) = by_shape([each for each in self.attempt if _reads_of(each)])
            self._builder.fail_all(members, "read", SCAN_FAULT)
        else:
            for half in filter(None, (left[len(left) // 2 :], left[: len(left) // 2])):
                others = set(reads).difference(half)
                self._attempts.append(
                    [x for each in self.attempt if (x := _without(each, others)) is not None]
                )
        self._steps = self._run_attempts()
        return results

    def cancel(self, reads: ReadIds) -> None:
        """Cancel reads by (sender, number), ignoring those of other generations."""
        own = (name for each in self.entries for name in _reads_of(each))
        found = [name for name in own if name in reads and name not in self.cancelled]
        if found and self._steps is None:
            self.entries = [left for each in self.entries if (left := _without(each, reads)) is not None]
        elif found:
            self.cancelled = self.cancelled.union(found)
        self._n_uncancelled -= len(found)

    def abort(self) -> None:
        """End without answering the remaining reads; it may be called during `resume`."""
        self._is_complete = True

    def release(self) -> None:
        """Free the snapshot; see `engine.base.DeferredScan.release`."""
        # Both refer back to this generation, which would retain the snapshot until garbage collection.
        self._steps, self._should_pause = None, bool
        self._reservation.release()
        self._owner.close(self)
        self.snapshot.close()
        self._owner.remove(self)


class Generations:
    """The deferred reads of one engine.

    Attributes
    ----------
    pending : list of PendingScan
        The generations and the batches of programs, oldest first.
    statistics : dict
        By table, those of its latest snapshot.
    on_removed : callable or None
        Called after a scan has been removed.
    """

    def __init__(self, tables: Mapping[int, ScanTable]) -> None:
        self._tables = tables
        self.pool: Pool = UNLIMITED
        self.pending: list[PendingScan] = []
        self.on_removed: Callable[[], None] | None = None
        self.statistics: dict[int, Statistics] = {}
        self._open: dict[int, Generation] = {}

    @property
    def tracks_writes(self) -> bool:
        """Whether a write must be logged."""
        return bool(self._open)

    @property
    def snapshots(self) -> list[TableSnapshot]:
        """The snapshots that are being scanned or will be."""
        return [each.snapshot for each in list(self.pending) if isinstance(each, Generation)]

    def prepare(self, entries: Sequence[DataEntry], long_shapes: Collection[int]) -> set[int]:
        """Take the snapshots that must precede a batch's writes, and return their tables.

        If no write follows a long read, its snapshot is taken afterwards, which saves the replay.
        """
        written, early = set[int](), set[int]()
        for each in reversed(entries):
            if each.shape.kind is not Kind.READ:
                written.add(each.shape.table)
            elif each.shape.table in written and id(each.shape) in long_shapes:
                early.add(each.shape.table)
        for table in sorted(early):
            self._open_generation(table)
        return early

    def log(
        self,
        entries: Sequence[DataEntry],
        long_shapes: Collection[int],
        early: Collection[int],
        refused: Collection[int],
        n_changed: int,
        run: Runner,
    ) -> None:
        """Add a batch's long reads and writes, after the writes were executed on the live tables.

        Parameters
        ----------
        entries, long_shapes
            As for `prepare`, which returned `early`.
        refused : collection of int
            The positions of the transactions of which nothing was executed.
        n_changed : int
            The number of stored rows that the writes may have changed.
        run : Runner
            Kept only by generations, so that an idle engine is in no reference cycle.
        """
        written = {each.shape.table for each in entries if each.shape.kind is not Kind.READ}
        for table, generation in list(self._open.items()):
            if table in written:
                generation.n_written += n_changed
                is_full = generation.n_written > WRITTEN_ROWS_MAX and table not in early
                if is_full or reserves_keys(self._tables[table]):
                    self.close(generation)
        for each in entries:
            shape = each.shape
            if id(shape) in long_shapes:
                self._open_generation(shape.table).add_read(each, run)
            elif shape.kind is Kind.READ or (
                isinstance(each, Operation) and each.step >= 0 and each.position in refused
            ):
                continue
            elif shape.table in self._open:
                self._open[shape.table].entries.append(each)
                self._open[shape.table].n_written += _n_rows(each)
        for generation in list(self._open.values()):
            if generation.n_reads >= READS_MAX or generation.n_written > WRITTEN_ROWS_MAX:
                self.close(generation)

    def _open_generation(self, table: int) -> Generation:
        if (generation := self._open.get(table)) is None:
            self._tables[table].compact()  # A cycle does this, since `Generation.start` must be quick.
            snapshot = TableSnapshot(self._tables[table], with_locators=True)
            generation = self._open[table] = Generation(self, table, snapshot)
            self.pending.append(generation)
        return generation

    def close(self, generation: Generation) -> None:
        """Let no further reads join a generation."""
        if self._open.get(generation.table) is generation:
            del self._open[generation.table]

    def close_all(self) -> None:
        """Close every generation, before a change that cannot be logged."""
        self._open.clear()
        self.statistics.clear()

    def remove(self, scan: PendingScan) -> None:
        """Remove a scan that is complete or cancelled."""
        self.pending.remove(scan)
        if self.on_removed is not None:
            self.on_removed()


def reserves_keys(table: ScanTable) -> bool:
    """Whether inserts depend on a sealed load, whose rows a snapshot lacks."""
    return any(each.is_sealed for each in table.staged.values())


def _reads_of(entry: DataEntry) -> list[tuple[ProcessId, int]]:
    if entry.shape.kind is not Kind.READ:
        return []
    numbers = entry.number.tolist() if isinstance(entry, Operations) else [entry.number]
    return [(entry.sender, number) for number in numbers]


def _without(entry: DataEntry, names: ReadIds) -> DataEntry | None:
    kept = [name not in names for name in _reads_of(entry)]
    if all(kept):
        return entry
    return entry.keep(np.array(kept)) if isinstance(entry, Operations) and any(kept) else None


def _n_rows(write: DataEntry) -> int:
    """Return the number of rows of a columnar insert, or otherwise the number of writes."""
    if isinstance(write, Operations):
        return len(write)
    parameters = write.parameters
    return (
        len(parameters[0])
        if not isinstance(parameters, Row) and parameters and isinstance(parameters[0], Column)
        else 1
    )
