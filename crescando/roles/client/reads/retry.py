"""How long an answer is waited for before the question is asked again.

Rules of the file: a question that is asked again is work for the same processes once more, which
a cluster that is slow has least room for; so whoever asks waits longer than answers take, whatever
they take (Jacobson 1988, §2; Karn and Partridge 1987, §5): the mean and four times the deviation
from it, and after one that was waited for in vain twice as long, until an answer tells more.

How well storage processes answer one client, so that it asks others while one has too much to do.

Rules of the file: nothing here decides what is right; every process that is named by the layout
may be asked. What is known of a process is forgotten after a while in which it is not asked, since
only asking would tell.
"""

from __future__ import annotations

from dataclasses import dataclass

from crescando.types import ProcessId

GOOD, SLOW, AVOIDED, AWAY = range(4)
"""Ranks: as good as others; much slower than the fastest; refused or silent lately; without a session."""

SLOW_FACTOR = 4.0
"""So many times as long as the fastest one's answers take are much."""

SLOW_S = 0.02
"""Answers that come within this time are never slow."""

WEIGHT = 0.2
"""What one more answer weighs against those before it."""

FORGET_S = 1.0
"""How long a process counts as slow after its last answer."""

AVOID_S, AVOID_S_MAX = 0.1, 3.0
"""How long one is avoided that refused or kept silent; doubled each time until it answers."""


@dataclass(slots=True)
class _Standing:
    mean_s: float = 0.0
    heard_s: float = 0.0
    avoid_s: float = AVOID_S
    avoided_until_s: float = 0.0


class Standings:
    """What one client knows of the storage processes it has asked."""

    def __init__(self) -> None:
        self._of: dict[ProcessId, _Standing] = {}

    def answered(self, process: ProcessId, took_s: float, now_s: float) -> None:
        """Learn how long an answer took."""
        known = self._of.get(process)
        if known is None or now_s >= known.heard_s + FORGET_S:
            known = self._of[process] = _Standing(took_s)
        known.mean_s += WEIGHT * (took_s - known.mean_s)
        known.heard_s, known.avoid_s, known.avoided_until_s = now_s, AVOID_S, 0.0

    def avoid(self, process: ProcessId, now_s: float) -> None:
        """Learn that a process refused or kept silent."""
        known = self._of.setdefault(process, _Standing())
        if now_s >= known.avoided_until_s:
            # What else it refuses meanwhile it refuses for the same reason.
            known.avoided_until_s = now_s + known.avoid_s
            known.avoid_s = min(2 * known.avoid_s, AVOID_S_MAX)

    def rank(self, process: ProcessId, now_s: float) -> int:
        """Say how good it is to ask a process that can be reached."""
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
"""What one more answer weighs against those before it."""

DEVIATIONS = 4.0


class Patience:
    """What one client knows of how long answers of one kind take.

    Parameters
    ----------
    least_s, most_s : float

    Attributes
    ----------
    seconds : float
        How long to wait for the next answer.
    """

    def __init__(self, least_s: float, most_s: float) -> None:
        self.least_s = least_s
        self.most_s = most_s
        self.seconds = least_s
        self._mean_s: float | None = None
        self._deviation_s = 0.0

    def answered(self, took_s: float) -> None:
        """Learn how long an answer took."""
        if self._mean_s is None:
            self._mean_s, self._deviation_s = took_s, took_s / 2
        off_s = took_s - self._mean_s
        self._deviation_s += DEVIATION_OF * (abs(off_s) - self._deviation_s)
        self._mean_s += MEAN_OF * off_s
        self.seconds = self._bounded(self._mean_s + DEVIATIONS * self._deviation_s)

    def missed(self, waited_s: float) -> None:
        """Learn that so long was waited in vain."""
        self.seconds = max(self.seconds, self._bounded(2 * waited_s))

    def _bounded(self, seconds: float) -> float:
        return min(max(seconds, self.least_s), self.most_s)
