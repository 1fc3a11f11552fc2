"""View-synchronous broadcast in which slow readers skip obsolete messages (PE02 section 4.4)."""

from collections.abc import Iterable

import msgspec

from crescando_groups.context import Channel, Context
from crescando_groups.contract import Message, View
from crescando_groups.log import Log
from crescando_groups.semantic.buffer import PurgingBuffer
from crescando_groups.semantic.flow import SemanticMulticast
from crescando_groups.semantic.reliable import SemanticReliable


class Data(msgspec.Struct, array_like=True, tag=0):
    """A message and the number of the view in which it was sent."""

    view: int
    message: Message


class Flush(msgspec.Struct, array_like=True, tag=1):
    """Ends a view, with the messages that some member may lack. It combines PE02's INIT and PRED."""

    view: int
    messages: list[Message]


class Change(msgspec.Struct, array_like=True):
    """A proposal for the next view, and the messages to deliver before it."""

    view: View
    messages: list[Message]


class SemanticViews(SemanticMulticast):
    """Members that install a view have delivered the same messages before it, apart from obsolete ones.

    View 0 contains all members and is not delivered. A view change removes the suspected members. A removed
    member delivers the view that removes it and can no longer send, but it still votes on later views.
    """

    name = "semantic-views"
    guarantees = SemanticReliable.guarantees | {"view_synchrony"}

    def __init__(self, context: Context, **options: int) -> None:
        super().__init__(context, **options)
        self._view = View(0, self._members)
        self._n_unread_views = 0
        self._is_flushing = self._has_proposed = False
        self._unstable = {sender: PurgingBuffer() for sender in self._members}
        self._flushes: dict[str, list[Message]] = {}
        self._early: list[tuple[str, Data | Flush]] = []
        self._channel: Channel[Data | Flush] = context.channel("data", Data | Flush, self._on_packet)
        self._log: Log[Change] = Log(context, "views", self._members, Change, self._on_decided)
        context.steps.append(self._step)

    def can_send(self) -> bool:
        """Also wait until the application has read the view in which the message would be delivered."""
        is_open = not (self._is_flushing or self._n_unread_views) and self.context.me in self._view.members
        return is_open and super().can_send()

    def send(self, message: Message) -> None:
        """Send a message to the members of the current view."""
        self._n_sent = message.number
        self._admit(message)
        others = (member for member in self._view.members if member != self.context.me)
        self._channel.send(others, Data(self._view.number, message))

    def take(self) -> Message | View | None:
        """Return the next message or view."""
        delivery = super().take()
        self._n_unread_views -= isinstance(delivery, View)
        return delivery

    def _readers(self) -> Iterable[str]:
        return self._view.members

    def _on_packet(self, peer: str, packet: Data | Flush) -> None:
        if self.context.me not in self._view.members or packet.view < self._view.number:
            return
        if packet.view > self._view.number:
            self._early.append((peer, packet))
        elif isinstance(packet, Flush):
            self._flushes[peer] = packet.messages
        elif not self._is_flushing:
            self._admit(packet.message)

    def _is_new(self, message: Message) -> bool:
        # Figure 4.4 looks the message up instead, and would deliver a purged one after its replacement.
        return message.number > self._accepted[message.sender]

    def _admit(self, message: Message) -> None:
        if self._is_new(message):
            self._accept(message)
            self._enqueue(message)
            # The replacement need not be safe, because a flush carries the whole buffer or nothing.
            self._unstable[message.sender].purge(message)
            self._unstable[message.sender].append(message)
            self._outdated.update(self._view.members)

    def _step(self) -> None:
        """Flush if a member is suspected or has flushed; propose a view once all trusted ones have."""
        context, view = self.context, self._view
        if context.me not in view.members:
            return
        for sender, unstable in self._unstable.items():
            if unstable:
                unstable.trim(
                    min(self._accepted_by[x][sender] for x in view.members if x != sender or x == context.me)
                )
        # An isolated member suspects everyone, and must not propose to remove them.
        is_connected = self.survives(context.topology, list(filter(context.is_trusted, self._members)))
        trusted = set(filter(context.is_trusted, view.members))
        if not self._is_flushing and (self._flushes or (is_connected and len(trusted) < len(view.members))):
            self._is_flushing = True
            messages = [message for unstable in self._unstable.values() for message in unstable]
            self._channel.send(view.members, Flush(view.number, messages))
        if is_connected and not self._has_proposed and trusted <= self._flushes.keys():
            self._has_proposed = True
            merged = {message.id: message for messages in self._flushes.values() for message in messages}
            members = tuple(member for member in view.members if member in trusted)
            self._log.submit(Change(View(view.number + 1, members), [merged[x] for x in sorted(merged)]))

    def _on_decided(self, changes: list[Change]) -> None:
        for change in changes:
            if change.view.number == self._view.number + 1 and self.context.me in self._view.members:
                self._install(change)

    def _install(self, change: Change) -> None:
        if self.context.me in change.view.members:
            for message in change.messages:
                self._admit(message)
        while self._queue:  # Messages are never purged across views.
            self.ready.append(self._queue.pop())
        self.ready.append(change.view)
        self._n_unread_views += 1
        self._view, self._flushes = change.view, {}
        self._is_flushing = self._has_proposed = False
        self._unstable = {sender: PurgingBuffer() for sender in change.view.members}
        early, self._early = self._early, []
        for peer, packet in early:
            self._on_packet(peer, packet)
