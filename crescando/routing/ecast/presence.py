"""Detect a prolonged absence of a majority-backed leader.

The router reports it to its application processes, and also its end. A brief absence is a normal election and
is not reported.
"""

import math

from crescando.common.timers import recovery_s


class LeaderPresence:
    """A debounced flag: `has_leader` becomes false after `timeout_s` without a leader."""

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.has_leader = True
        self.recovered_at_s = -math.inf
        """When all connections should work again, if the last absence was a network outage."""
        self._absent_since_s: float | None = None

    def update(self, *, is_present: bool, now_s: float) -> bool:
        """Record whether there is a leader now; return whether `has_leader` changed."""
        if is_present and self._absent_since_s is None:
            return False
        before = self.has_leader
        if is_present and self._absent_since_s is not None:
            self.recovered_at_s = max(self.recovered_at_s, now_s + recovery_s(now_s - self._absent_since_s))
            self._absent_since_s, self.has_leader = None, True
        elif self._absent_since_s is None:
            self._absent_since_s = now_s
        elif now_s >= self._absent_since_s + self.timeout_s:
            self.has_leader = False
        return self.has_leader != before

    def on_progress(self, now_s: float) -> None:
        """Restart a running timeout, because the election may be waiting for a transfer between routers."""
        if self.wake_at_s is not None:
            self._absent_since_s = now_s

    @property
    def was_present(self) -> bool:
        """Whether there was a leader at the last update."""
        return self._absent_since_s is None

    @property
    def wake_at_s(self) -> float | None:
        """When the timeout expires, if it is running."""
        if self._absent_since_s is None or not self.has_leader:
            return None
        return self._absent_since_s + self.timeout_s
