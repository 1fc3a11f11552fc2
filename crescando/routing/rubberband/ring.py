"""The ring: an immutable assignment of key ranges to storage processes.

Each process has an *identifier*, its position on the ring. A process at k whose successor is at k' owns the
*primary partition* ``[k, k')``, and its f - 1 successors hold replicas of it (RB13 §6.2).

A *key range* is a part of a primary partition that does not wrap around position 0. The last partition
therefore has two key ranges, unless the lowest identifier is 0. Key ranges are the unit of routing and are
numbered in ascending order (``range_id``). Sets of key ranges are bit masks, as are sets of primary
partitions, where bit i stands for the process with the i-th lowest identifier.

A placement divides the ring into *zones*. Each zone forms its own *circle* of the processes in it, so
partitions and successors wrap at its end. Masks of primary partitions are defined only within one circle.

The rows of *reference tables* all lie in `REFERENCE_RANGE`. Once there is such a table, every process owns
that one position besides its key ranges, in all zones. Masks and `Ring.owners` ignore this.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray

from crescando.common.scopes import subtract
from crescando.errors import SpecError
from crescando.types import FULL_RING, REFERENCE_POSITION, REFERENCE_RANGE, RING_MAX, KeyRange, ProcessId

U64 = NDArray[np.uint64]
I64 = NDArray[np.int64]


@dataclass(frozen=True, slots=True)
class Ring:
    """Storage processes in the order of their ring positions (RB13 §6.2 and Fig. 5).

    Raises `SpecError` if the arguments are inconsistent, for example with more replicas than processes.

    Attributes
    ----------
    ids : tuple of int
        The positions of `processes`, strictly ascending.
    replication : int
        f, the actual number of owners of each range; the minimum over all zones.
    promised : int, optional
        The configured replication. It exceeds `replication` only if a forced contraction has left a zone with
        too few processes.
    zones : tuple of KeyRange, optional
        Adjacent and ascending; by default, the whole ring.
    has_references : bool, optional
        Whether every process owns `REFERENCE_RANGE`.
    key_ranges : tuple of KeyRange
        All key ranges, ascending.
    """

    ids: tuple[int, ...]
    processes: tuple[ProcessId, ...]
    replication: int
    promised: int = 0
    zones: tuple[KeyRange, ...] = (FULL_RING,)
    has_references: bool = False
    key_ranges: tuple[KeyRange, ...] = field(init=False, compare=False, repr=False)
    _starts: tuple[int, ...] = field(init=False, compare=False, repr=False)
    _circles: tuple[Ring, ...] = field(init=False, compare=False, repr=False)
    _owners: tuple[tuple[ProcessId, ...], ...] = field(init=False, compare=False, repr=False)
    _start_column: U64 = field(init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        if not self.promised:
            object.__setattr__(self, "promised", self.replication)
        self._validate()
        starts = tuple(sorted({*self.ids, *(low for low, _ in self.zones)}))
        stops = (*(start - 1 for start in starts[1:]), self.zones[-1].high)
        column = np.array(starts, np.uint64)
        column.setflags(write=False)
        object.__setattr__(self, "key_ranges", tuple(map(KeyRange, starts, stops)))
        object.__setattr__(self, "_starts", starts)
        object.__setattr__(self, "_start_column", column)
        circles = tuple(map(self._circle, self.zones)) if len(self.zones) > 1 else ()
        object.__setattr__(self, "_circles", circles)
        if circles:
            owners = tuple(group for circle in circles for group in circle._owners)
        else:
            twice = self.processes * 2
            owners = tuple(twice[k : k + self.replication] for k in map(self.primary, range(len(starts))))
        object.__setattr__(self, "_owners", owners)

    def _circle(self, zone: KeyRange) -> Ring:
        inside = slice(bisect_left(self.ids, zone.low), bisect_right(self.ids, zone.high))
        ids = self.ids[inside]
        return Ring(ids, self.processes[inside], min(self.promised, len(ids)), self.promised, (zone,))

    def _validate(self) -> None:
        if self.replication < 1:
            raise SpecError(f"replication must be at least 1, not {self.replication}")
        if len(self.processes) < self.replication:
            raise SpecError(
                f"replication {self.replication} needs more replicas than there are storage processes "
                f"({len(self.processes)})"
            )
        if len(self.ids) != len(self.processes):
            raise SpecError(f"{len(self.ids)} ring ids were given for {len(self.processes)} processes")
        if len(set(self.processes)) != len(self.processes):
            raise SpecError("a storage process appears twice in the ring")
        if any(low >= high for low, high in zip(self.ids, self.ids[1:], strict=False)):
            raise SpecError("ring ids must be distinct and ascending")
        if self.ids[0] < 0 or self.ids[-1] > RING_MAX:
            raise SpecError(f"ring ids must lie in [0, {RING_MAX}]")
        fewest = min(zone_sizes(self.ids, self.zones), default=0)
        if self.replication != min(self.promised, fewest):
            raise SpecError(
                f"replication {self.replication} is inconsistent with a target of {self.promised} "
                f"replicas on {fewest} processes"
            )

    @property
    def circles(self) -> tuple[Ring, ...]:
        """One ring per zone. Their key ranges and processes, concatenated, are those of this ring."""
        return self._circles or (self,)

    @property
    def borders(self) -> tuple[int, ...]:
        """The identifiers and the boundaries of zones and of shared reference tables, ascending."""
        starts = self._starts[self.wraps :]
        if self.shares_references:
            return tuple(sorted({*starts, REFERENCE_POSITION, REFERENCE_POSITION + 1}))
        return starts

    @property
    def is_partitioned(self) -> bool:
        """Whether some process lacks some key range."""
        return self.replication < len(self.ids)

    @property
    def shares_references(self) -> bool:
        """Whether `REFERENCE_RANGE` has more owners than the key range around it."""
        return self.has_references and self.is_partitioned

    @property
    def wraps(self) -> bool:
        """Whether the last partition consists of two key ranges, the last and the first."""
        return self.ids[0] != self.zones[0].low

    def primary(self, range_id: int) -> int:
        """Return the index of the process whose primary partition contains a key range."""
        if self._circles:
            return self.processes.index(self._owners[range_id][0])
        return (range_id - self.wraps) % len(self.ids)

    def owners(self, range_id: int) -> tuple[ProcessId, ...]:
        """Return the owners of a key range in successor order, starting with the primary."""
        return self._owners[range_id]

    def owned_ranges(self, process: ProcessId) -> tuple[KeyRange, ...]:
        """Return the ranges that a process owns, ascending; none if it is not on the ring.

        Those of two processes are equal or disjoint.
        """
        owned = tuple(
            each for each, owners in zip(self.key_ranges, self._owners, strict=True) if process in owners
        )
        if owned and self.shares_references:
            return tuple(sorted((*subtract(owned, (REFERENCE_RANGE,)), REFERENCE_RANGE)))
        return owned

    def mask(self, ranges: Iterable[tuple[int, int]]) -> int:
        """Return the mask of the key ranges that intersect any of the given non-empty intervals."""
        touched = 0
        for low, high in ranges:
            first = bisect_right(self._starts, low) - 1
            last = bisect_right(self._starts, high) - 1
            touched |= (2 << last) - (1 << first)
        return touched

    def ranges_touched(self, low: U64, high: U64) -> tuple[I64, I64]:
        """Return new arrays with the first and last key range that each ``[low, high]`` touches.

        Entries with ``low > high`` are meaningless.
        """
        first = np.searchsorted(self._start_column, low, side="right") - 1
        last = np.searchsorted(self._start_column, high, side="right") - 1
        return first, last

    def primaries_of(self, mask: int) -> int:
        """Convert a mask of key ranges to the mask of their primary partitions."""
        if not self.wraps:
            return mask
        return mask >> 1 | (mask & 1) << len(self.ids) - 1

    def ranges_of(self, primaries: int) -> int:
        """Convert a mask of primary partitions to the mask of their key ranges."""
        if not self.wraps:
            return primaries
        return primaries << 1 | primaries >> len(self.ids) - 1

    def merged(self, mask: int) -> tuple[KeyRange, ...]:
        """Convert a mask to ascending key ranges, merging adjacent ones."""
        ranges = []
        while mask:
            first = (mask & -mask).bit_length() - 1
            run = mask >> first
            length = (~run & run + 1).bit_length() - 1
            ranges.append(KeyRange(self.key_ranges[first].low, self.key_ranges[first + length - 1].high))
            mask &= -1 << first + length
        return tuple(ranges)


def zone_sizes(ids: Sequence[int], zones: Sequence[KeyRange]) -> list[int]:
    """Count the ascending identifiers in each zone."""
    return [bisect_right(ids, high) - bisect_left(ids, low) for low, high in zones]


def spread_ids(n: int) -> tuple[int, ...]:
    """Return `n` evenly spaced ring positions, starting at 0."""
    return tuple((index << 64) // n for index in range(n))
