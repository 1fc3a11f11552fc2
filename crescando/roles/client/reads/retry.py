"""Estimate read latencies, to rank replicas and to set timeouts. Both affect speed only, not correctness.

A retry adds load to a cluster that may already be slow, so the timeout exceeds the observed latency: it is
the mean plus four deviations, and doubles on expiry until the next sample (Jacobson 1988, §2; Karn and
Partridge 1987, §5).
"""

from __future__ import annotations

from dataclasses import dataclass

from crescando.types import ProcessId

GOOD, SLOW, AVOIDED, AWAY = range(4)
"""Replica ranks, best first: normal; much slower than the fastest; recently refused or timed out; no
connection.
"""

SLOW_FACTOR = 4.0
"""A replica is slow if its mean latency exceeds the fastest replica's by this factor."""

SLOW_S = 0.02
"""A mean latency up to this is never slow."""

WEIGHT = 0.2
"""Weight of a new sample in a replica's moving average."""

FORGET_S = 1.0
"""How long a replica's mean latency is valid after its last result. Only another read can show that it has
recovered.
"""

AVOID_S, AVOID_S_MAX = 0.1, 3.0
"""Bounds of the time for which a replica is avoided after a refusal or timeout; it doubles until a result
arrives.
"""


@dataclass(slots=True)
class _Standing:
    mean_s: float = 0.0
    heard_s: float = 0.0
    avoid_s: float = AVOID_S
    avoided_until_s: float = 0.0


class Standings:
    """Ranks storage processes by how they have answered one client's basic reads."""

    def __init__(self) -> None:
        self._of: dict[ProcessId, _Standing] = {}

    def answered(self, process: ProcessId, took_s: float, now_s: float) -> None:
        """Record a latency sample and stop avoiding the process."""
        known = self._of.get(process)
        if known is None or now_s >= known.heard_s + FORGET_S:
            known = self._of[process] = _Standing(took_s)
        known.mean_s += WEIGHT * (took_s - known.mean_s)
        known.heard_s, known.avoid_s, known.avoided_until_s = now_s, AVOID_S, 0.0

    def avoid(self, process: ProcessId, now_s: float) -> None:
        """Avoid a process that refused a read or timed out."""
        known = self._of.setdefault(process, _Standing())
        if now_s >= known.avoided_until_s:
            # Further failures during this period have the same cause and do not extend it.
            known.avoided_until_s = now_s + known.avoid_s
            known.avoid_s = min(2 * known.avoid_s, AVOID_S_MAX)

    def rank(self, process: ProcessId, now_s: float) -> int:
        """Return the rank of a connected process."""
        known = self._of.get(process)
        if known is None:
            return GOOD
        if now_s < known.avoided_until_s:
            return AVOIDED
        if known.mean_s <= SLOW_S or now_s >= known.heard_s + FORGET_S:
            return GOOD
        fastest_s = min(
            each.mean_s for each in self._of.values() if each.heard_s and now_s < each.heard_s + FORGET_S
        )
        return SLOW if known.mean_s > SLOW_FACTOR * fastest_s else GOOD


MEAN_OF, DEVIATION_OF = 1 / 8, 1 / 4
"""Weights of a new sample in the moving mean and deviation."""

DEVIATIONS = 4.0


class Patience:
    """A timeout, `seconds`, that follows the observed latency between `min_s` and `max_s`."""

    def __init__(self, least_s: float, most_s: float) -> None:
        self.least_s = least_s
        self.most_s = most_s
        self.seconds = least_s
        self._mean_s: float | None = None
        self._deviation_s = 0.0

    def answered(self, took_s: float) -> None:
        """Record a latency sample."""
        if self._mean_s is None:
            self._mean_s, self._deviation_s = took_s, took_s / 2
        off_s = took_s - self._mean_s
        self._deviation_s += DEVIATION_OF * (abs(off_s) - self._deviation_s)
        self._mean_s += MEAN_OF * off_s
        self.seconds = self._bounded(self._mean_s + DEVIATIONS * self._deviation_s)

    def missed(self, waited_s: float) -> None:
        """Raise the timeout to twice a wait that timed out."""
        self.seconds = max(self.seconds, self._bounded(2 * waited_s))

    def _bounded(self, seconds: float) -> float:
        return min(max(seconds, self.least_s), self.most_s)
