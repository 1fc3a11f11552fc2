"""Reconstruct the Config at every log position, and the outcome of each ring change.

Only the reference log is used, never the state of a simulated process.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from crescando.routing.control import MessageId
from crescando.routing.rubberband.changes import RingChange
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import transformed
from crescando.routing.rubberband.messages import Reconfigure, decode_message
from crescando.routing.rubberband.ring import Ring
from crescando.testing.checks.judge import ReferenceLog
from crescando.types import KeyRange, MessageKind, ProcessId


@dataclass(slots=True)
class ChangeRecord:
    """The lifetime of one ring change.

    Attributes
    ----------
    change : RingChange
        Its initial state.
    began, ended, dropped : int or None
        Log positions. `ended` and `dropped` are both None while it is in progress.
    """

    change: RingChange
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
class ConfigTimeline:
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
    changes: tuple[ChangeRecord, ...]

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


def build_timeline(log: ReferenceLog, genesis: Rubberband) -> ConfigTimeline:
    """Apply the log's configuration messages to the initial Config."""
    positions, configs = [-1], [genesis]
    records: list[ChangeRecord] = []
    for entry in log.entries:
        message = entry.message
        if message.kind is not MessageKind.CONFIG or entry.destinations is None:
            continue
        before = configs[-1]
        after = before.apply(message)
        if after == before:
            continue
        pending = [record for record in records if record.is_open]
        body = decode_message(message.payload)
        if isinstance(body, Reconfigure):
            change = RingChange(MessageId(message.sender, message.number), body.transformation, body.copies)
            pending.append(ChangeRecord(change, entry.position))
            records.append(pending[-1])
        _close_changes(pending, before.ring, after, entry.position)
        positions.append(entry.position)
        configs.append(after)
    return ConfigTimeline(tuple(positions), tuple(configs), tuple(records))


def _close_changes(pending: Sequence[ChangeRecord], ring: Ring, after: Rubberband, position: int) -> None:
    """Mark the changes that a message removed: the first ones, which yield the new ring, have ended."""
    kept = {change.id for change in after.changes}
    gone = [record for record in pending if record.change.id not in kept]
    n_ended = 0
    if not gone and after.ring.has_references:  # A ring without partitions needs no change for that.
        ring = replace(ring, has_references=True)
    while ring != after.ring:
        ring = transformed(ring, gone[n_ended].change.transformation)
        n_ended += 1
    for record in gone[:n_ended]:
        record.ended = position
    for record in gone[n_ended:]:
        record.dropped = position


def receiving(config: Rubberband, process: ProcessId) -> tuple[KeyRange, ...]:
    """Return the ranges that are being transferred to a process, whose writes it already receives."""
    return tuple(
        key_range
        for change in config.changes
        for transfer in change.copies
        if transfer.receiver == process
        for key_range in transfer.scope
    )


def merge_ranges(ranges: Iterable[KeyRange]) -> tuple[KeyRange, ...]:
    """Return the union of ranges as sorted, disjoint ranges."""
    found: list[KeyRange] = []
    for low, high in sorted(ranges):
        if found and found[-1].high + 1 >= low:
            found[-1] = KeyRange(found[-1].low, max(high, found[-1].high))
        else:
            found.append(KeyRange(low, high))
    return tuple(found)


def subtract_ranges(ranges: Iterable[KeyRange], covering: Sequence[KeyRange]) -> Iterator[KeyRange]:
    """Yield the parts of `ranges` that are not in `covering`."""
    held = merge_ranges(covering)
    for low, high in merge_ranges(ranges):
        for a, b in held:
            if b < low or a > high:
                continue
            if a > low:
                yield KeyRange(low, a - 1)
            low = b + 1
        if low <= high:
            yield KeyRange(low, high)
