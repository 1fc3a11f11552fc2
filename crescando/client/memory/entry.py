"""The memory pool's record of one query. `pool` describes the rules of admission.

For example, a query that reserves 100 MB has that amount in `wanted` while it waits, and in `n_bytes` once it
is admitted. If it then claims 20 MB for an array, `claimed_bytes` grows by that amount. The pool measures
only memory that has been written, so the claim also counts as `unfilled_bytes` for a short time.
"""

from collections.abc import Callable
from math import inf

from msgspec import Struct

SMALL_BYTES = 8 << 20
"""Up to this size, a query bypasses the queue and may use half of the margin."""


class Entry(Struct):
    """The state of one query's reservation. Times are those of the pool's clock."""

    n_bytes: int = 0
    """The bytes that the pool has granted."""
    wanted: int = 0
    """The bytes for which the query waits, or 0."""
    expected: int = 0
    """The least size that the pool assumes for the query when it admits several at once."""
    needs_solitude: bool = False
    """Whether the query must run without other large queries."""
    tried_s: float = -inf
    """When the waiting query last tried to get its bytes."""
    claimed_bytes: int = 0
    """The sum of the query's claims, including those that it has freed."""
    claimed_s: float = -inf
    """When the latest claim was granted."""
    unfilled_bytes: int = 0
    """The size of the latest claim, which counts as used until `filled_s`."""
    filled_s: float = -inf
    n_denials: int = 0
    """The number of denied claims, which limits how often the query restarts."""
    aside_bytes: int = 0
    """The bytes that the query may allocate at any time without a claim."""
    growth_bytes: int = 0
    """The query's share of the growth of the process's memory while it ran."""
    is_revocable: bool = True
    """Whether the backstop may cancel the query. A write cannot be cancelled."""
    is_revoked: bool = False
    stop: Callable[[], object] | None = None
    """Interrupts work that does not check for cancellation."""

    def reset(self) -> None:
        """Clear the entry for reuse."""
        self.n_bytes = self.wanted = self.expected = 0
        self.claimed_bytes = self.aside_bytes = self.growth_bytes = self.n_denials = 0
        self.needs_solitude = self.is_revoked = False
        self.filled_s, self.stop = -inf, None

    @property
    def size(self) -> int:
        """The best estimate of the memory that cancelling the query would free."""
        return max(self.n_bytes, self.growth_bytes)

    @property
    def is_large(self) -> bool:
        return self.n_bytes > SMALL_BYTES
