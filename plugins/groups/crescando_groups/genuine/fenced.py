"""Atomic multicast that tolerates any number of crashes, given a perfect failure detector (SC09 4.3.1).

The addressees of a message agree on the maximum of their clocks and acknowledge it by causal multicast. A
member that has all acknowledgements has therefore received every message that can get a smaller timestamp.
"""

import heapq
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from functools import partial

import msgspec

from crescando_groups.context import Channel, Context
from crescando_groups.contract import GroupMulticast, Message, MessageId
from crescando_groups.genuine.causal import CausalOrder
from crescando_groups.genuine.maximum import Maximum, Phase
from crescando_groups.topology import Topology

Vote = tuple[MessageId, Phase, int]


class Cast(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """An application message."""

    message: Message


class Acknowledgement(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Reports a message's timestamp, and that the sender's clock is beyond it."""

    id: MessageId
    timestamp: int


@dataclass(slots=True)
class _OpenMessage:
    message: Message
    members: list[str]
    arrival: int
    timestamp: int | None = None
    acknowledgers: set[str] = field(default_factory=set)


class Fenced(GroupMulticast):
    """Total order in six delays between groups, however many members crash.

    A crash blocks the messages to that member's group until every survivor declares the member down.
    Declaring a running member down can break the order. The order need not be the order in which a
    member sent its messages.
    """

    name = "fenced"
    guarantees = frozenset({"integrity", "validity", "uniform", "total", "acyclic", "genuine"})
    needs_fencing = True

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._clock = 1
        self._n_arrived = self._n_down = 0
        self._latest: Counter[str] = Counter()  # The last message number received from each sender.
        self._agreements: dict[MessageId, Maximum] = {}
        self._open: dict[MessageId, _OpenMessage] = {}
        # A heap of timestamp, identifier, the number of arrivals that may precede it, and message.
        self._acknowledged: list[tuple[int, MessageId, int, Message]] = []
        self._causal: CausalOrder[Cast | Acknowledgement] = CausalOrder(
            context, Cast | Acknowledgement, self._on_causal, is_fenced=True
        )
        self._votes: Channel[Vote] = context.channel("vote", Vote, self._on_vote)
        context.steps.append(self._check_crashes)

    @classmethod
    def survives(cls, topology: Topology, alive: Collection[str]) -> bool:
        """Return whether any member is alive."""
        return bool(alive)

    def can_send(self) -> bool:
        """Return whether `send` may be called."""
        return self._causal.can_send()

    def send(self, message: Message) -> None:
        """Multicast a message of this member."""
        self._causal.send(Cast(message), message.to)

    def _on_causal(self, sender: str, value: Cast | Acknowledgement) -> None:
        if isinstance(value, Cast):
            message = value.message
            self._latest[sender] = message.number
            self._n_arrived += 1
            members = self.context.topology.members_of(message.to)
            self._open[message.id] = record = _OpenMessage(message, members, self._n_arrived)
            self._agreements.setdefault(message.id, Maximum(self.context))
            self._vote(record, Phase.PROPOSAL, self._clock)
        elif value.id in self._open:
            record = self._open[value.id]
            record.acknowledgers.add(sender)
            if record.timestamp is None:
                self._decide(record, value.timestamp)
            self._advance(record)

    def _vote(self, record: _OpenMessage, phase: Phase, value: int) -> None:
        self._votes.send(record.members, (record.message.id, phase, value))

    def _on_vote(self, peer: str, vote: Vote) -> None:
        key, phase, value = vote
        if key[1] > self._latest[key[0]]:  # The vote has overtaken its message.
            self._agreements.setdefault(key, Maximum(self.context))
        if key in self._agreements:
            self._agreements[key].receive(peer, phase, value)
            if key in self._open:
                self._advance(self._open[key])

    def _check_crashes(self) -> None:
        n_down = sum(map(self.context.is_down, self.context.topology.members))
        if n_down > self._n_down:
            self._n_down = n_down
            for record in list(self._open.values()):
                self._advance(record)

    def _decide(self, record: _OpenMessage, timestamp: int) -> None:
        message = record.message
        del self._agreements[message.id]
        record.timestamp = timestamp
        self._clock = max(self._clock, timestamp + 1)
        self._causal.send(Acknowledgement(message.id, timestamp), message.to)

    def _advance(self, record: _OpenMessage) -> None:
        key = record.message.id
        if record.timestamp is None:
            decision = self._agreements[key].advance(record.members, partial(self._vote, record))
            if decision is not None:
                self._decide(record, decision)
        elif all(each in record.acknowledgers or self.context.is_down(each) for each in record.members):
            del self._open[key]
            heapq.heappush(self._acknowledged, (record.timestamp, key, self._n_arrived, record.message))
            self._deliver()

    def _deliver(self) -> None:
        """Deliver in timestamp order, while no open message arrived early enough to precede the next."""
        oldest = next(iter(self._open.values()), None)
        while self._acknowledged and (oldest is None or oldest.arrival > self._acknowledged[0][2]):
            self.ready.append(heapq.heappop(self._acknowledged)[3])
