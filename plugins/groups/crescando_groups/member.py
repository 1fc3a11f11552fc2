"""The core of one member: a protocol, its links and flow control. The simulator and the runtime drive it."""

import random
from collections.abc import Callable, Iterable
from typing import NamedTuple

import msgspec

from crescando.errors import RemoteProtocolError, SpecError
from crescando_groups.context import Context, encode
from crescando_groups.contract import GroupMulticast, Message, View
from crescando_groups.credit import Credit
from crescando_groups.links import Frame, Packet
from crescando_groups.settings import Settings
from crescando_groups.topology import Topology

CREDIT = "credit"
"""The channel on which readers report their progress to senders."""

_decode = msgspec.msgpack.Decoder(Frame).decode


class Turn(NamedTuple):
    """The frames to transmit, and when to call `Member.flush` again at the latest."""

    frames: list[tuple[str, bytes]]
    wake_at_s: float


class Member[G: GroupMulticast]:
    """A state machine without I/O. After any input, including `send` and `take`, call `flush`.

    Members fail by stopping: one that has crashed or was expelled cannot return.
    """

    def __init__(
        self,
        me: str,
        topology: Topology,
        protocol: Callable[[Context], G],
        settings: Settings,
        rng: random.Random,
        now_s: float,
    ) -> None:
        if me not in topology.group_of:
            raise SpecError(f"there is no member {me!r}; use one of {', '.join(topology.members)}")
        self.context = context = Context(me, topology, settings, rng, now_s)
        self._credit = Credit(context, CREDIT)
        self.protocol = protocol(context)
        self.n_sent = 0
        self._tick_at_s = now_s

    @property
    def stopped(self) -> str:
        """The reason why this member has stopped, or an empty string."""
        return self.context.stopped

    def destinations(self, to: str | Iterable[str] | None) -> tuple[str, ...]:
        """Return the validated destination groups of a message."""
        topology = self.context.topology
        groups = topology.destinations(to)
        if self.protocol.is_broadcast and len(groups) < len(topology.groups):
            raise SpecError(f"protocol {self.protocol.name!r} addresses all groups; omit to=")
        return groups

    def blocked(self, to: tuple[str, ...]) -> str:
        """Return why a message to these groups must wait, or an empty string."""
        context = self.context
        for peer, link in context.links.items():
            if link.n_bytes > context.settings.backlog_bytes:
                return f"member {peer!r} has not acknowledged {link.n_bytes:,} bytes"
        for member in context.topology.members_of(to):
            if self._credit.is_exhausted(member):
                return f"member {member!r} has not read {self._credit.unread[member]:,} messages"
        return "" if self.protocol.can_send() else "the protocol's buffers are full"

    def send(self, payload: bytes, to: tuple[str, ...], annotation: bytes = b"") -> Message:
        """Multicast a payload to `destinations` that are not `blocked`."""
        limit = self.context.settings.payload_bytes
        if len(payload) > limit:
            raise SpecError(
                f"the payload has {len(payload):,} bytes, above the limit of {limit:,}; split it or raise "
                "the setting payload_bytes"
            )
        self.n_sent += 1
        message = Message(self.context.me, self.n_sent, to, payload, annotation)
        if not self.protocol.has_flow_control:
            self._credit.on_sent(message)
        self.protocol.send(message)
        return message

    def take(self) -> Message | View | None:
        """Return the next delivery, if there is one."""
        delivery = self.protocol.take()
        if isinstance(delivery, Message) and not self.protocol.has_flow_control:
            self._credit.on_read(delivery)
        return delivery

    def declare_down(self, peer: str) -> None:
        """Exclude a member forever. If it is still running, it stops when it learns of this."""
        self.context.links[peer].expel()

    def on_connection(self, peer: str, is_connected: bool, now_s: float) -> None:
        """Handle the beginning or end of a connection."""
        self.context.now_s = now_s
        self.context.links[peer].set_connected(is_connected)
        for notify in self.context.on_connection:
            notify(peer, is_connected)

    def on_frame(self, peer: str, data: bytes, now_s: float) -> None:
        """Handle a frame; raise `RemoteProtocolError` if it is malformed."""
        context, link = self.context, self.context.links[peer]
        context.now_s = now_s
        try:
            frame = _decode(data)
            if not link.admits(frame):
                return
            if frame.expels:
                context.stopped = f"it was expelled by member {peer!r}"
            packets = [] if context.stopped else link.receive(frame, now_s)
            decoded = [(context.channels[n], context.channels[n].decode(value)) for n, value in packets]
        except (msgspec.DecodeError, ValueError, IndexError) as error:
            raise RemoteProtocolError(f"member {peer!r} sent a malformed frame: {error}") from None
        for channel, packet in decoded:
            channel.handle(peer, packet)

    def flush(self, now_s: float) -> Turn:
        """End the turn and return its output."""
        context = self.context
        context.now_s = now_s
        if is_tick := now_s >= self._tick_at_s:
            self._tick_at_s = now_s + context.settings.heartbeat_s / 2
            self._detect_failures()
        wakes: list[float | None] = []
        context.is_changed = True
        while (context.local or context.is_changed) and not context.stopped:
            while context.local:
                self._handle_local(context.local.popleft())
            context.is_changed = False
            wakes = [step() for step in context.steps]
        if context.stopped:
            return Turn([], self._tick_at_s)
        links = context.links.items()
        frames = [(peer, encode(frame)) for peer, link in links for frame in link.frames(now_s, is_tick)]
        return Turn(frames, min([self._tick_at_s, *(each for each in wakes if each is not None)]))

    def _handle_local(self, packet: Packet) -> None:
        channel = self.context.channels[packet[0]]
        channel.handle(self.context.me, channel.decode(packet[1]))

    def _detect_failures(self) -> None:
        """Suspect silent peers, and expel those whose backlog exceeds the limit."""
        context, links = self.context, self.context.links.values()
        for link in links:
            link.check(context.now_s)
        # A partitioned minority must not expel the majority, and a protocol that needs fencing takes
        # every exclusion for a crash.
        n_trusted, n_members = (1 + sum(x.is_trusted for x in links), 1 + sum(not x.is_down for x in links))
        if 2 * n_trusted > n_members and not self.protocol.needs_fencing:
            for link in links:
                if not link.is_trusted and link.n_bytes > context.settings.backlog_bytes:
                    link.expel()
