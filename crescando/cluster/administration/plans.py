"""Dry runs of ring changes (RB13 §6.5; see ``docs/developers/internals/papers.md``).

A plan is a pure function of a Config, a change request and the estimated sizes of key ranges. A change that
would be refused also has a plan, with the reason and no transfers.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from crescando.cluster.administration.requests import ChangeRequest, available_storages
from crescando.errors import SpecError
from crescando.routing.base import Refusal
from crescando.routing.control import MessageId
from crescando.routing.rubberband.changes import RingChange, begin_change, index_of, target_of
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import (
    Contract,
    Copy,
    Expand,
    Rebalance,
    Replace,
    Replicate,
    ShareReferences,
    Transformation,
    transformed,
)
from crescando.routing.rubberband.messages import Reconfigure
from crescando.routing.rubberband.placement import RangeSize, RangeSizes
from crescando.routing.rubberband.planner import Risk, make_plan
from crescando.routing.rubberband.ring import Ring
from crescando.types import KeyRange, ProcessId, Scope

PLACEHOLDER_ID = MessageId(ProcessId("client", "plan"), 0)
"""Placeholder for the ID of the message that would start a planned change."""


@dataclass(frozen=True, slots=True)
class PlannedCopy:
    """Rows that one process would copy to another."""

    sender: ProcessId
    receiver: ProcessId
    scope: Scope
    rows: int
    n_bytes: int

    def __str__(self) -> str:
        return (
            f"{self.sender} -> {self.receiver}: {_amount(self.rows, self.n_bytes)}, {ring_share(self.scope)}"
        )


@dataclass(frozen=True, slots=True)
class PlannedDelete:
    """Rows that a process would delete after all transfers complete."""

    process: ProcessId
    scope: Scope
    rows: int
    n_bytes: int

    def __str__(self) -> str:
        return f"{self.process} deletes {_amount(self.rows, self.n_bytes)}, {ring_share(self.scope)}"


@dataclass(frozen=True, slots=True)
class MovePlan:
    """A dry run of a ring change.

    Attributes
    ----------
    transformation : Transformation or None
        The change, or None if the request does not resolve to one.
    layout : MessageId or None
        The layout for which the plan is valid.
    before, after : Ring or None
        The ring after the changes in progress, and the ring after this change.
    copies : tuple of PlannedCopy
        The range transfers.
    deletes : tuple of PlannedDelete
        The rows deleted after the transfers.
    risk : Risk
        The effect of one more failure; see `risk_text`.
    is_complete : bool
        Whether the planner examined every minimal plan instead of stopping early.
    warnings : tuple of str
        Problems that do not prevent the change.
    refusal : str
        Why the change would be refused; empty if it would be accepted.
    """

    transformation: Transformation | None
    layout: MessageId | None
    before: Ring
    after: Ring | None = None
    copies: tuple[PlannedCopy, ...] = ()
    deletes: tuple[PlannedDelete, ...] = ()
    risk: Risk = ()
    is_complete: bool = True
    warnings: tuple[str, ...] = ()
    refusal: str = ""

    @property
    def rows(self) -> int:
        """The number of rows to transfer, counted once per receiver."""
        return sum(copy.rows for copy in self.copies)

    @property
    def n_bytes(self) -> int:
        """The estimated size of the rows to transfer."""
        return sum(copy.n_bytes for copy in self.copies)

    @property
    def weights(self) -> tuple[RangeSize, ...]:
        """The rows and bytes of each transfer."""
        return tuple((copy.rows, copy.n_bytes) for copy in self.copies)

    @property
    def instructions(self) -> tuple[Copy, ...]:
        """The instructions that would be appended to the log."""
        return tuple(Copy(copy.sender, copy.receiver, copy.scope) for copy in self.copies)

    @property
    def risk_text(self) -> str:
        """A description of the effect of one more failure during the change."""
        if not self.risk:
            return "nothing is at risk"
        f = len(self.risk)
        worst = next((f - index for index, groups in enumerate(self.risk) if groups), 0)
        if worst == f:
            return (
                f"in {self.risk[0]} case(s), one more failure that spreads to the receivers of the failed "
                f"process would lose all {f} replicas of a range; the change is dropped in time only if "
                "the receivers are reachable, so wait until failed processes are replaced"
            )
        left = f - worst
        return (
            f"if any single process fails during the change, at least {left} of {f} "
            f"{'replica' if f == 1 else 'replicas'} of every range {'remains' if left == 1 else 'remain'} "
            "intact"
        )

    @property
    def effect(self) -> str:
        """What the change does to the capacity for reads and for rows; empty if it changes neither."""
        if self.after is None:
            return ""
        (n, f), (m, g) = ((len(each.processes), each.replication) for each in (self.before, self.after))
        effects = []
        if g != f:
            effects.append(f"{'adds' if g > f else 'removes'} read capacity: {_replicas(g)} instead of {f}")
        if g * n != f * m:
            verb = "adds" if g * n < f * m else "removes"
            effects.append(
                f"{verb} room for rows: the average process holds {g / m:.0%} of the partitioned tables "
                f"instead of {f / n:.0%}"
            )
        return "; ".join(effects)

    def __str__(self) -> str:
        return "\n".join(self._lines())

    def _lines(self) -> Iterator[str]:
        if self.transformation is None:
            yield f"refused: {self.refusal}"
            return
        yield describe(self.transformation)
        if self.refusal:
            yield f"  refused: {self.refusal}"
            return
        if self.effect:
            yield f"  {self.effect}"
        yield f"  copies {_amount(self.rows, self.n_bytes)}"
        yield from (f"    {copy}" for copy in self.copies)
        yield from (f"  {delete}" for delete in self.deletes)
        yield f"  risk: {self.risk_text}"
        if not self.is_complete:
            yield "  the search for the safest plan stopped early; this is the best plan found"
        yield from (f"  warning: {warning}" for warning in self.warnings)


def describe(transformation: Transformation) -> str:
    """Describe a transformation in one line."""
    match transformation:
        case Expand(process, at):
            return f"expand: {process} takes ring position {at:#018x}"
        case Contract(process, force):
            return f"contract: {process} leaves the ring{', by force' if force else ''}"
        case Replace(process, by):
            return f"replace: {by} replaces {process}"
        case Rebalance(process, at):
            return f"rebalance: {process} moves to ring position {at:#018x}"
        case Replicate(replication):
            return f"replicate: each row gets {_replicas(replication)}"
        case ShareReferences():
            return "share: every process gets the reference tables"


def _replicas(count: int) -> str:
    return f"{count} {'replica' if count == 1 else 'replicas'}"


def ring_share(scope: Scope) -> str:
    """Format key ranges as a percentage of the ring."""
    width = sum(high - low + 1 for low, high in scope)
    return f"{width / 2**64:.1%} of the ring"


def _amount(rows: int, n_bytes: int) -> str:
    return f"{rows:,} {'row' if rows == 1 else 'rows'}, {n_bytes / 2**20:.1f} MiB"


def plan_for(
    request: ChangeRequest, config: Rubberband, weights: RangeSizes, size_warnings: tuple[str, ...] = ()
) -> MovePlan:
    """Plan a change that follows all changes in progress. `size_warnings` join the plan's warnings."""
    ring = config.target
    failed = frozenset(ring.processes) - config.storages
    transformation: Transformation | None = None
    try:
        transformation = request.resolve(config, weights)
        if problem := config.violation(transformation):
            raise Refusal(problem)
        plan = make_plan(
            ring,
            transformation,
            failed=failed,
            unresponsive=config.pending,
            load=_send_load(config, weights),
            # Empty ranges count as one row, so that their transfers are spread too.
            weight=lambda key_range: 1 + weights.size_of((key_range,))[0],
        )
        message = Reconfigure(transformation, plan.copies, config.layout)
        begin_change(message, PLACEHOLDER_ID, config.ring, config.changes, config.membership)
    except (SpecError, Refusal) as error:
        return MovePlan(transformation, config.layout, ring, refusal=str(error))
    copies = tuple(_planned_copy(copy, weights) for copy in plan.copies)
    deletes = tuple(PlannedDelete(process, scope, *weights.size_of(scope)) for process, scope in plan.deletes)
    warnings = (*size_warnings, *_warnings(config, plan.after, weights))
    return MovePlan(
        transformation,
        config.layout,
        ring,
        plan.after,
        copies,
        deletes,
        plan.risk,
        plan.is_complete,
        warnings,
    )


def within_room(plan: MovePlan, rooms: Mapping[ProcessId, int]) -> MovePlan:
    """Return the plan, or its refusal if a receiver has room for fewer bytes than it would get."""
    for process, room in sorted(rooms.items()):
        if (needed := sum(each.n_bytes for each in plan.copies if each.receiver == process)) > room:
            refusal = (
                f"{process} would receive {needed / 2**20:,.1f} MiB, and has room for "
                f"{room / 2**20:,.1f} MiB; raise its storage.memory_bytes, or use fewer replicas or "
                "reference tables"
            )
            return MovePlan(plan.transformation, plan.layout, plan.before, refusal=refusal)
    return plan


def plan_of(change: RingChange, config: Rubberband, weights: RangeSizes) -> MovePlan:
    """Reconstruct the plan of a change in progress."""
    index = index_of(config.changes, change.id)
    before = target_of(config.ring, config.changes[:index])
    copies = tuple(_planned_copy(copy, weights) for copy in change.copies)
    after = transformed(before, change.transformation)
    return MovePlan(change.transformation, config.layout, before, after, copies)


def heavy_ranges(config: Rubberband, weights: RangeSizes) -> tuple[KeyRange, ...]:
    """Return the ranges with more than 1/(2n) of all rows, where n is the number of ring members."""
    if not weights.n_rows:
        return ()
    return weights.larger_than(weights.n_rows / (2 * len(config.target.processes)))


def _planned_copy(copy: Copy, weights: RangeSizes) -> PlannedCopy:
    return PlannedCopy(copy.sender, copy.receiver, copy.scope, *weights.size_of(copy.scope))


def _failed(config: Rubberband, ring: Ring) -> frozenset[ProcessId]:
    return frozenset(ring.processes) - available_storages(config)


def _send_load(config: Rubberband, weights: RangeSizes) -> dict[ProcessId, int]:
    """Return the rows that each process has yet to send for the changes in progress."""
    load: dict[ProcessId, int] = {}
    for change in config.changes:
        for index, copy in enumerate(change.copies):
            if index not in change.ready:
                load[copy.sender] = load.get(copy.sender, 0) + weights.size_of(copy.scope)[0]
    return load


def _warnings(config: Rubberband, after: Ring, weights: RangeSizes) -> Iterator[str]:
    n = len(after.processes)
    for low, high in heavy_ranges(config, weights):
        if low == high:
            rows = weights.rows_in(KeyRange(low, high))
            yield (
                f"ring position {low:#018x} alone holds {rows:,} rows, more than 1/{2 * n} of the total, "
                "and cannot be split; partition the table by a key with more distinct values"
            )
    n_ahead = len(config.changes)
    if n_ahead:
        yield (
            f"the change is queued behind {n_ahead} {'change' if n_ahead == 1 else 'changes'} and is dropped "
            "if an earlier one is dropped"
        )
    if after.replication < after.promised:
        yield (
            f"only {after.replication} of {after.promised} configured replicas of each row remain; expand "
            "the ring to restore them"
        )
    missing = _failed(config, after)
    if missing:
        names = ", ".join(map(str, sorted(missing)))
        yield f"fewer replicas than configured, because {names} has failed and has not been replaced"
