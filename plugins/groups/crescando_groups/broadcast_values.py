"""One router's copies of proposed values, which `GroupBroadcast` sends outside the ordered stream.

The stream decides which leader's value fills each instance. This module finds that value: it was received
from the leader, is fetched from a peer, or is covered by a peer's snapshot.
"""

from collections import deque
from collections.abc import Sequence
from typing import Any

from crescando.consensus import BroadcastOutput, PaxosTiming
from crescando_groups.broadcast_messages import Fetch, Snapshot, Value, ValueAck


class Values:
    """The values that may still be learned, and those retained for lagging peers.

    Attributes
    ----------
    attempt : int
        The number of the current leader's term.
    decided, learned : int
        The last instance that the stream has decided, and the last one whose value was output.
    reported : dict
        The last instance that each peer is known to have learned.
    outbox : list
        Peers and the messages to send to them.
    snapshot_for : list of str
        Peers that need a snapshot.
    """

    def __init__(self, peers: Sequence[str], timing: PaxosTiming, attempt: int, learned: int) -> None:
        self.attempt, self.decided, self.learned = attempt, learned, learned
        self.reported = dict.fromkeys(peers, learned)
        self.pending: dict[tuple[int, int], Value[Any]] = {}
        self.retained: deque[Value[Any]] = deque()
        self.outbox: list[tuple[str, Any]] = []
        self.snapshot_for: list[str] = []
        self._timing = timing
        self._retained_bytes = 0
        # The attempt and last instance of unlearned decisions.
        self._decisions: deque[tuple[int, int]] = deque()
        self._snapshot: Snapshot[Any] | None = None
        self._fetched = self._n_fetches = 0
        self._retry_at_s = self._receiving_until_s = 0.0
        self._source = ""  # The peer of the last fetch.

    def decide(self, last: int) -> None:
        """Fill the undecided instances up to `last` with the current attempt's values."""
        if last > self.decided:
            if self._decisions and self._decisions[-1][0] == self.attempt:
                self._decisions.pop()
            self._decisions.append((self.attempt, last))
            self.decided = last

    def begin_attempt(self) -> None:
        """Discard the undecided values of the current leadership and start the next."""
        self.attempt += 1
        self._prune()

    def report(self, peer: str, learned: int) -> None:
        """Record a peer's progress."""
        self.reported[peer] = max(self.reported[peer], learned)

    def on_value(self, peer: str, value: Value[Any]) -> None:
        """Keep and acknowledge a value unless it is stale."""
        if self._is_needed(value):
            self.pending[value.attempt, value.instance] = value
            self.outbox.append((peer, ValueAck(value.attempt, value.instance, self.learned)))

    def on_progress(self, peer: str, now_s: float, *, is_leader: bool) -> None:
        """Fetch nothing while the missing values may be in transit."""
        if is_leader or peer == self._source:
            self._receiving_until_s = now_s + self._timing.election_s / 2

    def on_fetch(self, peer: str, fetch: Fetch) -> None:
        """Send the requested value if it is here, or request a snapshot if it was trimmed."""
        if fetch.instance <= self.reported[peer]:
            return
        if value := self.pending.get((fetch.attempt, fetch.instance)):
            self.outbox.append((peer, value))
        elif 0 <= (age := self.learned - fetch.instance) < len(self.retained):
            self.outbox.append((peer, self.retained[-1 - age]))
        elif age >= 0 and peer not in self.snapshot_for:
            self.snapshot_for.append(peer)

    def on_snapshot(self, snapshot: Snapshot[Any]) -> None:
        """Keep a snapshot until the stream has reached its instance."""
        # A newer one must not replace it, or a router whose stream lags might never install any.
        if self._snapshot is None and snapshot.instance > self.learned:
            self._snapshot = snapshot

    def learn(self, out: BroadcastOutput[Any]) -> None:
        """Output the decided instances up to the first missing value."""
        snapshot = self._snapshot
        if snapshot is not None and snapshot.instance <= self.decided:
            self._snapshot = None
            if snapshot.instance > self.learned:
                self.learned, out.install = snapshot.instance, (snapshot.instance, snapshot.state)
                self.retained.clear()
                self._retained_bytes = 0
                self._prune()
        while value := self.pending.pop((self._attempt_of(self.learned + 1), self.learned + 1), None):
            self.learned += 1
            out.learned.append((self.learned, value.value))
            self.retained.append(value)
            self._retained_bytes += value.n_bytes
        while self._decisions and self._decisions[0][1] <= self.learned:
            self._decisions.popleft()
        everywhere = min(self.reported.values(), default=self.learned)
        while self.retained and (
            self.retained[0].instance <= max(everywhere, self.learned - self._timing.lag)
            or self._retained_bytes > self._timing.lag_bytes
        ):
            self._retained_bytes -= self.retained.popleft().n_bytes

    def fetch(self, peers: Sequence[str], now_s: float) -> None:
        """Request missing values from one of the reachable peers, a window at a time."""
        is_waiting = self.learned < self._fetched and now_s < self._retry_at_s
        if self.learned == self.decided or is_waiting or self._snapshot is not None or not peers:
            return
        if now_s < self._receiving_until_s:
            return
        ahead = [peer for peer in peers if self.reported[peer] > self.learned]
        self._n_fetches += 1
        source = self._source = (ahead or peers)[self._n_fetches % len(ahead or peers)]
        # A peer that is ahead will reply, possibly with much data; any other may have nothing.
        self._retry_at_s = now_s + (self._timing.election_s if ahead else self._timing.heartbeat_s)
        self._fetched = min(self.decided, self.learned + self._timing.window)
        for instance in range(self.learned + 1, self._fetched + 1):
            if (key := (self._attempt_of(instance), instance)) not in self.pending:
                self.outbox.append((source, Fetch(*key)))

    def _attempt_of(self, instance: int) -> int:
        """Return the attempt whose value was decided for an unlearned instance, or 0."""
        return next((attempt for attempt, last in self._decisions if instance <= last), 0)

    def _is_needed(self, value: Value[Any]) -> bool:
        is_stale = value.attempt < self.attempt and value.attempt != self._attempt_of(value.instance)
        return value.instance > self.learned and not is_stale

    def _prune(self) -> None:
        self.pending = {key: value for key, value in self.pending.items() if self._is_needed(value)}
