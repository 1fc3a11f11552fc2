"""Check the snapshot reads of a multicast (RB13 §6.7), using global knowledge of the run.

Invariants:

- A read runs at one position p, on members that own its ranges at p, and on each range at most once.
- Each of them has delivered all its messages up to p, and none above.
- p is not below anything that the read's client had seen or written, or that any sender knew to be stable
  when the read was requested.
- A read may be refused, wholly or in part. Without faults it is never silently dropped.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from crescando.routing.batch import Message
from crescando.routing.rubberband.config import Rubberband
from crescando.testing.conformance.decisions import target_of
from crescando.testing.conformance.endpoint import EndpointProcess, ScheduledRead
from crescando.testing.conformance.rules import ConformanceError
from crescando.types import KeyRange, MessageKind, ProcessId

Broken = Callable[[str, str], ConformanceError]


@dataclass(frozen=True, slots=True)
class RequestedRead:
    """One snapshot read, and the lower bounds on its position.

    Attributes
    ----------
    seen, written : int
        The position and own message number that its client required it to include.
    stable : frozenset of (ProcessId, int)
        The messages that their senders knew to be stable when it was requested.
    """

    message: Message
    seen: int
    written: int
    stable: frozenset[tuple[ProcessId, int]]


@dataclass(slots=True)
class _Log:
    """The log and its initial Config."""

    order: Sequence[tuple[int, Message]]
    config: Rubberband
    positions: dict[tuple[ProcessId, int], int] = field(init=False)

    def __post_init__(self) -> None:
        self.positions = {(message.sender, message.number): at for at, message in self.order}

    def at(self, position: int) -> tuple[Rubberband, dict[ProcessId, list[int]]]:
        """Return the Config at a position, and the positions routed to each process up to there."""
        config, due = self.config, dict[ProcessId, list[int]]()
        for at, message in self.order:
            if at > position:
                break
            target = target_of(config, message)
            for process in target if not isinstance(target, str) else ():
                due.setdefault(process, []).append(at)
            if message.kind is MessageKind.CONFIG:
                config = config.apply(message)
        return config, due


def check_reads(
    requested: Mapping[tuple[ProcessId, int], RequestedRead],
    ends: Mapping[ProcessId, EndpointProcess],
    order: Sequence[tuple[int, Message]],
    config: Rubberband,
    *,
    broken: Broken,
    is_fault_free: bool,
) -> int:
    """Check every read, and return how many completed.

    Parameters
    ----------
    requested : mapping
        The reads, by client and number.
    order : sequence of (int, Message)
        All delivered messages, by position.
    config : Rubberband
        The initial Config.
    broken : callable
        Creates the error to raise, from a rule's name and a description.
    is_fault_free : bool
        Whether every read must have been completed or refused.
    """
    history = _Log(order, config)
    refused = {name for end in ends.values() for name in end.refused_reads}
    attempts: dict[tuple[ProcessId, int], list[tuple[ProcessId, ScheduledRead]]] = {}
    for me, end in ends.items():
        for part in end.reads:
            attempts.setdefault((part.sender, part.number), []).append((me, part))
    for name in attempts:
        if name not in requested:
            raise broken("reads", f"{name} ran but was never requested")
    n_complete = 0
    for name, read in requested.items():
        parts = attempts.get(name, [])
        if parts:
            _check_parts(name, read, parts, ends, history, broken)
        is_complete = _covers(read.message.ranges, parts)
        n_complete += is_complete
        if is_fault_free and not is_complete and name not in refused:
            raise broken("reads", f"{name} was neither completed nor refused")
    return n_complete


def _check_parts(
    name: tuple[ProcessId, int],
    read: RequestedRead,
    parts: Sequence[tuple[ProcessId, ScheduledRead]],
    ends: Mapping[ProcessId, EndpointProcess],
    history: _Log,
    broken: Broken,
) -> None:
    positions = {part.position for _, part in parts}
    if len(positions) > 1:
        raise broken("reads", f"{name} ran at several positions: {sorted(positions)}")
    (position,) = positions
    known = [history.positions.get(message, -1) for message in read.stable]
    known += [read.seen, history.positions.get((name[0], read.written), -1)]
    if position < max(known):
        raise broken(
            "reads", f"{name} ran at {position}, but position {max(known)} was known when it was requested"
        )
    config, due = history.at(position)
    if not config.is_member(name[0]):
        raise broken("reads", f"{name} ran at {position}, where its sender is not a member")
    scopes = sorted(key_range for _, part in parts for key_range in part.scope)
    if any(one.high >= other.low for one, other in pairwise(scopes)):
        raise broken("reads", f"{name} ran twice on a range: {scopes}")
    for me, part in parts:
        ranges = config.owned_arcs(me)
        if not config.is_member(me) or not all(_within(key_range, ranges) for key_range in part.scope):
            raise broken("reads", f"{name} ran at {position} on {me}, which does not hold {part.scope} there")
        before = {part.position for part in ends[me].delivered[: part.n_delivered]}
        missing = [at for at in due.get(me, ()) if at not in before]
        if missing:
            raise broken("reads", f"{name} ran at {position} on {me}, which lacked {missing}")


def _within(key_range: KeyRange, ranges: Sequence[KeyRange]) -> bool:
    """Return whether a range lies in the union of others."""
    return _first_uncovered(key_range, ranges) > key_range.high


def _first_uncovered(wanted: KeyRange, held: Sequence[KeyRange]) -> int:
    """Return the first ring position from `wanted.low` on that `held` does not cover."""
    reached = wanted.low
    for low, high in sorted(held):
        if low <= reached:
            reached = max(reached, high + 1)
    return reached


def _covers(ranges: Sequence[KeyRange], parts: Sequence[tuple[ProcessId, ScheduledRead]]) -> bool:
    scopes = [key_range for _, part in parts for key_range in part.scope]
    return all(_within(wanted, scopes) for wanted in ranges)
