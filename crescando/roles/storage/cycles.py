"""One scan cycle: the work that the storage core hands to its driver (`Execution`) and the result.

The driver may run a cycle in the scan thread. A cycle therefore touches only the engine and the state that
belongs to that thread: transfers, pins, feeds and the journal. The driver supplies the clocks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import repeat
from typing import Any, cast

from crescando.engine.base import Cancelled, DeferredScan, Deferring, Engine, Explained, Reclaiming, Results
from crescando.engine.statement.operations import Entry
from crescando.engine.statement.shape import Shape
from crescando.protocol.messages import Weighs
from crescando.roles.limits import UNLIMITED
from crescando.roles.storage.bulk.migration_worker import Areas, Barrier, Hand, Make, Moved
from crescando.roles.storage.bulk.pin_worker import PinsDone, PinWork, TakePin
from crescando.roles.storage.feeds import FeedStep
from crescando.roles.storage.persistence import Journal, JournalStatus, JournalStep
from crescando.roles.storage.validation import Validation
from crescando.types import ProcessId, Scope


@dataclass(frozen=True, slots=True)
class Question:
    """A client's request to explain an operation."""

    asker: ProcessId
    request: int
    shape: Shape
    parameters: tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class Weighing:
    """A client's request for the estimated sizes of key ranges."""

    asker: ProcessId
    request: int
    ranges: Scope

    def answer(self, engine: Engine) -> Weighs:
        return Weighs(self.request, tuple(engine.weigh((each,)) for each in self.ranges))


_NOT_MOVED, _NOT_PINNED = Moved(), PinsDone()

COPY_SHARE = 0.5
"""The time allowed for transfers, and separately for reads of pins, relative to that of the cycle's
operations.
"""


@dataclass(slots=True)
class CopyWork:
    """A cycle's work on range transfers, done after its operations for at most `target_s`."""

    areas: Areas = field(default_factory=Areas)
    makes: tuple[Make, ...] = ()
    hands: tuple[Hand, ...] = ()
    target_s: float = 0.0
    operations_max: int = 1

    def run(
        self, engine: Engine, clock: Callable[[], float] | None, operations_s: float | None, *, weighs: bool
    ) -> Moved:
        """Do the work. `operations_s` is the time that the cycle's operations took; None if it had none."""
        if not len(self.areas):
            return _NOT_MOVED
        allowed_s = self.target_s if operations_s is None else min(self.target_s, COPY_SHARE * operations_s)
        budget = self.areas.budget(clock, allowed_s, is_shared=operations_s is not None)
        return self.areas.advance(engine, self.makes, self.hands, budget, self.operations_max, weighs)


@dataclass(slots=True)
class Execution:
    """One cycle's work: lists of operations and the steps between them, up to log position `upto`."""

    steps: tuple[Sequence[Entry] | Barrier | TakePin | JournalStep | FeedStep, ...]
    upto: int
    cancelled: Cancelled | None = None
    questions: tuple[Question, ...] = ()
    weighs: bool = False
    """Whether to measure the memory use afterwards."""
    weighings: tuple[Weighing, ...] = ()
    written_bytes: tuple[int, ...] = ()
    """The size of each step's writes; empty if unknown."""
    copies: CopyWork = field(default_factory=CopyWork)
    pins: PinWork = field(default_factory=PinWork)
    journal: Journal | None = None
    reclaim_bytes: int = UNLIMITED
    """The measured size above which the engine must free the memory of deleted data."""
    is_light: bool = False
    """Whether it is one step of a few cheap operations, without disk access or other work."""
    validation: Validation | None = None
    """Set if the steps may contain commits."""
    now_s: float = 0.0
    defers: bool = True
    """Whether an engine that can defer long reads does so."""

    def run(
        self,
        engine: Engine,
        clock: Callable[[], float] | None = None,
        processor: Callable[[], float] | None = None,
    ) -> Executed:
        """Run the cycle; called by the driver.

        `clock` returns wall time and `cpu_clock` the calling thread's CPU time, both in seconds. `cpu_clock`
        defaults to `clock`.
        """
        # Looked up on the class, since the adapter of a plug-in forwards any attribute.
        if not (self.defers and hasattr(type(engine), "execute_or_defer")):
            return self._run(engine, engine.execute, clock, processor)
        deferring = cast("Deferring", engine)
        done = self._run(engine, deferring.execute_or_defer, clock, processor)
        done.deferred = deferring.deferred()
        return done

    def _run(
        self,
        engine: Engine,
        execute: Callable[[Sequence[Entry], Cancelled | None], list[Results]],
        clock: Callable[[], float] | None,
        processor: Callable[[], float] | None,
    ) -> Executed:
        processor = processor or clock
        begin_s = 0.0 if clock is None else clock()
        busy_from_s = 0.0 if processor is None else processor()
        if self.is_light and self.journal is None and self.pins.images.is_idle:
            only = tuple(execute(self.steps[0], self.cancelled))  # type: ignore[arg-type]
            took_s = 0.0 if clock is None else clock() - begin_s
            worked_s = 0.0 if processor is None else processor() - busy_from_s
            return Executed(only, self.upto, took_s, worked_s, moved=_NOT_MOVED, pinned=_NOT_PINNED)
        results: list[Results] = []
        areas, has_operations = self.copies.areas, False
        feeds, validation = areas.feeds, self.validation
        feeds.begin_cycle(engine, self.now_s, self.upto)
        for step, written_bytes in zip(self.steps, self._written_bytes(), strict=True):
            if isinstance(step, TakePin):
                self.pins.images.take(step, engine)
            elif isinstance(step, Barrier):
                areas.carry_out(step, engine)
            elif isinstance(step, JournalStep):
                assert self.journal is not None
                self.journal.take(step, engine, areas.held)
            elif isinstance(step, FeedStep):
                results += feeds.take(step, engine)
            else:
                for entries in (step,) if validation is None else validation.resolve(step, engine):
                    executed = execute(entries, self.cancelled)
                    results += executed
                    has_operations = True
                    if self.journal is not None:
                        self.journal.record(entries, executed)
                    if feeds.followed:
                        feeds.collect(engine)
                    areas.note(entries, written_bytes)
                    written_bytes = 0
        if validation is not None:
            validation.vote_ahead(engine)
        told = tuple([(each, engine.explain(each.shape, each.parameters)) for each in self.questions])
        took_s = 0.0 if clock is None else clock() - begin_s
        worked_s = 0.0 if processor is None else processor() - busy_from_s
        logged = None if self.journal is None else self.journal.commit(took_s)
        weighed = tuple([(each.asker, each.answer(engine)) for each in self.weighings])
        moved = self.copies.run(engine, clock, took_s if has_operations else None, weighs=self.weighs)
        beside_s = COPY_SHARE * took_s if has_operations else None
        pinned = self.pins.run(clock, beside_s)
        n_bytes, pinned_bytes = 0, None
        if self.weighs:
            counted = engine.statistics()
            if counted["bytes"] + moved.n_bytes > self.reclaim_bytes and isinstance(engine, Reclaiming):
                engine.reclaim()
                counted = engine.statistics()
            n_bytes, pinned_bytes = counted["bytes"] + moved.n_bytes + feeds.n_bytes, counted["pinned_bytes"]
        return Executed(
            tuple(results),
            self.upto,
            took_s,
            worked_s,
            n_bytes,
            pinned_bytes,
            told,
            weighed,
            moved,
            pinned,
            logged,
            validation,
        )

    def _written_bytes(self) -> Iterable[int]:
        return self.written_bytes or repeat(0, len(self.steps))


@dataclass(slots=True)
class Executed:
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
        The part that only pins retain; None if memory was not measured.
    deferred : sequence of DeferredScan
        The engine's scans, if the cycle may have added reads to them.
    """

    results: tuple[Results, ...]
    upto: int
    took_s: float = 0.0
    worked_s: float = 0.0
    n_bytes: int = 0
    pinned_bytes: int | None = None
    told: tuple[tuple[Question, Explained], ...] = ()
    weighed: tuple[tuple[ProcessId, Weighs], ...] = ()
    moved: Moved = field(default_factory=Moved)
    pinned: PinsDone = field(default_factory=PinsDone)
    journal: JournalStatus | None = None
    validation: Validation | None = None
    deferred: Sequence[DeferredScan] = ()
