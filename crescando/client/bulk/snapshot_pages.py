"""The pages of one read of a snapshot, which are fetched as their consumer asks for them.

The snapshot is released after the last page. Storage preserves a read that has begun, even if it needs the
memory of the snapshot (`roles.storage.bulk.pin_worker`), so all parts begin with the first page.
A storage process that ends can preserve nothing, and the client therefore reads ahead:

- A moderate rest at once, if the snapshot may be lost without warning; see `SnapshotPages.secure`.
- The same for a cursor on a remote cluster, unless its rest is larger; see `SnapshotPages.secure_cursor`.
- A moderate rest in a thread, once the consumer pauses.
- Any rest up to the memory limit in a thread, before the holder of a shared directory exits.
"""

import threading
import weakref
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import pairwise
from typing import Self

from crescando.client.bulk.part_reader import RETRY_S, PartReader, empty_answer, keep_alive
from crescando.client.bulk.snapshot import Snapshot
from crescando.client.data.answer import Answer
from crescando.client.data.room import array_bytes
from crescando.client.data.spool import Spool
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import TIMEOUT_S_MAX, Deadline, within
from crescando.client.futures.workers import WorkerPool
from crescando.client.memory import host_memory
from crescando.client.memory.guard import ClientGuard
from crescando.client.memory.pool import POOL
from crescando.common.clock import time
from crescando.common.scopes import covers, merged
from crescando.common.threads import Future
from crescando.compute import guard
from crescando.compute.statement.ranges import intersect
from crescando.compute.statement.shape import JoinShape
from crescando.errors import (
    ClosedError,
    DeadlineError,
    ReadCancelledError,
    ReadFailedError,
    ReadLostError,
    SnapshotExpiredError,
)
from crescando.roles.protocol.pins import PinHolding, PinnedPart, PinReplicas
from crescando.roles.protocol.requests import Request
from crescando.types import FULL_RING, KeyRange, ProcessId

PAUSE_S = 2.0
"""A consumer that requests no page for this long has paused."""

READ_AHEAD_BYTES = 384 << 20
"""The size of a moderate rest for each storage process, counted as widened columns.

It covers every result with up to 256 MiB of values.
"""


class SnapshotPages:
    """An iterator of at least one page. It owns `snapshot`, and `timeout_s` limits the wait for each page."""

    def __init__(
        self, dispatcher: Dispatcher, snapshot: Snapshot, request: Request, timeout_s: float
    ) -> None:
        self._dispatcher, self._snapshot, self._timeout_s = dispatcher, snapshot, timeout_s
        pin = snapshot.replicas
        self._ticket = ticket = pin.ticket()
        parts = parts_of(pin, request)
        self._readers = [
            PartReader(dispatcher, ticket, each, request, timeout_s, is_stream=True) for each in parts
        ]
        self._pages = _pages_of(self._readers, empty_answer(ticket, request.shape))
        self._n_processes = len({process for each in parts for process in each.owners})
        self._shape, self._is_join = request.shape, isinstance(request.shape, JoinShape)
        self._lock = threading.Lock()
        """Held while a page is fetched."""
        self._ahead = Spool()
        self._error: Exception | None = None
        self._is_ended = self._has_read_ahead = self._is_handing_over = self._is_fetching = False
        self._n_bytes, self._asked_s = 0, time.monotonic()
        self._watch()
        dispatcher.backend.snapshots.before_handover(self._on_handover)

    def __del__(self) -> None:
        self._snapshot.release()

    def close(self) -> None:
        """Release the snapshot and the pages, and end a fetch in progress. Any thread may call this."""
        self._fail(ReadCancelledError("the stream is closed; run the query again"))
        self._ahead.close()

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self._snapshot.release()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Answer:
        self._dispatcher.check_process()
        check = partial(self._check, Deadline(self._timeout_s), guard.GUARD.get())
        self._asked_s = time.monotonic()
        while not (self._ahead or self._is_ended):
            if self._lock.acquire(timeout=RETRY_S):
                try:
                    if not self._ahead:
                        self._fetch(ClientGuard(check))
                finally:
                    self._lock.release()
            else:
                check()
        self._asked_s = time.monotonic()
        if (page := self._ahead.pop()) is not None:
            return page
        if self._ahead.is_closed and self._error is not None:
            raise self._error
        raise StopIteration

    def restrict(self) -> None:
        """After the first page, let storage release the tables and columns that the rest does not need."""
        with self._lock:  # The end of the pages releases the snapshot.
            if self._bytes_left():
                self._snapshot.restrict(self._shape.encode())

    def secure(self, timeout_s: float) -> None:
        """After the first page, read the rest now if its snapshot may be lost without warning.

        That is so if another process holds the shared directory, or if the engine cannot stream. No estimate
        decides, since one can be far too high: it stops after `timeout_s` or at `READ_AHEAD_BYTES`.
        """
        can_stream = self._is_join or any(0 < each.share_done < 1 for each in self._readers)
        if self._dispatcher.backend.is_guest() or not can_stream:
            with suppress(ReadFailedError):  # The consumer gets it after the pages that precede it.
                self._spool(self._read_ahead_bytes, Deadline(timeout_s), guard.GUARD.get())

    def secure_cursor(self) -> None:
        """Read a moderate rest now, since a remote replica may fail, and the others may differ in order.

        A larger rest is not touched: it would delay the first rows, and still depend on the replica.
        """
        if self._bytes_left() <= self._read_ahead_bytes:
            with suppress(ReadFailedError):
                self._spool(self._read_ahead_bytes, Deadline(self._timeout_s), None)

    def _spool(self, bytes_max: int, deadline: Deadline, outer: guard.Guard | None) -> None:
        """Read about `bytes_max` ahead into the spool's file or, without one, if all fits into memory."""
        end_bytes = self._n_bytes + bytes_max
        while not self._is_ended and deadline.left_s() and self._n_bytes < end_bytes:
            if self._ahead.lacks_file and self._bytes_left() >= POOL.available_bytes():
                return
            with self._lock:
                check = partial(self._check, Deadline(self._timeout_s), outer)
                self._fetch(ClientGuard(check), may_spill=True)

    def _on_handover(self) -> bool:
        """Begin to read the rest in a thread; return whether the holder should wait for that."""
        bytes_max = host_memory.limit_bytes()
        if self._is_ended or self._error or self._is_handing_over or self._bytes_left() > bytes_max:
            return False
        self._is_handing_over = True
        read = partial(self._spool, bytes_max, Deadline(TIMEOUT_S_MAX), None)
        WorkerPool(1, "crescando-page", is_daemon=True).submit(Future(), read)
        return True

    def _check(self, deadline: Deadline, outer: guard.Guard | None) -> None:
        if self._error is not None:
            raise self._error
        if outer is not None:
            outer.check()
        if not deadline.left_s():
            error = DeadlineError(f"the next page of the result did not arrive {within(self._timeout_s)}")
            error.applied = "no"
            raise error

    def _fetch(self, checks: ClientGuard, *, may_spill: bool = False) -> None:
        """Append the next page to `_ahead`, or note the end. The caller holds the lock."""
        if self._error is not None:
            raise self._error
        self._is_fetching = True
        try:
            page = checks.run(next, self._pages, None)
        except SnapshotExpiredError as expired:
            self._fail(_lost(expired.reason))
            assert self._error is not None
            raise self._error from None
        except BaseException as error:  # The generator has ended, but the result has not.
            self._fail(error if isinstance(error, Exception) else _lost("reading it was interrupted"))
            raise
        finally:
            self._is_fetching = False
        if page is None:
            self._is_ended = True
            self._snapshot.release()
        else:
            self._n_bytes += array_bytes(page._pages())
            self._ahead.append(page, may_spill=may_spill)

    # While the consumer pauses.

    def _watch(self) -> None:
        # The store's thread must not keep an abandoned stream alive.
        self._dispatcher.backend.call_later(PAUSE_S / 2, partial(_on_timer, weakref.ref(self)))

    def _on_timer(self) -> None:
        if self._is_ended or self._error is not None:
            return
        paused_s = 0.0 if self._is_fetching else time.monotonic() - self._asked_s
        keep_alive(self._dispatcher, self._ticket)
        # Reading only a part would take memory without releasing the snapshot.
        if paused_s >= PAUSE_S and not self._has_read_ahead and self._bytes_left() <= self._pause_bytes():
            self._has_read_ahead = True
            WorkerPool(1, "crescando-page", is_daemon=True).submit(Future(), self._read_ahead)
        self._watch()

    @property
    def _read_ahead_bytes(self) -> int:
        return READ_AHEAD_BYTES * self._n_processes

    def _pause_bytes(self) -> int:
        return min(self._read_ahead_bytes, POOL.available_bytes() // 4)

    def _bytes_left(self) -> float:
        """Estimate the size of the pages that are yet to be fetched; 0 if the engine reports no progress."""
        n_bytes = sum(each.n_bytes / each.share_done for each in self._readers if each.share_done)
        return max(n_bytes - self._n_bytes, 0.0)

    def _read_ahead(self) -> None:
        """An error here is raised for the consumer, after the pages that precede it."""
        end_bytes = self._n_bytes + self._pause_bytes()
        while not self._is_ended and self._n_bytes < end_bytes:
            with self._lock:
                self._fetch(ClientGuard(partial(self._check, Deadline(self._timeout_s), None)))


def _on_timer(reference: weakref.ref[SnapshotPages]) -> None:
    if (pages := reference()) is not None:
        with suppress(ClosedError):
            pages._on_timer()


def _lost(reason: str) -> ReadLostError:
    return ReadLostError(f"the rest of the result is no longer available: {reason}; run the query again")


def _pages_of(readers: list[PartReader], empty: Answer) -> Iterator[Answer]:
    for reader in readers:
        reader.prefetch()
    for reader in readers:
        reader.begin()
    is_empty = True
    for reader in readers:
        for page in reader.pages():
            is_empty = False
            yield page
    if is_empty:
        yield empty


def parts_of(pin: PinReplicas, request: Request) -> list[PinnedPart]:
    """Divide a read into the longest key ranges that have the same replicas."""
    holdings, table = pin.holdings.copy(), request.shape.table
    ends = {end for each in holdings.values() for low, high in each.ranges for end in (low, high + 1)}
    spans: list[tuple[KeyRange, tuple[ProcessId, ...]]] = []
    for low, end in pairwise(sorted({FULL_RING.low, *ends, FULL_RING.high + 1})):
        owners = _owners_of(holdings, table, KeyRange(low, end - 1))
        if spans and spans[-1][1] == owners:
            low = spans.pop()[0].low
        spans.append((KeyRange(low, end - 1), owners))
    # A process that has not confirmed the pin yet may have the rows too.
    late = tuple(sorted(pin.unconfirmed.copy() - holdings.keys()))
    parts: list[PinnedPart] = []
    for key_range, owners in spans:
        if not intersect(request.ranges, (key_range,)):
            continue
        if not owners + late:
            raise SnapshotExpiredError(pin.reason)
        # Pins take turns at the replicas. Those that a routing plug-in avoids are the last resort.
        turn = (pin.id.number + len(parts)) % max(len(owners), 1)
        ranked = sorted(owners[turn:] + owners[:turn], key=lambda each: table in holdings[each].avoided)
        parts.append(PinnedPart("", len(parts), key_range, (*ranked, *late), 1, 0))
    return parts


def _owners_of(
    holdings: Mapping[ProcessId, PinHolding], table: int, key_range: KeyRange
) -> tuple[ProcessId, ...]:
    return tuple(
        process
        for process, holding in sorted(holdings.items())
        if table not in holding.absent and covers(merged(holding.ranges), (key_range,))
    )
