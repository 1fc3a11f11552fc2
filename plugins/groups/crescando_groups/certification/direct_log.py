"""A log whose followers learn decisions from each other, as the step counts of SC09 Table 6.1 assume."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, cast, get_args, get_origin

from crescando.consensus import Ballot
from crescando_groups.context import Channel, Context
from crescando_groups.log import Log, V, _packets

_KINDS: dict[str, Any] = {
    kind.__struct_config__.tag: kind for kind in (get_origin(x) or x for x in get_args(_packets()))
}
"""The Multi-Paxos message types by tag."""


class _Outbox:
    def __init__(self, send: Callable[[Iterable[str], Any], None]) -> None:
        self.send = send


class DirectLog(Log[V]):
    """Followers announce their acceptances to each other, which saves one step for n² small packets.

    If announcements are lost or too few followers are alive, a follower learns from the leader as usual.
    """

    def __init__(
        self,
        context: Context,
        name: str,
        members: Sequence[str],
        kind: Any,
        on_decided: Callable[[list[V]], None],
    ) -> None:
        super().__init__(context, name, members, kind, on_decided)
        self._paxos_channel, self._channel = self._channel, cast("Channel[Any]", _Outbox(self._send))
        self._announcements: Channel[tuple[int, Ballot]] = context.channel(
            f"{name}-accepted", tuple[int, Ballot], self._on_announcement, is_reliable=False
        )
        self._proposed: dict[tuple[int, Ballot], Any] = {}
        self._acceptors: dict[tuple[int, Ballot], set[str]] = {}

    def _send(self, members: Iterable[str], packet: Any) -> None:
        if isinstance(packet, _KINDS["accepted"]):
            followers = [member for member in self._ids if member != self.leader]
            self._announcements.send(followers, (packet.instance, packet.ballot))
        self._paxos_channel.send(members, packet)

    def _receive(self, peer: str, packet: Any) -> None:
        super()._receive(peer, packet)
        if isinstance(packet, _KINDS["accept"]):
            self._proposed[packet.instance, packet.ballot] = packet.value

    def _on_announcement(self, acceptor: str, key: tuple[int, Ballot]) -> None:
        acceptors = self._acceptors.setdefault(key, set())
        acceptors.add(acceptor)
        is_chosen = 2 * len(acceptors) > len(self._ids)
        if is_chosen and key in self._proposed and self.leader not in (None, self._context.me):
            assert self.leader is not None
            self._receive(self.leader, _KINDS["decided"](key[0], (self._proposed.pop(key),), 0))

    def _step(self) -> float | None:
        wake_at_s = super()._step()
        for pending in (self._proposed, self._acceptors):
            for key in [key for key in pending if key[0] <= self._paxos.learned]:
                del pending[key]
        return wake_at_s
