"""The scan thread's side of range transfers: exports range snapshots and fills shadow engines.

A *shadow engine* collects the rows of one incoming transfer. From the log position at which it opens, every
change to the main engine is also appended to its *replay log*. Once all chunks are imported, part of that log
is replayed after each cycle. When the log is empty, the main engine adopts the rows.

Invariants:

- Each write is applied to each row exactly once: by the sender before its snapshot, by replay, or by the main
  engine after adoption.
- The work per cycle is bounded, so that the process keeps serving.
- Only the scan thread changes this state.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

from crescando.engine.base import CapabilityError, Engine, Image, Piece, Results
from crescando.engine.statement.load_steps import LoadStep
from crescando.engine.statement.operations import Entry, Interleaved, Operations
from crescando.engine.statement.shape import Kind
from crescando.errors import InvariantError
from crescando.protocol.migration import CopyId
from crescando.roles.limits import StorageLimits
from crescando.roles.storage.feeds import Feeds
from crescando.schema import TableSchema
from crescando.scopes import common, covers, cut, merged, subtract
from crescando.types import Scope

T = TypeVar("T")

_READ = Kind.READ

REPLAYS_MIN = 2
"""Minimum number of batches replayed after each cycle. A cycle adds at most one, so the log always shrinks.
"""


@dataclass(frozen=True, slots=True)
class TableChange:
    """A table before and after a configuration message; None where it does not exist."""

    before: TableSchema | None
    after: TableSchema | None

    def carry_out(self, engine: Engine) -> None:
        """Create, drop or alter the table."""
        if self.before is None and self.after is not None:
            engine.create_table(self.after)
        elif self.after is None and self.before is not None:
            engine.drop_table(self.before.id)
        elif self.after is not None:
            engine.alter_table(self.after)


@dataclass(frozen=True, slots=True)
class Recut:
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


@dataclass(frozen=True, slots=True)
class OpenArea:
    """Open a shadow engine for the `missing` ranges of an incoming transfer, at log position `at`."""

    copy: CopyId
    scope: Scope
    missing: Scope
    borders: tuple[int, ...]
    at: int = -1


@dataclass(frozen=True, slots=True)
class TakeImage:
    """Take the range snapshot for an outgoing transfer, at log position `at`."""

    copy: CopyId
    scope: Scope
    at: int


@dataclass(frozen=True, slots=True)
class EndCopy:
    """Release the snapshot or shadow engine of a completed or dropped transfer. Adopted rows stay."""

    copy: CopyId


Barrier = TableChange | Recut | OpenArea | TakeImage | EndCopy
"""A change to the engine that runs between two operations, at its log position."""


@dataclass(frozen=True, slots=True)
class Make:
    """Export a snapshot's chunks from index `first` on, until they reach `bytes_max`."""

    copy: CopyId
    first: int
    bytes_max: int


@dataclass(frozen=True, slots=True)
class Hand:
    """Import chunks into a shadow engine; `late` are load chunks that the sender's snapshot lacked."""

    copy: CopyId
    pieces: tuple[Piece, ...]
    is_last: bool
    late: tuple[LoadStep, ...] = ()


@dataclass(frozen=True, slots=True)
class ImageTaken:
    """The size of a range snapshot, which contains all writes before log position `at`."""

    copy: CopyId
    at: int
    n_pieces: int
    n_rows: int
    n_bytes: int


@dataclass(frozen=True, slots=True)
class Made:
    """The result of `ExportChunks`."""

    copy: CopyId
    first: int
    pieces: tuple[Piece, ...]


@dataclass(frozen=True, slots=True)
class AreaState:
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

    copy: CopyId
    n_taken: int
    n_rows: int
    log_bytes: int
    n_logged: int
    is_held: bool
    refusal: str = ""


@dataclass(frozen=True, slots=True)
class Moved:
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

    images: tuple[ImageTaken, ...] = ()
    made: tuple[Made, ...] = ()
    states: tuple[AreaState, ...] = ()
    replayed: tuple[Results, ...] = ()
    is_behind: bool = False
    n_bytes: int = 0


@dataclass(slots=True)
class _Logged:
    """An entry of a replay log: writes that were executed together, or a change of tables or ranges."""

    work: tuple[Entry, ...] | TableChange | Recut
    n_operations: int = 0
    n_bytes: int = 0


@dataclass(slots=True)
class _Area:
    """The shadow engine, replay log and pending chunks of one incoming transfer."""

    scope: Scope
    missing: Scope
    engine: Engine | None
    """None after adoption, or if no shadow engine was opened."""
    log: deque[_Logged] = field(default_factory=deque)
    log_bytes: int = 0
    pieces: deque[Piece] = field(default_factory=deque)
    late: deque[LoadStep] = field(default_factory=deque)
    is_whole: bool = False
    n_taken: int = 0
    n_rows: int = 0
    refusal: str = ""

    @property
    def is_idle(self) -> bool:
        """Whether it has no work, because it is waiting for chunks or has no engine."""
        return self.engine is None or not (self.pieces or self.is_whole)

    def note(self, logged: _Logged) -> None:
        """Append to the replay log, unless there is no shadow engine."""
        if self.engine is not None:
            self.log.append(logged)
            self.log_bytes += logged.n_bytes


class Budget:
    """The time that one cycle may spend on transfers, or on reads of pins.

    A step can overrun the budget. The excess, `owed_s`, is deducted from the following cycles. Without a
    clock, each job advances by one step.
    """

    def __init__(self, clock: Callable[[], float] | None, seconds: float, owed_s: float = 0.0) -> None:
        self._clock = clock
        self._seconds = seconds
        self._begin_s = 0.0 if clock is None else clock()
        self._spent_s = owed_s
        self.n_pieces = 0

    def allows(self, *, is_first: bool) -> bool:
        """Return whether there is time for a step; `is_first` if it is the job's first in this cycle."""
        return is_first if self._clock is None else self._spent_s < self._seconds

    def spend(self, step: Callable[[], T]) -> T:
        """Run a step and charge its time."""
        self.n_pieces += 1
        if self._clock is None:
            return step()
        begin_s = self._clock()
        done = step()
        self._spent_s += self._clock() - begin_s
        return done

    @property
    def is_left(self) -> bool:
        """Whether there is time to replay more than `REPLAYS_MIN` batches."""
        return self._clock is not None and self._clock() < self._begin_s + self._seconds

    @property
    def owed_s(self) -> float:
        """The time spent beyond the budget."""
        return max(0.0, self._spent_s - self._seconds)


class Areas:
    """The range snapshots and shadow engines of one main engine. Feeds' change logs move with the rows."""

    def __init__(self, feeds: Feeds | None = None) -> None:
        self.feeds = feeds or Feeds(StorageLimits())
        self._histories: dict[CopyId, list[Piece]] = {}
        self._areas: dict[CopyId, _Area] = {}
        self._images: dict[CopyId, Image] = {}
        self._held: Scope = ()
        self._taken: list[ImageTaken] = []
        self._turn = 0
        self._owed_s = 0.0

    def __len__(self) -> int:
        return len(self._areas) + len(self._images)

    @property
    def held(self) -> Scope:
        """The key ranges in the main engine."""
        return self._held

    # Steps in log order.

    def carry_out(self, step: Barrier, engine: Engine) -> None:
        """Execute a step between two operations."""
        match step:
            case TableChange():
                step.carry_out(engine)
                if schema := step.after or step.before:
                    self.feeds.alter(schema.id, step.after)
                self._note(_Logged(step))
            case Recut():
                self._recut(step, engine)
            case OpenArea():
                area = self._areas[step.copy] = _Area(step.scope, step.missing, None)
                self.feeds.expect(step.missing, step.at)
                try:
                    area.engine = engine.beside(cut(step.missing, step.borders)) if step.missing else None
                except CapabilityError as refusal:
                    area.refusal = str(refusal)
            case TakeImage():
                try:
                    image = self._images[step.copy] = engine.image(step.scope)
                except CapabilityError:
                    return  # The receiver runs the same engine and aborts the transfer.
                history = self._histories[step.copy] = self.feeds.export(step.scope)
                n_pieces = image.n_pieces + len(history)
                self._taken.append(ImageTaken(step.copy, step.at, n_pieces, image.n_rows, image.n_bytes))
            case EndCopy():
                self._areas.pop(step.copy, None)
                self._histories.pop(step.copy, None)
                sent = self._images.pop(step.copy, None)
                if sent is not None:
                    sent.close()

    def note(self, entries: Sequence[Entry], n_bytes: int) -> None:
        """Append the writes that the main engine has just executed to every replay log."""
        if not self._areas or all(area.engine is None for area in self._areas.values()):
            return
        writes = tuple(writes_of(entries))
        if writes:
            self._note(_Logged(writes, sum(map(_count, writes)), n_bytes))

    def _note(self, logged: _Logged) -> None:
        for area in self._areas.values():
            area.note(logged)

    def _recut(self, step: Recut, engine: Engine) -> None:
        held = step.wanted if step.is_first else merged(common(step.wanted, self._held))
        if not covers(held, step.owned):
            lacking = subtract(step.owned, held)
            raise InvariantError(
                f"this process now owns key ranges {lacking}, which were never transferred to it"
            )
        self._held = held
        engine.set_arcs(cut(held, step.borders))
        self._note(_Logged(step))

    # Work after a cycle's operations.

    def budget(self, clock: Callable[[], float] | None, seconds: float, *, is_shared: bool) -> Budget:
        """Return a cycle's budget. Earlier overruns count only if the cycle is shared with operations."""
        return Budget(clock, seconds, self._owed_s if is_shared else 0.0)

    def advance(
        self,
        engine: Engine,
        makes: Iterable[Make],
        hands: Iterable[Hand],
        budget: Budget,
        operations_max: int,
        weighs: bool,
    ) -> Moved:
        """Export, import and replay until the budget is spent.

        `engine` is the main engine, and `operations_max` the limit of a replayed batch. With `measures`, the
        result includes the memory use.
        """
        for hand in hands:
            area = self._areas.get(hand.copy)
            # The transfer may have ended meanwhile.
            if area is not None:
                area.pieces.extend(hand.pieces)
                area.late.extend(hand.late)
                area.is_whole = hand.is_last
        made: list[Made] = []
        replayed: list[Results] = []
        busy: list[Make | _Area] = [*makes, *(area for area in self._areas.values() if not area.is_idle)]
        # Rotate the first job, because there may be no time for a second.
        start = self._turn % len(busy) if busy else 0
        for work in busy[start:] + busy[:start]:
            if isinstance(work, Make):
                made.append(Made(work.copy, work.first, self._make(work, budget)))
            else:
                replayed += self._advance(work, engine, budget, operations_max)
        # A cycle that had no time for any step does not use up a turn.
        self._turn += bool(budget.n_pieces)
        self._owed_s = budget.owed_s
        images, self._taken = tuple(self._taken), []
        return Moved(
            images,
            tuple(made),
            tuple(self._state(copy, area) for copy, area in self._areas.items()),
            tuple(replayed),
            any(not area.is_idle for area in self._areas.values()),
            sum(map(_bytes_of, self._areas.values())) if weighs else 0,
        )

    def _make(self, make: Make, budget: Budget) -> tuple[Piece, ...]:
        image = self._images.get(make.copy)
        pieces: list[Piece] = []
        if image is not None:
            n_bytes, history = 0, self._histories[make.copy]
            while (at := make.first + len(pieces)) < image.n_pieces + len(
                history
            ) and n_bytes < make.bytes_max:
                if not budget.allows(is_first=not pieces):
                    break
                is_rows = at < image.n_pieces
                pieces.append(
                    budget.spend(partial(image.piece, at)) if is_rows else history[at - image.n_pieces]
                )
                n_bytes += pieces[-1].n_bytes
        return tuple(pieces)

    def _advance(self, area: _Area, engine: Engine, budget: Budget, operations_max: int) -> Iterable[Results]:
        """Import pending chunks, then replay the log, and adopt the rows once it is empty."""
        beside = area.engine
        assert beside is not None
        is_first = True
        while area.pieces and budget.allows(is_first=is_first):
            piece = area.pieces.popleft()
            budget.spend(
                partial(self.feeds.take_in, piece, engine)
                if piece.history
                else partial(beside.take_in, piece)
            )
            area.n_taken += 1
            area.n_rows += len(piece.position)
            is_first = False
        if area.pieces or not area.is_whole:
            return ()
        replayed: list[Results] = []
        while area.late:
            # These belong in the snapshot, so they precede the replay log.
            replayed += beside.execute((area.late.popleft(),))
        n_batches = 0
        while area.log and (n_batches < REPLAYS_MIN or budget.is_left):
            is_followed = bool(self.feeds.followed)
            if is_followed:
                self.feeds.watch(beside)
            replayed += _replay(area, beside, operations_max)
            if is_followed:
                self.feeds.collect(beside)
            n_batches += 1
        if not area.log:
            engine.adopt(beside)
            area.engine = None
            self._held = merged((*self._held, *area.missing))
        return replayed

    def _state(self, copy: CopyId, area: _Area) -> AreaState:
        is_held = area.engine is None and covers(self._held, area.scope)
        return AreaState(
            copy, area.n_taken, area.n_rows, area.log_bytes, len(area.log), is_held, area.refusal
        )


def _bytes_of(area: _Area) -> int:
    rows = 0 if area.engine is None else area.engine.statistics()["bytes"]
    return rows + area.log_bytes + sum(piece.n_bytes for piece in area.pieces)


def _replay(area: _Area, engine: Engine, operations_max: int) -> list[Results]:
    """Replay the next batch of writes, and any changes of tables or ranges before it."""
    batch: list[Entry] = []
    n_operations = 0
    while area.log:
        first = area.log[0]
        if isinstance(first.work, tuple):
            if batch and n_operations + first.n_operations > operations_max:
                break
            batch += first.work
            n_operations += first.n_operations
        elif batch:
            break
        elif isinstance(first.work, Recut):
            engine.set_arcs(cut(area.missing, first.work.borders))
        else:
            first.work.carry_out(engine)
        area.log_bytes -= first.n_bytes
        area.log.popleft()
    return engine.execute(batch) if batch else []


def writes_of(entries: Iterable[Entry]) -> Iterable[Entry]:
    """Yield the entries that are not reads, in order."""
    for entry in entries:
        if isinstance(entry, Interleaved):
            yield from writes_of(entry.split())
        elif isinstance(entry, LoadStep) or entry.shape.kind is not _READ:
            yield entry


def _count(entry: Entry) -> int:
    return len(entry) if isinstance(entry, Operations) else 1
