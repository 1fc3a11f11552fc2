"""The allowance that failure detectors give to connections after a network outage."""

from __future__ import annotations

RECOVERY_S_MAX = 30.0
"""The transport's default idle timeout, after which a silent connection is replaced."""


def recovery_s(outage_s: float) -> float:
    """Return how long a connection may remain silent after a network outage.

    TCP doubles its retransmission timeout, so the next attempt can be as far away as the outage was long.
    """
    return min(outage_s, RECOVERY_S_MAX)
