"""An application process's submitted messages, retained until they are stable (RB13 Alg. 1, lines 6–10).

Invariants:

- Messages are sent in order. A new leader is sent everything after the last number that it has.
- The bytes in flight stay within the leader's credit, except for a single oversized message. Configuration
  messages have an additional credit.
"""

from collections import deque

import numpy as np

from crescando.routing.batch import CONFIG, CONFIG_BYTES_MAX, Submission
from crescando.routing.ecast.limits import CONFIG_CREDIT_BYTES


class SendQueue:
    """The unstable submissions of one process: first those in flight, then those `waiting` to be sent.

    `credit` is the limit on data bytes in flight, and `sent` is the last number sent to the current leader.
    """

    def __init__(self) -> None:
        self.credit = 0
        self.sent = 0
        self._stable = 0  # The number up to which all messages are stable.
        self._in_flight: deque[Submission] = deque()
        self.waiting: deque[Submission] = deque()
        self._data_bytes = 0
        self._config_bytes = 0

    def __len__(self) -> int:
        return len(self._in_flight) + len(self.waiting)

    @property
    def in_flight_bytes(self) -> int:
        """The size of the messages that are sent but not stable."""
        return self._data_bytes + self._config_bytes

    def add(self, submission: Submission) -> None:
        self.waiting.append(submission)

    def restart(self, learned: int, credit: int) -> None:
        """Start over with a leader that has the numbers up to `learned`, and queue the rest for sending."""
        everything = [*self._in_flight, *self.waiting]
        self._in_flight.clear()
        self.waiting.clear()
        self._data_bytes = self._config_bytes = 0
        self.credit, self.sent = credit, learned
        for submission in everything:
            n_learned = min(len(submission), max(0, learned + 1 - submission.first))
            if n_learned:
                self._mark_sent(submission.slice(0, n_learned))
            if n_learned < len(submission):
                self.waiting.append(submission.slice(n_learned, len(submission)))
        # Splitting a submission can leave a part that is already stable. The leader does not report it again,
        # so it would occupy credit forever.
        self.drop_stable(self._stable)

    def take(self) -> list[Submission]:
        """Return the submissions that the credit allows, and mark them as sent."""
        taken: list[Submission] = []
        while self.waiting:
            head = self.waiting.popleft()
            if head.last <= self.sent:
                self._mark_sent(head)
                continue
            if self._config_bytes > CONFIG_BYTES_MAX and head.sender.role == "client":
                # The leader accepts nothing behind an oversized message, such as DDL with its writes.
                self.waiting.appendleft(head)
                break
            is_within_credit = head.n_bytes <= self.credit - self._data_bytes
            if not is_within_credit and (n := self._n_allowed(head)) < len(head):
                self.waiting.appendleft(head.slice(n, len(head)))
                if n == 0:
                    break
                head = head.slice(0, n)
            self._mark_sent(head)
            self.sent = head.last
            taken.append(head)
        return taken

    def _mark_sent(self, part: Submission) -> None:
        config = part.config_bytes if part.has_config else 0
        self._in_flight.append(part)
        self._config_bytes += config
        self._data_bytes += part.n_bytes - config

    def _n_allowed(self, head: Submission) -> int:
        """Return how many leading messages of `head` may be sent.

        If none fits the credit, configuration messages use their additional credit, and a data message is
        sent alone once no other data is in flight.
        """
        n = head.n_fitting(self.credit - self._data_bytes)
        if n:
            return n
        if not head.begins_with_config:
            return 0 if self._data_bytes else 1
        if self._config_bytes >= CONFIG_CREDIT_BYTES:
            return 0
        data = np.flatnonzero(head.kind != CONFIG)
        return int(data[0]) if len(data) else len(head)

    def drop_stable(self, upto: int) -> None:
        """Drop the messages up to number `upto`."""
        self._stable = upto
        while self._in_flight and self._in_flight[0].last <= upto:
            part = self._in_flight.popleft()
            config = part.config_bytes if part.has_config else 0
            self._config_bytes -= config
            self._data_bytes -= part.n_bytes - config
        while self.waiting and self.waiting[0].first <= upto:
            head = self.waiting.popleft()
            if head.last > upto:
                self.waiting.appendleft(head.slice(upto + 1 - head.first, len(head)))

    def drop_above(self, learned: int) -> None:
        """Drop the submissions that will never be logged, because this process was expelled."""
        self._in_flight = deque(part for part in self._in_flight if part.first <= learned)
        self.waiting = deque(part for part in self.waiting if part.first <= learned)
