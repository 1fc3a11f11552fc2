"""The one scheduler of long reads: those that skip the log (`sole_replica`), and deferred ones from the log.

A scan runs in slices. Those that have used the least work go first, so a cheap query waits for at most one
slice of the long ones, and no estimate is needed. Work is counted in the engine's units of about a
nanosecond.

Benchmark for the thresholds: ``bench-dashboards``.
"""

import threading
from collections.abc import Callable, Sequence
from functools import partial
from operator import attrgetter
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from crescando.client.execution.direct import DirectScan, Reads
from crescando.client.futures.pending import Pending
from crescando.client.memory.pool import RETRY_S
from crescando.common.clock import time
from crescando.common.lazy import lazy_import
from crescando.common.threads import StoreThread, in_one_step, new_mutex
from crescando.composition.runtime.scan_threads import run_within
from crescando.engine.base import Partials, Rows
from crescando.engine.parallel import SERIAL, Workers
from crescando.roles.protocol.requests import (
    GroupBlock,
    GroupsPage,
    MultiPartRead,
    ReadOutcome,
    ResultBlock,
    ResultPage,
    SinglePageRead,
)
from crescando.roles.storage.scheduler.deferred import Slice
from crescando.types import FULL_RING, Position

if TYPE_CHECKING:
    from crescando.engine.scan import executors
    from crescando.engine.scan.programs import batches
    from crescando.engine.scan.programs.execution import Execution
else:
    lazy_import(globals(), "crescando.engine.scan", "executors")
    lazy_import(globals(), "crescando.engine.scan.programs", "batches")

INLINE_WORK = 1_000_000
"""What a scan may use in the caller's thread, which can be a server's event loop."""

INLINE_SCANS, INLINE_LONG_SCANS = 64, 8
"""Of the scans that a cycle has held up, so many have their first slice in the store's loop, unless so many
have needed more. Threads would mostly contend for the interpreter lock. Set by ``bench-refresh``."""

FIRST_WORK, SLICE_WORK, BATCH_WORK = 1_000_000, 4_000_000, 8_000_000
"""The least and the most that a slice gives one scan, and the most that it gives all."""

LONG_WORK = 16_000_000
"""The scans that have used this much run oldest first, so that few of them hold memory at once."""

YOUNG_WORK = 4_000_000
"""A spare thread runs the scans that have used less, since one step of a long scan can take a while."""

FAIR_TURN = 4
"""One in this many slices goes to the scans that have waited longest, so that none starves."""

_SCOPE = (FULL_RING,)
_RANK, _TURN, _IS_PREPARED = attrgetter("rank"), attrgetter("turn"), attrgetter("is_prepared")


class DirectTotals(msgspec.Struct):
    """The queries that were answered without the log, by key or by programs, and their elapsed time."""

    n_lookups: int = 0
    lookup_s: float = 0.0
    n_queries: int = 0
    n_reads: int = 0
    query_s: float = 0.0

    def counters(self) -> dict[str, int]:
        """Return them as monitoring counters."""
        return {
            "lookups": self.n_lookups,
            "lookup_us": int(self.lookup_s * 1e6),
            "direct_queries": self.n_queries,
            "direct_reads": self.n_reads,
            "direct_us": int(self.query_s * 1e6),
        }


class ReplicaScan(DirectScan, gc=False, eq=False, kw_only=True):
    """The reads of one statement.

    Attributes
    ----------
    executions : sequence of Execution
        One for each read, once they have their snapshot.
    work : int
        The work that they have used.
    arrival, turn : int
        The number of the slice before its arrival, and that of its latest slice.
    rank : int
        The scan with the least runs next.
    totals : DirectTotals or None
        Counts it once it is answered, with the time since `began_s`.
    """

    reads: Reads = ()
    position: Position = Position(0)
    executions: Sequence[Execution] = ()
    work: int = 0
    arrival: int = 0
    turn: int = 0
    rank: int = 0
    totals: DirectTotals | None = None
    began_s: float = 0.0

    def is_prepared(self) -> bool:
        """Return whether its next slice takes no longer than its budget."""
        return self.work > 0 or all(map(_IS_PREPARED, self.executions))

    def can_proceed(self) -> bool:
        """Return whether a slice would do more than wait for memory."""
        return self._is_done or any(not (each.is_done or each.is_waiting) for each in self.executions)

    def is_young(self) -> bool:
        """Return whether the spare thread may run it."""
        return self.work < YOUNG_WORK and all(map(_IS_PREPARED, self.executions))

    def settle(self) -> bool:
        """After a slice, store the result if there is one, without notifying the waiter."""
        work, n_bytes, is_done = 0, 0, True
        for each in self.executions:
            if each.is_done and each.results is None:
                self.failure = each.failure
                for other in self.executions:
                    other.end()  # It may be building an index, for which the logged read would wait.
                self.decline()
                return True
            work, is_done = work + each.work, is_done and each.is_done
            n_bytes += each.binding.peak_bytes
        self.n_bytes = n_bytes
        self.work, self.rank = work, work if work < LONG_WORK else LONG_WORK + self.arrival
        if is_done:
            if (totals := self.totals) is not None:
                # A call within one of the additions would let another thread interleave.
                elapsed_s, n_reads = time.perf_counter() - self.began_s, len(self.executions)
                totals.n_queries += 1
                totals.n_reads += n_reads
                totals.query_s += elapsed_s
            for each in self.executions:
                self.n_reused_rows += each.binding.n_reused_rows
                self.n_scanned_rows += each.n_scanned_rows
            self.fulfil([_outcome(each.results, self.position) for each in self.executions])
            self.executions = ()
        return is_done

    def cancel(self) -> None:
        """See `DirectScan.cancel`. A slice that is running ends too."""
        super().cancel()
        for each in self.executions:
            each.cancel()

    def decline(self) -> None:
        """Abandon the executions and leave the reads to the log, without notifying the waiter."""
        executions, self.executions = self.executions, ()
        for each in executions:
            each.cancel()
        self.fulfil(None)


def _outcome(results: Any, position: Position) -> ReadOutcome:
    (pages,) = results
    first: Rows | Partials = pages[0]
    if type(first) is Partials:
        if not pages[1:]:
            return GroupsPage(_SCOPE, GroupBlock(first), 0, position)
        return MultiPartRead(
            position, (), tuple(GroupsPage(_SCOPE, GroupBlock(x), 0, position) for x in pages)
        )
    if not pages[1:]:
        block = ResultBlock(pages[0].names, pages[0].columns)
        return SinglePageRead(_SCOPE, block, 0, len(block), position)
    return MultiPartRead(position, tuple(ResultPage.of(_SCOPE, x.names, x.columns) for x in pages))


class LoggedScan:
    """The next slice of a storage process's deferred scan. `run` executes it, and reports to that process."""

    def __init__(self, work: Slice, run: Callable[[Slice], None]) -> None:
        self.slice, self.run, self.turn = work, run, 0
        # Its reads share the time. The scans that have had the most are the oldest.
        work_each = int(work.served_s * 1e9) // max(work.scan.n_reads, 1)
        self.rank: float = work_each if work_each < LONG_WORK else LONG_WORK + 1 / work_each
        self._retry_s = time.monotonic() + RETRY_S

    def can_proceed(self) -> bool:
        """Return whether the slice would do more than wait for memory, or should ask for that again."""
        return not getattr(self.slice.scan, "is_waiting", False) or time.monotonic() >= self._retry_s

    def is_young(self) -> bool:
        """Return False, since any of its steps can take long."""
        return False


class Readers:
    """Up to `n_threads` threads and a spare one, which start on demand. It is thread-safe.

    While some are idle, `workers` divides the direct scans of the others. `on_fault` receives an unexpected
    exception of their slice, and they then take the log.

    Brief work of the store goes first: for each entry of `foreground`, the long scans use one thread fewer,
    but at least one. A lower priority in the operating system would also put them behind other processes.
    """

    def __init__(self, n_threads: int, workers: Workers, on_fault: Callable[[Exception], None]) -> None:
        self.n_threads, self._workers, self._on_fault = n_threads, workers, on_fault
        self.foreground: dict[object, None] = {}
        """The first slices and the cycles that are running in other threads."""
        self._threads: list[threading.Thread] = []
        self._lock = new_mutex()
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        """Not a condition variable, which loses its next wake-up if Ctrl-C interrupts a notification."""
        self._waiting: list[ReplicaScan] = []
        self._logged: list[LoggedScan] = []
        self._running: set[int] = set()
        """The threads that have a slice, apart from the spare one."""
        self._n_idle = self._turn = 0
        self._is_stopped = False

    @property
    def n_waiting(self) -> int:
        """The direct scans that wait for a thread."""
        return len(self._waiting)

    def is_crowded(self, shape: object) -> bool:
        """Return whether another scan of a shape should take the log."""
        if not self._waiting[executors.TEAM - 1 :]:
            return False
        same = [x for each in self._waiting[:] if each.reads[0][0] is shape for x in each.executions[:1]]
        # Those that await a result cost nothing, and the next is likely to join them.
        if not same or any(each.binding.is_wait_over is not None for each in same):
            return False
        return executors.takes_log(same[0].prepared, len(same))

    def run(self, scan: ReplicaScan) -> None:
        """Start a scan that has no waiter yet, with a first slice in this thread.

        Most scans end within it, and a change of threads would cost more than they do.
        """
        if not self._ends_inline(scan):
            self.submit([scan])

    def resume(self, scans: Sequence[ReplicaScan]) -> None:
        """Like `run`, for scans that have waited for their snapshot. It notifies their waiters."""
        ended, n_long = list[ReplicaScan](), 0
        for each in scans[:INLINE_SCANS]:
            if not each._is_done and self._ends_inline(each):
                ended += (each,)
            elif (n_long := n_long + 1) == INLINE_LONG_SCANS:
                break
        if rest := [each for each in scans if each.executions]:
            self.submit(rest)
        Pending.notify_all(ended)

    def _ends_inline(self, scan: ReplicaScan) -> bool:
        if not scan.is_prepared():
            return False
        try:
            self.foreground[scan] = None
            batches.advance(
                scan.executions, INLINE_WORK, SERIAL if self._waiting or self._running else self._workers
            )
            return scan.settle()
        except Exception as error:  # noqa: BLE001  # The log's path can still answer.
            scan.decline()
            self._on_fault(error)
            return True
        finally:
            del self.foreground[scan]

    def submit(self, scans: Sequence[ReplicaScan]) -> None:
        """Pass scans to the threads."""
        with self._lock:
            if not self._is_stopped and self._wake():
                for each in scans:
                    each.arrival = each.turn = self._turn
                self._waiting += scans
                return
        decline_all(scans)

    def submit_logged(self, scan: LoggedScan) -> None:
        """Pass the slice of a deferred scan to the threads."""
        with self._lock:
            if self._is_stopped:
                return
            if self._wake():
                scan.turn = self._turn
                self._logged.append(scan)
                return
        scan.run(scan.slice)

    def _wake(self) -> bool:
        """Have one more thread look for work; return False if there is none at all."""
        if self._n_idle:
            if self._wakeups.qsize() < self._n_idle:
                self._wakeups.put(None)
        elif len(self._threads) <= self.n_threads:
            try:
                in_one_step(self._add_thread)
            except RuntimeError:  # From Python 3.12, an exit handler cannot start threads.
                return bool(self._threads)
        return True

    def _add_thread(self) -> None:
        name = f"crescando-scan-reader-{len(self._threads)}"
        thread = StoreThread(target=self._work, name=name, daemon=True)
        thread.start()
        self._threads.append(thread)

    def close(self, timeout_s: float) -> None:
        """Decline all direct scans and drop the others, now and later. Wait for the running slices."""
        with self._lock:
            self._is_stopped, waiting, self._waiting, self._logged = True, self._waiting, [], []
            for _ in range(self._n_idle):
                self._wakeups.put(None)
        decline_all(waiting)
        end_s = time.monotonic() + timeout_s
        for thread in self._threads:
            thread.join(max(0.0, end_s - time.monotonic()))

    def _work(self) -> None:
        unfinished: list[ReplicaScan] = []
        while (run_slice := self._next_slice(unfinished)) is not None:
            unfinished = run_slice()
            del run_slice  # An idle thread must not keep results alive.

    def _next_slice(self, unfinished: list[ReplicaScan]) -> Callable[[], list[ReplicaScan]] | None:
        """Queue what the last slice has left, and wait for the next; return None at the end."""
        me = threading.get_ident()
        with self._lock:
            self._running.discard(me)
            if not self._is_stopped:
                self._waiting += unfinished
                unfinished.clear()
            while not self._is_stopped:
                is_spare = bool(self._running) and self._n_occupied() >= self.n_threads
                queued: list[ReplicaScan | LoggedScan] = [*self._waiting, *self._logged]
                ready = [each for each in queued if each.can_proceed()]
                if eligible := [each for each in ready if each.is_young()] if is_spare else ready:
                    self._running.update(() if is_spare else (me,))
                    return self._take(eligible)
                # Nothing reports free memory, so a scan that waits for it is polled.
                timeout_s = RETRY_S if len(ready) < len(queued) else None
                del queued, ready
                self._idle(timeout_s)
        decline_all(unfinished)
        return None

    def _n_occupied(self) -> int:
        return len(self._running) + len(self.foreground)

    def _idle(self, timeout_s: float | None) -> None:
        """Wait for a wake-up, with the lock released."""
        self._n_idle += 1
        self._lock.release()
        try:
            self._wakeups.get(timeout=timeout_s)
        except Empty:
            pass
        finally:
            self._lock.acquire()
            self._n_idle -= 1

    def _take(self, eligible: list[ReplicaScan | LoggedScan]) -> Callable[[], list[ReplicaScan]]:
        """Take the scans of the next slice. Return the function that runs it, and returns those to queue."""
        self._turn += 1
        n_free = max(0, self.n_threads - self._n_occupied())
        first, *others = sorted(eligible, key=_RANK if self._turn % FAIR_TURN else _TURN)
        if isinstance(first, LoggedScan):
            self._logged.remove(first)
            run_slice, n_taken = partial(self._run_logged, first), 1
        else:
            budget = min(max(first.work, FIRST_WORK), SLICE_WORK)
            share = -(-len(eligible) // (n_free + 1))
            batch = _batch(first, others[: min(BATCH_WORK // budget, share) - 1])
            for each in batch:
                each.turn = self._turn
            self._waiting = [each for each in self._waiting if each.turn != self._turn]
            run_slice, n_taken = partial(self._run_direct, batch, budget), len(batch)
        is_any_left = len(eligible) > n_taken
        if is_any_left and n_free:
            self._wake()
        return partial(run_slice, 1 if is_any_left else n_free + 1)

    def _run_logged(self, scan: LoggedScan, n_threads: int) -> list[ReplicaScan]:
        def others_wait() -> bool:
            lacks_threads = n_threads > 1 and self._n_occupied() + n_threads - 1 > self.n_threads
            return bool(self._waiting or self._logged) or lacks_threads or scan.slice.others_wait()

        run_within(n_threads, partial(scan.run, replace(scan.slice, others_wait=others_wait)))
        return []

    def _run_direct(self, batch: list[ReplicaScan], budget: int, n_threads: int) -> list[ReplicaScan]:
        try:
            return self._advance(batch, budget, n_threads)
        except Exception as error:  # noqa: BLE001  # The log's path can still answer.
            self._on_fault(error)
            decline_all(batch)
            return []

    def _advance(self, batch: list[ReplicaScan], budget: int, n_threads: int) -> list[ReplicaScan]:
        """Advance scans in one kernel call and deliver the results; return the unfinished scans."""
        for each in batch:
            if each._is_done:  # It was cancelled.
                each.decline()
        if executions := [x for each in batch for x in each.executions if not x.is_done]:
            if n_threads == 1:
                batches.advance(executions, budget)
            else:
                run_within(n_threads, partial(batches.advance, executions, budget, self._workers))
        if ended := [each for each in batch if not each._is_done and each.settle()]:
            Pending.notify_all(ended)
        return [each for each in batch if each.executions]


def _batch(first: ReplicaScan, others: Sequence[ReplicaScan | LoggedScan]) -> list[ReplicaScan]:
    """Return a scan with the next ones that can share its slice."""
    batch = [first]
    # A preparation can take long, so nothing else waits for it.
    for each in others if first.is_prepared() else ():
        if isinstance(each, LoggedScan) or each.work >= 2 * first.work + FIRST_WORK or not each.is_prepared():
            break
        batch.append(each)
    return batch


def decline_all(scans: Sequence[ReplicaScan]) -> None:
    """Leave scans to the log, and notify their waiters."""
    for each in scans:
        each.decline()
    Pending.notify_all(scans)
