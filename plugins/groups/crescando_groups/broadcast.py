"""The consensus plug-in ``groups``: a uniform total-order protocol presented as `AtomicBroadcast`.

*Uniform* means that what any router delivers, even one that then crashes, all surviving routers deliver. An
*attempt* is one leader's term. The protocol's ordered stream carries two kinds of small entry:

- A `Claim` makes its sender the leader, unless another claim for that attempt precedes it.
- A `Mark` decides the leader's proposals up to an instance and is a read barrier. It is discarded if a later
  claim precedes it. Marks are cumulative, so the stream need not be FIFO per sender.

Values may be large, so routers send them directly to each other. A leader marks a value only once it is
*stable*: every set of routers that can make progress includes one that holds it (quorum intersection). A
deposed leader's unmarked values are never decided.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, ClassVar

import msgspec

from crescando.consensus import EPOCH_SHIFT, Ballot, BroadcastOutput, ConsensusContext
from crescando.errors import SpecError
from crescando.types import ProcessId
from crescando_groups.broadcast_messages import Fetch, FrameMessage, Snapshot, Value, ValueAck, declare
from crescando_groups.broadcast_values import Values
from crescando_groups.context import encode
from crescando_groups.contract import GroupMulticast, Message
from crescando_groups.member import Member
from crescando_groups.rounds import PROTOCOLS
from crescando_groups.settings import Settings
from crescando_groups.topology import Topology

DIGESTS = 64
"""Own digests kept for comparison with peers that lag."""

WINDOWS_AHEAD = 2
"""How far a leader sends beyond what a peer has learned, which bounds the memory of a stalled peer."""


class Claim(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The sender's bid for the leadership with this attempt number."""

    attempt: int


class Mark(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The last instance that the leader of an attempt commits, and its last read round."""

    attempt: int
    instance: int
    round: int


_decode = msgspec.msgpack.Decoder(Claim | Mark).decode


class GroupBroadcast:
    """One router's member of a fixed group. It has `ReadRounds`, but not `Reconfiguration`.

    Parameters
    ----------
    context : ConsensusContext
    protocol : str
        The name of one of `protocols`.
    groups : mapping, optional
        The node names of each group's routers. By default all routers form one group.
    **options
        Passed to the protocol.

    Attributes
    ----------
    protocols : sequence of type
        The selectable protocols. A subclass may supply others.
    """

    protocols: ClassVar[Sequence[type[GroupMulticast]]] = PROTOCOLS
    messages = staticmethod(declare)

    def __init__(
        self,
        context: ConsensusContext,
        protocol: str = "round-broadcast",
        groups: Mapping[str, Sequence[str]] | None = None,
        **options: Any,
    ) -> None:
        self._protocol_class = _protocol(self.protocols, protocol)
        self._topology = topology = _topology(context, groups)
        self._me, self._timing = context.me.node, context.timing
        self._ids = {each.node: each for each in context.membership.members}
        timing = context.timing
        settings = Settings(min(timing.heartbeat_s, timing.election_s / 3), timing.election_s)
        make = partial(self._protocol_class, **options)
        self._make_member = partial(Member, self._me, topology, make, settings, context.rng)
        self._member = self._make_member(0.0)  # Validates the options; `on_start` supplies the real time.
        self.ballot = self._observed = Ballot(
            (context.epoch << EPOCH_SHIFT) + 1, context.membership.members[0]
        )
        self.round = self.answered_round = 0
        peers = [each for each in topology.members if each != self._me]
        self.values = Values(peers, timing, self.ballot.attempt, context.learned)
        self._claimed = 0  # The last attempt that this router claimed.
        self._vacant_since_s: float | None = None  # Since when the leader has been unable to lead.
        self._digests: dict[int, bytes] = {}
        self._attested: dict[str, tuple[int, bytes]] = {}  # Each peer's newest instance and digest.
        self._reset_proposals()

    def _reset_proposals(self) -> None:
        self._inherited = self._proposed = self._stable = self.values.decided
        self._marked = self._stable, 0  # The instance and read round of the last mark.
        self._holders: dict[int, set[str]] = {}  # The routers that hold each unmarked value.
        self._sent = dict.fromkeys(self.values.reported, self._stable)

    @property
    def learned(self) -> int:
        """The last instance that has been output."""
        return self.values.learned

    @property
    def is_leader(self) -> bool:
        """Whether this router has the newest known ballot and has learned its predecessors' values."""
        is_newest = self.ballot.node.node == self._me and self.ballot >= self._observed
        return is_newest and self.learned >= self._inherited

    @property
    def leader(self) -> ProcessId | None:
        """The presumed leader, or None."""
        node = self.ballot.node.node
        is_active = self.is_leader if node == self._me else self._member.context.is_trusted(node)
        return self.ballot.node if is_active else None

    @property
    def n_open(self) -> int:
        """The number of instances that this leader has proposed but not yet learned."""
        return max(0, self._proposed - self.learned) if self.is_leader else 0

    def can_propose(self) -> bool:
        """Return whether this router is the leader and has room in its window."""
        return self.is_leader and self.n_open < self._timing.window

    def propose(self, value: Any) -> int:
        """Propose a value in the next instance and return the instance number."""
        self._proposed += 1
        key = self.ballot.attempt, self._proposed
        self.values.pending[key] = Value(*key, value)
        self._holders[self._proposed] = {self._me}
        return self._proposed

    def open_values(self) -> list[Any]:
        """Return the values that this leader has proposed but not yet learned."""
        instances = range(self.learned + 1, self.learned + 1 + self.n_open)
        return [self.values.pending[self.ballot.attempt, each].value for each in instances]

    def is_backed(self, now_s: float) -> bool:
        """Return whether this leader has recently heard from enough routers to make progress."""
        return self.is_leader and self._me in self._candidates()

    def begin_round(self, now_s: float) -> None:
        """Start a read round: a check, for reads, that this router still leads. Its next mark confirms it."""
        self.round += 1

    def observe(self, ballot: Ballot, now_s: float) -> None:
        """Stop leading if `ballot` is newer: another router has seen a claim not yet delivered here."""
        self._observed = max(self._observed, ballot)

    def attest(self, instance: int, digest: bytes) -> None:
        """Record the digest of this router's state after an instance."""
        self._digests[instance] = digest
        if len(self._digests) > DIGESTS:
            del self._digests[next(iter(self._digests))]

    def provide_snapshot(self, peer: ProcessId, instance: int, state: Any) -> None:
        """Send a snapshot to a router that requested a trimmed value."""
        self.values.outbox.append((peer.node, Snapshot(instance, state)))

    def on_start(self, now_s: float) -> None:
        """Start the failure detector's timeouts."""
        self._member = self._make_member(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        """Send the open values again, since the previous connection may have lost them."""
        if self._is_peer(peer):
            self._member.on_connection(peer.node, True, now_s)
            self._sent[peer.node] = 0

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Handle the loss of a connection."""
        if self._is_peer(peer):
            self._member.on_connection(peer.node, False, now_s)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Postpone the timeouts for the messages that may be waiting behind a transfer."""
        if self._is_peer(peer):
            self._member.context.links[peer.node].on_progress(now_s)
            self.values.on_progress(peer.node, now_s, is_leader=peer == self.ballot.node)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message from a router of the group, and ignore any other."""
        if not self._is_peer(peer):
            return
        match message:
            case FrameMessage():
                self._member.on_frame(peer.node, message.frame, now_s)
                self.values.report(peer.node, message.learned)
                if message.attested is not None:
                    self._attested[peer.node] = message.attested
            case Value():
                self.values.on_value(peer.node, message)
            case ValueAck():
                self.values.report(peer.node, message.learned)
                if message.attempt == self.ballot.attempt and message.instance in self._holders:
                    self._holders[message.instance].add(peer.node)
            case Fetch():
                self.values.on_fetch(peer.node, message)
            case Snapshot():
                self.values.on_snapshot(message)

    def flush(self, now_s: float) -> BroadcastOutput[Any]:
        """End the turn and return its output."""
        member, values, answered = self._member, self.values, self.answered_round
        out: BroadcastOutput[Any] = BroadcastOutput()
        connected = [peer for peer, link in member.context.links.items() if link.is_connected]
        self._send_values(connected)
        frames: list[tuple[str, bytes]] = []
        member.context.now_s = now_s
        self._submit(now_s)
        while True:
            turn = member.flush(now_s)
            frames += turn.frames
            has_delivered = self._deliver()
            if not (self._submit(now_s) or has_delivered):
                break
        values.learn(out)
        values.fetch([peer for peer in connected if member.context.is_trusted(peer)], now_s)
        attested = next(reversed(self._digests.items()), None)
        values.outbox += [(peer, FrameMessage(frame, self.learned, attested)) for peer, frame in frames]
        out.send = [(self._ids[peer], message) for peer, message in values.outbox]
        out.snapshot_for = [self._ids[peer] for peer in values.snapshot_for]
        values.outbox, values.snapshot_for = [], []
        out.stop = member.stopped or self._divergence()
        # The router starts the next read round before it flushes, so it needs another turn to do so.
        out.wake_at_s = now_s if self.answered_round > answered else turn.wake_at_s
        return out

    def _is_peer(self, peer: ProcessId) -> bool:
        return peer.node != self._me and self._ids.get(peer.node) == peer

    def _send_values(self, peers: list[str]) -> None:
        values = self.values
        for peer in peers if self.n_open else ():
            last = min(self._proposed, values.reported[peer] + WINDOWS_AHEAD * self._timing.window)
            for instance in range(max(self._sent[peer], self.learned) + 1, last + 1):
                values.outbox.append((peer, values.pending[self.ballot.attempt, instance]))
                self._sent[peer] = instance

    def _submit(self, now_s: float) -> bool:
        """Broadcast a mark or a claim if one is due, and return whether one was."""
        # Entries are bounded by the window and by one read round at a time, so `Member.blocked` is not
        # needed. It would let one stalled router stop the store.
        if self._member.stopped or not self._member.protocol.can_send():
            return False
        entry = self._next_mark() if self.ballot.node.node == self._me else self._next_claim(now_s)
        if entry is not None:
            self._member.send(encode(entry), tuple(self._topology.groups))
        return entry is not None

    def _next_mark(self) -> Mark | None:
        """Return a mark if more values have become stable or a read round has begun."""
        while (holders := self._holders.get(self._stable + 1)) and self._is_stable(holders):
            self._stable += 1
            del self._holders[self._stable]
        if self._marked == (self._stable, self.round):
            return None
        self._marked = self._stable, self.round
        return Mark(self.ballot.attempt, *self._marked)

    def _is_stable(self, holders: set[str]) -> bool:
        """Return whether every set of routers with which the protocol survives includes a holder."""
        topology = self._topology
        others = set(topology.members) - holders
        # Some protocols are blocked by a group reduced to a minority, but continue once all of that group has
        # failed. So also test the non-holders without such minorities.
        intact = {each for each in others if topology.has_majority(topology.group_of[each], others)}
        return not (
            self._protocol_class.survives(topology, others) or self._protocol_class.survives(topology, intact)
        )

    def _next_claim(self, now_s: float) -> Claim | None:
        """Claim a vacant leadership after a delay that grows with this router's rank as a candidate."""
        candidates = self._candidates()
        if self.ballot.node.node in candidates or self._me not in candidates:
            self._vacant_since_s = None
            return None
        if self._vacant_since_s is None:
            self._vacant_since_s = now_s
        # The first candidate waits too: after a partition, connections return one at a time.
        delay_s = 2 * self._timing.heartbeat_s + candidates.index(self._me) * self._timing.election_s
        if self._claimed > self.ballot.attempt or now_s < self._vacant_since_s + delay_s:
            return None
        self._claimed = self.ballot.attempt + 1
        return Claim(self._claimed)

    def _candidates(self) -> list[str]:
        """Return the routers that can lead, according to this router's failure detector."""
        trusted = [each for each in self._topology.members if self._member.context.is_trusted(each)]
        if not self._protocol_class.survives(self._topology, trusted):
            return []
        served = self._protocol_class.serves(self._topology, trusted)
        return [each for each in trusted if each in served]

    def _deliver(self) -> bool:
        """Apply the stream's new entries, and return whether there were any."""
        has_delivered = False
        while (delivery := self._member.take()) is not None:
            has_delivered = True
            if isinstance(delivery, Message):
                self._apply(delivery.sender, _decode(delivery.payload))
        return has_delivered

    def _apply(self, sender: str, entry: Claim | Mark) -> None:
        if isinstance(entry, Claim):
            if entry.attempt == self.ballot.attempt + 1:
                self.ballot = Ballot(entry.attempt, self._ids[sender])
                self.answered_round, self._vacant_since_s = 0, None
                self.values.begin_attempt()
                self._reset_proposals()
        elif entry.attempt == self.ballot.attempt:
            self.values.decide(entry.instance)
            if sender == self._me:
                self.answered_round = max(self.answered_round, entry.round)

    def _divergence(self) -> str:
        """Return the reason to stop if a majority attests another digest than this router's, or ""."""
        for (instance, digest), n in Counter(self._attested.values()).items():
            if 2 * n > len(self._ids) and self._digests.get(instance, digest) != digest:
                return (
                    f"its state after instance {instance} differs from that of a majority of the routers; "
                    "the routing plug-in must be deterministic"
                )
        return ""


def _protocol(protocols: Sequence[type[GroupMulticast]], name: str) -> type[GroupMulticast]:
    # A protocol that needs fencing waits for an operator to declare a crashed member down, which the store
    # cannot ask for.
    usable = {
        kind.name: kind
        for kind in protocols
        if {"uniform", "total"} <= kind.guarantees and not kind.needs_fencing
    }
    if not isinstance(name, str) or name not in usable:
        raise SpecError(
            f"protocol {name!r} is not a broadcast with uniform total order and automatic failure handling; "
            f"use one of {', '.join(usable)}"
        )
    return usable[name]


def _topology(context: ConsensusContext, groups: Mapping[str, Sequence[str]] | None) -> Topology:
    if context.me not in context.membership.members:
        raise SpecError(
            f"router {context.me.node!r} cannot join or rejoin, because the routers are fixed; "
            "restart the whole cluster to change them"
        )
    routers = [each.node for each in context.membership.members]
    topology = Topology({"routers": routers} if groups is None else groups)
    for name, group in topology.group_of.items():
        if name not in routers:
            raise SpecError(f"group {group!r} lists the unknown router {name!r}; use {', '.join(routers)}")
    for name in routers:
        if name not in topology.group_of:
            raise SpecError(f"router {name!r} is in no group; add it to the option groups")
    return topology
