"""The timer of the failure detectors, and their allowance for outages.

Silence is no evidence against a peer while the observer itself is paused, or while connections recover from
an outage. A detector therefore checks at the times of a `CheckTimer`, and discounts the pauses that it shows.
"""

RECOVERY_S_MAX = 30.0
"""The transport's default idle timeout, after which a silent connection is replaced."""


def recovery_s(outage_s: float) -> float:
    """Return how long a connection may remain silent after a network outage.

    TCP doubles its retransmission timeout, so the next attempt can be as far away as the outage was long.
    """
    return min(outage_s, RECOVERY_S_MAX)


class CheckTimer:
    """The time `due_s` of a detector's next check, or None. One that is `tolerance_s` late shows a pause."""

    __slots__ = ("due_s", "tolerance_s")

    def __init__(self, tolerance_s: float, due_s: float | None = None) -> None:
        self.tolerance_s, self.due_s = tolerance_s, due_s

    def is_due(self, now_s: float) -> bool:
        """Return whether to check now, as is the case if no check is scheduled."""
        return self.due_s is None or now_s >= self.due_s

    def pause_s(self, now_s: float) -> float:
        """Return for how long this process has just been paused, or 0. Replies may then be waiting unread."""
        delay_s = 0.0 if self.due_s is None else now_s - self.due_s
        return delay_s if delay_s > self.tolerance_s else 0.0

    def hasten(self, due_s: float) -> None:
        """Bring a scheduled check forward."""
        if self.due_s is not None and due_s < self.due_s:
            self.due_s = due_s
