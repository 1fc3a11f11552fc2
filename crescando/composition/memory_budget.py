"""The default memory limit, which the storage processes of one OS process share.

It is about half of what is available, because a column exists twice while it is enlarged or compacted. At a
fraction of the limit, the *watermark*, writes that add data are refused. `hosting` keeps the limits current.
"""

from crescando.client.memory import host_memory
from crescando.client.memory.pool import POOL
from crescando.roles.storage.scheduler.backpressure import MemoryGauge

RESERVED_BYTES = 96 << 20
"""Address space kept free for writes in flight, threads and libraries that load late."""


def default_bytes(n_local: int = 1) -> int:
    """Return the budget of this OS process, which is one of `n_local` storage nodes on its host."""
    if (own := host_memory.size_in(host_memory.VARIABLE)) is not None:
        return own // 2
    return min([host_memory.physical_bytes(), *host_memory.cgroup_limits()]) // (2 * n_local)


class MemoryBudget:
    """One limit for several storage processes, which are all full when their total reaches the watermark."""

    def __init__(self) -> None:
        self._members: dict[MemoryGauge, int] = {}

    def join(self, memory: MemoryGauge, n_bytes: int) -> None:
        """Add a process, whose limit is `n_bytes` minus what the other members use."""
        self._members[memory] = n_bytes
        self.update(memory)

    def leave(self, memory: MemoryGauge) -> None:
        """Remove a process that has stopped."""
        self._members.pop(memory, None)

    def update(self, memory: MemoryGauge) -> bool:
        """Recompute the limit of a process; False if it is not a member."""
        if memory not in self._members:
            return False
        # Read each time, because the application uses the same address space.
        # Writes come before queries, so what those have reserved counts as free.
        mappable = (
            (n_bytes + POOL.reserved_bytes - RESERVED_BYTES) * 3 // 5
            for n_bytes in host_memory.unused_rlimits()
        )
        # Copied, because other stores join and leave in their own threads.
        used = sum(each.n_bytes / each.watermark for each in self._members.copy() if each is not memory)
        memory.limit_bytes = max(1, min([self._members[memory], *mappable]) - int(used))
        return True


BUDGET = MemoryBudget()
