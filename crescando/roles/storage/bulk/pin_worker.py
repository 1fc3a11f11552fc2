"""The scan thread's side of pins: takes table snapshots, reads them and bounds their memory.

Invariants:

- A pin is taken between two operations, at its log position.
- Reads advance in steps after a cycle's operations, within a time budget, so that the process keeps serving.
- The pins of transactions are evicted, oldest first, before they cause another pin or a write to be refused.
- Only the scan thread changes this state.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple, cast

from crescando.catalog.hidden import without_hidden_columns
from crescando.engine.base import (
    Cancelled,
    CapabilityError,
    DeferredScan,
    Engine,
    PinnedRead,
    PinnedTables,
    ReadFault,
    RestartedError,
    Results,
    StreamingRead,
    Strips,
)
from crescando.engine.statement.operations import DataEntry, Entry, last_position
from crescando.engine.statement.shape import JoinShape, Shape
from crescando.errors import StatementError
from crescando.protocol.narrowing import narrowed
from crescando.protocol.pins import FetchPinned, PinFault, PinHolding, PinId, PinnedRows, PinResponse
from crescando.roles.storage.bulk.migration_worker import TimeBudget
from crescando.schema import TableSchema
from crescando.types import KeyRange, ProcessId, Scope

PAGE_BYTES = 4 << 20
"""Approximate size of one reply."""

READS_MAX = 64
"""Number of reads whose matches are cached between pages. An evicted read scans again."""

TURNS_MAX = READS_MAX // 2
"""Number of fetches that take turns. The others wait, so that fetches do not evict each other's reads."""


@dataclass(frozen=True, slots=True)
class TakePin:
    """Pin tables at log position `at`, where this process owns the ranges `owned`.

    The pin is refused if existing pins already retain more than `bytes_max`. With `staged`, a load's id,
    table and column ids, it has the rows of that load instead.
    """

    pin: PinId
    tables: tuple[int, ...]
    owned: Scope
    at: int
    bytes_max: int
    is_transactional: bool = False
    staged: tuple[str, TableSchema, tuple[int, ...]] | None = None


@dataclass(frozen=True, slots=True)
class FetchJob:
    """A client's request for a page of a pinned table, with its decoded shape and parameters."""

    client: ProcessId
    request: int
    fetch: FetchPinned
    shape: Shape
    parameters: tuple[object, ...]


@dataclass(frozen=True, slots=True)
class PinResult:
    """The result of one cycle's work on pins.

    Attributes
    ----------
    is_behind : bool
        Whether work remains for another cycle.
    n_bytes : int
        The memory of the fetches in progress.
    results, deferred, cpu_s
        The results of ordinary reads, the scans to which the long ones were deferred, and their CPU time.
    """

    taken: tuple[tuple[PinId, PinHolding | PinFault], ...] = ()
    replies: tuple[tuple[FetchJob, PinResponse], ...] = ()
    is_behind: bool = False
    n_bytes: int = 0
    results: Sequence[Results] = ()
    deferred: Sequence[DeferredScan] = ()
    cpu_s: float = 0.0


_EMPTY_RESULT = PinResult()


class _ReadKey(NamedTuple):
    pin: PinId
    client: ProcessId
    reader: int
    shape: bytes
    parameters: bytes
    key_range: KeyRange
    n_strips: int


def _narrowed(page: Strips | ReadFault) -> Strips | ReadFault:
    return page._replace(columns=tuple(map(narrowed, page.columns))) if isinstance(page, Strips) else page


class PinWorker:
    """The pinned tables of one engine and the reads in progress on them."""

    def __init__(self) -> None:
        self._pins: dict[PinId, PinnedTables] = {}
        self._by_position: dict[int, PinnedTables] = {}
        self._positions: dict[PinId, int] = {}
        self._evictable: dict[PinId, None] = {}
        """The pins of transactions, oldest first."""
        self._reads: OrderedDict[_ReadKey, PinnedRead] = OrderedDict()
        self._jobs: deque[FetchJob] = deque()
        self._taken: list[tuple[PinId, PinHolding | PinFault]] = []
        self._owed_s = 0.0

    # Steps in log order.

    def take(self, step: TakePin, engine: Engine) -> None:
        """Take a snapshot of the tables, and record their sizes or the refusal."""
        # Measuring takes time in proportion to the open pins, so those of transactions leave it to `limit`.
        pinned_bytes = self.limit(engine, step.bytes_max) if self._pins and not step.is_transactional else 0
        if pinned_bytes > step.bytes_max:
            reason = (
                f"pinned snapshots already use {pinned_bytes:,} bytes, and the limit is {step.bytes_max:,} "
                "(storage.pinned_bytes); close unused snapshots"
            )
            self._taken.append((step.pin, PinFault("over", reason)))
            return
        try:
            pin = engine.pin_staged(*step.staged, step.owned) if step.staged else engine.pin(step.tables)
        except CapabilityError as refusal:
            self._taken.append((step.pin, PinFault("over", str(refusal))))
            return
        self._pins[step.pin], self._by_position[step.at], self._positions[step.pin] = pin, pin, step.at
        if step.is_transactional and step.staged is None:
            self._evictable[step.pin] = None
        weighed = () if step.is_transactional else pin.schemas
        sizes = [[pin.weigh(schema.id, (key_range,)) for key_range in step.owned] for schema in weighed]
        holding = PinHolding(
            step.at,
            step.owned,
            tuple(map(without_hidden_columns, pin.schemas)),
            tuple(tuple(n_rows for n_rows, _ in of_table) for of_table in sizes),
            tuple(tuple(n_bytes for _, n_bytes in of_table) for of_table in sizes),
            is_readable=callable(getattr(pin, "execute", None)),
        )
        self._taken.append((step.pin, holding))

    # Work after a cycle's operations.

    def limit(self, engine: Engine, bytes_max: int, total_max: float = inf) -> int:
        """Evict the pins of transactions while pins retain too much memory; return how much they retain.

        That is more than `bytes_max`, or any if the engine as a whole uses more than `total_max`.
        """
        while True:
            statistics = engine.statistics()
            n_bytes = statistics["pinned_bytes"]
            if not self._evictable or not (
                n_bytes > bytes_max or (n_bytes and statistics["bytes"] > total_max)
            ):
                return n_bytes
            reason = (
                f"it was released to free memory, since snapshots retained {n_bytes:,} bytes of changed rows "
                f"(storage.{'pinned_bytes' if n_bytes > bytes_max else 'memory_bytes'})"
            )
            for pin in list(self._evictable)[: 1 + len(self._evictable) // 4]:
                self.end(pin)
                self._taken.append((pin, PinFault("over", reason)))

    def by_pin(self, reads: Sequence[Entry]) -> list[tuple[Any, list[DataEntry]]]:
        """Group reads by pin. Those of an ended pin are omitted; their client learns of it when it renews."""
        groups: dict[int, list[DataEntry]] = {}
        for each in reads:
            groups.setdefault(last_position(each), []).append(cast("DataEntry", each))
        return [(self._by_position[at], own) for at, own in groups.items() if at in self._by_position]

    def end(self, pin: PinId) -> None:
        """Release a pin and its reads, if it exists."""
        tables = self._pins.pop(pin, None)
        if tables is not None:
            del self._by_position[self._positions.pop(pin)]
            self._evictable.pop(pin, None)
            tables.close()
        for key in [key for key in self._reads if key.pin == pin]:
            del self._reads[key]

    def advance(
        self,
        fetches: tuple[FetchJob, ...],
        clock: Callable[[], float] | None,
        seconds: float,
        *,
        is_shared: bool,
    ) -> tuple[tuple[FetchJob, PinResponse], ...]:
        """Advance the fetches in turn for about `seconds`, and return the completed ones."""
        self._jobs.extend(fetches)
        budget = TimeBudget(clock, seconds, self._owed_s if is_shared else 0.0)
        replies: list[tuple[FetchJob, PinResponse]] = []
        for _ in range(len(self._jobs)):
            if not budget.allows(is_first=True):
                break
            job = self._jobs.popleft()
            answer = self._advance_job(job, budget)
            if answer is None:
                self._jobs.insert(TURNS_MAX, job)
            else:
                replies.append((job, answer))
        self._owed_s = budget.owed_s
        return tuple(replies)

    def _advance_job(self, job: FetchJob, budget: TimeBudget) -> PinResponse | None:
        """Advance one fetch; return its reply, or None if the budget ran out first."""
        fetch = job.fetch
        parameters = b"" if fetch.reader else fetch.parameters
        key = _ReadKey(
            fetch.pin, job.client, fetch.reader, fetch.shape, parameters, fetch.key_range, fetch.n_strips
        )
        if fetch.pin not in self._pins:
            return PinFault("over", "it was released")
        try:
            reply = self._next_page(self._read(key, job), fetch, budget)
        except StatementError as fault:
            reply = PinFault("invalid", str(fault))
        except RestartedError:
            reply = PinFault("restarted", "the read has lost its place")
        if isinstance(reply, PinFault) or (reply is not None and reply.strip >= fetch.n_strips):
            self._reads.pop(key, None)
        return reply

    def _next_page(
        self, read: PinnedRead, fetch: FetchPinned, budget: TimeBudget
    ) -> PinnedRows | PinFault | None:
        streaming = cast("StreamingRead", read) if hasattr(type(read), "seek") else None
        if streaming is not None:
            streaming.seek(fetch.offset, PAGE_BYTES)
        is_first = True
        while budget.allows(is_first=is_first):
            is_first = False
            if budget.spend(read.look):
                page = budget.spend(lambda: _narrowed(read.give(fetch.strip, fetch.offset, PAGE_BYTES)))
                if not isinstance(page, Strips):
                    return PinFault("read", page.text, page.key)
                return PinnedRows(*page, 0.0 if streaming is None else streaming.share_done)
        return None

    def _read(self, key: _ReadKey, job: FetchJob) -> PinnedRead:
        read, fetch = self._reads.pop(key, None), job.fetch
        if read is None and fetch.offset and isinstance(job.shape, JoinShape):
            raise RestartedError
        if read is None:
            read = self._pins[fetch.pin].read(job.shape, job.parameters, fetch.key_range, fetch.n_strips)
        self._reads[key] = read
        if len(self._reads) > READS_MAX:
            self._reads.popitem(last=False)
        return read

    def take_new_pins(self) -> tuple[tuple[PinId, PinHolding | PinFault], ...]:
        """Return the results of `take`, and the evictions, since the last call."""
        taken, self._taken = self._taken, []
        return tuple(taken)

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to do or report."""
        return not (self._jobs or self._taken or self._owed_s or self._reads)

    @property
    def is_behind(self) -> bool:
        """Whether a fetch is unfinished."""
        return bool(self._jobs)

    @property
    def n_bytes(self) -> int:
        """The memory of the reads in progress."""
        return sum(read.n_bytes for read in self._reads.values())


@dataclass(slots=True)
class PinWork:
    """A cycle's work on pins: releases, ordinary reads, then fetches for at most `target_s`.

    Attributes
    ----------
    expected_s : float
        The estimated time of `reads`.
    limits : (int, float) or None
        The arguments of `PinWorker.limit`, if it is due.
    """

    worker: PinWorker = field(default_factory=PinWorker)
    ends: tuple[PinId, ...] = ()
    fetches: tuple[FetchJob, ...] = ()
    target_s: float = 0.0
    reads: Sequence[Entry] = ()
    expected_s: float = 0.0
    limits: tuple[int, float] | None = None

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to do."""
        return not (self.ends or self.fetches or self.reads or self.limits) and self.worker.is_idle

    def is_brief(self) -> bool:
        """Whether the reads should take only milliseconds; call it only while the scan thread is idle."""
        return all(pin.is_brief(own) for pin, own in self.worker.by_pin(self.reads))

    def release(self) -> None:
        """Release the ended pins. This precedes the cycle's writes, which would copy rows for them."""
        for pin in self.ends:
            self.worker.end(pin)

    def execute(
        self, cancelled: Cancelled | None, *, defers: bool
    ) -> tuple[list[Results], list[DeferredScan]]:
        """Execute the ordinary reads; return their results and the deferred scans."""
        results: list[Results] = []
        scans: list[DeferredScan] = []
        for pin, own in self.worker.by_pin(self.reads):
            # Looked up on the class, since the adapter of a plug-in forwards any attribute.
            if defers and hasattr(type(pin), "execute_or_defer"):
                results += pin.execute_or_defer(own, cancelled)
                scans += pin.deferred()
            else:
                results += pin.execute(own, cancelled)
        return results, scans

    def run(
        self,
        engine: Engine,
        clocks: tuple[Callable[[], float] | None, Callable[[], float] | None],
        allowed_s: float | None,
        cancelled: Cancelled | None,
        *,
        defers: bool,
    ) -> PinResult:
        """Do the work after the cycle's operations, given the wall and CPU clocks.

        `allowed_s` further limits the time of fetches; it is None if the cycle had no operations.
        """
        worker, (clock, cpu_clock) = self.worker, clocks
        if self.is_empty:
            return _EMPTY_RESULT
        if self.limits is not None:
            worker.limit(engine, *self.limits)
        begin_s = 0.0 if cpu_clock is None else cpu_clock()
        results, scans = self.execute(cancelled, defers=defers)
        cpu_s = 0.0 if cpu_clock is None else cpu_clock() - begin_s
        seconds = self.target_s if allowed_s is None else min(self.target_s, allowed_s)
        replies = worker.advance(self.fetches, clock, seconds, is_shared=allowed_s is not None)
        taken = worker.take_new_pins()
        return PinResult(taken, replies, worker.is_behind, worker.n_bytes, results, scans, cpu_s)
