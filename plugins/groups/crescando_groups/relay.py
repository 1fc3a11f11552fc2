"""Carries packets from group to group, optionally through one leader per group (SC09 section 5.2)."""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from itertools import islice
from types import GenericAlias
from typing import Any

import msgspec

from crescando_groups.context import Channel, Context, encode

Numbered = tuple[int, Any]


class Relay[P]:
    """A reliable FIFO link between each pair of groups.

    All members of a group must call `send` with the same packets in the same order for each destination.
    Every correct member of the destination handles each packet once, provided that one correct member sent
    it and that a majority of the destination is correct.

    Parameters
    ----------
    context : Context
    name : str
    kind : type
        The msgspec type of the packets.
    handle : callable
        Receives the sending group and the packet.
    batching : bool
        Whether one copy is sent from leader to leader, instead of one from each member to each member.
        A leader's crash then delays packets until it is suspected.
    """

    def __init__(
        self,
        context: Context,
        name: str,
        kind: Any,
        handle: Callable[[str, P], None],
        *,
        batching: bool = True,
    ) -> None:
        self._context, self._handle, self._is_batching = context, handle, batching
        numbered = GenericAlias(tuple, (int, kind))
        self._data: Channel[Numbered] = context.channel(name, numbered, self._on_data)
        self._echo: Channel[tuple[str, Numbered]] = context.channel(
            f"{name}-echo", GenericAlias(tuple, (str, numbered)), self._on_echo
        )
        self._ack: Channel[int] = context.channel(f"{name}-ack", int, self._on_ack)
        groups = context.topology.groups
        self._group_peers = [each for each in groups[context.group] if each != context.me]
        self._retained: dict[str, deque[Numbered]] = {group: deque() for group in groups}
        self._early: dict[str, dict[int, P]] = {group: {} for group in groups}  # Arrived out of order.
        self._n_sent: Counter[str] = Counter()
        self._n_acknowledged: Counter[str] = Counter()
        self._n_transmitted: Counter[str] = Counter()
        self._n_held: Counter[tuple[str, str]] = Counter()  # By sending group and member of this group.
        self._n_reported: Counter[str] = Counter()
        self._report_at_s = context.now_s
        if batching:
            context.steps.append(self._step)

    @property
    def n_retained(self) -> int:
        """The number of packets kept for retransmission or reordering."""
        return sum(map(len, self._retained.values())) + sum(map(len, self._early.values()))

    def send(self, groups: Iterable[str], packet: P) -> None:
        """Send a packet on behalf of this member's group."""
        raw = msgspec.Raw(encode(packet))
        for group in groups:
            self._n_sent[group] += 1
            if not self._is_batching or group == self._context.group:
                self._data.send(self._context.topology.groups[group], (self._n_sent[group], raw))
            elif self._n_sent[group] > self._n_acknowledged[group]:
                self._retained[group].append((self._n_sent[group], raw))
                self._context.again()

    def _on_data(self, peer: str, packet: Numbered) -> None:
        self._accept(self._context.topology.group_of[peer], packet)

    def _on_echo(self, peer: str, packet: tuple[str, Numbered]) -> None:
        group, numbered = packet
        self._n_held[group, peer] = numbered[0]
        self._accept(group, numbered)

    def _accept(self, group: str, packet: Numbered) -> None:
        early, key = self._early[group], (group, self._context.me)
        if packet[0] > self._n_held[key]:
            early[packet[0]] = packet[1]
        while (number := self._n_held[key] + 1) in early:
            self._n_held[key], value = number, early.pop(number)
            if self._is_batching:
                # Every member echoes, so one correct holder suffices if the leader crashes midway.
                self._echo.send(self._group_peers, (group, (number, value)))
            self._handle(group, value)

    def _on_ack(self, peer: str, number: int) -> None:
        group = self._context.topology.group_of[peer]
        self._n_acknowledged[group] = max(self._n_acknowledged[group], number)
        while self._retained[group] and self._retained[group][0][0] <= number:
            self._retained[group].popleft()

    def _trusted(self, group: str) -> list[str]:
        """Return the members of a group that are not suspected of having crashed; the first is its leader."""
        return [each for each in self._context.topology.groups[group] if self._context.is_trusted(each)]

    def _step(self) -> None:
        context = self._context
        is_leader = self._trusted(context.group)[0] == context.me
        is_due = context.now_s >= self._report_at_s
        if is_due:
            self._report_at_s = context.now_s + context.settings.heartbeat_s
            if is_leader:
                self._report()
        for group, retained in self._retained.items():
            if retained and (is_due or is_leader):
                self._transmit(group, is_leader)

    def _transmit(self, group: str, is_leader: bool) -> None:
        """Send the destination's leader the retained packets that this leader has not yet sent to it.

        Progress is counted per recipient, so a new leader on either side causes a retransmission.
        """
        topology, retained, trusted = self._context.topology, self._retained[group], self._trusted(group)
        if not topology.has_majority(group, trusted):
            # Without a majority the group may never acknowledge. Hand the packets to the reliable links to
            # all its members, whose backlog is bounded, instead of retaining them.
            while retained:
                self._data.send(topology.groups[group], retained.popleft())
        elif is_leader and self._n_transmitted[target := trusted[0]] < retained[-1][0]:
            for packet in islice(retained, max(0, self._n_transmitted[target] + 1 - retained[0][0]), None):
                self._data.send((target,), packet)
            self._n_transmitted[target] = retained[-1][0]

    def _report(self) -> None:
        """Acknowledge, to all members of each sending group, the packets that a majority here has echoed."""
        groups = self._context.topology.groups
        own = groups[self._context.group]
        for group, members in groups.items():
            number = sorted(self._n_held[group, each] for each in own)[(len(own) - 1) // 2]
            if number > self._n_reported[group]:
                self._n_reported[group] = number
                self._ack.send(members, number)
