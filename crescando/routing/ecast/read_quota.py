"""Limit the snapshot reads queued in a router, per client and in total. `ReadRouter` refuses the excess.

Invariants:

- A read counts from its admission until it is sent or refused; after routing, once per destination.
- A client's limit is the smaller of a fixed limit and the free capacity, so one whose reads wait for its own
  writes leaves room for others (Choudhury and Hahne 1998, "dynamic queue length thresholds").
- A request above the client's limit is admitted if that client has nothing else queued and the request fits
  the totals, or if no client has anything queued.
"""

import msgspec

from crescando.routing.ecast.limits import RouterLimits
from crescando.types import ProcessId


class _Usage(msgspec.Struct):
    """The reads queued for one client."""

    n_reads: int = 0
    n_bytes: int = 0


class ReadQuota:
    """Counts the queued snapshot reads. `n_reads` and `n_bytes` are the totals of all clients."""

    def __init__(self, limits: RouterLimits) -> None:
        self.limits = limits
        self.n_reads = 0
        self.n_bytes = 0
        self._usage: dict[ProcessId, _Usage] = {}

    def __len__(self) -> int:
        return len(self._usage)

    def admits(self, client: ProcessId, n_reads: int, n_bytes: int) -> bool:
        """Return whether a client may queue this many more reads and bytes."""
        limits, usage = self.limits, self._usage.get(client)
        free_reads, free_bytes = limits.reads - self.n_reads, limits.read_bytes - self.n_bytes
        if usage is None:
            return not self._usage or (n_reads <= free_reads and n_bytes <= free_bytes)
        return usage.n_reads + n_reads <= min(limits.client_reads, free_reads) and (
            usage.n_bytes + n_bytes <= min(limits.client_read_bytes, free_bytes)
        )

    @property
    def is_exceeded(self) -> bool:
        """Whether the totals are above their limits."""
        return self.n_reads > self.limits.reads or self.n_bytes > self.limits.read_bytes

    def add(self, client: ProcessId, n_reads: int, n_bytes: int) -> None:
        usage = self._usage.setdefault(client, _Usage())
        usage.n_reads += n_reads
        usage.n_bytes += n_bytes
        self.n_reads += n_reads
        self.n_bytes += n_bytes

    def remove(self, client: ProcessId, n_reads: int, n_bytes: int) -> None:
        usage = self._usage[client]
        usage.n_reads -= n_reads
        usage.n_bytes -= n_bytes
        self.n_reads -= n_reads
        self.n_bytes -= n_bytes
        if not usage.n_reads:
            del self._usage[client]
