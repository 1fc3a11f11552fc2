"""Uniform FIFO multicast in two steps (SC09 section 3.3).

An addressee confirms a message to all addressees once the sender's earlier messages cannot block it. A
message is *stable* when a correct member of every destination group has confirmed it; all correct addressees
then deliver it. Confirmations repeat the message, so no other relay is needed.

SC09 confirms a message only after delivering its predecessor, which limits a sender to one message per step.
Here it suffices to have confirmed a predecessor whose destinations the message includes, because the
message cannot then become stable before the predecessor.
"""

from collections import Counter, deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any

import msgspec

from crescando_groups.context import Channel, Context, encode
from crescando_groups.contract import GroupMulticast, Message


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An encoded value and, for each destination group, its number among the sender's values for it."""

    sender: str
    to: tuple[str, ...]
    numbers: tuple[int, ...]
    body: bytes


@dataclass(slots=True)
class _Pending:
    envelope: Envelope
    confirmers: set[str] = field(default_factory=set)


class FifoOrder[V]:
    """Multicasts values, and passes them to `deliver` with their sender, in each sender's order.

    Parameters
    ----------
    context : Context
    kind : type
        The msgspec type of the values.
    deliver : callable
    is_fenced : bool
        Whether stability takes all addressees that are not down, instead of a majority of each group.
    is_gated : bool
        Whether a value is held until the earlier ones that do not cover its destinations are stable.
        The delivery of a value then implies that of all earlier ones, whatever their destinations.
    """

    def __init__(
        self,
        context: Context,
        kind: Any,
        deliver: Callable[[str, V], None],
        *,
        is_fenced: bool = False,
        is_gated: bool = False,
    ) -> None:
        self._context, self._deliver = context, deliver
        self._is_fenced, self._is_gated = is_fenced, is_gated
        self._decode = msgspec.msgpack.Decoder(kind).decode
        self._n_cast: Counter[str] = Counter()  # Own values sent to each group.
        self._unsent: deque[Envelope] = deque()
        # Confirmers of this member's values, by destinations and number.
        self._unstable: dict[tuple[str, ...], dict[int, set[str]]] = {}
        self._pending: dict[str, dict[int, _Pending]] = {}
        self._n_confirmed: Counter[str] = Counter()
        self._n_delivered: Counter[str] = Counter()
        self._casts: Channel[Envelope] = context.channel("cast", Envelope, self._on_cast)
        self._confirmations: Channel[Envelope] = context.channel("confirm", Envelope, self._on_confirmation)
        context.steps.append(self._step)

    def can_send(self) -> bool:
        """Return whether fewer than a window of values wait to be sent."""
        return len(self._unsent) < self._context.settings.window

    def send(self, value: V, to: tuple[str, ...]) -> None:
        """Multicast a value to sorted groups."""
        self._n_cast.update(to)
        self._unsent.append(Envelope(self._context.me, to, tuple(self._n_cast[x] for x in to), encode(value)))
        self._context.again()

    def _on_cast(self, peer: str, envelope: Envelope) -> None:
        self._admit(envelope)

    def _on_confirmation(self, peer: str, envelope: Envelope) -> None:
        if envelope.sender == self._context.me:
            confirmers = self._unstable.get(envelope.to, {}).get(envelope.numbers[0])
            if confirmers is not None:
                confirmers.add(peer)
        if self._context.group in envelope.to and (pending := self._admit(envelope)):
            pending.confirmers.add(peer)

    def _admit(self, envelope: Envelope) -> _Pending | None:
        number = envelope.numbers[envelope.to.index(self._context.group)]
        if number <= self._n_delivered[envelope.sender]:
            return None
        return self._pending.setdefault(envelope.sender, {}).setdefault(number, _Pending(envelope))

    def _is_stable(self, to: tuple[str, ...], confirmers: Collection[str]) -> bool:
        context = self._context
        if self._is_fenced:
            return all(x in confirmers or context.is_down(x) for x in context.topology.members_of(to))
        return all(context.topology.has_majority(group, confirmers) for group in to)

    def _step(self) -> None:
        for sender, queue in list(self._pending.items()):
            self._advance(sender, queue)
            if not queue:
                del self._pending[sender]
        self._forget_stable()
        while self._unsent and all(set(self._unsent[0].to).issubset(to) for to in self._unstable):
            envelope = self._unsent.popleft()
            if self._is_gated:
                self._unstable.setdefault(envelope.to, {})[envelope.numbers[0]] = set()
                self._context.again()  # If all addressees are down, it is stable already.
            self._casts.send(self._context.topology.members_of(envelope.to), envelope)

    def _forget_stable(self) -> None:
        for to, queue in list(self._unstable.items()):
            while queue and self._is_stable(to, queue[oldest := next(iter(queue))]):
                del queue[oldest]
            if not queue:
                del self._unstable[to]

    def _advance(self, sender: str, queue: dict[int, _Pending]) -> None:
        """Confirm a sender's values as far as permitted, and deliver the stable ones in order."""
        while True:
            while following := queue.get(self._n_confirmed[sender] + 1):
                previous = queue.get(self._n_confirmed[sender])
                if previous and not set(previous.envelope.to).issubset(following.envelope.to):
                    break
                self._confirm(following.envelope)
            first = queue.get(self._n_delivered[sender] + 1)
            if not (first and self._is_stable(first.envelope.to, first.confirmers)):
                return
            self._n_delivered[sender] += 1
            del queue[self._n_delivered[sender]]
            self._deliver(sender, self._decode(first.envelope.body))

    def _confirm(self, envelope: Envelope) -> None:
        self._n_confirmed[envelope.sender] += 1
        addressees = self._context.topology.members_of(envelope.to)
        self._confirmations.send(addressees, envelope)
        if self._is_gated and envelope.sender not in addressees:
            self._confirmations.send((envelope.sender,), msgspec.structs.replace(envelope, body=b""))


class Fifo(GroupMulticast):
    """Each sender's order in two steps, while a majority of every group is alive."""

    name = "fifo"
    guarantees = frozenset({"integrity", "validity", "uniform", "fifo", "genuine"})

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._order: FifoOrder[Message] = FifoOrder(context, Message, lambda _, x: self.ready.append(x))

    def send(self, message: Message) -> None:
        """Multicast a message of this member."""
        self._order.send(message, message.to)
