"""The threads in which storage processes scan.

`ScanThreads` runs whole cycles, and a `HelperPool` runs the parts of one cycle in parallel. Both use daemon
threads, because the standard executor refuses work once the interpreter begins to exit, when a store that was
never closed still has to execute its pending operations.
"""

import itertools
import threading
import weakref
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from typing import Any

from crescando.common.clock import time
from crescando.common.threads import StoreThread
from crescando.composition.runtime.affinity import ThreadAffinity

_local = threading.local()
"""Per thread, `helped_s`: over all its jobs, the CPU time that the busiest thread used beyond its own."""


def worked_s() -> float:
    """Return the CPU time on the calling thread's critical path: its own, plus `helped_s`."""
    return time.thread_time() + float(getattr(_local, "helped_s", 0.0))


def other_threads_s() -> float:
    """Return the CPU time of all threads but the calling one, including those of an engine plug-in."""
    return time.process_time() - time.thread_time()


def run_within[T](n_threads: int, work: Callable[[], T]) -> T:
    """Call `work`, for which a `HelperPool` has at most `n_threads`, because other scans occupy the rest."""
    _local.n_threads = n_threads
    try:
        return work()
    finally:
        del _local.n_threads


Done = Callable[[Any, Exception | None], None]
"""Called in the scan thread with the result or the exception."""


class ScanThreads:
    """A pool of `n` threads that start work in submission order."""

    def __init__(self, n: int, name: str = "crescando-scan") -> None:
        self._work: SimpleQueue[tuple[Callable[[], Any], Done] | None] = SimpleQueue()
        self._is_closed = False
        self._threads = [StoreThread(target=self._run, name=f"{name}-{i}", daemon=True) for i in range(n)]
        for thread in self._threads:
            thread.start()

    def submit(self, work: Callable[[], Any], done: Done) -> None:
        """Queue work and its callback. Work that has not started by `close` is dropped without a callback."""
        self._work.put((work, done))

    def close(self, timeout_s: float) -> None:
        """Drop the queued work and join the threads once they finish their current work."""
        self._is_closed = True
        for _ in self._threads:
            self._work.put(None)
        end_s = time.monotonic() + timeout_s
        for thread in self._threads:
            thread.join(max(0.0, end_s - time.monotonic()))

    def _run(self) -> None:
        while (item := self._work.get()) is not None:
            if self._is_closed:
                continue
            work, done = item
            try:
                result = work()
            except Exception as error:  # noqa: BLE001  # Passed to the callback.
                done(None, error)
            else:
                done(result, None)
            # An idle thread must not keep the last cycle's rows alive.
            del item, work, done
            result = None


class HelperPool:
    """An `engine.parallel.Workers` that runs `width` tasks at once: in the caller and ``width - 1`` helper
    threads.

    The caller waits only for tasks that a helper has begun, so a helper that gets no CPU causes no delay.
    Several threads may call `run` concurrently.
    """

    def __init__(self, width: int) -> None:
        self._width = width
        self._jobs: SimpleQueue[_Job[Any] | None] = SimpleQueue()
        self._affinities: list[ThreadAffinity] = []
        """One per helper, used to wake it on a CPU other than the caller's."""
        self._helpers = [
            StoreThread(
                target=_run_helper,
                args=(self._jobs, self._affinities),
                name=f"crescando-scan-part-{i}",
                daemon=True,
            )
            for i in range(1, width)
        ]
        for helper in self._helpers:
            helper.start()
        self._stop_helpers = weakref.finalize(self, _stop_helpers, self._jobs, len(self._helpers))

    @property
    def width(self) -> int:
        """The number of tasks that run at once for the calling thread; see `run_within`."""
        return min(self._width, getattr(_local, "n_threads", self._width))

    def run[T](self, tasks: Sequence[Callable[[], T]]) -> list[T]:
        """Run the tasks and return their results in order."""
        n_helpers = min(len(tasks) - 1, self.width - 1, len(self._helpers))
        if n_helpers <= 0:
            return [task() for task in tasks]
        job = _Job(tasks)
        for affinity in self._affinities:
            affinity.avoid_caller_cpu()
        for _ in range(n_helpers):
            self._jobs.put(job)
        begin_s = time.thread_time()
        job.work()
        own_s = time.thread_time() - begin_s
        results = job.results()
        _local.helped_s = getattr(_local, "helped_s", 0.0) + max(0.0, job.longest_s - own_s)
        return results

    def close(self, timeout_s: float) -> None:
        """Stop the helpers. Later calls of `run` use the calling thread only."""
        helpers, self._helpers = self._helpers, []
        self._stop_helpers()
        end_s = time.monotonic() + timeout_s
        for helper in helpers:
            helper.join(max(0.0, end_s - time.monotonic()))


def _run_helper(jobs: SimpleQueue[_Job[Any] | None], affinities: list[ThreadAffinity]) -> None:
    # Holds no reference to the pool, so that an unreferenced pool is finalised and stops its helpers.
    affinity = ThreadAffinity()
    affinities.append(affinity)
    affinity.on_sleep()
    while (job := jobs.get()) is not None:
        affinity.on_wake()
        job.work()
        # An idle helper must not keep the last scan's rows alive.
        del job
        affinity.on_sleep()


def _stop_helpers(jobs: SimpleQueue[_Job[Any] | None], n_helpers: int) -> None:
    for _ in range(n_helpers):
        jobs.put(None)


class _Job[T]:
    """A list of tasks that several threads claim one at a time."""

    def __init__(self, tasks: Sequence[Callable[[], T]]) -> None:
        self._tasks = tasks
        self._indexes = itertools.count()
        self._results: dict[int, T] = {}
        self._errors: dict[int, BaseException] = {}
        self.longest_s = 0.0
        """The highest CPU time that any thread has spent on the job."""
        self._done: SimpleQueue[None] = SimpleQueue()

    def work(self) -> None:
        """Run tasks until all have been claimed."""
        begin_s = time.thread_time()
        while (index := next(self._indexes)) < len(self._tasks):
            try:
                self._results[index] = self._tasks[index]()
            except BaseException as error:  # noqa: BLE001  # Re-raised in the calling thread.
                self._errors[index] = error
            # A race may lose an update, which is harmless: the time is only an estimate for later cycles.
            self.longest_s = max(self.longest_s, time.thread_time() - begin_s)
            self._done.put(None)

    def results(self) -> list[T]:
        """Wait for all tasks; return their results, or raise the exception of the lowest failed index."""
        for _ in self._tasks:
            self._done.get()
        if self._errors:
            raise self._errors[min(self._errors)]
        return [self._results[index] for index in range(len(self._tasks))]
