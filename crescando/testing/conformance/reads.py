"""Check the snapshot reads of a multicast (RB13 §6.7), using global knowledge of the run.

Invariants:

- A read runs at one position p, on members that own its ranges at p, and on each range at most once.
- Each of them has delivered all its messages up to p, and none above.
- p is not below anything that the read's client had seen or written, or that any sender knew to be stable
  when the read was requested.
- A read may be refused, wholly or in part. Without faults it is never silently dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from crescando.routing.batch import Message
from crescando.routing.rubberband.config import Rubberband
from crescando.testing.conformance.decisions import target_of
from crescando.testing.conformance.endpoint import EndProcess, Ran
from crescando.testing.conformance.rules import ConformanceError
from crescando.types import KeyRange, MessageKind, ProcessId

Broken = Callable[[str, str], ConformanceError]


@dataclass(frozen=True, slots=True)
class AskedRead:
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
class _History:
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


def judge_reads(
    asked: Mapping[tuple[ProcessId, int], AskedRead],
    ends: Mapping[ProcessId, EndProcess],
    order: Sequence[tuple[int, Message]],
    config: Rubberband,
    *,
    broken: Broken,
    is_calm: bool,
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
    history = _History(order, config)
    refused = {name for end in ends.values() for name in end.refused_reads}
    attempts: dict[tuple[ProcessId, int], list[tuple[ProcessId, Ran]]] = {}
    for me, end in ends.items():
        for ran in end.ran:
            attempts.setdefault((ran.sender, ran.number), []).append((me, ran))
    for name in attempts:
        if name not in asked:
            raise broken("reads", f"{name} ran but was never requested")
    n_whole = 0
    for name, read in asked.items():
        parts = attempts.get(name, [])
        if parts:
            _judge_parts(name, read, parts, ends, history, broken)
        is_whole = _covers(read.message.ranges, parts)
        n_whole += is_whole
        if is_calm and not is_whole and name not in refused:
            raise broken("reads", f"{name} was neither completed nor refused")
    return n_whole


def _judge_parts(
    name: tuple[ProcessId, int],
    read: AskedRead,
    parts: Sequence[tuple[ProcessId, Ran]],
    ends: Mapping[ProcessId, EndProcess],
    history: _History,
    broken: Broken,
) -> None:
    positions = {ran.position for _, ran in parts}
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
    pieces = sorted(piece for _, ran in parts for piece in ran.scope)
    if any(one.high >= other.low for one, other in pairwise(pieces)):
        raise broken("reads", f"{name} ran twice on a range: {pieces}")
    for me, ran in parts:
        arcs = config.owned_arcs(me)
        if not config.is_member(me) or not all(_within(piece, arcs) for piece in ran.scope):
            raise broken("reads", f"{name} ran at {position} on {me}, which does not hold {ran.scope} there")
        before = {part.position for part in ends[me].delivered[: ran.n_delivered]}
        missing = [at for at in due.get(me, ()) if at not in before]
        if missing:
            raise broken("reads", f"{name} ran at {position} on {me}, which lacked {missing}")


def _within(piece: KeyRange, arcs: Sequence[KeyRange]) -> bool:
    """Return whether a range lies in the union of others."""
    return _span(piece, arcs) > piece.high


def _span(wanted: KeyRange, held: Sequence[KeyRange]) -> int:
    """Return the first ring position from `wanted.low` on that `held` does not cover."""
    reached = wanted.low
    for low, high in sorted(held):
        if low <= reached:
            reached = max(reached, high + 1)
    return reached


def _covers(ranges: Sequence[KeyRange], parts: Sequence[tuple[ProcessId, Ran]]) -> bool:
    pieces = [piece for _, ran in parts for piece in ran.scope]
    return all(_within(wanted, pieces) for wanted in ranges)
