"""Schedule the engine's deferred scans, which run in time *slices* concurrently with cycles.

The engine defers long reads to a scan of a table snapshot, so that they do not delay other operations.
Started scans take turns. Scans in the same *lane* could have shared their work, so a new one waits and
gathers reads until each started one has had `SLICE_S`.

Invariants:

- One slice runs at a time, and touches only its scan's snapshot.
- Scans are started and released only between cycles. A started scan therefore contains only writes whose
  cycle has ended, so on a durable process it reveals nothing that is not logged.

Scheduling affects when a read is answered, never its result.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from itertools import count

from crescando.engine.base import DeferredScan, Results
from crescando.types import ProcessId

TURN_S = 0.02
"""The length of a slice while other scans wait for theirs, apart from its last step."""

SLICE_S = 0.25
"""The longest slice. Reads gather while a scan of their lane runs, until it has had this much time."""

STEP_S = SLICE_S / 4
"""The assumed duration of a step if the driver has no clock."""

GATHERING_CYCLES = 4
"""A scan waits up to this many cycles for queued operations, which may join it."""

STARTED_MAX = 3
"""The scans of one lane that take turns; each has its own working memory."""

SCANS_MAX = 16
"""With this many unfinished scans, no cycle starts: each may retain its own copy of updated columns."""


@dataclass(slots=True)
class SliceResult:
    """The result of a slice; `took_s` is assumed if the driver has no clock."""

    scan: DeferredScan
    results: list[Results]
    took_s: float


@dataclass(slots=True)
class Slice:
    """Work for the driver: resume one scan."""

    scan: DeferredScan
    others_wait: Callable[[], bool]

    def run(self, engine: object = None, clock: Callable[[], float] | None = None) -> SliceResult:
        """Run the slice. `engine` is unused, because the scan refers to its own."""
        steps = count()
        now_s = clock or (lambda: STEP_S * next(steps))
        begin_s = now_s()
        results = self.scan.resume(lambda: now_s() - begin_s >= (TURN_S if self.others_wait() else SLICE_S))
        return SliceResult(self.scan, results, now_s() - begin_s)


class DeferredScans:
    """The deferred scans of one storage process.

    Attributes
    ----------
    n_bytes : int
        The estimated size of the requests that read live tables.
    pinned_bytes : int
        The same for those that read pins. Their scans copy nothing, so they never make cycles wait.
    """

    def __init__(self) -> None:
        self.n_bytes = self.pinned_bytes = 0
        self._pinned: set[DeferredScan] = set()
        self._bytes: dict[DeferredScan, tuple[int, int]] = {}
        """Every scan that is not released, oldest first, with the reads and bytes counted for it."""
        self._served_s: dict[DeferredScan, float] = {}
        """The time that each started scan has had, in the order of their turns."""
        self._running: DeferredScan | None = None
        self._n_gathering = 0

    def __len__(self) -> int:
        return len(self._bytes)

    @property
    def n_reads(self) -> int:
        """The number of deferred reads."""
        return sum([scan.n_reads for scan in self._bytes])

    @property
    def is_saturated(self) -> bool:
        """Whether cycles must wait, which in turn applies backpressure."""
        return len(self._bytes) - len(self._pinned) >= SCANS_MAX

    def on_cycle(self, scans: Sequence[DeferredScan], bytes_each: int, *, is_pinned: bool = False) -> None:
        """Track the engine's scans after a cycle, counting `bytes_each` for every added read."""
        for scan in scans:
            n_before, n_bytes = self._bytes.get(scan, (0, 0))
            more = max(scan.n_reads - n_before, 0) * bytes_each
            self._bytes[scan] = scan.n_reads, n_bytes + more
            if is_pinned:
                self._pinned.add(scan)
            self._count(scan, more)

    def _count(self, scan: DeferredScan, n_bytes: int) -> None:
        if scan in self._pinned:
            self.pinned_bytes += n_bytes
        else:
            self.n_bytes += n_bytes

    def _lane(self, scan: DeferredScan) -> object:
        """Return a scan's lane. Scans of pins queue apart, so that hundreds do not delay the live table's."""
        return scan.lane, scan in self._pinned

    def on_sliced(self, result: SliceResult) -> None:
        """Record the end of a slice, and move its scan to the back of the queue."""
        self._running = None
        self._served_s[result.scan] = self._served_s.pop(result.scan) + result.took_s

    def cancel(self, reads: Collection[tuple[ProcessId, int]]) -> None:
        """Cancel reads in the started scans, at their next block. A cycle may be extending the others."""
        for scan in self._served_s:
            scan.cancel(reads)

    def between_cycles(self, cancelled: Collection[tuple[ProcessId, int]], *, has_queued: bool) -> None:
        """Cancel reads in the waiting scans, release the finished scans, and start those that may."""
        for scan in list(self._bytes):
            if cancelled and scan not in self._served_s:
                scan.cancel(cancelled)
            if not scan.n_reads and scan is not self._running:
                self._served_s.pop(scan, None)
                self._count(scan, -self._bytes.pop(scan)[1])
                self._pinned.discard(scan)
                scan.release()
        waiting = [scan for scan in self._bytes if scan not in self._served_s]
        self._n_gathering = self._n_gathering + 1 if waiting else 0
        if has_queued and self._n_gathering <= GATHERING_CYCLES and not self.is_saturated:
            return
        for scan in waiting:
            lane = self._lane(scan)
            served = [took_s for other, took_s in self._served_s.items() if self._lane(other) == lane]
            if len(served) < STARTED_MAX and min(served, default=SLICE_S) >= SLICE_S:
                scan.start()
                self._served_s[scan], self._n_gathering = 0.0, 0

    def next_slice(self) -> Slice | None:
        """Return the next slice, unless one is running."""
        if self._running is None:
            self._running = next((scan for scan in self._served_s if scan.n_reads), None)
            if self._running is not None:
                return Slice(self._running, lambda: len(self._served_s) > 1)
        return None
