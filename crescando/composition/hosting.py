"""Start, look up and stop the cluster processes of one embedded store or node.

All of them share one event loop. Scan cycles run in a scan thread and return their results to the loop. While
that thread is idle, a brief cycle runs in the loop itself, which saves two thread switches. Deferred scans
(long reads that run in slices, apart from the cycles) run in `readers`.

Except for `identify`, `checkpoint` and `on_direct_fault`, methods must be called in the loop's thread.
"""

import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from time import sleep
from typing import TYPE_CHECKING, Any, cast

import msgspec

from crescando.client.memory.pool import POOL
from crescando.common.clock import perf_counter
from crescando.common.lazy import lazy_import
from crescando.common.logs import get_logger
from crescando.composition.memory_budget import BUDGET, default_bytes
from crescando.composition.naming import ProcessName, identify
from crescando.composition.readers import DirectTotals, LoggedScan, Readers
from crescando.composition.runtime.loop import LoopThread
from crescando.composition.runtime.pump import Pump
from crescando.composition.runtime.scan_threads import ScanThreads, other_threads_s, worked_s
from crescando.composition.sole_replica import SoleReplica
from crescando.consensus.plugin import refusal
from crescando.engine.atomic_writes import can_speculate
from crescando.engine.base import Engine
from crescando.engine.parallel import Workers
from crescando.errors import ClosedError, CrescandoError, DiskError
from crescando.process import ProcessCore
from crescando.roles.storage.core import Storage
from crescando.roles.storage.cycles import CycleResult, CycleWork
from crescando.roles.storage.persistence import Persistence
from crescando.roles.storage.scheduler.backpressure import MEASURE_S, MemoryGauge
from crescando.roles.storage.scheduler.deferred import Slice, SliceResult
from crescando.roles.supervisor.core import Supervisor
from crescando.routing.ecast.router import Router
from crescando.transport.base import Transport
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.composition.runtime.metering import Meter
    from crescando.roles.protocol import discovery
else:
    lazy_import(globals(), "crescando.roles.protocol", "discovery")

logger = get_logger(__name__)

SURVIVES_SCAN_FAULTS = True
"""Whether an exception in a deferred or direct scan fails only a read."""


def log_scan_fault(error: Exception) -> None:
    """Log the exception of a deferred scan without its message, which may contain row values."""
    stack = "".join(traceback.format_tb(error.__traceback__))
    logger.error("a scan failed: %s\n%s", type(error).__name__, stack)


class HostedProcess(msgspec.Struct):
    """A process's core, the pump that drives it and, for a storage process, its engine.

    After the process stops, these are None and `reason` says why. `cycle_s` is the total time spent in scans.
    """

    core: ProcessCore | None
    pump: Pump | None
    engine: Engine | None = None
    reason: str = ""
    cycle_s: float = 0.0

    @property
    def is_running(self) -> bool:
        """Whether the process has not stopped."""
        return self.pump is not None and self.pump.is_running

    def release(self, reason: str) -> None:
        """Release the state of a stopped process, which may be large, and record why it stopped."""
        if isinstance(self.core, Storage):
            BUDGET.leave(self.core.memory)
        self.core = self.pump = self.engine = None
        self.reason = reason


class Processes:
    """All processes that have been started here, in start order, including stopped ones.

    `meter`, if given, measures the CPU time of each layer.
    """

    def __init__(
        self,
        loop: LoopThread,
        transport: Transport,
        scanner: ScanThreads,
        workers: Workers,
        meter: Meter | None = None,
    ) -> None:
        self._loop = loop
        self._transport = transport
        self._scanner, self._workers = scanner, workers
        self.readers = Readers(workers.width, workers, self.on_direct_fault)
        """Its owner must close them."""
        self._meter = meter
        self.sole_replica: SoleReplica | None = None
        """If set, the first storage process keeps it up to date."""
        self._n_scanning = 0  # Cycles submitted to the scan thread and not yet returned.
        self.on_disk_error: Callable[[DiskError], object] | None = None
        self._hosted: dict[ProcessId, HostedProcess] = {}

    def __getitem__(self, process: ProcessId) -> HostedProcess:
        return self._hosted[process]

    def __iter__(self) -> Iterator[ProcessId]:
        return iter(self._hosted)

    def values(self) -> Iterator[HostedProcess]:
        """Iterate over a copy, so that processes may start meanwhile."""
        return iter(list(self._hosted.values()))

    def of_role(self, role: str) -> tuple[ProcessId, ...]:
        """Return the latest incarnation of each node of a role."""
        return tuple({process.node: process for process in self._hosted if process.role == role}.values())

    def running_routers(self) -> Iterator[Router[Any]]:
        """Yield the cores of the running routers."""
        for hosted in self.values():
            if hosted.is_running and isinstance(hosted.core, Router):
                yield hosted.core

    def leader(self) -> Router[Any] | None:
        """Return the running router that claims leadership with the highest ballot."""
        leaders = (router for router in self.running_routers() if router.broadcast.is_leader)
        return max(leaders, key=lambda router: router.broadcast.ballot, default=None)

    def refusal(self, capability: type) -> str:
        """Return the error message if the routers' consensus plug-in lacks a capability."""
        return next((refusal(router.broadcast, capability) for router in self.running_routers()), "")

    def change_routers(self, *, add: ProcessId | None = None, remove: ProcessId | None = None) -> str:
        """Propose a change of the router group; return why it cannot be proposed here, or an empty string."""
        leader = self.leader()
        if leader is None:
            return discovery.NO_LEADER
        members = leader.broadcast.membership.members
        if (add is None or add in members) and remove not in members:
            return ""
        problem = leader.change_routers(add=add, remove=remove)
        pump = self._hosted[leader.me].pump
        if pump is not None:
            pump.schedule_turn()
        return problem

    def command_consensus(self, words: tuple[str, ...]) -> str:
        """Pass an administrator's command to the consensus plug-in; return why it was not accepted."""
        for router in self.running_routers():
            if not hasattr(router.broadcast, "command"):
                return "the cluster's consensus plug-in has no commands"
            problem: str | None = router.broadcast.command(words)
            if problem is not None:
                if (pump := self._hosted[router.me].pump) is not None:
                    pump.schedule_turn()
                return problem
        return discovery.NO_LEADER

    def next_incarnation(self, former: ProcessId) -> ProcessId:
        """Return the identity with which a process restarts."""
        incarnations = (p.incarnation for p in self._hosted if (p.role, p.node) == (former.role, former.node))
        return ProcessId(former.role, former.node, max(incarnations) + 1)

    def counters(self) -> dict[ProcessId, dict[str, int]]:
        """Return the monitoring counters of each running process."""
        counters: dict[ProcessId, dict[str, int]] = {}
        direct = {} if self.sole_replica is None else self.sole_replica.totals
        for me, hosted in list(self._hosted.items()):
            core = hosted.core
            if isinstance(core, Storage) and hosted.engine is not None:
                counters[me] = {
                    **hosted.engine.statistics(),
                    **direct.get(me, DirectTotals()).counters(),
                    "pins": len(core.pins),
                    "backup_time": core.pins.backup_time,
                    "queued": core.n_queued,
                    "commits": core.certifier.n_commits,
                    "aborts": core.certifier.n_aborts,
                    "feeds": core.feeds.n_readers,
                    "feed_lag": core.feeds.lag,
                    "cycle_us": int(hosted.cycle_s * 1e6),
                    "longest_cycle_us": int(core.longest_cycle_s * 1e6),
                    "memory_bytes": core.memory.n_bytes,
                    "memory_limit": core.memory.limit_bytes,
                    "is_full": int(core.memory.is_full),
                    **POOL.counters(),
                }
            elif isinstance(core, Router):
                counters[me] = {
                    "learned_instances": core.broadcast.learned,
                    "unstable_bytes": core.window.n_bytes,
                    "pending": core.n_pending,
                    "leads": int(core.broadcast.leader == core.me),
                }
            elif isinstance(core, Supervisor):
                counters[me] = {
                    "watched": core.n_watched,
                    "silent": core.n_silent,
                    "suspicions": core.suspicions,
                }
            if self._meter is not None and hosted.is_running:
                counters.setdefault(me, {}).update(self._meter.counters())
        return counters

    def run(
        self,
        core: ProcessCore,
        engine: Engine | None = None,
        *,
        ended: Callable[[], object] = lambda: None,
        n_local: int = 1,
    ) -> None:
        """Start a process; `ended` is called if it stops by itself.

        `n_local` is the number of storage nodes that share this host's memory.
        """
        if isinstance(core, Storage):
            self._share_memory(core.memory, engine, n_local)
            core.deferred.n_threads = self.readers.n_threads
            core.activity.clock = other_threads_s
        meter = self._meter
        if meter is not None:
            meter_layers(meter, core)

        # Looked up on the class: the adapter of a plug-in, which may block, has no such method.
        is_brief = getattr(type(engine), "is_brief", None)
        defers_all = getattr(type(engine), "defers_all", None)

        def runs_inline(work: CycleWork) -> bool:
            """Accept a light cycle if no scan is running and the engine finds it brief or defers it all."""
            if self._n_scanning or not is_brief:
                return False
            if not (work.is_bare or work.has_only_operations):
                is_inline = is_brief(hosted.engine, work.operations) and work.pins.is_brief()
                work.defers = not is_inline
                return is_inline
            if is_brief(hosted.engine, work.steps[0]):
                work.defers = False
                return True
            return defers_all is not None and defers_all(hosted.engine, work.steps[0])

        def execute(work: CycleWork | Slice) -> None:
            if hosted.engine is None:
                return
            if isinstance(work, Slice):
                self.readers.submit_logged(LoggedScan(work, partial(self._run_slice, hosted, pump)))
                return
            engine = hosted.engine
            if replica is not None:
                replica.close_for_cycle(cast(Storage, core), engine)
            is_light = work.is_light and runs_inline(work)
            is_inline = is_light or (
                replica is not None and not self._n_scanning and replica.runs_inline(work, engine)
            )
            # Reading the CPU clock is a system call, too expensive for a single operation.
            is_single = is_light and len(work.operations) + len(work.pins.reads) <= 1
            scan = partial(work.run, engine, perf_counter, None if is_single else worked_s)
            if replica is not None and not is_light:
                scan = partial(replica.timed, scan)
            if is_inline:
                try:
                    result = (scan if meter is None else meter.timed_inline(scan))()
                except DiskError as error:
                    self._fail(pump, error)
                else:
                    self._finish(hosted, pump, result)
                return
            self._n_scanning += 1
            if self.sole_replica is not None:
                self.readers.foreground[self._scanner] = None
            self._scanner.submit(
                scan if meter is None else meter.timed_scan(scan), partial(self._on_executed, hosted, pump, 1)
            )

        def stopped(reason: str) -> None:
            self._release(hosted, reason)
            ended()

        replica = take_work = after_turn = None
        if self.sole_replica is not None and isinstance(core, Storage) and not self.of_role("storage"):
            replica, after_turn = self.sole_replica, partial(self.sole_replica.update, core, engine)
            core.deferred.engine_access = replica.lock
            take_work = core.take_work  # Its peers share the loop, so they cannot run during a cycle anyway.
        if isinstance(core, Storage):
            core.certifier.can_speculate = can_speculate(engine)
            core.staging.removals_refusal = getattr(engine, "removals_refusal", "")
            core.staging.deletion_refusal = getattr(engine, "deletion_refusal", "")
        scheduler = self._loop.scheduler
        pump = Pump(
            core,
            self._transport,
            scheduler,
            execute=execute,
            take_work=take_work,
            after_turn=after_turn,
            stopped=stopped,
        )
        hosted = self._hosted[core.me] = HostedProcess(core, pump, engine)
        if on_untidy := getattr(type(engine), "on_untidy", None):
            on_untidy(engine, partial(self._request_upkeep, hosted))
        pump.start()

    def _request_upkeep(self, hosted: HostedProcess) -> None:
        """Pass on the request of a read, in any thread, that its engine should be tidied."""

        def request() -> None:
            if hosted.pump is not None and isinstance(hosted.core, Storage):
                hosted.core.request_upkeep(self._loop.scheduler.now_s())
                hosted.pump.schedule_turn()

        with suppress(ClosedError):
            self._loop.call_threadsafe(request)

    def _share_memory(self, memory: MemoryGauge, engine: Engine | None, n_local: int) -> None:
        """Set the default limit of a storage process if it has none, and pass the pool to its engine."""
        is_explicit = memory.is_limited
        if not is_explicit:
            BUDGET.join(memory, default_bytes(n_local))
            self._track_budget(memory)
        if limit_memory := getattr(type(engine), "limit_memory", None):
            limit_memory(engine, memory.limit_bytes // 2)
        if use_pool := getattr(type(engine), "use_pool", None):
            use_pool(engine, POOL, keeps_join_limit=is_explicit)

    def _run_slice(self, hosted: HostedProcess, pump: Pump, work: Slice) -> None:
        """Run a slice of a deferred scan in a reader's thread, and pass its result to the loop."""
        if use_stopwatch := getattr(work.scan, "use_stopwatch", None):
            began_s, n_threads = worked_s(), self._workers.width
            use_stopwatch(lambda: n_threads * (worked_s() - began_s))
        resume = partial(
            work.run, clock=perf_counter, on_fault=log_scan_fault if SURVIVES_SCAN_FAULTS else None
        )
        try:
            result = (resume if self._meter is None else self._meter.timed_scan(resume))()
        except Exception as error:  # noqa: BLE001  # It stops the process.
            self._on_executed(hosted, pump, 0, None, error)
        else:
            self._on_executed(hosted, pump, 0, result, None)

    def on_direct_fault(self, error: Exception) -> None:
        """Handle the exception of a scan that has skipped the log, in any thread."""
        log_scan_fault(error)
        if not SURVIVES_SCAN_FAULTS:
            reason = f"{type(error).__name__}: {error}"
            with suppress(CrescandoError):
                self._loop.call_threadsafe(lambda: self.stop(self.of_role("storage")[0], reason))

    def _track_budget(self, memory: MemoryGauge) -> None:
        """Recompute a default memory limit periodically until its process stops."""
        if BUDGET.update(memory):
            agenda = self._loop.scheduler
            agenda.call_at(agenda.now_s() + MEASURE_S, partial(self._track_budget, memory))

    def checkpoint(self, timeout_s: float, *, trims: bool = True) -> bool:
        """Checkpoint every durable storage process; return False on timeout. This blocks the caller."""

        def durable() -> Iterator[tuple[Persistence, Pump]]:
            for hosted in self.values():
                if hosted.pump and isinstance(hosted.core, Storage) and hosted.core.persistence:
                    yield hosted.core.persistence, hosted.pump

        def request() -> None:
            for persistence, pump in durable():
                persistence.request_checkpoint()
                pump.schedule_turn()

        deadline_s = perf_counter() + timeout_s
        self._loop.call(request)
        while not self._loop.call(lambda: all(each.is_done(trimmed=trims) for each, _ in durable())):
            if perf_counter() > deadline_s:
                return False
            sleep(0.005)
        return True

    def stop(self, process: ProcessId, reason: str) -> None:
        """Stop a process as if it had crashed, discarding its state."""
        hosted = self._hosted[process]
        if hosted.pump is not None and hosted.pump.is_running:
            hosted.pump.stop()
            self._release(hosted, reason)

    def _release(self, hosted: HostedProcess, reason: str) -> None:
        if self.sole_replica is not None:
            self.sole_replica.fail()
        hosted.release(reason)

    def _finish(self, hosted: HostedProcess, pump: Pump, result: CycleResult | SliceResult) -> None:
        if type(result) is CycleResult and result.n_bytes and isinstance(hosted.core, Storage):
            BUDGET.update(hosted.core.memory)
        hosted.cycle_s += result.took_s
        pump.executed(result)
        if type(core := hosted.core) is Storage and core.slow_cycle:
            logger.info("%s: %s", core.me, core.slow_cycle)
            core.slow_cycle = ""

    def _fail(self, pump: Pump, error: Exception) -> None:
        """Stop a process instead of reporting a result, since replicas may not fail in the same way."""
        if isinstance(error, DiskError) and pump.is_running and self.on_disk_error is not None:
            self.on_disk_error(error)
        pump.fail(error)

    def _on_executed(
        self, hosted: HostedProcess, pump: Pump, n_cycles: int, result: Any, error: Exception | None
    ) -> None:
        """Pass the result of a cycle or deferred slice from its scan thread to the loop."""

        def deliver() -> None:
            self._n_scanning -= n_cycles
            if not self._n_scanning:
                self.readers.foreground.pop(self._scanner, None)
            if n_cycles and self.sole_replica is not None and self.sole_replica.has_waiting_scans:
                cast(Storage, hosted.core).on_waiting_scan()
            if error is None:
                self._finish(hosted, pump, result)
            else:
                self._fail(pump, error)

        with suppress(CrescandoError):
            # Raised if the loop has stopped, in which case the result is not needed.
            self._loop.call_threadsafe(deliver)

    def identify(self, process: ProcessName) -> ProcessId:
        """Look up a process by name; raise `SpecError` if there is none."""
        return identify(process, self._hosted)


def meter_layers(meter: Meter, core: ProcessCore) -> None:
    """Attribute a process's CPU time to the layers "ordering" and "roles"."""
    multicast = getattr(core, "multicast", None)
    meter.instrument("ordering" if isinstance(core, Router) else "roles", core)
    if multicast is not None:
        meter.instrument("ordering", multicast)
