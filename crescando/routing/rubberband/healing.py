"""Plan the ring changes that replace failed storage processes (RB13 §6.5).

The supervisor calls `RingHealer` and submits the result. Planning has no state of its own. The member whose
ranges have the fewest responding owners is replaced first, by a standby; without one, it is removed if the
supervisor allows that. A *failed* process has been expelled; an *unresponsive* one (`Rubberband.pending`)
remains a member as a last replica.

Invariants:

- Failed members are looked up on the *target* ring, after all queued changes. A process whose repair has
  begun is therefore not repaired twice, but is retried if that change is dropped.
- A repair names the layout version that it was planned for. If another change is logged first, the repair is
  refused and replanned.
- No repair lowers the configured replication, violates the placement rule or involves an unresponsive
  process.
"""

from collections.abc import Hashable, Iterator, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple

from crescando.common.lazy import lazy_import
from crescando.errors import PluginError, SpecError
from crescando.routing.base import Refusal
from crescando.routing.control import MessageId
from crescando.routing.membership import KEPT_MIN
from crescando.routing.rubberband.changes import begin_change
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import Contract, Replace, ShareReferences, Transformation
from crescando.routing.rubberband.messages import Reconfigure
from crescando.routing.rubberband.zones import describe
from crescando.types import KeyRange, ProcessId

if TYPE_CHECKING:
    from crescando.routing.rubberband.planner import make_plan, spread_copies
else:
    lazy_import(globals(), "crescando.routing.rubberband.planner", "make_plan", "spread_copies")

STEPS_MAX = 2_000
"""Search steps after which the best transfer plan so far is taken. Few: planning blocks the supervisor."""

PLACEHOLDER_ID = MessageId(ProcessId("super", "healer"), 0)
"""Stands in for the message id while a planned change is validated."""


NO_ATTEMPTS: Mapping[Hashable, int] = MappingProxyType({})


class FailedMember(NamedTuple):
    """A failed ring member, and the lowest number of responding owners among its ranges."""

    n_left: int
    process: ProcessId


def failed_members(config: Rubberband) -> tuple[FailedMember, ...]:
    """Return the failed members of the target ring, most urgent first."""
    ring = config.target
    responding = config.storages - config.pending
    left: dict[ProcessId, int] = {}
    for range_id in range(len(ring.key_ranges)):
        owners = ring.owners(range_id)
        n_left = sum(owner in responding for owner in owners)
        for owner in owners:
            if owner not in config.storages:
                left[owner] = min(n_left, left.get(owner, n_left))
    return tuple(sorted(FailedMember(n_left, process) for process, n_left in left.items()))


def obstacle(config: Rubberband) -> str:
    """Return why the placement rule keeps a failed process from being replaced, or an empty string."""
    if config.placement is None:
        return ""
    for _, process in failed_members(config):
        try:
            problems = [config.violation(Replace(process, by)) for by in config.standbys]
        except PluginError as error:
            # A client that reads the status may not have the placement plug-in installed.
            return f"cannot determine which standbys may replace {process.node}: {error}"
        if all(problems):
            reason = problems[0] if problems else f"there is no standby that {config.placement} allows"
            return (
                f"healing is waiting: {reason}; start a standby with the labels of "
                f"{describe([process], dict(config.labels))}"
            )
    return ""


class RingHealer:
    """The supervisor's `Healer` for a Rubberband ring."""

    def unrepaired(self, config: Rubberband, /) -> frozenset[ProcessId]:
        """Return the failed ring members whose repair has not begun."""
        if config.storages.issuperset(config.ring.processes):
            # The target ring has no other failed members, because a change is dropped when its receiver
            # fails.
            return frozenset()
        return frozenset(member.process for member in failed_members(config))

    def plan_repair(
        self,
        config: Rubberband,
        /,
        *,
        may_shrink: frozenset[ProcessId] = frozenset(),
        avoided: frozenset[ProcessId] = frozenset(),
        tried: Mapping[Hashable, int] = NO_ATTEMPTS,
        awaited: frozenset[ProcessId] = frozenset(),
    ) -> Reconfigure | None:
        """Return the repair of the most urgent failure for which one can be planned, or None.

        Each failure has at most one candidate: replacement by the least tried standby or, only if no standby
        is eligible, removal from the ring.

        Parameters
        ----------
        may_shrink : frozenset of ProcessId
            Failed processes that may be removed from the ring.
        avoided : frozenset of ProcessId
            Standbys not to use, because they are full or not responding.
        tried : mapping
            How often each transformation has been begun and dropped.
        """
        failed = failed_members(config)
        failed_nodes = {each.process.node for each in failed}
        for n_left, process in failed:
            standbys = [by for by in config.standbys_for(process) if by not in avoided]
            # A node that returns has most of its former rows, so it gets its own position.
            standbys = [by for by in standbys if by.node == process.node or by.node not in failed_nodes]
            if standbys and process in awaited and n_left >= max(KEPT_MIN, config.min_replicas):
                standbys = [by for by in standbys if by.node == process.node]
                if not standbys:
                    continue
            for transformation in _repairs(config, process, standbys, may_shrink, tried):
                for unreachable in _unreachable(config, transformation, tried):
                    if change := plan_change(config, transformation, unreachable):
                        return change
        return None

    def plan_sharing(self, config: Rubberband, /) -> Reconfigure | None:
        """Return the change that copies new reference tables to all processes, if it is needed."""
        return plan_change(config, ShareReferences()) if config.lacks_references else None


def _repairs(
    config: Rubberband,
    process: ProcessId,
    standbys: list[ProcessId],
    may_shrink: frozenset[ProcessId],
    tried: Mapping[Hashable, int],
) -> Iterator[Transformation]:
    if standbys:
        # Prefer the standby with the fewest failed attempts, in case one cannot hold the data.
        yield min(
            (Replace(process, by) for by in standbys),
            key=lambda x: (tried.get(x, 0), x.by.node != process.node, config.crowding(x)),
        )
    elif process in may_shrink:
        yield Contract(process)


def _unreachable(
    config: Rubberband, transformation: Transformation, tried: Mapping[Hashable, int]
) -> Iterator[frozenset[ProcessId]]:
    """Yield ever fewer senders to do without, beginning with all that the newcomer has failed to reach."""
    if isinstance(transformation, Replace):
        failures = {each: tried.get((each, transformation.by), 0) for each in config.storages}
        for least in sorted(set(failures.values()) - {0}):
            yield frozenset(each for each, count in failures.items() if count >= least)
    yield frozenset()


def plan_change(
    config: Rubberband, transformation: Transformation, unreachable: frozenset[ProcessId] = frozenset()
) -> Reconfigure | None:
    """Return the message that queues a transformation, or None if it would be refused."""
    if not config.permits(transformation):
        return None
    ring = config.target
    failed = frozenset(ring.processes) - config.storages
    waiting = frozenset(copy.receiver for change in config.changes for copy in change.copies)
    # First try without senders that are still receiving, because the failure of one would drop both changes.
    silent = config.pending | unreachable
    for excluded in dict.fromkeys((silent | waiting, silent)):
        try:
            plan = make_plan(
                ring,
                transformation,
                failed=failed,
                unresponsive=excluded,
                load=_send_load(config),
                steps_max=STEPS_MAX,
            )
            copies = spread_copies(plan, failed | excluded, _send_load(config)) if failed else plan.copies
            change = Reconfigure(transformation, copies, config.layout)
            begin_change(change, PLACEHOLDER_ID, config.ring, config.changes, config.membership)
        except SpecError, Refusal:
            continue
        return change
    return None


def _send_load(config: Rubberband) -> dict[ProcessId, int]:
    """Return the total width of the ranges that each process still has to send."""
    load: dict[ProcessId, int] = {}
    for change in config.changes:
        for index, copy in enumerate(change.copies):
            if index not in change.ready:
                load[copy.sender] = load.get(copy.sender, 0) + sum(map(_width, copy.scope))
    return load


def _width(key_range: KeyRange) -> int:
    return key_range.high - key_range.low + 1
