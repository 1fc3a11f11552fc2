"""The guard of the work that a client does for a query; see `engine.guard`."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Token
from threading import get_ident
from traceback import clear_frames
from types import TracebackType

from crescando.engine.guard import GUARD, Guard
from crescando.errors import DeadlineError, QueryMemoryError, ReadCancelledError
from crescando.memory.pool import POOL, PoolReservation


class ClientGuard:
    """Guards the threads that are inside its ``with`` block. `check` raises if the query is cancelled.

    An event loop inherits the guard with the caller's context but works for other statements, so the guard
    ignores all other threads. This work cannot start again as a scan can; it pauses briefly for memory.
    """

    __slots__ = ("_check", "_reservation", "_tokens")

    def __init__(self, check: Callable[[], None], reservation: PoolReservation | None = None) -> None:
        self._check, self._reservation = check, reservation
        self._tokens: dict[int, list[Token[Guard | None]]] = {}
        """By thread. DuckDB calls back in the thread that runs its query too."""

    def __enter__(self) -> None:
        self._tokens.setdefault(get_ident(), []).append(GUARD.set(self))

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        if isinstance(error, QueryMemoryError | ReadCancelledError | DeadlineError):
            clear_frames(trace)  # Their variables hold the memory for as long as the error exists.
        tokens = self._tokens[thread := get_ident()]
        GUARD.reset(tokens.pop())
        if not tokens:
            del self._tokens[thread]
        if self._reservation is not None and not self._tokens:
            if error is not None:
                self._reservation.abandon()
            self._reservation.end_claims()

    def check(self) -> None:
        """See `Guard.check`."""
        if get_ident() in self._tokens:
            if self._reservation is not None:
                self._reservation.check()
            self._check()

    def claim(self, n_bytes: int) -> None:
        """See `Guard.claim`."""
        if get_ident() in self._tokens:
            self.check()
            self._reservation = self._reservation or POOL.reservation()
            self._reservation.claim_patiently(n_bytes, self.check)
