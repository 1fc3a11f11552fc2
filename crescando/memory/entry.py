"""What the pool knows about the memory of one query."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

SMALL_BYTES = 8 << 20
"""Up to this size, a query passes the waiting ones and may use half of the margin."""


@dataclass(slots=True)
class Entry:
    """A reservation that has bytes or claims, is watched, or waits for `wanted` bytes."""

    n_bytes: int = 0
    wanted: int = 0
    expected: int = 0
    """What it counts as, at least, among the queries that share memory."""
    needs_solitude: bool = False
    tried_s: float = -inf
    claimed_bytes: int = 0
    """The sum of its claims, including those that it has freed."""
    claimed_s: float = -inf
    unfilled_bytes: int = 0
    """Its latest claim, which counts as used until `filled_s`."""
    filled_s: float = -inf
    n_denials: int = 0
    aside_bytes: int = 0
    """What it may allocate at any time without a claim."""
    growth_bytes: int = 0
    """Its share of the growth of the process while it ran."""
    is_revocable: bool = True
    is_revoked: bool = False
    stop: Callable[[], object] | None = None
    """Interrupts work that makes no checks."""

    def reset(self) -> None:
        """Make it empty, for another use."""
        self.n_bytes = self.wanted = self.expected = 0
        self.claimed_bytes = self.aside_bytes = self.growth_bytes = self.n_denials = 0
        self.needs_solitude = self.is_revoked = False
        self.filled_s, self.stop = -inf, None

    @property
    def size(self) -> int:
        """The best estimate of the memory that cancelling it would free."""
        return max(self.n_bytes, self.growth_bytes)

    @property
    def is_large(self) -> bool:
        return self.n_bytes > SMALL_BYTES
