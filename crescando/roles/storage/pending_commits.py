"""The commits that a storage process has received, and the key ranges that they write."""

from collections.abc import Iterable

import msgspec

from crescando.compute.expressions.row_hash import WORD
from crescando.compute.statement.operations import Entry, Operations
from crescando.compute.statement.shape import Kind, Operation, Shape
from crescando.roles.protocol.commits import CONFLICT_MESSAGE
from crescando.types import KeyRange, ProcessId, Scope

Footprint = list[tuple[int, KeyRange]]
"""Key ranges, each with its table."""


class PendingCommit(msgspec.Struct, eq=False):
    """A delivered commit.

    Attributes
    ----------
    checks : list
        The shape, parameters and scope of each read that this process evaluates.
    writes : list of Operation
        Empty if this process holds none of the written ranges and only votes.
    is_voted : bool
        Whether votes decide it. Otherwise this process holds every range that was read.
    is_spanning : bool
        Whether it has read tables on other processes, so that each vote covers a table instead of a range.
    has_lost_lock : bool
        Whether `lock_history` has found a conflict, which counts as a failed check.
    refusal : str or None
        Why it aborts; empty if it commits, None while undecided.
    """

    position: int
    sender: ProcessId
    number: int
    expected: int
    checks: list[tuple[Shape, tuple[object, ...], Scope]]
    writes: list[Operation]
    read: Footprint
    written: Footprint
    is_voted: bool
    is_spanning: bool = False
    has_voted: bool = False
    has_lost_lock: bool = False
    refusal: str | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether execution must pause here until votes arrive."""
        return self.is_voted and self.refusal is None and bool(self.writes)

    def decide(self, digests: Iterable[int]) -> None:
        """Compare the digests of all reads with those that the client saw."""
        self.refusal = "" if sum(digests) & WORD == self.expected else CONFLICT_MESSAGE


class WrittenRanges:
    """The key ranges that some writes may have changed."""

    def __init__(self) -> None:
        self._points: dict[int, set[int]] = {}
        self._ranges: set[tuple[int, KeyRange]] = set()

    def add(self, written: Footprint) -> None:
        """Add the ranges of a write."""
        for table, (low, high) in written:
            if low == high:
                self._points.setdefault(table, set()).add(low)
            else:
                self._ranges.add((table, KeyRange(low, high)))

    def overlap(self, read: Footprint) -> bool:
        """Return whether any of some ranges may have changed."""
        for table, (low, high) in read if self._points or self._ranges else ():
            points = self._points.get(table, ())
            if low in points if low == high else any(low <= each <= high for each in points):
                return True
            for other, span in self._ranges:
                if table == other and low <= span.high and span.low <= high:
                    return True
        return False


def is_read(entry: Entry) -> bool:
    """Return whether an entry of a cycle changes nothing."""
    return isinstance(entry, (Operation, Operations)) and entry.shape.kind is Kind.READ
