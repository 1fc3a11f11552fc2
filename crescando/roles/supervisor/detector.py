"""A supervisor's failure detector: decides from responses and timers which members are overdue.

A member is overdue if it has not responded for `suspicion_s`, or if it responded once and now refuses
connections; one that has never responded may still be starting. The leader can also report it as lagging or
lost.

Lag is no evidence against a replica that reports work on its deliveries. Since an endless loop looks the
same, one that the others can replace gets only a multiple of the time that they have needed.

A client with advisory locks may still be doing the work that they protect, which nothing validates. It
therefore has `LOCK_HOLDER_S`, unless its host has closed its connection, as happens when a process ends.

Silence during an outage is no evidence of a failure, and connections recover one after another. The timers
of silent members therefore restart:

- after a pause of the supervisor, or a step of its clock;
- when a majority of the routers responds again;
- when another process responds again, unless the member had fallen silent well before it. A process that
  stalls repeatedly thus cannot protect a dead one.
"""

import math
from collections.abc import Collection, Iterable
from dataclasses import dataclass

import msgspec

from crescando.common.timers import CheckTimer, recovery_s
from crescando.routing.store import ReplicaSet
from crescando.types import ProcessId

RECONNECT_S = 3.0
"""How long refusals and reports of lag are ignored after an outage, unless `suspicion_s` is shorter."""

FIRST_CONTACT_FACTOR = 5
"""A storage node has this multiple of `suspicion_s` for its first response, unless it refuses connections
or lags. That response takes several round trips, while its host is busy starting.
"""

NEEDED_LAG_S = 60.0
"""How long lag without work is tolerated in a replica that writes need. A vote could only refuse those."""

WORKING_LAG_S, WORKING_LAG_FACTOR = 60.0, 6
"""A working replica may lag for this time, plus this multiple of the longest lag that another has had."""

LOCK_HOLDER_S = 60.0
"""How long a client with advisory locks can be silent."""

IDLE_FACTOR = 3
"""Work may pause for this multiple of `suspicion_s`, as when a statement's result is written to disk."""


@dataclass(frozen=True, slots=True)
class SuperTiming:
    """Failure detection timing of one supervisor. Times are in seconds.

    Parameters
    ----------
    suspicion_s : float
        Time without a response after which a process is suspected of having failed. Must be at least
        twice ``ping_s``.
    ping_s : float
        Interval between pings to each process.
    refusals : int
        Number of consecutive refused connections after which a process that has responded before is
        suspected, without waiting for ``suspicion_s``.
    probe_s : float
        Interval between attempts to reach a process that has refused a connection, and the time that a
        suspected process has to answer a last probe.
    slow_s : float
        Delay of a node's replies, beyond its usual round trip, or of its disk, from which they count as
        late. A node that is late far more often than its peers is dismissed.
    """

    suspicion_s: float = 3.0
    ping_s: float = 0.5
    refusals: int = 3
    probe_s: float = 0.1
    slow_s: float = 0.06


class Peer(msgspec.Struct):
    """The detector's state for one process.

    Attributes
    ----------
    heard_s : float
        When it last responded, or else when monitoring began.
    deadline_s : float
        When its silence makes it overdue.
    answered_s : float
        The send time of the last ping that it answered.
    refusals_from_s, lag_from_s : float
        The times before which refused connections and reports of lag are ignored.
    worked_s : float
        When it last reported work on its deliveries.
    longest_lag_s : float
        The longest time for which the leader has reported it.
    is_lagging : bool
        Whether the leader reports it, and no work explains that.
    has_locks, has_hung_up : bool
        Whether it holds advisory locks, and whether its host has closed its last connection.
    """

    heard_s: float
    deadline_s: float
    answered_s: float = -math.inf
    refusals_from_s: float = -math.inf
    lag_from_s: float = -math.inf
    reported_since_s: float = math.inf
    worked_s: float = -math.inf
    longest_lag_s: float = 0.0
    starting_until_s: float = -math.inf
    refusals: int = 0
    was_refused: bool = False  # Since its last response; `refusals` also restarts with a connection.
    has_responded: bool = False
    is_lagging: bool = False
    is_lost: bool = False
    is_full: bool = False
    has_locks: bool = False
    has_hung_up: bool = False


class FailureDetector:
    """The timers of the monitored `members` and of the routers."""

    def __init__(self, timing: SuperTiming) -> None:
        self.timing = timing
        self.members: dict[ProcessId, Peer] = {}
        self.quorum_s = -math.inf
        """When a majority of the routers was last known to be responding."""
        self._routers: dict[ProcessId, Peer] = {}
        self._stall_s = timing.suspicion_s / 3  # A longer delay counts as an interruption.
        self.timer = CheckTimer(self._stall_s)
        """When the next pings are due."""
        self._reconnect_s = min(RECONNECT_S, timing.suspicion_s)

    def set_members(self, members: Iterable[ProcessId], now_s: float, *, are_nodes: bool = False) -> None:
        """Monitor these processes. Those of an embedded store are not nodes, and need no time to start."""
        known = self.members
        self.members = {each: known.get(each) or self._new_peer(now_s) for each in members}
        for process, peer in self.members.items():
            if are_nodes and process.role == "storage" and process not in known:
                peer.starting_until_s = now_s + FIRST_CONTACT_FACTOR * self.timing.suspicion_s

    def set_lock_holders(self, holders: Collection[ProcessId]) -> None:
        """Record which members hold advisory locks."""
        for process, peer in self.members.items():
            peer.has_locks = process in holders

    def set_routers(self, routers: Iterable[ProcessId], now_s: float) -> None:
        self._routers = {each: self._routers.get(each) or self._new_peer(now_s) for each in routers}

    def _new_peer(self, now_s: float) -> Peer:
        return Peer(now_s, now_s + self.timing.suspicion_s)

    # Observations.

    def on_refused(self, process: ProcessId) -> None:
        if peer := self.members.get(process) or self._routers.get(process):
            peer.refusals += 1
            peer.was_refused = True

    def on_response(self, process: ProcessId, now_s: float) -> None:
        """Record a sign of life, which may end an outage."""
        if process in self.members:
            self._record_response(process, self.members[process], now_s)
        elif process in self._routers:
            was_isolated = self.quorum_s > -math.inf and not self.reaches_routers(now_s)
            self._record_response(process, self._routers[process], now_s)
            if self.reaches_routers(now_s):
                if was_isolated:
                    self.restart(now_s, outage_s=now_s - self.quorum_s + self._interruption_s)
                self.quorum_s = now_s

    def _record_response(self, process: ProcessId, peer: Peer, now_s: float) -> None:
        if peer.has_responded and self._is_interrupted(peer, now_s):
            self._excuse_lag(peer, now_s)
            for member, other in self.members.items():
                # Applications stall for reasons of their own, which must not delay a node's expulsion.
                is_comparable = process.role != "client" or member.role == "client"
                if is_comparable and other.heard_s >= peer.heard_s - self._interruption_s:
                    self._restart_timer(other, now_s, now_s - peer.heard_s)
        peer.heard_s, peer.deadline_s = now_s, now_s + self.timing.suspicion_s
        peer.refusals, peer.refusals_from_s = 0, -math.inf
        peer.has_responded, peer.was_refused = True, False

    def on_report(self, lagging: Collection[ProcessId], lost: Collection[ProcessId], now_s: float) -> None:
        """Record the leader's report of overdue confirmations and of members on lost nodes."""
        has_recovered = any(peer.is_lagging and each not in lagging for each, peer in self.members.items())
        for process, peer in self.members.items():
            peer.reported_since_s = min(peer.reported_since_s, now_s) if process in lagging else math.inf
            peer.longest_lag_s = max(peer.longest_lag_s, now_s - peer.reported_since_s)
            peer.is_lagging = process in lagging and not self._works_in_time(peer, now_s)
            peer.is_lost = process in lost
            if has_recovered:
                self._excuse_lag(peer, now_s)

    def _is_working(self, peer: Peer, now_s: float) -> bool:
        return now_s < peer.worked_s + IDLE_FACTOR * self.timing.suspicion_s

    def _works_in_time(self, peer: Peer, now_s: float) -> bool:
        others_s = max((each.longest_lag_s for each in self.members.values() if each is not peer), default=0)
        due_s = peer.reported_since_s + WORKING_LAG_S + WORKING_LAG_FACTOR * others_s
        return self._is_working(peer, now_s) and now_s < due_s

    def excuse_needed(self, replicas: ReplicaSet, min_replicas: int, now_s: float) -> None:
        """Disregard the last report against the replicas of some data, if too few others remain."""
        peers = [self.members[each] for each in replicas.owners if each in self.members]
        lagging = [peer for peer in peers if peer.is_lagging]
        if len(peers) - len(lagging) >= min(min_replicas, replicas.replication):
            return
        for peer in lagging:
            if self._is_working(peer, now_s) or now_s < peer.reported_since_s + NEEDED_LAG_S:
                self._excuse_lag(peer, now_s)

    def restart(self, now_s: float, outage_s: float = 0.0) -> None:
        """Disregard all silence and lag so far."""
        for peer in self.members.values():
            self._excuse_lag(peer, now_s, outage_s)
            self._restart_timer(peer, now_s, outage_s)

    def _excuse_lag(self, peer: Peer, now_s: float, outage_s: float = 0.0) -> None:
        """A replica's connection to the leader can take as long to recover as any other."""
        peer.lag_from_s = max(peer.lag_from_s, now_s + max(self._reconnect_s, recovery_s(outage_s)))

    def _restart_timer(self, peer: Peer, now_s: float, outage_s: float) -> None:
        if self._is_interrupted(peer, now_s):
            timeout_s = max(self.timing.suspicion_s, recovery_s(outage_s))
            peer.deadline_s = max(peer.deadline_s, now_s + timeout_s)
            peer.refusals, peer.refusals_from_s = 0, now_s + self._reconnect_s

    # Conclusions.

    @property
    def _interruption_s(self) -> float:
        return self.timing.ping_s + self._stall_s

    def _is_interrupted(self, peer: Peer, now_s: float) -> bool:
        return peer.was_refused or now_s - peer.heard_s > self._interruption_s

    def is_healthy(self, peer: Peer, now_s: float) -> bool:
        """Return whether a process is responding, and the leader reports nothing against it."""
        return peer.has_responded and not (
            self._is_interrupted(peer, now_s) or peer.is_lagging or peer.is_lost
        )

    def is_overdue(self, peer: Peer, now_s: float) -> bool:
        """Return whether a member appears to have failed."""
        if peer.has_locks and not peer.has_hung_up and now_s < peer.heard_s + LOCK_HOLDER_S:
            return False
        return self.is_unreachable(peer, now_s) or (peer.is_lagging and now_s >= peer.lag_from_s)

    def is_unreachable(self, peer: Peer, now_s: float) -> bool:
        """Return whether a member is overdue for another reason than lag."""
        is_refusing = peer.refusals >= self.timing.refusals
        is_starting = now_s < peer.starting_until_s and not (peer.has_responded or is_refusing)
        if peer.is_lost or (now_s > peer.deadline_s and not is_starting):
            return True
        return peer.has_responded and is_refusing and now_s >= peer.refusals_from_s

    def reaches_routers(self, now_s: float) -> bool:
        """Return whether a majority of the routers is responding."""
        return 2 * sum(self.is_healthy(peer, now_s) for peer in self._routers.values()) > len(self._routers)
