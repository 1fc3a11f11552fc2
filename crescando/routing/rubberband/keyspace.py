"""Apply a transformation to a ring, and compute which data must move (RB13 §6.4).

The data is described in *sub-ranges*, which result from cutting at the boundaries of both rings, so that a
process owns either all or none of each. Sets of sub-ranges are bit masks. `planner` chooses the senders.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from crescando.errors import SpecError
from crescando.routing.moves import Contract as Contract
from crescando.routing.moves import Copy as Copy
from crescando.routing.moves import Expand as Expand
from crescando.routing.moves import Rebalance as Rebalance
from crescando.routing.moves import Replace as Replace
from crescando.routing.moves import Transformation as Transformation
from crescando.routing.rubberband.ring import Ring, zone_sizes
from crescando.types import RING_MAX, KeyRange, ProcessId, Scope


def transformed(ring: Ring, transformation: Transformation) -> Ring:
    """Return the ring after a transformation.

    Raises `SpecError` if a process is unexpectedly on or off the ring, the position is taken or out of range,
    or too few processes would remain.
    """
    placed = dict(zip(ring.processes, ring.ids, strict=True))
    match transformation:
        case Expand(process, at):
            _check_new(process, placed)
            placed[process] = _free(at, ring)
        case Contract(process, force):
            _check_there(process, placed)
            if len(placed) <= ring.promised and not force:
                raise SpecError(
                    f"{process} cannot leave the ring: too few processes would remain for "
                    f"{ring.promised} replicas; expand or replace instead, or force it"
                )
            if len(placed) == 1:
                raise SpecError(
                    f"{process} cannot leave the ring: no other process holds data; replace it instead"
                )
            del placed[process]
        case Replace(process, by):
            _check_there(process, placed)
            _check_new(by, placed)
            placed[by] = placed.pop(process)
        case Rebalance(process, at):
            _check_there(process, placed)
            placed[process] = _free(at, ring)
    ordered = sorted(placed.items(), key=lambda item: item[1])
    ids, processes = tuple(at for _, at in ordered), tuple(process for process, _ in ordered)
    sizes = zone_sizes(ids, ring.zones)
    needed = 1 if isinstance(transformation, Contract) and transformation.force else ring.promised
    for size, circle in zip(sizes, ring.circles, strict=True):
        if size < min(needed, len(circle.ids)):
            raise SpecError(
                f"{process} cannot leave its placement zone: {size} processes would remain for "
                f"{ring.promised} replicas; expand the zone first, or replace the process"
            )
    return Ring(ids, processes, min(ring.promised, *sizes), ring.promised, ring.zones)


def _check_there(process: ProcessId, placed: dict[ProcessId, int]) -> None:
    if process not in placed:
        raise SpecError(f"{process} has no ring position")


def _check_new(process: ProcessId, placed: dict[ProcessId, int]) -> None:
    if process.role != "storage":
        raise SpecError(f"{process} is not a storage process")
    if process in placed:
        raise SpecError(f"{process} already has a ring position")


def _free(at: int, ring: Ring) -> int:
    if not 0 <= at <= RING_MAX:
        raise SpecError(f"ring position {at} is outside [0, {RING_MAX}]")
    if at in ring.ids:
        raise SpecError(f"ring position {at} is taken by {ring.processes[ring.ids.index(at)]}")
    return at


@dataclass(frozen=True, slots=True)
class Difference:
    """The ownership of each sub-range before and after a transformation.

    `subranges` covers the whole ring in ascending order. Bit i of a mask stands for ``subranges[i]``.
    """

    before: Ring
    after: Ring
    pieces: tuple[KeyRange, ...] = field(init=False)

    def __post_init__(self) -> None:
        starts = sorted({0, *self.before.borders, *self.after.borders})
        stops = [start - 1 for start in starts[1:]] + [RING_MAX]
        object.__setattr__(self, "pieces", tuple(map(KeyRange, starts, stops)))

    def held(self, process: ProcessId) -> int:
        return self.pieces_of(self.before.owned_arcs(process))

    def to_hold(self, process: ProcessId) -> int:
        return self.pieces_of(self.after.owned_arcs(process))

    def gained(self, process: ProcessId) -> int:
        """Return the mask of the sub-ranges that a process must receive."""
        return self.to_hold(process) & ~self.held(process)

    def lost(self, process: ProcessId) -> int:
        """Return the mask of the sub-ranges that a process gives up."""
        return self.held(process) & ~self.to_hold(process)

    def scope(self, mask: int) -> Scope:
        """Convert a mask to key ranges, merging adjacent ones."""
        merged: list[KeyRange] = []
        for index, piece in enumerate(self.pieces):
            if not mask >> index & 1:
                continue
            if merged and merged[-1].high + 1 == piece.low:
                merged[-1] = KeyRange(merged[-1].low, piece.high)
            else:
                merged.append(piece)
        return tuple(merged)

    def pieces_of(self, ranges: Sequence[KeyRange]) -> int:
        """Return the mask of the sub-ranges that lie entirely within one of `ranges`."""
        mask = 0
        for index, (low, high) in enumerate(self.pieces):
            if any(a <= low and high <= b for a, b in ranges):
                mask |= 1 << index
        return mask
