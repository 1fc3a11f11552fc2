"""Congestion control for a range transfer, which keeps it from filling the queue of a slow link.

TCP fills that queue, and the deliveries and results that share the link would wait in it. The window starts
small, so that its shortest round trip includes no queue of its own, and grows only as far as adds `DELAY_S`
to that. It never shrinks, since a late acknowledgement may only mean a busy process. Instead it periodically
starts again, and so follows changes of the link.
"""

from collections import deque
from math import inf
from typing import NamedTuple

WINDOW_MIN_BYTES = 4 << 10
"""The initial window, which a link of 1 Mbit/s carries in about `DELAY_S`."""

DELAY_S = 0.03
"""The queueing delay that one transfer may cause."""

GROWTH_MAX = 4
"""Limit on the growth per round trip. A link may pass a short burst faster than it can sustain."""

GROWTH_MIN = 1.5
"""The growth while a round trip shows almost no queue, so that a long link soon fills."""

PERIOD_S, PERIOD_TRIPS = 10.0, 100
"""The window starts again after both this time and this many round trips."""

Mark = tuple[int, int]
"""A point in a transfer: a number of whole parts, and of bytes of the next one."""


class _Sent(NamedTuple):
    end: Mark
    n_bytes: int
    in_flight_bytes: int
    """Including this message."""
    sent_s: float


class SendWindow:
    """The unacknowledged messages of one transfer on one connection, and the limit on their bytes."""

    def __init__(self) -> None:
        self.in_flight_bytes = 0
        self._limit_bytes = WINDOW_MIN_BYTES
        self._sent: deque[_Sent] = deque()
        self._began_s = -inf
        self._trip_min_s = 0.0

    @property
    def message_bytes(self) -> int:
        """The largest message to send, which occupies the link for about half of `DELAY_S`."""
        share = DELAY_S / (self._trip_min_s + DELAY_S)
        return max(int(share * self._limit_bytes), WINDOW_MIN_BYTES) // 2

    @property
    def room_bytes(self) -> int:
        """The bytes that may be sent now."""
        return self._limit_bytes - self.in_flight_bytes

    def on_sent(self, end: Mark, n_bytes: int, now_s: float) -> None:
        """Record a message that advances the transfer to `end`."""
        self.in_flight_bytes += n_bytes
        self._sent.append(_Sent(end, n_bytes, self.in_flight_bytes, now_s))

    def on_acknowledged(self, reached: Mark, now_s: float) -> None:
        """Release the messages that the receiver has, and adapt the limit to their round trips."""
        while self._sent and self._sent[0].end <= reached:
            sent = self._sent.popleft()
            self.in_flight_bytes -= sent.n_bytes
            if sent.sent_s >= self._began_s:
                self._grow(sent.in_flight_bytes, now_s - sent.sent_s)
        if now_s - self._began_s > max(PERIOD_S, PERIOD_TRIPS * self._trip_min_s):
            self._limit_bytes, self._began_s, self._trip_min_s = WINDOW_MIN_BYTES, now_s, inf

    def _grow(self, carried_bytes: int, trip_s: float) -> None:
        self._trip_min_s = min(self._trip_min_s, trip_s)
        allowed_s = self._trip_min_s + DELAY_S
        growth = allowed_s / max(trip_s, allowed_s / GROWTH_MAX)
        if trip_s < self._trip_min_s + DELAY_S / 3:
            growth = max(growth, GROWTH_MIN)
        self._limit_bytes = max(self._limit_bytes, int(growth * carried_bytes))
