"""An administrator's change request, and its resolution to a ring transformation.

Arguments are validated on construction. Everything that depends on the Config is decided in `resolve`, which
is called again if the layout changes before the request reaches the log. A name such as ``"storage/s2"`` or
``"s2"`` refers to the process's current incarnation.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, get_args

from crescando.composition.naming import ProcessName, identify
from crescando.errors import SpecError
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import (
    Contract,
    Expand,
    Rebalance,
    Replace,
    Replicate,
    Transformation,
    transformed,
)
from crescando.routing.rubberband.placement import RangeSizes, best_position, rows_per_process
from crescando.routing.rubberband.ring import Ring
from crescando.types import RING_MAX, ProcessId

Action = Literal["expand", "contract", "replace", "rebalance", "replicate"]

ARGUMENTS = {
    "expand": ("process", "at", "replication"),
    "contract": ("process", "force", "replication"),
    "replace": ("process", "by"),
    "rebalance": ("process", "at"),
    "replicate": ("replication",),
}
"""The arguments that each action accepts."""

ON_RING = "on the ring or on standby"

REPLICATION_MAX = 1 << 16

GAIN_MIN = 0.02
"""A rebalance without an explicit position must shrink the largest process by at least this fraction."""


@dataclass(frozen=True, slots=True)
class ChangeRequest:
    """A requested ring change; raises `SpecError` for invalid arguments.

    Parameters
    ----------
    process : ProcessId or str, optional
        The process to add, remove, replace or move. ``expand`` defaults to the first permitted standby.
    at : int, optional
        The ring position; by default, the one that shrinks the largest process most.
    by : ProcessId or str, optional
        The replacement; by default, the first permitted standby.
    force : bool
        Allow a contraction to leave fewer replicas than are configured or currently live.
    replication : int, optional
        The number of replicas afterwards; by default, it is unchanged.
    """

    action: Action
    process: ProcessName | None = None
    at: int | None = None
    by: ProcessName | None = None
    force: bool = False
    replication: int | None = None

    def __post_init__(self) -> None:
        if self.action not in get_args(Action):
            raise SpecError(f"unknown action {self.action!r}; use one of {', '.join(get_args(Action))}")
        for name in ("process", "by"):
            value = getattr(self, name)
            if value is not None and not isinstance(value, ProcessId | str):
                raise SpecError(f"{name} must be a process or its name, such as 'storage/s2', not {value!r}")
        if not isinstance(self.force, bool):
            raise SpecError(f"force must be True or False, not {self.force!r}")
        for name in ("process", "at", "by", "force", "replication"):
            is_given = getattr(self, name) is not None and getattr(self, name) is not False
            if is_given and name not in ARGUMENTS[self.action]:
                raise SpecError(f"{self.action} does not accept the argument {name!r}")
        if self.at is not None:
            if isinstance(self.at, bool) or not isinstance(self.at, int):
                raise SpecError(f"at must be an integer ring position, not {self.at!r}")
            if not 0 <= self.at <= RING_MAX:
                raise SpecError(f"ring position {self.at} is outside the range [0, {RING_MAX}]")
        is_count = type(self.replication) is int and 0 < self.replication <= REPLICATION_MAX
        if not is_count and (self.replication is not None or self.action == "replicate"):
            raise SpecError(
                f"replication must be an integer from 1 to {REPLICATION_MAX:,}, not {self.replication!r:.80}"
            )
        if self.process is None and self.action in ("contract", "replace"):
            raise SpecError(f"{self.action} requires a process; status() lists the processes")

    @property
    def needs_sizes(self) -> bool:
        """Whether the request's validity depends on data sizes."""
        return self.action == "rebalance" and self.at is None

    def resolve(self, config: Rubberband, weights: RangeSizes) -> Transformation:
        """Return the transformation to apply after the changes in progress, or raise `SpecError`."""
        ring = config.target
        match self.action:
            case "expand":
                candidates = self._candidates(self.process, config)
                return _preferred(config, (self._expand(each, config, weights) for each in candidates))
            case "contract":
                process = self._ring_member(self.process, config, ring)
                return Contract(process, self.force, self.replication or 0)
            case "replace":
                process = self._ring_member(self.process, config, ring)
                return _preferred(config, (Replace(process, by) for by in self._candidates(self.by, config)))
            case "rebalance":
                return self._rebalance(config, ring, weights)
            case "replicate":
                assert self.replication is not None
                return Replicate(self.replication)

    def _expand(self, process: ProcessId, config: Rubberband, weights: RangeSizes) -> Expand:
        at, replication = self.at, self.replication or 0
        if at is None:
            at = best_position(
                config.target,
                process,
                weights,
                permits=config.permits,
                replication=replication,
                crowding=config.crowding,
            )
        return Expand(process, at, replication)

    def _rebalance(self, config: Rubberband, ring: Ring, weights: RangeSizes) -> Rebalance:
        """Choose the permitted move that best separates replicas, and then minimises the largest process."""
        weights = weights.or_uniform()
        if self.process is not None:
            process = self._ring_member(self.process, config, ring)
            if self.at is not None:
                return Rebalance(process, self.at)
            movable = [process]
        elif self.at is not None:
            raise SpecError(
                "rebalance requires a process when a position is given; use rebalance(process, at=...)"
            )
        else:
            movable = sorted(available_storages(config) & set(ring.processes))
        before = max(rows_per_process(ring, weights).values())
        if not movable:
            raise SpecError("no process on the ring is responding; retry later")
        moves = [
            Rebalance(
                each, best_position(ring, each, weights, permits=config.permits, crowding=config.crowding)
            )
            for each in movable
        ]
        found = [
            (
                config.crowding(move),
                max(rows_per_process(transformed(ring, move), weights).values()),
                move.process,
                move,
            )
            for move in filter(config.permits, moves)
        ]
        if not found:
            raise SpecError(config.violation(moves[0]))
        crowding, heaviest, _, change = min(found)
        if (crowding, heaviest) > (config.crowding(), before * (1 - GAIN_MIN)):
            raise SpecError(
                f"moving {' or '.join(map(str, movable))} would not significantly shrink the largest "
                "process; specify a position, move another process, or expand the ring"
            )
        return change

    @staticmethod
    def _candidates(name: ProcessName | None, config: Rubberband) -> tuple[ProcessId, ...]:
        if name is None:
            waiting = standbys(config)
            if not waiting:
                raise SpecError(
                    "no storage process is on standby; start one (it joins automatically) and retry"
                )
            return waiting
        process = identify(name, known_storages(config), ON_RING)
        if process not in config.storages:
            raise SpecError(f"{process} has failed or has left; restart its node to rejoin as a standby")
        return (process,)

    @staticmethod
    def _ring_member(name: ProcessName | None, config: Rubberband, ring: Ring) -> ProcessId:
        assert name is not None
        process = identify(name, known_storages(config), ON_RING)
        if process not in ring.processes:
            suffix = " after the changes in progress complete" if process in config.ring.processes else ""
            raise SpecError(f"{process} has no ring position{suffix}: it was replaced or is on standby")
        return process


def _preferred(config: Rubberband, options: Iterator[Transformation]) -> Transformation:
    """Return the permitted option that best separates replicas. The plan of any other reports why not."""
    return min(options, key=lambda each: (not config.permits(each), config.crowding(each)))


def available_storages(config: Rubberband) -> frozenset[ProcessId]:
    """Return the storage processes that can take part in a change."""
    return config.storages.difference(config.pending)


def standbys(config: Rubberband) -> tuple[ProcessId, ...]:
    """Return the available storage processes without a current or planned ring position, sorted."""
    taken = {*config.ring.processes, *config.target.processes}
    return tuple(sorted(available_storages(config) - taken))


def known_storages(config: Rubberband) -> tuple[ProcessId, ...]:
    """Return every storage process that is a member or has a current or planned ring position."""
    return tuple(sorted({*config.storages, *config.ring.processes, *config.target.processes}))
