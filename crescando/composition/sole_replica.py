"""Serve reads without the log, if this process has the only copy of all data.

While the only storage process has executed and logged everything that it has received, its engine reflects
every acknowledged write and nothing that a crash could undo.

The replica is closed before the engine changes and before the process confirms a delivery, and opened again
after the turn in which the process becomes idle. A scan takes its snapshot while the replica is open, and
then runs in `readers`. If it arrives during a cycle, it waits until the replica opens, or until the end of a
later cycle that has left nothing queued. Any other read that finds the replica closed takes the log.

Benchmarks for the thresholds: ``bench-oltp``, ``bench-dashboards`` and ``bench-tenants``.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, cast

from crescando.client.execution.direct import Reads
from crescando.common.clock import perf_counter
from crescando.common.lazy import lazy_import
from crescando.common.threads import new_mutex
from crescando.composition.readers import DirectTotals, Readers, ReplicaScan, decline_all
from crescando.compute.statement.shape import JoinShape, Shape
from crescando.engine.base import Engine
from crescando.engine.scan.engine import ScanEngine
from crescando.roles.storage.core import Storage
from crescando.roles.storage.cycles import CycleResult, CycleWork
from crescando.routing.rubberband.config import Rubberband
from crescando.types import FULL_RING, Position, ProcessId

if TYPE_CHECKING:
    from crescando.client.execution.local_rows import outcome_of
    from crescando.engine.scan import executors
else:
    lazy_import(globals(), "crescando.client.execution.local_rows", "outcome_of")
    lazy_import(globals(), "crescando.engine.scan", "executors")

INLINE_S = 0.02
"""After a cycle that took longer, as on a slow disk, the next one runs in the scan thread."""

CYCLES_MAX = 3
"""Scans take the log if more cycles in a row leave operations queued."""

CROWD_S = 1.0
"""How long a crowd is remembered. Its clients are answered together, so for a moment none is waiting."""


class SoleReplica:
    """Any thread may call `read`, `scan`, `watch` and `approximate_rows`; the rest belongs to the loop."""

    def __init__(self, readers: Readers) -> None:
        self._readers = readers
        self._totals = DirectTotals()
        self.totals: dict[ProcessId, DirectTotals] = {}
        """Those of each process that has been the sole replica."""
        self._postponed: list[ReplicaScan] | None = None
        """The scans that wait for the replica to open; None if new ones must not wait."""
        self._n_due = 0
        """How many of them arrived before the running cycle, if that brings the engine to `_position`."""
        self._n_cycles = 0
        """The latest cycles in a row that have left operations queued."""
        self.lock = new_mutex()
        """Held to use the engine while the replica is open."""
        self._engine: ScanEngine | None = None
        self._sole_engine: ScanEngine | None = None
        """Like `_engine`, but also during a cycle."""
        self._position = 0
        self._crowded_until_s = 0.0
        self._joining: set[int] = set()
        """The ids of the shapes whose latest program showed that they gain by joining a crowd."""
        self._cycle_s = 0.0
        self._config: object = None
        self._is_sole = self._has_failed = False

    def read(self, shape: Shape, parameters: tuple[Any, ...]) -> tuple[int, list[tuple[Any, ...]]] | None:
        """Return the last position that the rows reflect, and their physical values."""
        if self._engine is None:
            return None
        began_s = perf_counter()
        if (is_crowded := began_s < self._crowded_until_s) and id(shape) in self._joining:
            return None
        with self.lock:
            engine = self._engine
            rows = None if engine is None else engine.read_keys(shape, parameters, is_crowded=is_crowded)
            if rows is None:
                return None
            self._totals.n_lookups += 1
            self._totals.lookup_s += perf_counter() - began_s
            return self._position, rows

    def scan(self, reads: Reads, n_logged: int) -> ReplicaScan | None:
        """Start reads of one state, while other operations are in the log; see `Backend.scan_now`."""
        now_s, shape = perf_counter(), reads[0][0]
        if n_logged + self._readers.n_waiting + len(self._postponed or ()) > executors.CROWD_OF_TABLE:
            if now_s >= self._crowded_until_s:
                self._joining = set()
            self._crowded_until_s = now_s + CROWD_S
        if (now_s < self._crowded_until_s and id(shape) in self._joining) or self._readers.is_crowded(shape):
            return None
        scan = ReplicaScan(reads=reads, totals=self._totals, began_s=now_s)
        with self.lock:
            if self._engine is None:
                if self._postponed is None:
                    return None
                self._postponed.append(scan)
                return scan
            self._begin(scan, self._engine)
        if not scan._is_done:
            self._readers.run(scan)
        return scan

    def watch(self, tables: Sequence[int]) -> Callable[[], bool] | None:
        """See `Backend.watch`."""
        if (engine := self._sole_engine) is None:
            return None
        is_unchanged = engine.watch(tables)
        return lambda: is_unchanged() and self._sole_engine is engine

    def approximate_rows(self, table: int) -> int | None:
        """See `Backend.approximate_rows`."""
        engine = self._sole_engine
        return None if engine is None else engine.approximate_rows(table)

    def _begin(self, scan: ReplicaScan, engine: ScanEngine) -> None:
        """Take the snapshot of a scan or set its result, without notifying the waiter."""
        scan.position = Position(self._position + 1)
        shape, parameters = scan.reads[0]
        is_plain = type(shape) is not JoinShape and not scan.reads[1:]
        is_crowded = scan.began_s < self._crowded_until_s
        if is_plain and (rows := engine.read_keys(shape, parameters, is_crowded=is_crowded)) is not None:
            scan.is_lookup = True
            self._totals.n_lookups += 1
            self._totals.lookup_s += perf_counter() - scan.began_s
            scan.fulfil([outcome_of(shape, rows, scan.position)])
        elif (executions := engine.begin_reads(scan.reads)) is not None:
            scan.executions = executions
            if is_crowded and is_plain and executors.joins_crowd(executions[0].prepared):
                self._joining.add(id(shape))
        else:
            scan.fulfil(None)

    @property
    def has_waiting_scans(self) -> bool:
        """Whether scans wait for the replica to open."""
        return bool(self._postponed)

    def runs_inline(self, work: CycleWork, engine: Engine) -> bool:
        """Return whether a cycle should run in the loop, flush included. No other process waits for that."""
        is_quick = self._is_sole and work.is_small and self._cycle_s < INLINE_S
        return is_quick and type(engine) is ScanEngine and engine.are_by_key(work.shapes)

    def timed(self, cycle: Callable[[], CycleResult]) -> CycleResult:
        """Run a cycle in any thread, and record its duration."""
        began_s, result = perf_counter(), cycle()
        self._cycle_s = perf_counter() - began_s
        return result

    def close_for_cycle(self, storage: Storage, engine: Engine) -> None:
        """Close before a cycle runs. The scans that have waited for the previous one begin first."""
        is_complete = storage.has_empty_queue and self._may_serve(storage, engine)
        self._n_cycles = 0 if is_complete else self._n_cycles + 1
        with self.lock:
            begun = self._begin_postponed(self._n_due, cast(ScanEngine, engine)) if self._n_due else None
            if self._postponed is None and (is_complete or self._engine is not None):
                self._postponed = []
            self._engine, self._position = None, storage.multicast.delivered
            self._n_due = len(self._postponed or ()) if is_complete else 0
        if begun:
            self._submit(begun)
        if self._n_cycles > CYCLES_MAX:
            self.close()

    def close(self) -> None:
        """Wait for the read in progress, and refuse further ones."""
        if self._engine is not None or self._postponed is not None:
            with self.lock:
                postponed, self._engine, self._postponed, self._n_due = self._postponed, None, None, 0
            decline_all(postponed or ())

    def fail(self) -> None:
        """Close for good, because a process has stopped. Reads must then report an outage as writes do."""
        self._has_failed, self._sole_engine = True, None
        self.close()

    def update(self, storage: Storage, engine: Engine | None) -> None:
        """Open or close after a turn of a storage process."""
        if not (storage.is_current and self._may_serve(storage, engine)):
            if self._postponed is None or not storage.is_busy:
                self.close()
        elif self._postponed is None:
            self._position, self._engine = storage.multicast.delivered, cast(ScanEngine, engine)
        else:
            self._reopen(storage.multicast.delivered, cast(ScanEngine, engine))

    def _may_serve(self, storage: Storage, engine: Engine | None) -> bool:
        """Return whether the process has the only copy of all data, in an engine that runs programs."""
        if (config := storage.config) is not self._config:
            self._config = config
            # A routing plug-in may refuse or count reads.
            self._is_sole = (
                type(config) is Rubberband
                and config.storages == {storage.me}
                and config.owned_arcs(storage.me) == (FULL_RING,)
                and type(engine) is ScanEngine
            )
            if self._is_sole:
                self._totals = self.totals.setdefault(storage.me, DirectTotals())
        may_serve = self._is_sole and not self._has_failed
        self._sole_engine = cast(ScanEngine, engine) if may_serve else None
        return may_serve

    def _reopen(self, position: int, engine: ScanEngine) -> None:
        """Open after a cycle, and start the scans that have waited for it."""
        with self.lock:
            self._position = position
            begun = self._begin_postponed(len(self._postponed), engine) if self._postponed else None
            self._engine, self._postponed = engine, None
        self._n_due = self._n_cycles = 0
        if begun:
            self._submit(begun)

    def _begin_postponed(self, n_scans: int, engine: ScanEngine) -> list[ReplicaScan]:
        """Begin and return the oldest waiting scans. The caller holds the lock."""
        assert self._postponed is not None
        scans = self._postponed[:n_scans]
        for each in scans:  # If one raises, `fail` declines them all.
            self._begin(each, engine)
        del self._postponed[:n_scans]
        return scans

    def _submit(self, begun: list[ReplicaScan]) -> None:
        answered = [each for each in begun if not each.executions]
        if len(answered) < len(begun):
            self._readers.resume([each for each in begun if each.executions])
        ReplicaScan.notify_all(answered)
