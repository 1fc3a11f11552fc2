"""Credit-based flow control, for `Member` and for protocols that apply their own blocking rule."""

from collections import Counter

from crescando_groups.context import Channel, Context
from crescando_groups.contract import Message


class Credit:
    """Counts this member's unread messages at each reader. Readers return credit every quarter window.

    Attributes
    ----------
    unread : Counter
        For each member, the messages sent to it that it has not reported as read.
    """

    def __init__(self, context: Context, name: str) -> None:
        self._context = context
        self._channel: Channel[int] = context.channel(name, int, self._on_credit)
        self.unread: Counter[str] = Counter()
        self._unreported: Counter[str] = Counter()

    def is_exhausted(self, reader: str) -> bool:
        """Return whether a trusted reader's window is full. A suspected one must not block senders."""
        return self.unread[reader] >= self._context.settings.window and self._context.is_trusted(reader)

    def on_sent(self, message: Message) -> None:
        """Charge a message to its addressees' windows."""
        self.unread.update(self._context.topology.members_of(message.to))

    def on_read(self, message: Message) -> None:
        """Credit the sender of a message that the application has read."""
        self._unreported[message.sender] += 1
        if 4 * self._unreported[message.sender] >= self._context.settings.window:
            self._channel.send((message.sender,), self._unreported.pop(message.sender))

    def _on_credit(self, reader: str, n_read: int) -> None:
        self.unread[reader] -= n_read
