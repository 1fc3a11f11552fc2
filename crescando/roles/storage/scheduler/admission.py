"""Queue the operations of a storage process and select those that share the next scan cycle.

Between two writes, clients take turns of `QUANTUM` reads, and so do the shapes of one client. Neither a flood
of reads nor one slow shape therefore starves the others. *Interactive* clients, which have only a few cheap
reads queued, can get a *brief* cycle to themselves, but never two in a row.

Invariants:

- Writes are admitted in log order, after every read that precedes them.
- A read may overtake other reads, but never a write. A read delivered between two writes of its own client
  could gain nothing by it, and stays in log order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Generic, TypeVar, cast

import msgspec

from crescando.engine.statement.load_steps import LoadStep
from crescando.engine.statement.operations import Entry
from crescando.engine.statement.shape import Kind, Operation, Shape
from crescando.roles.storage.scheduler.batches import WEIGHT_BYTES, Bunch
from crescando.roles.storage.scheduler.budget import STRETCH_MAX, Costs, Load, Scan
from crescando.roles.storage.validation import Certified
from crescando.types import ProcessId

C = TypeVar("C")
"""A step between operations, such as a change of tables or ranges. The scheduler treats it as opaque."""

QUANTUM = 64
"""Reads of one client and shape that are admitted per turn."""

FEW = 16
"""A client with at most this many queued reads is interactive: it wants latency rather than throughput."""

BRIEF_SHARE = 0.25
"""Limit on the estimated time of a brief cycle, as a fraction of the target time."""

BRIEF_CLIENTS = 64
"""Number of interactive clients that are considered for a brief cycle."""

SHORT_SHARE = 0.3
"""Fraction of the target time that applies while interactive and bulk clients compete.

Longer cycles share more, but interactive clients wait for the running cycle. A brief cycle is about as long,
so each kind of client gets half of the time.
"""

SHORT_FOR = 64
"""Number of cycles for which `SHORT_SHARE` applies after such competition."""

_READ = Kind.READ


class Whole(msgspec.Struct, Generic[C], eq=False, gc=False):
    """Queued work that cannot be split: a write batch, commit, load step or step between operations.

    Attributes
    ----------
    expected_s : float
        The estimated time on arrival, excluding scans.
    shape : Shape or None
        The placeholder shape under which the cost of a load step or commit is learned.
    """

    work: tuple[Operation, ...] | LoadStep | Certified | C
    last_position: int
    n_bytes: int
    expected_s: float = 0.0
    shape: Shape | None = None

    def __len__(self) -> int:
        return 1

    @property
    def entries(self) -> tuple[Operation, ...]:
        """The operations of a write batch; empty for other work."""
        return cast("tuple[Operation, ...]", self.work) if isinstance(self.work, tuple) else ()


Waiting = Bunch | Whole[C]


@dataclass(slots=True, eq=False)
class _Queue:
    """The queued reads of one client between two writes, by shape."""

    client: ProcessId
    by_shape: dict[int, deque[Bunch]] = field(default_factory=dict)
    n: int = 0
    were_many: bool = False
    """Whether more than `INTERACTIVE_READS` were queued at once, so that a flood's tail is not interactive.
    """

    def count(self, n_more: int) -> None:
        """Count newly queued reads."""
        self.n += n_more
        self.were_many = self.were_many or self.n > FEW


@dataclass(slots=True)
class _Run(Generic[C]):
    """A section of the queue: reads with no write between them, then work that must stay in log order."""

    queues: dict[ProcessId, _Queue] = field(default_factory=dict)
    turns: deque[_Queue] = field(default_factory=deque)
    ordered: deque[Waiting[C]] = field(default_factory=deque)


@dataclass(slots=True)
class Admitted(Generic[C]):
    """The work of one cycle.

    Attributes
    ----------
    steps : list
        Lists of operations, and the steps between them.
    written_bytes : list of int
        The size of each step's writes.
    upto : int
        The highest log position. Earlier reads may still be queued, earlier writes are not.
    """

    load: Load
    steps: list[list[Entry] | C] = field(default_factory=list)
    written_bytes: list[int] = field(default_factory=list)
    upto: int = -1
    n_bytes: int = 0

    @property
    def entries(self) -> list[Entry]:
        """The operations of all steps."""
        return [entry for step in self.steps if isinstance(step, list) for entry in step]

    def take(self, some: Iterable[Waiting[C]]) -> None:
        """Append work taken from the queue."""
        for each in some:
            self.n_bytes += each.n_bytes
            self.upto = max(self.upto, each.last_position)
            if isinstance(each, Bunch):
                self.add(each.entries, 0 if each.is_read else each.n_bytes)
            elif isinstance(each.work, (LoadStep, Certified)):
                self.add((cast("Entry", each.work),), each.n_bytes)  # The cycle resolves commits.
            elif isinstance(each.work, tuple):
                self.add(each.entries, each.n_bytes)
            else:
                self.steps.append(each.work)
                self.written_bytes.append(0)

    def add(self, entries: Iterable[Entry], written_bytes: int = 0) -> None:
        """Append operations."""
        if not self.steps or not isinstance(self.steps[-1], list):
            self.steps.append([])
            self.written_bytes.append(0)
        cast("list[Entry]", self.steps[-1]).extend(entries)
        self.written_bytes[-1] += written_bytes


class Admission(Generic[C]):
    """The operation queue of one storage process.

    A cycle has at most `operations_max` operations and should take `target_s`.

    Attributes
    ----------
    n, n_bytes : int
        The number and size of the queued operations; a write batch counts as one.
    backlog_s : float
        Their estimated time, excluding scans.
    """

    def __init__(self, operations_max: int, target_s: float) -> None:
        self.costs = Costs()
        self.n = self.n_bytes = 0
        self.backlog_s = 0.0
        self._operations_max = operations_max
        self._target_s = target_s
        self._runs: deque[_Run[C]] = deque()
        self._fresh: list[Bunch] = []
        """Arrivals after `_sections`. They are sorted into per-client queues only if they have to compete."""
        self._arrivals = 0
        self._was_brief = False
        self._since_few = SHORT_FOR
        """The number of cycles since interactive and bulk clients last competed."""

    def __len__(self) -> int:
        return self.n

    def put(self, work: Operation | Sequence[Operation] | C, position: int, n_bytes: int) -> None:
        """Queue an operation, a write batch or a step between operations."""
        if isinstance(work, Operation):
            self.put_bunch(Bunch((work,), n_bytes, work.shape.kind is _READ))
            return
        whole: Whole[C] = Whole(cast("C", work), position, n_bytes)
        if isinstance(work, (list, tuple)):
            whole.work = tuple(work)
            weight = max(1.0, n_bytes / WEIGHT_BYTES)
            whole.expected_s = weight * self.costs.of(work[0].shape).each_s
        self._come(whole)
        self._sort_in()
        self._put_in_order(whole)

    def put_step(self, step: LoadStep | Certified, shape: Shape, n_bytes: int) -> None:
        """Queue a load step or a commit, whose cost is learned under `shape`."""
        each_s = self.costs.of(shape).each_s
        weight = max(1.0, n_bytes / WEIGHT_BYTES)
        whole: Whole[C] = Whole(step, step.position, n_bytes, weight * each_s, shape)
        self._come(whole)
        self._sort_in()
        self._put_in_order(whole)

    def put_bunch(self, bunch: Bunch) -> None:
        """Queue a non-empty batch."""
        bunch.each_s = self.costs.each_s(bunch)
        self._come(bunch)
        self._fresh.append(bunch)

    def _sort_in(self) -> None:
        for bunch in self._fresh:
            for part in bunch.divide():
                (self._put_reads if part.is_read else self._put_in_order)(part)
        self._fresh.clear()

    def _put_in_order(self, what: Waiting[C]) -> None:
        if not self._runs:
            self._runs.append(_Run())
        self._runs[-1].ordered.append(what)

    def _put_reads(self, bunch: Bunch) -> None:
        self._arrivals += 1
        bunch.arrival = self._arrivals
        if not self._runs or self._runs[-1].ordered:
            self._runs.append(_Run())
        run, client = self._runs[-1], bunch.sender
        queue = run.queues.get(client)
        if queue is None:
            queue = run.queues[client] = _Queue(client)
            run.turns.append(queue)
        waiting = queue.by_shape.get(id(bunch.shape))
        if waiting is None:
            waiting = queue.by_shape[id(bunch.shape)] = deque()
        waiting.append(bunch)
        queue.count(len(bunch))

    def nothing(self) -> Admitted[C]:
        """Return a cycle without operations."""
        return Admitted(Load(self.costs, self._operations_max, self._target_s, 1))

    def take(self) -> Admitted[C]:
        """Remove and return the work for the next cycle."""
        share, stretch_max = (1.0, STRETCH_MAX) if self._since_few >= SHORT_FOR else (SHORT_SHARE, 1)
        load = Load(self.costs, self._operations_max, share * self._target_s, stretch_max)
        self._since_few += 1
        fresh = self._fresh
        if self.n == 1 and fresh and not self._runs:
            bunch, n_bytes = fresh.pop(), self.n_bytes
            load.admit_only(bunch)
            self.n, self.n_bytes, self.backlog_s, self._was_brief = 0, 0, 0.0, False
            written_bytes = 0 if bunch.is_read else n_bytes
            return Admitted(load, [[*bunch.entries]], [written_bytes], bunch.last_position, n_bytes)
        admitted: Admitted[C] = Admitted(load)
        is_contended = self._runs or (self.n > FEW and len({each.sender for each in fresh}) > 1)
        if not is_contended and load.admit_all(fresh, self.n):
            admitted.take(fresh)
            self._fresh, self.n, self.n_bytes, self.backlog_s, self._was_brief = [], 0, 0, 0.0, False
            return admitted
        self._sort_in()
        few = self._few(self._runs[0].turns) if self._runs else []
        # Never twice in a row, or many interactive clients would starve a bulk client.
        self._was_brief = load.is_brief = bool(few) and not self._was_brief
        if load.is_brief:
            reads = _take_reads(self._runs[0], load, few)
            admitted.take(reads)
            self._gone(reads)
            return admitted
        while self._runs:
            run = self._runs[0]
            reads = _take_reads(run, load, run.turns)
            admitted.take(reads)
            self._gone(reads)
            if run.turns:
                break
            ordered = _take_ordered(run, load)
            admitted.take(ordered)
            self._gone(ordered)
            if run.ordered:
                break
            self._runs.popleft()
        load.is_full = bool(self._runs)
        return admitted

    def _few(self, turns: Sequence[_Queue]) -> list[_Queue]:
        """Return the interactive clients for a brief cycle, if the bulk clients' reads would take longer."""
        few = [queue for queue in turns if not queue.were_many]
        if not few or len(few) == len(turns):
            return []
        self._since_few = 0
        chosen: list[_Queue] = []
        scanned: set[Scan] = set()
        expected_s, most_s = 0.0, BRIEF_SHARE * self._target_s
        for queue in few[:BRIEF_CLIENTS]:
            with_own = set(scanned)
            more_s = self._expected_s(queue, with_own, most_s - expected_s)
            if expected_s + more_s <= most_s:
                chosen.append(queue)
                expected_s += more_s
                scanned = with_own
        others_s = 0.0
        for queue in turns:
            if queue.were_many:
                others_s += self._expected_s(queue, scanned, expected_s - others_s)
                if others_s > expected_s:
                    return chosen
        # Sharing a cycle delays no client noticeably.
        return []

    def _expected_s(self, queue: _Queue, scanned: set[Scan], enough_s: float) -> float:
        """Return the estimated time of a client's reads, stopping early once it exceeds `enough_s`.

        Scans in `scanned` are free; the others are added to it.
        """
        expected_s = 0.0
        for waiting in queue.by_shape.values():
            cost = self.costs.of(waiting[0].shape)
            expected_s += 0.0 if cost.scan in scanned else cost.scan_s
            scanned.add(cost.scan)
            for bunch in waiting:
                expected_s += cost.each_s * bunch.weight * len(bunch)
                if expected_s > enough_s:
                    return expected_s
        return expected_s

    def drop(self, client: ProcessId, numbers: Collection[int]) -> set[int]:
        """Remove a client's queued reads by number, and return the numbers removed."""
        dropped: set[int] = set()
        self._sort_in()
        for run in self._runs:
            queue = run.queues.get(client)
            if queue is not None:
                self._drop_from(queue, numbers, dropped)
                if not queue.by_shape:
                    del run.queues[client]
                    run.turns.remove(queue)
            for place, bunch in enumerate(run.ordered):
                if isinstance(bunch, Bunch) and bunch.sender == client:
                    run.ordered[place] = self._without(bunch, numbers, dropped)
        while self._runs and not (self._runs[0].turns or self._runs[0].ordered):
            self._runs.popleft()
        return dropped

    def _drop_from(self, queue: _Queue, numbers: Collection[int], dropped: set[int]) -> None:
        n_before = queue.n
        for key, waiting in list(queue.by_shape.items()):
            left = [self._without(bunch, numbers, dropped) for bunch in waiting]
            queue.by_shape[key] = kept = deque(bunch for bunch in left if len(bunch))
            queue.n += sum(map(len, kept)) - sum(map(len, waiting))
            if not kept:
                del queue.by_shape[key]
        if queue.n < n_before:
            queue.were_many = queue.n > FEW

    def _without(self, what: Bunch, numbers: Collection[int], dropped: set[int]) -> Bunch:
        """Return a batch without the given reads, which are added to `dropped`."""
        left, gone = what.without_reads(numbers)
        if gone:
            dropped.update(gone)
            self._gone([what])
            self._come(left)
        return left

    def _come(self, what: Waiting[C]) -> None:
        self.n += len(what)
        self.n_bytes += what.n_bytes
        self.backlog_s += what.expected_s

    def _gone(self, some: Sequence[Waiting[C]]) -> None:
        self.n -= sum(map(len, some))
        self.n_bytes -= sum(map(attrgetter("n_bytes"), some))
        # Sums of many small floats drift.
        self.backlog_s -= sum(map(attrgetter("expected_s"), some))
        self.backlog_s = max(0.0, self.backlog_s) if self.n else 0.0


def _take_ordered(run: _Run[C], load: Load) -> list[Waiting[C]]:
    """Take work in log order while the cycle has room."""
    taken: list[Waiting[C]] = []
    while run.ordered:
        entering, left = _enter(run.ordered[0], load)
        if entering is not None:
            taken.append(entering)
        if left is not None:
            run.ordered[0] = left
            break
        run.ordered.popleft()
    return taken


def _enter(what: Waiting[C], load: Load) -> tuple[Waiting[C] | None, Waiting[C] | None]:
    """Split work into the part that fits the cycle and the remainder; either may be None."""
    if isinstance(what, Bunch):
        return what.enter() if load.admit_some(what, len(what)) else (None, what)
    shapes = [each.shape for each in what.entries] if what.shape is None else [what.shape]
    if not shapes:
        load.begin_batch()
    elif not load.admit_whole(shapes, max(1.0, what.n_bytes / WEIGHT_BYTES)):
        return None, what
    return what, None


def _take_reads(run: _Run[C], load: Load, queues: Sequence[_Queue]) -> list[Bunch]:
    """Take reads from clients in turn while the cycle has room, and return them in arrival order."""
    entering: list[Bunch] = []
    turns, in_vain = deque(queues), list[_Queue]()
    had_turn: dict[int, _Queue] = {}
    while turns:
        queue = turns.popleft()
        n_scans = load.n_scans
        if not _take_turn(queue, load, entering):
            in_vain.append(queue)
            continue
        had_turn.pop(id(queue), None)
        had_turn[id(queue)] = queue
        if queue.by_shape:
            turns.append(queue)
        else:
            del run.queues[queue.client]
        if load.n_scans > n_scans:
            # A new scan is the only thing that can make room for the skipped clients.
            turns.extendleft(reversed(in_vain))
            in_vain.clear()
    # Clients without a turn stay in front. The first always fits, so rotating prevents starvation.
    others = [queue for queue in run.turns if id(queue) not in had_turn]
    again = deque(queue for queue in had_turn.values() if queue.by_shape)
    if not others:
        again.rotate(-1)
    run.turns = deque((*others, *again))
    taken: list[Bunch] = []
    for bunch in entering:
        front, rest = bunch.enter()
        taken.append(front)
        if rest is not None:
            run.queues[bunch.sender].by_shape[id(bunch.shape)][0] = rest
    return sorted(taken, key=attrgetter("arrival"))


def _take_turn(queue: _Queue, load: Load, entering: list[Bunch]) -> bool:
    """Admit reads of one of a client's shapes, preferably one whose scan is already in the cycle."""
    for is_scanned in (True, False):
        for key, waiting in queue.by_shape.items():
            if load.has_scan(waiting[0].shape) is is_scanned and (n := _let_in(waiting, load, entering)):
                queue.n -= n
                # Its other shapes come first in its next turn.
                del queue.by_shape[key]
                if waiting:
                    queue.by_shape[key] = waiting
                return True
    return False


def _let_in(waiting: deque[Bunch], load: Load, entering: list[Bunch]) -> int:
    """Admit up to `QUANTUM` reads of a shape; returns their number."""
    n = 0
    while waiting and n < QUANTUM:
        bunch = waiting[0]
        some = load.admit_some(bunch, QUANTUM - n)
        if some and some == bunch.n_entering:
            entering.append(bunch)
        n += some
        if bunch.n_entering < len(bunch):
            break
        waiting.popleft()
    return n
