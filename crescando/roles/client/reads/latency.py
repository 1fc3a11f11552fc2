"""Estimate read latencies, to rank replicas and to set timeouts. Both affect speed only, not correctness.

A retry adds load to a cluster that may already be slow, so the timeout exceeds the observed latency: it is
the mean plus four deviations, and doubles on expiry until the next sample (Jacobson 1988, §2; Karn and
Partridge 1987, §5).
"""

import msgspec

from crescando.types import ProcessId

GOOD, SLOW, AVOIDED, DISCONNECTED = range(4)
"""Replica ranks, best first: normal; much slower than the fastest; recently refused or timed out; no
connection.
"""

SLOW_FACTOR = 4.0
"""A replica is slow if its mean latency exceeds the fastest replica's by this factor."""

SLOW_S = 0.02
"""A mean latency up to this is never slow."""

SAMPLE_WEIGHT = 0.2
"""Weight of a new sample in a replica's moving average."""

FORGET_S = 1.0
"""How long a replica's mean latency is valid after its last result. Only another read can show that it has
recovered.
"""

AVOID_S, AVOID_S_MAX = 0.1, 3.0
"""Bounds of the time for which a replica is avoided after a refusal or timeout; it doubles until a result
arrives.
"""


class _ReplicaStats(msgspec.Struct):
    mean_s: float = 0.0
    last_result_s: float = 0.0
    avoid_s: float = AVOID_S
    avoided_until_s: float = 0.0


class ReplicaRanks:
    """Ranks storage processes by how they have answered one client's basic reads."""

    def __init__(self) -> None:
        self._stats: dict[ProcessId, _ReplicaStats] = {}

    def record(self, process: ProcessId, latency_s: float, now_s: float) -> None:
        """Record a latency sample and stop avoiding the process."""
        stats = self._stats.get(process)
        if stats is None or now_s >= stats.last_result_s + FORGET_S:
            stats = self._stats[process] = _ReplicaStats(latency_s)
        stats.mean_s += SAMPLE_WEIGHT * (latency_s - stats.mean_s)
        stats.last_result_s, stats.avoid_s, stats.avoided_until_s = now_s, AVOID_S, 0.0

    def avoid(self, process: ProcessId, now_s: float) -> None:
        """Avoid a process that refused a read or timed out."""
        stats = self._stats.setdefault(process, _ReplicaStats())
        if now_s >= stats.avoided_until_s:
            # Further failures during this period have the same cause and do not extend it.
            stats.avoided_until_s = now_s + stats.avoid_s
            stats.avoid_s = min(2 * stats.avoid_s, AVOID_S_MAX)

    def rank(self, process: ProcessId, now_s: float) -> int:
        """Return the rank of a connected process."""
        stats = self._stats.get(process)
        if stats is None:
            return GOOD
        if now_s < stats.avoided_until_s:
            return AVOIDED
        if stats.mean_s <= SLOW_S or now_s >= stats.last_result_s + FORGET_S:
            return GOOD
        fastest_s = min(
            each.mean_s
            for each in self._stats.values()
            if each.last_result_s and now_s < each.last_result_s + FORGET_S
        )
        return SLOW if stats.mean_s > SLOW_FACTOR * fastest_s else GOOD


MEAN_WEIGHT, DEVIATION_WEIGHT = 1 / 8, 1 / 4
"""Weights of a new sample in the moving mean and deviation."""

DEVIATIONS = 4.0


class AdaptiveTimeout:
    """A timeout, `seconds`, that follows the observed latency between `min_s` and `max_s`."""

    def __init__(self, min_s: float, max_s: float) -> None:
        self.min_s = min_s
        self.max_s = max_s
        self.seconds = min_s
        self._mean_s: float | None = None
        self._deviation_s = 0.0

    def record(self, latency_s: float) -> None:
        """Record a latency sample."""
        if self._mean_s is None:
            self._mean_s, self._deviation_s = latency_s, latency_s / 2
        error_s = latency_s - self._mean_s
        self._deviation_s += DEVIATION_WEIGHT * (abs(error_s) - self._deviation_s)
        self._mean_s += MEAN_WEIGHT * error_s
        self.seconds = self._bounded(self._mean_s + DEVIATIONS * self._deviation_s)

    def back_off(self, waited_s: float) -> None:
        """Raise the timeout to twice a wait that timed out."""
        self.seconds = max(self.seconds, self._bounded(2 * waited_s))

    def _bounded(self, seconds: float) -> float:
        return min(max(seconds, self.min_s), self.max_s)
