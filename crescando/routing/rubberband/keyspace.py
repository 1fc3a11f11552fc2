"""Apply a transformation to a ring, and compute which data must move (RB13 §6.4).

The data is described in *sub-ranges*, which result from cutting at the boundaries of both rings, so that a
process owns either all or none of each. Sets of sub-ranges are bit masks. `planner` chooses the senders.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from crescando.errors import SpecError
from crescando.routing.moves import Contract as Contract
from crescando.routing.moves import Copy as Copy
from crescando.routing.moves import Expand as Expand
from crescando.routing.moves import Rebalance as Rebalance
from crescando.routing.moves import Replace as Replace
from crescando.routing.moves import Replicate as Replicate
from crescando.routing.moves import ShareReferences as ShareReferences
from crescando.routing.moves import Transformation as Transformation
from crescando.routing.rubberband.ring import Ring, zone_sizes
from crescando.types import RING_MAX, KeyRange, ProcessId, Scope


def transformed(ring: Ring, transformation: Transformation) -> Ring:
    """Return the ring after a transformation.

    Raises `SpecError` if a process is unexpectedly on or off the ring, the position is taken or out of range,
    or too few processes would remain in a zone (a part of the ring that replicates only within itself).
    """
    placed, promised = dict(zip(ring.processes, ring.ids, strict=True)), ring.promised
    match transformation:
        case ShareReferences():
            return replace(ring, has_references=True)
        case Replicate(replication):
            return _with_replication(ring, replication)
        case Expand(process, at):
            _check_new(process, placed)
            placed[process] = _check_free(at, ring)
        case Contract(process, force, replication):
            _check_placed(process, placed)
            promised = replication or promised
            if len(placed) <= promised and not force:
                raise SpecError(
                    f"{process} cannot leave the ring: too few processes would remain for "
                    f"{promised} replicas; expand or replace instead, or pass --replication or --force"
                )
            if len(placed) == 1:
                raise SpecError(
                    f"{process} cannot leave the ring: no other process holds data; replace it instead"
                )
            del placed[process]
        case Replace(process, by):
            _check_placed(process, placed)
            _check_new(by, placed)
            placed[by] = placed.pop(process)
        case Rebalance(process, at):
            _check_placed(process, placed)
            placed[process] = _check_free(at, ring)
    ordered = sorted(placed.items(), key=lambda item: item[1])
    ids, processes = tuple(at for _, at in ordered), tuple(process for process, _ in ordered)
    sizes = zone_sizes(ids, ring.zones)
    needed = 1 if isinstance(transformation, Contract) and transformation.force else promised
    for size, circle in zip(sizes, ring.circles, strict=True):
        if size < min(needed, len(circle.ids)):
            raise SpecError(
                f"{process} cannot leave its placement zone: {size} processes would remain for "
                f"{promised} replicas; expand the zone first, or replace the process"
            )
    after = Ring(ids, processes, min(ring.promised, *sizes), ring.promised, ring.zones, ring.has_references)
    if isinstance(transformation, Expand | Contract) and transformation.replication:
        return _with_replication(after, transformation.replication)
    return after


def _with_replication(ring: Ring, replication: int) -> Ring:
    n_processes = min(zone_sizes(ring.ids, ring.zones))
    if not 1 <= replication <= n_processes:
        where = "the ring" if len(ring.zones) == 1 else "the smallest placement zone"
        raise SpecError(
            f"the replication must be from 1 to the number of processes, which is {n_processes} in {where}, "
            f"not {replication}; expand the ring for more replicas"
        )
    return replace(ring, replication=replication, promised=replication)


def _check_placed(process: ProcessId, placed: dict[ProcessId, int]) -> None:
    if process not in placed:
        raise SpecError(f"{process} has no ring position")


def _check_new(process: ProcessId, placed: dict[ProcessId, int]) -> None:
    if process.role != "storage":
        raise SpecError(f"{process} is not a storage process")
    if process in placed:
        raise SpecError(f"{process} already has a ring position")


def _check_free(at: int, ring: Ring) -> int:
    if not 0 <= at <= RING_MAX:
        raise SpecError(f"ring position {at} is outside [0, {RING_MAX}]")
    if at in ring.ids:
        raise SpecError(f"ring position {at} is taken by {ring.processes[ring.ids.index(at)]}")
    return at


@dataclass(frozen=True, slots=True)
class RingDiff:
    """The ownership of each sub-range before and after a transformation.

    `subranges` covers the whole ring in ascending order. Bit i of a mask stands for ``subranges[i]``.
    """

    before: Ring
    after: Ring
    subranges: tuple[KeyRange, ...] = field(init=False)

    def __post_init__(self) -> None:
        starts = sorted({0, *self.before.borders, *self.after.borders})
        stops = [start - 1 for start in starts[1:]] + [RING_MAX]
        object.__setattr__(self, "subranges", tuple(map(KeyRange, starts, stops)))

    def owned_before(self, process: ProcessId) -> int:
        return self.subranges_of(self.before.owned_ranges(process))

    def owned_after(self, process: ProcessId) -> int:
        return self.subranges_of(self.after.owned_ranges(process))

    def gained(self, process: ProcessId) -> int:
        """Return the mask of the sub-ranges that a process must receive."""
        return self.owned_after(process) & ~self.owned_before(process)

    def lost(self, process: ProcessId) -> int:
        """Return the mask of the sub-ranges that a process gives up."""
        return self.owned_before(process) & ~self.owned_after(process)

    def scope(self, mask: int) -> Scope:
        """Convert a mask to key ranges, merging adjacent ones."""
        merged: list[KeyRange] = []
        for index, subrange in enumerate(self.subranges):
            if not mask >> index & 1:
                continue
            if merged and merged[-1].high + 1 == subrange.low:
                merged[-1] = KeyRange(merged[-1].low, subrange.high)
            else:
                merged.append(subrange)
        return tuple(merged)

    def subranges_of(self, ranges: Sequence[KeyRange]) -> int:
        """Return the mask of the sub-ranges that lie entirely within one of `ranges`."""
        mask = 0
        for index, (low, high) in enumerate(self.subranges):
            if any(a <= low and high <= b for a, b in ranges):
                mask |= 1 << index
        return mask
