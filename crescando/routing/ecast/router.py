"""The E-Cast router (RB13 Alg. 2): orders submitted messages by atomic broadcast and delivers them.

`Proposer` batches the submissions, and `RouterLog` holds the learned messages until they are *stable*:
confirmed by every destination that has not failed. This module handles the connections and drives both, one
*turn* (some inputs, then `flush`) at a time. A turn's work is proportional to the batches and processes
involved.

Invariants:

- Only the leader proposes, delivers and reports outcomes.
- Two simultaneous leaders are safe: positions come from consensus, destinations reject the lower ballot, and
  duplicates are recognised by their sequence numbers.
- Each destination is sent its unstable messages in log order, starting at the position that it reports.
- A router of another cluster epoch is ignored, although it may have the name of a member.
"""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from crescando.consensus.base import AtomicBroadcast, Ballot
from crescando.consensus.membership import Change
from crescando.levels import FIRST_LEVEL, LEVEL, PREVIOUS_LEVEL, VERSION, level_of, release_of
from crescando.locking.messages import LockReport, LockRequests
from crescando.process import Output, Usage, earliest
from crescando.routing.base import Config
from crescando.routing.batch import Submission, submission_error
from crescando.routing.ecast.config_history import ConfigHistory
from crescando.routing.ecast.laggards import LagMonitor
from crescando.routing.ecast.leases import Leases
from crescando.routing.ecast.limits import RouterLimits
from crescando.routing.ecast.locks import HostedLocks
from crescando.routing.ecast.log import RouterLog
from crescando.routing.ecast.messages import (
    ConfigRequest,
    ConfigState,
    Confirm,
    Deliver,
    Expelled,
    Fenced,
    FromLeader,
    InstanceBatch,
    LeaseRequest,
    Outdated,
    PathProbe,
    PathReply,
    Pulse,
    QuorumStatus,
    RelayProgress,
    RelayRequest,
    Resume,
    RouteRequest,
    RouterHello,
    Routers,
    RouterWelcome,
    SnapshotReadRequest,
    StableUpTo,
    ToLeader,
)
from crescando.routing.ecast.mseq import Departure, LearnedBatch, MSeq
from crescando.routing.ecast.notices import stable_notices
from crescando.routing.ecast.peers import RouterPeers
from crescando.routing.ecast.presence import LeaderPresence
from crescando.routing.ecast.proposer import Proposer
from crescando.routing.ecast.reads import ReadRouter
from crescando.routing.ecast.relay import Forwarder, RelayedPeers, RelayPath
from crescando.routing.ecast.stability import SendWindow
from crescando.routing.roster import Roster
from crescando.types import NO_POSITION, ProcessId

if TYPE_CHECKING:
    from crescando.routing.ecast.snapshot import RouterSnapshot

ECAST_MESSAGES = frozenset(
    {
        RouteRequest,
        Confirm,
        RouterHello,
        Resume,
        Fenced,
        SnapshotReadRequest,
        ConfigRequest,
        LeaseRequest,
        LockReport,
        LockRequests,
        StableUpTo,
        PathProbe,
        RelayRequest,
        ToLeader,
        FromLeader,
    }
)
"""The messages that the router handles itself. All others from routers go to the broadcast."""

PULSES_MAX = 256
"""Maximum number of heartbeats per pulse. Further connections are served round-robin."""

AWAITED_MAX = 64
"""The changes of one sender for which a reply is held. For earlier ones, it must request the Config again."""


class Router[C: Config]:
    """The I/O-free core of a router process. `config` is the Config before the first message."""

    def __init__(
        self,
        me: ProcessId,
        *,
        config: C,
        broadcast: AtomicBroadcast[InstanceBatch],
        limits: RouterLimits | None = None,
    ) -> None:
        self.me = me
        self.broadcast = broadcast
        self.limits = limits or RouterLimits()
        self.log: RouterLog[C] = RouterLog(config, self.limits)
        self.proposer: Proposer[C] = Proposer(broadcast, self.limits)
        self.lag_monitor = LagMonitor(self.limits.max_lag_s)
        self.reads: ReadRouter[C] = ReadRouter(self.limits)
        self.leases = Leases()
        self.locks: HostedLocks | None = None
        """Set while this router acts as the leader."""
        self.usage: Callable[[], Usage] = Usage
        """Set by a driver that measures."""
        self._critics: set[ProcessId] = set()  # The supervisors that find this leader slow.
        self.presence = LeaderPresence(self.limits.leaderless_s)
        self._connected: dict[ProcessId, str] = {}  # Each with the version that it has stated.
        self._acknowledged: dict[ProcessId, int] = {}  # By sender, the last outcome that it has received.
        self._awaited: dict[ProcessId, deque[ConfigRequest]] = {}  # By sender, those that have `after`.
        self._sent_configs = ConfigHistory()
        self._lead_ballot: Ballot | None = None  # Set while this router acts as the leader.
        self._must_reset = False  # Whether a snapshot has invalidated the leader state.
        self._credit_for = (-1, -1), 0  # The last arguments and result of `RouterLimits.credit`.
        self._pulse_at_s = 0.0
        self._pulsed: deque[ProcessId] = deque()  # The processes yet to get a heartbeat in this rotation.
        self._snapshot_for: dict[ProcessId, None] = {}
        self.peers = RouterPeers(me, broadcast)
        self.forwarder = Forwarder()
        self.relayed = RelayedPeers()
        self._foreign: set[ProcessId] = set()  # Connected routers of other epochs.
        self._unsupported: set[str] = set()  # The names of the refused clients that have been logged.
        self._is_leaderless = True
        # A broadcast that has `is_quiet` needs flushing only after relevant input or at its wake-up time.
        self._may_be_quiet = hasattr(broadcast, "is_quiet")
        self._needs_flush = True
        self._broadcast_wake_at_s: float | None = None
        self._out = Output()
        self.is_quiet = False

    @property
    def _is_leading(self) -> bool:
        return self._lead_ballot is not None

    @property
    def _confirmed_round(self) -> int:
        """The last round that a majority confirmed; 0 until all earlier leaders' decisions are learned."""
        return self.broadcast.answered_round if self.proposer.is_caught_up else 0

    @property
    def mseq(self) -> MSeq[C]:
        return self.log.mseq

    @property
    def window(self) -> SendWindow[C]:
        return self.log.window

    @property
    def n_pending(self) -> int:
        """The amount of unstable work known to this router; 0 when it is quiescent."""
        return self.log.n_pending

    @property
    def client_versions(self) -> dict[ProcessId, str]:
        """The directly connected clients, each with its `RouterHello.version`."""
        return {
            peer: version
            for peer, version in self._connected.items()
            if peer.role == "client" and peer not in self.relayed.paths
        }

    # Inputs.

    def on_start(self, now_s: float) -> None:
        self.broadcast.on_start(now_s)
        self._needs_flush = True
        self._out.connect += self.peers.wanted()

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        """Handle a new connection. An application process counts as connected only after its hello."""
        if peer.role == self.me.role:
            self._out.send.append((peer, RouterHello(self.broadcast.epoch)))
            self.peers.on_connected(peer)
            self.broadcast.on_connected(peer, now_s)
            self._needs_flush = True

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Handle a closed connection. Unconfirmed deliveries are sent again after reconnection."""
        self.forwarder.on_disconnected(peer, self._out)
        if peer.role == self.me.role:
            for process in self.relayed.behind(peer):
                self._end_session(process)
            self._foreign.discard(peer)
            self.broadcast.on_disconnected(peer, now_s)
            self._needs_flush = True
            self._snapshot_for.pop(peer, None)
            if self.peers.on_disconnected(peer):
                self._out.connect.append(peer)
        elif peer not in self.relayed.paths:
            self._end_session(peer)

    def _end_session(self, peer: ProcessId) -> None:
        """Discard the state of an application process's direct or relayed connection."""
        self.relayed.close(peer, self._out)
        self._connected.pop(peer, None)
        self._acknowledged.pop(peer, None)
        self._awaited.pop(peer, None)
        self.reads.on_disconnected(peer)
        self.leases.on_disconnected(peer)
        if self.locks is not None:
            self.locks.manager.on_disconnected(peer)
        if peer in self.window.outboxes:
            self.window.outboxes[peer].close()

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        """Schedule another connection attempt to a router."""
        if peer.role == self.me.role:
            self.broadcast.on_refused(peer, now_s)
            self._needs_flush = True
            self.peers.retry_later(peer, now_s)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Postpone the timeouts of a peer while a long message to or from it makes progress."""
        if peer.role != self.me.role:
            self._on_progress_of(peer, now_s)
            self.forwarder.forward(peer, RelayProgress(), self._out)
        elif peer not in self._foreign:
            self.presence.on_progress(now_s)
            for process in self.relayed.behind(peer):
                self._on_progress_of(process, now_s)
            if hasattr(self.broadcast, "on_progress"):
                self.broadcast.on_progress(peer, now_s)

    def _on_progress_of(self, process: ProcessId, now_s: float) -> None:
        self.lag_monitor.on_progress(process, now_s)
        if self.locks is not None:
            self.locks.manager.on_progress(process)

    def on_executed(self, result: Any, now_s: float) -> None:
        """Routers execute nothing."""

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message, and set `is_quiet` if it produces no output."""
        kind = type(message)
        if (self._foreign or self.relayed.paths or self.forwarder.sessions) and self._divert(peer, message):
            self.is_quiet = False
        elif kind is Confirm:
            # Checked first, because half of a leader's messages are confirmations.
            self.is_quiet = not self._confirm(peer, message.position, message.is_starved)
        elif kind is RouteRequest:
            self.is_quiet = False
            self._on_route(peer, message.submission)
        elif kind in ECAST_MESSAGES:
            self.is_quiet = False
            self._dispatch(peer, message, now_s)
        elif peer.role == self.me.role:
            self.broadcast.on_message(peer, message, now_s)
            self.is_quiet = self._may_be_quiet and self.broadcast.is_quiet  # type: ignore[attr-defined]
            if not self.is_quiet:
                self._needs_flush = True

    def _divert(self, peer: ProcessId, message: Any) -> bool:
        """Forward or drop a message that this router must not handle; return whether it was one."""
        if peer in self._foreign:
            return True
        if isinstance(message, PathProbe | RelayRequest):
            return False
        if peer in self.relayed.paths and isinstance(message, RouterHello):
            self._end_session(peer)
        return peer in self.relayed.paths or self.forwarder.forward(peer, message, self._out)

    def _dispatch(self, peer: ProcessId, message: Any, now_s: float) -> None:
        match message:
            case RouterHello() if peer.role == self.me.role:
                self._on_router_hello(peer, message.epoch)
            case RouterHello():
                self._on_hello(peer, message)
            case Resume():
                self._on_resume(peer, message)
            case Fenced() if peer.role != "client":
                self.broadcast.observe(message.ballot, now_s)
                self._needs_flush = True
            case SnapshotReadRequest():
                next_round = self.broadcast.round + 1
                if not self.reads.add(
                    peer, message, is_leader=self._is_leading, next_round=next_round, now_s=now_s
                ):
                    self._out.reset.append(peer)
            case ConfigRequest() if message.after:
                if self._is_leading and peer in self._connected:
                    self._awaited.setdefault(peer, deque(maxlen=AWAITED_MAX)).append(message)
            case ConfigRequest():
                self._on_config_request(peer, message, now_s)
            case LeaseRequest():
                self._on_lease_request(peer, message)
            case LockRequests() if self.locks is not None:
                self.locks.manager.on_requests(peer, message, now_s)
            case LockReport() if self.locks is not None and peer not in self.log.mseq.departed:
                self.locks.manager.on_report(peer, message, now_s)
            case StableUpTo():
                if peer.role == self.me.role and not self.broadcast.is_leader:
                    self.log.set_hint(message)
            case PathProbe():
                self._out.send.append((peer, PathReply(self._relay_target)))
            case RelayRequest() if peer in self._connected and message.leader == self._relay_target:
                hello = RouterHello(self.broadcast.epoch, self._connected[peer])
                self.forwarder.open(peer, message.leader, hello, self._out)
            case ToLeader() if peer in self.peers.greeted and message.process.role != self.me.role:
                self._on_relayed(RelayPath(peer, message.session), message.process, message.message, now_s)
            case FromLeader():
                self.forwarder.on_reply(peer, message, self._out)

    def _on_router_hello(self, peer: ProcessId, epoch: int) -> None:
        own = self.broadcast.epoch
        if epoch == own:
            self.peers.greeted.add(peer)
            return
        # The connection stays open, so that the obsolete router receives the hello that stops it.
        self._foreign.add(peer)
        if epoch > own:
            self._out.stop = f"cluster epoch {epoch} has begun; this router belongs to epoch {own}"

    @property
    def _relay_target(self) -> ProcessId | None:
        """The leader, if it is another router and connected."""
        leader = self.broadcast.leader
        return leader if leader in self.peers.greeted else None

    def _on_relayed(self, path: RelayPath, process: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message that a follower has relayed, as if the process had sent it directly."""
        if isinstance(message, RouterHello):
            self._end_session(process)
            self.relayed.open(process, path)
        if self.relayed.paths.get(process) != path:
            return
        match message:
            case None:
                self._end_session(process)
            case Confirm():
                self._confirm(process, message.position, message.is_starved)
            case RouteRequest():
                self._on_route(process, message.submission)
            case RelayProgress():
                self._on_progress_of(process, now_s)
            case _:
                self._dispatch(process, message, now_s)

    def change_routers(self, *, add: ProcessId | None = None, remove: ProcessId | None = None) -> str:
        """Propose adding a standby or removing a router; return an error message or an empty string."""
        number = self.broadcast.membership.number
        self._needs_flush = True
        return self.broadcast.request_change(Change(number, add=add, remove=remove, resizes=True))

    def propose_roster(self, roster: Roster) -> None:
        """Propose the next roster before any submission. It is dropped if the leader changes."""
        self.proposer.roster = roster

    def _routers_message(self) -> Routers:
        membership = self.broadcast.membership
        return Routers(self.broadcast.epoch, membership.number, membership.members)

    def _on_membership(self) -> None:
        """Connect to new routers, and announce the membership to the application processes."""
        self._out.connect += self.peers.wanted()
        notice = self._routers_message()
        self._out.send.extend((peer, notice) for peer in self._connected)

    def _on_hello(self, peer: ProcessId, message: RouterHello) -> None:
        if message.epoch > self.broadcast.epoch:
            # The peer knows a later epoch, so this router is obsolete.
            self._out.reset.append(peer)
            return
        if peer.role != "client" and 0 < message.epoch < self.broadcast.epoch:
            # A survivor of an earlier epoch must not confirm or vote for the member that now has its name.
            self._out.reset.append(peer)
            return
        self._connected[peer] = message.version
        self.log.settled[peer] = None
        self._welcome(peer)
        self._out.send.append((peer, self._routers_message()))
        if not self.presence.has_leader:
            self._out.send.append((peer, QuorumStatus(False)))

    def _on_resume(self, peer: ProcessId, message: Resume) -> None:
        if message.ballot != self._lead_ballot or peer not in self._connected:
            return
        if self.locks is not None and peer.role == "client":
            self.locks.manager.on_resume(peer)
        outbox = self.window.outbox(peer)
        if outbox.is_open:
            # A repeated Resume. Its position is stale, but it may carry a confirmation that is not sent
            # again.
            self._confirm(peer, message.confirmed)
            return
        if message.delivered < outbox.trimmed:
            # It lacks deliveries that it confirmed and that have been discarded, so it has lost its state and
            # must rejoin as a new incarnation.
            self._out.send.append((peer, Outdated(outbox.trimmed)))
            self.lag_monitor.mark_outdated(peer)
            return
        self._confirm(peer, message.confirmed)
        outbox.open(message.delivered)
        self.log.due[peer] = None

    def _confirm(self, peer: ProcessId, position: int, is_starved: bool = False) -> bool:
        """Record a confirmation; return whether there may now be something to report, send or propose."""
        window = self.log.window
        settled = window.confirm(peer, position)
        if settled:
            self.log.settle(settled)
        outbox = window.outboxes.get(peer)
        if outbox is not None:
            outbox.is_starved = is_starved
        if outbox is not None and (outbox.n_sent < len(outbox.entries) or peer in self.reads.waiting):
            self.log.due[peer] = None
            return True
        return bool(self.log.settled) or self.proposer.has_blocked

    def _on_config_request(self, peer: ProcessId, message: ConfigRequest, now_s: float) -> None:
        lagging: tuple[ProcessId, ...] = ()
        if self._is_leading and self.broadcast.is_backed(now_s):
            # Only the current leader receives confirmations. A deposed one would see every process as
            # lagging.
            self.lag_monitor.on_poll(now_s)
            lagging = self.lag_monitor.overdue(now_s, self.presence.recovered_at_s)
            if self.locks is not None:
                lagging += tuple(x for x in self.locks.manager.overdue(now_s) if x not in lagging)
        encoded = self.log.mseq.config.encode() if message.wants_config else b""
        config, base = self._sent_configs.shortened(encoded, message.known)
        storages = sorted(member for member in self.log.mseq.config.members() if member.role == "storage")
        nodes = getattr(self.broadcast, "lost_nodes", ())
        lost = sorted(x for x in self.log.mseq.config.members() if x.role != "client" and x.node in nodes)
        state = ConfigState(
            self.log.mseq.position,
            config,
            lagging,
            tuple(storages),
            tuple(lost),
            message.sent_s,
            self.usage(),
            base=base,
        )
        self._out.send.append((peer, state))
        if message.successor is None:
            self._critics.discard(peer)
        elif peer.role == "super":
            self._on_criticism(peer, message.successor, now_s)

    def _on_criticism(self, peer: ProcessId, successor: ProcessId, now_s: float) -> None:
        """Hand over once a majority of the supervisors asks for it, if the consensus plug-in can."""
        supers = {each for each in self.log.mseq.config.members() if each.role == "super"}
        self._critics = (self._critics | {peer}) & supers
        if 2 * len(self._critics) > len(supers) and hasattr(self.broadcast, "hand_over"):
            self.broadcast.hand_over(successor, now_s)
            self._needs_flush = True

    def _on_lease_request(self, peer: ProcessId, message: LeaseRequest) -> None:
        if not self._is_leading or peer not in self._connected:
            return
        if peer in self.log.mseq.departed or (self._has_position(peer) and self._is_forgotten(peer)):
            self._expel(peer)
        else:
            self.leases.add(peer, message.sent_s, self.broadcast.round + 1)

    @property
    def _credit(self) -> int:
        """The number of unstable bytes that a sender may currently have in flight."""
        load = self.log.window.n_bytes + self.proposer.held_bytes, len(self._connected)
        if load != self._credit_for[0]:
            self._credit_for = load, self.limits.credit(*load)
        return self._credit_for[1]

    def _welcome(self, peer: ProcessId) -> None:
        if peer.role == "client" and self._connected.get(peer) == "":
            self._refuse_unsupported(peer)
            return
        if peer in self.log.mseq.departed:
            self._expel(peer)
            return
        learned = self._taken(peer) if self._is_leading else self.log.mseq.learned_of(peer)
        leader = self.broadcast.leader
        ballot = self._lead_ballot or self.broadcast.ballot
        self._out.send.append((peer, RouterWelcome(ballot, self._is_leading, leader, learned, self._credit)))

    def _refuse_unsupported(self, client: ProcessId) -> None:
        """Turn away a client of 0.7.0, which submits nothing without a welcome and can receive no reason."""
        self._expel(client)
        if client.node not in self._unsupported:
            self._unsupported.add(client.node)
            self._out.warning = (
                f"refusing the client {client.node}, which runs crescando {release_of(FIRST_LEVEL)}; upgrade "
                f"it to {release_of(PREVIOUS_LEVEL)} or later"
            )

    def _expel(self, peer: ProcessId) -> None:
        """Notify a process that it is not a member. Its departure record may have been evicted."""
        departure = self.log.mseq.departed.get(peer) or Departure(self.log.mseq.position, 0)
        self._out.send.append((peer, Expelled(departure.position, departure.learned)))

    def _taken(self, sender: ProcessId) -> int:
        """Return a sender's last number that is queued, proposed or learned."""
        return max(self.proposer.last_accepted(sender), self.log.mseq.learned_of(sender))

    def _on_route(self, peer: ProcessId, submission: Submission) -> None:
        """Queue a submission's new messages. After a gap, ask for a resend; on invalid input, disconnect."""
        n_undecided = submission.first - submission.acknowledged
        if submission.sender != peer or submission_error(submission) or n_undecided > self.limits.undecided:
            self._out.reset.append(peer)
            return
        if self._lead_ballot is None or peer in self.log.mseq.departed:
            self._welcome(peer)
            return
        self._acknowledge(peer, submission.acknowledged)
        n_known = self._taken(peer) + 1 - submission.first
        if n_known == 0 and submission.first == 1 and self._has_position(peer):
            # Not a new join: the sender was a member before, and its departure record has been evicted.
            if self._is_forgotten(peer):
                self._expel(peer)
                return
            if not self.log.mseq.config.is_member(peer):
                self._out.reset.append(peer)
                return
        if n_known < 0:
            was_member = submission.acknowledged > 0 and self._is_forgotten(peer)
            (self._expel if was_member else self._welcome)(peer)
        elif n_known >= len(submission.kind):
            self.log.settled[peer] = None
        else:
            fresh = submission.slice(n_known, len(submission.kind)) if n_known else submission
            if not self.proposer.put(fresh):
                self._out.reset.append(peer)

    def _has_position(self, peer: ProcessId) -> bool:
        """Return whether a process has received a log position, which shows that it is or was a member."""
        outbox = self.log.window.outboxes.get(peer)
        return outbox is not None and outbox.previous >= 0

    def _is_forgotten(self, peer: ProcessId) -> bool:
        """Return whether a process is certainly not a member, even without a departure record."""
        return self.proposer.is_caught_up and not self.log.mseq.config.is_member(peer)

    def _acknowledge(self, sender: ProcessId, acknowledged: int) -> None:
        if acknowledged > self._acknowledged.get(sender, 0):
            self._acknowledged[sender] = acknowledged
            if self.log.window.lost:
                self.log.window.forget_lost(sender, acknowledged)

    # Learning.

    def _flush_broadcast(self, now_s: float) -> None:
        """Flush the broadcast and apply its output."""
        result = self.broadcast.flush(now_s)
        self._needs_flush = not self._may_be_quiet
        self._broadcast_wake_at_s = result.wake_at_s
        self._out.send += result.send
        if result.stop:
            # Consensus detects a divergent digest, but does not know which plug-in produced it.
            named = str(getattr(self.log.mseq.config, "plugin", "routing plug-in"))
            reason = result.stop.replace("routing plug-in", named)
            if "routing plug-in" in result.stop and level_of(self.log.mseq.config) < LEVEL:
                reason += (
                    f"; or crescando {VERSION} differs from the previous release, so roll this host back"
                )
            self._out.stop = self._out.stop or reason
        if result.install is not None:
            self._install(*result.install)
            self.broadcast.attest(result.install[0], self.log.mseq.config.digest())
        for instance, batch in result.learned:
            if batch is not None:
                self._on_learned(instance, batch)
        if result.membership is not None:
            self._on_membership()
        if result.snapshot_for:
            self._snapshot_for |= dict.fromkeys(result.snapshot_for)

    def _on_learned(self, instance: int, batch: InstanceBatch) -> LearnedBatch[C]:
        before = self.log.mseq.config
        learned = self.log.learn(instance, batch, routes=self._lead_ballot is not None)
        if self.log.mseq.config is not before:
            self.broadcast.attest(instance, self.log.mseq.config.digest())
        if learned.suspected or learned.gaps or learned.void:
            for process in sorted(learned.suspected):
                self.proposer.forget(process)
                self.reads.on_disconnected(process)
            self._report_skipped(learned)
        return learned

    def _report_skipped(self, learned: LearnedBatch[C]) -> None:
        for sender in sorted(learned.gaps):
            # Everything queued or proposed after the gap will be skipped too, so the sender must resend.
            self.proposer.forget(sender)
            if self._is_leading and sender in self._connected:
                self._welcome(sender)
        for sender in sorted((learned.void - learned.gaps) | learned.suspected):
            # Resending cannot help a process that was suspected or whose join failed.
            if sender in self._connected and (self._is_leading or sender in self.log.mseq.departed):
                self._expel(sender)

    def _install(self, instance: int, snapshot: RouterSnapshot) -> None:
        self.log.install(instance, snapshot)
        # A snapshot requested before this router's election can arrive after it. The leader state must then
        # be rebuilt.
        self._must_reset = self._must_reset or self._is_leading
        self._lead_ballot = None

    # Output.

    def flush(self, now_s: float) -> Output:
        """End the turn: learn, update the leadership, propose, deliver and report outcomes."""
        broadcast, reads = self.broadcast, self.reads
        if self._is_leaderless and broadcast.leader is None:
            self.peers.retry_all(now_s)
        if self.peers.due_s:
            self._out.connect += self.peers.due(now_s)
        # Reads arrive only in messages, so none can appear during the rest of this method.
        is_reading = not reads.is_idle
        needed_round = self.leases.needed_round
        if reads.needed_round > needed_round:
            needed_round = reads.needed_round
        if needed_round and broadcast.answered_round == broadcast.round < needed_round:
            # One round runs at a time. Reads and lease requests that arrive meanwhile share the next.
            broadcast.begin_round(now_s)
            self._needs_flush = True
        wake_at_s = self._broadcast_wake_at_s
        if self._needs_flush or (wake_at_s is not None and now_s >= wake_at_s):
            self._flush_broadcast(now_s)
        if self.log.hint is not None and not self._is_leading and self.log.apply_hint(broadcast.learned):
            self._forget_non_members()
        is_leading, is_behind, sent_snapshots = broadcast.is_leader, False, False
        if self._snapshot_for or (is_leading and self._lead_ballot is None):
            is_behind = not self._catch_up()
            sent_snapshots = not is_behind and self._provide_snapshots()
            # The consensus leader does not act as the E-Cast leader until its backlog is routed.
            is_leading = is_leading and not is_behind
        lead_ballot = broadcast.ballot if is_leading else None
        if self._must_reset or (lead_ballot is not self._lead_ballot and lead_ballot != self._lead_ballot):
            self._lead_ballot, self._must_reset = lead_ballot, False
            self._change_leadership()
            self.locks = HostedLocks(self.log.mseq.config, now_s) if is_leading else None
        if (is_leading and self.proposer.propose(self.log.window, self.log.mseq.config)) or sent_snapshots:
            self._flush_broadcast(now_s)
        wake_at_s = self._broadcast_wake_at_s
        if is_leading:
            if is_reading:
                self._route_reads(now_s)
            self._lead(now_s)
            if self.leases.needed_round:
                confirmed = broadcast.answered_round if self.proposer.is_caught_up else 0
                self._out.send += self.leases.replies(
                    confirmed, self.log.mseq, self.log.window, broadcast.ballot, self._credit
                )
            if wake_at_s is None or self._pulse_at_s < wake_at_s:
                wake_at_s = self._pulse_at_s
            if (locks := self.locks) is not None:
                if now_s >= locks.manager.wake_at_s or locks.config is not self.log.mseq.config:
                    locks.flush(self.log.mseq, now_s, self._out, is_current=self.proposer.is_caught_up)
                if locks.manager.wake_at_s < wake_at_s:
                    wake_at_s = locks.manager.wake_at_s
        else:
            self._follow(now_s)
        if is_reading:
            self._out.send.extend(reads.take_refusals())
        if is_reading or self.peers.due_s or not self.presence.was_present:
            wake_at_s = earliest(
                wake_at_s,
                reads.wake_at_s,
                # A leader updates `presence` with every pulse.
                None if is_leading else self.presence.wake_at_s,
                self.peers.wake_at_s,
            )
        if is_behind:
            wake_at_s = now_s
        if self.forwarder.sessions:
            self.forwarder.retain(broadcast.leader, self._out)
        if self.relayed.paths:
            self._redirect()
        out, self._out = self._out, Output()
        out.wake_at_s = wake_at_s
        return out

    def _redirect(self) -> None:
        """Send this turn's output for relayed processes through their followers."""
        for process in self._out.reset.copy():
            if process in self.relayed.paths:
                self._end_session(process)
        self.relayed.redirect(self._out)

    def _lead(self, now_s: float) -> None:
        """Send the leader's deliveries, heartbeats and stability notices."""
        self._is_leaderless = False
        if self.log.due:
            self._forward()
        if now_s >= self._pulse_at_s:
            self._pulse(now_s)
        if self._awaited:
            self._report_configs()
        if self.log.settled:
            self._report_stable()

    def _report_configs(self) -> None:
        """Send the Config to the senders whose changes it now includes, before these are reported stable."""
        mseq = self.log.mseq
        for peer, requests in list(self._awaited.items()):
            learned = mseq.learned_of(peer)
            if requests[0].after <= learned:
                config, base = self._sent_configs.shortened(mseq.config.encode(), requests[-1].known)
                self._out.send.append((peer, ConfigState(mseq.position, config, after=learned, base=base)))
            while requests and requests[0].after <= learned:
                requests.popleft()
            if not requests:
                del self._awaited[peer]

    def _follow(self, now_s: float) -> None:
        """Track the leader's presence, as a follower."""
        leader = self.broadcast.leader
        self._is_leaderless = leader is None
        is_present = leader is not None and leader != self.me
        if not is_present or not self.presence.was_present:
            self._report_presence(is_present, now_s)
        # Only the leader delivers and reports; a follower's window may be out of date.
        self.log.settled.clear()
        self.log.due.clear()

    def _catch_up(self) -> bool:
        """Route one slice of the backlog; return whether it is now empty."""
        if not self.log.is_routed:
            self.log.route_slice()
        return self.log.is_routed

    def _provide_snapshots(self) -> bool:
        """Send the requested snapshots; return whether there were any."""
        peers, self._snapshot_for = self._snapshot_for, {}
        for peer in peers:
            self.broadcast.provide_snapshot(peer, self.broadcast.learned, self._snapshot())
        return bool(peers)

    def _snapshot(self) -> RouterSnapshot:
        return self.log.snapshot()

    def _report_presence(self, is_present: bool, now_s: float) -> None:
        if self.presence.update(is_present=is_present, now_s=now_s):
            notice = QuorumStatus(self.presence.has_leader)
            self._out.send.extend((peer, notice) for peer in self._connected)

    def _change_leadership(self) -> None:
        """Discard the previous term's state, and welcome every application process again."""
        self.proposer = Proposer(self.broadcast, self.limits)
        self.lag_monitor = LagMonitor(self.limits.max_lag_s)
        self._pulse_at_s = 0.0
        self.reads.change_leadership()
        self.leases.clear()
        self._critics.clear()
        self._awaited.clear()
        for peer in self._connected:
            # Deliver nothing until the destination reports its position, since another leader may have served
            # it.
            if peer in self.log.window.outboxes:
                self.log.window.outboxes[peer].close()
            self._welcome(peer)
            self.log.settled[peer] = None

    def _route_reads(self, now_s: float) -> None:
        self.reads.route_ready(
            self.log.mseq, self.log.window.outboxes, confirmed_round=self._confirmed_round, now_s=now_s
        )
        self.log.due.update(dict.fromkeys(self.reads.waiting))

    def _forward(self) -> None:
        """Send the pending deliveries and reads of each destination, in order and within its credit."""
        ballot, credit_bytes = self.broadcast.ballot, self.limits.credit_bytes
        outboxes, send, reads = self.log.window.outboxes, self._out.send, self.reads
        waiting = reads.waiting
        due, self.log.due = self.log.due, {}
        for peer in due:
            outbox = outboxes.get(peer)
            if outbox is None or not outbox.is_open:
                continue
            has_reads = peer in waiting
            if has_reads:
                send += [(peer, read) for read in reads.due(peer, outbox, ballot)]
            entries = outbox.entries
            while outbox.n_sent < len(entries) and (
                outbox.in_flight_bytes <= credit_bytes or outbox.is_starved
            ):
                entry = entries[outbox.n_sent]
                parts = entry.deliveries[peer]
                message = Deliver(ballot, entry.instance, outbox.previous, entry.last[peer], parts)
                send.append((peer, message))
                outbox.sent(entry)
                if has_reads:
                    # The reads that precede its next instance.
                    send += [(peer, read) for read in reads.due(peer, outbox, ballot)]

    def _pulse(self, now_s: float) -> None:
        """Do the leader's periodic work: heartbeats, lag checks and the stability notice for followers."""
        self._pulse_at_s = now_s + self.limits.pulse_s
        self._out.connect += self.lag_monitor.to_connect(self.log.window, self._connected, now_s)
        self._out.connect += self.peers.former_to_notify(now_s)
        self._report_presence(self.broadcast.is_backed(now_s), now_s)
        self.lag_monitor.check(self.log.window, now_s)
        ballot, credit = self.broadcast.ballot, self._credit
        for peer in self._next_pulsed():
            outbox = self.log.window.outboxes.get(peer)
            if outbox is None or not outbox.is_open:
                continue
            if outbox.previous >= 0 and self._is_forgotten(peer):
                self._expel(peer)
                outbox.close()
                continue
            # Only current and former members may receive a position; `_has_position` relies on this.
            idle = self.log.mseq.position if self.log.mseq.config.is_member(peer) else NO_POSITION
            self._out.send.append((peer, Pulse(ballot, outbox.previous if outbox.entries else idle, credit)))
        self._forget_non_members()
        notice = self.log.notice(self.broadcast.learned)
        self._out.send.extend((router, notice) for router in self.broadcast.peers)

    def _forget_non_members(self) -> None:
        """Discard the window's state for forgotten senders and disconnected non-members."""
        senders = self.log.mseq.learned.keys() | self.log.mseq.departed.keys()
        self.log.window.retain(senders, lambda p: p in self._connected or self.log.mseq.config.is_member(p))

    def _next_pulsed(self) -> list[ProcessId]:
        if not self._pulsed:
            self._pulsed.extend(self._connected)
        n = min(PULSES_MAX, len(self._pulsed))
        return [self._pulsed.popleft() for _ in range(n)]

    def _report_stable(self) -> None:
        settled, self.log.settled = self.log.settled, {}
        present = filter(self._connected.__contains__, settled)
        self._out.send += stable_notices(
            present, self.log.mseq, self.log.window, self._acknowledged, self._credit
        )
