"""The exchange of bundles (one group's messages for one round) between groups that do not fail."""

from collections import deque
from typing import Protocol

from crescando_groups.context import Context
from crescando_groups.contract import Message
from crescando_groups.relay import Relay

Bundle = tuple[bool, list[Message]]
"""Whether the sending group had messages for any group in this round, and those for the receiver."""


class Exchange(Protocol):
    """Combines the bundles of all groups into rounds."""

    @property
    def is_wanted(self) -> bool:
        """Whether this group must send another bundle, even an empty one."""

    def send(self, messages: list[Message]) -> None:
        """Send this group's next bundle."""

    def collect(self) -> list[Message] | None:
        """Return this group's deliveries up to its oldest uncollected bundle, or None if incomplete."""


def in_delivery_order(messages: list[Message]) -> list[Message]:
    """Sort by identifier, which orders the different subsets that groups receive consistently."""
    return sorted(messages, key=lambda message: message.id)


class DirectExchange:
    """Sends each group only its own messages, and waits for the bundle of every group."""

    def __init__(self, context: Context, idle_rounds: int, batching: bool) -> None:
        self._group, self._idle_rounds = context.group, idle_rounds
        self.relay: Relay[Bundle] = Relay(context, "bundle", Bundle, self._receive, batching=batching)
        self._bundles: dict[str, deque[list[Message]]] = {x: deque() for x in context.topology.groups}
        self._n_collected = self._barrier = 0  # The barrier is the last round that must run.

    @property
    def is_wanted(self) -> bool:
        """Whether another group has begun a later round, or recent traffic predicts more."""
        return self._n_collected + len(self._bundles[self._group]) < self._barrier

    def send(self, messages: list[Message]) -> None:
        """Send this group's next bundle."""
        for group in self._bundles:
            bundle = bool(messages), [each for each in messages if group in each.to]
            if group == self._group:
                self._receive(group, bundle)
            else:
                self.relay.send((group,), bundle)

    def collect(self) -> list[Message] | None:
        """Return the deliveries of the next round, or None if a bundle is missing."""
        if not all(self._bundles.values()):
            return None
        self._n_collected += 1
        return in_delivery_order([each for queue in self._bundles.values() for each in queue.popleft()])

    def _receive(self, group: str, bundle: Bundle) -> None:
        is_busy, messages = bundle
        self._bundles[group].append(messages)
        number = self._n_collected + len(self._bundles[group])
        self._barrier = max(self._barrier, number + (self._idle_rounds if is_busy else 0))
