"""Broadcast that may skip obsolete messages, with uniform and causal variants (PE02 chapter 4)."""

from collections import deque
from collections.abc import Collection

import msgspec

from crescando_groups.context import Context
from crescando_groups.contract import Message
from crescando_groups.semantic.flow import SemanticMulticast
from crescando_groups.semantic.sender import SemanticSender
from crescando_groups.topology import Topology


class SemanticReliable(SemanticSender):
    """Survivors agree on a crashed sender's messages, apart from obsolete ones.

    A message is *safe* once at least half of the members have accepted it, so that one survives to relay it.
    Only a safe message may purge a `Window`: otherwise a crash could lose both it and the one it replaced.
    """

    name = "semantic"
    guarantees = SemanticSender.guarantees | {"semantic_agreement", "semantic_fifo_complete"}

    def __init__(self, context: Context, **options: int) -> None:
        super().__init__(context, **options)
        self._unsafe: dict[str, deque[Message]] = {sender: deque() for sender in self._members}
        context.steps.insert(0, self._track_safety)  # Purge before transmitting.

    @classmethod
    def survives(cls, topology: Topology, alive: Collection[str]) -> bool:
        """Require a majority of all members."""
        return SemanticMulticast.survives(topology, alive)

    def _on_data(self, peer: str, message: Message) -> None:
        # Figure 4.2 only tests for duplicates, so a message that one relay purged could arrive from another
        # after its replacement.
        if message.number > self._accepted[message.sender]:
            self._accept(message)
            self._enqueue(message)

    def _accept(self, message: Message) -> None:
        super()._accept(message)
        self._retain(message)
        self._unsafe[message.sender].append(message)
        self._outdated.update(self._peers)

    def _safe_number(self, sender: str) -> int:
        # A sender has all of its messages, whatever it has reported so far.
        numbers = [
            self._accepted[sender] if x == sender else self._accepted_by[x][sender] for x in self._members
        ]
        return sorted(numbers, reverse=True)[(len(numbers) - 1) // 2]

    def _track_safety(self) -> None:
        for sender, unsafe in self._unsafe.items():
            number = self._safe_number(sender) if unsafe else 0
            while unsafe and unsafe[0].number <= number:
                self._on_safe(unsafe.popleft())

    def _on_safe(self, message: Message) -> None:
        self._purge_windows(message)


class SemanticUniform(SemanticReliable):
    """Delivers only safe messages, so the survivors also agree with the members that crashed."""

    name = "semantic-uniform"
    guarantees = SemanticReliable.guarantees | {"semantic_uniform"}

    def _on_data(self, peer: str, message: Message) -> None:
        if message.number > self._accepted[message.sender]:
            self._accept(message)

    def _on_safe(self, message: Message) -> None:
        super()._on_safe(message)
        self._enqueue(message)


class Stamped(Message, frozen=True):
    """A message with the number of its latest causal predecessor from each sender."""

    after: dict[str, int] = msgspec.field(default_factory=dict)


class SemanticCausal(SemanticReliable):
    """Accepts a message once each of its predecessors is accepted or known to be purged."""

    name = "semantic-causal"
    guarantees = SemanticReliable.guarantees | {"semantic_causal", "semantic_causal_complete"}
    relates_senders = True
    _packet = Stamped

    def __init__(self, context: Context, **options: int) -> None:
        super().__init__(context, **options)
        self._past = dict.fromkeys(self._members, 0)
        self._waiting: dict[str, deque[Stamped]] = {sender: deque() for sender in self._members}

    def send(self, message: Message) -> None:
        """Stamp a message with everything that this member has accepted, and queue it."""
        self._admit(Stamped(*msgspec.structs.astuple(message), dict(self._past)))  # type: ignore[call-arg]

    def _on_data(self, peer: str, message: Message) -> None:
        assert isinstance(message, Stamped)
        waiting = self._waiting[message.sender]
        if message.number > (waiting[-1].number if waiting else self._accepted[message.sender]):
            waiting.append(message)
            while ready := next((x for x in self._waiting.values() if x and self._is_ready(x[0])), None):
                self._admit(ready.popleft())

    def _is_ready(self, message: Stamped) -> bool:
        # The gap before a waiting message was purged. Waiting for the replacement instead could deadlock,
        # since it may itself depend on this message.
        return all(
            message.after.get(sender, 0) <= (waiting[0].number - 1 if waiting else self._accepted[sender])
            for sender, waiting in self._waiting.items()
        )

    def _admit(self, message: Stamped) -> None:
        self._past = {x: max(number, message.after.get(x, 0)) for x, number in self._past.items()}
        self._past[message.sender] = max(self._past[message.sender], message.number)
        self._accept(message)
        self._enqueue(
            Message(message.sender, message.number, message.to, message.payload, message.annotation)
        )
