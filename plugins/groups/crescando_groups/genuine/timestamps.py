"""Atomic multicast by timestamps that the destination groups agree on (SC09 sections 4.2.2 and 5.1).

Each destination group decides a proposal, its clock, in its log. The largest proposal is the message's final
timestamp, and a second decision advances the clock beyond it. Members deliver in timestamp order.
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from crescando_groups.context import Channel, Context
from crescando_groups.contract import GroupMulticast, Message, MessageId
from crescando_groups.log import Log
from crescando_groups.relay import Relay


class Cast(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A message and, for each destination group, its number among the sender's messages to that group."""

    message: Message
    numbers: tuple[int, ...]


class Final(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A message's final timestamp."""

    id: MessageId
    timestamp: int


class Proposal(msgspec.Struct, frozen=True, array_like=True):
    """A group's timestamp. It repeats the message, which a crashed sender may have sent to one group only."""

    cast: Cast
    timestamp: int


@dataclass(slots=True)
class _Pending:
    message: Message
    timestamp: int
    is_final: bool = False


class _WatermarkSet:
    """A set of positive integers that stores a gapless prefix as a watermark."""

    def __init__(self) -> None:
        self._watermark = 0
        self._above: set[int] = set()

    def __contains__(self, number: int) -> bool:
        return number <= self._watermark or number in self._above

    def add(self, number: int) -> None:
        self._above.add(number)
        while self._watermark + 1 in self._above:
            self._watermark += 1
            self._above.remove(self._watermark)


class Timestamps(GroupMulticast):
    """Total order in two delays between groups, while a majority of every group is alive.

    A message to one group needs no such delay, but waits for messages with smaller timestamps.
    The order need not be the order in which a member sent its messages.

    Parameters
    ----------
    context : Context
    batching : bool
        Send one copy of each proposal from leader to leader, instead of one per pair of members.
        This saves bandwidth between groups, but a leader's crash delays messages until it is suspected.

    Attributes
    ----------
    on_final : callable or None
        Called with a message once its timestamp is final. From then on it only waits for other messages.
    """

    name = "timestamps"
    guarantees = frozenset({"integrity", "validity", "uniform", "total", "acyclic", "genuine"})

    def __init__(self, context: Context, *, batching: bool = False) -> None:
        super().__init__(context)
        self._is_batching = batching
        self.on_final: Callable[[Message], None] | None = None
        self._clock = 1
        self._n_cast: Counter[str] = Counter()
        self._decided: defaultdict[str, _WatermarkSet] = defaultdict(_WatermarkSet)
        self._unsubmitted: dict[MessageId, Cast | Final] = {}
        self._proposals: dict[MessageId, dict[str, int]] = {}
        self._pending: dict[MessageId, _Pending] = {}
        self._order: list[tuple[int, MessageId]] = []  # A heap of the pending messages by timestamp.
        self._casts: Channel[Cast] = context.channel("cast", Cast, self._on_cast)
        self._exchange: Relay[Proposal] = Relay(
            context, "proposal", Proposal, self._on_proposal, batching=batching
        )
        members = context.topology.groups[context.group]
        self._log: Log[Cast | Final] = Log(context, "log", members, Cast | Final, self._on_decided)
        context.steps.append(self._submit)

    def send(self, message: Message) -> None:
        """Multicast a message of this member."""
        self._n_cast.update(message.to)
        cast = Cast(message, tuple(self._n_cast[group] for group in message.to))
        # The proposal of the sender's group carries the message to the other groups anyway.
        is_relayed = self._is_batching and self.context.group in message.to
        groups = (self.context.group,) if is_relayed else message.to
        self._casts.send(self.context.topology.members_of(groups), cast)

    def _number(self, cast: Cast) -> int:
        return cast.numbers[cast.message.to.index(self.context.group)]

    def _is_decided(self, cast: Cast) -> bool:
        return self._number(cast) in self._decided[cast.message.sender]

    def _on_cast(self, peer: str, cast: Cast) -> None:
        if not self._is_decided(cast):
            self._unsubmitted[cast.message.id] = cast
            self.context.again()

    def _submit(self) -> None:
        # Followers hold their copies until the decision, in case they become the leader.
        if self._log.leader == self.context.me:
            for value in self._unsubmitted.values():
                self._log.submit(value)
            self._unsubmitted.clear()

    def _on_decided(self, values: list[Cast | Final]) -> None:
        highest = self._clock
        for value in values:
            if isinstance(value, Final):
                # The clock is replicated state, so it must not depend on what this member has delivered.
                highest = max(highest, value.timestamp)
                if (pending := self._pending.get(value.id)) and not pending.is_final:
                    self._finalize(pending, value.timestamp)
            elif not self._is_decided(value):
                self._decided[value.message.sender].add(self._number(value))
                self._unsubmitted.pop(value.message.id, None)
                self._stamp(value)
        self._clock = highest + 1
        self._deliver()

    def _stamp(self, cast: Cast) -> None:
        """Stamp a decided message with this group's clock, and propose that to its other groups."""
        message = cast.message
        self._pending[message.id] = pending = _Pending(message, self._clock)
        heapq.heappush(self._order, (self._clock, message.id))
        if others := [group for group in message.to if group != self.context.group]:
            self._exchange.send(others, Proposal(cast, self._clock))
        self._proposals.setdefault(message.id, {})[self.context.group] = self._clock
        self._collect(pending)

    def _on_proposal(self, group: str, proposal: Proposal) -> None:
        key = proposal.cast.message.id
        if not self._is_decided(proposal.cast):
            self._proposals.setdefault(key, {})[group] = proposal.timestamp
            self._on_cast(group, proposal.cast)
        elif key in self._proposals:
            self._proposals[key][group] = proposal.timestamp
            self._collect(self._pending[key])
            self._deliver()

    def _collect(self, pending: _Pending) -> None:
        key = pending.message.id
        if len(self._proposals[key]) == len(pending.message.to):
            self._on_collected(pending, max(self._proposals.pop(key).values()))

    def _on_collected(self, pending: _Pending, timestamp: int) -> None:
        """Adopt the largest proposal; unless it is this group's, it must go through the log."""
        if timestamp == pending.timestamp:
            self._finalize(pending, timestamp)  # The first decision already advanced the clock beyond it.
        else:
            self._move(pending, timestamp)
            self._request_final(pending, timestamp)

    def _request_final(self, pending: _Pending, timestamp: int) -> None:
        self._unsubmitted[pending.message.id] = Final(pending.message.id, timestamp)
        self.context.again()

    def _move(self, pending: _Pending, timestamp: int) -> None:
        if timestamp != pending.timestamp:
            pending.timestamp = timestamp
            heapq.heappush(self._order, (timestamp, pending.message.id))

    def _finalize(self, pending: _Pending, timestamp: int) -> None:
        self._move(pending, timestamp)
        pending.is_final = True
        self._proposals.pop(pending.message.id, None)
        self._unsubmitted.pop(pending.message.id, None)
        if self.on_final is not None:
            self.on_final(pending.message)

    def _deliver(self) -> None:
        # Undecided messages cannot overtake: their timestamps will be at least the clock.
        while self._order:
            timestamp, key = self._order[0]
            pending = self._pending[key]
            if timestamp == pending.timestamp:  # Otherwise the message has moved to a later entry.
                if not pending.is_final:
                    return
                self.ready.append(self._pending.pop(key).message)
            heapq.heappop(self._order)


class LocalFirst(Timestamps):
    """Like `Timestamps`, but a message to one group is delivered as soon as that group decides it.

    All members of a group must then deliver every other message after the same decision, so each of those
    takes a second consensus instance.
    """

    name = "timestamps-local"

    def _stamp(self, cast: Cast) -> None:
        if len(cast.message.to) > 1:
            super()._stamp(cast)
            return
        if self.on_final is not None:
            self.on_final(cast.message)
        self.ready.append(cast.message)

    def _on_collected(self, pending: _Pending, timestamp: int) -> None:
        # Proposals reach the members at different positions of the log. Moving the message now would
        # unblock others at different positions too, and misorder them against local messages.
        self._request_final(pending, timestamp)
