"""One data operation on its way, and what is still missing of its outcome.

An operation is done when every ring range it asked for is covered by exactly
one answer: scopes prove it, and an answer that covers nothing new is a
duplicate.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import msgspec

from crescando.engine.base import Failed
from crescando.engine.statement.shape import Kind
from crescando.engine.write_results import Count, Report
from crescando.errors import ReadFailedError
from crescando.protocol.requests import Groups, Piece, ReadInParts, ReadOutcome, Request, WriteOutcome
from crescando.roles.client.tracking.records import Completion
from crescando.scopes import subtract
from crescando.types import KeyRange, Position, Scope

READ = Kind.READ
"""An enumeration's member costs ten times a global where it is asked for of every operation."""


class InFlight(msgspec.Struct, eq=False, gc=False):
    """A submitted data operation, until it has its outcome.

    Attributes
    ----------
    token : int
        What the user calls it; a resubmitted read keeps it.
    number : int
        The sequence number of its message.
    missing : sequence of KeyRange
        Ring ranges that no answer covers yet; disjoint and ascending.
    stable_s : float
        When it became stable, or the owners were last asked.
    inquiry : int
        The last inquiry that asked about it.
    waited_s, alone_s : float
        How long the owners have been asked in vain, some of which answered, or none.
    places : sequence of (Scope, Position)
        Where each part of an answer was read, of what is not ordered.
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
    pieces: Sequence[Piece] = ()
    groups: Sequence[Groups] = ()
    counts: Sequence[Count] = ()
    failures: Sequence[Failed] = ()
    places: Sequence[tuple[Scope, Position]] = ()

    @property
    def is_read(self) -> bool:
        """Whether it changes nothing."""
        return self.request.shape.kind is READ

    @property
    def latest(self) -> int:
        """The highest position of what was answered."""
        return max(self.position, *(at for _, at in self.places)) if self.places else self.position

    @property
    def is_done(self) -> bool:
        """Whether its outcome may be told: a write must also be on every correct replica."""
        return not self.missing and (self.is_read or self.is_stable)

    def cover(self, scope: Scope, at: int) -> bool:
        """Take an answer's scope off what is missing; False if nothing of it was."""
        if self.number < 0:
            self.places = (*self.places, (scope, Position(at)))
        if scope == self.missing:
            # One owner answers all of it; most reads of few rows are answered so.
            self.missing, self.position = (), at
            return bool(scope)
        left, fresh = coverage(tuple(self.missing), scope)
        if not fresh:
            return False
        self.missing = left
        self.position = at
        return True

    def count(self, report: Report, arcs: Scope) -> None:
        """Keep what a write did, range by range."""
        left, fresh = coverage(tuple(self.missing), arcs)
        if fresh:
            self.missing, self.position = left, report.position
            counts = report.counts
            if len(fresh) < len(arcs):
                counts = tuple(count for count in counts if count.key_range in fresh)
            self.counts = (*self.counts, *counts) if self.counts else counts

    def take(self, answers: Sequence[Any]) -> None:
        """Keep what was answered for a scope."""
        if type(answers[0]) is Groups:
            self.groups = *self.groups, *answers
        else:
            self.pieces = *self.pieces, *answers

    def outcome(self) -> ReadOutcome | WriteOutcome:
        """Give the outcome of an operation that is done.

        Raises
        ------
        ReadFailedError
            If an answer was a failure: that of the smallest key, whoever told it.
        """
        at, places = Position(self.position), tuple(self.places)
        if places and len({place for _, place in places}) > 1:
            # What lies before all of them is in every part.
            at = min(place for _, place in places)
        else:
            places = ()
        if self.failures:
            first = min(self.failures, key=lambda failed: (_key_order(failed.key), failed.text))
            raise ReadFailedError(f"{first.text} (smallest key {first.key!r})")
        if self.is_read:
            return ReadInParts(at, tuple(self.pieces), tuple(self.groups), places)
        return WriteOutcome(at, tuple(self.counts))

    def completion(self) -> Completion:
        """Give what to tell of an operation that is done."""
        try:
            return Completion(self.token, outcome=self.outcome())
        except ReadFailedError as error:
            return Completion(self.token, error=error)


def coverage(missing: Scope, arcs: Scope) -> tuple[Scope, Scope]:
    """Return what remains of `missing` without `arcs`, and those of `arcs` that overlap it."""
    if len(missing) == 1:
        ((low, high),) = missing
        for arc in arcs:
            if arc.low <= low and high <= arc.high:
                return (), (arc,)
    return _coverage(missing, arcs)


@lru_cache(maxsize=256)  # Operations on the whole ring repeat the same few steps.
def _coverage(missing: Scope, arcs: Scope) -> tuple[Scope, Scope]:
    fresh = tuple(arc for arc in arcs if any(arc.low <= high and low <= arc.high for low, high in missing))
    return tuple(subtract(missing, fresh)), fresh


def _key_order(key: tuple[Any, ...]) -> tuple[tuple[int, Any], ...]:
    """Order keys whose parts may be missing."""
    return tuple((0, 0) if part is None else (1, part) for part in key)
