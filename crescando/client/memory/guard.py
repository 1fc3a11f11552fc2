"""The guard of the work that a client does for a query; see `compute.guard`."""

from collections.abc import Callable
from threading import get_ident
from traceback import clear_frames
from typing import Any

from crescando.client.memory.pool import POOL, PoolReservation
from crescando.compute.guard import GUARD, call_with
from crescando.errors import DeadlineError, QueryMemoryError, ReadCancelledError


class ClientGuard:
    """Guards the threads that are inside `run`. `check` raises if the query is cancelled.

    An event loop inherits the guard with the caller's context but works for other statements, so the guard
    ignores all other threads. This work cannot start again as a scan can; it pauses briefly for memory.
    """

    __slots__ = ("_check", "_reservation", "_threads")

    def __init__(self, check: Callable[[], None], reservation: PoolReservation | None = None) -> None:
        self._check, self._reservation = check, reservation
        self._threads: set[int] = set()

    def run[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Call a function under this guard."""
        thread, has_failed = get_ident(), True
        if thread in self._threads:  # DuckDB calls back in the thread that runs its query too.
            return call_with(GUARD, self, work, *arguments)
        try:
            self._threads.add(thread)
            result = call_with(GUARD, self, work, *arguments)
            has_failed = False
            return result
        except (QueryMemoryError, ReadCancelledError, DeadlineError) as error:
            clear_frames(error.__traceback__)  # Their variables hold memory for as long as the error exists.
            raise
        finally:
            self._threads.discard(thread)
            if self._reservation is not None and not self._threads:
                if has_failed:
                    self._reservation.abandon()
                self._reservation.end_claims()

    def check(self) -> None:
        """See `Guard.check`."""
        if get_ident() in self._threads:
            if self._reservation is not None:
                self._reservation.check()
            self._check()

    def claim(self, n_bytes: int) -> None:
        """See `Guard.claim`."""
        if get_ident() in self._threads:
            self.check()
            self._reservation = self._reservation or POOL.reservation()
            self._reservation.claim_patiently(n_bytes, self.check)
