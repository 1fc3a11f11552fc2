"""Decide whether the rows of a load reach the disk through the log or through checkpoints.

A small load is logged, since a checkpoint would cost more than writing its rows twice. Further chunks of a
large one are *unsaved* until a checkpoint has their staged segments, which the table then keeps. The process
reports a load complete only while none of its chunks is unsaved.
"""

from collections import Counter


class StagedLoads:
    """The bytes that each open load has staged in one storage process.

    Attributes
    ----------
    unsaved : frozenset of str
        The loads that have unsaved chunks.
    waiting_bytes : int
        The size of the unsaved chunks that no checkpoint has begun to write.
    logged_bytes : int
        The size of the open loads' chunks in the log since the last checkpoint began.
    """

    def __init__(self) -> None:
        self.unsaved: frozenset[str] = frozenset()
        self.waiting_bytes = self.logged_bytes = 0
        self._staged, self._logged, self._waiting = Counter[str](), Counter[str](), Counter[str]()

    def add(self, load: str, n_bytes: int, logged_max: float) -> bool:
        """Count a chunk, and return whether it must be logged."""
        self._staged[load] += n_bytes
        if self._staged[load] <= logged_max:
            self._logged[load] += n_bytes
            self.logged_bytes += n_bytes
            return True
        self._waiting[load] += n_bytes
        self.waiting_bytes += n_bytes
        self.unsaved |= {load}
        return False

    def end(self, load: str) -> None:
        """Forget a load that was committed or aborted."""
        del self._staged[load]
        self.logged_bytes -= self._logged.pop(load, 0)
        self.waiting_bytes -= self._waiting.pop(load, 0)
        self.unsaved -= {load}

    def on_checkpoint_begun(self) -> None:
        """Note that a checkpoint's snapshot has all chunks so far."""
        self._logged.clear()
        self._waiting.clear()
        self.waiting_bytes = self.logged_bytes = 0

    def on_checkpoint_written(self) -> None:
        """Note that this checkpoint is durable."""
        self.unsaved = frozenset(self._waiting)
