"""An adaptive timeout by which a follower detects a failed leader.

Irregular heartbeats, as on a busy machine or a slow link, extend the timeout up to a bound, so that load
alone does not depose a leader. After a pause of its own process, the follower resets the detector, because
the leader's messages may still be queued.
"""

from __future__ import annotations

from dataclasses import dataclass, field

GAPS = 4.0
"""The timeout is this multiple of the longest recent gap between the leader's messages."""

PATIENCE = 3.0
"""Upper bound of the timeout, as a multiple of ``election_s``."""

DECAY = 0.95
"""Factor applied to the longest gap at each heartbeat, which halves it after about 14."""


@dataclass(slots=True)
class Detector:
    """Tracks the arrival times of one leader's messages.

    Attributes
    ----------
    election_s : float
        The minimum timeout, which applies while heartbeats are regular.
    last_seen_s : float
        When the leader's last message arrived.
    gap_s : float
        The longest recent gap between its messages.
    timeout_s : float
        The current timeout.
    """

    election_s: float
    heard_s: float = 0.0
    gap_s: float = 0.0
    limit_s: float = field(init=False)

    def __post_init__(self) -> None:
        self._remember(self.gap_s)

    def _remember(self, gap_s: float) -> None:
        self.gap_s = gap_s
        self.limit_s = min(max(self.election_s, GAPS * gap_s), PATIENCE * self.election_s)

    def hear(self, now_s: float) -> None:
        """Record any message from the leader."""
        gap_s = now_s - self.heard_s
        if gap_s > self.gap_s:
            self._remember(gap_s)
        self.heard_s = now_s

    def beat(self, now_s: float) -> None:
        """Record a heartbeat, which also decays the longest gap."""
        self._remember(self.gap_s * DECAY)
        self.hear(now_s)

    def follow(self, now_s: float) -> None:
        """Restart the timeout and forget past gaps."""
        self.heard_s = now_s
        self._remember(0.0)

    def is_silent(self, now_s: float) -> bool:
        return now_s >= self.heard_s + self.limit_s
