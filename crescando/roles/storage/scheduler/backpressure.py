"""How much memory a storage process holds, against how much it may.

Rules of the file: what is delivered is executed everywhere, so memory never refuses it.
Above the watermark a process says so; at the limit it stops, as one that fails, and the
others go on. How full one is is nobody else's business: no answer depends on it.

When to withhold confirmations because too much work waits.

Rules of the file: withholding slows down whoever sends, by the routers' credit, and delays
the stability of everybody's operations; so it lasts a moment only. A process that never
confirmed while it is kept busy would be taken for one that does not get on, and voted out.
"""

from __future__ import annotations

from crescando.roles.limits import UNLIMITED

HOLD_S = 0.5
"""How long confirmations are withheld at a time; far below what routers call a lag."""


class Restraint:
    """Whether to withhold confirmations now.

    Parameters
    ----------
    backlog_s : float
        Work that may wait.

    Attributes
    ----------
    wake_at_s : float or None
        When to look again, if nothing happens before.
    """

    def __init__(self, backlog_s: float) -> None:
        self._backlog_s = backlog_s
        self._until_s: float | None = None
        self.wake_at_s: float | None = None

    def look(self, backlog_s: float, now_s: float) -> bool:
        """Take how much work waits; True to withhold."""
        self.wake_at_s = None
        if backlog_s <= self._backlog_s:
            self._until_s = None
            return False
        if self._until_s is None:
            self._until_s = now_s + HOLD_S
        elif now_s >= self._until_s:
            # What has come until now is confirmed; what comes next waits again.
            self._until_s = None
            return False
        self.wake_at_s = self._until_s
        return True


class Memory:
    """What one process holds.

    Parameters
    ----------
    bytes_max : int
        Above so many it stops.
    watermark : float
        Share of that from which it calls itself full.

    Attributes
    ----------
    n_bytes : int
        What it held when it looked last: rows, texts, work and answers.
    """

    def __init__(self, bytes_max: int, watermark: float) -> None:
        self._bytes_max = bytes_max
        self._watermark = watermark
        self.n_bytes = 0

    @property
    def is_limited(self) -> bool:
        """Whether there is a limit, so that looking is worth while."""
        return self._bytes_max < UNLIMITED

    @property
    def is_full(self) -> bool:
        """Whether it holds more than its watermark allows."""
        return self.n_bytes > self._watermark * self._bytes_max

    def look(self, n_bytes: int) -> str:
        """Take what is held now; gives why to stop, empty while there is room."""
        self.n_bytes = n_bytes
        if n_bytes <= self._bytes_max:
            return ""
        return (
            f"memory is exhausted: {n_bytes:,} bytes are in use, and the limit is {self._bytes_max:,}; "
            "replace the process with one that has more memory, or spread the rows over more processes"
        )
