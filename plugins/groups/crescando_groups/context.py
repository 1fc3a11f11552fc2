"""The environment of a multicast protocol: typed channels, per-turn steps and failure detection.

A *turn* is one call of `Member.flush`, which follows any input or timeout.
"""

import random
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from crescando_groups.links import Link, Packet
from crescando_groups.settings import Settings
from crescando_groups.topology import Topology

Step = Callable[[], float | None]
"""Makes any possible progress, and returns the time of its next timeout, if it has one."""

encode = msgspec.msgpack.Encoder().encode


class Channel[P]:
    """Carries packets of one type between members, in FIFO order per pair of members.

    Channels are numbered in order of registration, which must be the same on all members. A packet on a
    reliable channel arrives exactly once unless either end crashes or is excluded. On other channels, it is
    lost if the connection is closed.
    """

    def __init__(
        self, context: Context, name: str, kind: Any, handle: Callable[[str, P], None], is_reliable: bool
    ) -> None:
        self.name, self.handle, self.is_reliable = name, handle, is_reliable
        self.decode = msgspec.msgpack.Decoder(kind).decode
        self._context, self._number = context, len(context.channels)

    def send(self, members: Iterable[str], packet: P) -> None:
        """Send a packet. A copy for this member is handled later in the same turn."""
        context, encoded = self._context, (self._number, encode(packet))
        for member in members:
            if member == context.me:
                context.local.append(encoded)
            else:
                context.links[member].put(encoded, self.is_reliable)


class Context:
    """The environment of one member's protocol.

    Attributes
    ----------
    me : str
        This member.
    group : str
        This member's group.
    now_s : float
        The time of the current turn.
    rng : random.Random
        The only permitted source of randomness.
    steps : list of Step
        Run in every turn after the packets are handled, and again after local packets or `again`.
    on_connection : list of callable
        Called with a peer and whether it is now connected.
    stopped : str
        Set it to the reason to stop this member permanently.
    """

    def __init__(
        self, me: str, topology: Topology, settings: Settings, rng: random.Random, now_s: float
    ) -> None:
        self.me, self.group, self.topology = me, topology.group_of[me], topology
        self.settings, self.rng, self.now_s = settings, rng, now_s
        incarnation = rng.randrange(1, 1 << 63)
        self.links = {peer: Link(settings, incarnation, now_s) for peer in topology.members if peer != me}
        self.channels: list[Channel[Any]] = []
        self.steps: list[Step] = []
        self.on_connection: list[Callable[[str, bool], None]] = []
        self.local: deque[Packet] = deque()
        self.is_changed = False
        self.stopped = ""

    def channel[P](
        self, name: str, kind: Any, handle: Callable[[str, P], None], *, is_reliable: bool = True
    ) -> Channel[P]:
        """Register a channel for packets of a msgspec type; `handle` receives the sender and the packet."""
        self.channels.append(channel := Channel(self, name, kind, handle, is_reliable))
        return channel

    def again(self) -> None:
        """Run all steps once more in this turn."""
        self.is_changed = True

    def is_trusted(self, member: str) -> bool:
        """Return whether a member is believed to be alive. The answer may be wrong for a while."""
        return member == self.me or self.links[member].is_trusted

    def is_down(self, member: str) -> bool:
        """Return whether a member is excluded forever.

        That follows its restart, `Member.declare_down`, or too large a backlog while it is suspected.
        """
        return member != self.me and self.links[member].is_down
