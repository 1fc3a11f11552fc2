"""Start and release the engine's deferred scans, which run in time *slices* concurrently with cycles.

The engine defers long reads to a scan of a table snapshot, so that they do not delay other operations.
Scans in the same *lane* could have shared their work, so a new one waits and gathers reads while the started
ones are within their *allowance* of time. Each started scan offers its next slice to the driver, which
chooses their order; see `composition.readers`.

Invariants:

- A scan runs one slice at a time, which touches only that scan's snapshot.
- Scans are started and released only between cycles. A started scan therefore contains only writes whose
  cycle has ended, so on a durable process it reveals nothing that is not logged.

Scheduling affects when a read is answered, never its result.

Benchmark for the thresholds: ``bench-shared``.
"""

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import count

import msgspec

from crescando.engine.base import DeferredScan, Lane, Results
from crescando.types import ProcessId

TURN_S = 0.008
"""The length of a slice while other scans wait for theirs, apart from its last step."""

SLICE_S = 0.25
"""The longest slice."""

CYCLE_ALLOWANCE_S, PROGRAM_ALLOWANCE_S = 0.5, 0.01
"""The allowance of a cycle or of long joins, whose reads share most work, and that of other programs."""

STEP_S = SLICE_S / 4
"""The assumed duration of a step if the driver has no clock."""

GATHERING_CYCLES = 4
"""A scan waits up to this many cycles for queued operations, which may join it."""

STARTED_MAX = 3
"""The most cycles of one table that take turns, since each has its own working memory."""

SCANS_MAX = 16
"""With this many unfinished scans in a lane of cycles, no cycle starts. Such scans accumulate only if
each has thousands of reads or written rows, and each may retain its own copy of updated columns.
"""


class SliceResult(msgspec.Struct):
    """The result of a slice; `took_s` is assumed if the driver has no clock."""

    scan: DeferredScan
    results: list[Results]
    took_s: float


class Slice(msgspec.Struct):
    """Work for the driver: resume a scan that has had `served_s` so far.

    It lasts up to `TURN_S` if `others_wait`, and otherwise up to `SLICE_S`.
    """

    scan: DeferredScan
    others_wait: Callable[[], bool]
    served_s: float = 0.0

    def run(
        self,
        engine: object = None,
        clock: Callable[[], float] | None = None,
        on_fault: Callable[[Exception], object] | None = None,
    ) -> SliceResult:
        """Run the slice. `engine` is unused, since the scan has its own.

        A scan changes no row, so the process can survive its exception, if `on_fault` reports that.
        """
        steps = count()
        now_s = clock or (lambda: STEP_S * next(steps))
        begin_s = now_s()

        def should_pause() -> bool:
            return now_s() - begin_s >= (TURN_S if self.others_wait() else SLICE_S)

        try:
            results = self.scan.resume(should_pause)
        except Exception as error:
            if on_fault is None or not hasattr(self.scan, "recover"):
                raise
            on_fault(error)
            results = self.scan.recover()
        return SliceResult(self.scan, results, now_s() - begin_s)


class _Tracked(msgspec.Struct, eq=False):
    """A scan with the reads and bytes that are counted for it, and the time that it has had."""

    scan: DeferredScan
    is_pinned: bool
    lane: Lane
    n_reads: int = 0
    n_bytes: int = 0
    served_s: float = 0.0

    @property
    def queue(self) -> Hashable:
        """Scans of pins queue apart, so that hundreds do not delay the live table's."""
        return self.lane, self.is_pinned

    @property
    def is_waiting(self) -> bool:
        return getattr(self.scan, "is_waiting", False)

    @property
    def is_fresh(self) -> bool:
        """Whether it is within its allowance."""
        is_short = self.lane.has_programs and not self.lane.are_long
        return self.served_s < (PROGRAM_ALLOWANCE_S if is_short else CYCLE_ALLOWANCE_S)


class DeferredScans:
    """The deferred scans of one storage process.

    Attributes
    ----------
    n_threads : int
        The threads that the driver has for slices.
    engine_access : context manager
        Held to start or release a scan, which changes the engine while the driver may let others use it.
    n_bytes : int
        The estimated size of the requests that read live tables.
    pinned_bytes : int
        The same for those that read pins. Their scans copy nothing, so they never make cycles wait.
    """

    def __init__(self) -> None:
        self.n_threads = 1
        self.engine_access: AbstractContextManager[object] = nullcontext()
        self.n_bytes = self.pinned_bytes = 0
        self._tracked: dict[DeferredScan, _Tracked] = {}
        """Every scan that is not released, oldest first."""
        self._started: list[_Tracked] = []
        self._running: set[_Tracked] = set()
        self._n_gathering = 0

    def __len__(self) -> int:
        return len(self._tracked)

    @property
    def n_reads(self) -> int:
        """The number of deferred reads."""
        return sum([scan.n_reads for scan in self._tracked])

    @property
    def is_saturated(self) -> bool:
        """Whether cycles must wait, which in turn applies backpressure."""
        if len(self._tracked) < SCANS_MAX:
            return False
        lanes = [
            each.lane for each in self._tracked.values() if not (each.is_pinned or each.lane.has_programs)
        ]
        return max(Counter(lanes).values(), default=0) >= SCANS_MAX

    def on_cycle(self, scans: Sequence[DeferredScan], bytes_each: int, *, is_pinned: bool = False) -> None:
        """Track the engine's scans after a cycle, counting `bytes_each` for every added read."""
        for scan in scans:
            if (tracked := self._tracked.get(scan)) is None:
                lane = scan.lane if isinstance(scan.lane, Lane) else Lane(scan.lane)
                tracked = self._tracked[scan] = _Tracked(scan, is_pinned, lane)
            if (n_added := scan.n_reads - tracked.n_reads) > 0:
                tracked.n_reads += n_added
                self._count(tracked, n_added * bytes_each)

    def _count(self, tracked: _Tracked, n_bytes: int) -> None:
        tracked.n_bytes += n_bytes
        if tracked.is_pinned:
            self.pinned_bytes += n_bytes
        else:
            self.n_bytes += n_bytes

    def on_sliced(self, result: SliceResult) -> None:
        """Record the end of a slice."""
        tracked = self._tracked[result.scan]
        tracked.served_s += result.took_s
        self._running.remove(tracked)

    def cancel(self, reads: Collection[tuple[ProcessId, int]]) -> None:
        """Cancel reads in the started scans, at their next block. A cycle may be extending the others."""
        for each in self._started:
            each.scan.cancel(reads)

    def between_cycles(self, cancelled: Collection[tuple[ProcessId, int]], *, has_queued: bool) -> None:
        """Cancel reads in the waiting scans, release the finished scans, and start those that may."""
        waiting = []
        for each in list(self._tracked.values()):
            is_waiting = each not in self._started
            if cancelled and is_waiting:
                each.scan.cancel(cancelled)
            if not each.scan.n_reads and each not in self._running:
                self._release(each)
            elif is_waiting:
                waiting.append(each)
        self._n_gathering = self._n_gathering + 1 if waiting else 0
        if not waiting or (has_queued and self._n_gathering <= GATHERING_CYCLES and not self.is_saturated):
            return
        fresh = [each for each in self._started if each.is_fresh and not each.is_waiting]
        for each in waiting:
            if self._may_start(each, fresh):
                with self.engine_access:
                    each.scan.start()
                self._started.append(each)
                fresh.append(each)
                self._n_gathering = 0

    def _may_start(self, scan: _Tracked, fresh: Sequence[_Tracked]) -> bool:
        """Return whether a scan should stop gathering, given the runnable ones within their allowance."""
        n_fresh = [each.queue for each in fresh].count(scan.queue)
        if scan.lane.has_programs:
            return n_fresh < self.n_threads
        return not n_fresh and [each.queue for each in self._started].count(scan.queue) < STARTED_MAX

    def _release(self, tracked: _Tracked) -> None:
        if tracked in self._started:
            self._started.remove(tracked)
        self._count(tracked, -tracked.n_bytes)
        del self._tracked[tracked.scan]
        with self.engine_access:
            tracked.scan.release()

    @property
    def has_slice(self) -> bool:
        """Whether `next_slice` would return one."""
        return self._next() is not None

    def _next(self) -> _Tracked | None:
        return next((each for each in self._started if each not in self._running and each.scan.n_reads), None)

    def next_slice(self) -> Slice | None:
        """Return the next slice of a started scan whose previous one has ended."""
        if (chosen := self._next()) is None:
            return None
        self._running.add(chosen)
        return Slice(chosen.scan, lambda: len(self._tracked) > len(self._started), chosen.served_s)
