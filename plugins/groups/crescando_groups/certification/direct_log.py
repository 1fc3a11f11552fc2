"""A `Log` whose followers learn a decision from a majority's acceptances (as in SC09 Table 6.1)."""

from collections.abc import Callable, Sequence
from typing import Any

from crescando.consensus import Ballot
from crescando_groups.context import Channel, Context
from crescando_groups.log import PAXOS_MESSAGES, Log

Accept, Accepted, Decided = (PAXOS_MESSAGES[tag] for tag in ("accept", "accepted", "decided"))


class DirectLog[V](Log[V]):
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
        self._announcements: Channel[tuple[int, Ballot]] = context.channel(
            f"{name}-accepted", tuple[int, Ballot], self._on_announcement, is_reliable=False
        )
        self._proposed: dict[tuple[int, Ballot], Any] = {}
        self._acceptors: dict[tuple[int, Ballot], set[str]] = {}

    def _send(self, peer: str, packet: Any) -> None:
        if isinstance(packet, Accepted):
            followers = [member for member in self._ids if member != self.leader]
            self._announcements.send(followers, (packet.instance, packet.ballot))
        super()._send(peer, packet)

    def _receive(self, peer: str, packet: Any) -> None:
        super()._receive(peer, packet)
        if isinstance(packet, Accept):
            self._proposed[packet.instance, packet.ballot] = packet.value

    def _on_announcement(self, acceptor: str, key: tuple[int, Ballot]) -> None:
        acceptors = self._acceptors.setdefault(key, set())
        acceptors.add(acceptor)
        is_chosen = 2 * len(acceptors) > len(self._ids)
        if is_chosen and key in self._proposed and self.leader not in (None, self._context.me):
            assert self.leader is not None
            self._receive(self.leader, Decided(key[0], (self._proposed.pop(key),), learned=0))

    def _step(self) -> float | None:
        wake_at_s = super()._step()
        for pending in (self._proposed, self._acceptors):
            for key in [key for key in pending if key[0] <= self._paxos.learned]:
                del pending[key]
        return wake_at_s
