"""The memory pool of this process, from which queries reserve bytes; see `engine.memory`.

The pool measures what the process uses, so that rows, caches, unsent results and the application's own data
need no reservation to be counted. Reservations cover what running queries are about to allocate.

Small queries pass at once. Large ones are admitted in the order of their first request:

- The `LEADERS` oldest can use all free memory, and the others share a part of it. Few peaks thus add up.
- One that outgrows that part starts again as a leader.
- One that finds no room while another is running starts again later, and then runs alone.
- One that finds no room alone is refused, once the caches are cleared and nothing else is about to end.

A *claim* is measured against the free memory just before an allocation, and is denied by the same rules.
What is neither reserved nor claimed, as in DuckDB, is left to the *backstop*: when little of the margin
remains, it revokes the largest query.

Writes reserve nothing, unless they lengthen many values, and loads claim their buffers only when memory is
short. The margin that queries must leave is theirs.
"""

import gc
import itertools
import os
import weakref
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager
from math import inf
from typing import NamedTuple

from crescando.client.memory import heap, host_memory
from crescando.client.memory.backstop import Backstop, Watcher
from crescando.client.memory.entry import SMALL_BYTES as SMALL_BYTES
from crescando.client.memory.entry import Entry
from crescando.common.clock import time
from crescando.common.heavy_entries import HEAVY_ENTRIES
from crescando.common.threads import new_mutex
from crescando.compute.statement.row_errors import MEMORY_DENIED as MEMORY_DENIED
from crescando.compute.statement.row_errors import NO_MEMORY
from crescando.compute.statement.shape import Column, column_bytes
from crescando.engine.memory import UNRESERVED_BYTES, Cache, NoRoomError
from crescando.errors import QueryMemoryError

LEADERS, SHARED_BYTES_MAX = 2, 512 << 20

MARGIN_BYTES_MIN, _MARGIN_SHARE = 96 << 20, 16
"""The margin is at least the first, and the limit divided by the second."""

POLL_S, RETRY_S, TRIM_S = 0.005, 0.02, 0.05
"""The length of a pause, and the least time between two attempts of a query and between two trims."""

COLLECT_S = 1.0
"""The least time between two collections of garbage, which precede refusals."""

SETTLING_S, SENDING_S = 0.3, 10.0
"""How long the memory of a query that has ended, and that of a result that is being sent, is worth a wait."""

SMALL_CLAIMS_BYTES = 32 << 20
"""Until its claims add up to this, a query counts as small."""

CLAIMING_S, PATIENCE_S = 0.5, 2.0
"""How long after a claim a query counts as growing, and how long a client's claim waits for such queries."""

FILL_BYTES_PER_S = 200 << 20
"""The least rate at which claimed memory is filled. Until then, the measurement does not show all of it."""

DENIALS_MAX = 3
"""A query whose claims have been denied this often is refused, even if others are still running."""

_ADVICE = (
    "select fewer rows, columns or groups, read an unsorted result in pages with stream() or a cursor, "
    f"or raise {host_memory.VARIABLE} or the operating system's limit"
)


class _Unsent(NamedTuple):
    """A result that a client is reading."""

    n_bytes: int
    since_s: float


class PoolReservation:
    """See `engine.memory.Reservation`."""

    __slots__ = ("__weakref__", "_entry", "_finalizer", "_pool", "_ticket")

    def __init__(self, pool: MemoryPool, ticket: int, is_revocable: bool) -> None:
        self._pool, self._ticket, self._entry = pool, ticket, Entry(is_revocable=is_revocable)
        self._finalizer: weakref.finalize[..., PoolReservation] | None = None

    def __enter__(self) -> PoolReservation:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def _arm(self) -> None:
        """Release it when it is no longer referenced. A finalizer can swallow Ctrl-C, so few have one."""
        if self._finalizer is None:
            self._finalizer = weakref.finalize(self, self._pool._release, self._ticket, self._entry)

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
        self.check()
        if n_bytes > max(self._entry.n_bytes, UNRESERVED_BYTES):
            self._entry.expected = max(self._entry.expected, expected_bytes)
            self._arm()
            self._pool._grow(self._ticket, self._entry, n_bytes, may_wait)

    def claim(self, n_bytes: int, *, may_wait: bool = True) -> None:
        """See `Reservation.claim`."""
        self.check()
        self._arm()
        self._pool._claim(self._ticket, self._entry, n_bytes, may_wait)

    def claim_patiently(self, n_bytes: int, check: Callable[[], None]) -> None:
        """Like `claim`, but block while other queries may free memory. `check` raises on cancellation."""
        self._arm()
        self._pool._claim_patiently(self._ticket, self._entry, n_bytes, check)

    def set_aside(self, n_bytes: int, check: Callable[[], None]) -> None:
        """Keep large claims of other queries out of some bytes until `release`; wait briefly for room."""
        self._entry.aside_bytes = n_bytes
        self._pool._await_room(self._entry, check)

    def abandon(self) -> None:
        """Note that the query has failed. If it was large, its memory is soon returned to the system."""
        if self._entry.size > SMALL_BYTES:
            self._pool._clean_up_soon()

    def end_claims(self) -> None:
        """Note that all claimed memory has been filled or freed."""
        self._entry.filled_s = -inf
        if not (self._entry.n_bytes or self._entry.stop):
            self.release()

    @contextmanager
    def watched(self, stop: Callable[[], object]) -> Iterator[None]:
        """Let the backstop call `stop` during a block, to free the memory of work that makes no checks."""
        entry = self._entry
        entry.stop = stop
        self._pool._enter(self._ticket, entry)
        try:
            yield
        finally:
            entry.stop, entry.is_revoked = None, False

    def check(self) -> None:
        """See `Reservation.check`."""
        if self._entry.is_revoked:
            raise revocation()

    def try_again(self) -> bool:
        """See `Reservation.try_again`."""
        return not self._entry.wanted or (self.is_due and self._pool._retry(self._ticket, self._entry))

    def release(self) -> None:
        """See `Reservation.release`."""
        self._pool._release(self._ticket, self._entry)
        finalizer, self._finalizer = self._finalizer, None
        if finalizer is not None:
            finalizer.detach()


class MemoryPool:
    """See `engine.memory.Pool`. It is thread-safe.

    `measure` returns the limit of the process and the bytes that are free under it. Unless it `has_thread`,
    the backstop acts only when `inspect` is called.
    """

    def __init__(
        self,
        measure: Callable[[], host_memory.Room] = host_memory.room,
        clock: Callable[[], float] = time.monotonic,
        *,
        has_thread: bool = False,
    ) -> None:
        self._measure, self._clock, self._has_thread = measure, clock, has_thread
        self._caches: weakref.WeakKeyDictionary[Cache, bool] = weakref.WeakKeyDictionary()
        self._lasting: weakref.WeakSet[Cache] = weakref.WeakSet()
        self._tickets = itertools.count()
        self._reset()

    def _reset(self) -> None:
        self._lock = new_mutex()
        self._entries: dict[int, Entry] = {}
        """By ticket. A finalizer removes one without the lock, so others iterate over a copy."""
        self._queue: set[int] = set()
        """The tickets of the large queries that wait."""
        self._unsent: dict[int, _Unsent] = {}
        self._free_when_idle = 0
        self._released_s = self._trimmed_s = self._collected_s = -inf
        self._n_waits = self._n_refusals = 0
        self._backstop, self._watcher = Backstop(), Watcher(self.inspect)
        self._cleanup_s = -inf
        """When the memory of a failed query is to be returned to the system."""

    def reservation(self, *, is_revocable: bool = True) -> PoolReservation:
        """See `Pool.reservation`. That of a write is not revocable, since nothing can stop the write."""
        return PoolReservation(self, next(self._tickets), is_revocable)

    def add_cache(self, cache: Cache, *, is_cheap: bool = False, is_lasting: bool = False) -> None:
        """See `Pool.add_cache`."""
        with self._lock:
            self._caches[cache] = is_cheap
            if is_lasting:
                self._lasting.add(cache)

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

    def reclaim(self) -> int:
        """Collect garbage and clear all caches, as before a refusal; return the bytes that this has freed."""
        with self._lock:
            free = self._measure()[1]
            self._trim(is_thorough=True)
            return self._measure()[1] - free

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
    def admitted(
        self, n_bytes: int, check: Callable[[], None], *, is_alone: bool = False
    ) -> Iterator[PoolReservation]:
        """Block until some bytes are reserved. `check` raises if the query is cancelled meanwhile.

        If it `is_alone`, no other large query runs at the same time.
        """
        reservation = self.reservation()
        reservation._entry.needs_solitude = is_alone
        try:
            try:
                reservation.grow(max(n_bytes, SMALL_BYTES + 1) if is_alone else n_bytes)
            except NoRoomError:
                while not reservation.try_again():
                    check()
                    self.pause()
            yield reservation
        finally:
            reservation.release()

    @contextmanager
    def finishing(self, n_bytes: int) -> Iterator[None]:
        """Reserve bytes without a check, for a short step after which a query frees more."""
        ticket, entry = next(self._tickets), Entry(n_bytes, is_revocable=False)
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

    def inspect(self) -> bool:
        """Act as the backstop once; return whether there is any reason to do so again."""
        with self._lock:
            now_s, running = self._clock(), [x for x in self._entries.copy().values() if not x.wanted]
            if -inf < self._cleanup_s <= now_s and not running:  # Running queries trim when they need to.
                self._cleanup_s = -inf
                self._collect()
                self._trim(is_thorough=False, spared=self._lasting)
            limit, free = self._measure()
            if (victim := self._backstop.victim(running, free - _margin(limit) // 4, now_s)) is None:
                return bool(running) or self._cleanup_s > -inf
            victim.is_revoked, stop = True, victim.stop
            self._n_refusals += 1
            self._clean_up_soon()
        if stop is not None and self._has_thread:
            self._watcher.call_apart(stop)
        elif stop is not None:
            stop()
        return True

    def _enter(self, ticket: int, entry: Entry) -> None:
        self._entries[ticket] = entry
        if self._has_thread:
            self._watcher.start()

    def _claim(self, ticket: int, entry: Entry, n_bytes: int, may_wait: bool) -> None:
        with self._lock:
            if entry.wanted:
                raise NoRoomError
            if self._grant_claim(ticket, entry, n_bytes, is_last_try=False):
                return
            entry.n_denials += 1
            if may_wait and entry.n_denials <= DENIALS_MAX and self._may_get_room(entry, n_bytes):
                entry.needs_solitude, entry.expected = True, SHARED_BYTES_MAX + 1
                raise self._wait(ticket, entry, max(entry.n_bytes, SMALL_BYTES + 1))
            if not self._grant_claim(ticket, entry, n_bytes, is_last_try=True):
                raise self._claim_refusal(ticket, entry, n_bytes)

    def _claim_patiently(self, ticket: int, entry: Entry, n_bytes: int, check: Callable[[], None]) -> None:
        end_s = self._clock() + PATIENCE_S
        while True:
            with self._lock:
                if self._grant_claim(ticket, entry, n_bytes, is_last_try=False):
                    return
                if self._clock() >= end_s or not self._may_get_room(entry, n_bytes):
                    if self._grant_claim(ticket, entry, n_bytes, is_last_try=True):
                        return
                    raise self._claim_refusal(ticket, entry, n_bytes)
            check()
            self.pause()

    def _await_room(self, entry: Entry, check: Callable[[], None]) -> None:
        end_s = self._clock() + 2 * PATIENCE_S  # By then the other queries have given way.
        while self._clock() < end_s:
            with self._lock:
                if self._fits(entry.aside_bytes, self._measured_room, is_small=False, is_last_try=False):
                    return
                others = [each for each in self._entries.copy().values() if each is not entry]
                if all(each.claimed_bytes <= SMALL_CLAIMS_BYTES for each in others):
                    return
            check()
            self.pause()

    def _grant_claim(self, ticket: int, entry: Entry, n_bytes: int, *, is_last_try: bool) -> bool:
        entry.filled_s = -inf  # Its previous claim has been filled.
        is_small = entry.claimed_bytes + n_bytes <= SMALL_CLAIMS_BYTES
        others = [each.aside_bytes for each in self._entries.copy().values() if each is not entry]
        n_needed = n_bytes if is_small else n_bytes + sum(others)
        if not self._fits(n_needed, self._measured_room, is_small=is_small, is_last_try=is_last_try):
            return False
        entry.claimed_s = now_s = self._clock()
        entry.claimed_bytes += n_bytes
        entry.unfilled_bytes, entry.filled_s = n_bytes, now_s + n_bytes / FILL_BYTES_PER_S
        self._enter(ticket, entry)
        return True

    def _claim_refusal(self, ticket: int, entry: Entry, n_bytes: int) -> QueryMemoryError:
        free = max(self._measured_room()[0], 0)
        problem = f"the query needs {-(-n_bytes >> 20):,} MiB more, and {free >> 20:,} MiB are free"
        return self._refuse(ticket, entry, problem)

    def _grow(self, ticket: int, entry: Entry, n_bytes: int, may_wait: bool) -> None:
        with self._lock:
            if entry.wanted:
                raise NoRoomError
            has_turn = not may_wait or self._has_turn(ticket, entry, n_bytes)
            if has_turn and self._grant(ticket, entry, n_bytes, may_wait=may_wait):
                return
            if entry.is_large:  # It loses its work, which must not happen again.
                entry.needs_solitude, entry.expected = entry.needs_solitude or has_turn, SHARED_BYTES_MAX + 1
            raise self._wait(ticket, entry, n_bytes)

    def _wait(self, ticket: int, entry: Entry, n_bytes: int) -> NoRoomError:
        """Queue a query, which frees all that it holds."""
        entry.n_bytes, entry.wanted, self._entries[ticket] = 0, n_bytes, entry
        entry.growth_bytes, entry.claimed_bytes, entry.filled_s = 0, 0, -inf
        if n_bytes > SMALL_BYTES:
            self._queue.add(ticket)
        self._n_waits += 1
        return NoRoomError()

    def _is_due(self, ticket: int, entry: Entry) -> bool:
        is_first = entry.wanted <= SMALL_BYTES or min(self._queue.copy(), default=ticket) == ticket
        return is_first and (self._released_s > entry.tried_s or self._clock() >= entry.tried_s + RETRY_S)

    def _retry(self, ticket: int, entry: Entry) -> bool:
        with self._lock:
            n_bytes, entry.tried_s = entry.wanted, self._clock()
            if self._has_turn(ticket, entry, n_bytes) and self._grant(ticket, entry, n_bytes, may_wait=True):
                entry.wanted = 0
                self._queue.discard(ticket)
            return not entry.wanted

    def _grant(self, ticket: int, entry: Entry, n_bytes: int, *, may_wait: bool) -> bool:
        """Reserve some bytes in all; return False if waiting for them may help, or else refuse."""
        n_added, is_small = n_bytes - entry.n_bytes, n_bytes <= SMALL_BYTES
        if not self._fits(n_added, self._room, is_small=is_small, is_last_try=False):
            if may_wait and self._may_get_room(entry, n_added):
                return False
            if not self._fits(n_added, self._room, is_small=is_small, is_last_try=True):
                raise self._refusal(ticket, entry, n_bytes)
        entry.n_bytes = max(entry.n_bytes, n_bytes)
        self._enter(ticket, entry)
        return True

    def _has_turn(self, ticket: int, entry: Entry, n_bytes: int) -> bool:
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

    def _may_get_room(self, entry: Entry, n_missing: int) -> bool:
        """Return whether memory is about to be freed."""
        now_s = self._clock()
        for each in self._entries.copy().values():
            is_growing = each.claimed_bytes > SMALL_CLAIMS_BYTES and now_s < each.claimed_s + CLAIMING_S
            if each is not entry and (each.is_large or is_growing):
                return True
        if now_s < self._released_s + SETTLING_S:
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
        margin = _margin(limit)
        return min(free - self._unfilled_bytes(), self._free_when_idle - reserved) - margin, margin

    def _measured_room(self) -> tuple[int, int]:
        """Like `_room`, for a claim, whose own query may hold the reservations."""
        limit, free = self._measure()
        return free - self._unfilled_bytes() - _margin(limit), _margin(limit)

    def _unfilled_bytes(self) -> int:
        now_s = self._clock()
        return sum([each.unfilled_bytes for each in self._entries.copy().values() if now_s < each.filled_s])

    def _fits(
        self, n_bytes: int, find_room: Callable[[], tuple[int, int]], *, is_small: bool, is_last_try: bool
    ) -> bool:
        """Return whether there is room for some more bytes, after clearing caches if that is needed."""
        room, margin = find_room()
        n_bytes -= margin // 2 if is_small else 0
        if n_bytes > room and (is_last_try or self._clock() >= self._trimmed_s + TRIM_S):
            self._trim(is_thorough=is_last_try)
            room = find_room()[0]
        return n_bytes <= room

    def _collect(self) -> None:
        if self._clock() >= self._collected_s + COLLECT_S:
            gc.collect()  # The traceback of a failed query can keep its arrays in a cycle.
            self._collected_s = self._clock()

    def _trim(self, *, is_thorough: bool, spared: Container[Cache] = ()) -> None:
        # A collection stops all threads, the backstop too, while DuckDB would go on allocating.
        if is_thorough and not any(each.stop for each in self._entries.copy().values()):
            self._collect()
        for cache, is_cheap in list(self._caches.items()):
            if (is_cheap or is_thorough) and cache not in spared:
                cache.clear()
        heap.trim()
        self._trimmed_s = self._clock()

    def _refusal(self, ticket: int, entry: Entry, n_bytes: int) -> QueryMemoryError:
        available = max(self._room()[0] + entry.n_bytes, 0)
        problem = f"the query needs at least {-(-n_bytes >> 20):,} MiB, and {available >> 20:,} MiB are free"
        return self._refuse(ticket, entry, problem)

    def _refuse(self, ticket: int, entry: Entry, problem: str) -> QueryMemoryError:
        self._n_refusals += 1
        if entry.stop is None:  # Otherwise its other threads are still running.
            self._release(ticket, entry)
        self._clean_up_soon()
        return QueryMemoryError(f"{NO_MEMORY}: {problem}; {_ADVICE}")

    def _clean_up_soon(self) -> None:
        self._cleanup_s = self._clock() + SETTLING_S
        if self._has_thread:
            self._watcher.start()

    def _release(self, ticket: int, entry: Entry) -> None:
        if self._entries.pop(ticket, None) is None:
            return
        if entry.is_large or entry.growth_bytes > SMALL_CLAIMS_BYTES:
            self._released_s = self._clock()
        self._queue.discard(ticket)
        entry.reset()


def revocation() -> QueryMemoryError:
    """Return the error of a query that the backstop has cancelled."""
    return QueryMemoryError(
        f"{NO_MEMORY}: the process has reached its limit, and this was its largest query; {_ADVICE}"
    )


def _margin(limit_bytes: int) -> int:
    return min(max(MARGIN_BYTES_MIN, limit_bytes // _MARGIN_SHARE), limit_bytes // 4)


def bytes_of(columns: Iterable[Column]) -> int:
    """Return the memory of a result."""
    return sum(map(column_bytes, columns))


host_memory.spare_address_space()

POOL = MemoryPool(has_thread=True)
POOL.add_cache(HEAVY_ENTRIES)

if hasattr(os, "register_at_fork"):  # The queries of the parent do not run in the child.
    os.register_at_fork(after_in_child=POOL._reset)
