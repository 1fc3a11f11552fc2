"""Queue the operations of a storage process and select those that share the next scan cycle.

Between two writes, clients take turns of `QUANTUM` reads, and so do the shapes of one client. Neither a flood
of reads nor one slow shape therefore starves the others. *Interactive* clients, which have only a few cheap
reads queued, can get a *brief* cycle to themselves, but never two in a row.

Invariants:

- Writes are admitted in log order, after every read that precedes them.
- A read may overtake other reads, but never a write. A read delivered between two writes of its own client
  could gain nothing by it, and stays in log order.
"""

from collections import deque
from collections.abc import Collection, Iterable, Sequence
from operator import attrgetter
from typing import Any, TypeVar, cast

import msgspec

from crescando.compute.statement.load_steps import LoadStep
from crescando.compute.statement.operations import Entry
from crescando.compute.statement.shape import Kind, Operation, Shape
from crescando.roles.storage.pending_commits import PendingCommit
from crescando.roles.storage.scheduler.batches import WEIGHT_BYTES, OperationBatch
from crescando.roles.storage.scheduler.budget import (
    TARGET_FACTOR_MAX,
    CostModel,
    CycleBudget,
    ScanCost,
    Weights,
)
from crescando.types import ProcessId

C = TypeVar("C")
"""A step between operations, such as a change of tables or ranges. The scheduler treats it as opaque."""

QUANTUM = 64
"""Reads of one client and shape that are admitted per turn."""

INTERACTIVE_READS = 16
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

SHORT_CYCLES = 64
"""Number of cycles for which `SHORT_SHARE` applies after such competition."""

_READ = Kind.READ


class AtomicWork[C](msgspec.Struct, eq=False, gc=False):
    """Queued work that cannot be split: a write batch, commit, load step or step between operations.

    Attributes
    ----------
    expected_s : float
        The estimated time on arrival, excluding scans.
    shape : Shape or None
        The placeholder shape under which the cost of a load step or commit is learned.
    is_attached : bool
        Whether it must run in the cycle of the steps before it, even if that is full.
    """

    work: tuple[Operation, ...] | LoadStep | PendingCommit | C
    last_position: int
    n_bytes: int
    expected_s: float = 0.0
    shape: Shape | None = None
    sender: ProcessId | None = None
    is_attached: bool = False

    @property
    def weight(self) -> float:
        """The number of operations that it counts as in time estimates."""
        return self.n_bytes / WEIGHT_BYTES if self.n_bytes > WEIGHT_BYTES else 1.0

    def __len__(self) -> int:
        return 1

    @property
    def entries(self) -> tuple[Operation, ...]:
        """The operations of a write batch; empty for other work."""
        return cast("tuple[Operation, ...]", self.work) if isinstance(self.work, tuple) else ()


QueueItem = OperationBatch | AtomicWork[C]


class _ClientReads(msgspec.Struct, eq=False):
    """The queued reads of one client between two writes, by shape."""

    client: ProcessId
    by_shape: dict[int, deque[OperationBatch]] = msgspec.field(default_factory=dict)
    n: int = 0
    is_bulk: bool = False
    """Whether more than `INTERACTIVE_READS` were queued at once; a flood's tail thus stays bulk."""

    def count(self, n_more: int) -> None:
        """Count newly queued reads."""
        self.n += n_more
        self.is_bulk = self.is_bulk or self.n > INTERACTIVE_READS


class _Section[C](msgspec.Struct):
    """A section of the queue: reads with no write between them, then work that must stay in log order."""

    queues: dict[ProcessId, _ClientReads] = msgspec.field(default_factory=dict)
    turns: deque[_ClientReads] = msgspec.field(default_factory=deque)
    ordered: deque[QueueItem[C]] = msgspec.field(default_factory=deque)


class Admitted[C](msgspec.Struct):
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

    budget: CycleBudget
    steps: list[list[Entry] | C] = msgspec.field(default_factory=list)
    written_bytes: list[int] = msgspec.field(default_factory=list)
    upto: int = -1
    n_bytes: int = 0

    @property
    def entries(self) -> list[Entry]:
        """The operations of all steps."""
        return [entry for step in self.steps if isinstance(step, list) for entry in step]

    def extend(self, items: Iterable[QueueItem[C]]) -> None:
        """Append work taken from the queue."""
        for each in items:
            self.n_bytes += each.n_bytes
            if each.last_position > self.upto:
                self.upto = each.last_position
            if isinstance(each, OperationBatch):
                self.add(each.entries, 0 if each.is_read else each.n_bytes)
            elif isinstance(each.work, (LoadStep, PendingCommit)):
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


class Admission[C]:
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
        self.costs = CostModel()
        self.n = self.n_bytes = 0
        self.backlog_s = 0.0
        self._operations_max = operations_max
        self._target_s = target_s
        self._sections: deque[_Section[C]] = deque()
        self._unsorted: list[QueueItem[C]] = []
        """Arrivals after `_sections`. They are sorted into per-client queues only if they have to compete."""
        self._arrivals = 0
        self._was_brief = False
        self._since_contended = SHORT_CYCLES
        """The number of cycles since interactive and bulk clients last competed."""

    def __len__(self) -> int:
        return self.n

    def put(
        self,
        work: Operation | Sequence[Operation] | C,
        position: int,
        n_bytes: int,
        *,
        is_attached: bool = False,
    ) -> None:
        """Queue an operation, a write batch or a step between operations."""
        if isinstance(work, Operation):
            self.put_batch(OperationBatch((work,), n_bytes, work.shape.kind is _READ))
            return
        item: AtomicWork[C] = AtomicWork(cast("C", work), position, n_bytes, is_attached=is_attached)
        if isinstance(work, (list, tuple)):
            item.work = tuple(work)
            item.expected_s = item.weight * self.costs.of(work[0].shape).each_s
        self._count_in(item)
        self._sort_arrivals()
        self._put_in_order(item)

    def put_step(self, step: LoadStep | PendingCommit, shape: Shape, n_bytes: int) -> None:
        """Queue a load step or a commit, whose cost is learned under `shape`."""
        item: AtomicWork[C] = AtomicWork(step, step.position, n_bytes, 0.0, shape, step.sender)
        item.expected_s = item.weight * self.costs.of(shape).each_s
        self.n += 1
        self.n_bytes += n_bytes
        self.backlog_s += item.expected_s
        self._unsorted.append(item)

    def put_batch(self, batch: OperationBatch) -> None:
        """Queue a non-empty batch."""
        batch.each_s = self.costs.each_s(batch)
        self.n += batch.n
        self.n_bytes += batch.n_bytes
        self.backlog_s += batch.each_s * batch.n
        self._unsorted.append(batch)

    def _sort_arrivals(self) -> None:
        """Move new batches into the sections: reads by client and shape, the rest in log order."""
        for item in self._unsorted:
            if not isinstance(item, OperationBatch):
                self._put_in_order(item)
                continue
            for part in item.split_reads():
                (self._put_reads if part.is_read else self._put_in_order)(part)
        self._unsorted.clear()

    def _put_in_order(self, item: QueueItem[C]) -> None:
        if not self._sections:
            self._sections.append(_Section())
        self._sections[-1].ordered.append(item)

    def _put_reads(self, batch: OperationBatch) -> None:
        self._arrivals += 1
        batch.arrival = self._arrivals
        if not self._sections or self._sections[-1].ordered:
            self._sections.append(_Section())
        section, client = self._sections[-1], batch.sender
        queue = section.queues.get(client)
        if queue is None:
            queue = section.queues[client] = _ClientReads(client)
            section.turns.append(queue)
        waiting = queue.by_shape.get(id(batch.shape))
        if waiting is None:
            waiting = queue.by_shape[id(batch.shape)] = deque()
        waiting.append(batch)
        queue.count(len(batch))

    def empty_cycle(self) -> Admitted[C]:
        """Return a cycle without operations."""
        return Admitted(CycleBudget(self.costs, self._operations_max, self._target_s, 1))

    def take(self) -> Admitted[C]:
        """Remove and return the work for the next cycle."""
        share, factor_max = (
            (1.0, TARGET_FACTOR_MAX) if self._since_contended >= SHORT_CYCLES else (SHORT_SHARE, 1)
        )
        budget = CycleBudget(self.costs, self._operations_max, share * self._target_s, factor_max)
        self._since_contended += 1
        unsorted = self._unsorted
        if self.n == 1 and unsorted and not self._sections:
            item: Any = unsorted.pop()
            n_bytes, is_batch = self.n_bytes, type(item) is OperationBatch
            budget.admit_only(item.shape, item.weight)
            self.n, self.n_bytes, self.backlog_s, self._was_brief = 0, 0, 0.0, False
            entries = [*item.entries] if is_batch else [item.work]
            written_bytes = 0 if is_batch and item.is_read else n_bytes
            return Admitted(budget, [entries], [written_bytes], item.last_position, n_bytes)
        admitted: Admitted[C] = Admitted(budget, [], [])
        is_contended = self._sections or (
            self.n > INTERACTIVE_READS and len({each.sender for each in unsorted}) > 1
        )
        if not is_contended and budget.admit(self._weights_of(unsorted), self.n, is_atomic=self.n == 1):
            admitted.extend(unsorted)
            self._unsorted, self.n, self.n_bytes, self.backlog_s, self._was_brief = [], 0, 0, 0.0, False
            return admitted
        self._sort_arrivals()
        interactive = self._interactive_clients(self._sections[0].turns) if self._sections else []
        # Never twice in a row, or many interactive clients would starve a bulk client.
        self._was_brief = budget.is_brief = bool(interactive) and not self._was_brief
        if budget.is_brief:
            reads = _take_reads(self._sections[0], budget, interactive)
            admitted.extend(reads)
            self._count_out(reads)
            return admitted
        while self._sections:
            section = self._sections[0]
            reads = _take_reads(section, budget, section.turns)
            admitted.extend(reads)
            self._count_out(reads)
            if section.turns:
                break
            ordered = _take_ordered(section, budget)
            admitted.extend(ordered)
            self._count_out(ordered)
            if section.ordered:
                break
            self._sections.popleft()
        budget.is_full = bool(self._sections)
        return admitted

    def _weights_of(self, arrivals: Iterable[QueueItem[C]]) -> Weights:
        weights: Weights = {}
        for item in arrivals:
            if isinstance(item, OperationBatch):
                self.costs.add_weights(item, 0, item.n, weights)
            elif item.shape is not None:
                cost = self.costs.of(item.shape)
                weights[cost] = weights.get(cost, 0.0) + item.weight
        return weights

    def _interactive_clients(self, turns: Sequence[_ClientReads]) -> list[_ClientReads]:
        """Return the interactive clients for a brief cycle, if the bulk clients' reads would take longer."""
        interactive = [queue for queue in turns if not queue.is_bulk]
        if not interactive or len(interactive) == len(turns):
            return []
        self._since_contended = 0
        chosen: list[_ClientReads] = []
        scanned: set[ScanCost] = set()
        expected_s, limit_s = 0.0, BRIEF_SHARE * self._target_s
        for queue in interactive[:BRIEF_CLIENTS]:
            with_own = set(scanned)
            more_s = self._expected_s(queue, with_own, limit_s - expected_s)
            if expected_s + more_s <= limit_s:
                chosen.append(queue)
                expected_s += more_s
                scanned = with_own
        others_s = 0.0
        for queue in turns:
            if queue.is_bulk:
                others_s += self._expected_s(queue, scanned, expected_s - others_s)
                if others_s > expected_s:
                    return chosen
        # Sharing a cycle delays no client noticeably.
        return []

    def _expected_s(self, queue: _ClientReads, scanned: set[ScanCost], enough_s: float) -> float:
        """Return the estimated time of a client's reads, stopping early once it exceeds `enough_s`.

        Scans in `scanned` are free; the others are added to it.
        """
        expected_s = 0.0
        for waiting in queue.by_shape.values():
            cost = self.costs.of(waiting[0].shape)
            expected_s += 0.0 if cost.scan in scanned else cost.scan_s
            scanned.add(cost.scan)
            for batch in waiting:
                expected_s += cost.each_s * batch.weight * len(batch)
                if expected_s > enough_s:
                    return expected_s
        return expected_s

    def drop(self, client: ProcessId, numbers: Collection[int]) -> set[int]:
        """Remove a client's queued reads by number, and return the numbers removed."""
        dropped: set[int] = set()
        self._sort_arrivals()
        for section in self._sections:
            queue = section.queues.get(client)
            if queue is not None:
                self._drop_from(queue, numbers, dropped)
                if not queue.by_shape:
                    del section.queues[client]
                    section.turns.remove(queue)
            for index, batch in enumerate(section.ordered):
                if isinstance(batch, OperationBatch) and batch.sender == client:
                    section.ordered[index] = self._without(batch, numbers, dropped)
        while self._sections and not (self._sections[0].turns or self._sections[0].ordered):
            self._sections.popleft()
        return dropped

    def _drop_from(self, queue: _ClientReads, numbers: Collection[int], dropped: set[int]) -> None:
        n_before = queue.n
        for key, waiting in list(queue.by_shape.items()):
            left = [self._without(batch, numbers, dropped) for batch in waiting]
            queue.by_shape[key] = kept = deque(batch for batch in left if len(batch))
            queue.n += sum(map(len, kept)) - sum(map(len, waiting))
            if not kept:
                del queue.by_shape[key]
        if queue.n < n_before:
            queue.is_bulk = queue.n > INTERACTIVE_READS

    def _without(self, item: OperationBatch, numbers: Collection[int], dropped: set[int]) -> OperationBatch:
        """Return a batch without the given reads, which are added to `dropped`."""
        left, removed = item.without_reads(numbers)
        if removed:
            dropped.update(removed)
            self._count_out([item])
            self._count_in(left)
        return left

    def _count_in(self, item: QueueItem[C]) -> None:
        self.n += len(item)
        self.n_bytes += item.n_bytes
        self.backlog_s += item.expected_s

    def _count_out(self, items: Sequence[QueueItem[C]]) -> None:
        self.n -= sum(map(len, items))
        self.n_bytes -= sum(map(attrgetter("n_bytes"), items))
        # Sums of many small floats drift.
        self.backlog_s -= sum(map(attrgetter("expected_s"), items))
        self.backlog_s = max(0.0, self.backlog_s) if self.n else 0.0


def _take_ordered[C](section: _Section[C], budget: CycleBudget) -> list[QueueItem[C]]:
    """Take work in log order while the cycle has room."""
    taken: list[QueueItem[C]] = []
    while section.ordered:
        admitted, left = _split_admitted(section.ordered[0], budget)
        if admitted is not None:
            taken.append(admitted)
        if left is not None:
            section.ordered[0] = left
            break
        section.ordered.popleft()
    return taken


def _split_admitted[C](
    item: QueueItem[C], budget: CycleBudget
) -> tuple[QueueItem[C] | None, QueueItem[C] | None]:
    """Split work into the part that fits the cycle and the remainder; either may be None."""
    if isinstance(item, OperationBatch):
        return item.split_admitted() if budget.admit_some(item, len(item)) else (None, item)
    shapes = [each.shape for each in item.entries] if item.shape is None else [item.shape]
    if not shapes:
        budget.on_barrier()
    elif not (budget.admit_atomic(shapes, item.weight) or item.is_attached):
        return None, item
    return item, None


def _take_reads[C](
    section: _Section[C], budget: CycleBudget, queues: Sequence[_ClientReads]
) -> list[OperationBatch]:
    """Take reads from clients in turn while the cycle has room, and return them in arrival order."""
    admitted: list[OperationBatch] = []
    turns, skipped = deque(queues), list[_ClientReads]()
    had_turn: dict[int, _ClientReads] = {}
    while turns:
        queue = turns.popleft()
        n_scans = budget.n_scans
        if not _take_turn(queue, budget, admitted):
            skipped.append(queue)
            continue
        had_turn.pop(id(queue), None)
        had_turn[id(queue)] = queue
        if queue.by_shape:
            turns.append(queue)
        else:
            del section.queues[queue.client]
        if budget.n_scans > n_scans:
            # A new scan is the only thing that can make room for the skipped clients.
            turns.extendleft(reversed(skipped))
            skipped.clear()
    # Clients without a turn stay in front. The first always fits, so rotating prevents starvation.
    others = [queue for queue in section.turns if id(queue) not in had_turn]
    again = deque(queue for queue in had_turn.values() if queue.by_shape)
    if not others:
        again.rotate(-1)
    section.turns = deque((*others, *again))
    taken: list[OperationBatch] = []
    for batch in admitted:
        front, rest = batch.split_admitted()
        taken.append(front)
        if rest is not None:
            section.queues[batch.sender].by_shape[id(batch.shape)][0] = rest
    return sorted(taken, key=attrgetter("arrival"))


def _take_turn(queue: _ClientReads, budget: CycleBudget, admitted: list[OperationBatch]) -> bool:
    """Admit reads of one of a client's shapes, preferably one whose scan is already in the cycle."""
    for is_scanned in (True, False):
        for key, waiting in queue.by_shape.items():
            if budget.has_scan(waiting[0].shape) is is_scanned and (
                n := _admit_reads(waiting, budget, admitted)
            ):
                queue.n -= n
                # Its other shapes come first in its next turn.
                del queue.by_shape[key]
                if waiting:
                    queue.by_shape[key] = waiting
                return True
    return False


def _admit_reads(waiting: deque[OperationBatch], budget: CycleBudget, admitted: list[OperationBatch]) -> int:
    """Admit up to `QUANTUM` reads of a shape; returns their number."""
    n = 0
    while waiting and n < QUANTUM:
        batch = waiting[0]
        n_added = budget.admit_some(batch, QUANTUM - n)
        if n_added and n_added == batch.n_admitted:
            admitted.append(batch)
        n += n_added
        if batch.n_admitted < len(batch):
            break
        waiting.popleft()
    return n
