"""One scan cycle: the work that the storage core hands to its driver (`CycleWork`) and the result.

The driver may run a cycle in the scan thread. A cycle therefore touches only the engine and the state that
belongs to that thread: transfers, pins, feeds and the journal. The driver supplies the clocks.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import repeat
from operator import attrgetter, itemgetter
from typing import Any, cast

import msgspec

from crescando.compute.statement.operations import Entry
from crescando.compute.statement.shape import Shape
from crescando.engine.atomic_writes import as_executed
from crescando.engine.base import (
    Cancelled,
    DeferredScan,
    DeferringEngine,
    Engine,
    Explained,
    ReclaimingEngine,
    Results,
)
from crescando.engine.preparing import LongTable, can_prepare
from crescando.roles.storage.bulk.migration_worker import (
    Barrier,
    TransferResult,
    TransferWorker,
)
from crescando.roles.storage.bulk.pin_worker import PinResult, PinWork, TakePin
from crescando.roles.storage.digests import DigestJob
from crescando.roles.storage.feeds import FeedStep
from crescando.roles.storage.maintenance import BULK_SHARE, MaintenanceWork
from crescando.roles.storage.pending_commits import PendingCommit
from crescando.roles.storage.persistence import Journal, JournalStatus, JournalStep
from crescando.roles.storage.scheduler.backpressure import ReclaimBytes
from crescando.roles.storage.validation import Validation
from crescando.types import ProcessId


class ExplainJob(msgspec.Struct, frozen=True):
    """A client's request to explain an operation."""

    client: ProcessId
    request: int
    shape: Shape
    parameters: tuple[Any, ...]


_NO_TRANSFERS, _NO_PINS, _NEVER = TransferResult(), PinResult(), ReclaimBytes()
_SHAPE, _CHECK_SHAPE = attrgetter("shape"), itemgetter(0)


@dataclass(slots=True)
class CycleWork:
    """One cycle's work: lists of operations and the steps between them, up to log position `upto`."""

    steps: tuple[Sequence[Entry] | Barrier | TakePin | JournalStep | FeedStep | DigestJob, ...]
    upto: int
    cancelled: Cancelled | None = None
    explains: tuple[ExplainJob, ...] = ()
    measures: bool = False
    """Whether to measure the memory use afterwards."""
    maintenance: MaintenanceWork | None = None
    """Set only in a cycle without steps."""
    written_bytes: tuple[int, ...] = ()
    """The size of each step's writes; empty if unknown."""
    transfers: TransferWorker = field(default_factory=TransferWorker)
    pins: PinWork = field(default_factory=PinWork)
    journal: Journal | None = None
    reclaim_bytes: ReclaimBytes = _NEVER
    """The measured size above which the engine must free the memory of deleted data."""
    is_light: bool = False
    """Whether it has only a few cheap operations and pins of transactions, and no disk access."""
    validation: Validation | None = None
    """Set if the steps may contain commits."""
    now_s: float = 0.0
    defers: bool = True
    """Whether an engine that can defer long reads does so."""
    is_small: bool = False
    """Like `is_light`, but it may have commits and append to the log on disk."""
    is_bare: bool = False
    """Whether it is small and a single list of operations and commits."""
    surveys: bool = False
    """Whether to describe the long tables afterwards."""

    @property
    def has_only_operations(self) -> bool:
        """Whether it is a single list of operations, without work on pins."""
        return self.is_bare or (len(self.steps) == 1 and type(self.steps[0]) is list and self.pins.is_empty)

    @property
    def operations(self) -> list[Entry]:
        """The operations of all steps."""
        if self.is_bare:
            return self.steps[0]  # type: ignore[return-value]
        return [entry for step in self.steps if type(step) is list for entry in step]

    @property
    def shapes(self) -> list[Shape | None]:
        """The shapes of all operations, checks included; None stands for an entry of any other kind."""
        shapes: list[Shape | None] = []
        for each in self.operations:
            if isinstance(each, PendingCommit):
                shapes += [*map(_CHECK_SHAPE, each.checks), *map(_SHAPE, each.writes)]
            else:
                shapes.append(getattr(each, "shape", None))
        return shapes

    def run(
        self,
        engine: Engine,
        clock: Callable[[], float] | None = None,
        cpu_clock: Callable[[], float] | None = None,
    ) -> CycleResult:
        """Run the cycle; called by the driver.

        `clock` returns wall time and `cpu_clock` the calling thread's CPU time, both in seconds. `cpu_clock`
        defaults to `clock`.
        """
        # Looked up on the class, since the adapter of a plug-in forwards any attribute.
        run = self._run_bare if self.is_bare else self._run
        if self.defers and hasattr(type(engine), "execute_or_defer"):
            deferring = cast("DeferringEngine", engine)
            done = run(engine, deferring.execute_or_defer, clock, cpu_clock)
            done.deferred = deferring.deferred()
        else:
            done = run(engine, engine.execute, clock, cpu_clock)
        if can_prepare(engine) and (self.surveys or engine.is_survey_due):
            done.long_tables = engine.long_tables()
        if getattr(engine, "untidy", None):
            done.needs_upkeep, done.is_indexing = True, getattr(engine, "is_indexing", False)
        return done

    def _run_bare(
        self,
        engine: Engine,
        execute: Callable[[Sequence[Entry], Cancelled | None], list[Results]],
        clock: Callable[[], float] | None,
        cpu_clock: Callable[[], float] | None,
    ) -> CycleResult:
        begin_s = 0.0 if clock is None else clock()
        begin_cpu_s = 0.0 if cpu_clock is None else cpu_clock()
        step: Any = self.steps[0]
        journal, validation = self.journal, self.validation
        results: list[Results] = []
        for entries in (step,) if validation is None else validation.resolve(step, engine):
            executed = execute(entries, self.cancelled)
            results += executed
            if journal is not None:
                journal.record(as_executed(entries, executed), executed)
        if validation is not None and validation.ahead:
            validation.vote_ahead(engine)
        took_s = 0.0 if clock is None else clock() - begin_s
        cpu_s = took_s if cpu_clock is None else cpu_clock() - begin_cpu_s
        logged = None if journal is None else journal.commit(took_s)
        return CycleResult(
            tuple(results),
            self.upto,
            took_s,
            cpu_s,
            0,
            None,
            (),
            _NO_TRANSFERS,
            _NO_PINS,
            logged,
            validation,
        )

    def _run(
        self,
        engine: Engine,
        execute: Callable[[Sequence[Entry], Cancelled | None], list[Results]],
        clock: Callable[[], float] | None,
        cpu_clock: Callable[[], float] | None,
    ) -> CycleResult:
        cpu_clock = cpu_clock or clock
        begin_s = 0.0 if clock is None else clock()
        begin_cpu_s = 0.0 if cpu_clock is None else cpu_clock()
        self.pins.release()
        results: list[Results] = []
        worker, has_operations = self.transfers, False
        feeds, validation = worker.feeds, self.validation
        feeds.begin_cycle(engine, self.now_s, self.upto)
        for step, written_bytes in zip(self.steps, self._written_bytes(), strict=True):
            if isinstance(step, TakePin):
                self.pins.worker.take(step, engine)
            elif isinstance(step, Barrier):
                worker.apply(step, engine)
            elif isinstance(step, DigestJob):
                step.begin(engine)
            elif isinstance(step, JournalStep):
                assert self.journal is not None
                self.journal.take(step, engine, worker.held)
            elif isinstance(step, FeedStep):
                results += feeds.take(step, engine)
            else:
                for entries in (step,) if validation is None else validation.resolve(step, engine):
                    executed = execute(entries, self.cancelled)
                    results += executed
                    has_operations = True
                    applied = as_executed(entries, executed)
                    if self.journal is not None:
                        self.journal.record(applied, executed)
                    if feeds.followed:
                        feeds.collect(engine)
                    worker.record(applied, written_bytes)
                    written_bytes = 0
        if validation is not None:
            validation.vote_ahead(engine)
        explanations = tuple([(each, engine.explain(each.shape, each.parameters)) for each in self.explains])
        took_s = 0.0 if clock is None else clock() - begin_s
        cpu_s = 0.0 if cpu_clock is None else cpu_clock() - begin_cpu_s
        if self.maintenance is not None:
            self.maintenance.run(engine, worker, self.journal, clock)
        logged = None if self.journal is None else self.journal.commit(took_s)
        measures, reclaim_bytes = self.measures, self.reclaim_bytes
        if self.maintenance is not None and self.maintenance.preparations.lacks_room:
            measures, reclaim_bytes = True, ReclaimBytes(short=0, full=0)
        transferred = worker.take_result(measures=measures) if len(worker) else _NO_TRANSFERS
        # Reclaiming comes first, since it may save the pins from being evicted.
        statistics = _measure(engine, reclaim_bytes, transferred.n_bytes) if measures else None
        allowed_s = BULK_SHARE * took_s if has_operations or self.maintenance else None
        pinned = self.pins.run(engine, (clock, cpu_clock), allowed_s, self.cancelled, defers=self.defers)
        n_bytes, pinned_bytes = 0, None
        if statistics is not None:
            if self.pins.limits is not None:  # Evicting pins may have freed memory.
                statistics = _measure(engine, reclaim_bytes, transferred.n_bytes)
            n_bytes, pinned_bytes = (
                statistics["bytes"] + transferred.n_bytes + feeds.n_bytes,
                statistics["pinned_bytes"] - self.pins.worker.streamed_bytes(engine),
            )
        return CycleResult(
            tuple(results),
            self.upto,
            took_s,
            cpu_s,
            n_bytes,
            pinned_bytes,
            explanations,
            transferred,
            pinned,
            logged,
            validation,
        )

    def _written_bytes(self) -> Iterable[int]:
        return self.written_bytes or repeat(0, len(self.steps))


def _measure(engine: Engine, limits: ReclaimBytes, other_bytes: int) -> Mapping[str, int]:
    """Return the statistics of an engine, after it has freed what it can if the process is short of memory.

    Unused strings count twice, so that they never take more than the room that remains. Clients check some
    writes against that room, and a pin that begins later would make the strings costly to free.
    """
    statistics = engine.statistics()
    n_bytes = statistics["bytes"] + other_bytes
    if n_bytes + statistics.get("unused_bytes", 0) <= limits.short or not isinstance(
        engine, ReclaimingEngine
    ):
        return statistics
    engine.reclaim()
    statistics = engine.statistics()
    if statistics["bytes"] + other_bytes <= limits.full:
        return statistics
    _reclaim_at_any_cost(engine)
    return engine.statistics()


def _reclaim_at_any_cost(engine: Engine) -> None:
    if can_prepare(engine):
        engine.reclaim(is_last_resort=True)


@dataclass(slots=True)
class CycleResult:
    """The result of a cycle.

    Attributes
    ----------
    upto : int
        The log position up to which all writes are executed.
    took_s, cpu_s : float
        The wall time and CPU time of its operations; 0 if the driver has no clock.
    n_bytes : int
        The memory of the engine, incoming transfers and change logs, if measured.
    pinned_bytes : int or None
        The part that only pins retain, which excludes streamed ones; None if memory was not measured.
    deferred : sequence of DeferredScan
        The engine's scans, if the cycle may have added reads to them.
    needs_upkeep, is_indexing : bool
        Whether the engine has work for `TidyingEngine.upkeep`, and whether that builds indexes.
    """

    results: tuple[Results, ...]
    upto: int
    took_s: float = 0.0
    cpu_s: float = 0.0
    n_bytes: int = 0
    pinned_bytes: int | None = None
    explanations: tuple[tuple[ExplainJob, Explained], ...] = ()
    transferred: TransferResult = field(default_factory=TransferResult)
    pinned: PinResult = field(default_factory=PinResult)
    journal: JournalStatus | None = None
    validation: Validation | None = None
    deferred: Sequence[DeferredScan] = ()
    long_tables: tuple[LongTable, ...] | None = None
    needs_upkeep: bool = False
    is_indexing: bool = False
