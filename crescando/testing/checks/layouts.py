"""Reconstruct the Config at every log position, and the outcome of each ring change.

Only the reference log is used, never the state of a simulated process.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from crescando.routing.control import MessageId
from crescando.routing.rubberband.changes import Change
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import transformed
from crescando.routing.rubberband.messages import Reconfigure, decode_message
from crescando.routing.rubberband.ring import Ring
from crescando.testing.checks.judge import Judgement
from crescando.types import KeyRange, MessageKind, ProcessId


@dataclass(slots=True)
class Fate:
    """The lifetime of one ring change.

    Attributes
    ----------
    change : Change
        Its initial state.
    began, ended, dropped : int or None
        Log positions. `ended` and `dropped` are both None while it is in progress.
    """

    change: Change
    began: int
    ended: int | None = None
    dropped: int | None = None

    @property
    def kind(self) -> str:
        """The name of the transformation, such as ``expand``."""
        return type(self.change.transformation).__name__.lower()

    @property
    def is_open(self) -> bool:
        """Whether it is in progress."""
        return self.ended is None and self.dropped is None


@dataclass(frozen=True, slots=True)
class Layouts:
    """The Config at every log position.

    Attributes
    ----------
    positions : tuple of int
        The positions at which it changed, ascending; the first is -1.
    configs : tuple of Rubberband
        The Config in effect from each of those positions.
    changes : tuple of ChangeRecord
        All ring changes, in the order in which they began.
    """

    positions: tuple[int, ...]
    configs: tuple[Rubberband, ...]
    fates: tuple[Fate, ...]

    @property
    def last(self) -> Rubberband:
        """The final Config."""
        return self.configs[-1]

    def at(self, position: int) -> Rubberband:
        """Return the Config after the message at a position."""
        return self.configs[bisect_right(self.positions, position) - 1]

    def held(self, position: int, process: ProcessId) -> tuple[KeyRange, ...]:
        """Return the ranges that a process owns or is receiving at a position."""
        config = self.at(position)
        return (*config.owned_arcs(process), *receiving(config, process))


def layouts_of(q: Judgement, genesis: Rubberband) -> Layouts:
    """Apply the log's configuration messages to the initial Config."""
    positions, configs = [-1], [genesis]
    fates: list[Fate] = []
    for appended in q.appended:
        message = appended.message
        if message.kind is not MessageKind.CONFIG or appended.destinations is None:
            continue
        before = configs[-1]
        after = before.apply(message)
        if after == before:
            continue
        under_way = [fate for fate in fates if fate.is_open]
        body = decode_message(message.payload)
        if isinstance(body, Reconfigure):
            change = Change(MessageId(message.sender, message.number), body.transformation, body.copies)
            under_way.append(Fate(change, appended.position))
            fates.append(under_way[-1])
        _follow(under_way, before.ring, after, appended.position)
        positions.append(appended.position)
        configs.append(after)
    return Layouts(tuple(positions), tuple(configs), tuple(fates))


def _follow(under_way: Sequence[Fate], ring: Ring, after: Rubberband, position: int) -> None:
    """Mark the changes that a message removed: the first ones, which yield the new ring, have ended."""
    kept = {change.id for change in after.changes}
    gone = [fate for fate in under_way if fate.change.id not in kept]
    n_ended = 0
    while ring != after.ring:
        ring = transformed(ring, gone[n_ended].change.transformation)
        n_ended += 1
    for fate in gone[:n_ended]:
        fate.ended = position
    for fate in gone[n_ended:]:
        fate.dropped = position


def receiving(config: Rubberband, process: ProcessId) -> tuple[KeyRange, ...]:
    """Return the ranges that are being transferred to a process, whose writes it already receives."""
    return tuple(
        piece
        for change in config.changes
        for copy in change.copies
        if copy.receiver == process
        for piece in copy.scope
    )


def joined(ranges: Iterable[KeyRange]) -> tuple[KeyRange, ...]:
    """Return the union of ranges as sorted, disjoint ranges."""
    found: list[KeyRange] = []
    for low, high in sorted(ranges):
        if found and found[-1].high + 1 >= low:
            found[-1] = KeyRange(found[-1].low, max(high, found[-1].high))
        else:
            found.append(KeyRange(low, high))
    return tuple(found)


def outside(ranges: Iterable[KeyRange], covering: Sequence[KeyRange]) -> Iterator[KeyRange]:
    """Yield the parts of `ranges` that are not in `covering`."""
    held = joined(covering)
    for low, high in joined(ranges):
        for a, b in held:
            if b < low or a > high:
                continue
            if a > low:
                yield KeyRange(low, a - 1)
            low = b + 1
        if low <= high:
            yield KeyRange(low, high)
