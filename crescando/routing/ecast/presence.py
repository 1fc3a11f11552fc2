"""Detect a prolonged absence of a majority-backed leader.

The router reports it to its application processes, and also its end. A brief absence is a normal election and
is not reported.
"""

from __future__ import annotations


class LeaderPresence:
    """A debounced flag: `has_leader` becomes false after `timeout_s` without a leader."""

    def __init__(self, patience_s: float) -> None:
        self.patience_s = patience_s
        self.is_there = True
        self._absent_since_s: float | None = None

    def look(self, *, is_present: bool, now_s: float) -> bool:
        """Record whether there is a leader now; return whether `has_leader` changed."""
        if is_present and self._absent_since_s is None:
            return False
        told = self.is_there
        if is_present:
            self._absent_since_s, self.is_there = None, True
        elif self._absent_since_s is None:
            self._absent_since_s = now_s
        elif now_s >= self._absent_since_s + self.patience_s:
            self.is_there = False
        return self.is_there != told

    @property
    def is_certain(self) -> bool:
        """Whether there was a leader at the last update."""
        return self._absent_since_s is None

    @property
    def wake_at_s(self) -> float | None:
        """When the timeout expires, if it is running."""
        if self._absent_since_s is None or not self.is_there:
            return None
        return self._absent_since_s + self.patience_s
