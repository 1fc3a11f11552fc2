"""Run the work that no logged operation waits for: branches, transfers, checkpoints, digests and tidying.

This *maintenance* advances in short steps, in cycles of its own, so that it never comes between an operation
and its result. `MaintenancePacer` decides in the event loop when such a cycle starts, and `MaintenanceWork`
runs in the scan thread.

Invariants:

- While both have work, cycles of operations and of maintenance alternate at worst, so neither starves.
- Maintenance pauses between its cycles in proportion to the time that clients use.
- A long cycle of operations is followed by several of maintenance, whose share would otherwise fall as the
  tables grow.
- A repair that restores replicas, the branch of a waiting client, or an index for lack of which clients scan,
  gets a third of the time at least.

These steps are not short, because they grow with the data:

- A split moves the rows of open loads and of an engine plug-in. If the balancer or a routing plug-in begins
  it, it also reads all partition keys of the range.
- A lookup reads the keys of all segments that have no index yet.
- When memory is short, deleted rows and unused strings are freed at once, since writes would be refused
  meanwhile.
- A load, a transfer or a write rehashes a dictionary if it needs the room before the upkeep has made it. The
  first string of over 255 bytes rewrites the dictionary's offsets.
- A cleanup finishes at once if writes outpace it, such as by adding more strings than the table has rows.
"""

from collections.abc import Callable, Iterator
from functools import partial
from math import exp, inf
from typing import cast

import msgspec

from crescando.engine.base import Engine, TidyingEngine
from crescando.roles.storage.bulk.migration_worker import (
    ExportChunks,
    ImportChunks,
    TimeBudget,
    TransferWorker,
    can_tidy,
)
from crescando.roles.storage.bulk.preparation_worker import PreparationWork
from crescando.roles.storage.digests import DigestJob
from crescando.roles.storage.persistence import Journal
from crescando.roles.storage.samples import SampleJob
from crescando.roles.storage.vacuum import VacuumJob
from crescando.types import ProcessId, Scope

BULK_SHARE = 0.5
"""The time for a cycle of maintenance, or for reads of pins, relative to that of a cycle's operations."""

TARGET_MIN_S = 0.001
"""A shorter cycle of maintenance would be mostly overhead."""

ACTIVE_S = 0.2
"""Clients count as active for this long after an operation. Their load is averaged over that time."""

FULL_LOAD = 0.5
"""The share of the scan thread's time from which clients count as busy; they need other threads too."""

PAUSE_FACTOR = 3
"""The pause after a cycle of maintenance, relative to its duration, while clients are busy."""

PAUSE_MAX_S = 0.03
"""Replay makes up for the writes of a pause, so longer pauses would lengthen its cycles."""

OWED_MAX_S = 0.1
"""The most maintenance, other than a repair, for which clients wait after one cycle."""


class MaintenancePacer:
    """Divides the scan thread's time between operations and maintenance.

    Attributes
    ----------
    due_s : float
        The end of the current pause.
    n_cycles : int
        The cycles of maintenance so far.
    is_repairing : bool
        Whether the maintenance is as urgent as restoring lost replicas.
    """

    def __init__(self, target_max_s: float) -> None:
        self.due_s = -inf
        self.n_cycles = 0
        self.is_repairing = False
        self._target_max_s = target_max_s
        self._active_s = -inf
        self._load = 0.0  # As of `_active_s`.
        self._owed_s = 0.0  # To maintenance, for the last cycle of operations.
        self._operations_s = 0.0
        self._has_yielded = False

    def claim_cycle(self, now_s: float, *, has_other_work: bool) -> bool:
        """Return whether pending maintenance gets the next cycle. It yields to other work once."""
        is_owed = self._owed_s > (0 if self.is_repairing else self._target_max_s)
        if is_owed or (now_s >= self.due_s and (self._has_yielded or not has_other_work)):
            self._has_yielded = False
            return True
        self._has_yielded |= has_other_work
        return False

    def target_s(self, now_s: float) -> float:
        """Return the time after which a cycle of maintenance begins no further step."""
        if self.is_repairing or now_s >= self._active_s + ACTIVE_S:
            return self._target_max_s
        return min(self._target_max_s, max(TARGET_MIN_S, BULK_SHARE * self._operations_s))

    def on_operations(self, took_s: float, now_s: float, *, is_slice: bool = False) -> None:
        """Record the end of a cycle, or of a slice of a scan, that served clients."""
        self._load = self._load_at(now_s) + took_s / ACTIVE_S
        self._operations_s, self._active_s = took_s, now_s
        share_s = BULK_SHARE * took_s if self.is_repairing else min(took_s / PAUSE_FACTOR, OWED_MAX_S)
        owed_s = min(self._owed_s, 0.0) + share_s
        # Slices run beside the cycles, and must not cancel what the last of those owes.
        self._owed_s = max(self._owed_s, owed_s) if is_slice else owed_s

    def on_waiting_scan(self, now_s: float) -> None:
        """Record that a scan which bypasses the cycles needs a pause. Its load is unknown."""
        self._load, self._active_s = max(self._load_at(now_s), FULL_LOAD), now_s

    def on_maintenance(self, took_s: float, now_s: float) -> None:
        """Record the end of a cycle of maintenance."""
        self.n_cycles += 1
        self._owed_s = max(self._owed_s - max(took_s, TARGET_MIN_S), -took_s)
        if now_s < self._active_s + ACTIVE_S:
            factor = (1 if self.is_repairing else PAUSE_FACTOR) * min(self._load_at(now_s) / FULL_LOAD, 1.0)
            self.due_s = now_s + min(factor * took_s, PAUSE_MAX_S)

    def _load_at(self, now_s: float) -> float:
        return self._load * exp((self._active_s - now_s) / ACTIVE_S)


class SizeJob(msgspec.Struct):
    """A client's request for the estimated sizes of key ranges, and the `sizes` found so far."""

    client: ProcessId
    request: int
    ranges: Scope
    precedes_split: bool = False
    sizes: list[tuple[int, int]] = msgspec.field(default_factory=list)
    _steps: Iterator[None] | None = None

    @property
    def is_done(self) -> bool:
        return len(self.sizes) == len(self.ranges)

    def advance(self, engine: Engine, budget: TimeBudget) -> None:
        """Estimate further ranges."""
        self._steps = self._steps or self._estimate(engine)
        while not self.is_done and budget.allows(is_first=True):
            budget.spend(partial(next, self._steps))

    def _estimate(self, engine: Engine) -> Iterator[None]:
        weigh = partial(engine.weigh, may_sample=True) if can_tidy(engine) else engine.weigh
        if self.precedes_split and can_tidy(engine):
            yield from engine.prepare_split(self.ranges)
        for each in self.ranges:
            self.sizes.append(weigh((each,)))
            yield


class MaintenanceWork(msgspec.Struct, frozen=True):
    """One cycle of maintenance, the `turn`-th. Its last step may overrun `target_s`."""

    turn: int
    target_s: float
    operations_max: int
    exports: tuple[ExportChunks, ...] = ()
    imports: tuple[ImportChunks, ...] = ()
    size_requests: tuple[SizeJob, ...] = ()
    digests: tuple[DigestJob, ...] = ()
    samples: tuple[SampleJob, ...] = ()
    preparations: PreparationWork = msgspec.field(default_factory=PreparationWork)
    needs_upkeep: bool = False
    vacuum: VacuumJob | None = None

    def run(
        self,
        engine: Engine,
        worker: TransferWorker,
        journal: Journal | None,
        clock: Callable[[], float] | None,
    ) -> None:
        """Advance the jobs, which record their own results."""
        self.preparations.run_brief(engine)
        jobs: list[Callable[[TimeBudget], object]] = [
            partial(worker.advance, engine, self.exports, self.imports, self.operations_max),
            *(partial(each.advance, engine) for each in self.size_requests),
            *(each.advance for each in self.digests),
            *(partial(each.advance, engine) for each in self.samples),
            *(partial(each.advance, engine, self.preparations) for each in self.preparations.running),
        ]
        if self.needs_upkeep:
            jobs.append(partial(TimeBudget.run, steps=cast("TidyingEngine", engine).upkeep()))
        if self.vacuum is not None:
            jobs.append(partial(self.vacuum.advance, engine))
        if journal is not None:
            jobs.append(journal.advance)
            for ended in self.preparations.ended:
                journal.note_prepared(ended.spent_s)
        # Rotate the first job, because there may be no time for a second.
        budget, first = TimeBudget(clock, self.target_s), self.turn % len(jobs)
        for job in jobs[first:] + jobs[:first]:
            job(budget)
