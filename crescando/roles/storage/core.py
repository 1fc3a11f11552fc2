"""The state machine of a storage process: executes delivered operations and sends results to clients.

`Storage.flush` queues deliveries (`deliveries`), selects a cycle (`scheduler`) and hands it to the driver
(`cycles`). `Storage.on_executed` passes the results to `reporting`. Reads that bypass the log are in
`leased_reads`; range transfers, loads and pins are in `bulk`. `maintenance` has cycles of its own.

Invariants:

- Operations take effect as if executed in log order. One cycle runs at a time; later arrivals wait.
- Configuration messages are applied one by one, because they determine the tables and their owners.
- While the queue is over budget, confirmations are withheld and reads that bypass the log are refused.
- A turn attends to *side work* (loads, transfers, pins, deferred scans, votes, basic reads and diagnostics)
  only between `_wake`, which precedes every input that can create some, and the turn that finds none left.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from crescando.catalog.differences import changes
from crescando.common.lazy import lazy_import
from crescando.compute.statement.shape import ColumnRef, Kind, Operation, Projection, Shape, decode_parameters
from crescando.engine.base import Explained, Failed, FormerRows, Results
from crescando.process import Output, Usage, earliest
from crescando.roles.limits import StorageLimits
from crescando.roles.membership import ConfigFollower, Retirement, submit_config
from crescando.roles.protocol.branches import EndPreparation, Estimate, LongTables, Prepare, Waiting
from crescando.roles.protocol.commits import CommitCertificate
from crescando.roles.protocol.feeds import Changed
from crescando.roles.protocol.loads import ChunkData, ChunkEntry, ChunkUnknown, FetchChunk, StagingRequest
from crescando.roles.protocol.messages import (
    SIZE_RANGES_MAX,
    Attach,
    CancelReads,
    Explain,
    ExplainReply,
    Inquire,
    OutcomesAck,
    PageCredit,
    Ping,
    PinRequest,
    Pong,
    ReadBasic,
    ReadPinned,
    ReadReplica,
    Retire,
    SizeReply,
    SizeRequest,
)
from crescando.roles.protocol.migration import (
    FetchParts,
    ProgressRequest,
    TransferHeader,
    TransferPart,
    TransferUnknown,
)
from crescando.roles.protocol.requests import Explanation
from crescando.roles.protocol.samples import SampleRequest
from crescando.roles.protocol.vacuum import VacuumRequest
from crescando.roles.storage.activity import Activity
from crescando.roles.storage.bulk.migration import RangeTransfers
from crescando.roles.storage.bulk.migration_worker import TableChange, TransferWorker
from crescando.roles.storage.bulk.pin_reads import PinReads
from crescando.roles.storage.bulk.pin_worker import TakePin
from crescando.roles.storage.bulk.pins import PinManager
from crescando.roles.storage.bulk.preparations import Preparations
from crescando.roles.storage.bulk.staging import LoadStaging, work_of
from crescando.roles.storage.certification import Certifier, transaction_refusal
from crescando.roles.storage.cycles import CycleResult, CycleWork, ExplainJob
from crescando.roles.storage.deliveries import MALFORMED, DeliveryDecoder
from crescando.roles.storage.digests import DigestJob, Rehearsal
from crescando.roles.storage.feeds import Feeds, Gap, StartFollowing
from crescando.roles.storage.leased_reads import NO_LEASE, LeasedReads
from crescando.roles.storage.maintenance import MaintenancePacer, MaintenanceWork, SizeJob
from crescando.roles.storage.persistence import POLL_S, Journal, LogConfig, Persistence
from crescando.roles.storage.reporting import Reporter
from crescando.roles.storage.samples import SAMPLES_MAX, SampleJob
from crescando.roles.storage.scheduler.admission import Admitted
from crescando.roles.storage.scheduler.backpressure import Backpressure, MemoryGauge
from crescando.roles.storage.scheduler.budget import CycleBudget, CycleStats
from crescando.roles.storage.scheduler.deferred import DeferredScans, SliceResult
from crescando.roles.storage.slow_cycles import SLOW_CYCLE_S, described
from crescando.roles.storage.vacuum import VACUUMS_MAX, VacuumJob
from crescando.routing.base import ExpelledEvent, Multicast, ReadsEvent, StableEvent
from crescando.routing.batch import Delivery, Message
from crescando.routing.control import (
    CloseLoad,
    Compare,
    CreateTable,
    Drain,
    Follow,
    MessageId,
    Pin,
    Publish,
    SetCounter,
    SetLock,
    Sync,
    Votes,
    decode_control,
)
from crescando.routing.ecast.messages import Deliver, DeliverRead, Lease, Pulse, ReadRefused
from crescando.routing.headroom import ReportHeadroom
from crescando.routing.loads import LoadOrder
from crescando.routing.store import StoreConfig
from crescando.routing.tables import TableConfig
from crescando.schema import TableSchema
from crescando.types import FULL_RING, ProcessId, Scope

if TYPE_CHECKING:
    from crescando.roles.storage.publication import published_writes
else:
    lazy_import(globals(), "crescando.roles.storage.publication", "published_writes")

LIGHT_OPERATIONS, LIGHT_BYTES, LIGHT_S = 64, 1 << 17, 0.02
"""The limits of a light cycle, which may run in the event loop; the time is far below a heartbeat interval.
"""

SURVEYED_BYTES = 1 << 14
"""After a cycle with larger writes, the engine looks for tables that have become long."""

UNSURVEYED: tuple[type, ...] = CreateTable, SetCounter, SetLock
"""The changes that cannot affect a long table. A survey after each would visit every table."""

_OPERATION = {Operation}
_NONE_CANCELLED: frozenset[tuple[ProcessId, int]] = frozenset()


def _is_plain(step: object) -> bool:
    """Whether a step of a cycle is a list of operations, or takes the pin of a transaction."""
    return type(step) is list or (type(step) is TakePin and step.is_transactional)


def _are_plain(steps: Iterable[Any]) -> bool:
    """Whether the steps of a cycle have only single operations and pins of transactions."""
    for step in steps:
        if not (set(map(type, step)) == _OPERATION if type(step) is list else _is_plain(step)):
            return False
    return True


class Storage:
    """The core of one storage process.

    Parameters
    ----------
    config : StoreConfig or None
        The Config before the first message; None for a process that joins as a standby.
    journal : Journal, optional
        Makes the process durable. Its engine then already holds the tables of `config`.
    labels : mapping of str to str, optional
        The labels of its node, which it sends when it joins.
    """

    def __init__(
        self,
        me: ProcessId,
        *,
        multicast: Multicast,
        config: StoreConfig | None,
        config_type: type[StoreConfig],
        limits: StorageLimits | None = None,
        journal: Journal | None = None,
        labels: Mapping[str, str] | Iterable[tuple[str, str]] = (),
    ) -> None:
        self.me = me
        self._labels = tuple(sorted(dict(labels).items()))
        self.follower = ConfigFollower(me, config, config_type)
        self.limits = limits or StorageLimits()
        self.multicast = multicast
        self.stopped = ""
        self.memory = MemoryGauge(self.limits.memory_bytes, self.limits.memory_watermark)
        self.reporter = Reporter(me, self.limits, self.follower.is_member)
        self.arrivals = DeliveryDecoder(
            self.limits,
            outcome_cache=self.reporter.outcome_cache,
            apply=self._apply_config,
            fail=self.reporter.fail,
            stage=self._stage,
            transaction_refusal=lambda shapes: transaction_refusal(self.config, shapes),
            certify=self._certify,
        )
        self.waiting = self.arrivals.waiting
        self.certifier: Certifier = Certifier(me, self.limits.vote_s, self.waiting, self.reporter, multicast)
        self.feeds = Feeds(self.limits)
        self.staging = LoadStaging(
            me, self.limits, put=self.waiting.put_step, fail=self.reporter.refuse, memory=self.memory
        )
        self.transfers = RangeTransfers(
            me,
            self.limits,
            put=lambda step, at: self.waiting.put(step, at, 0),
            outcomes=self.reporter.outcomes,
            keep=self.reporter.keep_transferred,
            late=self.staging.late,
        )
        self._transfer_worker = TransferWorker(self.feeds)
        self._journal = journal
        self.is_restored = journal is not None
        """Whether the engine starts with the tables of the first configuration."""
        self.persistence: Persistence | None = None
        submit = partial(submit_config, multicast, me)
        self._submit: Callable[[msgspec.Struct], object] = submit
        if journal is not None:
            self.persistence = Persistence(lambda step: self.waiting.put(step, -1, 0), submit)
            self._submit = self.persistence.submit
            multicast.limit_confirms(self.persistence.logged)
        self.pins = PinManager(
            me,
            self.limits,
            put=lambda step, at: self.waiting.put(step, at, 0),
            shape_of=self.arrivals.shapes.of,
        )
        self.preparations = Preparations(self.arrivals.shapes.of)
        self._survey_upto = 0
        """Until this position is executed, cycles may change the long tables without large writes."""
        self._cycle_budget: CycleBudget | None = None  # None in a cycle of maintenance.
        self._cycle_bytes = 0
        self._headroom: int | None = None
        self._must_measure = False
        self._needs_upkeep = self._is_indexing = False
        self._is_busy = False
        self._now_s = 0.0
        self._busy_since_s = 0.0
        self._cycle: CycleWork | None = None
        self.longest_cycle_s = 0.0
        self.slow_cycle = ""
        """Describes a cycle that has exceeded `SLOW_CYCLE_S`, until the driver has logged it."""
        self._is_overdue = False
        self._replica_reads: list[tuple[ProcessId, ReadReplica]] = []
        self._explains: list[ExplainJob] = []
        self._size_requests: list[SizeJob] = []
        self._digests: list[DigestJob] = []
        self.rehearsal = Rehearsal(me)
        self._vacuums: list[VacuumJob] = []
        self._samples: list[SampleJob] = []
        self.host = ""
        self.usage: Callable[[], Usage] = Usage
        """A node sets both before the start."""
        self.activity = Activity()
        self._cycle_stats = CycleStats()
        self._retirement = Retirement(self.follower, multicast)
        self._backpressure = Backpressure(self.limits.backlog_s)
        self._leased_reads = LeasedReads(me, self.limits)
        self._to_cancel: dict[ProcessId, set[int]] = {}
        """The reads that clients have cancelled in this turn."""
        self._cancelled: frozenset[tuple[ProcessId, int]] = frozenset()
        """The reads that the running cycle may skip. The scan thread reads this attribute."""
        self.deferred = DeferredScans()
        self._pin_reads = PinReads(self.limits, self.pins, self.reporter, self.deferred, self.arrivals.shapes)
        self._has_side_work = True
        self._expiry_s: float | None = None  # When buffered chunks or outcomes expire, which is side work.
        self._no_pins = self.pins.take_work()
        self._pacer = MaintenancePacer(self.limits.copy_s)
        self._holds_confirms = False
        self._out = Output()
        self.is_quiet = False
        """Whether the last message needs no turn."""

    def reuse(self, former: FormerRows) -> None:
        """Let transfers begin with the rows from before a restart. Call it before the start."""
        self._transfer_worker.former, self.transfers.has_former_rows = former, True

    @property
    def config(self) -> StoreConfig:
        """The Config after the last delivered message."""
        return self.follower.config

    @property
    def tables(self) -> tuple[TableSchema, ...]:
        """The tables of the Config; none before this process has joined."""
        return self.config.tables if self.follower.is_joined else ()

    @property
    def executed(self) -> int:
        """The position up to which all writes are executed; reads below it may be queued or deferred."""
        return self.reporter.executed

    @property
    def is_idle(self) -> bool:
        """Whether everything delivered is executed and no cycle is running."""
        return not (
            self._is_busy or self.waiting or self.certifier.held or self.deferred or self._pin_reads.waiting
        )

    @property
    def is_current(self) -> bool:
        """Whether the engine reflects every delivered message and is not in use. Deferred scans may run."""
        return not self._is_busy and self.has_empty_queue

    @property
    def has_empty_queue(self) -> bool:
        """Whether the engine reflects every delivered message, once any running cycle has ended."""
        return not (self.waiting.n or self.certifier.held) and self.follower.is_joined

    @property
    def is_busy(self) -> bool:
        """Whether a cycle is running."""
        return self._is_busy

    @property
    def held(self) -> Scope:
        """The ranges in the engine; valid only while idle."""
        return self._transfer_worker.held

    @property
    def n_queued(self) -> int:
        """The number of operations that wait for a cycle or a deferred scan."""
        return len(self.waiting) + len(self._pin_reads.waiting) + self.deferred.n_reads

    @property
    def n_bytes_queued(self) -> int:
        """The memory of queued and executing operations."""
        held = self.certifier.held
        return (
            self.waiting.n_bytes + self._cycle_bytes + self.deferred.n_bytes + (held.n_bytes if held else 0)
        )

    # Inputs.

    def _wake(self, now_s: float) -> None:
        """Attend to side work again. Its components have been idle, and only need the current time."""
        if not self._has_side_work:
            self._has_side_work = True
            self.pins.on_time(now_s)
            self._flush_bulk(now_s)

    def request_upkeep(self, now_s: float) -> None:
        """Note that the engine has work for `TidyingEngine.upkeep`, which a read outside a cycle has left."""
        self._needs_upkeep = True
        self._wake(now_s)

    def on_start(self, now_s: float) -> None:
        self.multicast.on_start(now_s)
        self.follower.join(self.multicast, self._labels, self.host)
        self._must_measure = self.memory.is_limited
        if self.follower.is_joined:
            self.transfers.begin(self.config)
            self.staging.begin(self.config)
        for schema in self.tables:
            self.feeds.alter(schema.id, schema, -1)
        self.memory.n_tables = len(self.tables)
        self.arrivals.set_tables(self.tables, lambda table: self.config.stores(self.me, table))
        for schema in () if self.is_restored else self.tables:
            self.waiting.put(TableChange(None, schema), -1, 0)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self._wake(now_s)
        self.staging.on_connected(peer)
        if peer.role == self.me.role:
            self.transfers.on_connected(peer)
            self.staging.resume_fetches(peer)
        else:
            self.multicast.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self._wake(now_s)
        self.staging.on_disconnected(peer)
        if peer.role == self.me.role:
            self.transfers.on_disconnected(peer, now_s)
        else:
            self.reporter.on_disconnected(peer)
            self._leased_reads.on_disconnected(peer)
            self.pins.on_disconnected(peer, now_s)
            self.preparations.on_disconnected(peer, self.multicast.delivered)
            self._retirement.on_disconnected(peer)
            self.multicast.on_disconnected(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self._wake(now_s)
        if peer.role == self.me.role:
            self.transfers.on_refused(peer, now_s)
        else:
            self.multicast.on_refused(peer, now_s)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Postpone the deadlines that depend on a peer whose data is still moving."""
        self.staging.on_progress(peer, now_s)
        self.pins.on_progress(peer, now_s)
        if hasattr(self.multicast, "on_progress"):
            self.multicast.on_progress(peer, now_s)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Dispatch a message from a router, client, supervisor or other storage process."""
        self.is_quiet = type(message) is OutcomesAck
        match message:
            case Deliver() | DeliverRead() | Pulse():
                self.multicast.on_message(peer, message, now_s)
            case OutcomesAck() | PageCredit() | Inquire():
                self.reporter.on_message(peer, message)
                if self._journal is not None and type(message) is OutcomesAck:
                    self._journal.acknowledge(peer, message.upto)
            case Attach():
                self.reporter.on_message(peer, message)
                if self.preparations.long_tables:
                    self.reporter.notify(peer, LongTables(self.preparations.long_tables))
            case _:
                self._wake(now_s)
                self._on_side_message(peer, message, now_s)

    def _on_side_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        match message:
            case CancelReads():
                self._to_cancel.setdefault(peer, set()).update(message.numbers)
            case ReadReplica():
                self._on_read_replica(peer, message)
            case ReadBasic():
                if not self._leased_reads.take(peer, message):
                    self._out.reset.append(peer)
            case PinRequest():
                self.pins.on_message(peer, message, now_s)
            case ReadPinned():
                if not self._pin_reads.take(peer, message, now_s):
                    self._out.reset.append(peer)
            case Estimate() | Prepare() | EndPreparation() | Waiting():
                self.preparations.on_message(peer, message, self.multicast.delivered, now_s)
            case Lease():
                self._leased_reads.lease.on_lease(message)
            case Retire():
                self._out.send += self._retirement.on_request(peer, message)
            case Explain():
                self._on_explain(peer, message)
            case SampleRequest():
                if sum(job.client == peer for job in self._samples) < SAMPLES_MAX:
                    self._samples.append(SampleJob(peer, message, self.multicast.delivered))
                else:
                    self._out.reset.append(peer)
            case VacuumRequest():
                if sum(job.client == peer for job in self._vacuums) < VACUUMS_MAX:
                    self._vacuums.append(VacuumJob(peer, message, self.multicast.delivered))
                else:
                    self._out.reset.append(peer)
            case SizeRequest():
                self._on_size_request(peer, message)
            case ChunkData() | FetchChunk() | ChunkUnknown() | StagingRequest():
                if not self.staging.on_message(peer, message, now_s):
                    self._out.reset.append(peer)
            case FetchParts() | TransferHeader() | TransferPart() | TransferUnknown():
                self.transfers.on_message(peer, message, now_s)
            case ProgressRequest():
                self.transfers.on_progress_request(peer, message)
            case Ping():
                # Pings keep the memory measurement of an idle process current.
                is_due = self.memory.is_due(now_s) or self._headroom is not None
                self._must_measure |= is_due and self.memory.is_limited
                self._out.send.append((peer, self._pong(message, now_s)))
            case _:
                self.multicast.on_message(peer, message, now_s)

    def _pong(self, ping: Ping, now_s: float) -> Pong:
        self.activity.sample(self._busy_since_s if self._is_busy else None, now_s)
        # Work does not explain the lag of a process that has confirmed all that it has received.
        has_unlogged = self.persistence is not None and self.persistence.logged < self.multicast.delivered
        is_working = self.activity.is_working and (has_unlogged or self._holds_confirms)
        return Pong(
            ping.sent_s,
            self.memory.is_full,
            self.usage(),
            self._moves_rows,
            is_working,
            self.activity.cycle_s,
        )

    def on_executed(self, result: CycleResult | SliceResult, now_s: float) -> None:
        """Process the result of a cycle, or of a slice of a deferred scan, and report to the clients."""
        if isinstance(result, SliceResult):
            self.deferred.on_sliced(result)
            self._pacer.on_operations(result.took_s, now_s, is_slice=True)
            self.memory.is_stale = True
            self.reporter.report(result.results)
            return
        self._is_busy = False
        cycle, self._cycle, elapsed_s = self._cycle, None, now_s - self._busy_since_s
        if elapsed_s > self.longest_cycle_s:
            self.longest_cycle_s = elapsed_s
        if elapsed_s > SLOW_CYCLE_S and cycle is not None:
            self.slow_cycle = described(cycle, result, elapsed_s, self.tables)
        budget, reporter = self._cycle_budget, self.reporter
        self._needs_upkeep, self._is_indexing = result.needs_upkeep, result.is_indexing
        if result.deferred or result.pinned_bytes is not None or result.needs_upkeep:
            self._wake(now_s)
        if budget is not None:
            if result.deferred:
                self.deferred.on_cycle(result.deferred, self._cycle_bytes // max(budget.n, 1))
            budget.learn(result.cpu_s)
            if budget.n:
                took_s = result.took_s or now_s - self._busy_since_s
                self._cycle_stats.add(took_s, budget.n, result.cpu_s or took_s)
        self._cycle_bytes = 0
        if result.upto > reporter.executed:
            reporter.executed = result.upto
        if self._has_side_work:
            for request, explained in result.explanations:
                self._send_explanation(request, explained)
            if budget is None:
                self._on_maintained(now_s)
            elif budget.n:
                self._pacer.on_operations(result.took_s, now_s)
            elif result.pinned.replies or result.pinned.is_behind:
                self._pacer.on_operations(elapsed_s, now_s)  # A client waits for those pages too.
            self.pins.on_executed(result.pinned, result.pinned_bytes, now_s)
            self._pin_reads.on_executed(result.pinned)
            if result.pinned_bytes is not None:
                self._on_measured(result.n_bytes)
        if result.long_tables is not None and result.long_tables != self.preparations.long_tables:
            # This precedes the results, so a client knows of its own load before its next write.
            self.preparations.long_tables = result.long_tables
            reporter.notify_all(LongTables(result.long_tables))
        reporter.report(result.results)
        if result.validation is not None:
            self.certifier.on_executed(result.validation)
        while self.feeds.signals:
            reader, table = self.feeds.signals.pop()
            reporter.notify(reader, Changed(table))
        if self._has_side_work:
            reporter.keep_replayed(result.transferred.replayed)
            self.transfers.on_executed(result.transferred)
        if self.persistence is not None and result.journal is not None:
            self.persistence.on_executed(result.journal)
            self.staging.is_disk_behind = result.journal.is_behind

    def on_waiting_scan(self) -> None:
        """Record that a scan which bypasses the log waits for the running cycle, so clients are active."""
        if self._cycle_budget is None:
            self._pacer.on_waiting_scan(self._now_s)

    def _on_maintained(self, now_s: float) -> None:
        self._pacer.on_maintenance(now_s - self._busy_since_s, now_s)
        self.preparations.on_executed(self.multicast.delivered)
        for job in self._size_requests:
            if job.is_done:
                self._out.send.append((job.client, SizeReply(job.request, tuple(job.sizes))))
        self._size_requests = [job for job in self._size_requests if not job.is_done]
        self._out.send += [(job.client, job.reply) for job in self._samples if job.reply is not None]
        self._samples = [job for job in self._samples if job.reply is None]
        while self._digests and (report := self._digests[0].report) is not None:
            self._submit(Rehearsal.draft_of(report) if self._digests.pop(0).is_rehearsed else report)

    def _on_measured(self, n_bytes: int) -> None:
        is_exhausted = bool(self.memory.record(n_bytes))
        if self.memory.is_full:
            self.pins.evict(evict_all=is_exhausted)

    def _apply_backpressure(self, now_s: float) -> None:
        """Report a changed memory headroom, and withhold confirmations while too much work is queued."""
        queued_bytes, memory, backlog_s = self.n_bytes_queued, self.memory, self.waiting.backlog_s
        headroom = memory.headroom(queued_bytes)
        if headroom == 0 and self.staging.is_restoring:
            headroom = memory.headroom(queued_bytes, is_restoring=True)
        if headroom is not None and self.follower.is_joined and not self.config.owned_arcs(self.me):
            headroom = None  # A newcomer aborts its transfers instead of making the owners refuse writes.
        if headroom != self._headroom and self.follower.is_joined:
            self._headroom = headroom
            self._submit(ReportHeadroom(headroom))
        if self._is_busy and headroom != 0 and memory.may_fill(queued_bytes):
            # Senders must not get new credit before the next report.
            backlog_s = math.inf
        holds = self._is_overdue or queued_bytes > self.limits.queue_bytes
        if backlog_s or self._holds_confirms:
            holds |= self._backpressure.should_withhold(backlog_s * self._cycle_stats.wall_ratio, now_s)
            self._out.wake_at_s = earliest(self._out.wake_at_s, self._backpressure.wake_at_s)
        self._holds_confirms = holds
        self.multicast.hold_confirms(holds)

    def take_work(self, now_s: float) -> CycleWork | None:
        """Queue the deliveries and return a cycle for them, unless there is side work. `flush` must follow.

        Calling it is optional: `flush` does the same.
        """
        self._take_events(now_s)
        if self._has_side_work or self._is_busy or not self.waiting.n or self._out.stop:
            return None
        return self._start_cycle(now_s)

    def _take_events(self, now_s: float) -> None:
        out, self._now_s = self._out, now_s
        if self._expiry_s is not None and now_s >= self._expiry_s:
            self._wake(now_s)
        self._is_overdue = self._is_busy and now_s - self._busy_since_s > self.limits.queue_s
        for event in self.multicast.take_events():
            if isinstance(event, Delivery):
                self.arrivals.take(event)
            elif isinstance(event, ReadsEvent):
                self._take_reads(event)
            elif isinstance(event, ExpelledEvent):
                # An expelled process no longer receives writes, so it must stop serving.
                out.stop = self.follower.on_expelled(event)
            elif isinstance(event, StableEvent):
                out.stop = out.stop or self.follower.on_stable(event)
                out.send += self._retirement.on_stable(event)

    def flush(self, now_s: float) -> Output:
        """End an event loop turn: queue deliveries, start a cycle if none runs, and return the output."""
        multicast, out, lease = self.multicast, self._out, self._leased_reads.lease
        self._take_events(now_s)
        if self._has_side_work:
            self._begin_side_work(now_s)
            has_work = self._has_operations or self._has_other_work or self._has_maintenance
        else:
            has_work = self.waiting.n > 0
        if has_work and not self._is_busy and not out.stop:
            out.execute = self._start_cycle(now_s)
        if self._has_side_work:
            self._advance_bulk(now_s)
        if self.persistence is not None:
            self._persist(self.persistence, now_s)
        self._apply_backpressure(now_s)
        if self.reporter.to_send:
            out.send += self.reporter.take_to_send()
        if out.send:
            # Check the lease as late as possible: it may have expired since the rows were read.
            out.send = self._leased_reads.check_lease(out.send, now_s)
        if self._has_side_work:
            self._end_side_work(now_s)
        protocol = multicast.flush(now_s)
        out.reset += protocol.reset
        out.connect += protocol.connect
        # Confirmations go first, because they reach the client through a router.
        out.send = protocol.send + out.send
        out.send += lease.request(now_s, multicast.lead)
        out.wake_at_s = earliest(out.wake_at_s, protocol.wake_at_s, lease.wake_at_s, self._expiry_s)
        self._out = Output()
        return out

    def _begin_side_work(self, now_s: float) -> None:
        """Do the side work that precedes the selection of a cycle."""
        if not self._leased_reads.is_idle:
            self._take_basic(now_s)
        self.pins.on_time(now_s)
        self.transfers.send_chunks(now_s)
        if self._to_cancel:
            for client, numbers in self._to_cancel.items():
                self._cancel(client, numbers)
            self._to_cancel.clear()
        if self.deferred and not self._out.stop:
            if not self._is_busy:
                self.deferred.between_cycles(self._cancelled, has_queued=self._has_operations)
                self._cancelled = frozenset()
            self._out.background = self.deferred.next_slice()
            if self._out.background is not None and self.deferred.has_slice:
                self._out.wake_at_s = now_s

    def _flush_bulk(self, now_s: float) -> None:
        self.staging.flush(now_s, delivered=self.multicast.delivered)
        self.transfers.flush(now_s, is_full=self.memory.is_full)

    def _advance_bulk(self, now_s: float) -> None:
        """Submit the progress of loads and transfers to the log, and manage their connections."""
        staging, transfers = self.staging, self.transfers
        self._flush_bulk(now_s)
        if staging.is_idle and transfers.is_idle:
            return
        transfers.set_extra_peers(staging.needed_peers())
        for body in (*staging.take_to_submit(), *transfers.take_to_submit()):
            self._submit(body)
        if not transfers.is_idle:
            self._out.reset += transfers.take_to_reset()
            self._out.connect += transfers.take_to_connect(now_s)

    def _end_side_work(self, now_s: float) -> None:
        """Collect the messages and timers of the side work, and stop attending to it if none is left."""
        out, caches, is_active = self._out, self.reporter.caches, False
        self.certifier.flush(now_s, is_working=self._is_busy)
        caches.flush(now_s)
        for part in (self.transfers, self.staging):
            if not part.is_idle:
                out.send += part.take_to_send()
                out.wake_at_s, is_active = earliest(out.wake_at_s, part.wake_at_s), True
        if not self.pins.is_idle:
            out.send += self.pins.take_to_send(now_s)
            out.wake_at_s, is_active = earliest(out.wake_at_s, self.pins.wake_at_s), True
        if self.preparations.is_active:
            out.send += self.preparations.take_to_send(self.multicast.delivered, now_s)
            out.wake_at_s, is_active = earliest(out.wake_at_s, self.preparations.wake_at_s), True
            if not self._is_busy and self.preparations.has_work(self._reached):  # A lease may have expired.
                out.wake_at_s = earliest(out.wake_at_s, now_s + POLL_S)
        if self._vacuums and (reply := self._vacuums[0].reply(self.persistence)) is not None:
            out.send.append((self._vacuums.pop(0).client, reply))
        if self._is_checkpointing or self._vacuums:
            out.wake_at_s, is_active = earliest(out.wake_at_s, now_s + POLL_S), True
        self._expiry_s = earliest(caches.wake_at_s, self.staging.expiry_s)
        out.wake_at_s = earliest(out.wake_at_s, self._leased_reads.wake_at_s, self.certifier.wake_at_s)
        # Queued steps and the running cycle can create side work too.
        self._has_side_work = (
            is_active
            or not (self.is_idle and self._leased_reads.is_idle)
            or self.staging.has_requests
            or self._has_other_work
            or self._has_maintenance
            or len(self._transfer_worker) > 0
        )

    @property
    def _has_operations(self) -> bool:
        """Whether queued work can be executed now."""
        return not self.certifier.is_paused if self.certifier.held else self.waiting.n > 0

    @property
    def _has_other_work(self) -> bool:
        """Whether anything but the queue and maintenance needs a cycle."""
        return self._has_slow_work or self.pins.has_work or self._pin_reads.waiting.n > 0

    @property
    def _has_slow_work(self) -> bool:
        """Whether the next cycle has work that rules out a light one."""
        if self._replica_reads or self._explains or self._must_measure:
            return True
        return self.pins.has_slow_work

    @property
    def _is_checkpointing(self) -> bool:
        return self.persistence is not None and self.persistence.status.is_writing

    @property
    def _moves_rows(self) -> bool:
        has_loads = self.follower.is_joined and bool(self.config.loads.open)
        return has_loads or not (self.transfers.is_idle and self.reporter.is_idle)

    @property
    def _reached(self) -> int:
        """Between cycles, the log position that the engine reflects. Some messages need no cycle."""
        return self.multicast.delivered if self.has_empty_queue else self.executed

    @property
    def _due_vacuum(self) -> VacuumJob | None:
        job = self._vacuums[0] if self._vacuums else None
        return job if job is not None and job.needs_engine and job.after <= self._reached else None

    @property
    def _has_maintenance(self) -> bool:
        if self.preparations.is_active and self.preparations.has_work(self._reached):
            return True
        if self._size_requests or self._needs_upkeep or self._transfer_worker.wants_tidying:
            return True
        if (self._digests and self._digests[0].has_begun) or self._samples:
            return True
        if self._due_vacuum is not None:
            return True
        if self._is_checkpointing and self._journal is not None and not self._journal.is_waiting:
            return True
        return not self.transfers.is_idle and self.transfers.has_work

    def _start_cycle(self, now_s: float) -> CycleWork | None:
        cycle = self._choose_cycle(now_s) if self._has_side_work else self._next_cycle()
        if cycle is None:
            return None
        self._is_busy, self._busy_since_s, self._cycle = True, now_s, cycle
        if self.persistence is not None:
            has_more = self.waiting.n or self.certifier.held
            steps = () if cycle.is_bare else cycle.steps
            self.persistence.on_cycle(steps, cycle.upto if has_more else self.multicast.delivered)
        return cycle

    def _choose_cycle(self, now_s: float) -> CycleWork | None:
        """Return a cycle of operations or of maintenance, or None if both must wait."""
        if self.deferred.is_saturated:
            return None
        if not self._has_maintenance:
            return self._next_cycle()
        has_other_work = self._has_operations or self._has_other_work
        self._pacer.is_repairing = (
            self.transfers.is_repairing
            or self.preparations.is_active
            or bool(self._vacuums)
            or self._is_indexing
        )
        if self._pacer.claim_cycle(now_s, has_other_work=has_other_work):
            return self._maintenance_cycle(now_s)
        if has_other_work:
            return self._next_cycle()
        self._out.wake_at_s = earliest(self._out.wake_at_s, self._pacer.due_s)
        return None

    def _persist(self, persistence: Persistence, now_s: float) -> None:
        """Advance checkpoints and confirm what is logged."""
        if self._out.stop or not self.follower.is_joined:
            return
        if persistence.may_advance:
            is_alone = len(self.config.storages) == 1
            persistence.advance(
                acknowledged=self.multicast.acknowledged,
                is_alone=is_alone,
                receiving=self.transfers.receiving,
            )
        if not self._is_busy:
            if self._has_operations:
                self._out.execute = self._start_cycle(now_s)
            elif not self.certifier.held:
                persistence.logged = self.multicast.delivered
        self.multicast.limit_confirms(persistence.logged)

    def _cancel(self, client: ProcessId, numbers: set[int]) -> None:
        """Cancel reads, whether queued, running or waiting to be sent. Writes cannot be cancelled."""
        if self._pin_reads.waiting:
            numbers -= self._pin_reads.waiting.drop(client, numbers)
        not_queued = self.arrivals.cancel(client, numbers)
        self.reporter.cancel(client, numbers)
        if self._is_busy or self.deferred:
            names = {(client, number) for number in not_queued}
            self.deferred.cancel(names)
            self._cancelled |= names

    # Queueing work for the engine.

    @property
    def _is_over_budget(self) -> bool:
        """Whether the queue is too large or the running cycle has taken too long."""
        return self._is_overdue or self.n_bytes_queued > self.limits.queue_bytes

    def _take_reads(self, event: ReadsEvent) -> None:
        """Queue snapshot reads after everything delivered, or refuse them."""
        no_lease = "" if self._leased_reads.lease.is_valid(self._now_s) else NO_LEASE
        for part in event.parts:
            refusal = (
                event.refusal or no_lease or ("its queue is over budget" if self._is_over_budget else "")
            )
            if refusal:
                refused = ReadRefused(tuple(part.number.tolist()), f"{self.me}: {refusal}")
                self._out.send.append((part.sender, refused))
            else:
                self.arrivals.take_reads(part, event.position)

    def _take_basic(self, now_s: float) -> None:
        """Queue the basic reads that can run now, and send the refusals."""
        reached = self.multicast.delivered
        config = self.config if self.follower.is_joined else None
        ready, refusals = self._leased_reads.admit(
            now_s, delivered=reached, config=config, is_over_budget=self._is_over_budget
        )
        self._out.send += refusals
        for part in ready:
            self.arrivals.take_reads(part, reached)

    def _apply_config(self, part: Delivery, index: int) -> None:
        """Apply a configuration message, which may be this process's own join, and queue its effects."""
        self._wake(self._now_s)
        body = decode_control(part.payload_of(index))
        if isinstance(body, Votes):
            self.certifier.on_votes(body)
            return
        before = self.tables
        message, previous = self.follower.apply(part, index)
        at = self.follower.position
        if isinstance(body, Pin) and self.config is previous:
            # Read-only transactions send many, so they skip the journal and the other effects.
            self.pins.on_config(message, self.config, at, self._now_s)
            return
        if not isinstance(body, UNSURVEYED):
            self._survey_upto = at
        orders = [] if previous is None else self._load_orders(message, previous)
        writes = self._published_writes(body, message) if isinstance(body, Publish) and body.written else []
        if isinstance(body, Publish):
            # It only aborts loads. A cycle can end at those steps, so they must not follow the log entry.
            self._apply_loads(message, orders)
        if self.persistence is not None:
            loads = tuple(work_of(order) for order in orders if order.kind != "repeat")
            foreign = [each for each in writes if not self.config.stores(self.me, each.shape.table)]
            is_sync, origin = isinstance(body, Sync | Drain), MessageId(message.sender, message.number)
            self.waiting.put(LogConfig(at, self.config, loads, foreign, is_sync, origin), at, 0)
        if previous is None:
            self.staging.begin(self.config)
        elif not isinstance(body, Publish):
            self._apply_loads(message, orders)
        if isinstance(body, CloseLoad):
            self.staging.on_closed(body)
        if isinstance(body, Compare):
            for job in self._digests:
                job.is_superseded = True
            self._digests.append(DigestJob(self.me, self.config, at))
            self.waiting.put(self._digests[-1], at, 0)
            self.rehearsal = Rehearsal(self.me)
        elif report := self.rehearsal.on_config(message.sender, body, self.config.membership.comparison):
            self._submit(report)
        if isinstance(body, Follow):
            self.waiting.put(StartFollowing(at, body), at, 0)
        for order in orders:
            if order.kind in ("commit", "publish"):
                self.waiting.put(Gap(at, order.load.table), at, 0)
        caches = self.reporter.caches
        for client in caches.present:
            if not self.config.is_member(client):
                # A client that left voluntarily will not ask for its outcomes.
                caches.depart(client, self._now_s, may_return=client != message.sender)
        if self.tables is not before:
            self._change_tables(before, at, is_joining=previous is None)
        if own := [each for each in writes if self.config.stores(self.me, each.shape.table)]:
            self.reporter.outcome_cache(message.sender).scopes[message.number] = (FULL_RING,), True
            self.waiting.put(own, at, len(message.payload), is_attached=True)
        self.certifier.locks.set_ranges(self.config.wanted(self.me), at)
        self.transfers.on_config(self.config, at, self._now_s)
        if previous is not None:
            self.pins.on_members_changed(previous, self.config, message.sender, self._now_s)
        self.pins.on_config(message, self.config, at, self._now_s)

    def _change_tables(self, tables: Sequence[TableSchema], at: int, *, is_joining: bool) -> None:
        """Queue the changes from `tables` to those of the Config."""
        before, after = ({each.id: each for each in side} for side in changes(tables, self.tables))
        # A routing plug-in may have placed the other tables anew.
        changed = self.tables if isinstance(self.config, TableConfig) else list(after.values())
        self.arrivals.set_tables(changed, partial(self.config.stores, self.me), before)
        self.memory.n_tables = len(self.tables)
        for table in sorted(before.keys() | after.keys()):
            self.waiting.put(TableChange(before.get(table), after.get(table), at), at, 0)
            if not is_joining and table not in before and isinstance(self.config, TableConfig):
                submit_config(self.multicast, self.me, self.config.confirmation(table))

    def _published_writes(self, body: Publish, message: Message) -> list[Operation]:
        at = self.follower.position
        writes = published_writes(body, message, at, self.config.catalog, self.arrivals.shapes)
        if not writes:
            self.reporter.refuse(message.sender, Failed(message.number, at, (), "invalid", (), MALFORMED))
        return writes

    def _load_orders(self, message: Message, before: StoreConfig) -> list[LoadOrder]:
        # A process that does not store the table would report a commit of no rows.
        orders = before.load_orders(message, self.config)
        return [order for order in orders if before.stores(self.me, order.load.table)]

    def _apply_loads(self, message: Message, orders: list[LoadOrder]) -> None:
        """Queue the load steps of a configuration message."""
        if self.staging.on_config(
            orders, message.sender, message.number, self.follower.position, self.config
        ):
            # The message has no scope, so every replica reports for all ranges that it owns.
            self.reporter.outcome_cache(message.sender).scopes[message.number] = (FULL_RING,), True

    def _stage(self, chunk: ChunkEntry, sender: ProcessId, number: int, at: int, scope: Scope) -> None:
        """Pass the log entry of a load chunk to staging."""
        self._wake(self._now_s)
        failed = self.staging.on_ordered(chunk, sender, number, at, scope)
        if failed is not None:
            self.reporter.refuse(sender, failed)

    def _certify(
        self, certificate: CommitCertificate, steps: list[Operation], n_bytes: int, is_spanning: bool
    ) -> None:
        self.certifier.take(self.config, certificate, steps, n_bytes, is_spanning)
        if self.certifier.has_runs:
            self._wake(self._now_s)

    def _next_cycle(self) -> CycleWork:
        now_s, executed, memory = self._now_s, self.reporter.executed, self.memory
        admitted, validation = self.certifier.admit(executed, now_s)
        steps, budget, written_bytes = admitted.steps, admitted.budget, sum(admitted.written_bytes)
        self._cycle_budget = budget
        self._cycle_bytes += admitted.n_bytes
        self._cancelled = _NONE_CANCELLED
        if self.certifier.held:
            self._wake(now_s)
        is_forced = self._has_side_work and self._must_measure
        measures = memory.begin_cycle(written_bytes, now_s, is_forced=is_forced)
        is_small = not (
            measures
            or budget.n > LIGHT_OPERATIONS
            or admitted.n_bytes > LIGHT_BYTES
            or budget.expected_s > LIGHT_S
            or self.feeds.followed
        )
        cycle = CycleWork(
            tuple(steps),
            admitted.upto if admitted.upto > executed else executed,
            self._cancelled_reads,
            (),
            measures,
            None,
            tuple(admitted.written_bytes),
            self._transfer_worker,
            self._no_pins,
            self._journal,
            validation=validation,
            surveys=measures or executed < self._survey_upto or written_bytes > SURVEYED_BYTES,
            now_s=now_s,
        )
        if measures:
            cycle.reclaim_bytes = memory.reclaim_bytes
        if self._has_side_work or len(steps) != 1 or type(steps[0]) is not list:
            self._wake(now_s)
            is_small = is_small and not (self._has_slow_work or self._transfer_worker)
            self._add_side_work(cycle, admitted)
            cycle.is_small = is_small and cycle.pins.is_empty and all(type(x) is list for x in steps)
            is_small = is_small and len(cycle.pins.reads) <= LIGHT_OPERATIONS
            is_small = is_small and cycle.pins.expected_s <= LIGHT_S
            cycle.is_bare = cycle.is_small and len(steps) == 1
        else:
            cycle.is_small = cycle.is_bare = is_small
        if is_small and validation is None and (self.persistence is None or not written_bytes):
            cycle.is_light = _are_plain(steps)
        return cycle

    def _cancelled_reads(self) -> frozenset[tuple[ProcessId, int]]:
        return self._cancelled

    def _add_side_work(self, cycle: CycleWork, admitted: Admitted[Any]) -> None:
        """Add the diagnostic requests and the work on pins to a cycle."""
        reads, self._replica_reads, self._must_measure = self._replica_reads, [], False
        if reads:
            admitted.add([self._replica_operation(peer, read, cycle.upto) for peer, read in reads])
            cycle.steps, cycle.written_bytes = tuple(admitted.steps), tuple(admitted.written_bytes)
        cycle.explains, self._explains = tuple(self._explains), []
        if self.pins and (any(admitted.written_bytes) or not all(map(_is_plain, admitted.steps))):
            self.pins.on_change(self._now_s)
        total_max = self.memory.watermark * self.memory.limit_bytes
        cycle.pins = self.pins.take_work(total_max, measures=cycle.measures)
        if self._pin_reads.waiting.n:
            self._pin_reads.admit(cycle.pins)

    def _maintenance_cycle(self, now_s: float) -> CycleWork:
        exports, imports = self.transfers.take_work()
        maintenance = MaintenanceWork(
            self._pacer.n_cycles,
            self._pacer.target_s(now_s),
            self.limits.cycle_operations,
            exports,
            imports,
            tuple(self._size_requests),
            tuple(self._digests),
            tuple(job for job in self._samples if job.after <= self.executed or not self._has_operations),
            self.preparations.take_work(self._reached, self.memory.room, self.held),
            self._needs_upkeep,
            self._due_vacuum,
        )
        self._cycle_budget = None
        begins_write = any(not job.spent_s for job in maintenance.preparations.running)
        measures = self.memory.begin_cycle(0, now_s, is_forced=begins_write or bool(self.transfers.receiving))
        return CycleWork(
            (),
            self.executed,
            measures=measures,
            maintenance=maintenance,
            surveys=measures or bool(maintenance.preparations.ended),
            transfers=self._transfer_worker,
            pins=self.pins.take_work(self.memory.watermark * self.memory.limit_bytes, measures=measures),
            journal=self._journal,
            reclaim_bytes=self.memory.reclaim_bytes,
            now_s=now_s,
        )

    # Diagnostic requests, which bypass the log.

    def _on_explain(self, peer: ProcessId, message: Explain) -> None:
        """Queue an explain request for the next cycle, or refuse it."""
        fault = "too many explain requests are queued; retry later"
        if len(self._explains) < self.limits.replica_reads:
            fault = "the operation is malformed"
            decoded = self.arrivals.shapes.of(message.shape)
            try:
                if decoded is not None:
                    parameters = decode_parameters(decoded.shape, message.parameters)
                    self._explains.append(ExplainJob(peer, message.request, decoded.shape, parameters))
                    return
            except msgspec.MsgspecError, ValueError, TypeError, IndexError, RecursionError:
                pass
        explanation = Explanation(self.me, Explained(fault=fault), 0.0, 0.0, 0, 0.0, 0.0, 0.0)
        self._out.send.append((peer, ExplainReply(message.request, explanation)))

    def _send_explanation(self, request: ExplainJob, explained: Explained) -> None:
        """Send the engine's explanation, with the scheduler's statistics and estimates."""
        waiting, stats, cost = self.waiting, self._cycle_stats, self.waiting.costs.of(request.shape)
        explanation = Explanation(
            self.me,
            explained,
            stats.cycle_s,
            stats.operations,
            len(waiting),
            waiting.backlog_s * stats.wall_ratio,
            cost.scan_s * stats.wall_ratio,
            cost.each_s * stats.wall_ratio,
        )
        self._out.send.append((request.client, ExplainReply(request.request, explanation)))

    def _on_size_request(self, peer: ProcessId, message: SizeRequest) -> None:
        """Queue a request for the sizes of key ranges, or refuse it with an empty reply."""
        n_ranges = len(message.ranges) + sum(len(each.ranges) for each in self._size_requests)
        if not message.ranges:
            self._out.send.append((peer, SizeReply(message.request, (), self.memory.room)))
        elif n_ranges <= SIZE_RANGES_MAX and all(low <= high for low, high in message.ranges):
            self._size_requests.append(SizeJob(peer, message.request, message.ranges, message.precedes_split))
        else:
            self._out.send.append((peer, SizeReply(message.request, ())))

    def _on_read_replica(self, peer: ProcessId, read: ReadReplica) -> None:
        self._leased_reads.exempt(peer, -read.request)
        if len(self._replica_reads) < self.limits.replica_reads:
            self._replica_reads.append((peer, read))
            return
        reason = f"{self.me} has {len(self._replica_reads)} replica reads queued; retry later"
        failed = Failed(-read.request, self.executed, (read.key_range,), "read", (), reason)
        self._out.send.append((peer, Results(self.me, peer, self.executed, failed=(failed,))))

    def _replica_operation(self, peer: ProcessId, read: ReadReplica, at: int) -> Operation:
        """Build the read of this replica's own rows, which runs last in the cycle."""
        schemas = {table.id: table for table in self.tables}
        schema = schemas.get(read.table)
        columns = [] if schema is None else [schema.column_by_id(column) for column in read.columns]
        projections = tuple(
            Projection(column.name, ColumnRef(column.id, column.type))
            for column in columns
            if column is not None
        )
        version = 0 if schema is None else schema.version
        shape = Shape(Kind.READ, read.table, version, projections=projections)
        return Operation(at, peer, -read.request, shape, (), (read.key_range,))
