"""Track the Config in a storage process or supervisor, and let the process join and leave the cluster.

Invariants:

- An initial member starts with the first Config. Any other process sends `Join` as its first message and
  receives nothing until that is delivered, together with the resulting Config (RB13 §6.1).
- A process leaves by sending `Leave`, which is refused while the process holds a ring position or takes part
  in a ring change. Only a refusal is reported to the requester; success shows in the Config.
"""

from typing import Any

import msgspec

from crescando.process import DRAINED, LEFT
from crescando.roles.protocol.messages import Retire, RetireRefused
from crescando.routing.base import Config, ExpelledEvent, Multicast, StableEvent
from crescando.routing.batch import Delivery, Message, submission
from crescando.routing.control import Join, Leave, encode_message
from crescando.types import NO_POSITION, MessageKind, Position, ProcessId


def submit_config(multicast: Multicast, me: ProcessId, body: msgspec.Struct) -> int:
    """Submit a configuration message and return its number."""
    number = multicast.next_number
    message = Message(me, number, MessageKind.CONFIG, -1, (), 0, encode_message(body))
    multicast.submit(submission([message], acknowledged=multicast.acknowledged))
    return number


class ConfigFollower[C: Config]:
    """A process's copy of the Config, updated by each delivered configuration message.

    `config` is the initial Config, or None for a process that joins later.

    Attributes
    ----------
    position : int
        The log position of the last configuration message applied.
    is_expelled : bool
        Whether the process is no longer a member.
    is_leaving : bool
        Whether it has asked to leave.
    is_departing : bool
        Whether it has drained and asked to depart; see `drain`.
    """

    def __init__(self, me: ProcessId, config: C | None, config_type: type[C]) -> None:
        self.me = me
        self.position: Position = NO_POSITION
        self.is_expelled = False
        self.is_leaving = False
        self.is_departing = False
        self._config = config
        self._config_type = config_type

    @property
    def is_joined(self) -> bool:
        """Whether the process has a Config yet."""
        return self._config is not None

    @property
    def config(self) -> C:
        """The Config after all delivered messages. The process must have joined."""
        assert self._config is not None, f"{self.me} has not joined"
        return self._config

    def is_member(self, process: ProcessId) -> bool:
        """Return whether a process is a known member."""
        return self._config is not None and self._config.is_member(process)

    def join(self, multicast: Multicast, labels: tuple[tuple[str, str], ...] = (), host: str = "") -> None:
        """Submit `Join`, unless the process is an initial member. Called once."""
        if not self.is_joined:
            submit_config(multicast, self.me, Join(self.me, labels, host))

    def on_stable(self, event: StableEvent) -> str:
        """Return the reason to stop if the event refuses the join, which is message 1; otherwise ""."""
        if not self.is_joined:
            for exception in event.exceptions:
                if exception.number == 1:
                    return f"could not join the cluster: {exception.reason}"
        return ""

    def on_expelled(self, event: ExpelledEvent) -> str:
        """Record that the process is no longer a member, and return the reason to stop."""
        self.is_expelled = True
        if self.is_departing:
            return f"{DRAINED} at position {event.position}"
        return f"{LEFT} at position {event.position}" if self.is_leaving else event.reason

    def apply(self, delivery: Delivery, index: int) -> tuple[Message, C | None]:
        """Apply a delivered configuration message; return it and the previous Config, if there was one."""
        message = Message(
            delivery.sender,
            int(delivery.number[index]),
            MessageKind.CONFIG,
            -1,
            (),
            0,
            delivery.payload_of(index),
        )
        before = self._config
        if delivery.config:
            self._config = self._config_type.decode(delivery.config)
        else:
            self._config = self.config.apply(message)
        self.position = Position(int(delivery.position[index]))
        return message, before


class Retirement:
    """Handles an administrator's `Retire` by submitting `Leave`. Repeating a request is harmless."""

    def __init__(self, follower: ConfigFollower[Any], multicast: Multicast) -> None:
        self._follower = follower
        self._multicast = multicast
        self._number = 0
        self._requesters: dict[ProcessId, int] = {}

    def on_request(self, peer: ProcessId, retire: Retire) -> list[tuple[ProcessId, RetireRefused]]:
        """Submit `Leave`, or return a refusal if the request cannot be accepted."""
        if retire.denial:
            return [(peer, RetireRefused(retire.request, retire.denial))]
        if not self._follower.is_joined:
            return [(peer, RetireRefused(retire.request, f"{self._follower.me} has not joined yet"))]
        self._requesters[peer] = retire.request
        if not self._follower.is_leaving:
            self._follower.is_leaving = True
            self._number = submit_config(self._multicast, self._follower.me, Leave(self._follower.me))
        return []

    def on_stable(self, event: StableEvent) -> list[tuple[ProcessId, RetireRefused]]:
        """Return a refusal for each requester if the event refuses `Leave`."""
        for exception in event.exceptions:
            if self._follower.is_leaving and exception.number == self._number:
                self._follower.is_leaving = False
                requesters, self._requesters = self._requesters, {}
                return [
                    (peer, RetireRefused(request, exception.reason)) for peer, request in requesters.items()
                ]
        return []

    def on_disconnected(self, peer: ProcessId) -> None:
        """Forget the request of a peer that has disconnected."""
        self._requesters.pop(peer, None)
