"""Decide which membership changes a leader proposes on its own initiative.

In order of priority:

1. Remove a disconnected member whose node has restarted as a new incarnation.
2. Fill a vacancy with the applicant that has waited longest. Other applicants remain standbys.
3. Remove a member that has not replied for ``removal_s``, unless too few would remain.

``removal_s`` is much longer than the election timeout: a slow leader is deposed, but remains a member.
"""

import math
from collections.abc import Collection, Iterator

import msgspec

from crescando.consensus.membership import Change, MembershipHistory
from crescando.types import ProcessId


class MembershipPolicy(msgspec.Struct):
    """Tracks join requests and member liveness for the leader.

    Attributes
    ----------
    removal_s : float
        Time without a reply after which a member is removed.
    minimum : int
        Group size at or below which unresponsive members are not removed.
    applicants : dict of ProcessId to None
        Connected routers that have asked to join, oldest first.
    """

    me: ProcessId
    removal_s: float
    minimum: int
    applicants: dict[ProcessId, None] = msgspec.field(default_factory=dict)
    _replied_s: dict[ProcessId, float] = msgspec.field(default_factory=dict)

    def reset(self) -> None:
        """Restart all removal timeouts at the next call of `due_changes`."""
        self._replied_s.clear()

    def on_reply(self, peer: ProcessId, now_s: float) -> None:
        """Record a member's reply. A later disconnection does not erase it."""
        self._replied_s[peer] = now_s

    def on_join_request(self, peer: ProcessId) -> None:
        self.applicants.setdefault(peer)

    def forget(self, peer: ProcessId) -> None:
        """Forget an applicant that has disconnected."""
        self.applicants.pop(peer, None)

    def expected(self, memberships: MembershipHistory) -> list[ProcessId]:
        """Return the applicants that have a vacancy to fill or a predecessor to replace."""
        nodes = [member.node for member in memberships.newest.members]
        return [peer for peer in self.applicants if peer.node in nodes or len(nodes) < memberships.size]

    def due_changes(
        self,
        memberships: MembershipHistory,
        connected: Collection[ProcessId],
        now_s: float,
        since_s: float = -math.inf,
    ) -> Iterator[Change]:
        """Yield the changes that are due, most urgent first. The leader proposes at most one.

        Silence before `since_s` is not counted.
        """
        newest = memberships.newest
        for peer in [known for known in self.applicants if known in newest.members]:
            del self.applicants[peer]
        former = memberships.incarnations
        waiting = [peer for peer in self.applicants if peer.incarnation > former.get(peer.node, 0)]
        returned = {peer.node for peer in waiting}
        for member in newest.members:
            # If two incarnations of a node are both alive, the current member stays.
            if member.node in returned and member != self.me and member not in connected:
                yield Change(newest.number, remove=member)
        if waiting and len(newest.members) < memberships.size:
            yield Change(newest.number, add=waiting[0])
        self._replied_s = {member: self._replied_s.get(member, now_s) for member in newest.members}
        if len(newest.members) > self.minimum:
            silent_s = {m: now_s - max(at_s, since_s) for m, at_s in self._replied_s.items() if m != self.me}
            for member in sorted(silent_s, key=lambda m: silent_s[m], reverse=True):
                if silent_s[member] > self.removal_s:
                    yield Change(newest.number, remove=member)
