"""The client core: submit a session's operations in order, and determine their outcomes.

The driver queues requests, passes in messages, calls `flush` and collects `take_events`. It identifies each
request by a *token*. The client gives each message that it submits to the log a consecutive *number*.

Invariants:

- Writes and sequential reads go through the log. Snapshot reads, basic reads and requests to one process
  bypass it (`reads/`), and their results have negative numbers. Load steps are prepared first
  (`chunk_upload`).
- Results come directly from the storage processes. An operation is complete when their scopes cover its key
  ranges; a result that covers nothing new is a duplicate.
- If a stable operation lacks a result, the client asks all replicas (`outcomes`). They report the outcome of
  a write. A read that none holds is resubmitted whole, unless a later write of its session could change its
  answer (`session_writes`).
- Reads avoid a replica that does not respond (`suspicion`). Those that wait for it are resubmitted under the
  same condition, whether or not they are stable, and otherwise keep waiting.
- Operations that stay unstable while a storage process is not responding time out (`liveness`).
- Without a router quorum, only basic reads and reads of pins are accepted, and unstable operations fail.
"""

import itertools
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from crescando.common.lazy import lazy_import
from crescando.compute.statement.plugin_failures import PLUGIN_FAILURE
from crescando.compute.statement.relations import JoinRefusedError, Lack
from crescando.engine.base import Failed, Partials, Results, Rows
from crescando.engine.preparing import LongTable
from crescando.engine.write_results import Written
from crescando.errors import (
    ClosedError,
    ConflictError,
    CountUnknownError,
    CrescandoError,
    FunctionUnavailableError,
    LostError,
    NoQuorumError,
    OperationError,
    PluginError,
    ReadCancelledError,
    ReadLostError,
    RefusedError,
    refusal_error,
)
from crescando.locking.messages import LockReplies
from crescando.process import Output, earliest
from crescando.roles.client.chunk_upload import ChunkUploader
from crescando.roles.client.commit_routing import routed_by_write, routed_table
from crescando.roles.client.config_requests import PendingConfigs
from crescando.roles.client.liveness import QuorumWatch, Reconnector, StorageWatch
from crescando.roles.client.lock_session import LockSession
from crescando.roles.client.outcomes import Acknowledger, Inquiries, LostOutcome
from crescando.roles.client.queue import RequestQueue
from crescando.roles.client.reads.config_cache import ConfigCache
from crescando.roles.client.reads.detours import REPEATS_MAX, Detours
from crescando.roles.client.reads.direct import DirectReads
from crescando.roles.client.reads.proximity import Proximity
from crescando.roles.client.reads.replica import DIRECT_REPLIES, not_connected
from crescando.roles.client.session_writes import SessionWrites
from crescando.roles.client.suspicion import Suspicions
from crescando.roles.client.tracking.in_flight import InFlight
from crescando.roles.client.tracking.in_flight_batches import READ, WRITE, InFlightTable
from crescando.roles.client.tracking.payload import ReplicaOffsets, first_table
from crescando.roles.client.tracking.reassembly import PageAssembler, ReadReply, replies_of
from crescando.roles.client.tracking.records import (
    ClientEvent,
    Completion,
    ExecutedBatch,
    StableBatch,
    TokenBatch,
)
from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.branches import LongTables
from crescando.roles.protocol.commits import CONFLICT
from crescando.roles.protocol.feeds import Changed
from crescando.roles.protocol.loads import ChunkAck, FetchChunk, StagingReply
from crescando.roles.protocol.messages import (
    PINNED_NUMBERS,
    Attach,
    BasicRefused,
    InquiryReply,
    OutcomesAck,
    PageCredit,
    Ping,
    PinReply,
    Pong,
    is_long,
)
from crescando.roles.protocol.requests import Request, RequestBatch, SchemaChanged
from crescando.routing.base import Config, ExpelledEvent, Multicast, StableEvent
from crescando.routing.batch import Message, submission
from crescando.routing.ecast.messages import (
    ConfigState,
    QuorumStatus,
    ReadRefused,
    RouterWelcome,
)
from crescando.routing.ecast.messages import Stable as StableMessage
from crescando.routing.tables import BaseConfig, TableConfig
from crescando.types import MessageKind, ProcessId, Verdict

if TYPE_CHECKING:
    from crescando.engine.table_profiles import TableProfile
else:
    lazy_import(globals(), "crescando.engine.table_profiles", "TableProfile")

CANCELLED_UNSENT = "the operation was cancelled before it was sent"

_POSITION = attrgetter("position")


def _join_refused(lack: Lack, _message: str) -> Exception:
    return JoinRefusedError(lack)


def _storage_refused(message: str) -> Exception:
    return FunctionUnavailableError(message) if message.startswith(PLUGIN_FAILURE) else refusal_error(message)


_ERRORS: dict[str, Callable[[str], Exception]] = {
    "schema": SchemaChanged,
    CONFLICT: ConflictError,
    "unsupported": PluginError,
    **{each.name: partial(_join_refused, each) for each in Lack},
}


class Client:
    """The state machine of one client process.

    Parameters
    ----------
    join : bytes
        The payload of this client's join, which is its message number 1.
    config_type : type
        Decodes the Config by which basic reads and load chunks are routed.
    storages, supers : sequence of ProcessId
        The initial storage processes and supervisors. The supervisors' pings announce later ones.
    """

    def __init__(
        self,
        me: ProcessId,
        *,
        multicast: Multicast,
        storages: Sequence[ProcessId],
        join: bytes,
        config_type: type[Config],
        supers: Sequence[ProcessId] = (),
        limits: ClientLimits | None = None,
    ) -> None:
        self.me = me
        self.limits = limits or ClientLimits()
        self.multicast = multicast
        self.resubmitted = 0
        self.changed: list[int] = []
        """The followed tables that have signalled changes; the driver takes them."""
        self.long_tables: dict[int, TableProfile] = {}
        """By id. A change replaces the object, so any thread may read it."""
        self._long_tables_of: dict[ProcessId, tuple[LongTable, ...]] = {}
        self.writes = SessionWrites()
        self.locks: LockSession | None = None
        """Set by the driver at the first use of the lock manager."""
        self._routes_tables = isinstance(config_type, type) and issubclass(
            config_type, (BaseConfig, TableConfig)
        )
        self._storages = dict.fromkeys(storages)
        self.reachable: dict[ProcessId, None] = {}
        self.supers: set[ProcessId] = set()
        self._reconnector = Reconnector((*storages, *supers))
        self._operations = InFlightTable()
        self._configs = PendingConfigs()
        self._events: list[ClientEvent] = []
        self._resubmissions: dict[int, int] = {}
        self._verdict_by_s: float | None = None
        """After an expulsion, when the operations that are still unstable fail."""
        self._storage_watch = StorageWatch(storages, self.limits.give_up_s, self.limits.alone_s)
        self.suspicions = Suspicions(self._storages, self.reachable)
        self.config_cache = ConfigCache(me, config_type)
        self._proximity = Proximity(self.reachable)
        self.detours = Detours(self.suspicions, self.config_cache, self._proximity)
        self._inquiries = Inquiries(self.limits, self.suspicions)
        self._pages = PageAssembler()
        self._direct = DirectReads(me, self.limits, self.detours)
        self._replicas = self._direct.replicas
        cache = self.config_cache
        commit_table = (lambda x: routed_table(x, cache.config)) if self._routes_tables else first_table
        self._requests = RequestQueue(self._direct, commit_table)
        self._uploader = ChunkUploader(me, self.limits, self.config_cache, self._direct.numbers, self._events)
        self._quorum = QuorumWatch(self.limits.unreachable_s, self.limits.silence_s)
        self.router_heard_s = -inf
        """When the last message of the multicast protocol arrived, which a leader sends continually."""
        self._seen = -1
        """The highest log position that the session has seen."""
        self._submitted_s = self._now_s = 0.0
        self._acks = Acknowledger()
        self._closed = ""
        """Why the client is closed; empty while it is open."""
        self._has_side_work = True
        """Whether anything but operations in the log may need attention."""
        self.is_quiet = False
        """Whether the last message needs no turn."""
        self._out = Output()
        self._submit([Message(me, 1, MessageKind.CONFIG, -1, (), 0, join)], b"")
        self._offsets = ReplicaOffsets(me.incarnation)

    # Requests from the driver.

    @property
    def is_closed(self) -> bool:
        """Whether the client accepts no more requests, normally because it was expelled."""
        return bool(self._closed)

    @property
    def n_in_flight(self) -> int:
        """The number of data operations without an outcome, including queued ones."""
        return len(self._requests) + len(self._operations) + len(self._direct) + len(self._uploader)

    @property
    def responded_s(self) -> float:
        """When the cluster was last known to respond. Any thread may read it.

        That takes a router and every storage process, unless a long message is delaying their replies.
        """
        responded_s = min(self.router_heard_s, self._storage_watch.silent_since_s)
        return max(responded_s, self.suspicions.last_progress_s)

    @property
    def outage(self) -> NoQuorumError | None:
        """The error to report if the routers are known to be unavailable. Any thread may read it."""
        if self._quorum.is_connected and not self._quorum.is_lost:
            return None
        return NoQuorumError("the session cannot reach a leader to look up the catalog", "no")

    @property
    def _refusal(self) -> CrescandoError | None:
        """The error with which new requests are refused, if any."""
        return ClosedError(self._closed) if self._closed else self._quorum.quorum_error

    def request(self, token: int, request: Request) -> None:
        """Call `request_batch` with a batch of one."""
        self.request_batch(TokenBatch.of_one(token, request))

    def request_batch(self, batch: TokenBatch) -> None:
        """Queue data operations behind all earlier ones; `flush` sends them."""
        refusal = self._refusal if self._closed or self._quorum.is_lost else None
        self.suspicions.on_request()
        if self._routes_tables and type(batch.requests) is not RequestBatch:
            batch = TokenBatch(batch.tokens, list(map(routed_by_write, batch.requests)))
        for route, part in batch.split_by_route():
            # Storage processes keep serving basic reads for a while after the routers lose their quorum.
            if refusal is not None and (self._closed or route not in ("basic", "pin")):
                self._events += [Completion(token, error=refusal) for token in part.tokens]
            elif route == "sequential":
                self._requests.append(part)
            else:
                self._has_side_work = True
                (self._uploader.append if route == "load" else self._requests.append_direct)(part)

    def submit_config(self, token: int, payload: bytes) -> int | None:
        """Submit a configuration message after all queued operations; return its number unless refused."""
        refusal = self._refusal
        if refusal is not None:
            self._events.append(Completion(token, error=refusal))
            return None
        self._has_side_work = True
        self._submit_waiting(None)
        number = self.multicast.next_number
        self._configs.add(number, token)
        self.suspicions.on_request()
        tables = getattr(self.config_cache.config, "tables", ())
        self.writes.record_config(payload, tables, number, self._operations.lowest(number))
        self._submit([Message(self.me, number, MessageKind.CONFIG, -1, (), 0, payload)], b"")
        return number

    def request_config_after(self, number: int) -> None:
        """Ask that the completion of a configuration message have the resulting `ConfigState` as its outcome.

        It has none if the leader or the connection changes meanwhile.
        """
        if self.multicast.lead is not None:
            self._out.send.append((self.multicast.lead, self.config_cache.request(after=number)))

    def query_config(self, token: int) -> None:
        """Request the current Config from the leader; the outcome is a `ConfigState`."""
        if self._closed:
            # No router welcomes an expelled client, so it may never learn the leader.
            self._events.append(Completion(token, error=ClosedError(self._closed)))
            return
        self._has_side_work = True
        self._configs.queries.append(token)
        self._send_config_request()

    def cancel(self, tokens: Iterable[int]) -> None:
        """Cancel reads and unsubmitted writes at the next flush; other tokens are ignored."""
        self._has_side_work = True
        self._acks.cancel(tokens)

    def send_request(self, token: int, process: ProcessId, make_request: Callable[[int], Any]) -> None:
        """Send ``make_request(number)`` out of band to a storage process or supervisor."""
        self._has_side_work = True
        self.suspicions.on_request()
        if process not in self.reachable and process not in self.supers:
            self._events.append(not_connected(token, process))
        else:
            self._out.send.append((process, make_request(self._replicas.register(token, process))))

    def numbers(self) -> dict[int, int]:
        """Return the message number of each submitted operation without an outcome, by token."""
        return dict(self._operations.tokens())

    def take_events(self) -> list[ClientEvent]:
        """Return and clear the events that have occurred since the last call."""
        if not self._events:
            return []
        self._uploader.finish(self._events)
        events = self._events.copy()
        self._events.clear()
        return events

    # Inputs.

    def on_start(self, now_s: float) -> None:
        self.multicast.on_start(now_s)
        self._out.connect.extend(self._reconnector.wanted)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self._has_side_work = True
        self._reconnector.cancel(peer)
        if peer.role == "storage":
            self._storage_watch.on_connected(peer, now_s)
            self.suspicions.on_connection_changed(peer, now_s)
            self.reachable[peer] = None
            self._uploader.on_connected(peer)
            self._out.send += [(peer, Attach()), (peer, OutcomesAck(self._acks.acknowledged))]
            # Results sent while there was no connection are lost.
            self._inquiries.expedite()
            self._direct.snapshots.on_connection_lost()
        elif peer.role == "super":
            self.supers.add(peer)
        else:
            self._quorum.on_connected(peer)
            self.multicast.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self._has_side_work = True
        self.suspicions.on_connection_changed(peer, now_s)
        self._direct.on_disconnected(peer, now_s)
        self._reconnector.schedule(peer, now_s + self.limits.inquire_s)
        self._events += self._replicas.fail_all(peer, "disconnected before responding")
        if peer.role != "storage":
            self.supers.discard(peer)
            self._quorum.on_disconnected(peer)
            self.multicast.on_disconnected(peer, now_s)
            return
        self.reachable.pop(peer, None)
        self._storage_watch.on_disconnected(peer, now_s)
        self._inquiries.expedite()
        self._inquiries.on_disconnected(peer)
        self._pages.on_disconnected(peer)
        self._uploader.on_disconnected(peer)

    def _on_long_tables(self, peer: ProcessId, message: LongTables) -> None:
        current = {key: each for key, each in self._long_tables_of.items() if key in self.reachable}
        self._long_tables_of = current | {peer: message.tables}
        parts: dict[int, list[LongTable]] = {}
        for tables in self._long_tables_of.values():
            for each in tables:
                parts.setdefault(each.table, []).append(each)
        self.long_tables = {table: TableProfile(each) for table, each in parts.items()}

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self._has_side_work = True
        self._reconnector.schedule(peer, now_s + self.limits.inquire_s)
        self.multicast.on_refused(peer, now_s)

    def on_executed(self, result: Any, now_s: float) -> None:
        """Do nothing, since clients execute no operations."""

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Treat the progress of a long message as a sign of life, since replies may be queued behind it."""
        self.suspicions.on_progress(peer, now_s)
        self._uploader.on_progress(peer, now_s)
        if hasattr(self.multicast, "on_progress"):  # It is optional for a plug-in.
            self.multicast.on_progress(peer, now_s)
        self._storage_watch.on_message(peer, now_s)
        self._quorum.on_message(peer)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message from a router, storage process or supervisor."""
        self.is_quiet = False
        if type(message) is StableMessage:
            self.router_heard_s = now_s
            self._quorum.on_message(peer)
            self.multicast.on_message(peer, message, now_s)
            return
        self._storage_watch.on_message(peer, now_s)
        self.suspicions.on_message(peer, now_s)
        if type(message) is Results:
            if (message.rows or message.partials) and is_long(message):
                self._out.send.append((peer, PageCredit(1)))
            self._on_results(message, now_s)
            # The counts of a write that is not stable yet complete nothing.
            self.is_quiet = not (self._events or self._out.send or self._has_side_work)
            return
        self._has_side_work = True
        match message:
            case LockReplies():
                if self.locks is not None:
                    self.locks.replies.append(message)
            case InquiryReply():
                self._on_inquired(peer, message)
            case PinReply() if message.request >= PINNED_NUMBERS:
                self._direct.pinned.on_reply(peer, message, now_s)
            case _ if isinstance(message, DIRECT_REPLIES):
                self._events += self._replicas.on_reply(message)
            case ReadRefused() | BasicRefused():
                for read in self._direct.on_refused(peer, message, now_s):
                    self._fail(read, refusal_error(message.reason))
            case Ping():
                self._out.send.append((peer, Pong(message.sent_s)))
                self._out.connect += self._reconnector.on_ping(
                    peer, message, self._storages, self._storage_watch
                )
            case Changed():
                self.changed.append(message.table)
            case LongTables():
                self._on_long_tables(peer, message)
            case Pong():
                self.suspicions.on_pong(peer, now_s - message.sent_s)
                if peer in self.reachable:
                    self._proximity.on_pong(peer, now_s - message.sent_s)
            case ChunkAck() | FetchChunk() | StagingReply():
                self._uploader.on_message(peer, message)
            case QuorumStatus():
                self._quorum.on_quorum(peer, is_there=message.has_leader)
            case ConfigState():
                if (state := self.config_cache.completed(message)) is None:
                    self._out.send.append((peer, self.config_cache.request()))
                else:
                    self._on_config_state(state, now_s)
            case _:
                self.router_heard_s = now_s
                self._quorum.on_message(peer)
                self.multicast.on_message(peer, message, now_s)
                if isinstance(message, RouterWelcome):
                    self._send_config_request()
                    if self.locks is not None and message.is_leader:
                        self.locks.is_new = True

    def flush(self, now_s: float) -> Output:
        """Process stability events and timeouts, submit queued operations, and return the output."""
        multicast, operations, requests, out = self.multicast, self._operations, self._requests, self._out
        inquiries, acks = self._inquiries, self._acks
        self._now_s = now_s
        for event in multicast.take_events():
            if type(event) is StableEvent:
                self._on_stable(event, now_s)
            elif isinstance(event, ExpelledEvent):
                self._on_expelled(event, now_s)
        if inquiries.open:
            for lost in inquiries.conclude(operations, now_s):
                self._give_up(lost)
        has_pending = operations.n + requests.n > 0 or (self._has_side_work and self._has_side_requests)
        if self._quorum.poll(now_s, has_pending=has_pending, is_member=not self._closed):
            self._fail_without_quorum()
        poll_at_s = self._check_storages(now_s)
        if len(self._storages) > 1 and (has_pending or self._replicas.oldest):
            poll_at_s = earliest(poll_at_s, self._check_suspects(now_s))
        if self._has_side_work:
            self._begin_side_work(now_s)
        if requests.n:
            self._submit_waiting(now_s)
        if self._has_side_work:
            self._end_side_work(now_s)
        if inquiries.is_active:
            self._inquire(now_s)
        # Let the replicas discard outcomes that have arrived and reads that were cancelled.
        lowest = operations.lowest(multicast.next_number) if operations.n else multicast.next_number
        if self._has_side_work:
            lowest = self._configs.lowest(lowest)
        for message in acks.take_messages(lowest, now_s, is_idle=not operations.n):
            out.send.extend((peer, message) for peer in self.reachable)
        if self.locks is not None and multicast.lead is not None and not self._closed:
            out.send += self.locks.take_messages(multicast.lead)
        protocol = multicast.flush(now_s)
        out.reset += protocol.reset
        out.connect += protocol.connect
        out.send += protocol.send
        out.wake_at_s = earliest(
            out.wake_at_s,
            protocol.wake_at_s,
            inquiries.wake_at_s,
            poll_at_s,
            acks.wake_at_s,
            self._quorum.wake_at_s,
            # Wake only if the stall timeout would permit a submission; otherwise the loop would spin.
            self._submitted_s + self.limits.stall_s if requests.n and self._may_submit(1e99) else None,
        )
        self._out = Output()
        return out

    # Side work: configuration messages, loads, reads that bypass the log, cancellations and connections.

    @property
    def _has_side_requests(self) -> bool:
        """Whether a request that needs the routers is pending, other than an operation in the log."""
        return bool(self._direct.is_active or self._uploader or self._configs or self._configs.queries)

    def _begin_side_work(self, now_s: float) -> None:
        """Do the side work that adds operations to the queue or removes them."""
        if self._verdict_by_s is not None and now_s >= self._verdict_by_s:
            self._verdict_by_s = None
            self._fail_unstable(self._closed, self.multicast.next_number)
        if self._acks.has_cancelled:
            self._fail_cancelled()
        if self._uploader or self._uploader.wake_at_s is not None:
            for step in self._uploader.flush(now_s, self.multicast.lead, self.reachable):
                self._requests.append(step)

    def _end_side_work(self, now_s: float) -> None:
        """Collect the messages and timers of the side work, and stop attending to it if none is left."""
        direct, out = self._direct, self._out
        if direct.is_active:
            self._send_direct(now_s)
        out.send += self._uploader.take_to_send()
        out.connect += self._reconnector.take_due(now_s)
        out.wake_at_s = earliest(
            self._verdict_by_s,
            direct.wake_at_s if direct.is_active else None,
            self._uploader.wake_at_s,
            self._reconnector.wake_at_s,
        )
        self._has_side_work = out.wake_at_s is not None or self._has_side_requests or bool(self._replicas)

    # Submitting.

    def _submit(self, messages: list[Message], shared: bytes) -> None:
        self.multicast.submit(submission(messages, shared=shared, acknowledged=self.multicast.acknowledged))

    def _submit_waiting(self, now_s: float | None) -> None:
        """Submit queued operations within the in-flight limits, or all of them if `now_s` is None."""
        while self._requests.n and (now_s is None or self._may_submit(now_s)):
            self._submitted_s = now_s if now_s is not None else self._submitted_s
            first, limits = self.multicast.next_number, self.limits
            packing, run = self._requests.pack(first, limits.batch_operations, limits.batch_bytes)
            sent = packing.submission(self.me, first, self.multicast.acknowledged, self._offsets)
            if READ in run.states:
                self.writes.last_read = run.last
                self._before_reads(self._operations.n)
                sent = self.detours.diverted(sent)
                run.keep_route(sent, self._now_s)
            # A write matters only to the reads before it.
            if (self._operations.n or READ in run.states) and WRITE in run.states:
                self.writes.record(run, self._operations.lowest(first))
            self._operations.add(run)
            self.multicast.submit(sent)

    def _before_reads(self, n_in_flight: int) -> None:
        if len(self.reachable) > 1:
            pinged = self._proximity.before_reads(self._now_s, n_in_flight)
            self._out.send += [(peer, Ping(self._now_s)) for peer in pinged]

    def _send_direct(self, now_s: float) -> None:
        """Send the snapshot and basic reads that no longer wait for an earlier write of the session."""
        self._before_reads(self._operations.n + len(self._direct))
        result = self._direct.flush(
            now_s,
            lead=self.multicast.lead,
            lowest=self._operations.lowest(self.multicast.next_number),
            seen=self._seen,
            reachable=self.reachable,
            offset=self._offsets.__next__,
            quorum_error=self._quorum.quorum_error,
        )
        self._out.send += result.send
        self._events += result.failed

    def _may_submit(self, now_s: float) -> bool:
        """Whether the in-flight limits allow a submission, or `stall_s` has passed since the last one."""
        n_unstable, limits = self.multicast.n_unstable, self.limits
        if n_unstable < limits.open_submissions and self._operations.n < limits.open_operations:
            return True
        return n_unstable < limits.stalled_submissions and now_s >= self._submitted_s + limits.stall_s

    # Outcomes.

    def _on_results(self, results: Results, now_s: float) -> None:
        if self._direct.is_active:
            self._direct.record_latency(results, now_s)
        pages: tuple[Rows | Partials, ...] = results.rows + results.partials
        if pages:
            self._proximity.on_results(results.process, now_s)
        for page in pages:
            others: Iterable[ReadReply]
            if self._pages or page.part or page.has_more or not len(page.number):
                others = replies_of(page)
            else:
                events, others = (self._direct if page.number.item(0) < 0 else self._operations).on_rows(page)
                self._report(events)
            for reply in others:
                self._on_read_reply(results.process, reply)
        if results.written:
            self._on_written(results.written)
        for failed in results.failed:
            self._on_failed(failed)

    def _report(self, events: Sequence[StableBatch | ExecutedBatch]) -> None:
        """Report events, and advance the highest log position that the session has seen."""
        self._events += events
        for each in events:
            if type(each) is ExecutedBatch:
                self._seen = max(self._seen, *map(_POSITION, each.outcomes))
                if self._resubmissions:
                    for token in each.tokens:
                        self._resubmissions.pop(token, None)

    def _find(self, number: int, position: int) -> InFlight | None:
        """Return the operation in flight to which a result belongs, if any."""
        if number < 0:
            return self._direct.find(number, position)
        return self._operations.get(number)

    def _on_read_reply(self, process: ProcessId, reply: ReadReply) -> None:
        number, position = reply.number, reply.position
        is_process_request = number < 0 and self._replicas.is_pending(number)
        operation = None if is_process_request else self._find(number, position)
        pages = self._pages.add(process, reply) if is_process_request or operation is not None else None
        if pages is None:
            return
        if operation is None:
            self._events.append(self._replicas.complete(number, position, pages))
        elif operation.cover(reply.content.scope, position):
            operation.add_pages(pages)
            self._finish_if_done(operation)

    def _on_written(self, batches: Iterable[Written]) -> None:
        for written in batches:
            events, others = self._operations.on_written(written)
            if events:
                self._report(events)
            for report in others:
                if operation := self._operations.get(report.number):
                    operation.add_counts(report, written.arcs)
                    self._finish_if_done(operation)

    def _on_failed(self, failed: Failed) -> None:
        token = self._replicas.take(failed.number)
        if token is not None:
            self._events.append(Completion(token, error=CrescandoError(failed.text)))
            return
        operation = self._find(failed.number, failed.position)
        if operation is not None and failed.kind != "read":
            self._fail(operation, _ERRORS.get(failed.kind, _storage_refused)(failed.text))
        elif operation is not None and operation.cover(failed.scope, failed.position):
            operation.failures = *operation.failures, failed
            self._finish_if_done(operation)

    def _finish_if_done(self, operation: InFlight) -> None:
        if operation.is_done:
            self._complete(operation, operation.completion())

    def _complete(self, operation: InFlight, completion: Completion) -> None:
        if self._pages:
            self._pages.discard(operation.number)
        if operation.number < 0:
            self._direct.finish(operation.number)
        else:
            del self._operations[operation.number]
            self._resubmissions.pop(operation.token, None)
        if completion.error is not None:
            self._events.append(completion)
            return
        self._seen = max(self._seen, operation.latest)
        if not operation.is_stable:
            # A read's result proves that a majority has ordered its message.
            self._events.append(StableBatch((operation.token,)))
        self._events.append(ExecutedBatch((operation.token,), (completion.outcome,)))

    def _fail(self, operation: InFlight, error: Exception) -> None:
        self._complete(operation, Completion(operation.token, error=error))

    def _on_stable(self, event: StableEvent, now_s: float) -> None:
        if event.exceptions or (self._has_side_work and self._configs):
            self._on_verdicts(event)
        events, records = self._operations.on_stable(event.upto, now_s)
        if events:
            self._report(events)
            if self._operations.n:
                self._inquiries.expect(now_s)
        for operation in records:
            if not operation.is_stable:
                operation.is_stable, operation.stable_s = True, now_s
                self._inquiries.expect(now_s)
                self._events.append(StableBatch((operation.token,)))
                if not operation.missing:
                    self._finish_if_done(operation)

    def _on_verdicts(self, event: StableEvent) -> None:
        """Complete configuration messages, and fail or resubmit the operations that were refused or lost."""
        excepted = {exception.number: exception for exception in event.exceptions}
        self._events += self._configs.on_stable(event.upto, excepted)
        lost: list[InFlight] = []
        for number, exception in sorted(excepted.items()):
            operation = self._operations.get(number)
            if operation is None or operation.is_stable:
                continue
            if exception.verdict == Verdict.REFUSED.value:
                self._fail(operation, refusal_error(exception.reason))
            elif operation.is_read:
                lost.append(operation)
            else:
                self._fail(operation, LostError(exception.reason))
        # Each is prepended to the queue, so reversing preserves their order.
        for operation in reversed(lost):
            self._resubmit(operation)

    def _on_expelled(self, event: ExpelledEvent, now_s: float) -> None:
        self._has_side_work = True
        self._closed = f"this client was expelled from the cluster at position {event.position}"
        self._verdict_by_s = now_s + self.limits.verdict_s
        if event.learned < max(1, self.multicast.acknowledged):
            # The routers have no record of this client, so its last messages may or may not be logged.
            self._fail_unstable(self._closed, self.multicast.next_number)
        for number in list(self._operations):
            if number > event.learned and not self._operations[number].is_stable:
                self._fail(self._operations[number], RefusedError(f"not executed: {self._closed}"))
        void = RefusedError(f"not executed: {self._closed}")
        self._events += self._configs.fail(void, lambda number: number > event.learned)
        self._fail_unsent(ClosedError(self._closed))

    def _fail_unstable(self, reason: str, below: int) -> None:
        """Fail the unstable messages numbered less than `below`, which may or may not take effect."""
        error = OperationError(f"{reason}; it is unknown whether the operation took effect")
        old = itertools.takewhile(lambda number: number < below, list(self._operations))
        for operation in [self._operations[number] for number in old]:
            if not operation.is_stable:
                lost = ReadLostError(f"{reason}; retry the read")
                self._fail(operation, lost if operation.is_read else error)
        self._events += self._configs.fail(error, lambda number: number < below)

    def _fail_cancelled(self) -> None:
        """Fail the operations that were cancelled."""
        unsent, sent = self._acks.take_cancelled(self._requests, self._operations, self._direct)
        error = ReadCancelledError("the read was cancelled")
        for operation in sent:
            self._fail(operation, error)
        self._events += [Completion(token, error=ReadCancelledError(CANCELLED_UNSENT)) for token in unsent]

    def _check_storages(self, now_s: float) -> float | None:
        """Check that the storage processes respond while work is pending; return when to check next."""
        watch = self._storage_watch
        has_requests = self._has_side_work and (self._configs or self._replicas)
        if not (self._operations.n or self._requests.n or has_requests):
            # Short pauses keep the schedule, or every blocking call would ping every process.
            if watch.unresponsive:
                watch.stop()
            return None
        if watch.timer.due_s is None or now_s >= watch.timer.due_s:
            self._out.send += [(peer, Ping(now_s)) for peer in watch.poll(now_s, self.multicast.next_number)]
        # A message that is still being sent is not waiting for that process.
        if watch.unresponsive and not self.suspicions.is_transferring(now_s):
            self._fail_unresponsive()
        return watch.timer.due_s

    def _fail_unresponsive(self) -> None:
        """Fail the work that an unresponsive storage process may never confirm or answer."""
        for peer in self._storage_watch.unresponsive:
            self._events += self._replicas.fail_all(peer, "is not responding")
        reason = f"timed out waiting for {', '.join(map(str, sorted(self._storage_watch.unresponsive)))}"
        self._fail_unstable(reason, self._storage_watch.expired_below)
        if self._requests and self._storage_watch.expired_below >= self.multicast.next_number:
            # Even the last submission has timed out, so the in-flight limits will keep the queue blocked.
            error = RefusedError(f"not sent because too many operations are unconfirmed: {reason}")
            self._end_unsent(self._requests.clear(), error)

    def _fail_unsent(self, error: Exception) -> None:
        """Fail unsent requests and out-of-band reads. Basic reads continue unless the client is closed."""
        direct = self._direct if self._closed else self._direct.snapshots
        unsent = [*self._requests.clear(), *direct.take_all(), *self._uploader.take_all()]
        self._end_unsent([*unsent, *self._configs.take_queries()], error)

    def _end_unsent(self, tokens: list[int], error: Exception) -> None:
        for token in tokens:
            self._resubmissions.pop(token, None)
        self._requests.release_barriers()
        self._events += [Completion(token, error=error) for token in tokens]

    def _fail_without_quorum(self) -> None:
        """Fail everything that needs the routers, stating whether it may have been applied."""
        self._fail_unsent(self._quorum.error("no"))
        for operation in list(self._operations.values()):
            if not operation.is_stable:
                self._fail(operation, self._quorum.error("no" if operation.is_read else "unknown"))
        self._events += self._configs.fail(self._quorum.error("unknown"))

    def _resubmit(self, operation: InFlight) -> None:
        """Queue a lost read for a new log position, unless it would then see a later write of the session."""
        attempt = self._resubmissions.get(operation.token, 0) + 1
        obstacle = self._closed
        if self.writes.may_change(operation.token, operation.number, operation.request):
            obstacle = "the session has since submitted a write that could change its result"
        elif attempt > self.limits.resubmissions:
            obstacle = f"{attempt - 1} further attempts also failed"
        if obstacle:
            self._fail(
                operation,
                ReadLostError(f"the replica serving the read failed, and {obstacle}; retry the read"),
            )
            return
        self._requeue(operation)

    def _requeue(self, operation: InFlight) -> None:
        self._resubmissions[operation.token] = self._resubmissions.get(operation.token, 0) + 1
        del self._operations[operation.number]
        self._pages.discard(operation.number)
        self.resubmitted += 1
        self._requests.prepend(TokenBatch.of_one(operation.token, operation.request))

    # Replicas that do not respond.

    def _check_suspects(self, now_s: float) -> float | None:
        """Probe the replicas while a request is late, and bypass the suspects; return when to check next."""
        suspicions, multicast, send = self.suspicions, self.multicast, self._out.send
        if suspicions.timer.is_due(now_s):
            send += [(peer, Ping(now_s)) for peer in suspicions.poll(now_s, self._oldest_requests())]
            has_choice = suspicions.suspects and self.reachable
            if has_choice and multicast.lead is not None and self.detours.needs_config(now_s):
                send.append((multicast.lead, self.config_cache.request()))
            self._divert_reads(now_s)
        if suspicions.suspects and not suspicions.is_transferring(now_s):
            request = self._inquiries.request_counts(self._operations, multicast.acknowledged)
            if request is not None:
                send += [(peer, request) for peer in self.reachable if peer not in suspicions.suspects]
        return suspicions.timer.due_s

    def _oldest_requests(self) -> set[int]:
        """Return the result number of the oldest pending request of each kind."""
        numbers = {self._operations.lowest(0), -self._replicas.oldest}
        numbers.update(-reader.oldest for reader in self._direct.readers)
        if self._configs:
            numbers.add(self.multicast.acknowledged + 1)
        return numbers - {0}

    def _divert_reads(self, now_s: float) -> None:
        """Repeat the reads that wait for a suspect. One that cannot be repeated keeps waiting."""
        if not self.suspicions.suspects or self._closed:
            return
        abandoned = [number for reader in self._direct.readers for number in reader.divert(now_s)]
        repeats_max = min(REPEATS_MAX, self.limits.resubmissions)
        for read in reversed(self.detours.stranded(self._operations, now_s)):
            has_attempts = self._resubmissions.get(read.token, 0) < repeats_max
            if has_attempts and not self.writes.may_change(read.token, read.number, read.request):
                abandoned.append(read.number)
                self._requeue(read)
                # The writes that fill the send window are waiting for the same suspect.
                self._submitted_s = now_s - 2 * self.limits.stall_s
        for number in abandoned:
            self._pages.discard(number)
            self._acks.abandon(number)

    # Inquiries about missing outcomes.

    def _inquire(self, now_s: float) -> None:
        """Ask every connected replica about the stable operations that lack an outcome."""
        inquiry = self._inquiries.poll(self._operations, self.reachable, now_s, known=self._storages)
        if inquiry is not None:
            self._out.send.extend((peer, inquiry) for peer in self.reachable)
            self._send_config_request()

    def _give_up(self, lost: LostOutcome) -> None:
        """Handle an outcome that no replica will report: fail a write, and resubmit a read if possible."""
        operation = lost.operation
        if not operation.is_read:
            self._direct.basics.on_write_position_unknown()
            self._fail(operation, CountUnknownError(lost.reason))
        elif self.reachable:
            self._resubmit(operation)
        else:
            self._fail(operation, ReadLostError(f"{lost.reason}; retry the read"))

    def _on_inquired(self, peer: ProcessId, message: InquiryReply) -> None:
        self._inquiries.on_inquired(peer, message)
        self._on_written(message.written)
        for failed in message.failed:
            self._on_failed(failed)

    def _on_config_state(self, state: ConfigState, now_s: float) -> None:
        if state.after:
            self.config_cache.update(state.position, state.config)
            self._configs.on_reply(state)
            return
        self.config_cache.on_reply(state.position, state.config)
        if state.config:
            self.detours.on_config()
            self._divert_reads(now_s)
        self._events += self._configs.on_reply(state)
        self._inquiries.confirm(state.storages)
        self._out.connect += self._reconnector.add_storages(
            state.storages, self._storages, self._storage_watch
        )

    def _send_config_request(self) -> None:
        if self.multicast.lead is not None:
            request = self.config_cache.request(wants_config=bool(self._configs.queries))
            self._out.send.append((self.multicast.lead, request))
