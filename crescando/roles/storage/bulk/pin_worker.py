"""The scan thread's side of pins: takes table snapshots and reads them page by page.

Invariants:

- A pin is taken between two operations, at its log position.
- Reads advance in steps after a cycle's operations, within a time budget, so that the process keeps serving.
- Only the scan thread changes this state.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field

from crescando.engine.base import CapabilityError, Engine, PinnedRead, PinnedTables, Strips
from crescando.engine.statement.shape import Shape
from crescando.errors import StatementError
from crescando.protocol.pins import FetchPinned, PinFault, PinHolding, PinId, PinnedRows, PinResponse
from crescando.roles.storage.bulk.migration_worker import TimeBudget
from crescando.types import ProcessId, Scope

PAGE_BYTES = 4 << 20
"""Approximate size of one reply."""

READS_MAX = 64
"""Number of reads whose matches are cached between pages. An evicted read scans again."""

TURNS_MAX = READS_MAX // 2
"""Number of fetches that take turns. The others wait, so that fetches do not evict each other's reads."""


@dataclass(frozen=True, slots=True)
class TakePin:
    """Pin tables at log position `at`, where this process owns the ranges `owned`.

    The pin is refused if existing pins already retain more than `bytes_max`.
    """

    pin: PinId
    tables: tuple[int, ...]
    owned: Scope
    at: int
    bytes_max: int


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
        The memory of the reads in progress.
    """

    taken: tuple[tuple[PinId, PinHolding | PinFault], ...] = ()
    replies: tuple[tuple[FetchJob, PinResponse], ...] = ()
    is_behind: bool = False
    n_bytes: int = 0


_EMPTY_RESULT = PinResult()

_ReadKey = tuple[PinId, bytes, bytes, tuple[int, int], int]


class PinWorker:
    """The pinned tables of one engine and the reads in progress on them."""

    def __init__(self) -> None:
        self._pins: dict[PinId, PinnedTables] = {}
        self._reads: OrderedDict[_ReadKey, PinnedRead] = OrderedDict()
        self._jobs: deque[FetchJob] = deque()
        self._taken: list[tuple[PinId, PinHolding | PinFault]] = []
        self._owed_s = 0.0

    # Steps in log order.

    def take(self, step: TakePin, engine: Engine) -> None:
        """Take a snapshot of the tables, and record their sizes or the refusal."""
        pinned_bytes = engine.statistics()["pinned_bytes"] if self._pins else 0
        if pinned_bytes > step.bytes_max:
            reason = (
                f"pinned snapshots already use {pinned_bytes:,} bytes, and the limit is {step.bytes_max:,} "
                "(storage.pinned_bytes); close unused snapshots"
            )
            self._taken.append((step.pin, PinFault("over", reason)))
            return
        try:
            pin = self._pins[step.pin] = engine.pin(step.tables)
        except CapabilityError as refusal:
            self._taken.append((step.pin, PinFault("over", str(refusal))))
            return
        sizes = [[pin.weigh(schema.id, (key_range,)) for key_range in step.owned] for schema in pin.schemas]
        holding = PinHolding(
            step.at,
            step.owned,
            pin.schemas,
            tuple(tuple(n_rows for n_rows, _ in of_table) for of_table in sizes),
            tuple(tuple(n_bytes for _, n_bytes in of_table) for of_table in sizes),
        )
        self._taken.append((step.pin, holding))

    # Work after a cycle's operations.

    def end(self, pin: PinId) -> None:
        """Release a pin and its reads, if it exists."""
        tables = self._pins.pop(pin, None)
        if tables is not None:
            tables.close()
        for key in [key for key in self._reads if key[0] == pin]:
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
        key = fetch.pin, fetch.shape, fetch.parameters, fetch.key_range, fetch.n_strips
        try:
            read = self._read(key, job)
        except KeyError:
            return PinFault("over", "it was released")
        except StatementError as fault:
            return PinFault("invalid", str(fault))
        is_first = True
        while budget.allows(is_first=is_first):
            is_first = False
            if budget.spend(read.look):
                page = budget.spend(lambda: read.give(fetch.strip, fetch.offset, PAGE_BYTES))
                if not isinstance(page, Strips):
                    del self._reads[key]
                    return PinFault("read", page.text, page.key)
                if page.strip >= fetch.n_strips:
                    del self._reads[key]
                return PinnedRows(*page)
        return None

    def _read(self, key: _ReadKey, job: FetchJob) -> PinnedRead:
        read = self._reads.pop(key, None)
        if read is None:
            fetch = job.fetch
            read = self._pins[fetch.pin].read(job.shape, job.parameters, fetch.key_range, fetch.n_strips)
        self._reads[key] = read
        if len(self._reads) > READS_MAX:
            self._reads.popitem(last=False)
        return read

    def take_new_pins(self) -> tuple[tuple[PinId, PinHolding | PinFault], ...]:
        """Return the results of `take` since the last call."""
        taken, self._taken = self._taken, []
        return tuple(taken)

    @property
    def is_idle(self) -> bool:
        """Whether there is no pin and nothing to do or report."""
        return not (self._pins or self._jobs or self._taken or self._owed_s)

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
    """A cycle's work on pins: releases, then fetches for at most `target_s`."""

    worker: PinWorker = field(default_factory=PinWorker)
    ends: tuple[PinId, ...] = ()
    fetches: tuple[FetchJob, ...] = ()
    target_s: float = 0.0

    def run(self, clock: Callable[[], float] | None, allowed_s: float | None) -> PinResult:
        """Do the work. `allowed_s` further limits its time; it is None if the cycle had no operations."""
        worker = self.worker
        if worker.is_idle and not self.fetches:
            return _EMPTY_RESULT
        for pin in self.ends:
            worker.end(pin)
        seconds = self.target_s if allowed_s is None else min(self.target_s, allowed_s)
        replies = worker.advance(self.fetches, clock, seconds, is_shared=allowed_s is not None)
        return PinResult(worker.take_new_pins(), replies, worker.is_behind, worker.n_bytes)
