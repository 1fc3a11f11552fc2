"""Backpressure of a storage process: on queued work, and on memory.

Withholding confirmations exhausts the senders' credit but delays the stability of all operations, and a
process that never confirms is voted out. So `Backpressure` withholds them for `HOLD_S` at a time. (`Storage`
also withholds them while it exceeds `queue_bytes` or `queue_s`.)

A delivered write is always executed, or replicas would diverge. A process that is short of memory reports its
*headroom*, the largest growing write that it accepts, in the log, and the routers refuse larger ones from
that position on (`routing.headroom`).
"""

from typing import NamedTuple

from crescando.roles.limits import UNLIMITED
from crescando.roles.protocol.requests import REQUEST_BYTES_MAX

MEASURE_S = 0.25
"""Interval between measurements far from the watermark; each visits every segment."""

MEASURED_TABLES = 500
"""With more tables, the interval grows with their number."""

EXPANSION = 8
"""Assumed bound on the stored bytes per byte of a write, until the next measurement."""

HOLD_S = 0.5
"""How long confirmations are withheld at a time; far below the lag that routers tolerate."""


class Backpressure:
    """Decides when to withhold confirmations because the queued work exceeds `backlog_s`.

    `wake_at_s` is the end of the current hold, if there is one.
    """

    def __init__(self, backlog_s: float) -> None:
        self._backlog_s = backlog_s
        self._until_s: float | None = None
        self.wake_at_s: float | None = None

    def should_withhold(self, backlog_s: float, now_s: float) -> bool:
        """Return whether to withhold confirmations, given the estimated time of the queued work."""
        self.wake_at_s = None
        if backlog_s <= self._backlog_s:
            self._until_s = None
            return False
        if self._until_s is None:
            self._until_s = now_s + HOLD_S
        elif now_s >= self._until_s:
            # Confirm what has arrived so far; the next call starts another hold.
            self._until_s = None
            return False
        self.wake_at_s = self._until_s
        return True


class ReclaimBytes(NamedTuple):
    """The memory use above which a process refuses large writes, and that above which it refuses all."""

    short: int = UNLIMITED
    full: int = UNLIMITED


class MemoryGauge:
    """The memory use and limit of one storage process.

    Parameters
    ----------
    bytes_max : int
        The limit.
    watermark : float
        The fraction of the limit above which the process is full.

    Attributes
    ----------
    n_bytes : int
        The size of its rows, strings, snapshots and incoming ranges at the last measurement.
    limit_bytes : int
        The current limit, which the host may change between turns.
    is_stale : bool
        Whether a cycle has run since the last measurement.
    """

    def __init__(self, bytes_max: int, watermark: float) -> None:
        self.limit_bytes = bytes_max
        self.watermark = watermark
        self.n_bytes = self.n_tables = 0
        self.is_stale = True
        self._unmeasured_bytes = 0
        self._measure_at_s = 0.0

    @property
    def is_limited(self) -> bool:
        """Whether there is a limit."""
        return self.limit_bytes < UNLIMITED

    @property
    def is_full(self) -> bool:
        """Whether the process is above its watermark."""
        return self.n_bytes > self.watermark * self.limit_bytes

    @property
    def room(self) -> int | None:
        """The bytes that can be added before it is full; None without a limit."""
        return max(int(self.watermark * self.limit_bytes) - self.n_bytes, 0) if self.is_limited else None

    def headroom(self, queued_bytes: int, *, is_restoring: bool = False) -> int | None:
        """Return the size of the largest growing write to accept; None for any size.

        A restore may use the memory above the watermark, since the store that was backed up could.
        """
        free = self.limit_bytes - self.n_bytes
        if (self.n_bytes > self.watermark * self.limit_bytes and not is_restoring) or queued_bytes > free:
            return 0
        # Rounded down to a power of two, so that reports are rare.
        return None if free >= REQUEST_BYTES_MAX else (1 << free.bit_length()) >> 1

    @property
    def reclaim_bytes(self) -> ReclaimBytes:
        """The use above which the engine should free deleted data."""
        full = int(self.watermark * self.limit_bytes)
        return ReclaimBytes(min(full, self.limit_bytes - REQUEST_BYTES_MAX), full)

    def may_fill(self, queued_bytes: int) -> bool:
        """Return whether the process may be full after executing some queued work."""
        expected = self.n_bytes + EXPANSION * (self._unmeasured_bytes + queued_bytes)
        return expected > self.watermark * self.limit_bytes

    def is_due(self, now_s: float) -> bool:
        """Return whether the last measurement is stale, and either old or near the watermark."""
        return self.is_stale and (now_s >= self._measure_at_s or self.may_fill(0))

    def begin_cycle(self, written_bytes: int, now_s: float, *, is_forced: bool) -> bool:
        """Account for a cycle's writes, and return whether it must end with a measurement."""
        self._unmeasured_bytes += written_bytes
        self.is_stale = True
        is_due = is_forced or self.is_due(now_s)
        if is_due:
            self._measure_at_s = now_s + MEASURE_S * max(1, self.n_tables / MEASURED_TABLES)
        return is_due and self.is_limited

    def record(self, n_bytes: int) -> str:
        """Record a measurement. Returns a description if it exceeds the limit, else an empty string."""
        self.n_bytes, self._unmeasured_bytes, self.is_stale = n_bytes, 0, False
        if n_bytes <= self.limit_bytes:
            return ""
        return f"memory is exhausted: {n_bytes:,} bytes are in use, and the limit is {self.limit_bytes:,}"
