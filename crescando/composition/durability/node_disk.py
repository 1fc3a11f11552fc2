"""The disk of a node, which the cluster can do without, and whose condition it therefore monitors."""

import shutil
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from crescando.common.clock import monotonic
from crescando.common.threads import Future
from crescando.composition.durability.disk import UnwritableError
from crescando.composition.durability.local_disk import LocalDisk
from crescando.composition.durability.lock import DirectoryLock
from crescando.composition.runtime.scan_threads import ScanThreads

TIMED_BYTES_MAX = 256 << 10
"""The time of a longer append depends on its size."""

STUCK_S = 2.0
"""`NodeDisk.append_s` reports an unfinished append once it has taken this long.

It also reports the finished ones for only this long, so that an idle disk does not stay slow.
"""

CHECKPOINT_S = 0.25
"""The delay of an append that a checkpoint in progress explains."""


class Space(NamedTuple):
    free_bytes: int
    total_bytes: int


class NodeDisk(LocalDisk):
    """A `LocalDisk` that times its appends. Any thread may read `append_s`."""

    def __init__(self, lock: DirectoryLock, thread: ScanThreads | None = None) -> None:
        super().__init__(lock, thread)
        self._durations_s = deque([0.0], maxlen=3)
        self._began_s: float | None = None
        self._ended_s = self._sustained_s = 0.0
        self._offloaded: Future[None] | None = None

    def append(self, path: str, data: bytes | bytearray, *, sync: bool) -> None:
        if len(data) > TIMED_BYTES_MAX:
            super().append(path, data, sync=sync)
            return
        is_shared = self._offloaded is not None and not self._offloaded.done()
        self._began_s = began_s = monotonic()
        super().append(path, data, sync=sync)
        self._began_s, self._ended_s = None, monotonic()
        self._durations_s.append(max(self._ended_s - began_s - is_shared * CHECKPOINT_S, 0.0))
        self._sustained_s = min(self._durations_s)

    def offload(self, steps: Iterator[None]) -> Future[None] | None:
        self._offloaded = super().offload(steps)
        return self._offloaded

    @property
    def append_s(self) -> float:
        """The least time that the last few appends took, or that of one which is stuck."""
        now_s, began_s = monotonic(), self._began_s
        if began_s is not None and now_s > began_s + STUCK_S:
            return now_s - began_s
        return self._sustained_s if now_s < self._ended_s + STUCK_S else 0.0

    def space(self) -> Space | None:
        """Return the size of the file system, if it can be determined."""
        try:
            usage = shutil.disk_usage(self.root)
        except OSError:
            return None
        return Space(usage.free, usage.free + usage.used)

    def retry(self) -> None:
        """Accept writes again after a failed one. That is safe only while no log is in use."""
        if isinstance(self._refusal, UnwritableError):
            self._refusal = None
