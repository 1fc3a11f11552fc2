"""Attempt some work within a budget, in a thread that other statements are waiting for.

The number of rows says little, since their strings can be long. So the work starts under a guard that counts
its claims and checks. If they exceed the budget, the caller repeats the work in smaller parts or in another
thread. It must therefore have no effects, and schedule no callback, which would inherit the guard.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from crescando.compute.guard import BATCH_BYTES, GUARD, call_with


class _ExceededError(Exception):
    pass


class _Account:
    __slots__ = ("n_bytes", "n_checks")

    def __init__(self, budget: Budget) -> None:
        self.n_bytes, self.n_checks = budget

    def check(self) -> None:
        self.claim(0)

    def claim(self, n_bytes: int) -> None:
        self.n_bytes, self.n_checks = self.n_bytes - n_bytes, self.n_checks - 1
        if self.n_bytes < 0 or self.n_checks < 0:
            raise _ExceededError


class Budget(NamedTuple):
    """The sum of all claims, and the number of checks. A function makes one for every 256 short values."""

    n_bytes: int
    n_checks: int

    def attempt[T](self, work: Callable[..., T], *arguments: Any) -> T | None:
        """Return the result of a call, or None if it would exceed the budget."""
        try:
            return call_with(GUARD, _Account(self), work, *arguments)
        except _ExceededError:
            return None


INLINE = Budget(BATCH_BYTES, 64)
"""What an event loop spends on finishing a result, before it leaves that to a worker."""

PAGE = Budget(8 * BATCH_BYTES, 4_096)
"""What a storage process spends on one step of a pinned read, between two cycles."""
