"""Detect destinations that have stopped confirming deliveries (RB13 §5.5, §6).

A destination lags if its oldest unconfirmed instance stays the same for ``max_lag_s``, even if the process is
otherwise alive. Pauses of the router, network outages and transfers that make progress are not counted.
The leader only reports lag; the supervisors decide by voting through the log.
"""

import math
from collections.abc import Container
from itertools import islice
from typing import Any

import msgspec

from crescando.common.timers import CheckTimer, recovery_s
from crescando.routing.ecast.stability import SendWindow
from crescando.types import ProcessId

CONNECT_S = 2.0
"""Interval between connection attempts to disconnected destinations with pending deliveries."""

CONNECTS_MAX = 64
"""Maximum number of such attempts at a time."""

PAUSE_S = 1.0
"""A longer interval between checks means that this router was paused; between polls, that it was cut off."""


class _Oldest(msgspec.Struct):
    """A destination's oldest unconfirmed instance, the start of its timeout, and any extension."""

    instance: int
    since_s: float
    grace_s: float = 0.0


class LagMonitor:
    """Tracks the progress of all destinations during one term as leader."""

    def __init__(self, max_lag_s: float) -> None:
        self._polls = CheckTimer(PAUSE_S)
        self._recovered_at_s = 0.0  # When all connections should have recovered from the last outage.
        self.max_lag_s = max_lag_s
        self._watched: dict[ProcessId, _Oldest] = {}
        self._outdated: set[ProcessId] = set()
        self._checks = CheckTimer(PAUSE_S)
        self._connect_at_s: float | None = None

    def mark_outdated(self, process: ProcessId) -> None:
        """Report a process as lagging from now on, because it has lost state that it confirmed."""
        self._outdated.add(process)

    def on_progress(self, process: ProcessId, now_s: float) -> None:
        """Restart a destination's timeout, because its deliveries or confirmations may be in transit."""
        if (watch := self._watched.get(process)) is not None:
            watch.since_s = now_s

    def on_poll(self, now_s: float) -> None:
        """Record a request for the report. Supervisors poll continually, so a gap indicates an outage."""
        gap_s, self._polls.due_s = self._polls.pause_s(now_s), now_s
        if not gap_s:
            return
        self._recovered_at_s = max(self._recovered_at_s, now_s + recovery_s(gap_s))
        for watch in self._watched.values():
            # Gaps do not add up, or supervisors that poll rarely would never receive a report.
            watch.grace_s = max(watch.grace_s, min(gap_s, now_s - watch.since_s) + recovery_s(gap_s))

    def check(self, window: SendWindow[Any], now_s: float) -> None:
        """Update each destination's oldest unconfirmed instance. Called periodically."""
        pause_s, self._checks.due_s = self._checks.pause_s(now_s), now_s
        before, self._watched = self._watched, {}
        for process, outbox in window.outboxes.items():
            if not outbox.entries:
                continue
            oldest = outbox.entries[0].instance
            watch = before.get(process)
            if watch is None or watch.instance != oldest:
                watch = _Oldest(oldest, now_s, max(0.0, self._recovered_at_s - now_s))
            elif pause_s:
                # Confirmations sent during the pause have not been read yet.
                watch.since_s += pause_s
            self._watched[process] = watch
        self._outdated &= window.outboxes.keys()

    def to_connect(
        self, window: SendWindow[Any], connected: Container[ProcessId], now_s: float
    ) -> list[ProcessId]:
        """Return disconnected destinations with pending deliveries, to which the leader should connect.

        One that was partitioned while all routers known to it were replaced cannot find the new ones itself.
        """
        if self._connect_at_s is not None and now_s < self._connect_at_s:
            return []
        is_first, self._connect_at_s = self._connect_at_s is None, now_s + CONNECT_S
        if is_first:
            return []
        absent = (p for p, box in window.outboxes.items() if box.entries and p not in connected)
        return list(islice(absent, CONNECTS_MAX))

    def overdue(self, now_s: float, since_s: float = -math.inf) -> tuple[ProcessId, ...]:
        """Return the processes to report to the supervisors, sorted. Time before `since_s` is not counted."""
        late = {
            p
            for p, watch in self._watched.items()
            if now_s - max(since_s, watch.since_s + watch.grace_s) > self.max_lag_s
        }
        return tuple(sorted(late | self._outdated))
