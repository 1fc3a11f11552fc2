"""Find the storage processes that do not respond to this client, long before the cluster expels them.

A suspicion only diverts reads (`reads.detours`) and never fails an operation, so a wrong one costs little.

Invariants:

- Probes are pings, which a process answers even during a long scan. They are sent only while a request is
  late, only to silent processes, and one at a time.
- A connected process is suspected only if another has responded since its probe. Otherwise the cause is more
  likely this client or its link.
- Any message, or progress of one, ends a suspicion.
"""

from collections import deque
from collections.abc import Collection, Hashable
from math import inf
from statistics import median_low

from crescando.common.timers import CheckTimer
from crescando.types import ProcessId

POLL_S, POLL_S_MAX = 0.02, 0.25
"""Bounds of the interval between polls, which doubles while the client submits nothing."""

PROBE_S_MIN, ROUND_TRIPS, SAMPLES = 0.05, 3, 5
"""A probe times out after a multiple of the median of recent round trips, which one pause does not raise."""

EXPELLED_S = 10.0
"""How long after its probe an expelled process stays a suspect, since pins and cached Configs name it."""

TRANSFER_GAP_S = 1.0
"""A transfer counts as continuing for this long after its last progress."""


class Suspicions:
    """One client's view of which storage processes respond.

    `known` and `connected` are live views of the cluster's storage processes and of the open connections.

    Attributes
    ----------
    suspects : dict of ProcessId to float
        The time since which each suspect has been silent; -inf for one that is not connected.
    last_progress_s : float
        When a long message to or from any peer last advanced.
    """

    def __init__(self, known: Collection[ProcessId], connected: Collection[ProcessId]) -> None:
        self.suspects: dict[ProcessId, float] = {}
        self.last_progress_s = -inf
        self.timer = CheckTimer(PROBE_S_MIN, due_s=0.0)
        self._known, self._connected = known, connected
        self._heard_s: dict[ProcessId, float] = {}
        self._progress_s: dict[ProcessId, float] = {}
        self._probed_s: dict[ProcessId, float] = {}
        self._round_trips_s: dict[ProcessId, deque[float]] = {}
        self._polled_s = -inf
        self._interval_s = POLL_S
        self._oldest: Collection[Hashable] = ()

    def on_message(self, peer: ProcessId, now_s: float) -> None:
        """Record a sign of life."""
        self._heard_s[peer] = now_s
        if self._probed_s or self.suspects:
            self._probed_s.pop(peer, None)
            self.suspects.pop(peer, None)

    def on_pong(self, peer: ProcessId, round_trip_s: float) -> None:
        """Record the round trip of any ping."""
        self._round_trips_s.setdefault(peer, deque(maxlen=SAMPLES)).append(round_trip_s)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Record that a long message to or from a peer is advancing."""
        self.last_progress_s = self._progress_s[peer] = now_s
        self.on_message(peer, now_s)

    def on_connection_changed(self, peer: ProcessId, now_s: float) -> None:
        """Forget a peer's previous connection, and poll at once."""
        for known in (self._heard_s, self._progress_s, self._probed_s, self.suspects):
            known.pop(peer, None)
        self._round_trips_s.pop(peer, None)
        self.timer.hasten(now_s)

    def on_request(self) -> None:
        """Return to the shortest interval, since a new request should not wait for a slow poll."""
        if self._interval_s > POLL_S:
            self._interval_s = POLL_S
            self.timer.hasten(self._polled_s + POLL_S)

    def heard_s(self, peer: ProcessId) -> float:
        """Return the time of a peer's last sign of life."""
        return self._heard_s.get(peer, -inf)

    def have_all_responded(self, since_s: float) -> bool:
        """Return whether every storage process has shown a sign of life after a time."""
        return all(self.heard_s(each) > since_s for each in self._known)

    def progress_s(self, peer: ProcessId) -> float:
        """Return when a long message to or from a peer last advanced."""
        return self._progress_s.get(peer, -inf)

    def is_transferring(self, now_s: float) -> bool:
        """Return whether a long message is in transit, which may fill the client's link."""
        return now_s < self.last_progress_s + TRANSFER_GAP_S

    def poll(self, now_s: float, oldest: Collection[Hashable]) -> list[ProcessId]:
        """Update `suspects`, and return the processes to ping.

        `oldest` identifies the oldest pending request of each kind. One that two polls see is late.
        """
        self._judge(now_s)
        probed = []
        if any(each in self._oldest for each in oldest):
            probed = [each for each in self._connected if self._needs_probe(each, now_s)]
            self._probed_s.update(dict.fromkeys(probed, now_s))
        deadlines_s = [sent_s + self._timeout_s(each) for each, sent_s in self._probed_s.items()]
        self.timer.due_s = min([now_s + self._interval_s, *(each for each in deadlines_s if each > now_s)])
        self._oldest, self._polled_s = oldest, now_s
        self._interval_s = min(2 * self._interval_s, POLL_S_MAX)
        return probed

    def _judge(self, now_s: float) -> None:
        was_paused = self.timer.pause_s(now_s) > 0
        last_heard_s = max(map(self.heard_s, self._connected), default=-inf)
        suspects = {each: -inf for each in self._known if each not in self._connected}
        for process, sent_s in self._probed_s.items():
            is_overdue = not was_paused and now_s >= sent_s + self._timeout_s(process)
            is_relevant = process in self._known or now_s < sent_s + EXPELLED_S
            if is_relevant and (process in self.suspects or (is_overdue and last_heard_s > sent_s)):
                suspects[process] = sent_s
        self.suspects = suspects

    def _needs_probe(self, process: ProcessId, now_s: float) -> bool:
        # Round trips grow under load, so probes then become rarer.
        is_silent = now_s >= self.heard_s(process) + self._timeout_s(process) / ROUND_TRIPS
        return is_silent and process not in self._probed_s

    def _timeout_s(self, process: ProcessId) -> float:
        samples = self._round_trips_s.get(process)
        return max(PROBE_S_MIN, ROUND_TRIPS * median_low(samples)) if samples else 2 * PROBE_S_MIN
