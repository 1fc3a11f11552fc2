"""The scan thread's side of range transfers: exports range snapshots and fills shadow engines.

A *shadow engine* collects the rows of one incoming transfer. From the log position at which it opens, every
change to the main engine is also appended to its *replay log*. Once all chunks are imported, part of that log
is replayed in each cycle of `maintenance`. When the log is empty, the main engine adopts the rows.

After a restart, a shadow engine begins with the node's `FormerRows`. The first chunk is then `StaleBuckets`.

Invariants:

- Each write is applied to each row exactly once: by the sender before its snapshot, by replay, or by the main
  engine after adoption.
- Each cycle's work has a time budget, so that the process keeps serving; the rest waits for later cycles.
- Only the scan thread changes this state.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import TypeGuard, cast

import msgspec

from crescando.common.scopes import common, covers, cut, merged, subtract
from crescando.compute.statement.load_steps import LoadStep
from crescando.compute.statement.operations import Entry, Operations
from crescando.compute.statement.shape import Kind, Operation
from crescando.engine.base import (
    BucketSums,
    CapabilityError,
    EncodedChunk,
    EncodedImage,
    Engine,
    FormerRows,
    Image,
    ReclaimingEngine,
    Results,
    StaleBuckets,
    TidyingEngine,
    TransferChunk,
    is_segment_engine,
)
from crescando.errors import InvariantError
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.migration import TransferId
from crescando.roles.storage.feeds import Feeds
from crescando.schema import TableSchema
from crescando.types import Scope

Chunk = TransferChunk | EncodedChunk | StaleBuckets

_READ = Kind.READ

REPLAY_PACE = 2
"""The entries that are replayed for each new one, whatever the budget, so that the replay log shrinks."""

REPLAY_ENTRIES = 16
"""Limit on the entries in a replayed batch, which keeps the step short."""


class TableChange(msgspec.Struct, frozen=True):
    """A table before and after a configuration message; None where it does not exist."""

    before: TableSchema | None
    after: TableSchema | None
    position: int = -1

    def apply(self, engine: Engine) -> None:
        """Create, drop or alter the table."""
        if self.before is None and self.after is not None:
            engine.create_table(self.after)
        elif self.after is None and self.before is not None:
            engine.drop_table(self.before.id)
        elif self.after is not None:
            engine.alter_table(self.after)


class SetRanges(msgspec.Struct, frozen=True):
    """Set the engine's key ranges after a ring change, and delete the rows outside them.

    Attributes
    ----------
    owned : Scope
        The ranges that the process owns from this position on.
    wanted : Scope
        Those, and the ranges that it is receiving. Rows in them are kept.
    borders : tuple of int
        The ring positions at which ranges are split, so that they can later be moved whole.
    is_first : bool
        Whether these are the initial ranges, which need no transfer.
    """

    owned: Scope
    wanted: Scope
    borders: tuple[int, ...]
    is_first: bool = False


class OpenShadow(msgspec.Struct, frozen=True):
    """Open a shadow engine for the `missing` ranges of an incoming transfer, at log position `at`."""

    transfer_id: TransferId
    scope: Scope
    missing: Scope
    borders: tuple[int, ...]
    at: int = -1
    tables: Sequence[TableSchema] = ()


class TakeSnapshot(msgspec.Struct, frozen=True):
    """Take the range snapshot for an outgoing transfer, at log position `at`."""

    transfer_id: TransferId
    scope: Scope
    at: int


class EndTransfer(msgspec.Struct, frozen=True):
    """Release the snapshot or shadow engine of a completed or dropped transfer. Adopted rows stay."""

    transfer_id: TransferId


class ReleaseFormerRows(msgspec.Struct, frozen=True):
    """Free the rows from before a restart, since no transfer is going to use them."""


class Reclaim(msgspec.Struct, frozen=True):
    """Free the strings that aborted transfers and former rows have left in the main engine."""


Barrier = TableChange | SetRanges | OpenShadow | TakeSnapshot | EndTransfer | ReleaseFormerRows | Reclaim
"""A change to the engine that runs between two operations, at its log position."""


class ExportChunks(msgspec.Struct, frozen=True):
    """Export a snapshot's chunks from index `first` on, until they reach `bytes_max`."""

    transfer_id: TransferId
    first: int
    bytes_max: int
    held: BucketSums | None = None


class ImportChunks(msgspec.Struct, frozen=True):
    """Import chunks into a shadow engine; `late` are load chunks that the sender's snapshot lacked."""

    transfer_id: TransferId
    chunks: tuple[Chunk, ...]
    is_last: bool
    late: tuple[LoadStep, ...] = ()


class SnapshotTaken(msgspec.Struct, frozen=True):
    """The size of a range snapshot, which contains all writes before log position `at`."""

    transfer_id: TransferId
    at: int
    n_chunks: int
    n_rows: int
    n_bytes: int


class ExportedChunks(msgspec.Struct, frozen=True):
    """The result of `ExportChunks`."""

    transfer_id: TransferId
    first: int
    chunks: tuple[Chunk, ...]


class ShadowState(msgspec.Struct, frozen=True):
    """The progress of an incoming transfer.

    Attributes
    ----------
    n_imported, n_rows : int
        The imported chunks and their rows.
    log_bytes, n_logged : int
        The size of the replay log, in bytes and entries.
    is_held : bool
        Whether the main engine holds all ranges of the transfer.
    refusal : str
        Why the engine cannot receive the transfer, if it cannot.
    """

    transfer_id: TransferId
    n_imported: int
    n_rows: int
    log_bytes: int
    n_logged: int
    is_held: bool
    refusal: str = ""
    sums: BucketSums | None = None
    """Those of its former rows, once they are known."""


class TransferResult(msgspec.Struct, frozen=True):
    """The result of one cycle's work on transfers.

    Attributes
    ----------
    states : tuple of ShadowState
        One for each incoming transfer.
    replayed : tuple of Results
        The outcomes of replayed writes.
    is_behind : bool
        Whether work remains for another cycle.
    n_bytes : int
        The memory of incoming transfers, if it was measured.
    """

    snapshots: tuple[SnapshotTaken, ...] = ()
    exported: tuple[ExportedChunks, ...] = ()
    states: tuple[ShadowState, ...] = ()
    replayed: tuple[Results, ...] = ()
    is_behind: bool = False
    n_bytes: int = 0


class _ReplayEntry(msgspec.Struct):
    """An entry of a replay log: writes that were executed together, or a change of tables or ranges."""

    work: tuple[Entry, ...] | TableChange | SetRanges
    n_operations: int = 0
    n_bytes: int = 0


class _Shadow(msgspec.Struct):
    """The shadow engine, replay log and pending chunks of one incoming transfer."""

    scope: Scope
    missing: Scope
    engine: Engine | None
    """None after adoption, or if no shadow engine was opened."""
    tables: dict[int, TableSchema] = msgspec.field(default_factory=dict)
    """The schemas of its chunks."""
    log: deque[_ReplayEntry] = msgspec.field(default_factory=deque)
    log_bytes: int = 0
    chunks: deque[Chunk] = msgspec.field(default_factory=deque)
    late: deque[LoadStep] = msgspec.field(default_factory=deque)
    has_all_chunks: bool = False
    n_imported: int = 0
    n_rows: int = 0
    refusal: str = ""
    former: FormerRows | None = None
    sums: BucketSums | None = None
    comparing: Iterator[None] | None = None
    """The steps that summarize the former rows, or delete the stale ones."""
    preparation: Iterator[None] | None = None
    """The steps between the last import and the replay."""
    n_owed: int | None = None
    """The entries that the next cycle must replay; None before the replay begins."""

    @property
    def is_idle(self) -> bool:
        """Whether it has no work, because it is waiting for chunks or has no engine."""
        return self.engine is None or not (self.chunks or self.has_all_chunks or self.comparing)

    def record(self, entry: _ReplayEntry) -> None:
        """Append to the replay log, unless there is no shadow engine."""
        if self.engine is not None:
            self.log.append(entry)
            self.log_bytes += entry.n_bytes
            if self.n_owed is not None:
                self.n_owed += REPLAY_PACE


class TimeBudget:
    """The time that one cycle may spend on maintenance, or on reads of pins.

    A step can overrun the budget. The excess, `owed_s`, is deducted from the following cycles. Without a
    clock, each job advances by one step.
    """

    def __init__(self, clock: Callable[[], float] | None, seconds: float, owed_s: float = 0.0) -> None:
        self._clock = clock
        self._seconds = seconds
        self.spent_s = owed_s
        self.n_chunks = 0

    def allows(self, *, is_first: bool) -> bool:
        """Return whether there is time for a step; `is_first` if it is the job's first in this cycle."""
        return is_first if self._clock is None else self.spent_s < self._seconds

    def spend[T](self, step: Callable[[], T]) -> T:
        """Run a step and charge its time."""
        self.n_chunks += 1
        if self._clock is None:
            return step()
        begin_s = self._clock()
        result = step()
        self.spent_s += self._clock() - begin_s
        return result

    def run(self, steps: Iterator[None]) -> bool:
        """Run a job's steps while there is time, and return whether it has ended."""
        is_first = True
        while self.allows(is_first=is_first):
            if self.spend(lambda: next(steps, True)):
                return True
            is_first = False
        return False

    @property
    def owed_s(self) -> float:
        """The time spent beyond the budget."""
        return max(0.0, self.spent_s - self._seconds)


class TransferWorker:
    """The range snapshots and shadow engines of one main engine. Feeds' change logs move with the rows."""

    def __init__(self, feeds: Feeds | None = None) -> None:
        self.feeds = feeds or Feeds(StorageLimits())
        self._histories: dict[TransferId, list[TransferChunk]] = {}
        """The feed events and leases that follow each outgoing snapshot's rows."""
        self.former: FormerRows | None = None
        self._omitting: dict[TransferId, Iterator[None]] = {}
        self._stale: dict[TransferId, StaleBuckets] = {}
        """The comparisons of outgoing snapshots with their receivers' rows, and their results."""
        self._shadows: dict[TransferId, _Shadow] = {}
        self._snapshots: dict[TransferId, Image] = {}
        self._held: Scope = ()
        self._new_snapshots: list[SnapshotTaken] = []
        self._exported: list[ExportedChunks] = []
        self._replayed: list[Results] = []
        self._tidying: Iterator[None] | None = None
        self._turn = 0

    def __len__(self) -> int:
        return len(self._shadows) + len(self._snapshots)

    @property
    def held(self) -> Scope:
        """The key ranges in the main engine."""
        return self._held

    @property
    def wants_tidying(self) -> bool:
        """Whether the main engine's rows are due to move. A range snapshot would retain their old copies."""
        return self._tidying is not None and not self._snapshots

    # Steps in log order.

    def apply(self, step: Barrier, engine: Engine) -> None:
        """Execute a step between two operations."""
        match step:
            case TableChange():
                step.apply(engine)
                if schema := step.after or step.before:
                    self.feeds.alter(schema.id, step.after, step.position)
                self._record(_ReplayEntry(step))
            case SetRanges():
                self._set_ranges(step, engine)
            case OpenShadow():
                tables = {schema.id: schema for schema in step.tables}
                shadow = self._shadows[step.transfer_id] = _Shadow(step.scope, step.missing, None, tables)
                self.feeds.expect(step.missing, step.at)
                try:
                    self._open(shadow, step, engine)
                except CapabilityError as refusal:
                    shadow.refusal = str(refusal)
            case TakeSnapshot():
                try:
                    snapshot = self._snapshots[step.transfer_id] = engine.image(step.scope)
                except CapabilityError:
                    return  # The receiver runs the same engine and aborts the transfer.
                history = self._histories[step.transfer_id] = self.feeds.export(step.scope)
                n_chunks = snapshot.n_chunks + len(history)
                self._new_snapshots.append(
                    SnapshotTaken(step.transfer_id, step.at, n_chunks, snapshot.n_rows, snapshot.n_bytes)
                )
            case EndTransfer():
                if dropped := self._shadows.pop(step.transfer_id, None):
                    dropped.comparing = None  # Its reference cycle would keep the dictionaries shared.
                    if dropped.engine is not None and self.former is not None:
                        self.former.take_back(dropped.engine)
                self._omitting.pop(step.transfer_id, None)
                self._stale.pop(step.transfer_id, None)
                self._histories.pop(step.transfer_id, None)
                ended = self._snapshots.pop(step.transfer_id, None)
                if ended is not None:
                    ended.close()
            case ReleaseFormerRows():
                if self.former is not None:
                    self.former.release()
                self.former = None
            case Reclaim():
                if isinstance(engine, ReclaimingEngine):
                    engine.reclaim()

    def _open(self, shadow: _Shadow, step: OpenShadow, engine: Engine) -> None:
        def summarize(former: FormerRows) -> Iterator[None]:
            shadow.sums = yield from former.summarize(shadow.engine, step.at)
            assert shadow.engine is not None
            yield from self._prepare(shadow.engine, deque(), shadow.log)  # While the sender compares.

        ranges = cut(step.missing, step.borders)
        if ranges and self.former is not None:
            shadow.former, shadow.engine = self.former, self.former.shadow(engine, ranges)
            shadow.comparing = summarize(self.former)
        elif ranges:
            shadow.engine = engine.shadow(ranges)

    def record(self, entries: Sequence[Entry], n_bytes: int) -> None:
        """Append the writes that the main engine has just executed to every replay log."""
        if not self._shadows or all(shadow.engine is None for shadow in self._shadows.values()):
            return
        writes = tuple(writes_of(entries))
        if writes:
            self._record(_ReplayEntry(writes, sum(map(_count, writes)), n_bytes))

    def _record(self, entry: _ReplayEntry) -> None:
        for shadow in self._shadows.values():
            shadow.record(entry)

    def _set_ranges(self, step: SetRanges, engine: Engine) -> None:
        held = step.wanted if step.is_first else merged(common(step.wanted, self._held))
        if not covers(held, step.owned):
            missing = subtract(step.owned, held)
            raise InvariantError(
                f"this process now owns key ranges {missing}, which were never transferred to it"
            )
        if self.former is not None and self._held and not held:
            self.former.take_back(engine)
        self._held = held
        ranges = cut(held, step.borders)
        if can_tidy(engine):
            self._tidying = engine.tidy() if engine.set_ranges_lazily(ranges) else None
        else:
            engine.set_ranges(ranges)
        self._record(_ReplayEntry(step))

    # Maintenance.

    def advance(
        self,
        engine: Engine,
        exports: Iterable[ExportChunks],
        imports: Iterable[ImportChunks],
        operations_max: int,
        budget: TimeBudget,
    ) -> None:
        """Export, import, replay and tidy until the budget is spent.

        `engine` is the main engine, and `operations_max` the limit of a replayed batch.
        """
        for request in imports:
            shadow = self._shadows.get(request.transfer_id)
            # The transfer may have ended meanwhile.
            if shadow is not None:
                shadow.chunks.extend(request.chunks)
                shadow.late.extend(request.late)
                shadow.has_all_chunks = request.is_last
        n_steps = budget.n_chunks
        jobs: list[ExportChunks | _Shadow] = [
            *exports,
            *(shadow for shadow in self._shadows.values() if not shadow.is_idle),
        ]
        # Rotate the first job, because there may be no time for a second.
        start = self._turn % len(jobs) if jobs else 0
        for work in jobs[start:] + jobs[:start]:
            if isinstance(work, ExportChunks):
                chunks = self._export(work, engine, budget)
                self._exported.append(ExportedChunks(work.transfer_id, work.first, chunks))
            else:
                self._replayed += self._advance_shadow(work, engine, budget, operations_max)
        # A cycle that had no time for any step does not use up a turn.
        self._turn += budget.n_chunks > n_steps
        if self._tidying is not None and self.wants_tidying and budget.run(self._tidying):
            self._tidying = None

    def take_result(self, *, measures: bool) -> TransferResult:
        """Return the progress since the last call and, with `measures`, the memory use."""
        exported, self._exported = self._exported, []
        replayed, self._replayed = self._replayed, []
        snapshots, self._new_snapshots = tuple(self._new_snapshots), []
        return TransferResult(
            snapshots,
            tuple(exported),
            tuple(self._state(transfer_id, shadow) for transfer_id, shadow in self._shadows.items()),
            tuple(replayed),
            any(not shadow.is_idle for shadow in self._shadows.values()),
            sum(map(_bytes_of, self._shadows.values())) if measures else 0,
        )

    def _export(self, request: ExportChunks, engine: Engine, budget: TimeBudget) -> tuple[Chunk, ...]:
        transfer_id, at = request.transfer_id, request.first
        snapshot = self._snapshots.get(transfer_id)
        if snapshot is None:
            return ()
        if request.held is not None:
            if at == 0:
                steps = self._omitting.setdefault(transfer_id, self._omit(transfer_id, request.held, engine))
                return (self._stale[transfer_id],) if budget.run(steps) else ()
            at -= 1
        read = cast(EncodedImage, snapshot).encoded_chunk if is_segment_engine(engine) else snapshot.chunk
        chunks, n_bytes, history = list[Chunk](), 0, self._histories[transfer_id]
        while at < snapshot.n_chunks + len(history) and n_bytes < request.bytes_max:
            if not budget.allows(is_first=not chunks):
                break
            is_rows = at < snapshot.n_chunks
            chunks.append(budget.spend(partial(read, at)) if is_rows else history[at - snapshot.n_chunks])
            n_bytes, at = n_bytes + chunks[-1].n_bytes, at + 1
        return tuple(chunks)

    def _omit(self, transfer_id: TransferId, held: BucketSums, engine: Engine) -> Iterator[None]:
        self._stale[transfer_id] = StaleBuckets({})
        if is_segment_engine(engine):
            self._stale[transfer_id] = yield from cast(EncodedImage, self._snapshots[transfer_id]).omit(held)

    def _advance_shadow(
        self, shadow: _Shadow, engine: Engine, budget: TimeBudget, operations_max: int
    ) -> Iterable[Results]:
        """Import pending chunks, then replay the log, and adopt the rows once it is empty."""
        target = shadow.engine
        assert target is not None
        is_first = True
        if shadow.comparing is not None:
            if budget.run(shadow.comparing):
                shadow.comparing = None
            return ()
        while shadow.chunks and shadow.comparing is None and budget.allows(is_first=is_first):
            chunk = shadow.chunks.popleft()
            budget.spend(partial(self._import, chunk, shadow, engine))
            shadow.n_imported += 1
            shadow.n_rows += chunk.n_rows
            is_first = False
        if shadow.chunks or shadow.comparing or not shadow.has_all_chunks:
            return ()
        if shadow.n_owed is None:
            shadow.preparation = shadow.preparation or self._prepare(target, shadow.late, shadow.log)
            if not budget.run(shadow.preparation):
                return ()
            shadow.n_owed = 0
        replayed: list[Results] = []
        n_left_max, shadow.n_owed, is_first = len(shadow.log) - shadow.n_owed, 0, True
        while shadow.log and (len(shadow.log) > n_left_max or budget.allows(is_first=is_first)):
            is_followed = bool(self.feeds.followed)
            if is_followed:
                self.feeds.capture(target)
            replayed += budget.spend(partial(_replay, shadow, target, operations_max))
            if is_followed:
                self.feeds.collect(target)
            is_first = False
        if not shadow.log:
            engine.adopt(target)
            shadow.engine = None
            self._held = merged((*self._held, *shadow.missing))
        return replayed

    def _import(self, chunk: Chunk, shadow: _Shadow, engine: Engine) -> None:
        target = shadow.engine
        assert target is not None
        if isinstance(chunk, StaleBuckets):
            assert shadow.former is not None
            assert shadow.sums is not None
            shadow.comparing = shadow.former.delete(target, shadow.sums, chunk)
        elif isinstance(chunk, TransferChunk):
            if chunk.history:
                self.feeds.import_chunk(chunk, engine)
            else:
                target.import_chunk(chunk)
        elif not chunk.n_rows:
            return  # The former rows include all that this chunk would have had.
        elif is_segment_engine(target):
            target.import_chunk(chunk)
        else:
            target.import_chunk(chunk.decoded(shadow.tables[chunk.table]))

    def _prepare(self, target: Engine, late: deque[LoadStep], log: deque[_ReplayEntry]) -> Iterator[None]:
        """Do in steps what would otherwise lengthen the first replay, or a client's first operation."""
        while late:
            # These belong in the snapshot, so they precede the replay log.
            self._replayed += target.execute((late.popleft(),))
            yield
        if can_tidy(target):
            writes = (each for entry in log if isinstance(entry.work, tuple) for each in entry.work)
            yield from target.tidy({x.shape.table for x in writes if isinstance(x, (Operation, Operations))})

    def _state(self, transfer_id: TransferId, shadow: _Shadow) -> ShadowState:
        is_held = shadow.engine is None and covers(self._held, shadow.scope)
        return ShadowState(
            transfer_id,
            shadow.n_imported,
            shadow.n_rows,
            shadow.log_bytes,
            len(shadow.log),
            is_held,
            shadow.refusal,
            shadow.sums,
        )


def can_tidy(engine: object) -> TypeGuard[TidyingEngine]:
    """Return whether an engine can rearrange its rows in steps."""
    # Looked up on the class, since the adapter of a plug-in forwards any attribute.
    return hasattr(type(engine), "set_ranges_lazily")


def _bytes_of(shadow: _Shadow) -> int:
    rows = 0 if shadow.engine is None else shadow.engine.statistics()["bytes"]
    return rows + shadow.log_bytes + sum(chunk.n_bytes for chunk in shadow.chunks)


def _replay(shadow: _Shadow, engine: Engine, operations_max: int) -> list[Results]:
    """Replay the next batch of writes, and any changes of tables or ranges before it."""
    batch: list[Entry] = []
    n_operations = 0
    for _ in range(min(len(shadow.log), REPLAY_ENTRIES)):
        first = shadow.log[0]
        if isinstance(first.work, tuple):
            if batch and n_operations + first.n_operations > operations_max:
                break
            batch += first.work
            n_operations += first.n_operations
        elif batch:
            break
        elif isinstance(first.work, SetRanges):
            engine.set_ranges(cut(shadow.missing, first.work.borders))
        else:
            first.work.apply(engine)
        shadow.log_bytes -= first.n_bytes
        shadow.log.popleft()
    return engine.execute(batch) if batch else []


def writes_of(entries: Iterable[Entry]) -> Iterable[Entry]:
    """Yield the entries that are not reads, in order."""
    for entry in entries:
        if isinstance(entry, LoadStep) or entry.shape.kind is not _READ:
            yield entry


def _count(entry: Entry) -> int:
    return len(entry) if isinstance(entry, Operations) else 1
