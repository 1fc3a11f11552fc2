"""Lets queries share DuckDB's memory, and repeats one alone if it ran out of memory among others."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from crescando.client.memory.pool import POOL
from crescando.errors import ReadFailedError
from crescando.query.execute.analytic.cancellation import Cancellation

OUT_OF_MEMORY = "53200"

_RETRY_BYTES_MIN = 32 << 20
_RETRY_SHARE_MIN = 0.1
"""A query that has failed alone is repeated if clearing the caches adds both of these to its memory."""


@dataclass(eq=False)
class _Attempt:
    had_neighbours: bool = False


def _gains_memory(available_bytes: int) -> bool:
    """Clear the caches, and compare with the start of an attempt, whose own garbage is no gain."""
    POOL.reclaim()
    gained_bytes = POOL.available_bytes() - available_bytes
    return gained_bytes >= max(_RETRY_BYTES_MIN, _RETRY_SHARE_MIN * available_bytes)


class RunningQueries:
    """The queries that are running in one instance. It is thread-safe.

    An exempt query never waits, and is not waited for: it may itself wait for a lock, or be the one
    that cancels another.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._running: set[_Attempt] = set()
        self._exempt: set[_Attempt] = set()
        self._is_reserved = False

    @property
    def has_one(self) -> bool:
        """Whether a running query is the only one."""
        return len(self._running) + len(self._exempt) + self._is_reserved == 1

    def run[T](
        self, query: Callable[[], T], cancellation: Cancellation, *, is_repeatable: bool, is_exempt: bool
    ) -> T:
        """Call `query`, and once more if its neighbours or caches may have held the memory that it needs."""
        attempt, available_bytes = _Attempt(), POOL.available_bytes()
        try:
            with self._shared(attempt, cancellation, is_exempt):
                return query()
        except ReadFailedError as error:
            if error.sqlstate != OUT_OF_MEMORY or not is_repeatable:
                raise
            if not attempt.had_neighbours and not _gains_memory(available_bytes):
                raise
        with self._exclusive(cancellation):
            return query()

    @contextmanager
    def _shared(self, attempt: _Attempt, cancellation: Cancellation, is_exempt: bool) -> Iterator[None]:
        group = self._exempt if is_exempt else self._running
        with self._changed:
            self._wait(lambda: is_exempt or not self._is_reserved, cancellation)
            attempt.had_neighbours = self._is_reserved
            for other in self._running | self._exempt:
                other.had_neighbours = attempt.had_neighbours = True
            group.add(attempt)
        try:
            yield
        finally:
            with self._changed:
                group.remove(attempt)
                self._changed.notify_all()

    @contextmanager
    def _exclusive(self, cancellation: Cancellation) -> Iterator[None]:
        with self._changed:
            # New queries still start meanwhile, so that they do not queue behind a long neighbour.
            neighbours = set(self._running)
            self._wait(lambda: neighbours.isdisjoint(self._running) and not self._is_reserved, cancellation)
            self._is_reserved = True
        try:
            with self._changed:
                self._wait(lambda: not self._running, cancellation)
                for other in self._exempt:
                    other.had_neighbours = True
            yield
        finally:
            with self._changed:
                self._is_reserved = False
                self._changed.notify_all()

    def _wait(self, is_ready: Callable[[], bool], cancellation: Cancellation) -> None:
        with cancellation.calling(self._wake):
            self._changed.wait_for(lambda: is_ready() or cancellation.is_cancelled)
        cancellation.check()

    def _wake(self) -> None:
        with self._changed:
            self._changed.notify_all()
