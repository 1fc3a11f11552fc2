"""A replicated log for the multicast protocols: members forward values to a Multi-Paxos leader."""

from collections import deque
from collections.abc import Callable, Sequence
from functools import reduce
from operator import or_
from typing import Any

import msgspec

from crescando.consensus import ConsensusContext, Membership, MultiPaxos, PaxosTiming, Payloads
from crescando.process import earliest
from crescando.types import ProcessId
from crescando_groups.context import Channel, Context, encode

BATCH_BYTES = 1 << 20


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A submitted value, numbered per member so that a resubmission is decided only once."""

    origin: str
    number: int
    value: bytes


class Batch(msgspec.Struct, frozen=True, array_like=True, tag="batch"):
    """The value of one consensus instance, and a submission to the leader."""

    entries: tuple[Entry, ...]

    @property
    def n_bytes(self) -> int:
        """The size that Multi-Paxos counts against its retention limit."""
        return sum(len(each.value) + 64 for each in self.entries)


# Values are batches and snapshots are ints; batches are sent unconverted.
_DECLARATIONS = MultiPaxos.messages(Payloads(Batch, int, Batch, lambda x: x, lambda x: x))
_PACKET: Any = reduce(or_, (each.message for each in _DECLARATIONS), Batch)

PAXOS_MESSAGES: dict[str, Any] = {each.kind.__struct_config__.tag: each.kind for each in _DECLARATIONS}
"""The message classes that `MultiPaxos` declares, by wire tag. Their module and names are not public."""


class Log[V]:
    """Orders the values that its members submit, while a majority of them is alive.

    Every value of a member that does not crash is decided exactly once, in submission order. A member that
    lags beyond the retained log stops, because there is no state transfer.

    Parameters
    ----------
    context : Context
    name : str
    members : sequence of str
        They include this member; the first is the first leader.
    kind : type
        The msgspec type of the values.
    on_decided : callable
        Receives the values of each instance. All members see the same calls.
    """

    def __init__(
        self,
        context: Context,
        name: str,
        members: Sequence[str],
        kind: Any,
        on_decided: Callable[[list[V]], None],
    ) -> None:
        self._context, self._on_decided = context, on_decided
        self._decode = msgspec.msgpack.Decoder(kind).decode
        self._ids = {member: ProcessId("member", member, 1) for member in members}
        timing = PaxosTiming(
            heartbeat_s=context.settings.heartbeat_s,
            election_s=context.settings.suspicion_s,
            minimum=len(members),  # The membership is fixed.
            window=64,  # Open instances.
            lag=1 << 16,  # Instances retained for lagging members.
            lag_bytes=context.settings.backlog_bytes,
        )
        membership = Membership(0, tuple(self._ids.values()))
        self._paxos = MultiPaxos(ConsensusContext(self._ids[context.me], membership, context.rng, timing))
        self._paxos.on_start(context.now_s)
        self._channel: Channel[Any] = context.channel(name, _PACKET, self._receive, is_reliable=False)
        self._undecided: deque[Entry] = deque()
        self._n_submitted = self._n_forwarded = 0
        self._target: object = None  # The leader and ballot to which entries were forwarded.
        self._forward_at_s = 0.0  # When they are forwarded again, unless one is decided first.
        self._queue: deque[Entry] = deque()  # Entries that this leader has yet to propose.
        self._decided = dict.fromkeys(members, 0)
        self._is_dirty = True
        self._wake_at_s: float | None = None
        context.steps.append(self._step)
        context.on_connection.append(self._on_connection)

    @property
    def leader(self) -> str | None:
        """The presumed leader."""
        leader = self._paxos.leader
        return None if leader is None else leader.node

    def submit(self, value: V) -> None:
        """Submit a value for ordering, retrying across leader changes."""
        if not self._undecided:
            self._postpone_forwarding()
        self._n_submitted += 1
        self._undecided.append(Entry(self._context.me, self._n_submitted, encode(value)))
        self._is_dirty = True
        self._context.again()

    def _on_connection(self, peer: str, is_connected: bool) -> None:
        if peer in self._ids:
            notify = self._paxos.on_connected if is_connected else self._paxos.on_disconnected
            notify(self._ids[peer], self._context.now_s)
            self._is_dirty = True
            if peer == self.leader:
                self._target = None

    def _send(self, peer: str, packet: Any) -> None:
        self._channel.send((peer,), packet)

    def _receive(self, peer: str, packet: Any) -> None:
        if peer not in self._ids:
            return
        self._is_dirty = True
        if not isinstance(packet, Batch):
            self._paxos.on_message(self._ids[peer], packet, self._context.now_s)
        elif self._paxos.is_leader:
            self._queue.extend(each for each in packet.entries if each.origin == peer)

    def _step(self) -> float | None:
        paxos, context = self._paxos, self._context
        if not self._is_dirty and (self._wake_at_s is None or context.now_s < self._wake_at_s):
            return self._wake_at_s
        self._is_dirty = False
        self._forward()
        while self._queue and paxos.can_propose():
            paxos.propose(_batch(self._queue))
        out = paxos.flush(context.now_s)
        for peer, packet in out.send:
            self._send(peer.node, packet)
        for peer in out.snapshot_for:
            # There is no state transfer: the snapshot is a placeholder, and a peer that has to install it
            # stops.
            paxos.provide_snapshot(peer, paxos.trimmed, 0)
        if out.stop or out.install:
            context.stopped = out.stop or "it fell too far behind its group's log"
            return None
        for _, batch in out.learned:
            if values := [self._decode(each.value) for each in self._new(batch)]:
                self._on_decided(values)
        if out.learned and paxos.is_leader and not paxos.n_open and not self._queue:
            paxos.begin_round(context.now_s)  # Announce the decision now, not with the next heartbeat.
        if out.learned or self._target != (paxos.leader, paxos.ballot):
            self._is_dirty = True
            context.again()
        self._wake_at_s = earliest(out.wake_at_s, self._forward_at_s if self._undecided else None)
        return self._wake_at_s

    def _forward(self) -> None:
        target = self._paxos.leader, self._paxos.ballot
        # The channel is unreliable, and a member drops entries while it is not the leader.
        if target != self._target or self._context.now_s >= self._forward_at_s:
            self._target, self._n_forwarded = target, 0
            self._postpone_forwarding()
        if not self._paxos.is_leader:
            self._queue.clear()
        if target[0] is not None and self._undecided and self._n_forwarded < self._n_submitted:
            unsent = deque(each for each in self._undecided if each.number > self._n_forwarded)
            self._n_forwarded = self._n_submitted
            while unsent:
                self._channel.send((target[0].node,), _batch(unsent))

    def _postpone_forwarding(self) -> None:
        self._forward_at_s = self._context.now_s + self._context.settings.suspicion_s

    def _new(self, batch: Batch | None) -> list[Entry]:
        """Skip duplicates, and entries after a gap, which their origin submits again."""
        entries = []
        for entry in batch.entries if batch else ():
            if entry.number == self._decided[entry.origin] + 1:
                self._decided[entry.origin] += 1
                entries.append(entry)
                if entry.origin == self._context.me:
                    self._undecided.popleft()
                    self._postpone_forwarding()
        return entries


def _batch(queue: deque[Entry]) -> Batch:
    entries, n_bytes = [], 0
    while queue and n_bytes < BATCH_BYTES:
        entries.append(queue.popleft())
        n_bytes += len(entries[-1].value) + 64
    return Batch(tuple(entries))
