"""Find the storage processes that are much nearer to this client than the others.

A result from a near replica saves half a round trip. Preferring it affects only speed, and ends while the
replica is slow, or while the client has so many reads that they should be spread.
"""

from collections import deque
from collections.abc import Collection
from math import inf
from statistics import median_low

from crescando.types import ProcessId

PING_S, PINGS_PER_S = 0.25, 50
"""The interval between the pings of each process while the client reads, and their highest total rate."""

SAMPLES = 3

NEAR_FACTOR, NEAR_S = 2.0, 0.0005
"""A process is near if its round trip exceeds the shortest by less than this factor and this time."""

LOAD_MAX = 8
"""The operations in flight above which reads are spread over all replicas."""

LATE_FACTOR, LATE_S, PAUSE_S = 4.0, 0.02, 1.0
"""A read is late after this multiple of the longest round trip and this time. The preference then pauses."""


class Proximity:
    """One client's distances. `connected` is a live view of the storage processes that it can reach.

    Attributes
    ----------
    preferred : frozenset of ProcessId
        Those to which the next reads should go; empty if there is no preference.
    """

    def __init__(self, connected: Collection[ProcessId]) -> None:
        self.preferred = self._near = frozenset[ProcessId]()
        self._connected = connected
        self._round_trips_s: dict[ProcessId, deque[float]] = {}
        self._pinged_s = self._paused_until_s = -inf
        self._longest_s = 0.0
        self._sent_s = inf
        """When the oldest preferring read without a result was sent."""

    def before_reads(self, now_s: float, n_in_flight: int) -> Collection[ProcessId]:
        """Update `preferred` for the reads that are about to be sent, and return the processes to ping."""
        if n_in_flight:
            self._check_lateness(now_s)
        else:
            self._sent_s = inf
        is_calm = n_in_flight <= LOAD_MAX and now_s >= self._paused_until_s
        self.preferred = self._near if is_calm else frozenset()
        if self.preferred:
            self._sent_s = min(self._sent_s, now_s)
        if now_s < self._pinged_s + max(PING_S, len(self._connected) / PINGS_PER_S):
            return ()
        self._pinged_s = now_s
        return self._connected

    def on_results(self, process: ProcessId, now_s: float) -> None:
        """Record that a process has answered reads."""
        if process in self._near:
            self._check_lateness(now_s)
            self._sent_s = inf

    def on_pong(self, process: ProcessId, round_trip_s: float) -> None:
        """Record the round trip of any ping."""
        samples = self._round_trips_s = {x: y for x, y in self._round_trips_s.items() if x in self._connected}
        samples.setdefault(process, deque(maxlen=SAMPLES)).append(round_trip_s)
        typical_s = {each: median_low(own) for each, own in samples.items() if len(own) == SAMPLES}
        if len(typical_s) == len(self._connected):
            limit_s = NEAR_FACTOR * min(typical_s.values()) + NEAR_S
            self._longest_s = max(typical_s.values())
            near = frozenset(each for each, seconds in typical_s.items() if seconds <= limit_s)
            self._near = near if self._longest_s > limit_s else frozenset()

    def _check_lateness(self, now_s: float) -> None:
        if now_s > self._sent_s + LATE_FACTOR * self._longest_s + LATE_S:
            self._paused_until_s, self._sent_s = now_s + PAUSE_S, inf
