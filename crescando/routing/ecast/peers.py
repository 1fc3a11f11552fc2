"""Decide when a router connects to other routers. `Router` makes the attempts.

- Of two members, the one that joined later connects, because a lagging earlier member may not know it.
- A router without a known leader connects to all its peers.
- A failed attempt is repeated as long as the peer belongs to the group.
- The leader connects to former members in turn. Otherwise one that was partitioned while all routers known to
  it were replaced would never learn of its removal.
"""

from collections.abc import Iterator
from typing import Any

from crescando.consensus.base import AtomicBroadcast
from crescando.types import ProcessId

NOTIFY_S = 2.0
"""Interval between connection attempts to former members."""

RECONNECT_S = 0.2
"""Delay before retrying a failed connection attempt."""


class RouterPeers:
    """Schedules connection attempts to other routers.

    `due_s` holds each one's next retry time, and `greeted` those whose hello has named this router's epoch.
    """

    def __init__(self, me: ProcessId, broadcast: AtomicBroadcast[Any]) -> None:
        self.me = me
        self.broadcast = broadcast
        self.due_s: dict[ProcessId, float] = {}
        self.greeted: set[ProcessId] = set()
        self._connected: set[ProcessId] = set()
        self._notify_at_s = 0.0
        self._notified: set[ProcessId] = set()  # The former members already tried in this rotation.

    def wanted(self) -> Iterator[ProcessId]:
        """Return the peers to which this router must initiate the connection."""
        return (peer for peer in self.broadcast.peers if self._initiates(peer))

    def _initiates(self, peer: ProcessId) -> bool:
        members = self.broadcast.membership.members
        if self.me not in members or peer not in members:
            return True
        return members.index(peer) < members.index(self.me)

    def on_connected(self, peer: ProcessId) -> None:
        self.due_s.pop(peer, None)
        self._connected.add(peer)

    def on_disconnected(self, peer: ProcessId) -> bool:
        """Record a closed connection; return whether this router should reconnect immediately."""
        self._connected.discard(peer)
        self.greeted.discard(peer)
        if peer not in self.broadcast.peers or not self._initiates(peer):
            return False
        self.due_s.pop(peer, None)
        return True

    def retry_later(self, peer: ProcessId, now_s: float) -> None:
        self.due_s[peer] = now_s + RECONNECT_S

    def retry_all(self, now_s: float) -> None:
        """Schedule attempts to all unconnected peers, which may not know this router."""
        for peer in self.broadcast.peers:
            if peer not in self._connected:
                self.due_s.setdefault(peer, now_s + RECONNECT_S)

    def due(self, now_s: float) -> list[ProcessId]:
        """Return the peers to connect to now, and clear their timers."""
        due = [peer for peer, due_s in self.due_s.items() if now_s >= due_s]
        for peer in due:
            del self.due_s[peer]
        return [peer for peer in due if peer in self.broadcast.peers]

    def former_to_notify(self, now_s: float) -> list[ProcessId]:
        """Return at most one former member to connect to. Consensus then notifies it of its removal."""
        former = [peer for peer in self.broadcast.former if peer not in self._connected]
        if not former or now_s < self._notify_at_s:
            return []
        self._notify_at_s = now_s + NOTIFY_S
        if self._notified.issuperset(former):
            self._notified.clear()
        chosen = [peer for peer in former if peer not in self._notified][:1]
        self._notified.update(chosen)
        return chosen

    @property
    def wake_at_s(self) -> float | None:
        """When the next retry is due."""
        return min(self.due_s.values(), default=None)
