"""Runs real member cores in virtual time, over links with delay, limited bandwidth and faults."""

import heapq
import random
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import combinations, count
from typing import NamedTuple

import msgspec

from crescando_groups.context import Context
from crescando_groups.contract import GroupMulticast, Message, View
from crescando_groups.links import Frame
from crescando_groups.member import CREDIT, Member
from crescando_groups.settings import Settings
from crescando_groups.topology import Topology

_decode = msgspec.msgpack.Decoder(Frame).decode


@dataclass(frozen=True, slots=True)
class Network:
    """One-way delays within and between groups, each varied by the share `jitter`.

    All connections from one group to the others share `bytes_per_s`.
    """

    local_s: float = 0.0001
    remote_s: float = 0.1
    jitter: float = 0.0
    bytes_per_s: float = float("inf")


class Event(NamedTuple):
    """A message that a member sent, or a message or view that its application read."""

    at_s: float
    member: str
    is_send: bool
    item: Message | View


class Simulation[G: GroupMulticast]:
    """A running system. Applications read at once unless `read_s` or `pause_reader` delays them.

    Attributes
    ----------
    events : list of Event
    alive : set of str
    read_s : dict
        The time that a member's application spends on each delivery.
    packets : Counter
        Transmitted packets by sender, receiver and channel name.
    involved : set of str
        The members that sent or received a packet of a reliable protocol channel.
    link_bytes : Counter
        Transmitted bytes, including heartbeats, by pair of groups.
    on_event : callable or None
        Called after each event, for applications that react to deliveries.
    """

    def __init__(
        self,
        topology: Topology,
        protocol: Callable[[Context], G],
        *,
        seed: int = 0,
        network: Network = Network(),
        settings: Settings = Settings(),  # noqa: B008
    ) -> None:
        self.topology, self.network, self.rng, self.now_s = topology, network, random.Random(seed), 0.0
        self.members = {
            me: Member(me, topology, protocol, settings, random.Random(f"{seed}/{me}"), 0.0)
            for me in topology.members
        }
        self.alive = set(topology.members)
        self.events: list[Event] = []
        self.read_s: dict[str, float] = {}
        self.packets: Counter[tuple[str, str, str]] = Counter()
        self.involved: set[str] = set()
        self.link_bytes: Counter[tuple[str, str]] = Counter()
        self.on_event: Callable[[Event], None] | None = None
        self.unsent: dict[str, deque[tuple[bytes, tuple[str, ...], bytes]]] = {
            x: deque() for x in self.members
        }
        self._schedule: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = count()
        self._connections: dict[tuple[str, str], int] = {}
        self._cuts: Counter[tuple[str, str]] = Counter()
        self._arrival_s: dict[tuple[str, str], float] = {}
        self._free_s: dict[str, float] = {}
        self._wake_s = dict.fromkeys(self.members, float("inf"))
        self._reads_at_s = dict.fromkeys(self.members, 0.0)
        for pair in combinations(topology.members, 2):
            self._connect(*pair)

    # Time.

    def at(self, at_s: float, action: Callable[[], None]) -> None:
        """Schedule an action."""
        heapq.heappush(self._schedule, (max(at_s, self.now_s), next(self._numbers), action))

    def run(self, seconds: float) -> None:
        """Advance virtual time."""
        end_s = self.now_s + seconds
        while self._schedule and self._schedule[0][0] <= end_s:
            self.now_s, _, action = heapq.heappop(self._schedule)
            action()
        self.now_s = end_s

    def wake(self, me: str, at_s: float = 0.0) -> None:
        """Schedule a member to run now, or at a later time."""
        if (at_s := max(at_s, self.now_s)) < self._wake_s[me]:
            self._wake_s[me] = at_s
            self.at(at_s, partial(self._turn, me, at_s))

    # Applications.

    def send(
        self, me: str, payload: bytes = b"", to: str | Iterable[str] | None = None, annotation: bytes = b""
    ) -> None:
        """Send a message as soon as flow control allows."""
        self.unsent[me].append((payload, self.members[me].destinations(to), annotation))
        self.wake(me)

    def pause_reader(self, me: str, seconds: float) -> None:
        """Keep a member's application from reading."""
        self._reads_at_s[me] = self.now_s + seconds

    def delivered(self, me: str) -> list[Message]:
        """Return the messages that a member has read."""
        items = (event.item for event in self.events if event.member == me and not event.is_send)
        return [item for item in items if isinstance(item, Message)]

    # Faults.

    def crash(self, me: str, *, fence_after_s: float | None = None) -> None:
        """Stop a member. Each of its connections loses an arbitrary suffix of the frames in flight."""
        self.alive.discard(me)
        for peer in self.members:
            if peer != me:
                delay_s = self.rng.choice((0.0, self.rng.uniform(0, 1.5))) * self._delay_s(me, peer)
                self.at(self.now_s + delay_s, partial(self._disconnect, me, peer))
                if fence_after_s is not None:
                    self.at(self.now_s + fence_after_s, partial(self.declare_down, peer, me))

    def declare_down(self, me: str, peer: str) -> None:
        """Report to a member that a peer is down."""
        self.members[me].declare_down(peer)
        self.wake(me)

    def cut(self, some: Collection[str], others: Collection[str], seconds: float) -> None:
        """Close the connections between two sets of members for a while, losing the frames in flight."""

        def reconnect(a: str, b: str) -> None:
            self._cuts[a, b] -= 1
            if not (self._cuts[a, b] or self._cuts[b, a]):
                self._connect(a, b)

        for a, b in [(a, b) for a in some for b in others if a != b]:
            self._cuts[a, b] += 1
            self._disconnect(a, b)
            self.at(self.now_s + seconds, partial(reconnect, a, b))

    # The network.

    def _connect(self, a: str, b: str) -> None:
        if a in self.alive and b in self.alive and (a, b) not in self._connections:
            self._connections[a, b] = self._connections[b, a] = next(self._numbers)
            self._notify(a, b, True)

    def _disconnect(self, a: str, b: str) -> None:
        if (a, b) in self._connections:
            del self._connections[a, b], self._connections[b, a]
            self._notify(a, b, False)

    def _notify(self, a: str, b: str, is_connected: bool) -> None:
        for me, peer in ((a, b), (b, a)):
            if me in self.alive:
                self.members[me].on_connection(peer, is_connected, self.now_s)
                self.wake(me)

    def _delay_s(self, a: str, b: str) -> float:
        network, is_local = self.network, self.topology.group_of[a] == self.topology.group_of[b]
        return (network.local_s if is_local else network.remote_s) * (
            1 + network.jitter * (2 * self.rng.random() - 1)
        )

    def _transmit(self, me: str, peer: str, data: bytes) -> None:
        frame, channels = _decode(data), self.members[me].context.channels
        for number, _ in (*frame.reliable, *frame.unreliable):
            self.packets[me, peer, channels[number].name] += 1
        if any(channels[number].name != CREDIT for number, _ in frame.reliable):
            self.involved |= {me, peer}
        groups, sent_s = (self.topology.group_of[me], self.topology.group_of[peer]), self.now_s
        self.link_bytes[groups] += len(data)
        if groups[0] != groups[1]:
            sent_s = max(sent_s, self._free_s.get(groups[0], 0.0)) + len(data) / self.network.bytes_per_s
            self._free_s[groups[0]] = sent_s
        at_s = max(sent_s + self._delay_s(me, peer), self._arrival_s.get((me, peer), 0.0))
        self._arrival_s[me, peer] = at_s
        self.at(at_s, partial(self._arrive, me, peer, self._connections[me, peer], data))

    def _arrive(self, peer: str, me: str, connection: int, data: bytes) -> None:
        if me in self.alive and self._connections.get((me, peer)) == connection:
            self.members[me].on_frame(peer, data, self.now_s)
            self.wake(me)

    def _turn(self, me: str, at_s: float) -> None:
        if me not in self.alive or at_s != self._wake_s[me]:
            return
        self._wake_s[me], member = float("inf"), self.members[me]
        while True:
            turn = member.flush(self.now_s)
            if member.stopped:
                self.crash(me)
                return
            for peer, data in turn.frames:
                self._transmit(me, peer, data)
            if not self._run_application(me):
                break
        reads_at_s = self._reads_at_s[me]
        self.wake(me, min(turn.wake_at_s, reads_at_s) if reads_at_s > self.now_s else turn.wake_at_s)

    def _run_application(self, me: str) -> bool:
        member, unsent, n_events = self.members[me], self.unsent[me], len(self.events)
        while me in self.alive and self._reads_at_s[me] <= self.now_s and (item := member.take()) is not None:
            self._reads_at_s[me] = self.now_s + self.read_s.get(me, 0.0)
            self._record(Event(self.now_s, me, False, item))
        while me in self.alive and unsent and not member.blocked(unsent[0][1]):
            self._record(Event(self.now_s, me, True, member.send(*unsent.popleft())))
        return len(self.events) > n_events and me in self.alive

    def _record(self, event: Event) -> None:
        self.events.append(event)
        if self.on_event is not None:
            self.on_event(event)
