"""Schedule the engine's deferred scans, which run in time *slices* concurrently with cycles.

The engine defers long reads to a scan of a table snapshot, so that they do not delay other operations.
Scans in the same *lane* could have shared their work, so a new one waits and gathers reads until each started
one has had its *allowance* of time. Within its allowance, a scan of light reads is *express*: it has a thread
of its own, and is not interrupted. The other scans take turns on the remaining threads, whose time is divided
among the weights by `SHARES`, so that the wait of a medium scan does not grow with the number of heavy ones.

Invariants:

- A scan runs one slice at a time, which touches only that scan's snapshot.
- Scans are started and released only between cycles. A started scan therefore contains only writes whose
  cycle has ended, so on a durable process it reveals nothing that is not logged.

Scheduling affects when a read is answered, never its result.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from itertools import count

from crescando.engine.base import DeferredScan, Lane, Results, Weight
from crescando.types import ProcessId

TURN_S = 0.02
"""The length of a slice while other scans wait for theirs, apart from its last step."""

SLICE_S = 0.25
"""The longest slice, and the longest allowance of a scan that is not heavy."""

HEAVY_S = 1.0
"""The allowance of a heavy scan."""

SHARES = {Weight.LIGHT: 8, Weight.MEDIUM: 8, Weight.SLOW: 2, Weight.HEAVY: 1}
"""The relative time of each weight while all have work. Under overload, the queue must form among the heavy
scans: their reads share the most, and a wait is the smallest multiple of their own time.
"""

LIGHT_READ_S = 0.06
"""The allowance for each light read of a scan. It limits the harm of an underestimate."""

STEP_S = SLICE_S / 4
"""The assumed duration of a step if the driver has no clock."""

GATHERING_CYCLES = 4
"""A scan waits up to this many cycles for queued operations, which may join it."""

STARTED_MAX = 3
"""The scans of one table and weight that take turns; each has its own working memory."""

LARGE_BYTES = 128 << 20
"""Of the scans that hold this much working memory, only the largest continues, so that few peaks add up."""

SCANS_MAX = 16
"""With this many unfinished scans in a lane without joins, no cycle starts. Such scans accumulate only if
each has thousands of reads or written rows, and each may retain its own copy of updated columns.
"""


@dataclass(slots=True)
class SliceResult:
    """The result of a slice; `took_s` is assumed if the driver has no clock."""

    scan: DeferredScan
    results: list[Results]
    took_s: float


@dataclass(slots=True)
class Slice:
    """Work for the driver: resume one scan, divided among at most `n_threads`.

    It lasts up to `turn_s` if `others_wait`, and otherwise up to `SLICE_S`.
    """

    scan: DeferredScan
    others_wait: Callable[[], bool]
    turn_s: float = TURN_S
    is_express: bool = False
    n_threads: int = 1

    def run(
        self,
        engine: object = None,
        clock: Callable[[], float] | None = None,
        give_way: Callable[[], object] = bool,
        on_fault: Callable[[Exception], object] | None = None,
    ) -> SliceResult:
        """Run the slice, calling `give_way` between steps. `engine` is unused, since the scan has its own.

        A scan changes no row, so the process can survive its exception, if `on_fault` reports that.
        """
        steps = count()
        now_s = clock or (lambda: STEP_S * next(steps))
        begin_s = now_s()

        def should_pause() -> bool:
            give_way()
            return now_s() - begin_s >= (self.turn_s if self.others_wait() else SLICE_S)

        try:
            results = self.scan.resume(should_pause)
        except Exception as error:
            if on_fault is None or not hasattr(self.scan, "recover"):
                raise
            on_fault(error)
            results = self.scan.recover()
        return SliceResult(self.scan, results, now_s() - begin_s)


@dataclass(slots=True, eq=False)
class _Tracked:
    """A scan with the reads and bytes that are counted for it, and the time that it has had."""

    scan: DeferredScan
    is_pinned: bool
    lane: Lane
    n_reads: int = 0
    n_bytes: int = 0
    served_s: float = 0.0

    @property
    def queue(self) -> Hashable:
        """A table's reads and joins alternate, so that each gathers while the other runs.

        Scans of pins queue apart, so that hundreds do not delay the live table's.
        """
        return self.lane.table, self.lane.weight, self.is_pinned

    @property
    def working_bytes(self) -> int:
        return getattr(self.scan, "working_bytes", 0) if self.scan.n_reads else 0

    @property
    def allowance_left_s(self) -> float:
        if self.lane.weight is Weight.HEAVY:
            return HEAVY_S - self.served_s
        is_light = self.lane.weight is Weight.LIGHT
        return (min(LIGHT_READ_S * self.n_reads, SLICE_S) if is_light else SLICE_S) - self.served_s

    @property
    def is_express(self) -> bool:
        return self.lane.weight is Weight.LIGHT and self.allowance_left_s > 0


class DeferredScans:
    """The deferred scans of one storage process.

    Attributes
    ----------
    n_threads : int
        The threads that the driver has for slices, apart from the express one.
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
        """In the order of their turns."""
        self._running: set[_Tracked] = set()
        self._express: _Tracked | None = None
        self._n_gathering = 0
        self._served_s = dict.fromkeys(Weight, 0.0)
        """The time of each weight on the shared threads, over its share. It lags by at most `SLICE_S`."""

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
        lanes = [each.lane for each in self._tracked.values() if not (each.is_pinned or each.lane.has_joins)]
        return max(Counter(lanes).values(), default=0) >= SCANS_MAX

    def on_cycle(self, scans: Sequence[DeferredScan], bytes_each: int, *, is_pinned: bool = False) -> None:
        """Track the engine's scans after a cycle, counting `bytes_each` for every added read."""
        for scan in scans:
            if (tracked := self._tracked.get(scan)) is None:
                lane = scan.lane if isinstance(scan.lane, Lane) else Lane(scan.lane, Weight.HEAVY)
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
        """Record the end of a slice, and move its scan to the back of the queue."""
        tracked = self._tracked[result.scan]
        tracked.served_s += result.took_s
        self._running.remove(tracked)
        self._started.remove(tracked)
        self._started.append(tracked)
        if tracked is self._express:
            self._express = None
        else:
            self._served_s[tracked.lane.weight] += result.took_s / SHARES[tracked.lane.weight]
            least_s = max(self._served_s.values()) - SLICE_S
            self._served_s = {weight: max(own_s, least_s) for weight, own_s in self._served_s.items()}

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
        last = {each.lane: each for each in waiting}
        fresh = [each for each in self._runnable() if each.allowance_left_s > 0]
        for each in waiting:
            if self._may_start(each, fresh, is_last=last[each.lane] is each):
                with self.engine_access:
                    each.scan.start()
                self._started.append(each)
                fresh.append(each)
                self._n_gathering = 0

    def _may_start(self, scan: _Tracked, fresh: Sequence[_Tracked], *, is_last: bool) -> bool:
        """Return whether a scan should stop gathering, given the runnable ones within their allowance.

        The last of a lane receives its new shapes.
        """
        is_heavy = scan.lane.weight is Weight.HEAVY and not scan.is_pinned
        # Without a free thread, a heavy scan would only end its gathering early.
        if is_heavy and [each.lane.weight for each in fresh].count(Weight.HEAVY) >= self.n_threads:
            return False
        queue = scan.queue
        if [each.queue for each in self._started].count(queue) >= STARTED_MAX:
            return False
        if is_heavy and scan.lane.has_joins and not is_last:
            return True
        return queue not in [each.queue for each in fresh]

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

    def _runnable(self) -> list[_Tracked]:
        """Return the started scans that do not wait for memory."""
        sizes = {each: each.working_bytes for each in self._started}
        largest = max(sizes, key=sizes.__getitem__, default=None)
        return [each for each, n_bytes in sizes.items() if n_bytes < LARGE_BYTES or each is largest]

    def _next(self) -> _Tracked | None:
        if len(self._started) == len(self._running):
            return None
        ready = [each for each in self._runnable() if each not in self._running and each.scan.n_reads]
        if self._express is None and (express := [each for each in ready if each.is_express]):
            return express[0]
        # The express thread counts, since it competes for a core, but it never starves the other scans.
        if len(self._running) < self.n_threads or self._running == {self._express}:
            others = [each for each in ready if not each.is_express]
            return min(others, key=lambda each: self._served_s[each.lane.weight], default=None)
        return None

    def next_slice(self) -> Slice | None:
        """Return a slice for which a thread is free."""
        if (chosen := self._next()) is None:
            return None
        self._running.add(chosen)
        n_threads = max(self.n_threads // len(self._started), 1)
        if not chosen.is_express:
            return Slice(chosen.scan, lambda: len(self._started) > self.n_threads, n_threads=n_threads)
        self._express = chosen
        turn_s = chosen.allowance_left_s
        return Slice(
            chosen.scan, lambda: len(self._tracked) > 1, turn_s, is_express=True, n_threads=n_threads
        )
