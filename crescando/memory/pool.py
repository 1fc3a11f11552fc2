"""The memory pool of this process, from which queries reserve bytes; see `engine.memory`.

The pool measures what the process uses, so that rows, caches, unsent results and the application's own data
need no reservation to be counted. Reservations cover what running queries are about to allocate.

Small queries pass at once. Large ones are admitted in the order of their first request:

- The `LEADERS` oldest can use all free memory, and the others share a part of it. Few peaks thus add up.
- One that outgrows that part starts again as a leader.
- One that finds no room while another is running starts again later, and then runs alone.
- One that finds no room alone is refused, once the caches are cleared and nothing else is about to end.

Writes reserve nothing. The margin that queries must leave is theirs.
"""

from __future__ import annotations

import gc
import itertools
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from crescando.engine.expressions.aggregate import column_bytes
from crescando.engine.memory import UNRESERVED_BYTES, Cache, NoRoomError
from crescando.engine.statement.row_errors import MEMORY_DENIED as MEMORY_DENIED
from crescando.engine.statement.row_errors import NO_MEMORY
from crescando.engine.statement.shape import Column
from crescando.errors import QueryMemoryError
from crescando.memory import heap, host_memory

SMALL_BYTES = 8 << 20
"""Up to this size, a query passes the waiting ones and may use half of the margin."""

LEADERS, SHARED_BYTES_MAX = 2, 512 << 20

MARGIN_BYTES_MIN, _MARGIN_SHARE = 96 << 20, 16
"""The margin is at least the first, and the limit divided by the second."""

POLL_S, RETRY_S, TRIM_S = 0.005, 0.02, 0.05
"""The length of a pause, and the least time between two attempts of a query and between two trims."""

COLLECT_S = 1.0
"""The least time between two collections of garbage, which precede refusals."""

SETTLING_S, SENDING_S = 0.3, 10.0
"""How long the memory of a query that has ended, and that of a result that is being sent, is worth a wait."""


@dataclass(slots=True)
class _Entry:
    """A reservation that has bytes, or waits for `wanted` bytes."""

    n_bytes: int = 0
    wanted: int = 0
    expected: int = 0
    """What it counts as, at least, among the queries that share memory."""
    needs_solitude: bool = False
    tried_s: float = -inf

    @property
    def is_large(self) -> bool:
        return self.n_bytes > SMALL_BYTES


class _Unsent(NamedTuple):
    """A result that a client is reading."""

    n_bytes: int
    since_s: float


class PoolReservation:
    """See `engine.memory.Reservation`."""

    __slots__ = ("_entry", "_pool", "_ticket")

    def __init__(self, pool: MemoryPool, ticket: int) -> None:
        self._pool, self._ticket, self._entry = pool, ticket, _Entry()

    def __del__(self) -> None:
        self.release()

    @property
    def is_waiting(self) -> bool:
        """See `Reservation.is_waiting`."""
        return self._entry.wanted > 0

    @property
    def is_due(self) -> bool:
        """See `Reservation.is_due`."""
        return not self._entry.wanted or self._pool._is_due(self._ticket, self._entry)

    def grow(self, n_bytes: int, *, may_wait: bool = True, expected_bytes: int = 0) -> None:
        """See `Reservation.grow`."""
        if self._entry.wanted:  # Another thread of the query has been denied.
            raise NoRoomError
        if n_bytes > max(self._entry.n_bytes, UNRESERVED_BYTES):
            self._entry.expected = max(self._entry.expected, expected_bytes)
            self._pool._grow(self._ticket, self._entry, n_bytes, may_wait)

    def try_again(self) -> bool:
        """See `Reservation.try_again`."""
        return not self._entry.wanted or (self.is_due and self._pool._retry(self._ticket, self._entry))

    def release(self) -> None:
        """See `Reservation.release`."""
        self._pool._release(self._ticket, self._entry)


class MemoryPool:
    """See `engine.memory.Pool`. It is thread-safe.

    `measure` returns the limit of the process and the bytes that are free under it.
    """

    def __init__(
        self,
        measure: Callable[[], host_memory.Room] = host_memory.room,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._measure, self._clock = measure, clock
        self._caches: weakref.WeakKeyDictionary[Cache, bool] = weakref.WeakKeyDictionary()
        self._tickets = itertools.count()
        self._reset()

    def _reset(self) -> None:
        self._lock = threading.Lock()
        self._entries: dict[int, _Entry] = {}
        """By ticket. A finalizer removes one without the lock, so others iterate over a copy."""
        self._queue: set[int] = set()
        """The tickets of the large queries that wait."""
        self._unsent: dict[int, _Unsent] = {}
        self._free_when_idle = 0
        self._released_s = self._trimmed_s = self._collected_s = -inf
        self._n_waits = self._n_refusals = 0

    def reservation(self) -> PoolReservation:
        """See `Pool.reservation`."""
        return PoolReservation(self, next(self._tickets))

    def add_cache(self, cache: Cache, *, is_cheap: bool = False) -> None:
        """See `Pool.add_cache`."""
        with self._lock:
            self._caches[cache] = is_cheap

    def pause(self) -> None:
        """See `Pool.pause`."""
        time.sleep(POLL_S)

    @property
    def reserved_bytes(self) -> int:
        """The bytes of all reservations."""
        return sum([each.n_bytes for each in self._entries.copy().values()])

    def available_bytes(self) -> int:
        """Return the bytes that a large query could reserve now, which may be negative."""
        with self._lock:
            return self._room()[0]

    def trim(self) -> None:
        """Clear the caches that are cheap to fill, and return free pages to the operating system."""
        with self._lock:
            self._trim(is_thorough=False)

    def counters(self) -> dict[str, int]:
        """Return the figures for monitoring."""
        return {
            "query_bytes": self.reserved_bytes,
            "unsent_bytes": sum([each.n_bytes for each in self._unsent.copy().values()]),
            "waiting_queries": sum([each.wanted > 0 for each in self._entries.copy().values()]),
            "memory_waits": self._n_waits,
            "memory_refusals": self._n_refusals,
        }

    @contextmanager
    def admitted(self, n_bytes: int, check: Callable[[], None]) -> Iterator[None]:
        """Block until some bytes are reserved. `check` raises if the query is cancelled meanwhile."""
        reservation = self.reservation()
        try:
            try:
                reservation.grow(n_bytes)
            except NoRoomError:
                while not reservation.try_again():
                    check()
                    self.pause()
            yield
        finally:
            reservation.release()

    @contextmanager
    def finishing(self, n_bytes: int) -> Iterator[None]:
        """Reserve bytes without a check, for a short step after which a query frees more."""
        ticket, entry = next(self._tickets), _Entry(n_bytes)
        with self._lock:
            self._room()
            self._entries[ticket] = entry
        try:
            yield
        finally:
            self._release(ticket, entry)

    @contextmanager
    def sending(self, n_bytes: int) -> Iterator[None]:
        """Note that a result is freed as soon as its client has read it, which is worth a wait."""
        ticket = next(self._tickets)
        self._unsent[ticket] = _Unsent(n_bytes, self._clock())
        try:
            yield
        finally:
            self._unsent.pop(ticket, None)
            if n_bytes > SMALL_BYTES:
                self._released_s = self._clock()

    def _grow(self, ticket: int, entry: _Entry, n_bytes: int, may_wait: bool) -> None:
        with self._lock:
            if entry.wanted:
                raise NoRoomError
            has_turn = not may_wait or self._has_turn(ticket, entry, n_bytes)
            if has_turn and self._grant(ticket, entry, n_bytes, may_wait=may_wait):
                return
            if entry.is_large:  # It loses its work, which must not happen again.
                entry.needs_solitude, entry.expected = entry.needs_solitude or has_turn, SHARED_BYTES_MAX + 1
            entry.n_bytes, entry.wanted, self._entries[ticket] = 0, n_bytes, entry
            if n_bytes > SMALL_BYTES:
                self._queue.add(ticket)
            self._n_waits += 1
            raise NoRoomError

    def _is_due(self, ticket: int, entry: _Entry) -> bool:
        is_first = entry.wanted <= SMALL_BYTES or min(self._queue.copy(), default=ticket) == ticket
        return is_first and (self._released_s > entry.tried_s or self._clock() >= entry.tried_s + RETRY_S)

    def _retry(self, ticket: int, entry: _Entry) -> bool:
        with self._lock:
            n_bytes, entry.tried_s = entry.wanted, self._clock()
            if self._has_turn(ticket, entry, n_bytes) and self._grant(ticket, entry, n_bytes, may_wait=True):
                entry.wanted = 0
                self._queue.discard(ticket)
            return not entry.wanted

    def _grant(self, ticket: int, entry: _Entry, n_bytes: int, *, may_wait: bool) -> bool:
        """Reserve some bytes in all; return False if waiting for them may help, or else refuse."""
        n_added, is_small = n_bytes - entry.n_bytes, n_bytes <= SMALL_BYTES
        if not self._fits(n_added, is_small=is_small, is_last_try=False):
            if may_wait and self._may_get_room(entry, n_added):
                return False
            if not self._fits(n_added, is_small=is_small, is_last_try=True):
                raise self._refusal(ticket, entry, n_bytes)
        entry.n_bytes, self._entries[ticket] = max(entry.n_bytes, n_bytes), entry
        return True

    def _has_turn(self, ticket: int, entry: _Entry, n_bytes: int) -> bool:
        """Return whether the order of admission lets a query have some bytes in all."""
        if n_bytes <= SMALL_BYTES:
            return True
        running = sorted([x for x in self._entries.copy().items() if x[1].is_large and x[0] != ticket])
        if not entry.is_large:
            if min(self._queue.copy(), default=ticket) < ticket:
                return False
            if running and (entry.needs_solitude or any(each.needs_solitude for _, each in running)):
                return False
        if sum([number < ticket for number, _ in running]) < LEADERS:
            return True
        shared = max(n_bytes, entry.expected) + sum(
            [max(x.n_bytes, x.expected) for _, x in running[LEADERS:]]
        )
        return shared <= min(SHARED_BYTES_MAX, (self._room()[0] + self.reserved_bytes) // 4)

    def _may_get_room(self, entry: _Entry, n_missing: int) -> bool:
        """Return whether memory is about to be freed."""
        if any(each.is_large and each is not entry for each in self._entries.copy().values()):
            return True
        if (now_s := self._clock()) < self._released_s + SETTLING_S:
            return True
        unsent = sum([x.n_bytes for x in self._unsent.copy().values() if now_s < x.since_s + SENDING_S])
        return unsent > 0 and n_missing <= self._room()[0] + unsent

    def _room(self) -> tuple[int, int]:
        """Return the bytes that a large query can reserve, and the margin."""
        (limit, free), reserved = self._measure(), self.reserved_bytes
        if not reserved:
            self._free_when_idle = free
        # Reserved bytes that are not allocated yet show only in the second term.
        self._free_when_idle = max(self._free_when_idle, free)
        margin = min(max(MARGIN_BYTES_MIN, limit // _MARGIN_SHARE), limit // 4)
        return min(free, self._free_when_idle - reserved) - margin, margin

    def _fits(self, n_bytes: int, *, is_small: bool, is_last_try: bool) -> bool:
        """Return whether there is room for some more bytes, after clearing caches if that is needed."""
        room, margin = self._room()
        n_bytes -= margin // 2 if is_small else 0
        if n_bytes > room and (is_last_try or self._clock() >= self._trimmed_s + TRIM_S):
            self._trim(is_thorough=is_last_try)
            room = self._room()[0]
        return n_bytes <= room

    def _trim(self, *, is_thorough: bool) -> None:
        if is_thorough and self._clock() >= self._collected_s + COLLECT_S:
            gc.collect()  # The traceback of a failed query can keep its arrays in a cycle.
            self._collected_s = self._clock()
        for cache, is_cheap in list(self._caches.items()):
            if is_cheap or is_thorough:
                cache.clear()
        heap.trim()
        self._trimmed_s = self._clock()

    def _refusal(self, ticket: int, entry: _Entry, n_bytes: int) -> QueryMemoryError:
        available = max(self._room()[0] + entry.n_bytes, 0)
        self._n_refusals += 1
        self._release(ticket, entry)
        return QueryMemoryError(
            f"{NO_MEMORY}: the query needs at least {-(-n_bytes >> 20):,} MiB, and {available >> 20:,} MiB "
            f"are free; select fewer rows, columns or groups, or raise {host_memory.VARIABLE} or the "
            "operating system's limit"
        )

    def _release(self, ticket: int, entry: _Entry) -> None:
        if self._entries.pop(ticket, None) is not None and entry.is_large:
            self._released_s = self._clock()
        self._queue.discard(ticket)
        entry.n_bytes, entry.wanted, entry.expected, entry.needs_solitude = 0, 0, 0, False


def bytes_of(columns: Iterable[Column]) -> int:
    """Return the memory of a result."""
    return sum(map(column_bytes, columns))


POOL = MemoryPool()

if hasattr(os, "register_at_fork"):  # The queries of the parent do not run in the child.
    os.register_at_fork(after_in_child=POOL._reset)
