"""Find out whether the stream has all that the source had committed at the time of a probe.

The source flushes the log of an open transaction in whole pages. The durable log can therefore end inside a
record for many seconds, and no stream reaches that position meanwhile. The stream is nevertheless complete
after these events, in this order:

1. The sender emits a keepalive after the probe, so it has woken up and sees the probed end.
2. It waits for more log, so it has decoded each whole record.
3. A later keepalive arrives, and with it all earlier messages.
"""

from math import inf

from crescando_postgres.follow.connection.source import Slot


class LogEnd:
    """All times are the source's, in seconds since 2000.

    Attributes
    ----------
    drained : int
        The latest such end, before which no commit is missing. It must never be stored as a position, because
        the incomplete record can be a commit.
    """

    def __init__(self, slot: Slot) -> None:
        self._slot = slot
        self.drained = self._awaited = 0
        self._heard_s, self._checked_s, self._idle_s = -inf, -inf, inf

    def record_keepalive(self, sent_s: float) -> None:
        """Record a keepalive that has arrived between transactions."""
        self._heard_s = sent_s
        if sent_s > self._idle_s:
            self.drained, self._idle_s = self._awaited, inf

    def examine(self, probes: list[tuple[float, int]]) -> None:
        """Ask whether the sender is idle. The stream is quiet, but short of these times and ends."""
        seen = [end for probed_s, end in probes if probed_s < self._heard_s]
        if seen and self._idle_s == inf and self._checked_s != self._heard_s:
            self._checked_s = self._heard_s
            if (idle_s := self._slot.idle_time()) is not None:
                self._awaited, self._idle_s = max(seen), idle_s
