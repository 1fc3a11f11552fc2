"""Broadcast in which the sender purges obsolete messages from its queue for each peer (PE02 4.2)."""

from collections import deque
from collections.abc import Collection
from typing import Any, ClassVar

from crescando_groups.context import Channel, Context
from crescando_groups.contract import Message
from crescando_groups.semantic.buffer import PurgingBuffer
from crescando_groups.semantic.flow import SemanticMulticast
from crescando_groups.topology import Topology


class Window:
    """One sender's messages that one peer has not acknowledged. Only those still `queued` can be purged."""

    def __init__(self) -> None:
        self.queued = PurgingBuffer()
        self.in_flight: deque[int] = deque()

    def __len__(self) -> int:
        return len(self.queued) + len(self.in_flight)

    def acknowledge(self, number: int) -> None:
        """Forget the messages up to a number."""
        self.queued.trim(number)
        while self.in_flight and self.in_flight[0] <= number:
            self.in_flight.popleft()


class SemanticSender(SemanticMulticast):
    """Delivers each message or its replacement in FIFO order, unless the sender crashes."""

    name = "semantic-sender"
    guarantees = frozenset({"integrity", "semantic_fifo", "semantic_validity"})
    _packet: ClassVar[Any] = Message

    def __init__(self, context: Context, **options: int) -> None:
        super().__init__(context, **options)
        self._windows: dict[str, dict[str, Window]] = {
            sender: {peer: Window() for peer in self._peers if peer != sender} for sender in self._members
        }
        self._data: Channel[Message] = context.channel("data", self._packet, self._on_data)
        context.steps.append(self._transmit)

    @classmethod
    def survives(cls, topology: Topology, alive: Collection[str]) -> bool:
        """Tolerate any number of crashes."""
        return bool(alive)

    def send(self, message: Message) -> None:
        """Queue a message for every member."""
        self._on_data(self.context.me, message)

    def _on_data(self, peer: str, message: Message) -> None:
        self._accept(message)
        self._enqueue(message)
        if message.sender == self.context.me:
            self._retain(message)
            self._purge_windows(message)

    def _retain(self, message: Message) -> None:
        for window in self._windows[message.sender].values():
            window.queued.append(message)

    def _purge_windows(self, newer: Message) -> None:
        for window in self._windows[newer.sender].values():
            window.queued.purge(newer)

    def _n_in_transit(self, reader: str) -> int:
        return len(self._windows[self.context.me].get(reader, ()))

    def _transmit(self) -> None:
        """Move queued messages into flight, up to a limit per peer."""
        context = self.context
        for sender, windows in self._windows.items():
            # Other members' messages are relayed only when their sender is suspected (appendix B.3).
            is_source = sender == context.me or not context.is_trusted(sender)
            for peer in [peer for peer, window in windows.items() if window]:
                window, link = windows[peer], context.links[peer]
                if link.is_down:
                    del windows[peer]
                    continue
                window.acknowledge(self._accepted_by[peer][sender])
                # Half of the buffer may be in flight, so the rest can be purged on a slow link.
                limit = (self.buffer + 1) // 2 if is_source and link.is_connected else 0
                # The overflow for a suspected peer goes to its link, whose backlog is limited.
                while window.queued and (len(window.in_flight) < limit or len(window.queued) > self.buffer):
                    message = window.queued.pop()
                    window.in_flight.append(message.number)
                    self._data.send((peer,), message)
