"""An adaptive timeout by which a follower detects a failed leader.

Irregular heartbeats, as on a busy machine or a slow link, extend the timeout up to a bound, so that load
alone does not depose a leader. After a pause of its own process, the follower resets the detector, because
the leader's messages may still be queued.
"""

from dataclasses import dataclass, field

GAP_FACTOR = 4.0
"""The timeout is this multiple of the longest recent gap between the leader's messages."""

TIMEOUT_FACTOR_MAX = 3.0
"""Upper bound of the timeout, as a multiple of ``election_s``."""

DECAY = 0.95
"""Factor applied to the longest gap at each heartbeat, which halves it after about 14."""


@dataclass(slots=True)
class FailureDetector:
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
    last_seen_s: float = 0.0
    gap_s: float = 0.0
    timeout_s: float = field(init=False)

    def __post_init__(self) -> None:
        self._set_gap(self.gap_s)

    def _set_gap(self, gap_s: float) -> None:
        self.gap_s = gap_s
        self.timeout_s = min(max(self.election_s, GAP_FACTOR * gap_s), TIMEOUT_FACTOR_MAX * self.election_s)

    def on_message(self, now_s: float) -> None:
        """Record any message from the leader."""
        gap_s = now_s - self.last_seen_s
        if gap_s > self.gap_s:
            self._set_gap(gap_s)
        self.last_seen_s = now_s

    def on_progress(self, now_s: float) -> None:
        """Record part of a message. A congested connection may stall, so allow one more `election_s`."""
        self.last_seen_s = now_s + self.election_s

    def on_heartbeat(self, now_s: float) -> None:
        """Record a heartbeat, which also decays the longest gap."""
        self._set_gap(self.gap_s * DECAY)
        self.on_message(now_s)

    def reset(self, now_s: float) -> None:
        """Restart the timeout and forget past gaps."""
        self.last_seen_s = now_s
        self._set_gap(0.0)

    def has_timed_out(self, now_s: float) -> bool:
        return now_s >= self.last_seen_s + self.timeout_s
