"""The default memory limit, which the storage processes of one OS process share."""

from __future__ import annotations

from functools import partial

from crescando.roles.storage.scheduler.backpressure import Memory
from crescando.runtime import host_memory


def default_bytes(n_local: int = 1, loaded_bytes: int = 0) -> int:
    """Return the budget of this OS process, which is one of `n_local` storage nodes on its host.

    `loaded_bytes` of recovered data are already in memory.
    """
    # A column exists twice while it is enlarged or compacted. Rlimits also count its unused capacity.
    resident = min([host_memory.physical_bytes(), *host_memory.cgroup_limits()]) // (2 * n_local)
    return min([resident, *((n_bytes + loaded_bytes) // 4 for n_bytes in host_memory.unused_rlimits())])


class MemoryBudget:
    """One limit for several storage processes, which are all full when their total reaches the watermark."""

    def __init__(self) -> None:
        self._n_bytes = 0
        self._members: set[Memory] = set()

    def join(self, memory: Memory, n_bytes: int) -> None:
        """Add a process. The first sets the budget, because later readings of rlimits include its data."""
        if not self._members:
            self._n_bytes = n_bytes
        self._members.add(memory)
        memory.share = partial(self._share, memory)
        memory.refresh()

    def leave(self, memory: Memory) -> None:
        """Return the share of a process that has stopped."""
        self._members.discard(memory)

    def _share(self, memory: Memory) -> int:
        # Copied, because other stores join and leave in their own threads.
        taken = sum(each.n_bytes / each.watermark for each in self._members.copy() if each is not memory)
        return max(1, self._n_bytes - int(taken))


BUDGET = MemoryBudget()
