"""The points at which the work of a query can be stopped: for cancellation, or for a lack of memory.

The size of strings cannot be estimated from a plan. So the few routines that copy or build them call `claim`
with the exact size before they allocate it. The *guard* of the running query then checks that the process has
that much free. While an expression is evaluated, a claim can also make `expressions.batches` use fewer rows.

Storage applies writes without a guard, because every replica must reach the same result.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Protocol

UNCLAIMED_BYTES = 1 << 18
"""Callers need not claim up to this much, so short statements pay nothing."""

BATCH_BYTES = 8 << 20
"""The largest allocation for a batch of rows. An expression makes a few of them for each operator."""


class Guard(Protocol):
    """Stops one query, or the reads of one cycle, by raising an exception."""

    def check(self) -> None:
        """Raise if the work has been cancelled."""
        ...

    def claim(self, n_bytes: int) -> None:
        """Like `check`, but raise also if the process has no room for some more bytes."""
        ...


class BatchTooLargeError(Exception):
    """The evaluation must start again on fewer rows. Those of this attempt would need `n_bytes` at once."""

    def __init__(self, n_bytes: int) -> None:
        self.n_bytes = n_bytes


GUARD: ContextVar[Guard | None] = ContextVar("GUARD", default=None)

IS_DIVISIBLE: ContextVar[bool] = ContextVar("IS_DIVISIBLE", default=False)
"""Whether the caller handles `BatchTooLargeError`."""


def call_with[V, T](variable: ContextVar[V], value: V, work: Callable[..., T], *arguments: Any) -> T:
    """Call a function while one of these variables has a value.

    A ``with`` block would not do: a `KeyboardInterrupt` on entry or exit would leave the value in place.
    """
    outer = variable.get()
    try:
        variable.set(value)
        return work(*arguments)
    finally:
        variable.set(outer)


def unguarded[T](work: Callable[..., T], *arguments: Any) -> T:
    """Call a function that the guard of the caller must not stop."""
    return call_with(GUARD, None, work, *arguments)


def claim(n_bytes: int) -> None:
    """Call this before an allocation that would be smaller for fewer rows."""
    if n_bytes > BATCH_BYTES and IS_DIVISIBLE.get():
        raise BatchTooLargeError(n_bytes)
    claim_whole(n_bytes)


def claim_whole(n_bytes: int) -> None:
    """Call this before any other allocation of a size that depends on the data."""
    if n_bytes > UNCLAIMED_BYTES and (guard := GUARD.get()) is not None:
        guard.claim(n_bytes)


def check() -> None:
    """Raise if the query has been cancelled."""
    if (guard := GUARD.get()) is not None:
        guard.check()
