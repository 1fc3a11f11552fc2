"""The scan thread's side of pins: takes table snapshots, reads them and bounds their memory.

Invariants:

- A pin is taken between two operations, at its log position.
- Reads advance in steps after a cycle's operations, within a time budget, so that the process keeps serving.
- Yielding pins (see `pins`) are evicted, oldest first, before they cause the refusal of a pin or a write.
- A *streamed* pin, which is that of a transaction or statement whose result is read in pages, causes no
  refusal: what it retains counts as the memory of a query, as its whole result would.
- Where another pin would be evicted, a streamed one keeps the smaller of its snapshot and its remaining
  pages. A result is lost only if the process is out of memory.
- Only the scan thread changes this state.

For example, a cursor has 30 MB left to fetch, and the process is at its watermark. An update makes the pin
retain 5 MB, and it stays. Further updates raise that to 40 MB, so the worker computes the 30 MB of pages and
releases the snapshot. Fetches then return those pages, and only new reads find that the pin has ended.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

import msgspec

from crescando.catalog.hidden import without_hidden_columns
from crescando.common.lazy import lazy_import
from crescando.compute.statement.operations import DataEntry, Entry, last_position
from crescando.compute.statement.shape import JoinShape, Shape
from crescando.engine.base import (
    Cancelled,
    CapabilityError,
    DeferredScan,
    Engine,
    PinnedRead,
    PinnedTables,
    Results,
)
from crescando.engine.memory import UNRESERVED_BYTES
from crescando.errors import StatementError
from crescando.roles.protocol.pins import FetchPinned, PinFault, PinHolding, PinId, PinResponse
from crescando.roles.storage.bulk.migration_worker import TimeBudget
from crescando.schema import TableSchema
from crescando.types import KeyRange, ProcessId, Scope

if TYPE_CHECKING:
    from crescando.roles.storage.bulk import paged_read
    from crescando.roles.storage.bulk.paged_read import PagedRead
else:
    lazy_import(globals(), "crescando.roles.storage.bulk", "paged_read")

READS_MAX = 64
"""Number of reads whose matches are cached between pages. An evicted read scans again."""

TURNS_MAX = READS_MAX // 2
"""Number of fetches that take turns. The others wait, so that fetches do not evict each other's reads."""

MARGIN_BYTES = 32 << 20
"""The remaining pages of a streamed pin may use this much of the memory that queries leave to writes."""

MEMORY_HINT = "end snapshots sooner, or raise storage.memory_bytes"
_RETAINED_HINT = "end snapshots sooner, or raise storage.pinned_bytes"

_PROBED_SHARE = 1 / 8
"""Pages are computed up to this share of what a pin retains, whatever the estimate of the rest. That is far
too high if a filter matches only the first rows."""


class StreamedTables(PinnedTables, Protocol):
    """The pins of an engine that has ``pin_paged`` and ``streamed_bytes``; see `engine.scan.pins`."""

    def begin_streaming(self) -> None:
        """Stop counting what it retains as stored rows. A pin from ``pin_paged`` never did."""
        ...

    def narrow(self, shapes: Sequence[Shape]) -> bool:
        """Release what some reads do not need; return False if a part of that must be repeated later."""
        ...

    def retained_bytes(self) -> int:
        """Return the memory that it holds and the live tables do not use. Other pins may hold it too."""
        ...

    def available_bytes(self) -> int:
        """Return the memory that a large query could use now, which may be negative."""
        ...

    def is_out_of_memory(self) -> bool:
        """Return whether the process would refuse even a small query."""
        ...

    def deferred(self) -> Sequence[DeferredScan]:
        """Return the scans of its ordinary reads."""
        ...


class BlockedTables(PinnedTables, Protocol):
    """The pins of an engine that tells a backup which rows have changed; see `engine.storage.row_blocks`."""

    def list_blocks(self, table: int, key_range: KeyRange, salt: bytes) -> tuple[bytes, ...]:
        """Return the stamp of each block of a key range. Call it before any write follows the pin."""
        ...

    def read_block(
        self, shape: Shape, parameters: tuple[Any, ...], key_range: KeyRange, block: int
    ) -> PinnedRead:
        """Start a read of one of those blocks."""
        ...


class TakePin(msgspec.Struct, frozen=True):
    """Pin tables at log position `at`, where this process owns the ranges `owned`.

    The pin is refused if existing pins already retain more than `bytes_max`. With `staged`, a load's id,
    table and column ids, it has the rows of that load instead. If it `is_paged`, it serves one statement.
    With a `salt`, its holding lists its blocks.
    """

    pin: PinId
    tables: tuple[int, ...]
    owned: Scope
    at: int
    bytes_max: int
    is_transactional: bool = False
    staged: tuple[str, TableSchema, tuple[int, ...]] | None = None
    is_paged: bool = False
    salt: bytes = b""


class FetchJob(msgspec.Struct, frozen=True):
    """A client's request for a page of a pinned table, with its decoded shape and parameters."""

    client: ProcessId
    request: int
    fetch: FetchPinned
    shape: Shape
    parameters: tuple[object, ...]


class PinResult(msgspec.Struct, frozen=True):
    """The result of one cycle's work on pins.

    Attributes
    ----------
    is_behind : bool
        Whether work remains for another cycle.
    n_bytes : int
        The memory of the fetches in progress.
    detached : tuple of (PinId, str)
        The pins that have released their snapshots but still have pages to return, with the reason.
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
    detached: tuple[tuple[PinId, str], ...] = ()


_EMPTY_RESULT = PinResult()


class _ReadKey(NamedTuple):
    pin: PinId
    client: ProcessId
    reader: int
    shape: bytes
    parameters: bytes
    key_range: KeyRange
    n_strips: int
    block: int | None


class _Excess(NamedTuple):
    """The memory that a streamed pin retains beyond a limit, and the reason to give if it is released."""

    n_bytes: int
    reason: str


def _is_worth_draining(reads: Sequence[PagedRead], retained_bytes: int, room: int) -> bool:
    """Return whether the remaining pages of some reads may fit, and be smaller than their snapshot."""
    if room <= 0 or any(each.has_lost_place for each in reads):
        return False
    ahead_bytes = sum(each.ahead_bytes for each in reads)
    if ahead_bytes < _PROBED_SHARE * retained_bytes:
        return True
    missing_bytes = sum(each.missing_bytes for each in reads)
    return missing_bytes <= room and ahead_bytes + missing_bytes <= retained_bytes


def _released(n_bytes: int, hint: str) -> str:
    return (
        f"it was released to free memory, since snapshots retained {n_bytes:,} bytes of changed rows ({hint})"
    )


class PinWorker:
    """The pinned tables of one engine and the reads in progress on them."""

    def __init__(self) -> None:
        self._pins: dict[PinId, PinnedTables] = {}
        self._by_position: dict[int, PinnedTables] = {}
        self._positions: dict[PinId, int] = {}
        self._evictable: dict[PinId, None] = {}
        """The yielding pins that are not streamed, oldest first."""
        self._streamed: dict[PinId, StreamedTables] = {}
        self._paged: set[PinId] = set()
        self._draining: dict[PinId, _Excess] = {}
        """The streamed pins whose remaining pages are to replace their snapshots."""
        self._narrowing: dict[PinId, Sequence[Shape]] = {}
        """The pins that have yet to release what the reads of their streams do not need."""
        self._detached: list[tuple[PinId, str]] = []
        self._reads: OrderedDict[_ReadKey, PagedRead] = OrderedDict()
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
        # Looked up on the class, since the adapter of a plug-in forwards any attribute.
        is_paged = step.is_paged and hasattr(type(engine), "pin_paged")
        try:
            if step.staged:
                pin = engine.pin_staged(*step.staged, step.owned)
            else:
                pin = cast("Any", engine).pin_paged(step.tables) if is_paged else engine.pin(step.tables)
        except CapabilityError as refusal:
            self._taken.append((step.pin, PinFault("over", str(refusal))))
            return
        self._pins[step.pin], self._by_position[step.at], self._positions[step.pin] = pin, pin, step.at
        if is_paged:
            self._streamed[step.pin] = cast("StreamedTables", pin)
            self._paged.add(step.pin)
        elif step.is_transactional and step.staged is None:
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
        if step.salt and hasattr(type(pin), "list_blocks"):
            list_blocks = cast("BlockedTables", pin).list_blocks
            blocks = tuple(tuple(list_blocks(x.id, each, step.salt) for each in step.owned) for x in weighed)
            holding = msgspec.structs.replace(holding, blocks=blocks)
        self._taken.append((step.pin, holding))

    # Work after a cycle's operations.

    def let_yield(self, pins: Sequence[PinId]) -> None:
        """Evict these pins too when memory is short. Since they are idle, they precede the others."""
        self._evictable = dict.fromkeys(each for each in pins if each in self._pins) | self._evictable

    def narrow(self, requested: Sequence[tuple[PinId, Sequence[Shape]]] = ()) -> None:
        """Narrow the requested pins to the reads of their streams, and continue with earlier ones."""
        for pin, shapes in requested:
            if hasattr(type(self._pins.get(pin)), "narrow"):
                self._narrowing[pin] = shapes
        for pin, shapes in list(self._narrowing.items()):
            if cast("StreamedTables", self._pins[pin]).narrow(shapes):
                del self._narrowing[pin]

    def streamed_bytes(self, engine: Engine) -> int:
        """Return the memory that only streamed pins retain."""
        return int(cast("Any", engine).streamed_bytes()) if self._streamed else 0

    def limit(self, engine: Engine, bytes_max: int, total_max: float = inf) -> int:
        """Evict yielding pins while pins retain too much; return what those not streamed retain.

        That is more than `bytes_max`, or any if the engine as a whole uses more than `total_max`.
        """
        while True:
            statistics, streamed_bytes = engine.statistics(), self.streamed_bytes(engine)
            n_bytes = statistics["pinned_bytes"] - streamed_bytes
            if not self._evictable or not (
                n_bytes > bytes_max or (n_bytes and statistics["bytes"] > total_max)
            ):
                break
            hint = _RETAINED_HINT if n_bytes > bytes_max else MEMORY_HINT
            for pin in list(self._evictable)[: 1 + len(self._evictable) // 4]:
                self._evict(pin, _released(n_bytes, hint))
        if streamed_bytes and statistics["pinned_bytes"] > bytes_max:
            self._limit_streams(_RETAINED_HINT)
        elif streamed_bytes and statistics["bytes"] + streamed_bytes > total_max:
            self._limit_streams(MEMORY_HINT)
        return n_bytes

    def _limit_streams(self, hint: str) -> None:
        """Replace the snapshots of streamed pins by their remaining pages, where that frees memory."""
        for pin, tables in list(self._streamed.items()):
            if (n_bytes := tables.retained_bytes()) <= UNRESERVED_BYTES:
                continue
            if tables.is_out_of_memory():
                self._evict(pin, _released(n_bytes, "the process is out of memory; see CRESCANDO_MEMORY"))
            else:
                self._draining[pin] = _Excess(n_bytes, _released(n_bytes, hint))

    def _drain(self, pin: PinId, excess: _Excess, budget: TimeBudget) -> bool:
        """Compute the remaining pages of a pin and release its snapshot; return False to continue later."""
        tables, reads = self._streamed[pin], [read for key, read in self._reads.items() if key.pin == pin]
        is_first = True
        while unfinished := [each for each in reads if not each.is_complete]:
            if not _is_worth_draining(reads, excess.n_bytes, tables.available_bytes() + MARGIN_BYTES):
                return True
            if not budget.allows(is_first=is_first):
                return False
            is_first = False
            unfinished[0].read_ahead(budget)
        if pin in self._paged and tables.deferred():  # A transaction needs the digest of the result.
            return True
        if reads:
            self._close(pin)
            self._detached.append((pin, excess.reason))
        else:
            self._evict(pin, excess.reason)
        return True

    def _evict(self, pin: PinId, reason: str) -> None:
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
        self._close(pin)
        for key in [key for key in self._reads if key.pin == pin]:
            del self._reads[key]

    def _close(self, pin: PinId) -> None:
        tables = self._pins.pop(pin, None)
        if tables is not None:
            del self._by_position[self._positions.pop(pin)]
            self._evictable.pop(pin, None)
            self._streamed.pop(pin, None)
            self._draining.pop(pin, None)
            self._narrowing.pop(pin, None)
            self._paged.discard(pin)
            tables.close()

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
        # A read that is yet to begin would lose its snapshot.
        for pin, excess in list(self._draining.items()):
            if not any(job.fetch.pin == pin for job in self._jobs) and self._drain(pin, excess, budget):
                self._draining.pop(pin, None)
        self._owed_s = budget.owed_s
        return tuple(replies)

    def _advance_job(self, job: FetchJob, budget: TimeBudget) -> PinResponse | None:
        """Advance one fetch; return its reply, or None if the budget ran out first."""
        fetch = job.fetch
        parameters = b"" if fetch.reader else fetch.parameters
        key = _ReadKey(
            fetch.pin,
            job.client,
            fetch.reader,
            fetch.shape,
            parameters,
            fetch.key_range,
            fetch.n_strips,
            fetch.block,
        )
        if key in self._reads:
            self._reads.move_to_end(key)
        elif fetch.pin not in self._pins:
            return PinFault("over", "it was released")
        elif fetch.offset and isinstance(job.shape, JoinShape):
            return paged_read.RESTARTED
        else:
            try:
                self._begin_read(key, job)
            except StatementError as fault:
                return PinFault("invalid", str(fault))
        reply = self._reads[key].reply(fetch, budget)
        if isinstance(reply, PinFault) or (reply is not None and reply.strip >= fetch.n_strips):
            del self._reads[key]
        return reply

    def _begin_read(self, key: _ReadKey, job: FetchJob) -> None:
        pin, tables = key.pin, self._pins[key.pin]
        if key.block is None:
            read = tables.read(job.shape, job.parameters, key.key_range, key.n_strips)
        elif hasattr(type(tables), "read_block") and key.n_strips == 1:
            read = cast("BlockedTables", tables).read_block(
                job.shape, job.parameters, key.key_range, key.block
            )
        else:
            raise StatementError("the pin has no such block")
        if pin in self._evictable and hasattr(type(tables), "begin_streaming"):
            del self._evictable[pin]
            self._streamed[pin] = cast("StreamedTables", tables)
            self._streamed[pin].begin_streaming()
        cached = [each for each, earlier in self._reads.items() if not earlier.is_kept]
        if len(cached) >= READS_MAX:
            del self._reads[cached[0]]
        self._reads[key] = paged_read.PagedRead(read, key.n_strips, is_kept=pin in self._paged)

    def take_detached(self) -> tuple[tuple[PinId, str], ...]:
        """Return `PinResult.detached` since the last call."""
        detached, self._detached = self._detached, []
        return tuple(detached)

    def take_new_pins(self) -> tuple[tuple[PinId, PinHolding | PinFault], ...]:
        """Return the results of `take`, and the evictions, since the last call."""
        taken, self._taken = self._taken, []
        return tuple(taken)

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to do or report."""
        return not (self._jobs or self._taken or self._owed_s or self._reads or self._draining)

    @property
    def is_behind(self) -> bool:
        """Whether a fetch, or the computation of a pin's remaining pages, is unfinished."""
        return bool(self._jobs or self._draining)

    @property
    def n_bytes(self) -> int:
        """The memory of the reads in progress."""
        return sum(read.n_bytes for read in self._reads.values())


class PinWork(msgspec.Struct):
    """A cycle's work on pins: releases, ordinary reads, then fetches for at most `target_s`.

    Attributes
    ----------
    expected_s : float
        The estimated time of `reads`.
    limits : (int, float) or None
        The arguments of `PinWorker.limit`, if it is due.
    narrowings, yielding : tuple
        The arguments of `PinWorker.narrow` and `PinWorker.let_yield`.
    """

    worker: PinWorker = msgspec.field(default_factory=PinWorker)
    ends: tuple[PinId, ...] = ()
    fetches: tuple[FetchJob, ...] = ()
    target_s: float = 0.0
    reads: Sequence[Entry] = ()
    expected_s: float = 0.0
    limits: tuple[int, float] | None = None
    narrowings: tuple[tuple[PinId, Sequence[Shape]], ...] = ()
    yielding: tuple[PinId, ...] = ()

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to do."""
        has_requests = self.ends or self.fetches or self.reads or self.limits or self.narrowings
        return not (has_requests or self.yielding) and self.worker.is_idle

    def is_brief(self) -> bool:
        """Whether the reads should take only milliseconds; call it only while the scan thread is idle."""
        return all(pin.is_brief(own) for pin, own in self.worker.by_pin(self.reads))

    def release(self) -> None:
        """Release the ended pins. This precedes the cycle's writes, which would copy rows for them."""
        for pin in self.ends:
            self.worker.end(pin)
        if self.yielding:
            self.worker.let_yield(self.yielding)
        if self.narrowings:
            self.worker.narrow(self.narrowings)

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
            worker.narrow()
            worker.limit(engine, *self.limits)
        begin_s = 0.0 if cpu_clock is None else cpu_clock()
        results, scans = self.execute(cancelled, defers=defers)
        cpu_s = 0.0 if cpu_clock is None else cpu_clock() - begin_s
        seconds = self.target_s if allowed_s is None else min(self.target_s, allowed_s)
        replies = worker.advance(self.fetches, clock, seconds, is_shared=allowed_s is not None)
        taken, detached = worker.take_new_pins(), worker.take_detached()
        return PinResult(taken, replies, worker.is_behind, worker.n_bytes, results, scans, cpu_s, detached)
