"""Estimate how rows are distributed over the ring, and choose positions that balance them.

`balancing` and the administration commands call this; placement *rules* are checked in `zones`. Rows are
assumed to be uniform within each measured range, so finer ranges give better estimates. A process holds its
primary partition and replicas of the preceding ones (RB13 §6.2). The best position minimises the rows of the
fullest process, and then the sum of squares over all processes. Results are deterministic.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import accumulate, islice, pairwise
from typing import NamedTuple

from crescando.common.scopes import common
from crescando.errors import SpecError
from crescando.routing.rubberband.keyspace import Expand, Rebalance, Transformation, transformed
from crescando.routing.rubberband.ring import Ring
from crescando.types import (
    FULL_RING,
    REFERENCE_POSITION,
    REFERENCE_RANGE,
    RING_MAX,
    KeyRange,
    ProcessId,
    Scope,
)

RangeSize = tuple[int, int]
"""(rows, bytes)"""

CANDIDATES = 8
"""Candidate positions divide each partition into this many parts with equal row counts."""

EMPTY_ROWS = 1 << 40
"""The row count assumed for an empty ring, so that positions are chosen by width."""


@dataclass(frozen=True, slots=True)
class RangeSizes:
    """A histogram of rows and bytes over the ring.

    `ranges` is ascending and covers the whole ring. Each row counts once, regardless of replication. The
    `references` are kept apart, since no position changes what a process holds of them.
    """

    ranges: tuple[KeyRange, ...] = (FULL_RING,)
    rows: tuple[int, ...] = (0,)
    n_bytes: tuple[int, ...] = (0,)
    references: RangeSize = (0, 0)
    _starts: tuple[int, ...] = field(init=False, repr=False, compare=False)
    _rows_before: tuple[int, ...] = field(init=False, repr=False, compare=False)
    _bytes_before: tuple[int, ...] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if not self.ranges or self.ranges[0].low != 0 or self.ranges[-1].high != RING_MAX:
            raise ValueError("the ranges do not cover the whole ring")
        object.__setattr__(self, "_starts", tuple(low for low, _ in self.ranges))
        object.__setattr__(self, "_rows_before", (0, *accumulate(self.rows)))
        object.__setattr__(self, "_bytes_before", (0, *accumulate(self.n_bytes)))

    @classmethod
    def of(cls, known: Mapping[KeyRange, RangeSize]) -> RangeSizes:
        """Build the histogram from ranges that together cover the ring."""
        ranges = tuple(sorted(known))
        rows, n_bytes = zip(*((0, 0) if x == REFERENCE_RANGE else known[x] for x in ranges), strict=True)
        return cls(ranges, rows, n_bytes, known.get(REFERENCE_RANGE, (0, 0)))

    def size_of(self, scope: Scope) -> RangeSize:
        """Estimate the rows and bytes in some ranges, including those of reference tables."""
        rows, n_bytes = self.references if common(scope, (REFERENCE_RANGE,)) else (0, 0)
        return rows + sum(map(self.rows_in, scope)), n_bytes + sum(map(self.bytes_in, scope))

    @property
    def n_rows(self) -> int:
        return self._rows_before[-1]

    def rows_in(self, key_range: KeyRange) -> int:
        """Estimate the number of rows in any range."""
        return self._up_to(self._rows_before, key_range.high + 1) - self._up_to(
            self._rows_before, key_range.low
        )

    def bytes_in(self, key_range: KeyRange) -> int:
        """Estimate the number of bytes in any range."""
        return self._up_to(self._bytes_before, key_range.high + 1) - self._up_to(
            self._bytes_before, key_range.low
        )

    def _up_to(self, before: tuple[int, ...], at: int) -> int:
        """Interpolate the cumulative counts `before` at a position."""
        if at > RING_MAX:
            return before[-1]
        index = bisect_right(self._starts, at) - 1
        low, high = self.ranges[index]
        return before[index] + (before[index + 1] - before[index]) * (at - low) // (high - low + 1)

    def rows_below(self, at: int) -> int:
        """Estimate the number of rows below a position."""
        return self._up_to(self._rows_before, at)

    def quantile(self, key_range: KeyRange, part: int, parts: int) -> int:
        """Return the position in a range below which the fraction ``part / parts`` of its rows lies."""
        rows = self.rows_in(key_range)
        if not rows:
            return min(key_range.low + (key_range.high - key_range.low + 1) * part // parts, key_range.high)
        wanted = self._up_to(self._rows_before, key_range.low) + rows * part // parts
        index = min(bisect_right(self._rows_before, wanted) - 1, len(self.ranges) - 1)
        low, high = self.ranges[index]
        here = self._rows_before[index + 1] - self._rows_before[index]
        at = low + (wanted - self._rows_before[index]) * (high - low + 1) // max(1, here)
        return min(max(at, key_range.low), key_range.high)

    def or_uniform(self) -> RangeSizes:
        """Return this histogram, or a uniform one if it is empty."""
        return self if self.n_rows else RangeSizes(rows=(EMPTY_ROWS,))

    def larger_than(self, rows: float) -> tuple[KeyRange, ...]:
        """Return the measured ranges that hold more than `rows` rows."""
        return tuple(each for each, here in zip(self.ranges, self.rows, strict=True) if here > rows)


def cut(key_range: KeyRange, parts: int) -> Iterator[KeyRange]:
    """Cut a range into parts of equal width, fewer if it is narrower than that."""
    low, high = key_range
    width = high - low + 1
    parts = min(parts, width)
    bounds = [low + width * part // parts for part in range(parts + 1)]
    for start, stop in pairwise(bounds):
        yield KeyRange(start, stop - 1)


def cut_at(ids: Iterable[int]) -> tuple[KeyRange, ...]:
    """Return the ranges that result from cutting the whole ring at the given positions."""
    starts = sorted({0, *ids})
    return tuple(map(KeyRange, starts, [*(start - 1 for start in starts[1:]), RING_MAX]))


def measured_borders(ring: Ring) -> tuple[int, ...]:
    """Return the positions at which a histogram for `RangeSizes.of` must be cut."""
    return (
        (*ring.borders, REFERENCE_POSITION, REFERENCE_POSITION + 1) if ring.has_references else ring.borders
    )


def rows_per_process(ring: Ring, sizes: RangeSizes) -> dict[ProcessId, int]:
    """Estimate the rows that each process holds, including replicas."""
    return {process: sum(map(sizes.rows_in, ring.owned_ranges(process))) for process in ring.processes}


def partition(ring: Ring, index: int) -> tuple[KeyRange, ...]:
    """Return the key ranges of the primary partition of the process at `index`."""
    return tuple(
        key_range for range_id, key_range in enumerate(ring.key_ranges) if ring.primary(range_id) == index
    )


def best_position(
    ring: Ring,
    process: ProcessId,
    sizes: RangeSizes,
    *,
    partitions: Collection[int] | None = None,
    permits: Callable[[Transformation], bool] = lambda _: True,
    replication: int = 0,
    crowding: Callable[[Transformation], tuple[int, ...]] = lambda _: (),
) -> int:
    """Return the free position for a new or moving process that best relieves the fullest process.

    `partitions` limits the search to the primary partitions with these indices. `permits` is the placement
    check; if no position passes it, the result is one that fails it. A `replication` replaces the ring's.
    Less `crowding` of replicas on hosts takes precedence over balance.
    """
    if process not in ring.processes and sizes.n_rows < CANDIDATES * len(ring.ids):
        sizes = RangeSizes()  # So few rows cannot divide the partitions, nor predict where later ones fall.
    sizes = sizes.or_uniform()
    others = [at for at, each in zip(ring.ids, ring.processes, strict=True) if each != process]
    below = [sizes.rows_below(at) for at in others]
    move = Rebalance if process in ring.processes else Expand
    replication = replication or ring.replication
    if replication > len(others):  # Every position is as good now, but not once there are fewer replicas.
        replication = 1
    free = sorted(set(_candidates(ring, sizes, partitions)) - set(ring.ids))
    if not free:
        raise ValueError("no position of the ring is free")
    scores = []
    crowded: dict[int, tuple[int, ...]] = {}
    for at in free:
        missing, slot = 0, bisect_left(others, at)
        if len(ring.zones) > 1:
            try:
                after = transformed(ring, move(process, at))
            except SpecError:
                continue
            held = list(rows_per_process(after, sizes).values())
            # Restoring a zone's replicas takes precedence over balance.
            missing = sum(circle.promised - circle.replication for circle in after.circles)
        else:
            held = _rows_held([*below[:slot], sizes.rows_below(at), *below[slot:]], sizes.n_rows, replication)
        if slot not in crowded:
            crowded[slot] = crowding(move(process, at))
        scores.append((missing, crowded[slot], max(held), sum(each * each for each in held), at))
    ranked = [at for *_, at in sorted(scores)] or free
    return next((at for at in ranked if permits(move(process, at))), ranked[0])


def _rows_held(below: list[int], n_rows: int, replication: int) -> list[int]:
    """Return the rows that each process holds, given the cumulative row count at each one's position."""
    parts = [stop - start for start, stop in pairwise(below)]
    parts.append(n_rows - below[-1] + below[0])
    return [sum(parts[index - r] for r in range(replication)) for index in range(len(parts))]


def _candidates(ring: Ring, sizes: RangeSizes, partitions: Collection[int] | None) -> Iterator[int]:
    """Yield the positions that divide each partition into `CANDIDATES` parts with equal row counts."""
    for index in range(len(ring.ids)):
        if partitions is not None and index not in partitions:
            continue
        subranges = sorted(partition(ring, index), key=lambda subrange: subrange.low < ring.ids[index])
        rows = [sizes.rows_in(subrange) for subrange in subranges]
        if len(ring.zones) > 1 and not any(rows):
            # An empty zone can be the only one that accepts the process; split it by width.
            yield from ((low + high) // 2 for low, high in subranges)
            continue
        for part in range(1, CANDIDATES):
            wanted = sum(rows) * part // CANDIDATES
            slot = min(bisect_left(list(accumulate(rows)), wanted), len(subranges) - 1)
            offset = wanted - sum(rows[:slot])
            at = sizes.quantile(subranges[slot], offset, max(1, rows[slot]))
            # The adjacent position is equally good, in case the first is taken.
            yield from (at, min(at + 1, RING_MAX))


MOVES_MAX = 4
"""Number of candidate moves to evaluate, starting with the emptiest process."""


class BalancingMove(NamedTuple):
    """A move of one process, and the rows of the fullest process before and after it."""

    change: Rebalance
    before: int
    after: int

    @property
    def gain(self) -> float:
        """The fraction by which the maximum row count falls."""
        return 1 - self.after / self.before if self.before else 0.0


def best_move(
    ring: Ring,
    sizes: RangeSizes,
    movable: Collection[ProcessId],
    permits: Callable[[Transformation], bool] = lambda _: True,
) -> BalancingMove | None:
    """Return the move of one of the emptiest processes that best relieves the fullest one, or None.

    Only partitions that the fullest process owns are searched, because a position elsewhere would not take
    rows from it.
    """
    sizes = sizes.or_uniform()
    held = rows_per_process(ring, sizes)
    before = max(held.values())
    fullest = max(sorted(held), key=held.__getitem__)
    partitions = {
        ring.primary(range_id) for range_id in range(len(ring.key_ranges)) if fullest in ring.owners(range_id)
    }
    moves = (
        Rebalance(process, best_position(ring, process, sizes, partitions=partitions, permits=permits))
        for process in sorted(set(movable) - {fullest}, key=lambda process: (held[process], process))
    )
    best: BalancingMove | None = None
    for change in islice(filter(permits, moves), MOVES_MAX):
        after = max(rows_per_process(transformed(ring, change), sizes).values())
        if best is None or after < best.after:
            best = BalancingMove(change, before, after)
    return best
