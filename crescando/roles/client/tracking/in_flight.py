"""Collect the partial results of one operation in flight.

`InFlightTable` creates a record only on demand, for example if one result does not complete the operation. It
is complete when the scopes of its results cover its key ranges; a result that covers nothing new is a
duplicate. If results are overdue, `outcomes` sends an *inquiry*, which asks the replicas for them again.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import msgspec

from crescando.common.scopes import subtract
from crescando.compute.statement.shape import Kind
from crescando.engine.base import Failed
from crescando.engine.read_failures import failed_at
from crescando.engine.write_results import Count, WriteReport
from crescando.errors import ReadFailedError
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.requests import (
    GroupsPage,
    MultiPartRead,
    ReadOutcome,
    Request,
    ResultPage,
    WriteOutcome,
)
from crescando.types import KeyRange, Position, Scope

READ = Kind.READ
"""A global, because looking up an enum member costs ten times as much, once per operation."""


class InFlight(msgspec.Struct, eq=False, gc=False):
    """A submitted data operation, until it has its outcome.

    Attributes
    ----------
    token : int
        The caller's identifier; a resubmitted read keeps it.
    number : int
        The number of its message; negative for a snapshot or basic read, which is not ordered in the log.
    missing : sequence of KeyRange
        The ranges that no result covers yet; disjoint and ascending.
    position : int
        The log position of the result accepted last.
    stable_s : float
        The start of the delay before the next inquiry; initially the time at which it became stable.
    inquiry : int
        The number of the last inquiry about it.
    waited_s, alone_s : float
        Time spent on unsuccessful inquiries to which some replicas replied, and to which none did. Each has
        its own timeout, because no reply at all suggests that the client itself is partitioned.
    positions : sequence of (Scope, Position)
        For a snapshot or basic read, the log position at which each scope was read.
    """

    token: int
    number: int
    request: Request
    missing: Sequence[KeyRange]
    position: int = -1
    is_stable: bool = False
    stable_s: float = 0.0
    inquiry: int = 0
    waited_s: float = 0.0
    alone_s: float = 0.0
    pages: Sequence[ResultPage] = ()
    groups: Sequence[GroupsPage] = ()
    counts: Sequence[Count] = ()
    failures: Sequence[Failed] = ()
    positions: Sequence[tuple[Scope, Position]] = ()

    @property
    def is_read(self) -> bool:
        """Whether the operation is a read."""
        return self.request.shape.kind is READ

    @property
    def latest(self) -> int:
        """The highest log position among its results."""
        return (
            max(self.position, *(position for _, position in self.positions))
            if self.positions
            else self.position
        )

    @property
    def is_done(self) -> bool:
        """Whether its outcome can be reported. A write must also be stable."""
        return not self.missing and (self.is_read or self.is_stable)

    def cover(self, scope: Scope, position: int) -> bool:
        """Subtract a result's scope from `missing`; return False if the result is a duplicate."""
        if self.number < 0:
            self.positions = (*self.positions, (scope, Position(position)))
        if scope == self.missing:
            # The common case for small reads: one replica covers everything.
            self.missing, self.position = (), position
            return bool(scope)
        left, fresh = coverage(tuple(self.missing), scope)
        if not fresh:
            return False
        self.missing = left
        self.position = position
        return True

    def add_counts(self, report: WriteReport, ranges: Scope) -> None:
        """Record a write's row counts for those of the ranges that are still missing."""
        left, fresh = coverage(tuple(self.missing), ranges)
        if fresh:
            self.missing, self.position = left, report.position
            counts = report.counts
            if len(fresh) < len(ranges):
                counts = tuple(count for count in counts if count.key_range in fresh)
            self.counts = (*self.counts, *counts) if self.counts else counts

    def add_pages(self, pages: Sequence[Any]) -> None:
        """Store the pages of a read's result for one scope."""
        if type(pages[0]) is GroupsPage:
            self.groups = *self.groups, *pages
        else:
            self.pages = *self.pages, *pages

    def outcome(self) -> ReadOutcome | WriteOutcome:
        """Return the outcome of a complete operation.

        If any scope failed, raise `ReadFailedError` for the smallest key, whichever replica reported it.
        """
        lowest, positions = Position(self.position), tuple(self.positions)
        if positions and len({position for _, position in positions}) > 1:
            # Report the lowest position, since every part reflects the writes up to it.
            lowest = min(position for _, position in positions)
        else:
            positions = ()
        if self.failures:
            first = min(self.failures, key=lambda failed: (_key_order(failed.key), failed.text))
            raise failed_at(self.request.shape, first.text, first.key)
        if self.is_read:
            return MultiPartRead(lowest, tuple(self.pages), tuple(self.groups), positions)
        return WriteOutcome(lowest, tuple(self.counts))

    def completion(self) -> Completion:
        """Return the outcome or the error of a complete operation as an event."""
        try:
            return Completion(self.token, outcome=self.outcome())
        except ReadFailedError as error:
            return Completion(self.token, error=error)


def coverage(missing: Scope, ranges: Scope) -> tuple[Scope, Scope]:
    """Return what remains of `missing` without `ranges`, and those of `ranges` that overlap it."""
    if len(missing) == 1:
        ((low, high),) = missing
        for key_range in ranges:
            if key_range.low <= low and high <= key_range.high:
                return (), (key_range,)
    return _coverage(missing, ranges)


@lru_cache(maxsize=256)  # Operations on the whole ring repeat the same few steps.
def _coverage(missing: Scope, ranges: Scope) -> tuple[Scope, Scope]:
    fresh = tuple(
        key_range
        for key_range in ranges
        if any(key_range.low <= high and low <= key_range.high for low, high in missing)
    )
    return tuple(subtract(missing, fresh)), fresh


def _key_order(key: tuple[Any, ...]) -> tuple[tuple[int, Any], ...]:
    """Return a sort key for a primary key that may contain NULLs, which sort first."""
    return tuple((0, 0) if part is None else (1, part) for part in key)
