"""Find the process that is much slower than its peers, from the replies to a supervisor's pings.

A reply is *late* if it takes `slow_s` longer than the shortest recent one, so distance does not count. The
time that the sender's disk needs for an append is added. Late replies that arrive together form one *stall*.
After a stall, the supervisor pings all processes of that role more often.

A process is slow if it has stalled repeatedly, and for far longer than its peers. A congested link may let no
further reply through, so a long silence after a stall counts as a repetition. These are no evidence:

- a single pause, which `detector` handles;
- replies that have waited during a pause of the supervisor;
- replies of a process that is loading its kernels, which its peers may have done already;
- replies, and a short silence, during a long statement, whose phases each replica reaches at another time;
- stalls that more work than that of its peers explains, such as a heavy query or a repair;
- short stalls while rows are being moved, which fills links, or on a host with more nodes than cores.
"""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from math import inf
from statistics import median_high
from typing import NamedTuple

from crescando.process import Usage
from crescando.roles.supervisor.detector import SuperTiming
from crescando.routing.control import Slowness
from crescando.types import ProcessId

WINDOW_S = 4.0
"""How long a reply counts."""

STALLS_MIN, SPAN_S_MIN, STALLED_MIN = 3, 0.9, 6
"""The fewest stalls, the time from the first to the last, and their duration as a multiple of `slow_s`."""

SILENCE_SHARE = 0.4
"""The share of ``suspicion_s`` from which a silence is long."""

PEER_FACTOR = 4
"""A slow process stalls this many times as long as the median of its peers."""

WORK_FACTOR = 4
"""Each second of additional CPU time explains this many of stalls, since processes may share a core."""

BULK_FACTOR = 5
"""The multiple of `slow_s` that applies while rows are being moved."""

LONG_CYCLE_S = 0.5
"""The CPU time from which a cycle is that of a long statement."""

ROUTE_S = 0.7
"""The shortest round trip within this time is the distance."""

DETOUR_S, DRIFT = 0.1, 0.002
"""A round trip may grow by this much at once, and by this much each second; any more is a queue."""


class _Reply(NamedTuple):
    at_s: float
    round_trip_s: float
    usage: Usage


class _Stall(NamedTuple):
    at_s: float
    duration_s: float
    cause: Slowness
    total_s: float
    """The round trip and the disk's time."""


@dataclass(slots=True)
class _History:
    """The recent replies of one process."""

    replies: deque[_Reply] = field(default_factory=deque)
    stalls: deque[_Stall] = field(default_factory=deque)
    shortest_s: float = inf
    heard_s: float = -inf
    steady_since_s: float = inf
    """The end of its last long silence."""
    busy_s: float = -inf
    """When it last reported a long statement."""

    def add(self, reply: _Reply, slow_s: float) -> None:
        elapsed_s = reply.at_s - self.replies[-1].at_s if self.replies else 0.0
        self.shortest_s = min(self.shortest_s + DRIFT * elapsed_s, reply.round_trip_s)
        self.replies.append(reply)
        recent = [each for each in self.replies if each.at_s >= reply.at_s - ROUTE_S]
        compared = recent if len(recent) > STALLS_MIN else self.replies
        distance_s = min(self.shortest_s + DETOUR_S, *(each.round_trip_s for each in compared))
        # The first replies over a longer route have looked like stalls.
        self.stalls = deque(each for each in self.stalls if each.total_s - distance_s > slow_s)
        delay_s, disk_s = reply.round_trip_s - distance_s, reply.usage.disk_s
        since_stall_s = reply.at_s - self.stalls[-1].at_s if self.stalls else inf
        if delay_s + disk_s > slow_s and since_stall_s > slow_s:
            cause: Slowness = "disk" if disk_s > delay_s else "response"
            self.stalls.append(
                _Stall(reply.at_s, min(delay_s + disk_s, since_stall_s), cause, reply.round_trip_s + disk_s)
            )

    def expire(self, before_s: float) -> None:
        for records in (self.replies, self.stalls):
            while records and records[0].at_s < before_s:
                records.popleft()

    def stalled_s(self, since_s: float = -inf) -> float:
        return sum(each.duration_s for each in self.stalls if each.at_s >= since_s)

    @property
    def stalls_repeatedly(self) -> bool:
        return len(self.stalls) >= STALLS_MIN and self.stalls[-1].at_s - self.stalls[0].at_s >= SPAN_S_MIN

    def cpu_share(self, since_s: float) -> float:
        """Return the cores that the process has used since about some time."""
        earlier = [each for each in self.replies if each.at_s <= since_s]
        first, last = earlier[-1] if earlier else self.replies[0], self.replies[-1]
        elapsed_s = last.at_s - first.at_s
        return (last.usage.cpu_s - first.usage.cpu_s) / elapsed_s if elapsed_s > 0 else 0.0


class Pace:
    """One supervisor's record of how promptly the other processes reply."""

    def __init__(self, timing: SuperTiming) -> None:
        self._slow_s = timing.slow_s
        self._silence_s = max(SILENCE_SHARE * timing.suspicion_s, STALLED_MIN * timing.slow_s)
        # The late replies of a congested host make `detector` allow for an outage again and again.
        self._silence_s_max = max(timing.suspicion_s + 2 * timing.ping_s, self._silence_s)
        self._histories: dict[ProcessId, _History] = {}
        self._paused_s = self._bulk_s = -inf

    def on_pause(self, now_s: float) -> None:
        """Disregard the replies to the pings that were sent so far."""
        self._paused_s = now_s

    def on_bulk(self, now_s: float) -> None:
        """Record that rows are being moved."""
        self._bulk_s = now_s

    def on_reply(
        self, peer: ProcessId, sent_s: float, usage: Usage, now_s: float, cycle_s: float = 0.0
    ) -> None:
        history = self._histories.setdefault(peer, _History())
        if now_s > history.heard_s + self._silence_s:
            history.steady_since_s = now_s
        history.heard_s = now_s
        if cycle_s >= LONG_CYCLE_S and usage.disk_s <= self._slow_s:
            history.busy_s = now_s
        if sent_s >= self._paused_s and not usage.is_warming:
            slow_s = self._slow_s * (BULK_FACTOR if now_s < self._bulk_s + WINDOW_S / 2 else 1)
            history.add(_Reply(now_s, now_s - sent_s, usage), slow_s * usage.nodes_per_core)

    def retain(self, processes: Collection[ProcessId], now_s: float) -> None:
        """Forget old replies, and all of other processes."""
        self._histories = {x: history for x, history in self._histories.items() if x in processes}
        for history in self._histories.values():
            history.expire(now_s - WINDOW_S)

    def has_stalled(self, process: ProcessId) -> bool:
        return process in self._histories and bool(self._histories[process].stalls)

    def promptest_peer(self, process: ProcessId) -> ProcessId:
        """Return the peer of a slow process that has stalled least."""
        peers = self._peers(process)
        return min(peers, key=lambda each: (peers[each].stalled_s(), peers[each].shortest_s, each))

    def slowness(self, process: ProcessId, now_s: float, *, is_accused: bool = False) -> Slowness | None:
        """Return what makes a process slow, if it is. Less evidence confirms another supervisor's."""
        own, peers = self._histories.get(process), list(self._peers(process).values())
        if own is None or not peers or now_s < own.busy_s + WINDOW_S:
            return None
        stalled_s, enough_s = _unexplained_s(own, peers), STALLED_MIN * self._slow_s
        if stalled_s >= enough_s and (is_accused or own.stalls_repeatedly):
            return own.stalls[-1].cause
        is_doubtful = is_accused or stalled_s >= enough_s / 2
        if now_s < own.heard_s + (self._silence_s if is_doubtful else self._silence_s_max):
            return None
        n_steady = sum(
            x.steady_since_s <= own.heard_s and now_s < x.heard_s + self._silence_s / 2 for x in peers
        )
        return "response" if 2 * n_steady > len(peers) else None

    def _peers(self, process: ProcessId) -> dict[ProcessId, _History]:
        return {
            other: history
            for other, history in self._histories.items()
            if other.role == process.role and other != process and history.replies
        }


def _unexplained_s(own: _History, peers: list[_History]) -> float:
    """Return for how long a process has stalled beyond what its work and its peers' stalls explain."""
    if not own.stalls:
        return 0.0
    since_s = own.stalls[0].at_s - own.stalls[0].duration_s
    extra_share = own.cpu_share(since_s) - median_high(each.cpu_share(since_s) for each in peers)
    work_s = WORK_FACTOR * max(extra_share, 0.0) * (own.replies[-1].at_s - since_s)
    return own.stalled_s() - work_s - PEER_FACTOR * median_high(each.stalled_s(since_s) for each in peers)
