"""Coordinate the range transfers that one storage process sends and receives (RB13 §6.4).

This is the event loop's side; `migration_worker` is the scan thread's. The Config determines which transfers
exist (`routing.rubberband.changes`).

Invariants:

- A change to the engine is queued at the log position of the configuration message that causes it.
- Of two peers, the lower id connects, as does one that must fetch a load chunk. The connection lasts while it
  is needed.
- The rows from before a restart only save time. A full process frees them, and the repair begins again.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from crescando.common.lazy import lazy_import
from crescando.common.scopes import common
from crescando.process import earliest
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.migration import (
    FetchParts,
    ProgressReply,
    ProgressRequest,
    RetainedOutcomes,
    TransferHeader,
    TransferId,
    TransferPart,
    TransferUnknown,
)
from crescando.roles.storage.bulk.migration_worker import (
    Barrier,
    EndTransfer,
    ExportChunks,
    ImportChunks,
    OpenShadow,
    Reclaim,
    ReleaseFormerRows,
    SetRanges,
    ShadowState,
    TakeSnapshot,
    TransferResult,
)
from crescando.roles.storage.bulk.staging import PendingChunk
from crescando.routing.control import DropChange, MessageId, Ready
from crescando.routing.store import StoreConfig, Transfer
from crescando.schema import TableSchema
from crescando.types import ProcessId, Scope

if TYPE_CHECKING:
    from crescando.roles.storage.bulk.migration_receiver import IncomingTransfer
    from crescando.roles.storage.bulk.migration_sender import OutgoingTransfer
else:
    lazy_import(globals(), "crescando.roles.storage.bulk.migration_receiver", "IncomingTransfer")
    lazy_import(globals(), "crescando.roles.storage.bulk.migration_sender", "OutgoingTransfer")

RECONNECT_S = 0.1
"""Delay before reconnecting after a connection was lost or refused."""

CONNECT_TIMEOUT_S = 3.0
"""Delay before repeating a connection attempt that got no response."""

TransferMessage = FetchParts | TransferHeader | TransferPart | TransferUnknown


class RangeTransfers:
    """The incoming and outgoing range transfers of one storage process.

    Parameters
    ----------
    put : callable
        Queues an engine step, with its log position, after everything delivered.
    outcomes : callable
        Returns the cached outcomes of the writes to a scope before a log position.
    keep : callable
        Caches outcomes received from a sender.
    late : callable
        Returns the load chunks that a range snapshot taken now would lack.

    Attributes
    ----------
    extra_peers : frozenset of ProcessId
        The peers to which load staging needs a connection.
    """

    def __init__(
        self,
        me: ProcessId,
        limits: StorageLimits,
        *,
        put: Callable[[Barrier, int], None],
        outcomes: Callable[[Scope, int], Sequence[RetainedOutcomes]],
        keep: Callable[[RetainedOutcomes, float], None],
        late: Callable[[Scope], Sequence[PendingChunk]],
    ) -> None:
        self.me = me
        self._limits = limits
        self._put = put
        self._outcomes = outcomes
        self._keep = keep
        self._late = late
        self.extra_peers: frozenset[ProcessId] = frozenset()
        self._layout: tuple[Scope, Scope, tuple[int, ...]] | None = None
        """The owned ranges, wanted ranges and borders of the last Config; see `SetRanges`."""
        self._incoming: dict[TransferId, IncomingTransfer] = {}
        self._outgoing: dict[TransferId, OutgoingTransfer] = {}
        self._completed: set[TransferId] = set()
        """Completed outgoing transfers whose ring change is still in progress."""
        self._connected: set[ProcessId] = set()
        self._dialed: set[ProcessId] = set()
        """The peers to which this process has tried to connect."""
        self._connect_at_s: dict[ProcessId, float] = {}
        """The time of the next connection attempt to each required peer."""
        self._is_behind = False
        self.has_former_rows = False
        self._must_reclaim = False
        self.last_abort: DropChange | None = None
        """Why the last incoming transfer failed, unless one has succeeded since."""
        self.is_repairing = False
        """Whether it has transfers while some rows lack a replica."""
        self._to_submit: list[Ready | DropChange] = []
        self._to_send: list[tuple[ProcessId, Any]] = []
        self._to_reset: list[ProcessId] = []
        self._now_s = 0.0

    # Configuration changes.

    def begin(self, config: StoreConfig) -> None:
        """Queue the initial key ranges, which are empty. A process that joins later skips this."""
        self._layout = config.owned_arcs(self.me), config.wanted(self.me), config.borders()
        self._put(SetRanges(*self._layout, is_first=True), -1)

    def on_config(self, config: StoreConfig, at: int, now_s: float) -> None:
        """Start and end transfers according to the Config at log position `at`."""
        peers = self._peers()
        active = {TransferId(each.change, each.number): each for each in config.transfers(self.me)}
        self._release_ended(active, at)
        self.is_repairing = bool(active) and _lacks_replicas(config)
        current = config.owned_arcs(self.me), config.wanted(self.me), config.borders()
        before, self._layout = self._layout, current
        # A standby has no ranges to update.
        if current != before and (current[1] or (before is not None and before[1])):
            self._put(SetRanges(*current), at)
        # Unused strings cannot be freed while a shadow engine shares the dictionaries.
        if self._must_reclaim and not self._incoming:
            self._must_reclaim = False
            self._put(Reclaim(), at)
        for transfer_id, transfer in active.items():
            if transfer.receiver == self.me:
                self._update_incoming(transfer_id, transfer, config.tables, at, now_s)
            elif transfer_id not in self._completed:
                self._update_outgoing(transfer_id, transfer, at, now_s)
        if self.has_former_rows and not _may_refill(config, self.me):
            self._release_former_rows(at)
        for peer in sorted(peers - self._peers()):
            self._connect_at_s.pop(peer, None)
            if peer in self._connected:
                self._to_reset.append(peer)

    def _release_former_rows(self, at: int) -> None:
        self.has_former_rows = False
        self._put(ReleaseFormerRows(), at)

    def _release_ended(self, active: dict[TransferId, Transfer], at: int) -> None:
        """Release the transfers that have completed or were dropped."""
        for transfer_id in [each for each in self._incoming if each not in active]:
            del self._incoming[transfer_id]
            self._put(EndTransfer(transfer_id), at)
        for transfer_id in list(self._outgoing):
            transfer = active.get(transfer_id)
            if transfer is None or transfer.is_ready:
                if self._outgoing.pop(transfer_id).has_begun:
                    self._put(EndTransfer(transfer_id), at)
                self._completed.add(transfer_id)
        self._completed.intersection_update(active)

    def _update_incoming(
        self,
        transfer_id: TransferId,
        transfer: Transfer,
        tables: Sequence[TableSchema],
        at: int,
        now_s: float,
    ) -> None:
        incoming = self._incoming.get(transfer_id)
        if incoming is None:
            incoming = self._incoming[transfer_id] = IncomingTransfer(
                transfer_id, transfer.sender, self.me, transfer.scope, transfer.missing, self._limits
            )
        incoming.is_ready = transfer.is_ready
        if not incoming.has_begun and not common(incoming.missing, transfer.awaited):
            incoming.begin(now_s)
            incoming.is_summarizing = self.has_former_rows
            borders = () if self._layout is None else self._layout[2]
            self._put(OpenShadow(transfer_id, incoming.scope, incoming.missing, borders, at, tables), at)
            if incoming.needs_connection and incoming.sender in self._connected:
                self._resume(incoming)

    def _update_outgoing(self, transfer_id: TransferId, transfer: Transfer, at: int, now_s: float) -> None:
        outgoing = self._outgoing.get(transfer_id)
        if outgoing is None:
            outgoing = self._outgoing[transfer_id] = OutgoingTransfer(
                transfer_id, self.me, transfer.receiver, transfer.scope, transfer.missing
            )
        if outgoing.missing and not outgoing.has_begun and not common(outgoing.missing, transfer.awaited):
            outgoing.begin(now_s)
            outgoing.late = self._late(outgoing.missing)
            self._put(TakeSnapshot(transfer_id, outgoing.missing, at), at)

    # Connections to other storage processes.

    def _peers(self) -> set[ProcessId]:
        """Return the peers to which a connection is required."""
        peers = {each.sender for each in self._incoming.values() if each.needs_connection}
        return (
            peers
            | {each.receiver for each in self._outgoing.values() if each.needs_connection}
            | self.extra_peers
        )

    @property
    def unconnected(self) -> set[ProcessId]:
        """The peers for whose connections some rows are waiting."""
        return self._peers() - self._connected

    def on_connected(self, peer: ProcessId) -> None:
        """Start or resume the transfers from a peer."""
        self._connected.add(peer)
        self._connect_at_s.pop(peer, None)
        if peer in self._dialed and peer not in self._peers():
            # Our attempt succeeded too late to be of use. The peer reconnects if it needs to.
            self._dialed.discard(peer)
            self._to_reset.append(peer)
        for each in self._incoming_from(peer):
            self._resume(each)

    def _resume(self, incoming: IncomingTransfer) -> None:
        fetch = incoming.on_connected()
        if not incoming.is_summarizing:
            self._to_send.append((incoming.sender, fetch))

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Discard the state of chunks in flight, and reconnect if necessary."""
        self._connected.discard(peer)
        for outgoing in self._outgoing.values():
            if outgoing.receiver == peer:
                outgoing.on_disconnected()
        self.on_refused(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        """Schedule another connection attempt if the peer is still required."""
        for each in self._incoming_from(peer):
            each.on_disconnected(now_s)
        if self._dials(peer) and peer in self._peers():
            self._connect_at_s[peer] = now_s + RECONNECT_S

    def _dials(self, peer: ProcessId) -> bool:
        """Return whether this side connects. A peer does not know that load staging needs it."""
        return peer > self.me or peer in self.extra_peers

    def _incoming_from(self, peer: ProcessId) -> Iterator[IncomingTransfer]:
        """Yield the transfers that are being fetched from a peer."""
        for each in self._incoming.values():
            if each.sender == peer and each.needs_connection:
                yield each

    def on_message(self, peer: ProcessId, message: TransferMessage, now_s: float) -> None:
        try:
            if isinstance(message, FetchParts):
                self._on_fetch(peer, message, now_s)
            else:
                self._on_sender_message(peer, message, now_s)
        except ValueError:
            # The chunk sequence is broken; a new connection resumes it.
            self._to_reset.append(peer)

    def _on_fetch(self, peer: ProcessId, message: FetchParts, now_s: float) -> None:
        outgoing = self._outgoing.get(message.copy)
        if outgoing is None or outgoing.receiver != peer or not outgoing.has_begun:
            self._to_send.append((peer, TransferUnknown(message.copy)))
            return
        outgoing.on_fetch(message, now_s)

    def _on_sender_message(
        self, peer: ProcessId, message: TransferHeader | TransferPart | TransferUnknown, now_s: float
    ) -> None:
        incoming = self._incoming.get(message.copy)
        if incoming is None or incoming.sender != peer or not incoming.needs_connection:
            return
        match message:
            case TransferHeader():
                incoming.on_head(message)
            case TransferUnknown():
                incoming.on_unknown(now_s)
            case TransferPart():
                outcomes = incoming.on_chunk(message)
                if outcomes is not None:
                    self._keep(outcomes, now_s)
                if not incoming.has_all_chunks:
                    self._to_send.append((peer, incoming.fetch()))

    def on_progress_request(self, peer: ProcessId, message: ProgressRequest) -> None:
        """Answer a client's request for the progress of all transfers."""
        reply = ProgressReply(
            message.request,
            tuple(each.progress(self._now_s) for each in self._incoming.values()),
            tuple(each.progress(self._now_s) for each in self._outgoing.values()),
        )
        self._to_send.append((peer, reply))

    # Exchange with the scan thread.

    @property
    def is_idle(self) -> bool:
        """Whether there is no transfer, no connection to manage and nothing to send."""
        has_output = self._to_submit or self._to_send or self._to_reset
        return not (
            self._incoming
            or self._outgoing
            or self._is_behind
            or self.extra_peers
            or self._connect_at_s
            or has_output
        )

    @property
    def has_work(self) -> bool:
        """Whether the transfers need a cycle."""
        return (
            self._is_behind
            or any(each.wants_import for each in self._incoming.values())
            or any(each.wants_export for each in self._outgoing.values())
        )

    @property
    def receiving(self) -> set[MessageId]:
        """The ring changes that have an unfinished incoming transfer."""
        return {transfer_id.change for transfer_id, each in self._incoming.items() if not each.has_verdict}

    def take_work(self) -> tuple[tuple[ExportChunks, ...], tuple[ImportChunks, ...]]:
        """Return the chunks that the next cycle should export and import."""
        exports = tuple(each.take_export() for each in self._outgoing.values() if each.wants_export)
        imports = tuple(each.take_import() for each in self._incoming.values() if each.wants_import)
        return exports, imports

    def on_executed(self, result: TransferResult) -> None:
        """Process a cycle's transfer results. The outcomes of its writes must be cached already."""
        self._is_behind = result.is_behind
        for snapshot in result.snapshots:
            outgoing = self._outgoing.get(snapshot.transfer_id)
            if outgoing is not None:
                outgoing.on_snapshot(snapshot, self._outcomes(outgoing.missing, snapshot.at))
        for exported in result.exported:
            outgoing = self._outgoing.get(exported.transfer_id)
            if outgoing is not None:
                outgoing.on_exported(exported)
        for state in result.states:
            self._on_state(state)

    def _on_state(self, state: ShadowState) -> None:
        incoming = self._incoming.get(state.transfer_id)
        if incoming is not None and incoming.on_state(state) and incoming.sender in self._connected:
            self._to_send.append((incoming.sender, incoming.fetch()))

    # Output at the end of an event loop turn.

    def send_chunks(self, now_s: float) -> None:
        """Send what flow control allows. This precedes the selection of a cycle, which may export more."""
        for outgoing in self._outgoing.values():
            self._to_send.extend((outgoing.receiver, each) for each in outgoing.messages(now_s))

    def flush(self, now_s: float, *, is_full: bool) -> None:
        """Repeat fetches, and report transfers as ready or aborted."""
        self._now_s = now_s
        for each in self._incoming.values():
            verdict = each.verdict(now_s, is_full=is_full, has_former_rows=self.has_former_rows)
            if verdict is not None:
                self._to_submit.append(verdict)
                self.last_abort = verdict if isinstance(verdict, DropChange) else None
                self._must_reclaim |= is_full and self.last_abort is not None
            if each.retry_at_s is not None and now_s >= each.retry_at_s and not each.has_verdict:
                self._to_send.append((each.sender, each.fetch()))
        if is_full and self.has_former_rows:
            self._release_former_rows(-1)

    def take_to_submit(self) -> list[Ready | DropChange]:
        """Return and clear the messages to submit to the log."""
        to_submit, self._to_submit = self._to_submit, []
        return to_submit

    def take_to_send(self) -> list[tuple[ProcessId, Any]]:
        to_send, self._to_send = self._to_send, []
        return to_send

    def take_to_reset(self) -> list[ProcessId]:
        """Return and clear the peers to disconnect."""
        to_reset, self._to_reset = self._to_reset, []
        return to_reset

    def take_to_connect(self, now_s: float) -> list[ProcessId]:
        """Return the peers for which a connection attempt is due."""
        peers = self._peers()
        for peer in sorted(peers - self._connected):
            if self._dials(peer):
                self._connect_at_s.setdefault(peer, now_s)
        for peer in [each for each in self._connect_at_s if each not in peers]:
            del self._connect_at_s[peer]
        due = [peer for peer, connect_at_s in self._connect_at_s.items() if now_s >= connect_at_s]
        # The peer may fail without responding.
        self._connect_at_s.update(dict.fromkeys(due, now_s + CONNECT_TIMEOUT_S))
        self._dialed.update(due)
        return due

    def set_extra_peers(self, extra_peers: frozenset[ProcessId]) -> None:
        """Set the peers that load staging needs, and close the connections that become unused."""
        unused = self.extra_peers - extra_peers
        self.extra_peers = extra_peers
        if unused:
            peers = self._peers()
            self._to_reset += [
                peer for peer in sorted(unused) if peer in self._connected and peer not in peers
            ]

    @property
    def wake_at_s(self) -> float | None:
        """The time of the next connection attempt, retry or timeout."""
        transfers_s = (each.wake_at_s for each in self._incoming.values())
        return earliest(*self._connect_at_s.values(), *transfers_s)


def _lacks_replicas(config: StoreConfig) -> bool:
    return any(len(each.owners) < each.replication for each in config.replica_sets())


def _may_refill(config: StoreConfig, me: ProcessId) -> bool:
    """Return whether a process without rows may soon replace a failed one, or its own predecessor."""
    has_predecessor = any(each.node == me.node and each != me for each in config.storages)
    return not config.owned_arcs(me) and bool(config.failed or has_predecessor)
